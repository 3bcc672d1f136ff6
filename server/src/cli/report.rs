//! Turns the results of the offline tools into text.

use std::fmt::Display;

use quorate_command_line::wrap;

use super::offline::Reached;
use crate::storage::checkpoint::Skipped;
use crate::tools::offline::archive::{Coverage, Position, Span};
use crate::tools::offline::{
    Checked, CurrentMember, Doubt, Finding, Manifest, MemberSummary, Restored, Severity, display_bytes,
    display_time, hex,
};

/// Width that every terminal is assumed to have.
const COLUMNS: usize = 80;

/// Column at which the value of a line begins.
const VALUE_COLUMN: usize = 14;

/// Adds a line with a name and its value.
fn line(text: &mut String, name: &str, value: impl Display) {
    *text += &format!("  {name:<12}{value}\n");
}

/// Wraps long lines for a terminal, and indents their continuation. Only a single long word can exceed the
/// width. Output for programs is not wrapped, because they search for a text within one line.
pub(super) fn fit(text: &str) -> String {
    text.lines().map(fit_line).collect()
}

fn fit_line(line: &str) -> String {
    let has_name = line.starts_with("  ") && !line.starts_with("   ");
    wrap::wrapped(line, COLUMNS, if has_name { VALUE_COLUMN } else { 4 })
}

fn segments_of(count: u64) -> String {
    if count == 1 { "1 segment".into() } else { format!("{count} segments") }
}

fn replicas_of(count: u8) -> String {
    if count == 1 { "1 replica".into() } else { format!("{count} replicas") }
}

pub(super) fn describe_check(checked: &Checked) -> String {
    let Checked { doubt, archive, .. } = checked;
    let kind = if checked.backup.is_some() { "backup" } else { "data directory" };
    let mut text = format!("{kind} {}\n", checked.directory);
    if let Some(identity) = &checked.identity {
        let id = identity.cluster_id.as_deref().unwrap_or("not known yet");
        line(&mut text, "cluster", format_args!("{} (id {id})", identity.cluster));
        let formed = if identity.formed { "formed" } else { "not formed yet" };
        let node = identity.node;
        let (m, n) = match &checked.membership {
            Some(now) => (now.replicas, now.quorum),
            None => (identity.replicas, identity.quorum),
        };
        let leader = identity.leader.map_or("elected leader".into(), |leader| format!("leader {leader}"));
        let durability = &identity.durability;
        line(&mut text, "node", format_args!("{node} (incarnation {})", identity.incarnation));
        line(
            &mut text,
            "settings",
            format_args!("{}, quorum {n}, {leader}, {durability}; {formed}", replicas_of(m)),
        );
        let members: Vec<String> = match &checked.membership {
            Some(now) => now.members.iter().map(describe_member).collect(),
            None => {
                let member = |member: &MemberSummary| format!("{} ({})", member.node, member.incarnation);
                identity.members.iter().map(member).collect()
            }
        };
        if !members.is_empty() {
            line(&mut text, "members", members.join(", "));
        }
        if let Some(origin) = &identity.origin {
            let described = if identity.formed {
                format!("restored, begins after index {}, BLAKE3 {}", origin.index, origin.blake3)
            } else {
                format!("restored, begins after index {}, or a higher one of another node", origin.index)
            };
            line(&mut text, "origin", described);
        }
    }
    if let Some(backup) = &checked.backup {
        let has_later_entries =
            archive.as_ref().is_some_and(|archive| archive.complete_unix_seconds.is_some());
        let later = if has_later_entries { "; for the later entries, see 'restores'" } else { "" };
        line(&mut text, "taken", format_args!("{}{later}", display_time(backup.unix_seconds)));
        line(
            &mut text,
            "holds",
            format_args!("entries up to {}, known to be committed up to {}", backup.last, backup.committed),
        );
    }
    if let Some(vote) = &checked.vote {
        let voted = vote.voted_for.map_or("nobody".to_owned(), |node| format!("node {node}"));
        line(&mut text, "vote", format_args!("term {}, for {voted}", vote.term));
    }
    for checkpoint in &checked.checkpoints {
        let what = match &checkpoint.whole {
            None => format!("entry {}, damaged", checkpoint.index),
            Some(whole) => format!(
                "entry {}, term {}, {} sessions, {} keys, {}, BLAKE3 {}",
                checkpoint.index,
                whole.term,
                whole.sessions,
                whole.keys,
                display_bytes(whole.bytes),
                whole.blake3
            ),
        };
        line(&mut text, "checkpoint", what);
    }
    if let Some(log) = &checked.log {
        let entries = if log.last < log.first {
            format!("no entries, the next is {}", log.first)
        } else {
            format!("entries {} to {}, term {}, durable to {}", log.first, log.last, log.last_term, log.mark)
        };
        let (segments, bytes) = (log.segments, display_bytes(log.bytes));
        line(&mut text, "log", format_args!("{entries}; {}, {bytes}", segments_of(segments as u64)));
        line(&mut text, "committed", format_args!("at least to entry {}", log.committed));
    }
    let origin = checked.identity.as_ref().and_then(|identity| identity.origin.as_ref());
    match last_entry(checked) {
        // The skipped indexes would make this copy look newer than any other.
        Some(last) if origin.is_some_and(|origin| last.index <= origin.index) => {
            line(&mut text, "last entry", "none since the restore")
        }
        Some(Position { term, index }) => {
            line(&mut text, "last entry", format_args!("{index} of term {term}"))
        }
        None => {}
    }
    if let Some(archive) = archive {
        describe_coverage(&mut text, archive);
    }
    for finding in &checked.findings {
        describe_finding(&mut text, finding);
    }
    if let Some(doubt) = doubt {
        text += &format!("warning: {}\n", describe_doubt(*doubt));
    }
    let wrong = checked.findings.iter().filter(|finding| finding.severity == Severity::Wrong).count();
    text += &match wrong {
        0 if doubt.is_some() => "no file is damaged, but see the warning\n".to_owned(),
        0 => "nothing is wrong\n".to_owned(),
        1 => "1 thing is wrong\n".to_owned(),
        count => format!("{count} things are wrong\n"),
    };
    text
}

