//! Leadership transfer: the leader makes another replica the leader (Ongaro's thesis, §3.10).
//!
//! The leader stops accepting writes, waits until one follower holds its whole log, and asks that follower to
//! campaign at once. If no other node takes over before the deadline, the leader continues. The leader starts
//! no transfer if the reachable replicas are too few to elect another leader. The cluster would then have no
//! leader until more replicas return.
//!
//! A leader may hear enough replicas to lead, but fewer than a write needs. It then looks for a follower that
//! hears enough (R10). It asks its followers, one after the other, to collect as many pre-votes as a write
//! and an election need. A follower that gets them offers to lead. If the leader still hears too few replicas
//! one election timeout later, it transfers its leadership to that follower. This search disturbs no other
//! node. Each time all followers were asked in vain, the leader doubles the pause before the next search.
//!
//! A leader whose disk is full or does not answer transfers its leadership if the other replicas can continue
//! without it. If this leader hears too few of them to know that, it also asks its followers, one after the
//! other, to collect pre-votes. A leader with a full disk also asks them after a failed transfer.
//!
//! A leader that was removed from the cluster also transfers its leadership. The transfer fails if the chosen
//! follower cannot reach the other members. This leader then accepts writes and changes of the members for a
//! while, before it tries the next follower.
//!
//! # Limits
//!
//! If the read quorum is below the election quorum, a leader waits for an election timeout after its disk has begun
//! to count as hung. If it has to search for a successor, it waits for at least three. If the disk always answers
//! within that time, the node keeps leading.

use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_protocol::peer::{PeerMessage, TimeoutNow};
use quorate_protocol::response::Obstacle;
use quorate_protocol::{NodeId, NodeSet};
use thiserror::Error;

use super::{Progress, Replica, Role, Standing, Time};
use crate::mutant::{Mutant, is_on};

/// A leadership transfer has failed if it takes longer than this number of election timeouts.
const TIMEOUTS: u32 = 3;

/// A leader that hears too few replicas for writes asks its followers, one by one, whether they could lead.
/// Before each such search it pauses. The first pause is the start of this range, in election timeouts. Each
/// further pause is twice as long, up to the end of the range.
const BELOW_QUORUM_TIMEOUTS: RangeInclusive<u32> = 2..=32;

/// After a failed leadership transfer, a removed leader pauses, and then begins the next one. The first pause
/// is the start of this range, in election timeouts. Each further pause is twice as long, up to the end of
/// the range.
const REMOVED_TIMEOUTS: RangeInclusive<u32> = 2..=16;

/// The reason why leadership is not transferred.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum HandOverError {
    /// This node does not lead.
    #[error("this node is not the leader: ask the leader")]
    NotLeader,
    /// The settings name a fixed leader.
    #[error("the leader is fixed by --leader, so leadership cannot be transferred")]
    Configured,
    /// This cluster has no such node.
    #[error("there is no node {0} in this cluster: name another replica, or let the leader choose")]
    Unknown(NodeId),
    /// The requested node is this node, which leads already.
    #[error("node {0} leads already")]
    LeadsAlready(NodeId),
    /// Too few replicas could vote for another leader.
    #[error("{have} of the {need} replicas needed to elect a leader are reachable: start more of them first")]
    TooFewVoters {
        /// How many replicas could vote now. This node counts if its disk can store a vote.
        have: u8,
        /// The election quorum (e).
        need: u8,
    },
    /// No follower is reachable, or the requested one is not.
    #[error("no other replica that could lead is reachable: start one first")]
    Unreachable,
}

/// A leadership transfer that is under way.
#[derive(Clone, Debug)]
pub(super) struct LeadershipTransfer {
    to: Option<NodeId>,
    /// Whether the follower `to` has offered to lead, because enough replicas would vote for it. This leader
    /// need not hear those replicas itself.
    has_offered: bool,
    deadline: Time,
    /// The time at which the leader last asked a follower to campaign.
    asked: Option<Time>,
}

