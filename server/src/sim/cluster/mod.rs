//! Runs a whole cluster in one thread, from one seed: real nodes over a simulated network, disks and clocks.
//!
//! Every node runs production code: the replication core, the store, the log, checkpoints, promises, the
//! identity, and the iterations that join them. Everything else is simulated: time, links, disks, threads,
//! processes and clients. The seed determines a run completely, because no code reads a clock or iterates
//! over a hash table. The trace has a hash that shows this down to the last message.
//!
//! - `plan`: the parts of a run that are fixed at its start: m and n, sizes, timeouts, possible faults.
//! - `schedule`: simulated time.
//! - `machine`: a node with its disk and its successive processes. `lives`: their start and end.
//!   `clocks`: its wall clock. `older`: a node of an earlier release.
//! - `holdings`: the entries that a node's disk must hold. `harm`: disks that lose data. `directories`: disks
//!   that are replaced, and come back.
//! - `network`, `connections`, `clients` (with `copies` for acknowledgements, and `repeats` for repeated
//!   writes), `watchers`, `departed` (clients that disconnect at once), `changes` (a client that changes the
//!   members and the quorum), `reads` (the work of other threads) and `faults`: everything around the nodes.
//! - `deeds`: what a call asks for. `steps`: the choice of expiries, conditions and increments. `answers`: what
//!   the result of a call must be. `expiry` and `increments`: what these two promise.
//! - `oracle`: the committed entries, the rules, and the reason why the checks prove linearizability.
//!   `configurations`: the members at each index. `checks`: the rules for nodes and their messages. `rounds`
//!   and `bounds`: the rules for heartbeats and queues. `divergence`: the nodes' own comparisons.
//! - `returns`: a leader that loses its leadership and gets it back. `healing`: the end of the faults.
//!   `absence`, `few`: disturbances that must not cost a healed cluster its leader.
//! - `trace`: the last lines, the hash, and the number of events of each kind. `text`: messages in readable
//!   form.
//! - `campaign`: many seeds, and the tests. `mutants`: known bugs, each of which a seed must find.
//!
//! # A run
//!
//! First, faults come and go. Then max(n, e) nodes are healed, while the others are down or isolated. The
//! cluster must accept a write, and all healed nodes must apply it, within a limit. Nodes that have lost no
//! data are healed first. A learner is among them only where n = m, and is then admitted.
//!
//! Next, all nodes are healed. A follower is absent for a while, and the leader must stay. Then only n or a
//! few more nodes are left, too few for an election. The leader is disturbed for a short time, and the nodes
//! must write again. At the end, all nodes must reach the same state, and vote.
//!
//! In some runs, the members and n change. All this then holds for the present members. The healed cluster
//! must be able to make another change. Nodes that were removed must be quiet.
//!
//! # Omissions
//!
//! - Checkpoints that rot, and disks that rot while they are read. The tests of single nodes cover these
//!   (`harm`).
//! - Damaged messages. Links have checksums, and a wrong checksum ends the connection.
//! - The parts of the event loop around a node: sockets, buffers, threads.

mod absence;
mod answers;
mod bounds;
mod campaign;
mod changes;
mod checks;
mod clients;
mod clocks;
mod configurations;
mod connections;
mod copies;
mod deeds;
mod departed;
mod directories;
mod divergence;
mod expiry;
mod faults;
mod few;
mod harm;
mod healing;
mod holdings;
mod increments;
mod lives;
mod machine;
mod mutants;
mod network;
mod older;
mod oracle;
mod plan;
mod reads;
mod repeats;
mod returns;
mod rounds;
mod schedule;
mod steps;
mod text;
mod trace;
mod watchers;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Instant;

use quorate_client::retry::TryFailure;
use quorate_protocol::Index;
use quorate_protocol::entry::{self, Entry, Payload};
use quorate_protocol::peer::PeerMessage;