/// The newest entry in any of the files. Operators compare copies by it.
fn last_entry(checked: &Checked) -> Option<Position> {
    let archive = checked.archive.as_ref();
    let in_checkpoints = checked.checkpoints.iter().filter_map(|checkpoint| {
        Some(Position { term: checkpoint.whole.as_ref()?.term, index: checkpoint.index })
    });
    let log = checked.log.iter().filter(|log| log.first <= log.last);
    let in_log = log.map(|log| Position { term: log.last_term, index: log.last });
    in_checkpoints.chain(in_log).chain(archive.and_then(|archive| archive.last_entry)).max()
}

fn describe_coverage(text: &mut String, Coverage { spans, complete_unix_seconds, .. }: &Coverage) {
    let mut previous_end = None;
    for &Span { from_unix_seconds, to_unix_seconds, first, last, begins_cluster } in spans {
        let [from, to] = [from_unix_seconds, to_unix_seconds].map(display_time);
        match previous_end.replace(to_unix_seconds) {
            Some(_) if begins_cluster => {
                line(text, "new cluster", "the next lines are of another cluster than those above")
            }
            Some(end) if end < from_unix_seconds => {
                line(text, "gap", format_args!("no time between {} and {from}", display_time(end)))
            }
            Some(_) => {
                line(text, "clock", "was set back, so a time that two of these lines share needs an index")
            }
            None => {}
        }
        line(text, "restores", format_args!("any time from {from} to {to}, entries {first} to {last}"));
    }
    match complete_unix_seconds {
        Some(time) => {
            line(text, "archived", format_args!("all that the node had at {}", display_time(*time)))
        }
        None if spans.is_empty() => {
            line(text, "restores", "no time between backups, which needs intact backups by --follow")
        }
        None => {}
    }
}

fn describe_member(member: &CurrentMember) -> String {
    let CurrentMember { node, incarnation, address } = member;
    let role = incarnation.as_deref().unwrap_or("learner");
    match address {
        Some(address) => format!("{node} ({role}) at {address}"),
        None => format!("{node} ({role})"),
    }
}

fn describe_finding(text: &mut String, finding: &Finding) {
    let severity = if finding.severity == Severity::Wrong { "WRONG" } else { "note" };
    let place = match finding.offset {
        Some(offset) => format!("{} at offset {offset}", finding.file),
        None => finding.file.clone(),
    };
    *text += &format!("{severity}: {place}: {}\n    {}\n", finding.what, finding.act);
}

/// The warning about a data directory or a backup that is no good copy of its cluster.
pub(super) fn describe_doubt(doubt: Doubt) -> String {
    format!("this copy may lack acknowledged writes: {doubt}. Prefer the leader's copy")
}

/// The warning about a damaged checkpoint that was left out of a backup.
pub(super) fn describe_skipped(skipped: &Skipped) -> String {
    format!(
        "a checkpoint is damaged, so check the disk: {skipped}. The backup lacks nothing: the log \
         and any older checkpoint contain everything"
    )
}

pub(super) fn describe_manifest(manifest: &Manifest) -> String {
    let mut text = String::new();
    let Manifest { source, last, last_term, committed, .. } = manifest;
    let id = source.cluster_id().map_or("not known yet".to_owned(), |id| id.to_string());
    line(&mut text, "cluster", format_args!("{} (id {id}), node {}", source.cluster, source.node));
    line(&mut text, "taken", display_time(manifest.unix_seconds));
    let checkpoint = manifest.checkpoint.map_or("none".to_owned(), |checkpoint| {
        format!(
            "entry {}, term {}, {} keys, {}, BLAKE3 {}",
            checkpoint.index,
            checkpoint.term,
            checkpoint.keys,
            display_bytes(checkpoint.bytes),
            hex(&checkpoint.hash)
        )
    });
    line(&mut text, "checkpoint", checkpoint);
    let entries = if *last < manifest.first {
        "no entries".to_owned()
    } else {
        format!("entries {} to {last}", manifest.first)
    };
    let bytes = display_bytes(manifest.log_bytes);
    line(&mut text, "log", format_args!("{entries}; {}, {bytes}", segments_of(manifest.segments)));
    line(
        &mut text,
        "holds",
        format_args!(
            "entries up to {last} of term {last_term}, known to be committed up to {committed}; all of them \
             are restored"
        ),
    );
    text
}

