//! A node whose cluster has formed. Events become inputs of its replica, and at the end of each iteration the
//! replica's outputs become effects.

mod outputs;
mod requests;
mod rest;
mod waiting;

use quorate_protocol::peer::{PeerMessage, Postscript};
use quorate_protocol::{Index, Member, Term};

use super::administration::{self, Administration};
use super::base::{Base, Context};
use super::effects::Effects;
use super::events::{Event, NodeError};
use super::expiry::Expiry;
use super::moves::Moves;
use super::reads::Reads;
use super::redirects::Redirects;
use super::regions::Regions;
use super::vitals::Monitor;
use super::writes::{Verdict, Writes};
use crate::replica::{self, Input, Membership, Output, Recovered, Replica, Time};
use crate::storage::log::Durable;

pub(crate) use waiting::Backlog;

/// The replica, and the parts of a node that need it.
pub(super) struct Running {
    pub(super) replica: Replica,
    writes: Writes,
    pub(super) reads: Reads,
    redirects: Redirects,
    expiry: Expiry,
    pub(super) vitals: Monitor,
    pub(super) moves: Moves,
    pub(super) regions: Regions,
    pub(super) administration: Administration,
    /// The term in which this node led at the end of the last iteration of the event loop; `None` if it did not
    /// lead.
    led: Option<Term>,
    /// When this node last began to store its term or vote. It hears no leader while it writes them, so the
    /// election timeout is extended by the duration of the write. `None` once the timeout has been extended.
    promised: Option<Time>,
    /// This node was the leader when it was told to stop, and it has begun a leadership transfer.
    transfers_to_stop: bool,
    /// The last entry that was applied at the last tick.
    applied_at_tick: Index,
    outputs: Vec<Output>,
    work: outputs::Work,
    /// The last sync of the log, until the replica is told of it.
    durable: Option<Durable>,
}

impl Running {
    /// Starts the replica from what the data directory held.
    pub(super) fn start(base: &mut Base, mut recovered: Recovered) -> Self {
        let (settings, identity) = (&base.settings, base.members.identity());
        let (writes, reads) = (Writes::new(identity), Reads::new(&recovered));
        for members in [&mut recovered.members, &mut base.storage.checkpoints.members] {
            if *members == Membership::default() {
                *members = identity.membership(); // The directory did not record the members yet.
            }
        }
        let replica = Replica::new(
            replica::Settings {
                node: identity.node,
                incarnation: identity.incarnation,
                nodes: identity.members.iter().map(|(node, _)| *node).collect(),
                quorums: identity.quorums,
                leadership: identity.leadership,
                heartbeat: settings.heartbeat,
                election_timeout: settings.election_timeout,
                election_seed: settings.election_seed,
                lease: settings.lease,
                uncommitted_bytes_max: settings.uncommitted_bytes_max,
                window_bytes_max: settings.window_bytes_max,
                tail_bytes_max: settings.tail_bytes_max,
                transfer_bytes_per_second: settings.transfer_bytes_per_second,
            },
            recovered,
        );
        tracing::info!(
            node = %identity.node, role = if replica.is_leader() { "leader" } else { "follower" },
            term = replica.term(), last = replica.last(), "this node begins to replicate"
        );
        base.access.find_users_in_log(&replica);
        base.members.take_from_log(&replica, settings);
        base.members.notice_removal(&replica);
        base.members.log_divergence(&replica);
        let mut running = Self {
            replica,
            writes,
            reads,
            redirects: Redirects::default(),
            expiry: Expiry::default(),
            vitals: Monitor::default(),
            moves: Moves::default(),
            regions: Regions::default(),
            administration: Administration::default(),
            led: None,
            promised: None,
            transfers_to_stop: false,
            applied_at_tick: 0,
            outputs: Vec::new(),
            work: outputs::Work::default(),
            durable: None,
        };
        running.writes.acknowledgements.follow_eras(&base.storage.store);
        running.restart_lag(base);
        running.notice_leadership(base);
        for member in base.members.links.outgoing().collect::<Vec<_>>() {
            running.step(base, Time::ZERO, Input::Connected(member));
        }
        running
    }

