//! Log lines about refused requests, and about the changes of administrators. A client may send thousands of
//! requests in a second, so most are only counted.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_protocol::ConfigurationChange;
use quorate_protocol::shard::{Request, Step};
use quorate_protocol::user::{self, Right, User};

use super::permissions;
use crate::node::operation::Operation;
use crate::replica::Time;

/// The greatest number of requests of one kind that are logged in each [`PERIOD`].
const LINES_MAX: u32 = 10;

/// The length of a period in which only a few requests are logged. Further ones are counted, and their
/// number is logged when the period ends.
const PERIOD: Duration = Duration::from_secs(1);

/// Why a request was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    /// The client has no valid token or certificate of the user that it claims to be.
    NoUser,
    /// The client's user lacks a permission.
    NoPermission,
}

/// Logs who has asked for what. Each kind of line has its own limit, so that a flood of refusals cannot hide
/// what an administrator does.
#[derive(Debug, Default)]
pub(super) struct AuditLog {
    refusals: Period,
    changes: Period,
}

/// The requests of one kind in the current [`PERIOD`].
#[derive(Debug, Default)]
struct Period {
    began: Time,
    lines: u32,
    left_out: u64,
}

impl AuditLog {
    /// Logs that a request was refused, or only counts it if too many were logged lately. The log line
    /// contains neither the requested key nor the client's token.
    pub(super) fn refused(
        &mut self,
        cause: Cause,
        user: &str,
        operation: &'static str,
        remote: Option<SocketAddr>,
    ) {
        if self.refusals.has_room() {
            let why = match cause {
                Cause::NoPermission => "the user lacks the permission for it",
                Cause::NoUser => "the client has no valid token or certificate of this user",
            };
            tracing::warn!(user, operation, remote = shown(remote), "refused a request, because {why}");
        }
    }

    /// Logs that this node has begun a change of the leader, the members, n or the slots. The change may still
    /// fail.
    pub(super) fn changing(&mut self, user: &str, operation: &Operation<'_>, remote: Option<SocketAddr>) {
        // Every user may complete a move.
        let subject = if matches!(operation, Operation::Shard(_)) { "a user" } else { "an administrator" };
        if self.changes.has_room() {
            tracing::info!(
                user,
                operation = permissions::name(operation),
                change = cluster_change(operation),
                remote = shown(remote),
                "{subject} has begun a change of the cluster"
            );
        }
    }

    /// Ends the period if it is over, and logs how many requests were only counted in it.
    pub(super) fn tick(&mut self, now: Time) {
        if let Some(refusals) = self.refusals.end(now) {
            tracing::warn!(
                refusals,
                "more requests were refused for lack of a user or a permission: the log shows only the first \
                 {LINES_MAX} in each second"
            );
        }
        if let Some(requests) = self.changes.end(now) {
            tracing::warn!(
                requests,
                "administrators have begun more changes of the cluster: the log shows only the first \
                 {LINES_MAX} in each second"
            );
        }
    }
}

impl Period {
    /// Whether another request may be logged. Otherwise, the request is counted.
    fn has_room(&mut self) -> bool {
        let has_room = self.lines < LINES_MAX;
        match has_room {
            true => self.lines += 1,
            false => self.left_out += 1,
        }
        has_room
    }

    /// Returns how many requests were only counted, if there are any and the period is over.
    fn end(&mut self, now: Time) -> Option<u64> {
        if now.saturating_sub(self.began) < PERIOD {
            return None;
        }
        let left_out = self.left_out;
        *self = Self { began: now, ..Self::default() };
        (left_out > 0).then_some(left_out)
    }
}

