//! Elections: pre-votes, votes, and the reasons for which a leader steps down.
//!
//! Elections follow Raft (Ongaro's thesis, §3.4, §4.2.3, §9.6), except for the number of votes. A candidate
//! needs an election quorum: at least a majority, and enough votes that one voter has every acknowledged
//! write (R2). A node that has heard no leader for its election timeout first asks for pre-votes (R9). It
//! raises its term only after an election quorum has granted them. A voter that still hears a leader refuses,
//! unless that leader itself asked for the election. If the leader's process has ended,
//! [`failover`](super::failover) shortens the wait.
//!
//! # Invariants
//!
//! - A node stores its new term or vote durably before it sends any message that depends on them (R5).
//! - A node votes once per term, for itself or for one other node (R6).
//! - A node votes only for candidates whose logs reach at least as far as its own log. If its own log was
//!   damaged, the entries that it has lost count, too (R8).
//! - Only the votes of voting members count (R28). A newly admitted member votes only once it knows that its
//!   admission is committed. A member does not campaign once its log has the admission of its replacement
//!   (R26, R27).
//! - A leader that has stepped down leads again in the same term only if no other can have been elected (R10a).
//!
//! # Limits
//!
//! A candidate drops votes that take longer than 10 s.

use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_protocol::peer::{PeerMessage, RequestVote, TimeoutNow, Vote};
use quorate_protocol::response::Obstacle;
use quorate_protocol::{Leadership, NodeId, NodeSet, Quorums, Term};

use crate::support::mutant::{Mutant, is_on};

use super::ballots::{Ballot, Ballots};
use super::voting::Voters;
use super::{Follower, HardState, Inquiry, Replica, Role, Standing, Time};

/// A node that asks for votes.
#[derive(Clone, Debug, Default)]
pub(super) struct Candidate {
    /// Whether the node asks for pre-votes now, and not for votes.
    pub(super) pre_vote: bool,
    /// The nodes that granted their vote, this node included.
    pub(super) votes: Ballots,
    /// The nodes that answered a request for a pre-vote, this node included. A refusal counts, too: it shows
    /// that the node was not in a later term. With enough answers, this node may lead again in a term that it
    /// has led before ([`SuspendedLeadership`]).
    pub(super) answers: Ballots,
    /// The nodes that go before this one, and got its pre-vote during this round. Their own pre-votes do not count.
    pub(super) better_candidates: NodeSet,
    /// Whether an earlier round had such nodes. They have not won, and may be unable to, so their pre-votes count again.
    has_made_way: bool,
}

/// The pre-votes that a follower collects because its leader asked for them. The node remains a follower
/// meanwhile.
#[derive(Clone, Debug)]
pub(super) struct RequestedPreVote {
    /// The nodes that would vote for this node, itself included.
    votes: Ballots,
    /// The number of pre-votes needed from the voting members of the newest configuration.
    required_votes: u8,
    /// Pre-votes that arrive after this time do not count.
    deadline: Time,
    /// Whether this node campaigns once it has enough pre-votes, because the leader transfers its leadership
    /// to it. Otherwise this node only tells the leader that it could be elected.
    should_campaign: bool,
}

/// A term in which this node led until it heard too few replicas. The node may lead again in this term once n
/// replicas (the quorum), itself included, say that they are not in a later term. Every election needs at
/// least one of these n replicas, so no other node was elected.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct SuspendedLeadership {
    pub(super) term: Term,
    /// The last heartbeat round before this node stepped down. If the node leads again in this term, its
    /// rounds continue from this number. So no late answer to an old round is mistaken for an answer to a new
    /// one.
    round: u64,
    has_lease_ended: bool,
}

/// After each failed election, the election timeout doubles, but at most this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 3;

/// A node whose disk was slow extends its election timeout, because the disks of others may be as slow. This
/// is the longest such extension. A write that seems to take longer probably means that the machine was
/// suspended.
const SLOW_DISK_EXTENSION_MAX: Duration = Duration::from_secs(10);

/// The reason for a campaign.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CampaignReason {
    NoLeader,
    LeadershipTransfer,
}

/// A small random number generator (xorshift), for instance for election timeouts. Its seed comes from the
/// settings.
#[derive(Clone, Debug)]
pub(super) struct Xorshift {
    state: u64,
}

