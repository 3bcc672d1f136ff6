//! The start and the end of a node's process. A start checks what the node has found on its disk.

use super::Cluster;
use super::holdings::Holdings;
use super::schedule::{Doing, Happening, Host, MILLISECOND, SECOND};
use super::trace::Happened;
use crate::directory::DirectoryError;
use crate::disk::simulated::Kept;
use crate::log::LogError;
use crate::node::RecoveryError;

impl Cluster {
    /// Whether a node may be started now.
    pub(super) fn may_live(&self, host: Host) -> bool {
        self.is_faulty || self.healed.contains(&host)
    }

    pub(super) fn start(&mut self, host: Host) {
        if self.members[host].life.is_some() {
            return;
        }
        self.set_clock_for_start(host);
        let now = self.schedule.now;
        let member = &mut self.members[host];
        let found = match member.start(&self.plan, now, &mut self.random) {
            Ok(found) => found,
            // A node that has not formed the cluster, or that begins a new log, needs room for new files. So
            // it may fail to start on a full disk.
            Err(error) if member.is_full(now) && (!member.has_formed || is_of_new_log(&error)) => {
                return self.restart_later(host);
            }
            Err(error) => panic!("node {} does not start: {error}", host + 1),
        };
        let known = [Some(member.hard_state), member.promising.take()];
        let hard_state = found.hard_state;
        assert!(
            known.contains(&Some(hard_state)),
            "node {} starts with {hard_state:?}, not {known:?}",
            host + 1
        );
        if hard_state != member.hard_state {
            self.oracle.promised(member.member(), member.hard_state, hard_state);
            member.hard_state = hard_state;
        }
        if member.is_set_aside(&found) {
            member.loses_what_it_held();
            member.holdings = Holdings::default();
            self.counts.add(Happened::LogsSetAside);
        }
        (member.held, member.has_rotted) = (found.held, false);
        let oracle = &self.oracle;
        let recovered = member.holdings.recover(found.first, &found.log, |index| oracle.mark(index));
        if let Err(what) = recovered {
            panic!("node {}: {what}", host + 1);
        }
        assert!(found.applied <= oracle.last(), "node {} starts with what nobody committed", host + 1);
        for index in found.first..=found.applied {
            assert_eq!(member.holdings.get(index), oracle.mark(index), "entry {index} of node {}", host + 1);
        }
        self.check_store(host, found.applied);
        self.counts.add(Happened::Restarts);
        self.count_if_expiring(found.applied, Happened::RestartsWithExpiries);
        self.node_note(host, || format!("starts, has applied {}, promised {hard_state:?}", found.applied));
        self.want_iteration(host);
        self.later(host, MILLISECOND, Doing::Tick);
        self.drive_log(host);
        for other in (0..=self.plan.alias()).filter(|other| *other != host) {
            let delay = self.random.below(10 * MILLISECOND);
            self.later(host, delay, Doing::Dial(other));
            // Other nodes may still consider the last process of this node connected, and must learn that it
            // has ended.
            if let Some(connection) = self.network.link(other, host).connection {
                self.schedule.after(delay, Happening::Break { from: other, to: host, connection });
            }
        }
    }

    /// Ends a node's process. If `kept` is given, its machine loses power, too, and `kept` selects the
    /// unsynced changes that survive.
    pub(super) fn end_life(&mut self, host: Host, kept: Option<Kept>, why: &str) {
        self.node_note(host, || format!("{why} ({kept:?})"));
        let Some(life) = &self.members[host].life else { return };
        if life.step_began.is_some() {
            self.counts.add(Happened::CrashesInsideALogStep);
        }
        self.members[host].end(&mut self.random, kept);
        self.members[host].has_power = kept.is_none();
        // A machine without power does not close its connections, so the others notice later.
        let noticed = if kept.is_some() { SECOND } else { MILLISECOND };
        for other in (0..self.plan.members()).filter(|other| *other != host) {
            let lingers = self.random.below(2) == 0;
            self.network.disconnect(host, other, lingers);
            if let Some(connection) = self.network.link(other, host).connection {
                let after = self.random.below(noticed);
                self.schedule.after(after, Happening::Break { from: other, to: host, connection });
            }
        }
        self.break_clients(host);
        self.break_watchers(host);
    }
}

/// Whether a start failed because there was no room to begin a new log: for its first segment, the file
/// `newest`, or the record of a damaged log.
fn is_of_new_log(error: &RecoveryError) -> bool {
    let file = match error {
        RecoveryError::Log(LogError::NoRoom { file, .. } | LogError::Io { file, .. }) => file,
        RecoveryError::Directory(DirectoryError::Io { path, .. }) => path,
        _ => return false,
    };
    ["newest.tmp", "roll.tmp", "held.tmp"].iter().any(|name| file.ends_with(name))
}
