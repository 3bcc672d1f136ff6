//! Measures this node's disk, links and writes, and exchanges that with the other replicas (R44). The replica makes
//! ranks of it, and `health` reports it.
//!
//! - `link`: round trips. `bandwidth`: the bandwidth of idle links.
//! - `problems`: what operators are told.

mod bandwidth;
mod link;
mod problems;

use std::collections::BTreeMap;

use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::peer::{ClockQuestion, Postscript};
use quorate_protocol::request::CONGESTED_PING_MS;
use quorate_protocol::vitals::{Rank, Timings, Vitals};
use quorate_protocol::{Index, NodeId, NodeSet};

use super::base::{Base, Context};
use super::effects::Effects;
use super::writes::Delays;
use crate::replica::{HardState, Replica, Survey, Time, settling_time, time_limit};
use bandwidth::LoadMeter;
use link::{Link, Traffic};
use problems::{REPORT_AFTER, Slowness};

/// A slow or refused write counts for this long.
const SLOW_WRITE_REMEMBERED_FOR: Time = Time::from_secs(1);

/// Faster syncs are not the cause of an overload.
const BUSY_SYNC: Time = Time::from_millis(50);

/// A node remembers a slow leader for this long, which is longer than a change of leader takes.
const LATENESS_REMEMBERED_FOR: Time = Time::from_secs(10);

/// A replica that is silent for longer is not just storing a vote.
const VOTE_TIME_MAX: Time = Time::from_secs(10);

/// The recent measurements of a node.
#[derive(Debug, Default)]
pub(super) struct Monitor {
    links: BTreeMap<NodeId, Link>,
    meter: LoadMeter,
    sync: Time,
    /// The delay of the slowest recent write, and until when it counts.
    commit: (Time, Time),
    overloaded_until: Time,
    /// Until when calls count as failing, because this node has refused a write or a client has reported congestion.
    failing_until: Time,
    late_until: Time,
    /// Since when the link to the leader has been slow.
    slow_since: Option<Time>,
    /// This node's term and vote, and since when.
    promised: (HardState, Time),
    /// The last index of the log, and when an answer first met it.
    log_end: (Index, Time),
    slowness: Slowness,
}

impl Monitor {
    /// Sends a question for the clock, and with it this node's vitals. They do not wait for a question of the
    /// receiver, whose link may be congested.
    pub(super) fn ask(
        &mut self,
        context: &Context<'_>,
        to: NodeId,
        question: ClockQuestion,
        effects: &mut impl Effects,
    ) {
        let asked = Time::from_millis(question.asked_ms);
        self.links.entry(to).or_insert_with(|| Link::new(asked)).ask(asked);
        let vitals = context.replica.vitals_of(context.now, context.replica.node());
        context.base.members.tell(to, &Postscript::Vitals(question, vitals), effects);
    }

    pub(super) fn hear(
        &mut self,
        context: &mut Context<'_>,
        from: NodeId,
        postscript: &Postscript,
        effects: &mut impl Effects,
    ) {
        let Context { now, replica, base } = context;
        match (postscript, self.links.get_mut(&from)) {
            (Postscript::Vitals(_, vitals), Some(_)) => _ = replica.survey().reports.insert(from, *vitals),
            (Postscript::ClockAnswer(question, _), Some(link)) => {
                let asked = Time::from_millis(question.asked_ms);
                if self.log_end.0 != replica.last() {
                    self.log_end = (replica.last(), *now);
                }
                let is_loaded = replica.may_carry_entries(from, self.log_end.1 >= asked);
                link.take_answer(*now, asked, if is_loaded { Traffic::Entries } else { Traffic::Idle });
            }
            (Postscript::Ballast(sent, _), _) => {
                base.members.tell(from, &Postscript::BallastArrived(*sent, *now), effects)
            }
            (Postscript::BallastArrived(sent, arrived), Some(link)) => {
                let load = replica.survey().load.unwrap_or(u64::MAX);
                let next =
                    link.probe.go_on(*now, [*sent, *arrived], link.round_trip_min.unwrap_or_default(), load);
                send_padding(context, from, next, effects);
            }
            (Postscript::Chosen(term), _) if *term == replica.term() => replica.note_chosen_as_leader(*now),
            _ => {}
        }
    }

    pub(super) fn hear_ping(&mut self, now: Time, timeout: Time) {
        if timeout == Time::from_millis(CONGESTED_PING_MS.into()) {
            self.failing_until = now + SLOW_WRITE_REMEMBERED_FOR;
        }
    }

