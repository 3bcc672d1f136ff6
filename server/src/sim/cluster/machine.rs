//! A node of the cluster: its disk, and the process that runs on it.
//!
//! A life is one run of the node's [`Process`], with its clock and the times at which its threads work.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate_protocol::handshake::{HelloRefusal, ReplicaIdentity};
use quorate_protocol::peer::{POSTSCRIPT_VERSION, VITALS_VERSION};
use quorate_protocol::{Incarnation, Index, Member, NodeId, NodeSet, REPLICA_VERSION, STEPS_VERSION, Term};

use super::clocks::{Times, WallClock};
use super::directories::Unused;
use super::harm::Harm;
use super::holdings::{Holdings, Mark};
use super::plan::{DiskPlan, Plan};
use super::schedule::{Host, LifeNumber, MICROSECOND, MILLISECOND, Moment};
use crate::checkpoint::CheckpointEvent;
use crate::disk::simulated::{Call, Failure, Fault, Kept, Room, SimDisk};
use crate::log::{LogCommand, LogEvent};
use crate::node::{ClientId, Event, NodeError, RecoveryError, Request, TransferEvent};
use crate::replica::{HardState, LogRead, ReadFor, Replica, Time};
use crate::sim::Random;
use crate::sim::effects::{Effect, Stored};
use crate::sim::node::node_id;
use crate::sim::process::{self, Process, marks_of};

/// An event that waits for the node's next iteration.
#[derive(Debug)]
pub(super) enum Arrived {
    Tick,
    Connected(Member),
    Disconnected(Host),
    Message { from: Member, message: Rc<[u8]> },
    Request { client: ClientId, message: Rc<[u8]> },
    ClientClosed(ClientId),
    Log(LogEvent),
    LogRead { to: ReadFor, read: LogRead },
    Transfer(TransferEvent),
    Checkpoint(CheckpointEvent),
}

/// The incarnation of the directory with which a node has formed the cluster.
pub(super) fn founder(host: Host) -> Incarnation {
    Incarnation(host as u64 + 1)
}

pub(super) fn host_of(node: NodeId) -> Host {
    usize::from(node.get()) - 1
}

/// One run of a node's process.
pub(super) struct Life {
    pub(super) number: LifeNumber,
    pub(super) process: Process,
    /// The protocol version that the node speaks with other replicas.
    pub(super) version: u16,
    /// The nodes to which this one connects. The set may contain this node, too.
    pub(super) peers: NodeSet,
    /// The speed of the disk, and the random part of it, for the small files that an iteration waits for.
    disk: DiskPlan,
    random: Random,
    /// The term and vote that the node has failed to store. They may be on the disk nevertheless.
    promising: Option<HardState>,
    /// The index of the checkpoint that was installed last.
    pub(super) installed: Index,
    began: Moment,
    /// How much too fast the node's clock runs, in parts per million. A slow clock has a negative value.
    drift: i64,
    /// Whether the replica has had a tick, so that the node would notice a jump of its wall clock.
    pub(super) has_read_clock: bool,
    /// The node's last iteration of the event loop lasts until this time.
    pub(super) busy_until: Moment,
    /// Until this time of its own clock, no tick wakes the node.
    pub(super) rests_until: Time,
    pub(super) inbox: VecDeque<Arrived>,
    pub(super) is_iteration_due: bool,
    /// Commands that the log has not taken yet.
    asked: Vec<(Instant, LogCommand)>,
    /// When the log began its present task, such as a write with its sync; `None` if it has none.
    pub(super) step_began: Option<Moment>,
    /// Whether the log thread will wake by itself, because it lacked room or was idle.
    pub(super) log_wakes: bool,
    /// Whether the log has other work to do than the writes it was asked for.
    owes: bool,
    pub(super) checkpoint_goes_on: bool,
    pub(super) applied: Index,
    pub(super) commit: Index,
    pub(super) term: Term,
    pub(super) is_leader: bool,
    /// Bytes of entries that were not committed, or not on the disk of this node, when the node began to
    /// lead.
    pub(super) inherited_bytes: usize,
}

impl Life {
    /// Whether the node runs a release that knows no extensions.
    pub(super) fn is_older(&self) -> bool {
        self.version < STEPS_VERSION
    }

    /// Records the protocol version of a new connection to another node.
    pub(super) fn sends_with(&mut self, to: NodeId, version: u16) {
        match version < POSTSCRIPT_VERSION {
            true => self.process.effects.older.insert(to),
            false => self.process.effects.older.remove(&to),
        };
    }