use crate::checkpoint::CheckpointEvent;
use crate::log::{Durable, LogCommand, LogError, LogEvent};
use crate::node::NodeError;
use crate::node::TransferEvent;
use crate::sim::Random;
use crate::sim::effects::{Effect, Stored};
use crate::sim::history::checksum_of;

use answers::Answer;
use changes::{CHANGER, Changes};
use clients::Client;
use deeds::Deed;
use directories::Shuffle;
use expiry::Gone;
use faults::Repair;
use machine::{Arrived, Machine, host_of};
use network::Network;
use older::Older;
use oracle::Oracle;
use plan::{Plan, random_of};
use repeats::Counters;
use returns::Return;
use rounds::Rounds;
use schedule::{Doing, Happening, Host, LifeNumber, MICROSECOND, MILLISECOND, Moment, Schedule};
use trace::{Counts, Happened, Line, Trace};
use watchers::{FIRST_CONNECTION, Watcher};

/// The result of a run.
#[derive(Clone, Debug)]
struct Ran {
    hash: u64,
    counts: Counts,
    simulated: Moment,
    /// The time that the healed nodes needed to apply a new write.
    healed_after: Moment,
}

/// A cluster, its clients, and everything around them that is simulated.
struct Cluster {
    plan: Plan,
    random: Random,
    /// The random numbers for steps and wall clocks, so that a run without them does not depend on them.
    step_random: Random,
    schedule: Schedule,
    members: Vec<Machine>,
    network: Network,
    returning: Option<Return>,
    shuffle: Option<Shuffle>,
    /// The nodes whose addresses lead to another node, each with that node and the end of the fault.
    wrong_addresses: BTreeMap<Host, (Host, Moment)>,
    clients: Vec<Client>,
    watchers: Vec<Watcher>,
    /// Number of connections that the watchers have had.
    connections: usize,
    /// Calls made so far.
    calls: u64,
    counters: Counters,
    gone: Gone,
    changes: Changes,
    older: Older,
    /// The calls that were sent again, by number.
    repeated: BTreeMap<u64, Deed>,
    /// The writes whose results the clients have, but whose sequence numbers the clients still keep in use,
    /// as if they waited for an answer.
    lingering: BTreeMap<u64, Deed>,
    oracle: Oracle,
    rounds: Rounds,
    trace: Trace,
    counts: Counts,
    is_faulty: bool,
    /// Whether the clients make no new requests.
    is_quiet: bool,
    /// The nodes that must run, once the faults are over.
    healed: Vec<Host>,
    healed_at: Moment,
    written_since_healed: Option<Index>,
}

impl Cluster {
    fn new(plan: Plan, prints: bool) -> Self {
        let epoch = Instant::now(); // Only differences from this time are used.
        let members = plan.members();
        Self {
            random: Random::new(plan.seed ^ 0x5eed),
            step_random: random_of(plan.seed ^ 0xc10c),
            schedule: Schedule::default(),
            members: (0..members).map(|host| Machine::new(host, epoch)).collect(),
            network: Network::new(plan.network, plan.alias() + 1),
            returning: None,
            shuffle: None,
            wrong_addresses: BTreeMap::new(),
            clients: Vec::new(),
            watchers: Vec::new(),
            connections: 0,
            calls: 0,
            counters: Counters::default(),
            gone: Gone::default(),
            changes: Changes::new(plan.seed),
            older: Older::new(&plan),
            repeated: BTreeMap::new(),
            lingering: BTreeMap::new(),
            oracle: Oracle::new(plan.sessions.timeout, plan.quorums()),
            rounds: Rounds::default(),
            trace: Trace::new(prints),
            counts: Counts::default(),
            is_faulty: true,
            is_quiet: false,
            healed: (0..members).collect(),
            healed_at: Moment::MAX,
            written_since_healed: None,
            plan,
        }
    }

