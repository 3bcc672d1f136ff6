//! What a leader knows of one follower.

use std::collections::VecDeque;

use quorate_protocol::response::Obstacle;
use quorate_protocol::{Incarnation, Index};

use super::reads::ROUNDS_PER_TRIP;
use super::voting::GroupSet;
use super::{Standing, Time, Transfer};
use crate::support::mutant::{Mutant, is_on};

/// What a leader knows of one follower.
#[derive(Clone, Debug)]
pub struct Progress {
    /// The follower's incarnation, which identifies its data directory, as of the latest connection. Before
    /// the first connection, it comes from the list of voting members.
    pub incarnation: Option<Incarnation>,
    /// Whether the follower is a voting member of the newest configuration (R26, R28). A replica with a new
    /// disk is no voting member before its admission is committed (R27).
    pub voting: bool,
    /// Whether the follower's votes, its copies of entries and its answers to heartbeats count.
    pub(super) standing: Standing,
    /// The groups of voting members that contain this follower. While a change of the members may be
    /// uncommitted, the members before it and the members after it are two groups.
    pub(super) groups: GroupSet,
    /// Whether the leader's outgoing connection to the follower is up.
    pub connected: bool,
    /// The source from which the leader takes the entries for the follower.
    pub flow: Flow,
    /// The last entry that the follower has acknowledged in this term. The follower holds all entries up to
    /// this one durably.
    pub durable: Index,
    /// The entry up to which the follower must repair its damaged log before it votes (R8); 0 if its log is
    /// not damaged.
    pub(super) repair_target: Index,
    /// The last entry that the follower has applied.
    pub applied: Index,
    /// The time of the follower's last answer in this term.
    pub heard: Option<Time>,
    /// The last heartbeat round that the follower has answered in this term.
    pub(super) round_answered: u64,
    /// The reason why the follower takes no entries, as it last reported. It is cleared once the follower
    /// answers without such a reason.
    pub obstacle: Option<Obstacle>,
    /// The transfer of a checkpoint to the follower. It is kept while the connection is down.
    pub transfer: Option<Transfer>,
    /// The next entry to send.
    pub(crate) next: Index,
    /// The last commit index that the follower was sent.
    pub(super) commit_sent: Index,
    /// The last heartbeat round that the leader has sent to the follower.
    pub(super) round_sent: u64,
    /// The appends that the follower has not acknowledged: the last index and the size in bytes of each.
    pub(super) in_flight: VecDeque<(Index, usize)>,
    in_flight_bytes: usize,
    /// Since when the leader has been waiting to retry a failed read of entries for this follower
    /// ([`Flow::Unreadable`]); `None` if it is not waiting.
    unreadable_since: Option<Time>,
}

/// The source from which the leader takes the entries for a follower.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Flow {
    /// The leader does not know up to where the follower's log equals its own. It sends an empty append to
    /// find out.
    Probing {
        /// The heartbeat round of the empty append; 0 if it was not sent yet.
        round: u64,
    },
    /// The leader sends new entries from memory.
    Streaming,
    /// The leader reads entries from the log files, one read at a time, because the follower lacks entries
    /// that are no longer in memory.
    Reading {
        /// Whether the leader is reading log files for this follower now.
        pending: bool,
    },
    /// The leader sends a checkpoint, because its log no longer holds the entries that the follower needs.
    /// See [`Progress::transfer`].
    Checkpoint,
    /// The leader sends no entries, because it could not read those that the follower needs. It tries again
    /// about a second later.
    Unreadable {
        /// The heartbeat round in which the read failed.
        round: u64,
    },
}

impl Progress {
    pub(super) fn new(next: Index) -> Self {
        Self {
            incarnation: None,
            voting: false,
            standing: Standing::NonMember,
            groups: GroupSet::default(),
            connected: false,
            flow: Flow::Probing { round: 0 },
            durable: 0,
            repair_target: 0,
            applied: 0,
            heard: None,
            round_answered: 0,
            obstacle: None,
            transfer: None,
            next,
            commit_sent: 0,
            round_sent: 0,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            unreadable_since: None,
        }
    }

    /// Whether the follower would store a new write now.
    pub(crate) fn is_reachable(&self, now: Time, timeout: Time) -> bool {
        self.is_heard(now, timeout) && self.flow == Flow::Streaming
    }

    /// Whether the follower has answered within `timeout`, and the connection to it is up.
    pub(crate) fn is_heard(&self, now: Time, timeout: Time) -> bool {
        self.connected && self.was_heard(now, timeout)
    }

    /// Whether the follower could vote for another leader: its disk can store the vote, and its log is not
    /// damaged.
    pub(super) fn may_vote(&self) -> bool {
        self.obstacle != Some(Obstacle::DiskStalled) && self.durable >= self.repair_target
    }

    /// Whether the follower's answers can confirm that the leader still leads. While the members change, this
    /// is true for the old and for the new members.
    pub(super) fn may_confirm(&self) -> bool {
        self.standing.confirms()
    }

    /// Whether the follower has answered within `timeout`.
    pub(super) fn was_heard(&self, now: Time, timeout: Time) -> bool {
        self.heard.is_some_and(|heard_at| now.saturating_sub(heard_at) < timeout)
    }

