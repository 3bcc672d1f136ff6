//! The commands that the store can carry out by itself, if they come alone. They need one round trip instead of two,
//! and cannot lose against another proxy, however hot their key is.

use quorate_client::internal::{self, Action, Step};
use quorate_client::{ValueKind, Written};
use quorate_protocol::extension::{Expiry, WriteResult};

use super::Unit;
use super::group::{Answers, Group, GroupError, Sharding};
use crate::redis::commands::{amount, is, plain_expiry};
use crate::redis::errors::{NOT_AN_INTEGER, OVERFLOW, WRONG_TYPE};
use crate::redis::resp::{Bytes, Reply};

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
    pub(super) async fn run(self, group: &Group<'_>, sharding: Sharding) -> Result<Answers, GroupError> {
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
                let written = group.write(vec![step(key, Action::Retime(expiry))], sharding).await?;
                existed(key, written, &mut answers).into()
            }
            Self::Replace(key, value) => {
                let put = Action::Put { value: value.into(), kind: ValueKind::STRING, expiry: Expiry::Keep };
                answers
                    .written
                    .push((key.clone(), group.write(vec![step(key, put)], sharding).await?.receipt));
                Reply::OK
            }
            Self::Delete(keys) => {
                let steps = keys.iter().map(|key| step(key, Action::Delete)).collect();
                existed(&keys[0], group.write(steps, sharding).await?, &mut answers).into()
            }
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