    /// The first entry of the node's log.
    pub(super) fn log_first(&self) -> Index {
        self.process.log.reader().first()
    }
}

/// The state that a start has found.
pub(super) struct Found {
    pub(super) hard_state: HardState,
    pub(super) applied: Index,
    pub(super) first: Index,
    pub(super) log: Vec<Mark>,
    pub(super) held: Option<(Term, Index)>,
}

/// A node of the cluster, with its disk.
pub(super) struct Machine {
    pub(super) host: Host,
    pub(super) disk: SimDisk,
    pub(super) holdings: Holdings,
    pub(super) clock: WallClock,
    pub(super) times: Times,
    pub(super) lives: LifeNumber,
    pub(super) life: Option<Life>,
    /// The term and vote on the node's disk, and those that the node was storing when its process ended.
    pub(super) hard_state: HardState,
    pub(super) promising: Option<HardState>,
    pub(super) has_formed: bool,
    /// The incarnation of the node's disk.
    pub(super) incarnation: Incarnation,
    /// The last entry that the node's log held before the log was damaged, according to the disk (R8).
    pub(super) held: Option<(Term, Index)>,
    /// Whether the disk was damaged since the node last ran.
    pub(super) has_rotted: bool,
    /// The data that the node has lost; none once the node is whole again.
    pub(super) harm: Option<Harm>,
    /// The other data directories that the node has had.
    pub(super) unused: Vec<Unused>,
    pub(super) paused_until: Moment,
    /// Whether the machine kept its power when its last process ended.
    pub(super) has_power: bool,
    /// The disk does not answer until this time.
    pub(super) stalled_until: Moment,
    pub(super) full_until: Moment,
    /// Whether the disk becomes slow at the log's next write, and then the power fails.
    pub(super) crashes_ahead_of_disk: bool,
    /// Whether the next sync of the log fails.
    pub(super) fails_sync: bool,
    /// Whether a fault may end the node's process.
    pub(super) may_die: bool,
    epoch: Instant,
}

impl Machine {
    pub(super) fn new(host: Host, epoch: Instant) -> Self {
        Self {
            host,
            disk: SimDisk::default(),
            holdings: Holdings::default(),
            clock: WallClock::default(),
            times: Times::default(),
            lives: 0,
            life: None,
            hard_state: HardState::default(),
            promising: None,
            has_formed: false,
            incarnation: founder(host),
            held: None,
            has_rotted: false,
            harm: None,
            unused: Vec::new(),
            paused_until: 0,
            has_power: true,
            stalled_until: 0,
            full_until: 0,
            crashes_ahead_of_disk: false,
            fails_sync: false,
            may_die: false,
            epoch,
        }
    }

    pub(super) fn id(&self) -> NodeId {
        node_id(self.host as u8 + 1)
    }

    /// The node's identity with its present disk.
    pub(super) fn member(&self) -> Member {
        Member { node: self.id(), incarnation: self.incarnation }
    }

    /// The node's replica, if the node runs and has formed the cluster.
    pub(super) fn replica(&self) -> Option<&Replica> {
        self.life.as_ref()?.process.node.replica()
    }

    /// Whether a start has moved the log to the directory `damaged`, because the log was damaged.
    pub(super) fn is_set_aside(&self, found: &Found) -> bool {
        let everything = (found.hard_state.term, Index::MAX);
        self.has_rotted && found.held == Some(everything) && found.log.is_empty()
    }

