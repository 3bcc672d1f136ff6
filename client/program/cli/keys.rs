//! `quorate ttl`, `increment` and `delete --prefix`.

use std::fmt;
use std::io::Write;
use std::time::Duration;

use quorate_client::internal::{self, Deletion};
use quorate_client::{Acks, Client, Error, Refusal, Ttl};

use super::arguments::{Acknowledged, Format, TimeToLive};
use super::exit::{Exit, Failure, absent, printed, read_failure, say};
use super::output::{self, Kind};
use super::signals::unless_interrupted;
use super::write;

/// Prints the time to live of a key, or changes it to `new`.
pub(super) async fn ttl(
    client: &Client,
    key: &[u8],
    new: Option<TimeToLive>,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let Some(TimeToLive(new)) = new else {
        let ttl = client.ttl(key).await.map_err(read_failure)?;
        output::ttl(out, format, key, ttl, internal::token_of(client, key))?;
        return if ttl == Ttl::Absent { Err(absent()) } else { Ok(()) };
    };
    let call = || match new {
        Some(ttl) => client.expire(key, ttl),
        None => client.persist(key),
    };
    write::run(client, Kind::Retime, call, None, Acknowledged { acks: Acks::Quorum }, format, out)
        .await
        .map(drop)
}

pub(super) async fn increment(
    client: &Client,
    key: &[u8],
    amount: i64,
    ttl: Option<Duration>,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut call = client.increment(key, amount);
    if let Some(ttl) = ttl {
        call = call.ttl(ttl);
    }
    // Any write of this key has the same session. Opening it must not use up the time of the increment.
    internal::open_session(client.delete(key)).await?;
    let sum = unless_interrupted(async { Ok(call.await?) }, write::LOOK).await?;
    printed(output::sum(out, format, key, sum, internal::token_of(client, key)), out)
}

pub(super) async fn delete_prefix(
    client: &Client,
    prefix: &[u8],
    dry_run: bool,
    format: Format,
    out: &mut impl Write,
) -> Result<u64, Failure> {
    if prefix.is_empty() {
        let message = "the prefix is empty, which would delete all keys: is a variable of the shell not set?";
        return Err(Failure::new(Exit::WrongUse, message));
    }
    let deletion = Deletion::new(client);
    if dry_run {
        let keys = deletion.count(quorate_client::prefix(prefix).into()).await.map_err(read_failure)?;
        output::would_delete(out, format, keys, client.session_token())?;
        return Ok(keys);
    }
    let advice = Advice(&deletion);
    let deleted = async {
        deletion.delete(quorate_client::prefix(prefix).into(), say).await.map_err(|error| match error {
            // A missing permission is found before the first batch.
            Error::Invalid(_) | Error::Explained(_) | Error::Refused(Refusal::BadRequest(_)) => error.into(),
            error => Failure::of_call(&error, format!("{error}; {advice}")),
        })
    };
    let deleted = unless_interrupted(deleted, &advice).await?;
    printed(output::deleted(out, format, deleted, client.session_token()), out).map(|()| deleted)
}

/// What the user needs to finish or undo a deletion that has ended early.
struct Advice<'a>(&'a Deletion<'a>);

impl fmt::Display for Advice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("some keys may be deleted already: run the command again")?;
        self.0.unconfirmed().iter().try_for_each(|bound| write!(f, "; {bound}"))
    }
}