/// Says in words what an operation changes in the cluster; `None` if it changes neither the leader, the members,
/// n nor the slots.
fn cluster_change(operation: &Operation<'_>) -> Option<String> {
    Some(match operation {
        Operation::Admit { node } => format!("admit node {node}"),
        Operation::HandOver { to: Some(node), .. } => format!("let node {node} lead"),
        Operation::HandOver { to: None, .. } => "let another node lead".into(),
        Operation::Configure(change) => match change {
            ConfigurationChange::SetAddress { node, address } => {
                format!("set the address of node {node} to {address}")
            }
            ConfigurationChange::Promote { node }
            | ConfigurationChange::PromoteWithQuorum { node, quorum: None } => {
                format!("let node {node} vote")
            }
            ConfigurationChange::PromoteWithQuorum { node, quorum: Some(quorum) } => {
                format!("let node {node} vote, and set n to {quorum}")
            }
            ConfigurationChange::Remove { node }
            | ConfigurationChange::RemoveWithQuorum { node, quorum: None } => format!("remove node {node}"),
            ConfigurationChange::RemoveWithQuorum { node, quorum: Some(quorum) } => {
                format!("remove node {node}, and set n to {quorum}")
            }
            ConfigurationChange::SetQuorum(quorum) => format!("set n to {quorum}"),
        },
        Operation::Shard(request) => match &**request {
            Request::Step(Step::Join { shard, .. }) => format!("become shard {shard}"),
            Request::Step(Step::Release { id, .. }) => format!("release the slots of move {}", id.number),
            Request::Step(Step::Take(ticket)) | Request::Take(ticket) => {
                format!("take the slots of move {} from shard {}", ticket.id.number, ticket.id.from)
            }
            Request::Step(Step::Resume { slots, .. }) => format!("serve again, with {} slots", slots.len()),
            _ => return None,
        },
        Operation::Region(request) => {
            use quorate_protocol::region::{Request, Step};
            match &**request {
                Request::Step(Step::Join { roster, .. } | Step::Learn(roster)) => {
                    let names: Vec<_> = roster.regions().map(|(_, region)| &region.name[..]).collect();
                    format!("share keys among the regions [{}]", names.join(", "))
                }
                Request::Step(Step::Close | Step::Dismiss(_)) => "take no more writes to shared keys".into(),
                Request::Step(Step::SetConditions(to)) => {
                    format!("set conditions on shared keys to {to:?}").to_lowercase()
                }
                _ => return None,
            }
        }
        _ => return None,
    })
}

/// Says in words which permissions and tokens a user has gained and lost, such as "gains admin, loses a token";
/// `None` if there are none.
pub(super) fn user_change(before: &User, after: &User) -> Option<String> {
    let only_in = |user: &User, other: &User| {
        let rights =
            user.rights.iter().filter(|right| !other.rights.contains(right)).map(permission_in_words);
        let tokens = user.tokens.iter().filter(|token| !other.tokens.contains(token));
        rights.chain(tokens.map(|_| "a token".to_owned())).collect::<Vec<_>>()
    };
    let gained = only_in(after, before).into_iter().map(|what| format!("gains {what}"));
    let lost = only_in(before, after).into_iter().map(|what| format!("loses {what}"));
    let words = gained.chain(lost).collect::<Vec<_>>().join(", ");
    (!words.is_empty()).then_some(words)
}

fn permission_in_words(right: &Right) -> String {
    let prefix = match String::from_utf8_lossy(right.prefix()) {
        text if user::has_token(&text) => "a prefix that looks like a token".into(),
        text => format!("'{text}'"),
    };
    match right {
        Right::Read(_) => format!("read {prefix}"),
        Right::Write(_) => format!("write {prefix}"),
        Right::Administer => "admin".into(),
    }
}

/// A client's address, for the log. Only tests have clients without one.
pub(super) fn shown(remote: Option<SocketAddr>) -> String {
    remote.map_or_else(|| "unknown".into(), |remote| remote.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_a_user_names_the_permissions_and_counts_the_tokens() {
        let before = User { tokens: vec![[1; 32], [2; 32]], rights: vec![Right::Read("ä/".into())] };
        let pasted = Right::Write(format!("app.{}z", "Z".repeat(42)).into());
        let after = User { tokens: vec![[2; 32]], rights: vec![Right::Administer, pasted] };
        let said =
            "gains admin, gains write a prefix that looks like a token, loses read 'ä/', loses a token";
        assert_eq!(user_change(&before, &after).unwrap(), said);
        assert_eq!(user_change(&after, &after), None);
    }

    #[test]
    fn ten_refusals_a_second_are_logged_and_the_others_are_counted() {
        let mut log = Period::default();
        let logged = |log: &mut Period| (0..25).filter(|_| log.has_room()).count();
        assert_eq!(logged(&mut log), 10);
        assert_eq!(log.end(PERIOD / 2), None);
        assert_eq!(logged(&mut log), 0, "the second is not over");
        assert_eq!(log.end(PERIOD), Some(40));
        assert_eq!(logged(&mut log), 10);
        assert_eq!((log.end(2 * PERIOD), log.end(3 * PERIOD)), (Some(15), None));
    }
}