pub(super) fn describe_restored(data: &str, restored: &Restored, reached: &Reached) -> String {
    let Restored { manifest, checkpoint, identity, .. } = restored;
    let &Reached { last, committed, may_vary, ref time } = reached;
    let mut text = format!("restored {data}\n");
    let (m, n) = (identity.quorums.replicas(), identity.quorums.quorum());
    line(
        &mut text,
        "cluster",
        format_args!("{}, {}, quorum {n}, not formed yet", identity.cluster, replicas_of(m)),
    );
    line(&mut text, "node", format_args!("{} (incarnation {})", identity.node, identity.incarnation));
    line(
        &mut text,
        "from",
        format_args!(
            "node {} of the cluster \"{}\", {}",
            manifest.source.node,
            manifest.source.cluster,
            display_time(manifest.unix_seconds)
        ),
    );
    line(
        &mut text,
        "holds",
        format_args!(
            "{} key{} after entry {}: entries to {} are known to have been committed, {} more are treated \
             as committed",
            checkpoint.keys,
            if checkpoint.keys == 1 { "" } else { "s" },
            last,
            committed,
            last - committed
        ),
    );
    line(&mut text, "time", time);
    // The checkpoint's hash depends on its index, which each node has chosen by itself.
    let source = manifest.source.cluster_id().map_or("none".into(), |id| id.to_string());
    line(
        &mut text,
        "state",
        format_args!(
            "cluster id {source}, entry {last}, {} bytes: the same for every node",
            checkpoint.bytes
        ),
    );
    line(&mut text, "origin", format_args!("new indexes and fencing tokens are above {}", checkpoint.index));
    let limit = if may_vary { format!(" with --before {}", last + 1) } else { String::new() };
    let rest = if m > 1 {
        format!(
            "restore every other node from the same backup{limit}, then start all of them with the same settings"
        )
    } else {
        "start the node with the same settings".into()
    };
    line(&mut text, "next", rest);
    let instead = "if the old cluster still takes writes, a restore would lose its newer ones: to repair one \
                   of its nodes, start that node with an empty directory instead";
    line(&mut text, "note", instead);
    text
}

#[cfg(test)]
mod tests {
    use quorate_protocol::NodeId;

    use super::*;
    use crate::tools::offline::{Checked, IdentitySummary, MembershipSummary};

    #[test]
    fn a_check_shows_the_members_of_today_with_their_roles_and_addresses() {
        let member = |id: u8, incarnation: Option<&str>| CurrentMember {
            node: NodeId::try_from(id).unwrap(),
            incarnation: incarnation.map(str::to_owned),
            address: Some(format!("host-{id}:7501")),
        };
        let members = vec![member(1, Some("0b")), member(4, None)];
        let identity = IdentitySummary {
            cluster: "test".into(),
            cluster_id: None,
            node: NodeId::try_from(1).unwrap(),
            incarnation: "0b".into(),
            replicas: 3,
            quorum: 2,
            leader: None,
            durability: "fsync".into(),
            origin: None,
            formed: true,
            members: Vec::new(),
        };
        let text = describe_check(&Checked {
            directory: "data".into(),
            ok: true,
            identity: Some(identity),
            membership: Some(MembershipSummary { replicas: 1, quorum: 1, members }),
            backup: None,
            vote: None,
            checkpoints: Vec::new(),
            log: None,
            findings: Vec::new(),
            doubt: None,
            archive: None,
        });
        assert!(text.contains("1 replica, quorum 1, elected leader, fsync; formed\n"), "{text}");
        assert!(text.contains("members     1 (0b) at host-1:7501, 4 (learner) at host-4:7501\n"), "{text}");
    }

    #[test]
    fn what_is_longer_than_a_terminals_line_goes_on_below_its_beginning() {
        let (hash, words) = ("8".repeat(64), "word ".repeat(15));
        let mut text = String::new();
        line(&mut text, "hash", format_args!("entry 5, BLAKE3 {hash}, as everywhere"));
        text += &format!("note: {words}and more\n    {words}and more\n");
        let value = " ".repeat(VALUE_COLUMN);
        let words = words.trim_end();
        let expected = format!(
            "  hash        entry 5, BLAKE3\n{value}{hash},\n{value}as everywhere\n\
             note: {words}\n    and more\n    {words}\n    and more\n"
        );
        assert_eq!(fit(&text), expected);
    }
}