    /// Runs the cluster with faults until `faulty`, and then heals it.
    fn run(&mut self, faulty: Moment) -> Ran {
        for host in 0..self.plan.members() {
            self.start(host);
        }
        self.start_clocks();
        self.add_clients();
        self.add_watchers();
        self.schedule.at(self.plan.first_fault, Happening::Fault);
        if !self.plan.admits_replaced {
            self.schedule.at(0, Happening::Operator);
        }
        if self.plan.changes.is_some() {
            self.schedule.at(self.plan.first_fault, Happening::Change);
        } else if let Some(older) = self.plan.older {
            self.schedule.at(older.until, Happening::Upgrade);
        }
        self.run_until(faulty);
        let healed_after = self.heal();
        Ran {
            hash: self.trace.hash(),
            counts: self.counts.clone(),
            simulated: self.schedule.now,
            healed_after,
        }
    }

    fn run_until(&mut self, until: Moment) {
        while let Some(happening) = self.schedule.next(until) {
            self.happens(happening);
        }
    }

    fn happens(&mut self, happening: Happening) {
        match happening {
            Happening::Node(host, life, doing) => self.node_does(host, life, doing),
            Happening::Hello { from, lives, wanted, to, identity } => {
                self.hello(from, lives, wanted, to, &identity)
            }
            // After the end of the faults, late copies of messages are dropped. They would let a leader hear
            // nodes that are gone.
            Happening::Arrival { connection: None, .. } if !self.is_faulty => {}
            Happening::Arrival { from, to, connection, message } => {
                let Some(life) = &mut self.members[to].life else { return };
                let sender = host_of(from.node);
                let reaches = |connection| self.network.reaches(sender, to, connection, life.number);
                if !connection.is_none_or(reaches) {
                    return;
                }
                life.inbox.push_back(Arrived::Message { from, message: message.clone() });
                self.hears(from, to, &message);
                self.hears_shuffled(from, to, &message);
                self.check_older(to, &message);
                self.count_comparison(&message);
                let is_late_copy = connection.is_none();
                self.trace.note(self.schedule.now, Line::Arrived { from: sender, to, message, is_late_copy });
                self.want_iteration(to);
            }
            Happening::Break { from, to, connection } => self.break_connection(from, to, connection),
            Happening::Client(client) => self.client_acts(client),
            Happening::Watcher(watcher) => self.watcher_acts(watcher),
            Happening::Request { client, to, message } if client >= FIRST_CONNECTION => {
                self.watch_arrives(client, to, message);
            }
            Happening::Request { client, to, message } => self.request_arrives(client, to, message),
            Happening::Response { client, from, message } => {
                let line = Line::Answered { client, from, message: message.clone() };
                self.trace.note(self.schedule.now, line);
                match client {
                    FIRST_CONNECTION.. => self.watcher_is_told(client, from, &message),
                    _ => self.answered(client, from, &message),
                }
            }
            Happening::GiveUp { client, request } => self.give_up(client, request, TryFailure::Late),
            Happening::Unsent { client, request } => {
                self.give_up(client, request, TryFailure::Unsent("nobody is there".into()));
            }
            Happening::Again { client, number } => self.try_again(client, number),
            Happening::EndLinger { client, number } => self.end_linger(client, number),
            Happening::Operator => self.operator_looks(),
            Happening::Change => self.change_configuration(),
            Happening::Upgrade => self.upgrade(),
            Happening::ClockJump => self.jump_clock(),
            Happening::Fault => self.fault(),
            Happening::Repair(repair) => self.repair(repair),
        }
    }