    /// Reports a disk that was slow to store a vote. During an election, no sync of the log may show that.
    #[cold]
    pub(super) fn note_stored_vote(&mut self, now: Time, took: Time, election_timeout: Time) {
        let sync = took / 2; // A vote has two copies (R5).
        if sync > time_limit(election_timeout) {
            self.slowness.note(now, problems::slow_disk(sync), REPORT_AFTER.saturating_sub(took));
        }
    }

    /// Forgets a replica whose connection has ended.
    pub(super) fn forget(&mut self, node: NodeId, replica: &mut Replica) {
        self.links.remove(&node);
        self.slowness.forget_link(node);
        let Survey { reports, silent, congested, .. } = replica.survey();
        reports.remove(&node);
        silent.remove(node);
        congested.remove(node);
        self.tell_distances(replica);
    }

    fn distances(&self) -> impl Iterator<Item = (NodeId, Time)> {
        self.links.iter().filter_map(|(node, link)| Some((*node, link.distance?)))
    }

    fn tell_distances(&self, replica: &mut Replica) {
        let silent = replica.survey().silent;
        replica.note_distances(self.distances().filter(|(node, _)| !silent.contains(*node)));
    }

    /// Warns if a round trip to a voting member takes longer than the election timeout.
    pub(super) fn distance_warning(&self, replica: &Replica, timeout: Time) -> Option<String> {
        let voters = replica.voting_nodes();
        if !voters.contains(replica.node()) || !replica.uses_elections() {
            return None;
        }
        // Both ends know a link, and one warning is enough.
        let links = self.distances().filter(|(node, _)| voters.contains(*node) && *node > replica.node());
        let (node, distance) = links.max_by_key(|(_, distance)| *distance)?;
        (distance > timeout).then(|| problems::short_timeout(node, distance, timeout))
    }

    /// Counts an append of the leader. Returns roughly when it was sent, by this node's clock.
    #[inline]
    pub(super) fn hear_append(&mut self, now: Time, leader: NodeId, bytes: usize) -> Time {
        self.meter.count(now, bytes);
        self.links.get(&leader).map_or(now, |link| link.date(now))
    }

    /// Called at each heartbeat interval. Tells the replica what is slow now.
    pub(super) fn measure(&mut self, context: &mut Context<'_>, writes: Delays, effects: &mut impl Effects) {
        let (now, limit) = (context.now, time_limit(context.base.settings.election_timeout));
        self.sync = context.base.storage.disk.sync_time(now);
        let queued = self.survey_writes(context, writes);
        self.survey_links(context, queued);
        let (leader, quorum) = (context.replica.leader(), context.replica.quorums().quorum());
        let Survey { own, reports, .. } = context.replica.survey();
        // All disks store the same entries, so their times can be compared.
        let faster = reports.values().filter(|vitals| vitals.sync < self.sync / 4).count();
        let has_slowest_disk = self.sync > if own.is_overloaded { BUSY_SYNC } else { limit }
            && faster >= reports.len().clamp(1, quorum.into());
        // An overload outlasts a change of leader, so a follower keeps track of it.
        let is_overloaded = own.is_overloaded
            || leader.and_then(|node| reports.get(&node)).is_some_and(|vitals| vitals.is_overloaded);
        self.survey_node(context, has_slowest_disk || effects.is_certificate_out_of_date());
        // The leader's link may be too slow to say that it is late.
        if self.slow_since.is_some() || context.replica.late_leader(now).is_some() {
            self.late_until = now + LATENESS_REMEMBERED_FOR;
            self.probe_links(context, effects);
        }

        // A node measures nothing while it stores a vote. That gap must not end the finding of a slow disk.
        if self.sync > limit || has_slowest_disk {
            let mut problem = problems::slow_disk(self.sync);
            problem.text = context.base.storage.throttle_message(self.sync).unwrap_or(problem.text);
            self.slowness.note(now, problem, REPORT_AFTER);
        }
        self.slowness.forget_old(now);
        if is_overloaded {
            self.slowness.note(now, problems::slow_writes(queued), REPORT_AFTER);
        }
        self.note_slow_links(context);
        context.replica.survey().has_sustained_overload =
            self.slowness.problems().any(|problem| problem.kind == ProblemKind::SlowWrites);
    }

