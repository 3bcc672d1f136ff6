//! Follows what a node and its threads do, and passes it to the oracle and the checks.

use quorate_protocol::Index;
use quorate_protocol::entry::{self, Entry, Payload};
use quorate_protocol::peer::{PeerMessage, Postscript};

use super::counts::Happened;
use super::{Cluster, host_of};
use crate::node::{Event, TransferEvent};
use crate::sim::effects::{Effect, Stored};
use crate::sim::history::checksum_of;
use crate::sim::world::network::{Host, network};
use crate::sim::world::seed::{count, count_if, now};
use crate::storage::checkpoint::CheckpointEvent;
use crate::storage::log::{Durable, LogCommand, LogEvent};

impl Cluster {
    pub(super) fn check_effects(&mut self, host: Host, effects: &[Effect]) {
        let committed = self.oracle.last();
        self.check_counted(host, committed);
        effects.iter().for_each(|effect| self.check_effect(host, effect));
        if self.oracle.last() > committed {
            self.check_commit();
            self.during_faults(0, Self::read_in_former_terms);
        }
        // These checks need all applied entries, and a node reports an entry only after it has answered the client.
        for effect in effects {
            match effect {
                Effect::Respond { client, message } => self.check_answer(host, *client, message),
                Effect::Discard { .. } => self.check_store(host, self.machines[host].model.applied),
                Effect::CheckpointBegins(header) => self.check_room_for_checkpoint(host, header.index),
                _ => {}
            }
        }
    }

    fn check_effect(&mut self, host: Host, effect: &Effect) {
        match *effect {
            Effect::Send { to, ref message } => {
                let (said, postscript) = PeerMessage::parse(message).expect("what a node sends can be read");
                self.check_said(host, host_of(to), &said);
                self.rounds.said(host, host_of(to), &said);
                if let PeerMessage::ReadIndex(_) = said {
                    self.read_indexes.insert((host_of(to), host), now());
                }
                if let Some(Postscript::Checksums { samples, .. }) = postscript {
                    count_if(samples.len() > 1, Happened::Comparisons);
                }
            }
            Effect::Log(ref command) => self.ask_log(host, command),
            Effect::Store { what: Stored::HardState(hard_state), is_durable: true, .. } => {
                count(Happened::Terms);
                self.promised(host, hard_state);
            }
            Effect::Store { what: Stored::HardState(hard_state), .. } => {
                self.machines[host].model.promising = Some(hard_state);
            }
            Effect::Store { what: Stored::Identity(ref identity), is_durable: true, .. } => {
                self.check_identity(host, identity);
            }
            Effect::Store { what: Stored::Held(held), is_durable: true, .. } => self.held(host, held),
            Effect::Applied { index, ref bytes } => self.apply(host, index, bytes),
            Effect::Discard { .. } => self.restored(host),
            _ => {}
        }
    }

    fn ask_log(&mut self, host: Host, command: &LogCommand) {
        if let LogCommand::Append { first, entries, .. } = command {
            let previous = self.machines[host].model.holdings.given_term(first - 1);
            let mut previous = previous.unwrap_or_else(|| panic!("entry {first} leaves a gap in the log"));
            for entry in entry::iterate(entries).map(|entry| entry.expect("an entry for the log is whole")) {
                if self.oracle.made(entry.index, (entry.term, checksum_of(entry.bytes)), previous) {
                    self.check_time_of_entry(host, &entry);
                }
                previous = entry.term;
            }
            self.oracle.appended(entries);
        }
        self.machines[host].model.holdings.asked(command);
    }

    fn apply(&mut self, host: Host, index: Index, bytes: &[u8]) {
        let machine = &mut self.machines[host];
        assert_eq!(index, machine.model.applied + 1, "node {} applies out of order", host + 1);
        machine.model.applied = index;
        let entry = Entry::parse(bytes).expect("an entry that is applied is whole");
        let by = machine.replica().map_or(0, |replica| replica.term());
        if self.oracle.applied(&entry, by, now()) {
            count(Happened::Commits);
            self.count_sessions(&entry);
            self.count_expiries(&entry);
            if let Some(change) = entry.membership_change() {
                self.check_change(index, &change);
            }
        }
    }

    fn count_sessions(&mut self, entry: &Entry<'_>) {
        match entry.payload() {
            Ok(Payload::OpenSession) => count(Happened::SessionsOpened),
            Ok(Payload::EndSessions(ended)) => {
                let is_closed = ended.iter().all(|ended| ended.last_used == Index::MAX);
                count(if is_closed { Happened::SessionsClosed } else { Happened::SessionsExpired });
            }
            _ => {}
        }
    }

    /// Records that a node has installed a checkpoint, or did not need it.
    fn restored(&mut self, host: Host) {
        let machine = &mut self.machines[host];
        let applied = machine.replica().map_or(0, |replica| replica.applied());
        if machine.model.installed > machine.model.applied && applied >= machine.model.installed {
            machine.model.applied = machine.model.installed;
            let index = machine.model.installed;
            count(Happened::Installs);
            let bottleneck =
                self.leader().and_then(|leader| network(|network| network.bottleneck(leader, host)));
            count_if(bottleneck.is_some(), Happened::InstallsOverThinLinks);
            self.count_if_expiring(index, Happened::InstallsWithExpiries);
            self.node_note(host, || format!("goes on after checkpoint {index}"));
        }
    }

    pub(super) fn check_work(&mut self, host: Host, event: &Event<'_>) {
        match event {
            Event::Log(event) => self.log_has_done(host, event),
            Event::LogRead { .. } => count(Happened::LogReads),
            Event::Transfer(TransferEvent::Installed(installed)) => {
                self.installed(host, installed.header.index)
            }
            Event::Transfer(TransferEvent::Checked(checked)) => {
                count(Happened::LoadsWithoutKeys);
                self.installed(host, checked.header.index);
            }
            Event::Transfer(TransferEvent::OlderRemoved { .. }) => self.check_has_intact_checkpoint(host),
            Event::Checkpoint(CheckpointEvent::Written(info)) => {
                count(Happened::Checkpoints);
                if self.oracle.checkpoint(host, info.index, info.hash) {
                    self.check_checkpoint(host, info.index);
                }
            }
            Event::Checkpoint(CheckpointEvent::GivenUp) => count(Happened::CheckpointsGivenUp),
            Event::FreeSpace(_) => self.check_space(host),
            _ => {}
        }
    }

    fn log_has_done(&mut self, host: Host, event: &LogEvent) {
        let holdings = &mut self.machines[host].model.holdings;
        holdings.done(event);
        match event {
            LogEvent::Durable(Durable { index, .. }) => {
                count_if(holdings.is_cut_below(*index), Happened::SyncsOvertaken)
            }
            LogEvent::Truncated { .. } => count(Happened::Truncations),
            LogEvent::Dropped { .. } => count(Happened::LogDrops),
            LogEvent::Blocked(_) => count(Happened::WritesWithoutRoom),
            LogEvent::Resumed | LogEvent::Failed(_) => {}
        }
    }

    fn installed(&mut self, host: Host, index: Index) {
        let model = &mut self.machines[host].model;
        model.installed = index;
        model.holdings.install(index, |index| self.scenario.oracle.mark(index));
    }
}
