//! Watches, with which clients receive every change in a range of keys, in order, from any replica.
//!
//! A watch consists of a range of keys, and a position in the history of changes that the store keeps. The
//! node buffers no changes for it. At the end of each turn of the event loop, the node sends the client the
//! next page of changes. It waits while the client has not received the earlier pages. If the client reads
//! too slowly, the history drops changes that it has not received. The watch then ends with an error that
//! says so.
//!
//! Every page tells the client the position of its watch. If nothing changes in the range, the node sends the
//! position about once a second. The client can continue from this position at any replica. The position is a
//! log index, and only committed entries are applied, so the later changes are the same everywhere.
//!
//! # Invariants
//!
//! - A watch receives every change after the position at which it began, exactly once, in log order.
//! - All changes of an entry are in one page. All changes of a page are from entries of one term.
//! - A turn reads at most [`TURN_BYTES`] of the history, plus one entry. The next turn begins with the
//!   watches that the last turn did not reach.

use std::time::Duration;

use quorate_protocol::request::{Operation, OwnedRange, Range, Token};
use quorate_protocol::response::{Change, Outcome, Refusal};
use quorate_protocol::{Index, limits};

use super::freshness::Freshness;
use super::range;
use crate::node::base::Turn;
use crate::node::effects::{ClientId, Effects};
use crate::node::requester::Requester;
use crate::replica::{Replica, Time};
use crate::store::{Cursor, History};

/// The greatest number of watches of all clients together.
const WATCHES_MAX: usize = 1024;

/// The limit of bytes of history that are read for one watch in a turn of the event loop. The last entry that
/// is read may go beyond the limit.
const LOOK_BYTES: usize = 256 << 10;

/// The limit of bytes of history that are read for all watches in a turn of the event loop. The last entry
/// that is read may go beyond the limit.
const TURN_BYTES: usize = 1 << 20;

/// Once a message for a watch has this number of changes, the changes of later entries go into the next
/// message.
const PAGE_CHANGES: usize = limits::SCAN_ITEMS_MAX - limits::BATCH_MUTATIONS_MAX;

/// How often a client is told the position of its watch while nothing changes in the range.
const SILENCE: Duration = Duration::from_secs(1);

const _: () = assert!(
    limits::RESPONSE_BYTES_MAX > LOOK_BYTES + limits::REQUEST_BYTES_MAX + limits::SCAN_ITEMS_MAX * 32
);

/// A range of keys that a client watches.
#[derive(Debug)]
struct Watch {
    requester: Requester,
    range: OwnedRange,
    state: State,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// The watch has not begun yet. It will begin after the entry that the client named, once this node has
    /// applied that entry. `None` if the client named no entry: the watch then begins after the last entry
    /// that is applied when the current turn of the event loop ends.
    Waiting(Option<Token>),
    Active(WatchCursor),
    /// The watch has received its last answer.
    Ended,
}

/// The position of a watch in the log, and in the history of changes.
#[derive(Clone, Copy, Debug)]
struct WatchCursor {
    /// Where the history holds the next change; `None` if the history must be searched for it.
    cursor: Option<Cursor>,
    /// All changes up to this entry have been read for the watch.
    through: Index,
    /// The last position that the client was told.
    told: Index,
    told_at: Time,
}

impl WatchCursor {
    /// Whether the client must be told the position of its watch again, although nothing has changed.
    fn is_silent(&self, now: Time) -> bool {
        self.through > self.told && now.saturating_sub(self.told_at) >= SILENCE
    }
}

/// The watches of all clients.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    list: Vec<Watch>,
    /// The watch with which the next turn begins.
    next: usize,
}

impl Watches {
    pub(crate) fn count(&self) -> usize {
        self.list.len()
    }

    /// Drops the watches of a client that has disconnected.
    pub(crate) fn forget(&mut self, client: ClientId) {
        self.list.retain(|watch| watch.requester.client != client);
    }

    /// Cancels the watch that a client has begun with this request.
    pub(crate) fn cancel(&mut self, client: ClientId, request: u64) {
        self.list.retain(|watch| (watch.requester.client, watch.requester.request) != (client, request));
    }

