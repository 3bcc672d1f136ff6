//! Prints the members of the cluster, and which failures it survives.

use std::cmp::Ordering;
use std::io::{self, Write};

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{ContentArrangement, Table};
use quorate_client::{ConfiguredMember, Error, ErrorKind, Members, Quorums, Role};
use quorate_protocol::response::{FollowerStatus, Status};
use serde_json::{Value as Json, json};

use super::super::arguments::Format;
use super::super::status::{COLUMNS, checkpoint_words, entries_words, wrapped};

/// Prints the result of a change to the members or the quorum: which failures the cluster survives now.
pub(super) fn result(out: &mut impl Write, format: Format, members: &Members) -> io::Result<()> {
    match format {
        Format::Text => write!(out, "{}", wrapped("", &survival(members.configuration.quorums()))),
        Format::Json => writeln!(out, "{}", members_json(members, None)),
    }
}

/// Prints all members. `answer` is the status of the leader or of another node, or why there is none.
pub(super) fn members(
    out: &mut impl Write,
    format: Format,
    members: &Members,
    answer: Result<&Status<'_>, &Error>,
) -> io::Result<()> {
    let status = answer.ok().filter(|status| status.role == Role::Leader);
    if format == Format::Json {
        return writeln!(out, "{}", members_json(members, status));
    }
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(["node", "role", "address", "state"]);
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(COLUMNS as u16);
    for member in members.configuration.members() {
        let state = MemberState::of(member, status).map_or_else(|| "unknown".to_owned(), MemberState::words);
        table.add_row([member.node.to_string(), role(member).into(), member.address.clone(), state]);
    }
    // The reason is printed first, because the next line would suggest that writes go on.
    if let Some(reason) = unknown_states(answer) {
        write!(out, "{}", wrapped("", &reason))?;
    }
    result(out, format, members)?;
    if !members.settled {
        writeln!(out, "the latest change of the members or the quorum is not complete yet")?;
    }
    writeln!(out, "{table}")
}

/// Says why the states of the members are unknown; none if the leader has reported them.
fn unknown_states(answer: Result<&Status<'_>, &Error>) -> Option<String> {
    const NO_LEADER: &str = "no leader has answered, so the states are unknown";
    match answer {
        Ok(status) if status.role == Role::Leader => None,
        Ok(_) => Some(format!("{NO_LEADER}: `quorate status` says why")),
        Err(error) if error.kind() == ErrorKind::Refused => Some(format!("the states are unknown: {error}")),
        Err(error) => Some(format!("{NO_LEADER}: {error}")),
    }
}

/// The number of voting members that may be down, whichever they are, while writes go on.
fn down_max(quorums: Quorums) -> u8 {
    quorums.replicas() - quorums.quorum().max(quorums.election_quorum())
}

/// Says how many voting members a write needs, and what the cluster survives.
pub(super) fn survival(quorums: Quorums) -> String {
    let (all, needed) = (quorums.replicas(), quorums.quorum());
    let goes_on = match (all, down_max(quorums)) {
        (1, _) => return "writes need the only voting member: they stop if it is down".into(),
        (_, 0) if needed == all => "they stop if any member is down".into(),
        (_, 0) => "they stop if the leader is down".into(),
        (_, 1) => "they continue with one member down".into(),
        (_, down) => format!("they continue with {down} members down"),
    };
    format!("writes need {needed} of {all} voting members: {goes_on}")
}

/// Says what a change of the members has done to a quorum that the operator has not named.
pub(super) fn quorum_change(before: Quorums, after: Quorums) -> String {
    let (old, new) = (before.quorum(), after.quorum());
    let majority = format!("the majority of {}", after.replicas());
    match new.cmp(&after.majority()) {
        _ if new != old => format!("the quorum has changed from {old} to {new}, {majority}"),
        Ordering::Equal if old != before.majority() => format!(
            "the quorum stays {new}, which is now {majority}: it follows the next change of the members, \
             unless that has `--quorum {new}`"
        ),
        Ordering::Equal => format!("the quorum stays {new}, {majority}"),
        Ordering::Less => format!("the quorum stays {new}, which is less than {majority}"),
        Ordering::Greater => format!("the quorum stays {new}, which is more than {majority}"),
    }
}

