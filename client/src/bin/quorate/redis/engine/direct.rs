//! The commands that the store can carry out by itself, if they come alone. They need one round trip instead of two,
//! and cannot lose against another face, however hot their key is.

use std::collections::BTreeMap;

use quorate_client::internal::{self, Action, Step, join_all};
use quorate_client::{Client, Error, Written};
use quorate_protocol::extension::{Expiry, WriteResult};
use quorate_protocol::limits::{BATCH_MUTATIONS_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_protocol::shard::slot_of;

use super::Unit;
use super::group::{Answers, Setback};
use super::user::User;
use crate::redis::commands::{amount, plain_expiry};
use crate::redis::errors::{NOT_AN_INTEGER, OVERFLOW, WRONG_TYPE};
use crate::redis::resp::{Bytes, Reply};

/// The size of the parts of a `DEL` that does not fit into one write.
const PART_KEYS: usize = VALUE_BYTES_MAX / KEY_BYTES_MAX;

pub(super) enum Direct<'a> {
    Add(&'a Bytes, i64),
    Retime(&'a Bytes, Expiry),
    Delete(&'a [Bytes]),
}

pub(super) fn of(unit: &Unit) -> Option<Direct<'_>> {
    let Unit::Command(command) = unit else { return None };
    let direct = match command.name() {
        "incr" | "decr" | "incrby" | "decrby" => Direct::Add(&command[1], amount(command).ok()?),
        "expire" | "pexpire" | "expireat" | "pexpireat" if command.len() == 3 => {
            Direct::Retime(&command[1], plain_expiry(command).ok()?)
        }
        "del" | "unlink" => Direct::Delete(&command[1..]),
        _ => return None,
    };
    command.check_keys().ok().map(|()| direct)
}

impl Direct<'_> {
    pub(super) async fn run(self, user: &User, client: &Client) -> Result<Answers, Setback> {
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
                let outcome = internal::write_steps(client, vec![step(key, Action::Retime(expiry))]).await;
                existed(key, outcome, &mut answers)?.into()
            }
            Self::Delete(keys) => delete(user, client, keys, &mut answers).await?,
        };
        answers.replies.push(reply);
        Ok(answers)
    }
}

fn step<'a>(key: &'a Bytes, action: Action<'a>) -> Step<'a> {
    Step { key: key.into(), condition: None, action }
}

/// Notes a write, and returns how many of its keys existed.
fn existed(key: &Bytes, outcome: Result<Written, Error>, answers: &mut Answers) -> Result<usize, Error> {
    let written = outcome?;
    answers.written.push((key.clone(), written.receipt));
    Ok(written.existed().unwrap_or(0) as usize)
}

/// Removes keys in one write if that is possible, and else in several.
async fn delete(user: &User, client: &Client, keys: &[Bytes], answers: &mut Answers) -> Result<Reply, Error> {
    let fits =
        keys.len() <= BATCH_MUTATIONS_MAX && keys.iter().map(Bytes::len).sum::<usize>() <= VALUE_BYTES_MAX;
    let mut removed = 0;
    for part in keys.chunks(if fits { keys.len() } else { PART_KEYS }) {
        let mut slots = BTreeMap::<_, Vec<_>>::new();
        part.iter()
            .for_each(|key| slots.entry(slot_of(key).filter(|_| user.is_sharded())).or_default().push(key));
        let writes = slots.values().map(|keys| {
            internal::write_steps(client, keys.iter().map(|key| step(key, Action::Delete)).collect())
        });
        let mut failure = None::<Error>;
        for (keys, outcome) in slots.values().zip(join_all(writes.collect()).await) {
            match existed(keys[0], outcome, answers) {
                Ok(count) => removed += count,
                Err(error) if failure.is_none() || matches!(error, Error::OutcomeUnknown(_)) => {
                    failure = Some(error)
                }
                Err(_) => {}
            }
        }
        match failure {
            None => {}
            Some(error @ Error::OutcomeUnknown(_)) => return Err(error),
            Some(error) if removed == 0 => return Err(error),
            Some(error) => {
                return Ok(Reply::error(format!("UNKNOWN only some of the keys were removed: {error}")));
            }
        }
    }
    Ok(removed.into())
}