/// The search for a successor. A leader begins it when it hears too few replicas for a write.
#[derive(Clone, Debug)]
pub(super) struct BelowQuorum {
    /// The time at which this leader asks the next follower. After all followers were asked, the leader waits
    /// for `pause` before it begins again with the first one.
    due: Time,
    pause: Duration,
    /// The follower that was last asked to collect pre-votes.
    asked: Option<NodeId>,
    /// The follower that has offered to lead because it has enough pre-votes, and the time of its offer.
    offer: Option<(NodeId, Time)>,
}

/// The next attempt of a leader that was removed from the cluster to transfer its leadership, after a
/// transfer has failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct TransferRetry {
    /// The follower that was asked to take over in the last transfer. The next transfer goes to the reachable
    /// follower with the next node number.
    last: NodeId,
    due: Time,
    /// The time between the end of the last transfer and `due`.
    pause: Duration,
}

impl Replica {
    /// Begins a leadership transfer to the node `to`. If `to` is `None`, the follower that holds the most
    /// entries becomes the leader. Writes are refused until this node no longer leads or the transfer fails;
    /// see [`is_handing_over`](Self::is_handing_over). A repeated request does not prolong the transfer.
    pub fn hand_over(&mut self, now: Time, to: Option<NodeId>) -> Result<(), HandOverError> {
        if !self.is_elected() {
            return Err(HandOverError::Configured);
        }
        if !self.is_leader() {
            return Err(HandOverError::NotLeader);
        }
        match to {
            Some(node) if node == self.settings.node => return Err(HandOverError::LeadsAlready(node)),
            Some(node) if !self.nodes().contains(node) => return Err(HandOverError::Unknown(node)),
            _ => {}
        }
        let target = self.successor(now, to).ok_or(HandOverError::Unreachable)?;
        self.can_elect_another(now)?;
        // If each repeated request began the transfer again, writes could be refused for ever.
        if let Role::Leader(leader) = &self.role
            && leader.leadership_transfer.as_ref().is_some_and(|transfer| transfer.to == to)
        {
            return Ok(());
        }
        self.begin_leadership_transfer(now, to, false);
        self.note(match to {
            Some(node) => format!("transferring leadership to node {node}, as requested"),
            None => format!("transferring leadership to node {target}, or to another one if that fails"),
        });
        Ok(())
    }

    fn begin_leadership_transfer(&mut self, now: Time, to: Option<NodeId>, has_offered: bool) {
        let deadline = now + TIMEOUTS * self.settings.election_timeout;
        if let Role::Leader(leader) = &mut self.role {
            leader.leadership_transfer = Some(LeadershipTransfer { to, has_offered, deadline, asked: None });
        }
    }

    /// Checks that enough reachable replicas, this node included, could vote for another leader. Otherwise
    /// this node must go on leading: if it stepped down, no node could be elected, not even this one.
    fn can_elect_another(&self, now: Time) -> Result<(), HandOverError> {
        let timeout = self.settings.election_timeout;
        let votes = |progress: &Progress| {
            progress.may_confirm() && progress.is_heard(now, timeout) && progress.may_vote()
        };
        let others = self.followers().filter(|(_, progress)| votes(progress)).map(|(node, _)| node);
        let able: NodeSet = others.chain(self.may_promise().then_some(self.settings.node)).collect();
        let counted =
            self.voters().map(|voters| (voters.among(able) as u8, voters.quorums.election_quorum()));
        match counted.into_iter().find(|(have, need)| have < need) {
            Some((have, need)) if !is_on(Mutant::HandOverWithoutVoters) => {
                Err(HandOverError::TooFewVoters { have, need })
            }
            _ => Ok(()),
        }
    }