    fn node_does(&mut self, host: Host, number: LifeNumber, doing: Doing) {
        let now = self.schedule.now;
        let member = &mut self.members[host];
        let Some(life) = member.life.as_mut().filter(|life| life.number == number) else { return };
        let is_busy = matches!(doing, Doing::Iteration) && life.busy_until > now;
        let waits_until = if is_busy { life.busy_until } else { member.paused_until };
        if waits_until > now {
            return self.schedule.at(waits_until, Happening::Node(host, number, doing));
        }
        match doing {
            Doing::Tick => {
                // As in the event loop, the tick of a node that rests waits for its next iteration.
                let rests = life.time(now) < life.rests_until;
                if !matches!(life.inbox.back(), Some(Arrived::Tick)) {
                    life.inbox.push_back(Arrived::Tick);
                }
                let next = life.tick_after(self.plan.tick);
                self.schedule.after(next, Happening::Node(host, number, Doing::Tick));
                if !rests {
                    self.want_iteration(host);
                }
            }
            Doing::Iteration => self.iterate(host),
            Doing::LogDone if member.stalled_until > now => {
                let until = member.stalled_until;
                self.schedule.at(until, Happening::Node(host, number, Doing::LogDone));
            }
            Doing::LogDone => self.log_done(host),
            Doing::LogWake => {
                member.wake_log();
                self.drive_log(host);
            }
            Doing::Checkpoint => self.work_checkpoint(host),
            Doing::ReadLog { request, answers } => {
                let (to, read) = (request.to, life.process.read_log(request));
                self.later(host, answers, Doing::Answer(Box::new(Arrived::LogRead { to, read })));
            }
            Doing::Transfer { answers } => {
                let oracle = &self.oracle;
                if let Some(event) = member.work_transfer(now, &mut self.random, |index| oracle.mark(index)) {
                    self.later(host, answers, Doing::Answer(Box::new(Arrived::Transfer(event))));
                }
            }
            Doing::Answer(answer) => {
                match *answer {
                    Arrived::LogRead { .. } => self.counts.add(Happened::LogReads),
                    Arrived::Transfer(TransferEvent::Checked(_)) => {
                        self.counts.add(Happened::LoadsWithoutKeys)
                    }
                    _ => {}
                }
                self.arrives(host, *answer);
            }
            Doing::Dial(to) => self.dial(host, to),
            Doing::Welcome(to, life, identity) => self.welcome(host, to, life, &identity),
        }
    }

    /// Schedules an event for the present process of a node.
    fn later(&mut self, host: Host, delay: Moment, doing: Doing) {
        if let Some(life) = &self.members[host].life {
            self.schedule.after(delay, Happening::Node(host, life.number, doing));
        }
    }

    fn arrives(&mut self, host: Host, arrived: Arrived) {
        if let Some(life) = &mut self.members[host].life {
            life.inbox.push_back(arrived);
        }
        self.want_iteration(host);
    }

    /// Schedules an iteration of a node's event loop.
    fn want_iteration(&mut self, host: Host) {
        let delay = self.random.below(self.plan.iteration_delay);
        let Some(life) = &mut self.members[host].life else { return };
        if !std::mem::replace(&mut life.is_iteration_due, true) {
            let number = life.number;
            self.schedule.after(delay, Happening::Node(host, number, Doing::Iteration));
        }
    }

    fn iterate(&mut self, host: Host) {
        let (effects, done) = self.members[host].iterate(self.schedule.now);
        let installs = effects.iter().any(|(_, effect)| matches!(effect, Effect::Discard { .. }));
        self.carry_out(host, effects);
        if let Err(error) = done {
            return self.node_stops(host, error);
        }
        self.check_state(host);
        if installs {
            self.check_store(host, self.applied(host));
        }
        self.drive_log(host);
    }

