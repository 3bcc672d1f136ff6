//! The words in which `dump` prints entries, keys and results. `full` keeps long keys and values whole.

use quorate_protocol::ConfiguredMember;
use quorate_protocol::entry::{Entry, Payload};
use quorate_protocol::extension::{self, Item, Keys, ValueKind, Write, WriteResult};
use quorate_protocol::request::SessionSequence;
use quorate_protocol::shard;

use super::text::{precise_time, quoted};
use quorate_protocol::region;

use crate::storage::store::{Shard, mutation};

const UNKNOWN: &str = "unknown to this release";

pub(super) fn entry(entry: &Entry<'_>, full: bool) -> String {
    match (entry.extension(), entry.payload()) {
        (Some(Ok(extension::Payload::Write { now, session, write: logged })), _) => {
            format!("{}  {}", precise_time(now), write(session, &logged, full))
        }
        (Some(Ok(extension::Payload::Expire { now, keys: Keys(keys) })), _) => {
            let keys: Vec<_> = keys.iter().map(|key| quoted(key, full)).collect();
            format!("{}  removes if expired: {}", precise_time(now), keys.join(", "))
        }
        (Some(Ok(extension::Payload::Shard(step))), _) => describe_shard_step(&step),
        (Some(Ok(extension::Payload::Region { now, step })), _) => {
            format!("{}  {}", precise_time(now), region_step(&step, full))
        }
        (_, Ok(payload)) => describe_payload(payload, full),
        _ => UNKNOWN.into(),
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn region_step(step: &region::Step, full: bool) -> String {
    use region::Step::*;
    let version = |region::Version { key, stamp, content }: &region::Version| {
        let value = content
            .as_ref()
            .map_or("deleted".into(), |content| format!("= {}", quoted(&content.value, full)));
        format!("{} {value} at {} µs", quoted(key, full), stamp.time)
    };
    let versions = step.versions().iter().map(version).collect::<Vec<_>>().join(", ");
    let merges = |page: &region::Page| {
        format!("merges member slot {} up to change {} [{versions}]", page.from.seat, page.through)
    };
    match step {
        Join { roster, own, .. } => {
            format!("shares {} as the region in member slot {own}", quoted(&roster.prefix, full))
        }
        Learn(_) => "merges the membership of the regions".into(),
        Close | Dismiss(_) => "takes no more writes to shared keys".into(),
        Merge(page) => merges(page),
        Deliver(parcel) => merges(&parcel.page),
        Upgrade => "upgrades the region".into(),
        SetConditions(to) => format!("sets conditions on shared keys to {to:?}").to_lowercase(),
        Put(_) => format!("merges {versions}"),
        Tidy(_) | Purge(_) => "tidies up the timestamps of shared keys".into(),
        _ => UNKNOWN.into(),
    }
}

/// Describes a shard's step in words, without the secret of a move.
#[deny(clippy::wildcard_enum_match_arm)]
fn describe_shard_step(step: &shard::Step) -> String {
    use shard::Step::*;
    let of = |id: &shard::MoveId| format!("move {} of shard {}", id.number, id.from);
    match step {
        Join { shard, .. } => format!("becomes shard {shard}"),
        Learn(_) => "merges a map of the shards".into(),
        Add { shard, .. } => format!("adds shard {shard} to the map"),
        Begin { slots, to, .. } => format!("begins to move the slots {slots} to shard {to}"),
        Expect { id, slots, .. } => format!("expects the slots {slots} by {}", of(id)),
        Load(page) => {
            format!("stores page {} of {}: {} keys", page.number, of(&page.id), page.keys().count())
        }
        Release { id, .. } => format!("releases the slots of {}", of(id)),
        Take(ticket) => format!("takes the slots of {}", of(&ticket.id)),
        Finish(id) => format!("finishes {}", of(id)),
        Abort(id) | Cancel(id) => format!("gives up {}", of(id)),
        Sweep => "removes keys of other shards".into(),
        Resume { slots, .. } => format!("serves again, with the slots {slots}"),
        _ => UNKNOWN.into(),
    }
}

fn describe_payload(payload: Payload<'_>, full: bool) -> String {
    match payload {
        Payload::Noop => "no-op".into(),
        Payload::Admit(member) => format!("admits {} of node {}", member.incarnation, member.node),
        Payload::Configure(configuration) => {
            let quorums = configuration.quorums();
            let member = |member: &ConfiguredMember| {
                let role = if member.is_voter() { "" } else { " (learner)" };
                format!("{} at {}{role}", member.node, member.address)
            };
            let members: Vec<_> = configuration.members().iter().map(member).collect();
            let (m, n) = (quorums.replicas(), quorums.quorum());
            format!("sets the quorum to {n} of {m}, and the members to {}", members.join(", "))
        }
        Payload::Settle => "records that the configuration is committed".into(),
        Payload::OpenSession => "opens a session".into(),
        Payload::EndSessions(ended) => {
            let all: Vec<String> = ended.iter().map(|ended| ended.session.to_string()).collect();
            format!("ends the sessions {}", all.join(", "))
        }
        Payload::Write { session, write: logged } => write(session, &logged.into(), full),
    }
}

fn write(session: Option<SessionSequence>, write: &Write<'_>, full: bool) -> String {
    let all: Vec<_> = write
        .steps()
        .map(|step| mutation::describe(&step, |bytes| quoted(bytes, full), precise_time))
        .collect();
    let write = match &all[..] {
        [one] if !matches!(write, Write::Batch(_)) => one.clone(),
        _ => format!("batch of {}: {}", all.len(), all.join("; ")),
    };
    match session {
        None => write,
        Some(SessionSequence { session, sequence, .. }) => {
            format!("session {session}, write {sequence}: {write}")
        }
    }
}

pub(super) fn item(Item { key, record }: &Item<'_>, full: bool) -> String {
    if let Some(shard) = Shard::id_in(key, record.value) {
        return format!("{} = the state of shard {shard}, not shown as it has a secret", quoted(key, full));
    }
    let mut text = format!("{} = {}", quoted(key, full), quoted(record.value, full));
    if record.kind != ValueKind::STRING {
        text += &format!(" of kind {}", record.kind.0);
    }
    if let Some(deadline) = record.deadline {
        text += &format!(" until {}", precise_time(deadline));
    }
    text
}

#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn result(result: WriteResult) -> String {
    match result {
        WriteResult::Applied { existed } => format!("done, {existed} of its keys existed"),
        WriteResult::ConditionFailed { step, revision } => match revision {
            None => format!("condition {step} failed, as there was no such key"),
            Some(revision) => format!("condition {step} failed, as the key was at revision {revision}"),
        },
        WriteResult::Counted(sum) => format!("done, the sum is {sum}"),
        WriteResult::NotANumber => "failed, as the value was not a number".into(),
        WriteResult::Overflow => "failed, as the sum would not fit into 64 bits".into(),
        WriteResult::WrongKind => "failed, as the value was of another kind".into(),
        WriteResult::Moved => "sent on, as its slot was in another shard".into(),
        _ => UNKNOWN.into(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::extension::{Action, Condition, Expiry, Step};

    use super::*;

    #[test]
    fn an_entry_is_printed_with_its_time_and_all_that_its_steps_say() {
        let now = 1_000_000_000_007;
        let printed = |payload| {
            let mut bytes = Vec::new();
            quorate_protocol::entry::encode_extension(1, 1, &payload, &mut bytes);
            entry(&Entry::parse(&bytes).unwrap(), false)
        };
        let steps = [
            (None, Action::Put { value: b"v", kind: ValueKind::HASH, expiry: Expiry::At(1000) }),
            (Some(Condition::Value(b"me")), Action::Retime(Expiry::After(500))),
            (Some(Condition::Present), Action::Check),
            (None, Action::Add { amount: -2, expiry: Expiry::After(9) }),
        ];
        let write =
            Write::Steps(steps.map(|(condition, action)| Step { key: b"k", condition, action }).into());
        assert_eq!(
            printed(extension::Payload::Write { now, session: None, write }),
            r#"2001-09-09 01:46:40.007 UTC  batch of 4: set "k" = "v" of kind 1 until 1970-01-01 00:00:01.000 UTC; "#
                .to_owned()
                + r#"keep "k" for 500 ms if it is "me"; check "k" if present; add -2 to "k" (if new, for 9 ms)"#
        );
        assert_eq!(
            printed(extension::Payload::Expire { now, keys: Keys(vec![b"a", b"b"]) }),
            r#"2001-09-09 01:46:40.007 UTC  removes if expired: "a", "b""#
        );
    }
}