    /// Starts the node on its disk.
    pub(super) fn start(
        &mut self,
        plan: &Plan,
        now: Moment,
        random: &mut Random,
    ) -> Result<Found, RecoveryError> {
        self.find_room(now);
        if self.host.is_multiple_of(2) {
            self.disk.allow_direct_writes();
        }
        let settings = plan.node(self.host, random);
        let (directory, log) = (plan.directory(self.host), plan.log(random));
        let opened = process::open(&self.disk, &directory, self.incarnation, log, &settings)?;
        let (recovered, reader) = (&opened.state.recovered, &opened.state.reader.verified_copy()?);
        let found = Found {
            hard_state: recovered.hard_state,
            applied: recovered.applied,
            first: reader.first(),
            log: marks_of(reader)?,
            held: recovered.held,
        };
        let process = Process::new(&self.disk, opened, settings, plan.batch_bytes_max);
        self.lives += 1;
        let lacks_vitals = self.lives == 1 && plan.without_vitals == Some(self.host);
        self.life = Some(Life {
            number: self.lives,
            version: plan
                .older
                .filter(|its| its.host == self.host)
                .map_or(if lacks_vitals { VITALS_VERSION - 1 } else { REPLICA_VERSION }, |its| its.version),
            peers: process.node.member_addresses().keys().copied().collect(),
            process,
            disk: plan.disk,
            random: Random::new(random.next()),
            promising: None,
            installed: 0,
            began: now,
            drift: random.below(20_001) as i64 - 10_000,
            has_read_clock: false,
            busy_until: now,
            rests_until: Time::ZERO,
            inbox: VecDeque::new(),
            is_iteration_due: false,
            asked: Vec::new(),
            step_began: None,
            log_wakes: false,
            owes: true,
            checkpoint_goes_on: false,
            applied: found.applied,
            commit: found.applied,
            term: found.hard_state.term,
            is_leader: false,
            inherited_bytes: 0,
        });
        self.may_die = false;
        Ok(found)
    }

    /// Ends the node's process. The write under way is completed in part. If `kept` is given, the machine
    /// loses power, too, and `kept` selects the unsynced changes that survive.
    pub(super) fn end(&mut self, random: &mut Random, kept: Option<Kept>) {
        let Some(mut life) = self.life.take() else { return };
        self.promising = life.promising;
        self.disk.fail(None);
        if life.step_began.is_some() && random.below(2) == 0 {
            self.disk.cut_power_after(random.below(6));
            let _ = life.process.log.step(|| self.epoch);
        }
        let images = self.disk.images();
        self.disk = SimDisk::with(match kept {
            Some(kept) => images.crashed(kept),
            None => images,
        });
        self.fails_sync = false;
    }

    /// Cuts the power of the machine while the node is down.
    pub(super) fn loses_power(&mut self, kept: Kept) {
        if self.life.is_none() {
            self.disk = SimDisk::with(self.disk.images().crashed(kept));
        }
    }

    /// Whether the disk has no room for any file.
    pub(super) fn is_full(&self, now: Moment) -> bool {
        self.full_until > now
    }

    fn find_room(&self, now: Moment) {
        self.disk.fill(match self.is_full(now) {
            false => Room::Any,
            true if self.full_until.is_multiple_of(2) => Room::Names,
            true => Room::None,
        });
    }

    /// Runs an iteration with all waiting events. Returns its effects and their times.
    pub(super) fn iterate(&mut self, now: Moment) -> (Vec<(Moment, Effect)>, Result<(), NodeError>) {
        self.find_room(now);
        let Some(life) = &mut self.life else { return (Vec::new(), Ok(())) };
        life.is_iteration_due = false;
        life.process.effects.wall_clock = self.clock.at(now);
        let time = life.time(now);
        let mut note_time =
            |process: &Process| self.times.note(now, process.node.time(time, &process.effects));
        note_time(&life.process);
        for arrived in std::mem::take(&mut life.inbox) {
            life.has_read_clock |= matches!(arrived, Arrived::Tick) && life.process.node.replica().is_some();
            life.take(time, arrived);
            note_time(&life.process);
        }
        let done = life.process.finish_iteration(time);
        life.rests_until = time + life.process.node.rest(time, &life.process.effects).unwrap_or_default();
        let effects = life.take_effects();
        life.busy_until = now + effects.last().map_or(0, |(waited, _)| *waited);
        (effects, done)
    }

    /// Introduces another node, and returns the effects. None if this node has not noticed yet that the
    /// previous link is gone, does not know the other node as a member, or is called before it has joined.
    pub(super) fn meet(
        &mut self,
        now: Moment,
        peer: &ReplicaIdentity,
        is_called: bool,
    ) -> Option<Vec<(Moment, Effect)>> {
        let must_join = is_called && !self.has_formed && self.incarnation != founder(self.host);
        self.find_room(now);
        let Some(life) = &mut self.life else { return Some(Vec::new()) };
        let meet = if is_called { Process::meet_caller } else { Process::meet };
        match meet(&mut life.process, peer) {
            Ok(()) => Some(life.take_effects()),
            Err(HelloRefusal::NodeTaken { .. } | HelloRefusal::UnknownNode(_)) => None,
            Err(HelloRefusal::OtherSettings(_)) if must_join => None,
            Err(refusal) => panic!("node {} refuses node {}: {refusal}", self.host + 1, peer.node),
        }
    }