    /// Handles a node that has stopped. Only a fault may be the reason, never a broken rule.
    fn node_stops(&mut self, host: Host, error: NodeError) {
        let member = &self.members[host];
        let is_own_fault = match &error {
            NodeError::Rule(_) => true,
            NodeError::Log(LogError::Io { .. } | LogError::Stopped) => !member.may_die,
            NodeError::Log(_) => true,
            // A node that has not formed the cluster yet may wait for room and start again.
            NodeError::Directory(error) if error.is_shortage() && !member.has_formed => false,
            NodeError::Checkpoint(_) | NodeError::Directory(_) => !member.may_die,
            NodeError::DiskTimeout(_) => false,
        };
        assert!(!is_own_fault, "node {} stops by itself: {error}", host + 1);
        let has_lost_power = member.has_lost_power();
        match error {
            NodeError::DiskTimeout(_) => self.counts.add(Happened::DiskTimeouts),
            NodeError::Log(_) => self.counts.add(Happened::FailedSyncs),
            _ => self.counts.add(Happened::CrashesInsideAHardState),
        }
        // The error contains file names. They follow from the seed, so the trace is the same in each run of a
        // seed.
        self.stopped(host, &format!("stops: {error}"), has_lost_power);
    }

    /// Carries out the effects of an iteration, and checks them.
    fn carry_out(&mut self, host: Host, effects: Vec<(Moment, Effect)>) {
        let now = self.schedule.now;
        let committed = self.oracle.last();
        let mut answers = Vec::new();
        for (delay, effect) in effects {
            let at = now + delay;
            match effect {
                Effect::Send { to, message } => {
                    let (to, message) = (host_of(to), Rc::<[u8]>::from(message));
                    let (said, _) = PeerMessage::parse(&message).expect("what a node sends can be read");
                    self.check_said(host, to, &said);
                    self.rounds.said(host, to, &said);
                    self.trace.note(at, Line::Sent { from: host, to, message: message.clone() });
                    let fate =
                        self.network.send((host, to), at, message, &mut self.schedule, &mut self.random);
                    if fate.is_copied {
                        self.counts.add(Happened::LateCopies);
                    }
                    if fate.overtakes {
                        self.counts.add(Happened::Reorderings);
                    }
                }
                Effect::Respond { client, message } if client >= FIRST_CONNECTION as u64 => {
                    self.answer_watcher(client as usize, host, at, message.into());
                }
                Effect::Respond { client, message } => {
                    let message = Rc::<[u8]>::from(message);
                    answers.push((client, message.clone()));
                    let delay = self.plan.network.delay + self.random.below(MILLISECOND);
                    let response = Happening::Response { client: client as usize, from: host, message };
                    self.schedule.at(at + delay, response);
                }
                Effect::Log(command) => self.ask_log(host, at, command),
                Effect::ReadLog(request) => {
                    self.read_later(host, delay, |answers| Doing::ReadLog { request, answers });
                }
                Effect::Store { is_durable: false, .. } => {}
                Effect::Store { what: Stored::HardState(hard_state), .. } => {
                    let member = &mut self.members[host];
                    self.oracle.promised(member.member(), member.hard_state, hard_state);
                    self.counts.add(Happened::Terms);
                    member.hard_state = hard_state;
                    self.node_note(host, || format!("promises {hard_state:?}"));
                }
                Effect::Store { what: Stored::Held(held), .. } => self.held(host, held),
                Effect::ConnectTo(members) => self.connects_to(host, members),
                Effect::Store { what: Stored::Identity(identity), .. } if identity.formed => {
                    self.members[host].has_formed = true;
                    self.node_note(host, || "knows that the cluster has formed".to_owned());
                }
                Effect::Applied { index, bytes } => self.apply(host, index, &bytes),
                Effect::Transfer => self.read_later(host, delay, |answers| Doing::Transfer { answers }),
                Effect::Discard { .. } => self.restored(host),
                Effect::CheckpointBegins(_) | Effect::CheckpointBlock { .. } => self.drive_checkpoint(host),
                Effect::Store { .. } | Effect::Checksums(_) => {}
            }
        }
        if self.oracle.last() > committed {
            self.check_commit();
        }
        // The answers are checked last. The check needs the list of applied entries, and a node reports an
        // entry as applied only after it has answered the client.
        for (client, answer) in answers {
            match client as usize {
                CHANGER => self.check_done(host, &answer),
                _ => {
                    let (_, answer) = Answer::parse(&answer);
                    self.check_copies(&answer);
                    self.check_time_of_answer(host, &answer);
                }
            }
        }
    }