    /// Handles an event that [`Base::observe`] has seen.
    #[inline]
    pub(super) fn handle(
        &mut self,
        base: &mut Base,
        now: Time,
        event: Event<'_>,
        effects: &mut impl Effects,
    ) {
        match event {
            Event::Tick => self.tick(base, now, effects),
            Event::Request { client, request } => self.request(base, now, client, &request, effects),
            Event::Connected(member) => {
                self.step(base, now, Input::Connected(member));
                self.compare_clocks(base, now, effects);
            }
            Event::Disconnected(node) => {
                self.vitals.forget(node, &mut self.replica);
                self.step(base, now, Input::Disconnected(node));
            }
            Event::Accepted(_) | Event::Closed(_) => {}
            Event::ClientClosed(client) => self.forget(client),
            Event::Message { from, postscript: Some(Postscript::HandOver(request)), .. } => {
                let context = &mut Context { now, replica: &mut self.replica, base };
                administration::handle_forwarded_transfer(context, from.node, request, effects);
            }
            Event::Message { from, message: PeerMessage::Stored(_), postscript } => {
                self.handle_comparison_postscript(base, now, from, postscript, effects)
            }
            Event::Message { from, message, postscript } => {
                self.handle_peer_message(base, now, from, &message, postscript)
            }
            Event::Receiving { from, began } => {
                self.reads.freshness.hear_part(now);
                self.step(base, now, Input::Receiving { from, began });
            }
            Event::Log(event) => {
                if let Some(durable) = base.log_event(event) {
                    self.durable = Some(durable);
                    self.report_sync_to_replica(base, now);
                }
            }
            Event::LogRead { to, read } => {
                let read = base.storage.fall_back_to_checkpoint(
                    to.node,
                    read,
                    &self.replica,
                    base.members.identity(),
                    effects,
                );
                self.step(base, now, Input::LogRead { to, read });
            }
            Event::Transfer(event) => {
                let input =
                    base.storage.transfer_event(event, &self.replica, base.members.identity(), effects);
                if let Some(input) = base.or_fail(input).flatten() {
                    self.step(base, now, input);
                }
            }
            Event::FreeSpace(free) => base.storage.measured(free),
            Event::Checkpoint(event) => {
                let done = base.storage.checkpoint_event(now, event, &self.replica, effects);
                base.or_fail(done);
            }
        }
    }

    /// Carries out what the replica has decided in this iteration, and answers the requests that are due.
    pub(super) fn finish_iteration(
        &mut self,
        base: &mut Base,
        now: Time,
        effects: &mut impl Effects,
    ) -> Result<(), NodeError> {
        if !self.writes.queue.is_empty() {
            self.resume_queued(base, now, effects);
        }
        self.writes.queue.note_batch(now, &self.replica);
        let mut outputs = std::mem::take(&mut self.outputs);
        self.replica.take_outputs(now, base.storage.can_apply(), &mut outputs);
        if let Some(calls) = effects.calls() {
            calls.begin_answers(now, self.replica.durable(), self.replica.commit());
        }
        // The outputs may already contain new entries whose lag must be measured.
        self.restart_lag(base);
        // After an error nothing more is sent: the replica may count entries as applied that the store lacks.
        outputs.drain(..).try_for_each(|output| self.carry_out(base, now, output, effects))?;
        self.outputs = outputs;
        let stopped_at = std::mem::take(&mut self.work).stopped_at;
        self.replica.applied_through(stopped_at.unwrap_or(self.replica.applied()));
        self.writes.queue.note_applied(now, &self.replica);
        base.storage.discard_unused_checkpoint(effects)?;
        base.storage.bound_snapshot(effects);
        self.report_sync_to_replica(base, now);
        base.storage.note_commit(&self.replica);
        let was_deposed = self.notice_leadership(base);
        base.access.update_users_in_log(&self.replica);
        if base.members.has_accepted_non_member(&self.replica) {
            self.connect_to_members(base, effects);
        }
        if was_deposed {
            self.writes.deposed(&self.replica, effects);
        }
        self.answer_due(base, now, effects);
        self.replica.set_obstacle(base.storage.obstacle(self.replica.is_leader()));
        Ok(())
    }

