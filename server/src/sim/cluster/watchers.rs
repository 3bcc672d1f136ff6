//! The watchers. Each of them watches all keys at one replica after the other, and every answer is checked.
//!
//! A watcher only keeps the position up to which it has received all changes. Each answer must contain
//! exactly the effects of the committed entries from there to the answer's position: in order, complete, and
//! without duplicates. A watcher may leave at any moment and continue at another replica. It may stop reading
//! for a while, and may be disconnected for that. When the cluster is at rest at the end, each watcher must
//! have received everything.

use std::rc::Rc;

use quorate_protocol::extension::{self, Change, Event, ValueKind};
use quorate_protocol::request::{Operation, Range, RangeEnd, Request, Token};
use quorate_protocol::response::{self, NewValue, Outcome, Refusal};

use super::Cluster;
use super::answers::Answer;
use super::deeds::extension_request;
use super::expiry::WatchedExpiries;
use super::machine::Arrived;
use super::schedule::{Happening, Host, MICROSECOND, MILLISECOND, Moment};
use super::text::shown_changes;
use super::trace::{Happened, Line};
use crate::sim::effects::encoded;

/// The client numbers from here on belong to connections of watchers. Each connection has its own number.
pub(super) const FIRST_CONNECTION: usize = 1_000;

/// How long a watcher waits for a replica that has not applied the watcher's position.
const PATIENCE_MS: u32 = 500;

/// A watcher.
#[derive(Default)]
pub(super) struct Watcher {
    /// The watcher has received all changes up to this position. `None` if the watcher must start again.
    through: Option<Token>,
    connection: Option<Connection>,
    /// The replica that has answered last.
    last_told_by: Option<Host>,
    pub(super) expiries: WatchedExpiries,
}

struct Connection {
    client: usize,
    node: Host,
    /// Whether the watch is told kinds, expiry times and expired keys.
    is_extension: bool,
    /// Whether the watch has been confirmed.
    has_begun: bool,
    reads_slowly: bool,
    /// When the last answer under way arrives. Answers do not overtake each other.
    arrives: Moment,
}

impl Cluster {
    pub(super) fn add_watchers(&mut self) {
        for watcher in 0..self.plan.watchers {
            self.watchers.push(Watcher::default());
            let begins = self.random.below(200 * MILLISECOND);
            self.schedule.after(begins, Happening::Watcher(watcher));
        }
    }

    /// The watcher to which a client number belongs, if its connection still exists.
    fn watcher_of(&mut self, client: usize) -> Option<(usize, &mut Watcher)> {
        let is_its = |watcher: &Watcher| watcher.connection.as_ref().is_some_and(|its| its.client == client);
        self.watchers.iter_mut().enumerate().find(|(_, watcher)| is_its(watcher))
    }

    /// Lets a watcher choose its next action.
    pub(super) fn watcher_acts(&mut self, watcher: usize) {
        let choice = self.random.below(20);
        match &mut self.watchers[watcher].connection {
            None => self.connect(watcher),
            // A node that was removed learns of no further changes, so the watcher leaves this node.
            Some(connection) if !self.oracle.configurations.newest().has_host(connection.node) => {
                self.leave(watcher);
            }
            Some(_) if choice == 0 && !self.is_quiet => self.leave(watcher),
            Some(connection) if (1..5).contains(&choice) || self.is_quiet => {
                connection.reads_slowly = !connection.reads_slowly && !self.is_quiet;
                let Connection { client, node, reads_slowly, .. } = *connection;
                self.members[node].client_reads(client as u64, !reads_slowly);
            }
            Some(_) => {}
        }
        let pause = MILLISECOND + self.random.below(200 * MILLISECOND);
        self.schedule.after(pause, Happening::Watcher(watcher));
    }

    fn connect(&mut self, watcher: usize) {
        self.connections += 1;
        let client = FIRST_CONNECTION + self.connections;
        let node = self.random.below(self.plan.members() as u64) as Host;
        let range = Range { start: b"", end: RangeEnd::Open };
        let (id, after) = (client as u64, self.watchers[watcher].through);
        // A node that runs this release never goes back to an older one.
        let is_older = self.plan.older.is_some_and(|older| older.host == node);
        let is_extension = self.plan.steps.is_some() && !is_older && self.step_random.below(3) > 0;
        let message = match is_extension {
            true => extension_request(id, PATIENCE_MS, extension::Operation::Watch { range, after }),
            false => encoded(&Request {
                id,
                deadline_ms: PATIENCE_MS,
                operation: Operation::Watch { range, after },
            }),
        };
        let delay = self.plan.network.delay + self.random.below(MILLISECOND);
        self.schedule.after(delay, Happening::Request { client, to: node, message: message.into() });
        let connection =
            Connection { client, node, is_extension, has_begun: false, reads_slowly: false, arrives: 0 };
        self.watchers[watcher].connection = Some(connection);
    }

    /// Closes a watcher's connection, even if answers are under way.
    fn leave(&mut self, watcher: usize) {
        let Some(Connection { client, node, .. }) = self.watchers[watcher].connection.take() else { return };
        self.arrives(node, Arrived::ClientClosed(client as u64));
    }