    fn note_slow_links(&mut self, Context { now, replica, base }: &Context<'_>) {
        let (now, timeout) = (*now, base.settings.election_timeout);
        let limit = time_limit(timeout);
        for (&node, link) in &self.links {
            let unheard = replica
                .follower(node)
                .and_then(|progress| progress.heard)
                .map(|at| now.saturating_sub(at.max(link.first_question)));
            // Such a follower is about to count as unreachable, and must not be blamed for its leader's link.
            if let Some(time) = unheard.filter(|time| *time > timeout * 5 / 6) {
                self.slowness.note(now, problems::slow_link(node, time, true), Time::ZERO);
            } else if link.delay(now) > limit {
                let problem = problems::slow_link(node, link.delay(now), link.silence(now) > limit);
                self.slowness.note(now, problem, REPORT_AFTER);
            }
        }
    }

    /// Finds out whether this node leads and is overloaded. If so, returns the links on which its messages queue.
    fn survey_writes(&mut self, Context { now, replica, base }: &mut Context<'_>, writes: Delays) -> NodeSet {
        let now = *now;
        let leads = replica.is_leader();
        let survey = replica.survey();
        if writes.longest >= self.commit.0 || now >= self.commit.1 {
            self.commit = (writes.longest, now + SLOW_WRITE_REMEMBERED_FOR);
        }
        let sync = |node: &NodeId| survey.reports.get(node).map_or(Time::ZERO, |vitals| vitals.sync);
        if writes.has_refused {
            self.failing_until = now + SLOW_WRITE_REMEMBERED_FOR;
        }
        // A single write is also slow if it is large, or clients fill the link. That allowance ends once calls fail.
        let single_write = if now < self.failing_until { Time::ZERO } else { writes.single_write };
        let queued = self.links.iter().filter(|(node, link)| link.has_queue(now, sync(node), single_write));
        let queued = NodeSet::from_iter(queued.map(|(node, _)| *node));
        // If the links to most replicas are free, a client's link is slow at its own end.
        let is_congested = now < self.failing_until && 2 * queued.len() > self.links.len();
        if is_congested || writes.has_refused || writes.longest > time_limit(base.settings.election_timeout) {
            self.overloaded_until = now + SLOW_WRITE_REMEMBERED_FOR;
        }
        survey.own.is_overloaded = leads && now < self.overloaded_until;
        if survey.own.is_overloaded { queued } else { NodeSet::default() }
    }

    fn survey_links(&mut self, Context { now, replica, base }: &mut Context<'_>, queued: NodeSet) {
        let (now, timeout) = (*now, base.settings.election_timeout);
        let limit = time_limit(timeout);
        if self.promised.0 != replica.hard_state() {
            self.promised = (replica.hard_state(), now);
        }
        let (_, voted) = self.promised;
        let to_leader = replica.recent_leader().and_then(|leader| self.links.get(&leader));
        self.slow_since = to_leader.filter(|link| link.delay(now) > limit).and(self.slow_since.or(Some(now)));
        // While the first long append arrives, the last interval says nothing about the link.
        let shows_load = |link: &&Link| link.wait(now) <= limit || Some(self.meter.began) > self.slow_since;
        let survey = replica.survey();
        survey.congested = self.links_where(|link| link.wait(now) >= settling_time(timeout));
        survey.silent = self.links_where(|link| link.silence(now) > limit).union(survey.congested);
        survey.busy = self.links_where(|link| link.handled() < voted && now < voted + VOTE_TIME_MAX);
        survey.own.slow = self.links_where(|link| link.delay(now) > limit).union(queued);
        survey.own.load = to_leader.filter(shows_load).and(self.meter.load(now));
        let heard = survey.reports.iter().filter(|(node, _)| !survey.silent.contains(**node));
        survey.load = heard.map(|(_, vitals)| vitals.load).fold(survey.own.load, Option::max);
        survey.own.tested =
            self.links_where(|link| survey.load.is_some_and(|load| link.probe.beats(now, load)));
        // With jitter, a link is often slow although its shortest round trip is not.
        survey.distant = self.links_where(|link| link.distance > Some(limit * 3 / 4));
        self.tell_distances(replica);
    }

