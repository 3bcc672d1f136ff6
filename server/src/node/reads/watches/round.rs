//! [`Round`]: what the watches are sent at the end of an iteration of the event loop.

use std::time::Duration;

use quorate_protocol::extension::{Change, Outcome};
use quorate_protocol::request::Token;
use quorate_protocol::response::Refusal;
use quorate_protocol::{Index, shard};

use super::Watches;
use super::reader::{LOOK_BYTES, Look, Reader, bytes_of};
use super::table::{Stage, WatchId};
use crate::node::effects::{ClientId, Effects};
use crate::replica::{Replica, Time};
use crate::storage::store::Store;

/// The limit of bytes of changes that a reader sends in an iteration, and that the first reader reads. The last page and
/// the last look may go beyond the limit.
const ITERATION_BYTES: usize = 1 << 20;

/// How often a client is told the position of its watch while nothing changes in the range.
const POSITION_INTERVAL: Duration = Duration::from_secs(1);

/// The most alarms that an iteration handles. The positions of watches that began together are so spread over several
/// iterations, and stay spread.
const ITERATION_ALARMS: usize = 1024;

pub(super) struct Round<'a, E> {
    pub(super) watches: &'a mut Watches,
    pub(super) now: Time,
    pub(super) replica: &'a Replica,
    pub(super) store: &'a Store,
    pub(super) effects: &'a mut E,
}