    /// Sets whether a client reads its answers.
    pub(super) fn client_reads(&mut self, client: ClientId, reads: bool) {
        let Some(life) = &mut self.life else { return };
        match reads {
            true => life.process.effects.slow.remove(&client),
            false => life.process.effects.slow.insert(client),
        };
    }

    /// Stops the node as a signal does. A leader transfers its leadership first.
    pub(super) fn stop(&mut self, now: Moment) {
        if let Some(life) = &mut self.life {
            let time = life.time(now);
            life.process.node.stop(time);
        }
    }

    /// Lets the power fail when the node next stores its term and vote, or its identity: after `changes`
    /// changes to the disk.
    pub(super) fn tear_next_hard_state(&mut self, changes: u64) {
        if let Some(life) = &mut self.life {
            life.process.effects.torn_after = Some(changes);
            self.may_die = true;
        }
    }

    /// Records a command to the log.
    pub(super) fn ask_log(&mut self, now: Moment, command: LogCommand) {
        let Some(life) = &mut self.life else { return };
        self.holdings.asked(&command);
        life.owes |= matches!(command, LogCommand::DropBefore(_));
        life.asked.push((self.epoch + Duration::from_nanos(now), command));
    }

    /// Begins the log's next task, such as a write with its sync, and returns how long it takes. `None` if
    /// the log already has a task under way, or no work.
    pub(super) fn begin_log_step(
        &mut self,
        now: Moment,
        disk: &DiskPlan,
        random: &mut Random,
    ) -> Option<Moment> {
        let life = self.life.as_mut().filter(|life| life.step_began.is_none())?;
        if !self.holdings.is_at_work() && !life.asked.is_empty() {
            for (at, command) in life.asked.drain(..) {
                life.process.log.push(at, command);
            }
            self.holdings.taken();
        }
        if !self.holdings.is_at_work() && !life.owes || life.log_wakes && life.process.log.is_blocked() {
            return None;
        }
        life.step_began = Some(now);
        let mut delay = disk.delay + random.below(disk.jitter + 1);
        if random.below(1000) < disk.slow_in_1000 {
            delay += random.below(disk.slow_max);
        }
        Some(delay)
    }

    /// Completes the log's present task, and returns its result.
    pub(super) fn end_log_step(&mut self, now: Moment) -> Option<LogEvent> {
        let life = self.life.as_mut()?;
        let began = life.step_began.take()?;
        let epoch = self.epoch;
        let next = Cell::new(began);
        let clock = || epoch + Duration::from_nanos(next.replace(now));
        self.disk.fill(Room::Any); // The simulation decides here whether the log finds a full disk.
        self.disk.fail(None);
        if self.fails_sync {
            self.disk.fail(Some(once(Call::Sync, Failure::Broken, false)));
        } else if self.full_until > now {
            let (call, failure) = match self.full_until % 3 {
                0 => (Call::Create, Failure::Full),
                1 => (Call::Write, Failure::Full),
                _ => (Call::Write, Failure::ShortThenFull),
            };
            self.disk.fail(Some(once(call, failure, failure == Failure::Full)));
        }
        life.owes = false;
        let done = life.process.log.step(clock);
        if self.fails_sync && self.disk.faults_met() > 0 {
            (self.fails_sync, self.may_die) = (false, true);
        }
        self.disk.fail(None);
        match done {
            Ok(event) => {
                if let Some(event) = &event {
                    // The command that waited for room has been executed. The log reports the command's
                    // result when it is called next.
                    life.owes |= matches!(event, LogEvent::Resumed | LogEvent::Dropped { .. });
                    self.holdings.done(event);
                }
                event
            }
            Err(error) => Some(LogEvent::Failed(error)),
        }
    }

    /// The delay after which the log thread wakes by itself. `None` if it has no reason to wake, or if its
    /// waking is already scheduled.
    pub(super) fn log_rests(&mut self) -> Option<Moment> {
        let life = self.life.as_mut().filter(|life| !life.log_wakes && life.step_began.is_none())?;
        let pause = match () {
            () if life.process.log.is_blocked() => 100 * MILLISECOND,
            () if life.process.log.needs_mark() => 10 * MILLISECOND,
            () => return None,
        };
        life.log_wakes = true;
        Some(pause)
    }