impl Xorshift {
    pub(super) fn new(seed: u64, node: NodeId) -> Self {
        // Nodes with the same seed must get different timeouts. The state must not be 0, which xorshift never
        // leaves.
        let mixed_seed = (seed ^ u64::from(node.get()) << 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self { state: mixed_seed | 1 }
    }

    pub(super) fn next_u64(&mut self) -> u64 {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        self.state
    }

    /// A random duration from `minimum` to twice `minimum`.
    fn next_timeout(&mut self, minimum: Duration) -> Duration {
        let micros = minimum.as_micros().max(1) as u64;
        minimum + Duration::from_micros((self.next_u64() >> 11) % micros)
    }
}

/// The number of votes that make a candidate the leader: the election quorum (R2).
fn votes_needed(quorums: Quorums) -> u8 {
    let mut required_votes = quorums.election_quorum();
    if is_on(Mutant::ElectionWithoutMajority) {
        required_votes = quorums.replicas() - quorums.quorum() + 1;
    }
    required_votes
}

impl Replica {
    /// Whether this node may lead after a restart without an election, because no other node can have been
    /// elected. That holds if this node is the only replica. It also holds if every election needs this
    /// node's vote, and this node led in its last term (docs/internals/replication.md#at-n--1).
    pub(super) fn may_lead_without_election(&self, terms_led: &RangeInclusive<Term>) -> bool {
        let has_led = self.has_led_current_term(terms_led);
        let is_eligible = self.uses_elections() && self.may_campaign() && self.repair_target.is_none();
        let is_sole_voter = self.voters().all(|voters| voters.quorums.replicas() == 1);
        is_eligible
            && (is_sole_voter
                || has_led && (self.needs_every_vote() || self.is_needed_until_own_change(terms_led)))
    }

    /// Whether this node has led in its current term, and its log has lost no entries through damage.
    ///
    /// `terms_led` are the last consecutive terms that this node has led, according to its disk. Nothing else on
    /// the disk proves that the node led. A vote for itself is no proof, as the node may have lost the
    /// election. Nor are log entries of that term: they may come from another node, which led without an
    /// election.
    pub(super) fn has_led_current_term(&self, terms_led: &RangeInclusive<Term>) -> bool {
        *terms_led.end() > 0 && *terms_led.end() == self.hard_state.term && self.repair_target.is_none()
    }

    /// Whether these votes make this node the leader.
    ///
    /// While the members change, the old and the new members vote as separate groups. If this node led before
    /// it restarted, it skips each group that can elect nobody without this node's vote. Such a group has
    /// elected no other node, and has committed nothing without this node's disk. Without this exception, a
    /// restart during a change to a quorum of 1 would need all nodes, although a restart before or after the
    /// change does not.
    fn is_elected_by(&self, votes: &Ballots) -> bool {
        let needs_quorum =
            |voters: &Voters| !(self.was_last_leader && voters.need_vote_of(self.settings.node));
        self.has_quorum_in(needs_quorum, votes, votes_needed)
    }

    /// Whether the cluster may have no other node that could replace this leader. This is possible if a write
    /// needs fewer replicas than an election. When some replicas have failed, the others may be enough for
    /// writes, but too few to elect a leader.
    pub(super) fn may_be_irreplaceable(&self) -> bool {
        self.voters().any(|voters| voters.quorums.quorum() < voters.quorums.election_quorum())
    }

    /// Whether the replicas elect their leader. Otherwise the settings name a fixed leader.
    pub(crate) fn uses_elections(&self) -> bool {
        self.settings.leadership == Leadership::Elected
    }