    fn ask_log(&mut self, host: Host, at: Moment, command: LogCommand) {
        if let LogCommand::Append { first, entries, .. } = &command {
            let previous = self.members[host].holdings.given_term(first - 1);
            let mut previous = previous.unwrap_or_else(|| panic!("entry {first} leaves a gap in the log"));
            for entry in entry::iterate(entries).map(|entry| entry.expect("an entry for the log is whole")) {
                if self.oracle.made(entry.index, (entry.term, checksum_of(entry.bytes)), previous) {
                    self.check_time_of_entry(host, &entry);
                    self.check_entry_for_older(&entry);
                }
                previous = entry.term;
            }
            self.oracle.appended(entries);
        }
        self.members[host].ask_log(at, command);
    }

    fn apply(&mut self, host: Host, index: Index, bytes: &[u8]) {
        let life = self.members[host].life.as_mut().expect("it has just run");
        assert_eq!(index, life.applied + 1, "node {} applies out of order", host + 1);
        life.applied = index;
        let entry = Entry::parse(bytes).expect("an entry that is applied is whole");
        let by = life.process.node.replica().map_or(0, |replica| replica.term());
        if self.oracle.applied(&entry, by, self.schedule.now) {
            self.counts.add(Happened::Commits);
            self.count_sessions(&entry);
            self.count_expiries(&entry);
            if let Some(change) = entry.membership_change() {
                self.check_change(index, &change);
            }
        }
        self.trace.note(self.schedule.now, Line::Reached(host, "applied", index));
    }

    fn count_sessions(&mut self, entry: &Entry<'_>) {
        match entry.payload() {
            Ok(Payload::OpenSession) => self.counts.add(Happened::SessionsOpened),
            Ok(Payload::EndSessions(ended)) => {
                let is_closed = ended.iter().all(|ended| ended.last_used == Index::MAX);
                self.counts.add(if is_closed { Happened::SessionsClosed } else { Happened::SessionsExpired });
            }
            _ => {}
        }
    }

    /// Records that a node has installed a checkpoint, or did not need it.
    fn restored(&mut self, host: Host) {
        let life = self.members[host].life.as_mut().expect("it has just run");
        let applied = life.process.node.replica().map_or(0, |replica| replica.applied());
        if life.installed > life.applied && applied >= life.installed {
            life.applied = life.installed;
            let index = life.installed;
            self.counts.add(Happened::Installs);
            self.count_if_expiring(index, Happened::InstallsWithExpiries);
            self.node_note(host, || format!("goes on after checkpoint {index}"));
        }
    }

    fn replicas(&self) -> impl Iterator<Item = (Host, &crate::replica::Replica)> {
        self.members.iter().filter_map(|member| Some((member.host, member.replica()?)))
    }

    /// The leader of the highest term.
    fn leader(&self) -> Option<Host> {
        let leaders = self.replicas().filter(|(_, replica)| replica.is_leader());
        leaders.max_by_key(|(_, replica)| replica.term()).map(|(host, _)| host)
    }

    fn node_note(&mut self, host: Host, text: impl FnOnce() -> String) {
        self.trace.note(self.schedule.now, Line::Node(host, text()));
    }

    fn drive_log(&mut self, host: Host) {
        let now = self.schedule.now;
        let mut disk = self.plan.disk;
        match self.is_faulty {
            true if disk.slow_host == host => disk.delay += 30 * MILLISECOND,
            true => {}
            false => disk.slow_max = 50 * MILLISECOND, // Two slow steps in a row must not count as a stall.
        }
        let member = &mut self.members[host];
        if let Some(mut delay) = member.begin_log_step(now, &disk, &mut self.random) {
            if self.is_faulty && member.holdings.is_at_work() && member.crashes_ahead_of_disk {
                member.crashes_ahead_of_disk = false;
                delay += 50 * MILLISECOND;
                let after = self.random.below(30 * MILLISECOND);
                let crash = Repair::Crash(host, member.lives);
                self.schedule.after(after, Happening::Repair(crash));
            }
            self.later(host, delay, Doing::LogDone);
        } else if let Some(delay) = self.members[host].log_rests() {
            self.later(host, delay, Doing::LogWake);
        }
    }

