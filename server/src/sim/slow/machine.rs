//! A node with default settings, on a disk whose syncs take time.

use std::collections::VecDeque;

use quorate_protocol::{Durability, Incarnation, Leadership, Member, REPLICA_VERSION};

use super::conditions::Condition;
use super::load::Load;
use super::network::{Arrival, Network};
use super::plan::Plan;
use crate::directory::DirectorySettings;
use crate::disk::simulated::{Call, Failure, Fault, SimDisk};
use crate::log::{LogCommand, LogEvent, LogSettings};
use crate::node::{Event, LinkState, NodeError, NodeSettings, Request};
use crate::replica::Time;
use crate::sim::effects::Effect;
use crate::sim::node::node_id;
use crate::sim::process::{self, Process};
use crate::sim::world::nodes::Host;
use crate::sim::world::seed::{MILLISECOND, Moment, any, below, instant, now, wall_clock};

/// Production ticks more often, which would make the runs expensive.
const TICK: Moment = 25 * MILLISECOND;

pub(super) struct Machine {
    host: Host,
    pub(super) process: Process,
    pub(super) requests: Vec<Vec<u8>>,
    events: Vec<Event<'static>>,
    next_tick: Moment,
    /// Until then, the event loop waits for the disk, and so do the remaining `effects` of its turn.
    pub(super) blocked_until: Moment,
    effects: VecDeque<Effect>,
    /// When the log's present sync began and ends. The commands that are `asked` meanwhile share the next.
    sync: Option<(Moment, Moment)>,
    asked: Vec<(Moment, LogCommand)>,
}

pub(super) fn member(host: Host) -> Member {
    Member { node: node_id(host as u8 + 1), incarnation: Incarnation(host as u64 + 1) }
}

impl Machine {
    /// Starts all nodes, and connects them.
    pub(super) fn all(plan: &Plan) -> Vec<Self> {
        let mut all: Vec<_> = (0..plan.m).map(|host| Self::start(plan, host)).collect();
        for (from, to) in (0..plan.m).flat_map(|from| (0..plan.m).map(move |to| (from, to))) {
            let Ok([caller, called]) = all.get_disjoint_mut([from, to]) else { continue };
            called.process.meet_caller(&caller.process.node.introduction()).unwrap();
            caller.process.meet(&called.process.node.introduction()).unwrap();
            let Member { node, incarnation } = member(to);
            caller.process.node.note_version(node, REPLICA_VERSION);
            caller.process.handle(Time::ZERO, Event::Connected(member(to)));
            caller.process.node.note_link(node, Some(LinkState::Up { address: String::new(), incarnation }));
            called.events.push(Event::Accepted(member(from)));
        }
        all
    }

    fn start(plan: &Plan, host: Host) -> Self {
        let (disk, Member { node, incarnation }) = (SimDisk::default(), member(host));
        let directory = DirectorySettings {
            cluster: "sim".into(),
            node,
            quorums: plan.quorums(),
            leadership: Leadership::Elected,
            durability: Durability::Fsync,
        };
        let nodes = (0..plan.m).map(|its| member(its).node).collect();
        let settings = NodeSettings { election_seed: any(), ..NodeSettings::new(nodes) };
        let log = LogSettings { segment_bytes: 256 << 10, salt_seed: Some(any()), ..LogSettings::default() };
        let opened = process::open(&disk, &directory, incarnation, log, &settings).unwrap();
        let process = Process::new(&disk, opened, settings, usize::MAX);
        let (requests, events, blocked_until, effects, sync, asked) = Default::default();
        Self { host, process, requests, events, next_tick: below(TICK), blocked_until, effects, sync, asked }
    }

    pub(super) fn step(&mut self, condition: &Condition, network: &mut Network, load: &mut Load) {
        if self.blocked_until <= now() && self.effects.is_empty() {
            self.maybe_iterate(network);
        }
        while self.blocked_until <= now()
            && let Some(effect) = self.effects.pop_front()
        {
            match effect {
                Effect::Send { to, message } => network.send(self.host, usize::from(to.get()) - 1, message),
                Effect::Respond { message, .. } => load.hear(self.host, &message),
                Effect::Log(command) => self.asked.push((now(), command)),
                Effect::ReadLog(its) => {
                    self.events.push(Event::LogRead { to: its.to, read: self.process.read_log(its) })
                }
                Effect::Store { .. } if condition.is_hung => self.blocked_until = Moment::MAX,
                Effect::Store { .. } => self.blocked_until = now() + 2 * condition.sync,
                _ => {}
            }
        }
        if !condition.is_hung {
            self.work_log(condition);
        }
    }

    fn maybe_iterate(&mut self, network: &mut Network) {
        if now() >= self.next_tick {
            self.next_tick = now() + TICK - (now() - self.next_tick) % TICK;
            self.events.push(Event::Tick);
        }
        let (process, first) = (&mut self.process, network.receive(self.host));
        if first.is_none()
            && self.events.is_empty()
            && self.requests.is_empty()
            && !process.node.has_more_to_do()
        {
            return;
        }
        let time = Time::from_micros(now());
        let _span = tracing::info_span!("node", id = self.host + 1, ?time).entered();
        process.effects.wall_clock = wall_clock(0);
        for (from, arrival) in std::iter::successors(first, |_| network.receive(self.host)) {
            let event = match &arrival {
                Arrival::Frame(bytes) => Event::message(member(from), bytes).unwrap(),
                Arrival::Part(began) => {
                    Event::Receiving { from: member(from).node, began: Time::from_micros(*began) }
                }
            };
            process.handle(time, event);
        }
        self.events.drain(..).for_each(|event| process.handle(time, event));
        for bytes in self.requests.drain(..) {
            process.handle(time, Event::Request { client: 1, request: Request::parse(&bytes).unwrap() });
        }
        match process.finish_iteration(time) {
            Err(NodeError::DiskTimeout(_)) => self.blocked_until = Moment::MAX,
            other => other.unwrap(),
        }
        self.effects.extend(process.effects.recorded.drain(..));
    }

    fn work_log(&mut self, condition: &Condition) {
        let Process { log, effects, .. } = &mut self.process;
        if let Some((began, _)) = self.sync.take_if(|(_, ends)| *ends <= now()) {
            let full = Fault { call: Call::Write, number: 1, failure: Failure::Full, for_ever: true };
            effects.disk.fail(condition.is_full.then_some(full));
            while let Some(mut event) = log.step(|| instant(now())).unwrap() {
                if let LogEvent::Durable(durable) = &mut event {
                    durable.sync = Time::from_micros(now() - began);
                }
                self.events.push(Event::Log(event));
            }
            effects.disk.fail(None);
        }
        if self.sync.is_none() && !self.asked.is_empty() {
            self.asked.drain(..).for_each(|(at, command)| log.push(instant(at), command));
            self.sync = Some((now(), now() + condition.sync * (90 + below(21)) / 100));
        }
    }
}