    /// Begins a pre-vote if this node has heard no leader for its election timeout.
    pub(super) fn campaign_if_due(&mut self, now: Time) {
        if !self.uses_elections() {
            return;
        }
        // A replica is created without a time, so its first tick starts the timer.
        let Some(due) = self.election_due else { return self.restart_election_timer(now) };
        if now < due {
            return;
        }
        // A new election would cure neither an overload nor a voter's slow disk.
        if self.tolerates_leader_silence(now) || self.awaits_slow_votes(now) {
            return self.restart_election_timer(now);
        }
        // A node with a damaged log cannot lead, so it asks where the other logs end instead (R8, R19).
        let may_campaign_or_inquire = match self.repair_target {
            Some(_) => self.may_change_hard_state() && self.is_voting(),
            None => self.may_campaign() && !self.defers_to_higher_rank(now),
        };
        if !may_campaign_or_inquire {
            self.leader = None; // No leader was heard for the election timeout.
            return;
        }
        if self.repair_target.is_some() {
            if let Role::Inquirer(Inquiry { pre_vote: false, .. }) = &self.role {
                // This node has asked the others where their logs end, and too few have answered. They may
                // need more time to store the new term, so the next timeout is longer.
                self.failed_inquiries += 1;
            }
            self.log_repair_status();
            return self.ask_for_log_ends(now, true);
        }
        self.elections.pre_votes += 1;
        match &self.role {
            Role::Follower(_) => self.log_pre_vote_start(now),
            // A failed pre-vote needs no backoff, as it waits for no disk and raises no term.
            Role::Candidate(Candidate { pre_vote: false, .. }) => self.failed_campaigns += 1,
            _ => {}
        }
        self.ask_for_votes(now, true, CampaignReason::NoLeader);
    }

    /// Whether this node answers requests for votes. Even learners and removed nodes answer, because they may
    /// lack the log entry that makes them voting members. Only candidates that have this entry count their
    /// votes. But a node does not vote while a replica with the same number and another data directory is a
    /// voting member: candidates of older releases count votes by node number.
    fn may_answer_vote_requests(&self) -> bool {
        self.is_voting() || !self.members.may_have_voter(self.log.commit(), self.settings.node)
    }

    /// Whether this node may vote, or begin a new term. It does neither while its disk does not answer,
    /// because it could not store its vote or the term.
    pub(super) fn may_change_hard_state(&self) -> bool {
        self.obstacle != Some(Obstacle::DiskStalled) && self.may_answer_vote_requests()
    }

    /// Whether this node may campaign. A node no longer campaigns once its log has the entry that admits its
    /// replacement: a replica with the same node number and a new disk. Other nodes may know already that
    /// this entry is committed. They and the replacement could elect another leader in the same term (R27).
    pub(super) fn may_campaign(&self) -> bool {
        self.may_change_hard_state() && self.is_voting() && self.standing() != Standing::Outgoing
    }

    pub(super) fn restart_election_timer(&mut self, now: Time) {
        let timeout = self.random.next_timeout(self.shortest_timeout());
        self.election_due =
            Some(now + timeout * self.election_backoff_factor() + self.round_trip_allowance());
    }

    /// This node may have promised its leader not to vote during a lease. So it must not vote for itself before
    /// the lease ends (R22).
    pub(super) fn shortest_timeout(&self) -> Time {
        self.settings.election_timeout.max(self.settings.lease.unwrap_or_default())
    }

    /// Extends the election timeout by `time`, which this node spent storing its term and vote. Meanwhile it
    /// could hear no leader. If this node waits for answers of others, it adds the same time again, because
    /// they must also store their terms and votes.
    pub(crate) fn was_held_up(&mut self, time: Time) {
        let waits_for_others = matches!(self.role, Role::Candidate(_) | Role::Inquirer(_))
            && !is_on(Mutant::ElectionsWithoutPatience);
        let time_for_others = if waits_for_others { time.min(SLOW_DISK_EXTENSION_MAX) } else { Time::ZERO };
        if let Some(due) = &mut self.election_due {
            *due += time + time_for_others;
        }
    }

    /// The factor by which this node extends its election timeout. It doubles after each failed election,
    /// because slow disks may need longer than one timeout to store all votes. A node with a damaged log asks
    /// the others where their logs end, and the factor also doubles each time too few answer. Each such
    /// question raises their term, so frequent questions would disturb elections.
    fn election_backoff_factor(&self) -> u32 {
        let failures = self.failed_inquiries.max(self.failed_campaigns);
        let factor = 1 << failures.min(BACKOFF_DOUBLINGS_MAX);
        if is_on(Mutant::ElectionsWithoutPatience) {
            return 1;
        }
        factor
    }

    fn ask_for_votes(&mut self, now: Time, pre_vote: bool, reason: CampaignReason) {
        self.leader = None;
        let has_made_way = match &self.role {
            Role::Candidate(last) if last.pre_vote => last.has_made_way || !last.better_candidates.is_empty(),
            _ => false,
        };
        self.role = Role::Candidate(Candidate { pre_vote, has_made_way, ..Candidate::default() });
        self.restart_election_timer(now);
        self.request_votes(pre_vote, reason);
        // This node's own vote is counted like any other, as it may be a quorum by itself.
        self.count_vote(now, self.own_ballot(), true);
    }