    fn log_done(&mut self, host: Host) {
        let event = self.members[host].end_log_step(self.schedule.now);
        if let Some(event) = event {
            let now = self.schedule.now;
            match &event {
                LogEvent::Durable(Durable { index, .. }) => {
                    if self.members[host].holdings.is_cut_below(*index) {
                        self.counts.add(Happened::SyncsOvertaken);
                    }
                    self.trace.note(now, Line::Reached(host, "durable", *index));
                }
                LogEvent::Truncated { after, .. } => {
                    self.counts.add(Happened::Truncations);
                    self.trace.note(now, Line::Reached(host, "truncated after", *after));
                }
                LogEvent::Dropped { first } => {
                    self.counts.add(Happened::LogDrops);
                    self.trace.note(now, Line::Reached(host, "log begins at", *first));
                }
                LogEvent::Blocked(_) => self.counts.add(Happened::WritesWithoutRoom),
                LogEvent::Resumed | LogEvent::Failed(_) => {}
            }
            self.arrives(host, Arrived::Log(event));
        }
        self.drive_log(host);
    }

    fn drive_checkpoint(&mut self, host: Host) {
        let delay = 100 * MICROSECOND + self.random.below(3 * MILLISECOND);
        let Some(life) = &mut self.members[host].life else { return };
        if !std::mem::replace(&mut life.checkpoint_goes_on, true) {
            self.later(host, delay, Doing::Checkpoint);
        }
    }

    fn work_checkpoint(&mut self, host: Host) {
        let now = self.schedule.now;
        let event = self.members[host].work_checkpoint(now);
        if let Some(life) = &mut self.members[host].life {
            life.checkpoint_goes_on = false;
        }
        match event {
            None => {
                if self.members[host].takes_checkpoint() {
                    self.drive_checkpoint(host);
                }
            }
            Some(event) => {
                if let CheckpointEvent::Written(info) = &event {
                    self.counts.add(Happened::Checkpoints);
                    if self.oracle.checkpoint(host, info.index, info.hash) {
                        self.check_checkpoint(host, info.index);
                    }
                    self.trace.note(now, Line::Reached(host, "checkpoint at", info.index));
                }
                if matches!(event, CheckpointEvent::GivenUp) {
                    self.counts.add(Happened::CheckpointsGivenUp);
                }
                self.arrives(host, Arrived::Checkpoint(event));
            }
        }
    }

    /// The state of every node, for a report.
    fn states(&self) -> String {
        let mut text = String::new();
        for member in &self.members {
            let _ = write!(text, "node {}: holds {}, ", member.host + 1, member.holdings.last());
            let _ = match member.life.as_ref().map(|life| life.process.node.replica()) {
                None => writeln!(text, "down"),
                Some(None) => writeln!(text, "not formed"),
                Some(Some(replica)) => {
                    let role = if replica.is_leader() { "leads" } else { "follows" };
                    let _ = writeln!(
                        text,
                        "{role} in term {}, last {}, durable {}, commit {}, applied {}",
                        replica.term(),
                        replica.last(),
                        replica.durable(),
                        replica.commit(),
                        replica.applied()
                    );
                    replica
                        .followers()
                        .try_for_each(|(node, progress)| writeln!(text, "    {node}: {progress:?}"))
                }
            };
        }
        text
    }

    fn applied(&self, host: Host) -> Index {
        self.members[host].life.as_ref().map_or(0, |life| life.applied)
    }
}