    /// Ends the watches of ranges that their users may not read any more.
    pub(crate) fn end_forbidden(&mut self, turn: &mut Turn<'_>, effects: &mut impl Effects) {
        self.list.retain(|Watch { requester, range, .. }| {
            let watch = Operation::Watch { range: range.borrowed(), after: None };
            turn.check_rights(requester.client, &watch).map_err(|why| requester.refuse(why, effects)).is_ok()
        });
    }

    /// Forgets where the history holds the next changes, because the store was replaced and has a new
    /// history.
    pub(crate) fn store_replaced(&mut self) {
        for watch in &mut self.list {
            if let State::Active(position) = &mut watch.state {
                position.cursor = None;
            }
        }
    }

    fn check_bounds(&self, requester: &Requester) -> Result<(), Refusal> {
        let mut of_client = self.list.iter().filter(|watch| watch.requester.client == requester.client);
        if of_client.clone().any(|watch| watch.requester.request == requester.request) {
            return Err(Refusal::BadRequest(format!(
                "request {} of this connection is a watch already: give each request its own id",
                requester.request
            )));
        }
        if of_client.nth(limits::WATCHES_MAX - 1).is_some() {
            let max = limits::WATCHES_MAX;
            return Err(Refusal::Overloaded(format!(
                "a connection can have {max} watches at most: cancel one"
            )));
        }
        if self.list.len() >= WATCHES_MAX {
            return Err(Refusal::Overloaded(format!(
                "the node that answered already serves {WATCHES_MAX} watches, its limit: ask another replica"
            )));
        }
        Ok(())
    }

    /// Registers a watch. Its first answer comes at the end of this turn of the event loop, if the watch can
    /// begin then.
    pub(crate) fn begin(
        &mut self,
        history: &History,
        requester: Requester,
        range: &Range<'_>,
        after: Option<Token>,
    ) -> Result<(), Refusal> {
        range::check(range).map_err(|error| Refusal::BadRequest(error.to_string()))?;
        if !history.is_kept() {
            return Err(Refusal::Unsupported(
                "it keeps no changes for watches; ask another replica, or restart it with a --watch-history-mib \
                 above 0"
                    .into(),
            ));
        }
        self.check_bounds(&requester)?;
        let range = range::bounded_copy(range);
        self.list.push(Watch { requester, range, state: State::Waiting(after) });
        Ok(())
    }

    /// Sends every watch the changes that it has not received.
    pub(super) fn tell(&mut self, turn: &Turn<'_>, freshness: &Freshness, effects: &mut impl Effects) {
        let Self { list, next } = self;
        if list.is_empty() {
            return;
        }
        let Turn { now, replica, base } = turn;
        let refusal = match base.is_stopping || base.members.is_left_behind(replica) {
            true => Some(Refusal::Stopping),
            false => freshness.check_complete(turn).err(),
        };
        let round = Round { now: *now, replica, history: base.storage.store.history(), refusal };
        let first = std::mem::take(next).min(list.len());
        list.rotate_left(first);
        let mut bytes = TURN_BYTES;
        for (at, watch) in list.iter_mut().enumerate() {
            bytes = bytes.saturating_sub(round.tell(watch, effects));
            if bytes == 0 {
                *next = at + 1;
                break;
            }
        }
        let is_over = |watch: &Watch| matches!(watch.state, State::Ended);
        *next -= list[..*next].iter().filter(|watch| is_over(watch)).count();
        list.retain(|watch| !is_over(watch));
    }
}

/// The state that all watches see at the end of a turn.
struct Round<'a> {
    now: Time,
    replica: &'a Replica,
    history: &'a History,
    /// Why clients must continue at another node: this one stops, was removed from the cluster, or has not
    /// caught up.
    refusal: Option<Refusal>,
}