    fn request_votes(&mut self, pre_vote: bool, reason: CampaignReason) {
        let request = RequestVote {
            // A pre-vote asks about the next term without entering it (R9).
            term: if pre_vote { self.hard_state.term + 1 } else { self.hard_state.term },
            pre_vote,
            hand_over: reason == CampaignReason::LeadershipTransfer,
            last_index: self.log.last(),
            last_term: self.log.terms().last_term(),
        };
        self.send_to_others(&PeerMessage::RequestVote(request));
    }

    fn campaign(&mut self, now: Time, reason: CampaignReason) {
        self.elections.stood += 1;
        let term = self.hard_state.term + 1;
        // The new term and this node's own vote are durable before any request leaves (R5).
        self.store_hard_state(HardState { term, voted_for: Some(self.settings.node) });
        self.note(match reason {
            CampaignReason::NoLeader => format!("starting an election for term {term}"),
            CampaignReason::LeadershipTransfer => {
                format!("starting an election for term {term}, as the leader asked")
            }
        });
        self.ask_for_votes(now, false, reason);
    }

    fn count_vote(&mut self, now: Time, from: Ballot, is_granted: bool) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        let pre_vote = candidate.pre_vote;
        if is_granted && !candidate.better_candidates.contains(from.member.node) {
            candidate.votes.insert(from);
        }
        // Even a refusal shows that the voter is in no later term (R10a).
        if pre_vote {
            candidate.answers.insert(from);
        }
        let Candidate { votes, answers, .. } = candidate.clone();
        if !self.is_elected_by(&votes) {
            // Replicas that are too few to elect a leader may still let the last one continue (R10a).
            if self.has_quorum(&answers, Quorums::quorum) {
                self.resume_leadership(&answers);
            }
            return;
        }
        match pre_vote {
            // The disk has stalled meanwhile, and cannot store a new term.
            true if !self.may_change_hard_state() => {}
            true => self.campaign(now, CampaignReason::NoLeader),
            false => {
                self.elections.won += 1;
                self.lead();
                self.learn_admissions(&votes);
            }
        }
    }

    /// Leads again in the term in which this node has stepped down because it heard too few replicas. No
    /// other node has been elected since: n replicas (the quorum) say that they are not in a later term, and
    /// every election needs one of them.
    ///
    /// If this node did not lead again, the cluster might have no leader, because an election may need more
    /// than n replicas. The n replicas need not vote for this node. For instance, a replica that repairs its
    /// log cannot vote, but needs a leader.
    fn resume_leadership(&mut self, answers: &Ballots) {
        let term = self.hard_state.term;
        let Some(SuspendedLeadership { round, has_lease_ended, .. }) =
            self.suspended_leadership.take_if(|leadership| leadership.term == term)
        else {
            return;
        };
        self.note(format!(
            "enough nodes answer again, and no other leader was elected: this node leads term {term} again"
        ));
        self.lead();
        self.learn_admissions(answers);
        if let Role::Leader(leader) = &mut self.role {
            // The term is the same, so late answers to its earlier rounds must not confirm new ones (R10a).
            leader.round = round + 1;
            leader.confirmations.has_lease_ended = has_lease_ended;
        }
    }

    pub(super) fn receive_request_vote(&mut self, now: Time, from: NodeId, request: &RequestVote) {
        if !self.may_answer_vote_requests() {
            return; // A replica with the same number and another data directory may vote instead (R26).
        }
        let granted = self.uses_elections()
            && self.may_change_hard_state()
            && match request.pre_vote {
                // A pre-vote promises nothing, so nothing is stored, and several candidates may get one.
                true => {
                    request.term > self.hard_state.term
                        && self.would_vote(now, request)
                        && !self.is_better_candidate(now, from, request)
                }
                false => self.try_grant_vote(now, from, request),
            };
        match granted {
            true if !request.pre_vote => {
                self.elections.votes_given += 1;
                self.note(format!("voting for node {from} in term {}", request.term));
            }
            true => self.make_way_for(from, request),
            false => {
                self.elections.votes_refused += 1;
                let reason = self.refusal_reason(now, from, request);
                self.note(format!("not voting for node {from}: {reason}"));
            }
        }
        self.reschedule_pre_vote(now, from, request, granted);
        // A refusal is sent, too, as it tells a candidate of an old term about the current one (R7).
        let vote = Vote { term: self.hard_state.term, pre_vote: request.pre_vote, granted };
        self.send_ballot(from, PeerMessage::Vote(vote));
    }

