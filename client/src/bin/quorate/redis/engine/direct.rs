//! The commands that the store can carry out by itself, if they come alone. They need one round trip instead of two,
//! and cannot lose against another proxy, however hot their key is.

use quorate_client::internal::{self, Action, Step};
use quorate_client::{Client, ErrorKind, ValueKind, Written};
use quorate_protocol::extension::{Expiry, WriteResult};
use quorate_protocol::limits::{BATCH_MUTATIONS_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::Unit;
use super::group::{Answers, Group, GroupError, Sharding};
use crate::redis::commands::{amount, is, plain_expiry};
use crate::redis::errors::{NOT_AN_INTEGER, OVERFLOW, WRONG_TYPE};
use crate::redis::resp::{Bytes, Reply};

/// The size of the parts of a `DEL` that does not fit into one write.
const PART_KEYS: usize = VALUE_BYTES_MAX / KEY_BYTES_MAX;

pub(super) enum Direct<'a> {
    Add(&'a Bytes, i64),
    Retime(&'a Bytes, Expiry),
    /// A new value under the old expiry.
    Replace(&'a Bytes, &'a Bytes),
    Delete(&'a [Bytes]),
}

pub(super) fn of(unit: &Unit) -> Option<Direct<'_>> {
    let Unit::Command(command) = unit else { return None };
    Some(match command.name() {
        "incr" | "decr" | "incrby" | "decrby" => Direct::Add(&command[1], amount(command).ok()?),
        "expire" | "pexpire" | "expireat" | "pexpireat" if command.len() == 3 => {
            match plain_expiry(command).ok()? {
                // The time is in the past, so the key goes. Unlike a new expiry, a delete also works at the memory limit.
                Expiry::At(1) => Direct::Delete(&command[1..2]),
                expiry => Direct::Retime(&command[1], expiry),
            }
        }
        "set" if command.len() == 4 && is(&command[3], "keepttl") => {
            Direct::Replace(&command[1], &command[2])
        }
        "del" | "unlink" => Direct::Delete(&command[1..]),
        _ => return None,
    })
}

impl Direct<'_> {
    pub(super) async fn run(self, group: &Group<'_>) -> Result<Answers, GroupError> {
        let client = &group.client();
        let mut answers = Answers::default();
        let reply = match self {
            Self::Add(key, amount) => {
                let (receipt, result) = internal::add(client, key, amount).await?;
                answers.written.push((key.clone(), receipt));
                match result {
                    WriteResult::Counted(sum) => Reply::Integer(sum),
                    WriteResult::Overflow => OVERFLOW,
                    WriteResult::WrongKind => WRONG_TYPE,
                    _ => NOT_AN_INTEGER,
                }
            }
            Self::Retime(key, expiry) => {
                let written =
                    group.write(vec![step(key, Action::Retime(expiry))], Sharding::Tolerated).await?;
                existed(key, written, &mut answers).into()
            }
            Self::Replace(key, value) => {
                let put = Action::Put { value: value.into(), kind: ValueKind::STRING, expiry: Expiry::Keep };
                answers.written.push((
                    key.clone(),
                    group.write(vec![step(key, put)], Sharding::Tolerated).await?.receipt,
                ));
                Reply::OK
            }
            Self::Delete(keys) if fit_one_write(keys) => {
                let written = group
                    .write(keys.iter().map(|key| step(key, Action::Delete)).collect(), Sharding::Tolerated)
                    .await?;
                existed(&keys[0], written, &mut answers).into()
            }
            Self::Delete(keys) => Box::pin(delete_in_parts(client, keys, &mut answers)).await?,
        };
        answers.replies.push(reply);
        Ok(answers)
    }
}

fn step<'a>(key: &'a Bytes, action: Action<'a>) -> Step<'a> {
    Step { key: key.into(), condition: None, action }
}

/// Notes a write, and returns how many of its keys existed.
fn existed(key: &Bytes, written: Written, answers: &mut Answers) -> usize {
    answers.written.push((key.clone(), written.receipt));
    written.existed().unwrap_or(0) as usize
}

fn fit_one_write(keys: &[Bytes]) -> bool {
    keys.len() <= BATCH_MUTATIONS_MAX && keys.iter().map(Bytes::len).sum::<usize>() <= VALUE_BYTES_MAX
}

async fn delete_in_parts(
    client: &Client,
    keys: &[Bytes],
    answers: &mut Answers,
) -> Result<Reply, GroupError> {
    let mut removed = 0;
    for part in keys.chunks(PART_KEYS) {
        match internal::write_batches(client, part, |key| key, |key| client.delete(key)).await {
            Ok(writes) => {
                writes.into_iter().for_each(|written| removed += existed(&part[0], written, answers))
            }
            Err(error) if error.kind() == ErrorKind::OutcomeUnknown => return Err(error.into()),
            // With shards, even the first part may have been several writes.
            Err(error) if removed == 0 && !client.is_sharded() => return Err(error.into()),
            Err(error) => {
                return Ok(Reply::error(format!("UNKNOWN some of the keys may have been removed: {error}")));
            }
        }
    }
    Ok(removed.into())
}