impl Round<'_> {
    /// Sends the client of one watch the changes that are due. Returns the number of bytes read from the
    /// history.
    fn tell(&self, watch: &mut Watch, effects: &mut impl Effects) -> usize {
        self.go_on(watch, effects).unwrap_or_else(|refusal| {
            watch.state = State::Ended;
            watch.requester.refuse(refusal, effects);
            0
        })
    }

    fn go_on(&self, watch: &mut Watch, effects: &mut impl Effects) -> Result<usize, Refusal> {
        if let Some(refusal) = &self.refusal {
            return Err(refusal.clone());
        }
        let Watch { requester, range, state } = watch;
        if let State::Waiting(after) = *state {
            let after = after.unwrap_or_else(|| token(self.replica, self.replica.applied()));
            match self.begin(after)? {
                Some(position) => {
                    *state = State::Active(position);
                    requester.tell(Outcome::Changes { through: after, changes: Vec::new() }, effects);
                }
                None if requester.is_overdue(self.now) => {
                    return Err(Refusal::Behind { applied: self.replica.applied() });
                }
                None => {}
            }
        }
        let State::Active(position) = state else { return Ok(0) };
        if position.through >= self.replica.applied() && !position.is_silent(self.now) {
            return Ok(0);
        }
        // A client that reads too slowly must learn that it has missed changes. So this check comes before
        // the one for room in the output buffer.
        let cursor = self.cursor(position)?;
        if !effects.has_room(requester.client) {
            return Ok(0);
        }
        let (changes, bytes) = self.look(range, position, cursor);
        if !changes.is_empty() || position.is_silent(self.now) {
            (position.told, position.told_at) = (position.through, self.now);
            requester
                .tell(Outcome::Changes { through: token(self.replica, position.through), changes }, effects);
        }
        Ok(bytes)
    }

    /// The position at which a watch begins; `None` if the entry in `after` is not applied yet.
    fn begin(&self, after: Token) -> Result<Option<WatchCursor>, Refusal> {
        let Token { term, index } = after;
        if index > self.replica.applied() {
            let is_lost = self.replica.terms().rule_out(term, index, self.replica.applied());
            return if is_lost { Err(Refusal::TokenLost) } else { Ok(None) };
        }
        if self.replica.terms().term(index) != Some(term) {
            return Err(Refusal::TokenLost); // The client has seen an entry that is lost (R23).
        }
        let mut position = WatchCursor { cursor: None, through: index, told: index, told_at: self.now };
        self.cursor(&mut position)?;
        Ok(Some(position))
    }

    /// Finds where the history holds the changes after a position. Fails if the history no longer holds them.
    fn cursor(&self, position: &mut WatchCursor) -> Result<Cursor, Refusal> {
        let known = position.cursor.filter(|cursor| self.history.has(*cursor));
        position.cursor = known.or_else(|| self.history.seek(position.through));
        position.cursor.ok_or(Refusal::HistoryLost { after: position.told, oldest: self.history.oldest() })
    }

    /// Reads the next changes in a range, and returns them with the number of bytes read. One call reads a
    /// limited number of entries, all of one term.
    fn look<'a>(
        &'a self,
        range: &OwnedRange,
        position: &mut WatchCursor,
        mut cursor: Cursor,
    ) -> (Vec<Change<'a>>, usize) {
        let (mut changes, mut bytes, mut entry) = (Vec::new(), 0, position.through);
        // All changes of a page have the same term. So the client knows the token of each change, which is
        // its term and index.
        let end = self.replica.applied().min(self.replica.terms().last_of_same_term(position.through + 1));
        position.through = loop {
            let Some((change, next)) = self.history.read(cursor).filter(|(change, _)| change.index <= end)
            else {
                break end;
            };
            if change.index > entry {
                // All changes of the previous entry have been read, so the message may end here. It must not
                // split the changes of an entry.
                if bytes >= LOOK_BYTES || changes.len() >= PAGE_CHANGES {
                    break entry;
                }
                entry = change.index;
            }
            bytes +=
                size_of::<Change<'_>>() + change.key.len() + change.value.map_or(0, |value| value.0.len());
            if range::includes(range, change.key) {
                changes.push(change);
            }
            cursor = next;
        };
        position.cursor = Some(cursor);
        (changes, bytes)
    }
}

fn token(replica: &Replica, index: Index) -> Token {
    Token { term: replica.terms().term(index).unwrap_or(0), index }
}