    /// Notes that this node has granted a pre-vote to a candidate that goes before it. If their requests have
    /// crossed, each gets the other's pre-vote, and both would campaign and split the votes.
    fn make_way_for(&mut self, other: NodeId, request: &RequestVote) {
        // A node that asks on its leader's behalf may only want to know whether it could be elected.
        if request.hand_over || self.goes_before(other, request) {
            return;
        }
        if let Role::Candidate(candidate @ Candidate { pre_vote: true, has_made_way: false, .. }) =
            &mut self.role
        {
            candidate.better_candidates.insert(other);
        }
    }

    /// Whether this node should lead rather than the candidate: its log goes further, or as far and its number is lower.
    pub(super) fn goes_before(&self, candidate: NodeId, request: &RequestVote) -> bool {
        // The node numbers are on opposite sides, because the lower number wins a tie.
        (self.voting_position(), candidate) > ((request.last_term, request.last_index), self.settings.node)
    }

    /// The reason why a vote was refused.
    fn refusal_reason(&self, now: Time, from: NodeId, request: &RequestVote) -> String {
        let (last_term, last) = self.voting_position();
        if !self.uses_elections() {
            "the leader is fixed by --leader, not elected".into()
        } else if !self.may_change_hard_state() {
            "this node's disk does not answer".into()
        } else if request.term < self.hard_state.term {
            format!("it asks for term {}, but term {} has begun", request.term, self.hard_state.term)
        } else if !request.hand_over && self.hears_leader(now) {
            match self.leader {
                Some(leader) => format!("node {leader} is still the leader"),
                None => "this node started or heard a leader only a short time ago".into(),
            }
        } else if !self.is_candidate_up_to_date(request) {
            let RequestVote { last_index, last_term: candidate_term, .. } = request;
            let own_log_text = match self.repair_target {
                Some(_) => "but this node's log may have had later entries before it was damaged".into(),
                None => {
                    format!("but this node's log is newer, and ends with entry {last} of term {last_term}")
                }
            };
            format!("its log ends with entry {last_index} of term {candidate_term}, {own_log_text}")
        } else if self.is_better_candidate(now, from, request) {
            "it is this node's turn to campaign first".into()
        } else {
            match self.hard_state.voted_for {
                Some(other) => format!("this node voted for node {other} in term {}", self.hard_state.term),
                None => format!("it asks for term {}, which has begun already", request.term),
            }
        }
    }

    /// Logs that this node asks for pre-votes, and why.
    fn log_pre_vote_start(&mut self, now: Time) {
        let required_votes = votes_needed(self.quorums());
        let action =
            format!("asking for pre-votes, {required_votes} of {} needed", self.quorums().replicas());
        self.note(match (self.leader, self.leader_heard_at) {
            (Some(leader), Some(heard_at)) => {
                let silence_ms = now.saturating_sub(heard_at).as_millis();
                format!("no message from the leader, node {leader}, for {silence_ms} ms: {action}")
            }
            _ => format!("no leader is known: {action}"),
        });
    }

    /// Whether this node would vote for a candidate. The candidate must have every entry that this node may
    /// have helped to commit. This node must also hear no leader, unless the leader itself asked the
    /// candidate to campaign.
    fn would_vote(&self, now: Time, request: &RequestVote) -> bool {
        self.is_candidate_up_to_date(request) && (request.hand_over || !self.hears_leader(now))
    }