    /// Breaks the connections of all watchers to a node.
    pub(super) fn break_watchers(&mut self, node: Host) {
        for watcher in &mut self.watchers {
            watcher.connection.take_if(|connection| connection.node == node);
        }
    }

    pub(super) fn watch_arrives(&mut self, client: usize, to: Host, message: Rc<[u8]>) {
        // A message on a connection that has ended never arrives.
        let Some((number, _)) = self.watcher_of(client) else { return };
        if self.members[to].life.is_none() {
            return self.watchers[number].connection = None;
        }
        self.trace.note(self.schedule.now, Line::Asked { client, to, message: message.clone() });
        self.arrives(to, Arrived::Request { client: client as u64, message });
    }

    /// Sends a node's answer to a watcher. The answers arrive in order.
    pub(super) fn answer_watcher(&mut self, client: usize, from: Host, at: Moment, message: Rc<[u8]>) {
        let delay = self.plan.network.delay + self.random.below(MILLISECOND);
        let Some((_, watcher)) = self.watcher_of(client) else { return };
        let Some(connection) = &mut watcher.connection else { return };
        connection.arrives = (connection.arrives + MICROSECOND).max(at + delay);
        let arrives = connection.arrives;
        self.schedule.at(arrives, Happening::Response { client, from, message });
    }

    pub(super) fn watcher_is_told(&mut self, client: usize, from: Host, message: &[u8]) {
        let Some((number, watcher)) = self.watcher_of(client) else { return };
        let is_extension = watcher.connection.as_ref().is_some_and(|its| its.is_extension);
        match &Answer::parse(message).1 {
            Answer::Extension(extension::Outcome::Changes { through, changes }) if is_extension => {
                self.oracle.check_token(*through);
                changes.iter().for_each(|change| self.check_watched(number, *change));
                self.changed(number, from, *through, changes);
            }
            Answer::Released(Outcome::Changes { through, changes }) if !is_extension => {
                watcher.expiries = WatchedExpiries::default();
                self.oracle.check_token(*through);
                self.changed(number, from, *through, &changes.iter().copied().map(plain).collect::<Vec<_>>());
            }
            Answer::Released(Outcome::Refused(refusal)) => {
                self.watch_ended(number, refusal);
                self.leave(number);
            }
            other => panic!("{other:?} is no answer to a watch"),
        }
    }

    fn changed(&mut self, number: usize, from: Host, through: Token, changes: &[Change<'_>]) {
        let watcher = &mut self.watchers[number];
        let Some(connection) = &mut watcher.connection else { return };
        let begins = !std::mem::replace(&mut connection.has_begun, true);
        let is_extension = connection.is_extension;
        let before = *watcher.through.get_or_insert(through);
        if begins {
            assert_eq!((through, changes), (before, &[][..]), "watcher {number} begins somewhere else");
            if watcher.last_told_by.is_some_and(|last| last != from) {
                self.counts.add(Happened::WatchesResumedElsewhere);
            }
        } else {
            // A stale node repeats the position.
            let is_in_order = through.index > before.index || through == before;
            assert!(is_in_order, "watcher {number} goes back from {before:?} to {through:?}");
        }
        let is_of_term = |change: &Change<'_>| self.oracle.term(change.index) == through.term;
        assert!(changes.iter().all(is_of_term), "watcher {number} is told of another term than {through:?}");
        let wanted = self.oracle.keys.changes(before.index, through.index);
        let wanted: Vec<_> = wanted.map(|its| if is_extension { its } else { plain(its.into()) }).collect();
        assert!(
            changes == wanted,
            "watcher {number} is told [{}] of {before:?} to {through:?}, not [{}]",
            shown_changes(changes),
            shown_changes(&wanted)
        );
        (watcher.through, watcher.last_told_by) = (Some(through), Some(from));
        if !changes.is_empty() {
            self.counts.add(Happened::WatchedPages);
        }
    }

    fn watch_ended(&mut self, number: usize, refusal: &Refusal) {
        let watcher = &mut self.watchers[number];
        match refusal {
            Refusal::HistoryLost { after, oldest } => {
                let known = watcher.through.take().map_or(0, |through| through.index);
                assert!(*after == known && oldest > after, "watcher {number} knows {known}: {refusal}");
                watcher.expiries = WatchedExpiries::default();
                self.counts.add(Happened::HistoriesLost);
            }
            Refusal::Behind { applied } => {
                let known = watcher.through.map_or(0, |through| through.index);
                assert!(*applied < known, "watcher {number} knows {known}: {refusal}");
            }
            Refusal::Stopping | Refusal::NotReady(_) => {}
            _ => panic!("a good watch is refused: {refusal}"),
        }
    }

    /// Whether every watcher has received all changes.
    pub(super) fn watchers_know_everything(&self) -> bool {
        let last = self.oracle.last();
        self.watchers.iter().all(|watcher| watcher.through.is_some_and(|through| through.index == last))
    }
}

/// A change in the older form, which has no kinds and no expiry times, and in which an expiry is a deletion.
fn plain(response::Change { index, key, value }: response::Change<'_>) -> Change<'_> {
    let set = |NewValue(value)| Event::Set { kind: ValueKind::STRING, deadline: None, value };
    Change { index, key, event: value.map_or(Event::Deleted, set) }
}