impl<E: Effects> Round<'_, E> {
    pub(super) fn run(&mut self) {
        self.end_lost();
        for (_, id) in self.watches.table.all_in_stage(Stage::Waiting, self.replica.applied()) {
            self.maybe_begin(id);
        }
        // The watches that are behind come first, so that they get the room of their clients.
        self.catch_up();
        self.advance_reader(Stage::Live, self.replica.applied(), ITERATION_BYTES);
        for _ in 0..ITERATION_ALARMS {
            let Some(id) = self.watches.table.next_alarm(self.now) else { break };
            self.handle_alarm(id);
        }
    }

    /// Tells each watch its position, if that has moved. There is no later round, so this does not wait for room.
    pub(super) fn send_last_positions(&mut self) {
        for id in self.watches.table.ids(..) {
            let position = self.position(id);
            let watch = self.watches.table.get(id);
            let ((stage, _), (told, _)) = (watch.cursor(), watch.told);
            if stage != Stage::Waiting && position > told {
                self.send_page(id, position, Vec::new());
            }
        }
    }

    fn reader(&mut self, stage: Stage) -> Option<&mut Reader> {
        match stage {
            Stage::Waiting | Stage::Parked => None,
            Stage::CatchingUp => Some(&mut self.watches.catching_up),
            Stage::Live => Some(&mut self.watches.live),
        }
    }

    /// The entry up to which the client of a watch that has begun has been sent all changes.
    fn position(&mut self, id: WatchId) -> Index {
        let (stage, through) = self.watches.table.get(id).cursor();
        self.reader(stage).map_or(through, |reader| through.max(reader.through()))
    }

    fn earliest_parked(&self) -> Option<(Index, WatchId)> {
        self.watches.table.first_parked((0, 0)).next()
    }

    /// The next parked watch whose client has room, with its position.
    fn next_parked(&self, from: (Index, ClientId)) -> Option<(Index, WatchId)> {
        self.watches.table.first_parked(from).find(|(_, (client, _))| self.effects.has_room(*client))
    }

    fn move_all(&mut self, from: Stage, to: Stage) {
        for (_, id) in self.watches.table.all_in_stage(from, Index::MAX) {
            let position = self.position(id);
            self.put(id, to, position);
        }
    }

    /// Moves a watch to a stage. If it has caught up from the past, this round tells its client so.
    fn put(&mut self, id: WatchId, stage: Stage, position: Index) {
        let table = &mut self.watches.table;
        table.put(id, (stage, position));
        if stage == Stage::Live && table.get(id).is_in_past() {
            table.set_alarm(id, self.now);
        }
    }

    /// Ends the watches whose next changes the history has dropped. A client that reads too slowly must learn
    /// that, so this does not wait for room.
    fn end_lost(&mut self) {
        let oldest = self.store.history().oldest();
        if self.watches.catching_up.through() < oldest {
            self.move_all(Stage::CatchingUp, Stage::Parked);
        }
        if self.watches.live.through() < oldest {
            self.move_all(Stage::Live, Stage::Parked);
            self.watches.live = Reader::after(self.replica.applied());
        }
        while let Some((_, id)) = self.earliest_parked().filter(|(position, _)| *position < oldest) {
            let (after, _) = self.watches.table.get(id).told;
            self.watches.table.end(id, Refusal::HistoryLost { after, oldest }, self.effects);
        }
    }

    /// Begins a watch that waits, refuses it, or lets it wait on.
    fn maybe_begin(&mut self, id: WatchId) {
        let (applied, terms) = (self.replica.applied(), self.replica.terms());
        let table = &mut self.watches.table;
        let watch = table.get(id);
        let after =
            watch.after.map_or(Some(token_at(self.replica, applied)), |after| self.store.local(after));
        let Some(Token { term, index }) = after else { return table.end(id, shard::moved(), self.effects) };
        let refusal = if index > applied {
            if terms.rule_out(term, index, applied) {
                Refusal::TokenLost
            } else if watch.requester.is_overdue(self.now) {
                Refusal::Behind { applied }
            } else {
                let alarm = watch.requester.deadline.unwrap_or(Time::MAX).min(self.now + POSITION_INTERVAL);
                table.put(id, (Stage::Waiting, index));
                return table.set_alarm(id, alarm);
            }
        } else if terms.term(index) != Some(term) {
            Refusal::TokenLost // The client has seen an entry that is lost (R23).
        } else if index < self.store.history().oldest() {
            Refusal::HistoryLost { after: index, oldest: self.store.history().oldest() }
        } else if let Some((own, slots)) = self.store.shard().zip(watch.owned.as_ref())
            && !own.has_owned(slots, index)
        {
            let is_arriving = own.moving().is_some_and(|moving| moving.brings(slots, own.id()));
            if is_arriving { shard::arriving() } else { shard::moved() }
        } else {
            let stage = if index < self.watches.live.through() { Stage::Parked } else { Stage::Live };
            table.get(id).present = applied;
            table.set_alarm(id, if self.watches.is_stale { self.now } else { self.now + POSITION_INTERVAL });
            self.send_page(id, index, Vec::new());
            return self.put(id, stage, index);
        };
        table.end(id, refusal, self.effects);
    }

    /// Advances the catch-up reader. If it has no watches, it skips to the next parked watch whose client has room. From
    /// the end of the history, or if there is no such watch, it returns to the earliest one.
    fn catch_up(&mut self) {
        if self.watches.table.clients(Stage::CatchingUp).next().is_none() {
            let ahead = self.next_parked((self.watches.catching_up.through(), 0));
            let Some((position, _)) = ahead.or_else(|| self.next_parked((0, 0))) else {
                self.watches.catching_up = Reader::default();
                return;
            };
            self.watches.catching_up = Reader::after(position);
        }
        let end = self.watches.live.through();
        self.advance_reader(Stage::CatchingUp, end, LOOK_BYTES);
        if self.watches.catching_up.through() >= end {
            self.move_all(Stage::CatchingUp, Stage::Live);
            // A watch that is parked at the end lacks nothing, so no look takes it.
            while let Some((position, id)) = self.next_parked((end, 0)) {
                self.put(id, Stage::Live, position);
            }
            self.watches.catching_up = Reader::default();
        }
    }

    /// Lets the reader of a stage read until it reaches the entry `end`, or has read `bytes_max`.
    fn advance_reader(&mut self, stage: Stage, end: Index, bytes_max: usize) {
        let (history, terms) = (self.store.history(), self.replica.terms());
        let (mut read, mut sent) = (0, 0);
        while read < bytes_max
            && let Some(reader) = self.reader(stage).filter(|reader| reader.through() < end)
        {
            // All changes of a page have the same term. So the client knows the token of each change, which is
            // its term and index.
            let look = reader.look(history, end.min(terms.last_of_same_term(reader.through() + 1)));
            read += look.bytes;
            let table = &self.watches.table;
            let mut ids =
                if look.has_departures() { table.ids(..) } else { table.concerned(stage, look.keys()) };
            if stage == Stage::CatchingUp {
                // Otherwise the same watches would use up each iteration, or the room of their client.
                ids.sort_by_cached_key(|id| self.watches.table.get(*id).cursor());
            }
            for id in ids {
                sent += self.send_or_park(id, stage, &look, sent < ITERATION_BYTES);
            }
            if stage == Stage::CatchingUp {
                sent += self.take_parked(&look, ITERATION_BYTES.saturating_sub(sent));
            }
        }
    }

    /// Gives the catch-up reader the parked watches that its look has passed, the earliest first, and sends them their
    /// changes. Those beyond `bytes_max`, or beyond the room of their client, are not even visited: otherwise a change
    /// for many watches would cost each of them work in every iteration. Returns the number of bytes sent.
    fn take_parked(&mut self, look: &Look<'_>, bytes_max: usize) -> usize {
        let (mut from, mut sent) = ((look.after, 0), 0);
        // If memory is too short for a page, its watch steps aside until the end, so that small pages pass it.
        let mut too_large = Vec::new();
        while sent < bytes_max
            && let Some((position, id)) = self.next_parked(from)
            && position < look.through
        {
            self.watches.table.put(id, (Stage::CatchingUp, position));
            sent += self.send_or_park(id, Stage::CatchingUp, look, true);
            if self.watches.table.get(id).cursor().0 == Stage::Parked {
                self.watches.table.put(id, (Stage::CatchingUp, position));
                too_large.push((id, position));
            }
            from = (position, id.0);
        }
        for (id, position) in too_large {
            self.watches.table.put(id, (Stage::Parked, position));
        }
        sent
    }

    /// Sends a watch its changes among those that the reader of `stage` has just read. Parks the watch if they
    /// cannot be sent now. Returns the number of bytes sent.
    fn send_or_park(&mut self, id: WatchId, stage: Stage, look: &Look<'_>, may_send: bool) -> usize {
        let watch = self.watches.table.get(id);
        let (watch_stage, after) = watch.cursor();
        if watch_stage != stage || look.find(watch, after).next().is_none() {
            return 0;
        }
        let fits = |bytes_max| look.page(watch, after).iter().map(bytes_of).sum::<usize>() < bytes_max;
        if !(may_send && self.effects.has_room(id.0) && self.effects.answer_bytes_max().is_none_or(fits)) {
            self.watches.table.put(id, (Stage::Parked, after.max(look.after)));
            return 0;
        }
        let page = look.page(watch, after);
        let bytes = page.iter().map(bytes_of).sum();
        self.send_page(id, look.through, page);
        bytes
    }

    /// Handles the alarm of a watch: tells the client the position, if it has not been told one for a while or
    /// has caught up, and warns it if this node is stale.
    fn handle_alarm(&mut self, id: WatchId) {
        let watch = self.watches.table.get(id);
        let ((stage, _), (told, told_at)) = (watch.cursor(), watch.told);
        if stage == Stage::Waiting {
            return self.maybe_begin(id);
        }
        let is_stale = self.watches.is_stale;
        let is_due = self.now >= told_at + POSITION_INTERVAL || watch.is_in_past();
        if !is_due && watch.is_warned == is_stale {
            return self.watches.table.set_alarm(id, told_at + POSITION_INTERVAL);
        }
        self.watches.table.set_alarm(id, self.now + POSITION_INTERVAL);
        if !self.effects.has_room(id.0) {
            return;
        }
        let position = self.position(id);
        if position > told {
            self.send_page(id, position, Vec::new());
        }
        if is_stale && !self.watches.table.get(id).is_warned {
            self.send_page(id, position, Vec::new());
        }
        self.watches.table.get(id).is_warned = is_stale;
    }

    fn send_page(&mut self, id: WatchId, through: Index, mut changes: Vec<Change<'_>>) {
        let watch = self.watches.table.get(id);
        (watch.told, watch.is_warned) = ((through, self.now), false);
        let through = self.store.public(token_at(self.replica, through));
        changes.iter_mut().for_each(|change| change.index = self.store.revision(change.index));
        watch.requester.tell_result(Outcome::Changes { through, changes }, self.effects);
    }
}

fn token_at(replica: &Replica, index: Index) -> Token {
    Token { term: replica.terms().term(index).unwrap_or(0), index }
}