    fn try_grant_vote(&mut self, now: Time, from: NodeId, request: &RequestVote) -> bool {
        if request.term < self.hard_state.term {
            return false; // The candidate's term is over (R7).
        }
        if !request.hand_over && self.hears_leader(now) {
            // There may still be a leader (R9). So this node also ignores the candidate's higher term, which
            // would depose that leader.
            return false;
        }
        let is_granted = self.would_vote(now, request);
        if request.term > self.hard_state.term {
            // Term and vote are stored in one write, as the candidate waits for each sync.
            self.enter_term(now, request.term, is_granted.then_some(from));
            return is_granted;
        }
        // A vote is not repeated: the hard state names only a node, and another of its data directories may ask
        // now (R6). A candidate asks only once in a term.
        let is_granted = is_granted && self.hard_state.voted_for.is_none();
        if is_granted {
            self.store_hard_state(HardState { term: self.hard_state.term, voted_for: Some(from) });
            // The candidate needs time to win before this node competes with it.
            self.restart_election_timer(now);
        }
        is_granted
    }

    /// Whether this node leads, or has heard a leader so recently that it votes for no other node (R9). With
    /// leases, this is also true for a while after each start. Before the restart, this node may have
    /// answered a leader, which may still serve reads under its lease (R22).
    pub(super) fn hears_leader(&self, now: Time) -> bool {
        let timeout = self.vote_refusal_time();
        let is_recent = |since: Option<Time>| since.is_some_and(|since| now.saturating_sub(since) < timeout);
        let may_have_granted_lease =
            self.settings.lease.is_some() && is_recent(Some(self.started_at.unwrap_or(now)));
        self.is_leader() || is_recent(self.leader_heard_at) || may_have_granted_lease
    }

    pub(super) fn receive_vote(&mut self, now: Time, from: Ballot, vote: &Vote) {
        if !self.uses_elections() {
            return;
        }
        if vote.term > self.hard_state.term {
            return self.enter_term(now, vote.term, None);
        }
        if vote.pre_vote && vote.granted && self.count_requested_pre_vote(now, from) {
            return self.finish_requested_pre_vote(now);
        }
        let Role::Candidate(candidate) = &self.role else { return };
        // A vote counts only if the voter is in this node's term. A pre-vote also counts if the voter is in a
        // lower term.
        let is_for_this_term = vote.pre_vote || vote.term == self.hard_state.term;
        if vote.pre_vote == candidate.pre_vote && is_for_this_term {
            self.count_vote(now, from, vote.granted);
        }
    }

    /// Counts a pre-vote if the leader has asked this follower to collect pre-votes. Returns whether the
    /// follower has enough of them now.
    fn count_requested_pre_vote(&mut self, now: Time, from: Ballot) -> bool {
        let may_campaign = self.may_campaign(); // The log may have changed since this node was asked.
        let Role::Follower(Follower { requested_pre_vote: Some(requested_pre_vote), .. }) = &mut self.role
        else {
            return false;
        };
        requested_pre_vote.votes.insert(from);
        let RequestedPreVote { votes, required_votes, deadline, .. } = requested_pre_vote.clone();
        let is_electable = self.has_quorum(&votes, votes_needed);
        // Only the votes of the newest members are compared with `required_votes`, because the leader wants a
        // successor that can also commit writes. A node that is being removed still votes, but its copies of
        // new writes do not count.
        let vote_count = self.count_ballots(&self.voting.newest, &votes);
        may_campaign && now < deadline && vote_count >= usize::from(required_votes) && is_electable
    }

    /// Ends the collection of pre-votes for which the leader had asked, because this follower has enough of
    /// them. If the leader transfers its leadership, this node campaigns. Otherwise it only tells the leader
    /// that it could be elected, and the leader decides. This node must not campaign unasked: the leader may
    /// meanwhile hear enough replicas again, and may have accepted writes that this node lacks.
    fn finish_requested_pre_vote(&mut self, now: Time) {
        let Role::Follower(follower) = &mut self.role else { return };
        let should_campaign =
            follower.requested_pre_vote.take().is_some_and(|requested| requested.should_campaign);
        if should_campaign || is_on(Mutant::StandsUnasked) {
            return self.campaign(now, CampaignReason::LeadershipTransfer);
        }
        if let Some(leader) = self.leader {
            let offer = Vote { term: self.hard_state.term, pre_vote: true, granted: true };
            self.send_ballot(leader, PeerMessage::Vote(offer));
        }
    }