    /// Begins a leadership transfer, because the node is about to stop. A leader that cannot do so just stops.
    pub(super) fn stop(&mut self, now: Time) {
        self.transfers_to_stop = self.replica.hand_over(now, None).is_ok();
    }

    /// Whether a leadership transfer is under way. It lasts until a new leader is elected, because the election
    /// may need the vote of this node.
    pub(super) fn is_handing_over(&self) -> bool {
        self.replica.is_handing_over() || self.transfers_to_stop && self.replica.leader().is_none()
    }

    /// Whether committed entries can be applied, or reads or writes that are ready are not served yet.
    pub(super) fn has_more_to_do(&self, base: &Base) -> bool {
        self.reads.waiting.go_on()
            || self.writes.queue.has_more_to_do()
            || self.replica.applied() < self.replica.commit() && base.storage.can_apply()
    }

    /// Tells the replica of the last sync, unless more than a window of committed entries waits to be applied. The leader
    /// then slows down as for a slow disk. Otherwise these entries would pile up in memory.
    fn report_sync_to_replica(&mut self, base: &mut Base, now: Time) {
        let (applied, commit) = (self.replica.applied(), self.replica.commit());
        let waiting_bytes = || self.replica.bytes_above(applied) - self.replica.bytes_above(commit);
        if let Some(durable) =
            self.durable.take_if(|_| applied == commit || waiting_bytes() <= base.settings.window_bytes_max)
        {
            self.step(base, now, Input::Durable(durable));
        }
    }

    fn step(&mut self, base: &mut Base, now: Time, input: Input<'_>) {
        if let Some(at) = self.promised.take() {
            let took = now.saturating_sub(at);
            self.replica.was_held_up(took);
            self.vitals.note_stored_vote(now, took, base.settings.election_timeout);
        }
        let leader = self.replica.leader();
        self.replica.step(now, input);
        if self.replica.leader() != leader {
            // Requests may follow in the same iteration. If this node leads now, it must also check their permissions
            // against the changes of users that are in its log but not applied yet.
            base.access.find_users_in_log(&self.replica);
        }
    }

    fn handle_peer_message(
        &mut self,
        base: &mut Base,
        now: Time,
        from: Member,
        message: &PeerMessage<'_>,
        postscript: Option<Postscript>,
    ) {
        if let PeerMessage::CheckpointAck(ack) = message {
            base.storage.note_checkpoint_ack(&self.replica, from.node, ack);
        }
        self.step(base, now, Input::message(from, message, postscript.as_ref()));
        match message {
            PeerMessage::Ack(ack) => base.metrics.acknowledged(now, &self.replica, from.node, ack),
            PeerMessage::Append(append) if self.replica.recent_leader() == Some(from.node) => {
                let sent = self.vitals.hear_append(now, from.node, append.entries.len());
                let context = Context { now, replica: &mut self.replica, base };
                self.reads.freshness.hear_append(&context, sent, append.commit);
            }
            _ => {}
        }
    }

    /// Handles the postscripts by which replicas compare themselves with each other.
    fn handle_comparison_postscript(
        &mut self,
        base: &mut Base,
        now: Time,
        from: Member,
        postscript: Option<Postscript>,
        effects: &mut impl Effects,
    ) {
        if let Some(postscript) = postscript.as_ref().filter(|_| !base.is_failing()) {
            self.vitals.hear(
                &mut Context { now, replica: &mut self.replica, base },
                from.node,
                postscript,
                effects,
            );
        }
        match postscript {
            Some(Postscript::Checksums { samples, differs_from }) => {
                let checksum = &base.storage.checksum;
                base.members.compare(from, samples, differs_from, checksum, &mut self.replica, effects);
            }
            Some(Postscript::Vitals(question, _)) if !base.is_failing() => {
                base.members.answer_clock(now, from.node, question, effects);
            }
            Some(Postscript::ClockAnswer(question, answer)) => {
                base.members.read_clock(now, from.node, question, answer);
                self.compare_clocks(base, now, effects);
            }
            _ => {}
        }
    }

    fn compare_clocks(&mut self, base: &mut Base, now: Time, effects: &mut impl Effects) {
        if !base.is_failing() {
            let (question, due) = base.members.compare_clocks(now, &mut self.replica, effects);
            let context = Context { now, replica: &mut self.replica, base };
            due.iter().for_each(|to| self.vitals.ask(&context, to, question, effects));
        }
    }