    fn survey_node(&self, Context { now, replica, base }: &mut Context<'_>, is_handicapped: bool) {
        let Base { storage, settings, is_stopping, .. } = base;
        let node = replica.node();
        let quorums = replica.quorums();
        let voters = replica.voting_nodes();
        let limit = time_limit(settings.election_timeout);
        let Survey { own, reports, .. } = replica.survey();
        let others = || reports.iter().filter(|(node, _)| voters.contains(**node));
        // One slow sync does not make a disk slow, but it must not pass for faster than the leader's either. When all
        // disks slow down, the leader's may be one sync ahead, and with few writes it stays so for seconds.
        let last_sync = storage.disk.last_sync_time(*now);
        own.sync = if last_sync > limit { last_sync.max(self.sync) } else { self.sync };
        if self.sync > limit {
            own.slow.insert(node);
        }
        own.memory_bytes_max = storage.memory.bytes_max();
        own.is_memory_full = storage.memory.is_reached(&storage.store);
        own.data_bytes_max = storage.space.data_bytes_max();
        let storing = others().filter(|(node, vitals)| !vitals.not_storing.contains(**node));
        let limits = storing.map(|(node, vitals)| (*node, vitals.data_bytes_max));
        storage.space.hear_voters(limits.collect(), voters.contains(node), quorums.quorum());
        own.ceiling = if *is_stopping || !storage.has_keys() {
            Rank::Unable
        } else if is_handicapped
            || storage.space.is_lacking()
            || lacks_memory(own, others().map(|(_, vitals)| vitals), quorums.quorum())
        {
            Rank::Handicapped
        } else {
            Rank::Fit
        };
    }

    /// Probes the links to the other voters, except that to the leader.
    fn probe_links(&mut self, context: &mut Context<'_>, effects: &mut impl Effects) {
        let (now, replica) = (context.now, &mut *context.replica);
        let Some((leader, load)) = replica.recent_leader().zip(replica.survey().load) else { return };
        if replica.is_leader() || !replica.uses_elections() || !replica.is_voting() {
            return;
        }
        let to_leader = self.links.get(&leader);
        let no_better =
            self.links_where(|link| to_leader.is_some_and(|loaded| link.has_slowed_like(now, loaded)));
        let wanted =
            replica.voting_nodes().without(leader.into()).without(replica.survey().own.slow.union(no_better));
        for (node, link) in &mut self.links {
            if wanted.contains(*node) && context.replica.survey().reports.contains_key(node) {
                send_padding(context, *node, link.probe.begin(now, load), effects);
            }
        }
    }

    /// How long a sync takes on the disks for which a commit waits.
    pub(super) fn commit_sync(&self, replica: &mut Replica) -> Time {
        let followers = usize::from(replica.quorums().quorum()) - 1;
        let voters = replica.voting_nodes().without(replica.survey().silent);
        let reports = replica.survey().reports.iter().filter(|(node, _)| voters.contains(**node));
        let mut syncs = Vec::from_iter(reports.map(|(_, vitals)| vitals.sync));
        syncs.sort_unstable();
        syncs.into_iter().take(followers).fold(self.sync, Time::max)
    }

    pub(super) fn has_seen_lateness(&self, now: Time) -> bool {
        now < self.late_until
    }

    fn links_where(&self, holds: impl Fn(&Link) -> bool) -> NodeSet {
        self.links.iter().filter(|(_, link)| holds(link)).map(|(node, _)| *node).collect()
    }

    pub(super) fn problems(&self, leads: bool) -> impl Iterator<Item = Problem> {
        self.slowness.problems().filter(move |problem| leads || problem.kind != ProblemKind::SlowWrites)
    }

    pub(super) fn timings(&self, now: Time, replica: &Replica, base: &Base) -> Timings {
        let mut timings = Timings::default();
        timings.space = base.storage.disk_space();
        (timings.rank, timings.sync) = (replica.rank(now, replica.node()), self.sync);
        timings.commit = if replica.is_leader() { self.commit.0 } else { Time::ZERO };
        timings.links = self.links.iter().map(|(node, link)| link.timings(now, *node)).collect();
        timings
    }
}

fn send_padding(context: &Context<'_>, to: NodeId, bytes: Option<usize>, effects: &mut impl Effects) {
    if let Some(bytes) = bytes {
        context.base.members.tell(to, &Postscript::Ballast(context.now, vec![0; bytes]), effects);
    }
}

/// Whether a memory limit like this node's is reached, while a `quorum` of the `others` has clearly more. Only a
/// leader notices that a write does not fit, so its equals must not seem better.
fn lacks_memory<'a>(own: &Vitals, others: impl Iterator<Item = &'a Vitals> + Clone, quorum: u8) -> bool {
    let exceeds = |one: &Vitals, other: &Vitals| one.memory_bytes_max / 9 > other.memory_bytes_max / 8;
    let is_reached =
        own.is_memory_full || others.clone().any(|vitals| vitals.is_memory_full && !exceeds(own, vitals));
    is_reached && others.filter(|vitals| exceeds(vitals, own)).count() >= quorum.into()
}