    /// Wakes the log thread.
    pub(super) fn wake_log(&mut self) {
        let Some(life) = &mut self.life else { return };
        life.log_wakes = false;
        if life.process.log.is_blocked() {
            life.owes = true;
        } else if !self.holdings.is_at_work() && life.asked.is_empty() && life.process.log.needs_mark() {
            life.process.log.push_mark();
            life.owes = true;
        }
    }

    /// Carries out one of the commands in `transfers`, and returns its result. It picks a random one, because
    /// threads keep no order.
    pub(super) fn work_transfer(
        &mut self,
        now: Moment,
        random: &mut Random,
        committed: impl Fn(Index) -> Option<Mark>,
    ) -> Option<TransferEvent> {
        self.find_room(now);
        let life = self.life.as_mut()?;
        let next = random.below(life.process.effects.transfers.len().max(1) as u64) as usize;
        let command = life.process.effects.transfers.remove(next)?;
        let event = life.process.transfer(command);
        let index = match &event {
            Some(TransferEvent::Installed(installed)) => installed.header.index,
            Some(TransferEvent::Checked(checked)) => checked.header.index,
            _ => return event,
        };
        life.installed = index;
        self.holdings.install(index, committed);
        event
    }

    /// Does the next step of the checkpoint under way, and returns its result.
    pub(super) fn work_checkpoint(&mut self, now: Moment) -> Option<CheckpointEvent> {
        let life = self.life.as_mut().filter(|life| life.process.takes_checkpoint())?;
        self.disk.fill(Room::Any);
        self.disk.fail(None);
        if self.full_until > now {
            let call = if self.full_until.is_multiple_of(2) { Call::Create } else { Call::Write };
            self.disk.fail(Some(once(call, Failure::Full, true)));
        }
        let event = life.process.work_checkpoint();
        self.disk.fail(None);
        event
    }

    /// Whether the node has stopped because its power failed while it stored something. Call this only for a
    /// node that has just stopped.
    pub(super) fn has_lost_power(&self) -> bool {
        self.life.as_ref().is_some_and(|life| life.process.effects.torn_after.is_some())
    }

    /// Whether a checkpoint is under way.
    pub(super) fn takes_checkpoint(&self) -> bool {
        self.life.as_ref().is_some_and(|life| life.process.takes_checkpoint())
    }
}

fn once(call: Call, failure: Failure, for_ever: bool) -> Fault {
    Fault { call, number: 1, failure, for_ever }
}

impl Life {
    /// The time on the node's own clock, which starts with the node.
    pub(super) fn time(&self, now: Moment) -> Time {
        let passed = i128::from(now - self.began) * i128::from(1_000_000 + self.drift) / 1_000_000;
        Duration::from_nanos(passed as u64)
    }

    /// The time between two ticks of the node's own clock.
    pub(super) fn tick_after(&self, tick: Moment) -> Moment {
        tick * 1_000_000 / (1_000_000 + self.drift) as u64 + MICROSECOND
    }

    fn take(&mut self, time: Time, arrived: Arrived) {
        let event = match arrived {
            Arrived::Tick => Event::Tick,
            Arrived::Connected(to) => Event::Connected(to),
            Arrived::Disconnected(to) => Event::Disconnected(node_id(to as u8 + 1)),
            Arrived::Message { from, ref message } => {
                Event::message(from, message).expect("what a node sends can be read")
            }
            Arrived::Request { client, ref message } => {
                Event::Request { client, request: Request::parse(message).expect("a client sent it") }
            }
            Arrived::ClientClosed(client) => Event::ClientClosed(client),
            Arrived::Log(event) => Event::Log(event),
            Arrived::LogRead { to, read } => Event::LogRead { to, read },
            Arrived::Transfer(event) => Event::Transfer(event),
            Arrived::Checkpoint(event) => Event::Checkpoint(event),
        };
        self.process.handle(time, event);
    }

    /// The effects since the last call, each with the time that the node had waited for its disk by then.
    fn take_effects(&mut self) -> Vec<(Moment, Effect)> {
        let DiskPlan { delay, hard_state_sync, .. } = self.disk;
        let mut waited = 0;
        let effects = self.process.effects.take().into_iter().map(|effect| {
            if let Effect::Store { what, is_durable, .. } = &effect {
                // A term and a vote are stored in two copies.
                waited += delay + self.random.below(delay + 1) + 2 * hard_state_sync;
                if let Stored::HardState(hard_state) = what {
                    self.promising = (!is_durable).then_some(*hard_state);
                }
            }
            (waited, effect)
        });
        effects.collect()
    }
}