fn role(member: &ConfiguredMember) -> &'static str {
    if member.is_voter() { "voter" } else { "learner" }
}

/// How a member is doing, as the leader reports it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MemberState<'a> {
    Leads,
    /// The member stores every new write.
    Up,
    /// The member has caught up, but its data directory is new, so it does not vote yet.
    NotAdmitted,
    /// The member lacks entries. It is catching up, or does not run.
    Behind(&'a FollowerStatus<'a>),
    /// The leader gets no answer from the member.
    NotReached,
}

impl<'a> MemberState<'a> {
    /// Returns the state of a member; none if it is unknown.
    fn of(member: &ConfiguredMember, status: Option<&'a Status<'a>>) -> Option<Self> {
        let status = status?;
        if status.node == member.node {
            return Some(Self::Leads);
        }
        let follower = status.followers.iter().find(|follower| follower.node == member.node)?;
        Some(match follower.reachable {
            true if member.is_voter() && !follower.voting => Self::NotAdmitted,
            true => Self::Up,
            false if follower.entries_behind > 0 || follower.checkpoint.is_some() => Self::Behind(follower),
            false => Self::NotReached,
        })
    }

    fn words(self) -> String {
        match self {
            Self::Leads => "leads".into(),
            Self::Up => "up".into(),
            Self::NotAdmitted => "not admitted".into(),
            Self::Behind(FollowerStatus { checkpoint: Some(sent), .. }) => checkpoint_words(sent),
            Self::Behind(follower) => {
                format!("down or catching up: lacks {}", entries_words(follower.entries_behind))
            }
            Self::NotReached => "not reached by leader".into(),
        }
    }

    /// Returns the name of the state in JSON output.
    fn word(self) -> &'static str {
        match self {
            Self::Leads => "leads",
            Self::Up => "up",
            Self::NotAdmitted => "not-admitted",
            Self::Behind(_) => "behind",
            Self::NotReached => "not-reached",
        }
    }
}

fn members_json(members: &Members, status: Option<&Status<'_>>) -> Json {
    let quorums = members.configuration.quorums();
    let member = |member: &ConfiguredMember| {
        let state = MemberState::of(member, status);
        let entries_behind = match state {
            Some(MemberState::Leads | MemberState::Up | MemberState::NotAdmitted) => Some(0),
            Some(MemberState::Behind(follower)) => Some(follower.entries_behind),
            Some(MemberState::NotReached) | None => None,
        };
        json!({
            "node": member.node.get(),
            "role": role(member),
            "address": member.address,
            "state": state.map(MemberState::word),
            "entries_behind": entries_behind,
        })
    };
    json!({
        "index": members.index,
        "settled": members.settled,
        "replicas": quorums.replicas(),
        "quorum": quorums.quorum(),
        "election_quorum": quorums.election_quorum(),
        "down_max": down_max(quorums),
        "members": members.configuration.members().iter().map(member).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_says_for_each_quorum_what_the_cluster_survives() {
        for (m, n, expected) in [
            (1, 1, "writes need the only voting member: they stop if it is down"),
            (2, 1, "writes need 1 of 2 voting members: they stop if the leader is down"),
            (2, 2, "writes need 2 of 2 voting members: they stop if any member is down"),
            (3, 2, "writes need 2 of 3 voting members: they continue with one member down"),
            (3, 3, "writes need 3 of 3 voting members: they stop if any member is down"),
            (5, 2, "writes need 2 of 5 voting members: they continue with one member down"),
            (5, 3, "writes need 3 of 5 voting members: they continue with 2 members down"),
        ] {
            assert_eq!(survival(Quorums::new(m, n).unwrap()), expected);
        }
    }

    #[test]
    fn it_is_said_if_no_leader_has_answered() {
        use crate::cli::status::tests::status;
        assert_eq!(unknown_states(Ok(&status(1))), None);
        assert!(unknown_states(Ok(&status(2))).unwrap().starts_with("no leader has answered"));
    }
}
