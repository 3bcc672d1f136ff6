//! `quorate set`, `delete` and `cas`: make one write, and print how safe it is.

use std::io::{self, Read, Write};
use std::time::Instant;

use quorate_client::limits::VALUE_BYTES_MAX;
use quorate_client::{
    Acks, Client, Condition, Error, Progress, Receipt, Unknown, Why, WriteCall, WriteResult, Written,
    internal,
};

use super::arguments::{Acknowledged, Format};
use super::exit::{Exit, Failure, absent, printed};
use super::output::{self, Kind};
use super::session;
use super::signals::unless_interrupted;

/// Advice for the user if the outcome of a write is unknown.
pub(super) const LOOK: &str = "read the key before you write again";

/// Reads all of standard input as a value.
pub(super) fn input() -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    io::stdin().lock().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > VALUE_BYTES_MAX {
        let message =
            format!("the value on standard input has more than {VALUE_BYTES_MAX} bytes, which is the limit");
        return Err(Failure::new(Exit::WrongUse, message));
    }
    Ok(bytes)
}

/// Makes the write if the condition holds for its key, and prints its result.
pub(super) async fn run<'a>(
    client: &Client,
    kind: Kind,
    call: impl Fn() -> WriteCall<'a>,
    condition: Option<Condition<'_>>,
    acknowledged: Acknowledged,
    format: Format,
    out: &mut impl Write,
) -> Result<Written, Failure> {
    let send = async |call: WriteCall<'a>| {
        let call = call.acks(acknowledged.acks);
        Ok(match condition.clone() {
            Some(condition) => internal::if_all(call, condition).await?.unwrap_or_else(|unmet| unmet.written),
            None => call.await?,
        })
    };
    let sent = async { Ok(session::write(client, acknowledged.acks, call, send).await?) };
    let written = unless_interrupted(sent, LOOK).await?;
    let printed = printed(output::written(out, format, kind, &written), out);
    if let (Some(WriteResult::ConditionFailed { revision, .. }), Some(condition)) =
        (written.result, condition)
    {
        return Err(condition_failure(kind, &condition, revision));
    }
    if kind == Kind::Retime && written.existed() == Some(0) {
        return Err(absent());
    }
    match unmet_copy_count(client, acknowledged.acks, &written).await {
        Some(asked) => Err(fewer_copies(&written, asked)),
        None => printed.map(|()| written),
    }
}

/// Returns the number of copies that `--acks` has asked for, if the write has fewer copies.
async fn unmet_copy_count(client: &Client, acks: Acks, written: &Written) -> Option<usize> {
    let asked = match acks {
        Acks::Quorum => return None,
        Acks::Copies(copies) => copies.into(),
        // Ask the cluster how many nodes it has. If it does not answer, leave this check out: the printed
        // result already names the nodes that have stored the write.
        Acks::All => client.status(false).await.ok()?.view().quorums.replicas().into(),
    };
    (written.receipt.holders.len() < asked).then_some(asked)
}

fn fewer_copies(written: &Written, asked: usize) -> Failure {
    let message = format!(
        "committed, but only known on {} of the {asked} nodes that --acks asked for: `quorate status` shows \
         which lag behind",
        written.receipt.holders.len()
    );
    Failure::new(Exit::FewerCopies, message)
}

fn condition_failure(kind: Kind, condition: &Condition<'_>, revision: Option<u64>) -> Failure {
    let verb = if kind == Kind::Delete { "deleted" } else { "set" };
    let expected = match (condition, revision) {
        (Condition::Absent, _) => ", not absent".into(),
        (Condition::Revision(revision), _) => format!(", not revision {revision}"),
        (Condition::Value(_), Some(_)) => ", and another value".into(),
        _ => String::new(),
    };
    let found = revision.map_or("is absent".into(), |revision| format!("has revision {revision}"));
    let message = format!("not {verb}: the key {found}{expected}; read the key and decide again");
    Failure::new(Exit::Refused, message)
}

/// Makes the write. Prints a line each time another node has stored it, and the result at the end.
pub(super) async fn run_with_progress<'a>(
    client: &Client,
    call: impl Fn() -> WriteCall<'a>,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let send = async |call: WriteCall<'a>| {
        let mut progress = call.progress();
        let (last, shown) = show_copies(&mut progress, format, out).await?;
        Ok((last, progress.result(), shown))
    };
    let sent = async { Ok(session::write(client, Acks::All, call, send).await?) };
    let (last, result, shown) = unless_interrupted(sent, LOOK).await?;
    match (last, result) {
        (Some(receipt), Some(result)) => {
            let written = Written { receipt, result: Some(result) };
            shown.and_then(|()| printed(output::written(out, format, Kind::Set, &written), out))
        }
        _ => Err(Error::OutcomeUnknown(Unknown { why: Why::BadAnswer, appended: None }).into()),
    }
}

/// Prints a line each time another node has stored the write. Returns the last receipt, and the first error
/// in printing. After such an error, it still waits for the result of the write.
async fn show_copies(
    progress: &mut Progress<'_>,
    format: Format,
    out: &mut impl Write,
) -> Result<(Option<Receipt>, Result<(), Failure>), Error> {
    let began = Instant::now();
    let (mut last, mut shown): (Option<Receipt>, _) = (None, Ok(()));
    while let Some(receipt) = progress.next().await {
        let receipt = receipt?;
        if shown.is_ok() && last.is_none_or(|last| receipt.holders.len() > last.holders.len()) {
            shown = printed(output::progress(out, format, &receipt, began.elapsed()), out);
        }
        last = Some(receipt);
    }
    Ok((last, shown))
}