    fn tick(&mut self, base: &mut Base, now: Time, effects: &mut impl Effects) {
        let is_sweep = base.is_sweep_due(now);
        if is_sweep && !base.is_failing() {
            let delays = self.writes.queue.take_delays(now);
            self.vitals.measure(&mut Context { now, replica: &mut self.replica, base }, delays, effects);
            self.writes.queue.tick(now, self.vitals.commit_sync(&mut self.replica));
            // Writes pile up during a change of leader. In one burst, they would congest a slow link for seconds.
            // Nothing has piled up before the first leader.
            if self.replica.applied() > 0
                && (!self.replica.leads_quorum(now) || self.replica.is_handing_over())
            {
                self.writes.queue.expect_backlog(now, self.vitals.has_seen_lateness(now));
            }
        }
        self.compare_clocks(base, now, effects);
        self.step(base, now, Input::Tick);
        self.applied_at_tick = self.replica.applied();
        if self.replica.leader().is_some_and(|leader| base.members.links.is_gone(leader)) {
            self.replica.note_leader_gone(now);
        }
        self.reads.freshness.tick(now, &self.replica);
        base.access.has_caught_up = self.reads.freshness.has_caught_up(self.replica.applied());
        self.expiry.tick(&mut Context { now, replica: &mut self.replica, base }, effects);
        if base.storage.has_keys() {
            self.moves.tick(
                &mut Context { now, replica: &mut self.replica, base },
                &mut self.writes,
                effects,
            );
            self.regions.tick(
                &mut Context { now, replica: &mut self.replica, base },
                &mut self.writes,
                effects,
            );
        }
        self.resume_held(base, now, effects);
        self.answer_overdue(now, is_sweep, effects);
        if !is_sweep {
            return;
        }
        for held in self.writes.queue.take_too_late_writes(now) {
            self.resume(base, now, &held, Verdict::TooLate, effects);
        }
        let has_caught_up = match self.replica.is_leader() {
            true => self.replica.has_applied_earlier_terms(),
            false => self.reads.freshness.behind(now, &self.replica, base.settings.heartbeat).is_some(),
        };
        self.moves.progress.notice(base, now, has_caught_up);
        if !base.is_failing() {
            base.storage.stagger(&self.replica);
            base.storage.keep_room(now, &self.replica, base.members.identity(), effects);
        }
        let context = &mut Context { now, replica: &mut self.replica, base };
        administration::admit_caught_up(context);
        self.writes.end_idle_sessions(context);
        for node in base.storage.superseded(&self.replica) {
            self.step(base, now, Input::CheckpointSuperseded(node));
        }
        base.storage.close_sent_checkpoints(&self.replica, effects);
        base.sweep(now, self.replica.nodes(), self.replica.is_leader());
        if !base.is_failing() {
            base.members.send_checksums(now, &base.storage.checksum, &self.replica, effects);
        }
    }

    /// The term in which this node leads.
    fn term_as_leader(&self) -> Option<Term> {
        self.replica.is_leader().then(|| self.replica.term())
    }

    /// Starts the lag measurements again if this node has begun or stopped leading.
    fn restart_lag(&self, base: &mut Base) {
        if self.term_as_leader() != self.led {
            base.metrics.restart_lag(&self.replica);
        }
    }

    /// Notices that this node begins or stops leading. Returns whether a leadership has ended.
    fn notice_leadership(&mut self, base: &mut Base) -> bool {
        let leads = self.term_as_leader();
        let led = std::mem::replace(&mut self.led, leads);
        if leads.is_some() && leads != led {
            base.storage.memory.count_unapplied(&self.replica, &base.storage.store);
            self.writes.begin_to_lead(&self.replica);
            base.access.begin_to_lead();
        }
        led.is_some() && leads != led
    }

    /// Connects this node to the members that the log names and to those that are being removed, and to no others.
    fn connect_to_members(&self, base: &mut Base, effects: &mut impl Effects) {
        base.members.take_from_log(&self.replica, &base.settings);
        self.administration.changes.connect(&base.members, effects);
    }
}