    /// Records that the follower has answered in this term. `round` is the heartbeat round that it answers,
    /// or 0 for none. Returns `round`, or 0 if the leader has not sent this round in this term. A follower of
    /// an older release may answer a round of an earlier term, which must not count.
    pub(super) fn note_answer(&mut self, now: Time, round: u64) -> u64 {
        self.heard = Some(now);
        let round = if round <= self.round_sent || is_on(Mutant::RoundOfAnotherTerm) { round } else { 0 };
        self.round_answered = self.round_answered.max(round);
        round
    }

    /// Whether the follower answers much later than the read quorum. It then skips the rounds for reads, which would
    /// only fill its link. A probe needs an answer to the newest round.
    pub(super) fn skips_read_rounds(&self) -> bool {
        // About `ROUNDS_PER_TRIP` rounds begin in one round trip of the read quorum, so this is two such trips.
        self.round_sent > self.round_answered + u64::from(2 * ROUNDS_PER_TRIP)
            && !matches!(self.flow, Flow::Probing { .. })
    }

    pub(super) fn connect(&mut self) {
        self.connected = true;
        self.probe();
    }

    pub(super) fn disconnect(&mut self) {
        self.connected = false;
        self.obstacle = None;
        self.probe();
    }

    /// Makes the leader ask again up to where the follower's log equals its own, because appends that are not
    /// acknowledged may be lost.
    pub(super) fn probe(&mut self) {
        self.flow = Flow::Probing { round: 0 };
        // The last commit index may have been lost with the appends.
        self.commit_sent = 0;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }

    /// Records that the follower takes no entries, and that its log equals the leader's up to `matched`. The
    /// leader waits for the heartbeat round `next_round` before it asks whether the follower takes entries
    /// again. If it asked at once, the two nodes would ask and refuse without a pause.
    pub(super) fn block(&mut self, obstacle: Obstacle, matched: Index, next_round: u64) {
        self.probe();
        self.flow = Flow::Probing { round: next_round };
        self.obstacle = Some(obstacle);
        // The refused entries must be sent again, but not those that the follower has acknowledged.
        self.next = self.next.min(matched.saturating_add(1)).max(self.durable + 1);
    }

    /// Makes the leader retry a failed read of its log files after the time `pause`. Heartbeat rounds cannot
    /// measure this time, because linearizable reads begin additional rounds.
    pub(super) fn retry_read_if_due(&mut self, now: Time, pause: Time) {
        let is_unreadable = matches!(self.flow, Flow::Unreadable { .. });
        self.unreadable_since = is_unreadable.then(|| self.unreadable_since.unwrap_or(now));
        if self.unreadable_since.is_some_and(|since| now.saturating_sub(since) >= pause) {
            self.flow = Flow::Reading { pending: false };
            self.unreadable_since = None;
        }
    }

    /// Whether the leader must ask up to where the follower's log equals its own.
    pub(super) fn wants_probe(&self) -> bool {
        self.connected && self.flow == Flow::Probing { round: 0 }
    }

    /// Whether the follower's report that the logs differ at `previous_index` still counts. It does not if it
    /// answers an append that is older than the leader's last probe ([`Flow::Probing`]).
    pub(super) fn is_mismatch_current(&self, previous_index: Index) -> bool {
        match self.flow {
            // The probe was not sent yet, so the report answers an older append.
            Flow::Probing { round: 0 } => false,
            // A probe names the entry before `next` as its previous entry.
            Flow::Probing { .. } => previous_index == self.next - 1,
            Flow::Streaming | Flow::Reading { .. } | Flow::Unreadable { .. } => previous_index < self.next,
            Flow::Checkpoint => false, // The leader sends no entries now, so the report is outdated.
        }
    }

    pub(super) fn note_sent(&mut self, last: Index, bytes: usize) {
        self.next = last + 1;
        self.in_flight.push_back((last, bytes));
        self.in_flight_bytes += bytes;
    }

    pub(super) fn note_ack(&mut self, durable: Index) {
        // A late acknowledgement must not take back a newer one.
        self.durable = self.durable.max(durable);
        // Acknowledgements are cumulative, so one may cover several appends.
        while let Some((last, bytes)) = self.in_flight.front()
            && *last <= self.durable
        {
            self.in_flight_bytes -= bytes;
            self.in_flight.pop_front();
        }
    }

    /// Makes the leader ask whether the follower still has the entries that it acknowledged. This is needed
    /// if a delayed report of a log mismatch has moved `next`, the next entry to send, back to an
    /// acknowledged entry. The leader does not send such entries again, because its log may no longer hold
    /// them.
    pub(super) fn probe_after_durable(&mut self) {
        self.next = self.durable + 1;
        self.probe();
    }

    /// How many bytes of entries may be sent to the follower before it acknowledges more.
    pub(super) fn window_bytes_left(&self, window_bytes_max: usize) -> usize {
        // An append is not cut to fit the window, so the last one may exceed it.
        window_bytes_max.saturating_sub(self.in_flight_bytes)
    }

    /// Whether the follower has acknowledged everything that it was sent.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }
}