    /// Whether a leadership transfer is under way.
    pub fn is_handing_over(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.leadership_transfer.is_some())
    }

    /// Continues a leadership transfer. Asks the successor to campaign as soon as it holds all entries, and
    /// gives up at the deadline.
    pub(super) fn advance_leadership_transfer(&mut self, now: Time) {
        let Role::Leader(leader) = &self.role else { return };
        let Some(LeadershipTransfer { to, has_offered, deadline, asked }) = leader.leadership_transfer else {
            return;
        };
        if now >= deadline {
            if let Role::Leader(leader) = &mut self.role {
                leader.leadership_transfer = None;
            }
            return self.note("the leadership transfer failed: this node is still the leader".into());
        }
        // For one election timeout, no other follower is asked to campaign: two candidates would take votes
        // from each other.
        if asked.is_some_and(|asked| now.saturating_sub(asked) < self.settings.election_timeout) {
            return;
        }
        // If the best successor has not caught up within an election timeout, a last resort will do.
        let takes_any = to.is_none() && deadline - now <= (TIMEOUTS - 1) * self.settings.election_timeout;
        let others = self.successors(now).map(|(node, _)| node).filter(|_| takes_any);
        let holds_all = |node: &NodeId| self.follower(*node).is_some_and(|its| its.durable == self.last);
        let Some(to) = self.successor(now, to).into_iter().chain(others).find(holds_all) else { return };
        if has_offered || self.can_elect_another(now).is_ok() {
            self.ask_to_campaign(now, to, 0);
        }
    }

    /// Records that a follower offers to lead: it has collected the pre-votes for which this leader had
    /// asked.
    pub(super) fn note_offer(&mut self, now: Time, from: NodeId) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(below_quorum) = &mut leader.below_quorum
            && below_quorum.asked == Some(from)
        {
            below_quorum.offer = Some((from, now));
        }
    }

    /// Searches for a follower that hears enough replicas for writes, by asking one after the other. The
    /// leader searches if it hears too few replicas for writes. It also searches if its own disk takes no
    /// writes, and it hears too few replicas to elect another leader.
    pub(super) fn look_for_one_that_hears_enough(&mut self, now: Time) {
        let (timeout, quorums) = (self.settings.election_timeout, self.quorums());
        let is_heard = |progress: &Progress| progress.voting && progress.is_heard(now, timeout);
        let heard = |has: fn(Option<Obstacle>) -> bool| {
            self.followers().filter(|(_, progress)| is_heard(progress) && has(progress.obstacle)).count()
                as u8
        };
        // To accept writes, a new leader must hear n replicas that take entries. A replica with a full disk
        // or full memory can vote, but takes no entries. So for each such replica, the new leader must hear
        // one more. A replica whose disk does not answer can neither vote nor take entries.
        let (is_full, may_promise) = (self.obstacle == Some(Obstacle::DiskFull), self.may_promise());
        let of_full = heard(|its| matches!(its, Some(Obstacle::DiskFull | Obstacle::MemoryFull)));
        // A leader that is being removed does not count towards the quorum of new writes.
        let counts = self.counts_itself();
        let hanging = heard(|its| its == Some(Obstacle::DiskStalled)) + u8::from(counts && !may_promise);
        let heard = u8::from(counts) + heard(|_| true) - hanging;
        let needed = quorums.quorum() + of_full + u8::from(counts && is_full);
        let votes = needed.max(quorums.election_quorum());
        // If this leader's disk takes no writes, another leader must be elected, so enough replicas for an
        // election are needed, too.
        let needed = if is_full || !may_promise { votes } else { needed };
        let suffices = heard >= needed && !(is_full && self.has_given_way)
            || self.can_commit_readmission(now)
            || votes > quorums.replicas().saturating_sub(hanging);
        let is_elected = self.is_elected();
        let Role::Leader(leader) = &mut self.role else { return };
        if suffices || !is_elected || leader.leadership_transfer.is_some() {
            leader.below_quorum = None;
            return;
        }
        let pause = *BELOW_QUORUM_TIMEOUTS.start() * timeout;
        let below_quorum = leader.below_quorum.get_or_insert(BelowQuorum {
            due: now + pause,
            pause,
            asked: None,
            offer: None,
        });
        // A follower has offered to lead. This leader waits for an election timeout before it accepts. The
        // offer may be due to a replica that has just returned, and that replica may soon answer this leader,
        // too.
        if let Some((to, at)) = below_quorum.offer {
            if now.saturating_sub(at) >= timeout {
                leader.below_quorum = None;
                self.begin_leadership_transfer(now, Some(to), true);
                self.note(format!(
                    "transferring leadership to node {to}, which reaches enough replicas for writes"
                ));
            }
            return;
        }
        if now < below_quorum.due {
            return;
        }
        let fit = |(node, progress): &(&NodeId, &Progress)| {
            is_heard(progress)
                && progress.obstacle.is_none()
                && progress.durable == self.last
                && below_quorum.asked.is_none_or(|asked| **node > asked)
        };
        let Some(next) = leader.followers.iter().find(fit).map(|(node, _)| *node) else {
            below_quorum.pause = (2 * below_quorum.pause).min(*BELOW_QUORUM_TIMEOUTS.end() * timeout);
            *below_quorum = BelowQuorum { due: now + below_quorum.pause, asked: None, ..*below_quorum };
            return;
        };
        below_quorum.due = now + timeout;
        below_quorum.asked = Some(next);
        self.note(format!(
            "this leader reaches {heard} of the {needed} replicas that writes need: looking for a follower that \
             reaches enough"
        ));
        self.ask_to_campaign(now, next, votes);
    }

    /// Whether a follower is being admitted again, after another disk of its node, and the heard replicas can commit
    /// that. It gives pre-votes, but does not count for writes yet. So each successor would seem better in its turn.
    fn can_commit_readmission(&self, now: Time) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let stores =
            |its: &&Progress| its.obstacle.is_none() && its.is_heard(now, self.settings.election_timeout);
        let of =
            |group| leader.followers.values().filter(stores).filter(move |its| its.groups.contains(group));
        let has = |group, needed| of(group).count() as u8 + u8::from(leader.groups.contains(group)) >= needed;
        let (mut earlier, newest) = (self.voting.pending.iter().enumerate(), self.pending_changes());
        self.obstacle.is_none()
            && of(newest).any(|its| its.standing == Standing::Outgoing)
            && has(newest, self.quorums().quorum())
            && earlier.all(|(group, (_, voters))| has(group, voters.quorums.read_quorum()))
    }

    /// Steps down if this leader's disk does not answer and the other replicas can elect another leader
    /// (R10). Asks one of the followers to campaign at once.
    ///
    /// Several disks may stall together. If the cluster might then stay without a leader, this leader first
    /// waits for an election timeout. It then counts only the followers that have answered during the wait.
    /// Their answers say whether their disks have stalled.
    pub(super) fn give_way_if_stalled(&mut self, now: Time) {
        let is_stalled = self.obstacle == Some(Obstacle::DiskStalled) && self.is_elected();
        let quorums = self.quorums();
        // If other disks stall, too, the remaining replicas may be enough to confirm this leader for reads,
        // but too few to elect another one. So this leader does not step down at once.
        let must_wait = quorums.read_quorum() < quorums.election_quorum();
        let wait = if must_wait { self.settings.election_timeout } else { Duration::ZERO };
        let Role::Leader(leader) = &mut self.role else { return };
        leader.stalled_since = is_stalled.then(|| leader.stalled_since.unwrap_or(now));
        let has_waited = leader.stalled_since.is_some_and(|since| now.saturating_sub(since) >= wait);
        if !has_waited || self.can_elect_another(now).is_err() {
            return;
        }
        if let Some(to) = self.successor(now, None) {
            self.ask_to_campaign(now, to, 0);
        }
        self.step_down(now, "this node's disk does not answer");
    }

    /// Whether the other replicas could elect a leader and accept writes without this leader. False after a
    /// failed leadership transfer: perhaps the other replicas do not hear each other.
    pub fn can_be_done_without(&self, now: Time) -> bool {
        let timeout = self.settings.election_timeout;
        let takes_entries = |progress: &Progress| {
            progress.voting && progress.is_reachable(now, timeout) && progress.obstacle.is_none()
        };
        let taking = self.followers().filter(|(_, progress)| takes_entries(progress)).count();
        let suffice = taking >= usize::from(self.quorums().quorum());
        let is_in_vain = self.has_given_way && !self.is_handing_over();
        let is_elected = self.is_elected() && self.is_leader();
        is_elected && suffice && !is_in_vain && self.can_elect_another(now).is_ok()
    }

    /// Begins a leadership transfer if this leader's disk is full and the other replicas can accept writes
    /// without it. Full memory is no reason for a transfer, because all replicas hold the same data in
    /// memory. If the transfer fails, the leader searches for a follower that hears enough replicas.
    pub(super) fn give_way_if_full(&mut self, now: Time) {
        let is_full = self.obstacle == Some(Obstacle::DiskFull) && !self.is_handing_over();
        if is_full && self.can_be_done_without(now) {
            self.note(
                "this node's disk is full, but other nodes still take writes, so one of them should lead"
                    .into(),
            );
            let _ = self.hand_over(now, None); // If no follower is ready now, a later attempt may succeed.
        }
    }

    /// Transfers the leadership once the log records that a configuration without this node is committed.
    /// Until enough members can elect another leader, this node goes on leading, but does not count itself
    /// towards any quorum.
    pub(super) fn give_way_if_removed(&mut self, now: Time) {
        let is_removed = self.is_removed_leader() && self.members.is_settled(self.commit);
        let Role::Leader(leader) = &self.role else { return };
        let retry = leader.transfer_retry;
        if !is_removed || self.is_handing_over() || retry.is_some_and(|retry| now < retry.due) {
            return;
        }
        let next = match retry {
            Some(TransferRetry { last, .. }) => {
                self.successors(now).map(|(node, _)| node).min_by_key(|node| (*node <= last, *node))
            }
            None => self.successor(now, None),
        };
        let Some(to) = next.filter(|_| self.can_elect_another(now).is_ok()) else { return };
        self.begin_leadership_transfer(now, Some(to), false);
        self.note(format!("this node was removed from the cluster: transferring leadership to node {to}"));
        let timeout = self.settings.election_timeout;
        let [first, longest] = [REMOVED_TIMEOUTS.start(), REMOVED_TIMEOUTS.end()].map(|its| *its * timeout);
        let pause = retry.map_or(first, |retry| (2 * retry.pause).min(longest));
        if let Role::Leader(leader) = &mut self.role {
            let due = now + TIMEOUTS * timeout + pause;
            leader.transfer_retry = Some(TransferRetry { last: to, due, pause });
        }
    }

    /// Asks a follower to campaign. If `needs` is not 0, the follower does not campaign, but finds out
    /// whether `needs` replicas would vote for it.
    fn ask_to_campaign(&mut self, now: Time, to: NodeId, needs: u8) {
        if let Role::Leader(leader) = &mut self.role {
            // The others may now vote for that follower. So this leader must not rely on its lease any more
            // (R22).
            leader.confirmations.lease_has_ended = true;
            if let Some(transfer) = &mut leader.leadership_transfer {
                transfer.asked = Some(now);
            }
        }
        self.has_given_way |= needs == 0;
        let term = self.promise.term;
        self.note(match needs {
            0 => format!("asked node {to} to start an election"),
            _ => format!("asked node {to} whether {needs} replicas would vote for it"),
        });
        self.send_small(to, PeerMessage::TimeoutNow(TimeoutNow { term, needs }));
    }

    /// The follower that should lead next: the node `wanted`, or else the one that holds the most entries.
    /// A last resort comes after all others. `None` if no such follower is reachable and takes entries.
    pub(super) fn successor(&self, now: Time, wanted: Option<NodeId>) -> Option<NodeId> {
        let fit = self.successors(now).filter(|(node, _)| wanted.is_none_or(|wanted| wanted == *node));
        // If several followers hold equally many entries, the one with the lowest number is chosen.
        fit.max_by_key(|(node, progress)| {
            (!self.is_last_resort(*node), progress.durable, std::cmp::Reverse(node.get()))
        })
        .map(|(node, _)| node)
    }

    /// The followers that could lead next: reachable voting members that take entries.
    fn successors(&self, now: Time) -> impl Iterator<Item = (NodeId, &Progress)> {
        let timeout = self.settings.election_timeout;
        self.followers().filter(move |(_, progress)| {
            progress.voting && progress.is_reachable(now, timeout) && progress.obstacle.is_none()
        })
    }
}