    /// Handles the leader's request to campaign, or to find out how many replicas would vote for this node.
    ///
    /// A campaign begins with pre-votes even if the leader has asked for it. A voter may have failed since
    /// the leader sent its request. Without pre-votes, the new term would then depose the leader, although no
    /// other node can be elected.
    pub(super) fn receive_timeout_now(&mut self, now: Time, from: NodeId, message: &TimeoutNow) {
        let is_from_leader = message.term == self.hard_state.term && self.leader == Some(from);
        let may_campaign = self.may_campaign() && self.repair_target.is_none();
        // A leader of release 0.1.7 may name a number of votes. It then only wants to know whether this node
        // would get them.
        let should_campaign = message.needs == 0;
        let deadline = now + self.silence_timeout();
        let required_votes = if should_campaign { votes_needed(self.quorums()) } else { message.needs };
        let Role::Follower(follower) = &mut self.role else { return };
        if !is_from_leader || !may_campaign || self.settings.leadership != Leadership::Elected {
            return;
        }
        // This node stays a follower until it has its pre-votes, so a failed attempt does not depose the leader.
        let votes = Ballots::default();
        follower.requested_pre_vote =
            Some(RequestedPreVote { votes, required_votes, deadline, should_campaign });
        match is_on(Mutant::HandOverWithoutVoters) && should_campaign {
            false => self.begin_requested_pre_vote(now, from, required_votes, should_campaign),
            true => self.campaign(now, CampaignReason::LeadershipTransfer),
        }
    }

    /// Asks for the pre-votes that the leader `from` has told this follower to collect.
    fn begin_requested_pre_vote(
        &mut self,
        now: Time,
        from: NodeId,
        required_votes: u8,
        should_campaign: bool,
    ) {
        self.elections.pre_votes += 1;
        let intention =
            if should_campaign { "transfers its leadership to this node" } else { "looks for a successor" };
        self.note(format!(
            "the leader, node {from}, {intention}: asking for pre-votes, {required_votes} needed"
        ));
        self.request_votes(true, CampaignReason::LeadershipTransfer);
        // This node's own pre-vote may be enough: if the leader was removed, this node may be the only
        // member.
        if self.count_requested_pre_vote(now, self.own_ballot()) {
            self.finish_requested_pre_vote(now);
        }
    }

    /// Enters a higher term as a follower. `voted_for` is this node's vote in that term, if it gives one now.
    pub(super) fn enter_term(&mut self, now: Time, term: Term, voted_for: Option<NodeId>) {
        self.store_hard_state(HardState { term, voted_for });
        if self.is_leader() {
            self.elections.stepped_down += 1;
            self.note(format!("stepping down as leader, because the later term {term} has begun"));
        }
        self.follow(None);
        self.restart_election_timer(now);
    }

    /// Becomes a follower in its current term. `leader` is `None` if the leader is not known yet.
    pub(super) fn follow(&mut self, leader: Option<NodeId>) {
        // The vote stays, because only a higher term clears it (R6).
        self.role = Role::Follower(Follower::default());
        self.questions.give_up();
        let previous_leader = std::mem::replace(&mut self.leader, leader);
        if is_on(Mutant::VoteClearedOnLeaderChange) && previous_leader != leader {
            self.hard_state.voted_for = None;
            self.outputs.push(super::Output::HardState(self.hard_state));
        }
        // A new term without a leader may be another failed election, so the backoff continues then.
        if leader.is_some() {
            self.failed_inquiries = 0;
            self.failed_campaigns = 0;
            self.was_last_leader = false;
        }
    }

    /// Steps down because this leader hears too few replicas (R10), or its disk hangs. Remembers the term,
    /// because this node may lead in it again if no other node is elected.
    pub(super) fn step_down(&mut self, now: Time, reason: &str) {
        // If n ≥ e, replicas that could let this node continue can also hold a normal election (R10a).
        if let Role::Leader(leader) = &self.role
            && self.may_be_irreplaceable()
            && !is_on(Mutant::SilenceIsForGood)
        {
            let term = self.hard_state.term;
            let round = leader.round;
            let has_lease_ended = leader.confirmations.has_lease_ended;
            self.suspended_leadership = Some(SuspendedLeadership { term, round, has_lease_ended });
        }
        debug_assert!(self.is_leader() && self.uses_elections());
        self.elections.stepped_down += 1;
        self.note(format!("stepping down as leader of term {}: {reason}", self.hard_state.term));
        self.follow(None);
        self.restart_election_timer(now);
    }
}
