//! The event loop of a node: gives it all that has arrived, and carries out its effects.

use std::rc::Rc;

use quorate_protocol::peer::PeerMessage;
use quorate_protocol::{Member, NodeId};

use super::machine::{Life, Machine};
use super::network::Host;
use super::seed::{MILLISECOND, Moment, among, below, count, count_if, micros, now};
use super::tasks::sleep;
use super::{Notice, Scenario, World, with};
use crate::node::{ClientId, Event, LinkState, Request};
use crate::sim::effects::{Effect, Stored};
use crate::sim::process::DATA;
use crate::storage::directory;
use crate::storage::disk::Disk;
use crate::storage::log::LogCommand;

/// Whoever waits for a fault looks again at this interval, as the fault may be ended early.
const LOOK_AGAIN: Moment = 10 * MILLISECOND;

const GATHERINGS: &str = "iterations that wait for more writes";

/// What waits for a node's next iteration.
pub(crate) enum Arrived {
    Event(Event<'static>),
    Message(Member, Rc<[u8]>),
    Request(ClientId, Rc<[u8]>),
    Link(NodeId, Option<LinkState>),
}

/// A new variant of [`Event`] does not compile until it is listed here. Then no campaign passes without it.
macro_rules! counted_events {
    ($($variant:ident),*) => {
        pub(super) const COUNTED: &[&str] = &[GATHERINGS, $(concat!(stringify!($variant), " events")),*];

        fn count_event(event: &Event<'_>) {
            count(match event { $(Event::$variant { .. } => concat!(stringify!($variant), " events")),* });
        }
    };
}

counted_events! {
    Tick, Request, Connected, Disconnected, Accepted, Closed, ClientClosed, Message, Receiving, Log, LogRead, Transfer,
    Checkpoint, FreeSpace
}

impl<Model> Machine<Model> {
    /// The time before which the event loop cannot go on.
    fn busy_until(&self) -> Moment {
        let waits_for_disk = self.life.as_ref().is_some_and(|life| !life.outbox.is_empty());
        if waits_for_disk { Moment::MAX } else { self.paused_until }
    }
}

impl Life {
    fn queue_command(&mut self, command: LogCommand) {
        self.held_commands += 1;
        self.gathering.push(command);
        self.release_gathered();
    }

    fn queue_message(&mut self, to: NodeId, message: Vec<u8>) {
        if self.gathering.is_holding() && !self.gathering.holds(&PeerMessage::parse(&message).unwrap().0) {
            self.gathering.interrupt();
        }
        self.held_messages.push(Effect::Send { to, message });
        self.release_gathered();
    }

    /// Passes entries on to the log and the followers, unless the leader waits for more writes.
    fn release_gathered(&mut self) {
        for command in self.gathering.release(self.time()).into_iter().flatten() {
            self.held_commands -= 1;
            self.threads.submit_to_log(command);
        }
        if !self.gathering.is_holding() {
            self.outbox.extend(self.held_messages.drain(..));
        }
    }
}

/// Waits until the event loop of a node runs.
pub(super) async fn running<S: Scenario>(host: Host) {
    wait_until::<S>(host, Machine::busy_until).await;
}

/// Waits until the process of a node runs, and its disk answers.
pub(super) async fn disk_answering<S: Scenario>(host: Host) {
    wait_until::<S>(host, |machine| machine.paused_until.max(machine.drive.stalled_until)).await;
}

pub(super) async fn wait_until<S: Scenario>(host: Host, end: fn(&Machine<S::Model>) -> Moment) {
    while let left @ 1.. = with(|world: &mut World<S>| end(&world.machines[host])).saturating_sub(now()) {
        sleep(left.min(LOOK_AGAIN)).await;
    }
}

impl<S: Scenario> World<S> {
    pub(crate) fn tell(&mut self, host: Host, event: Event<'static>) {
        self.arrives(host, Arrived::Event(event));
    }

    pub(super) fn arrives(&mut self, host: Host, arrived: Arrived) {
        if let Some(life) = &mut self.machines[host].life {
            life.inbox.push(arrived);
            self.want_iteration(host);
        }
    }

    pub(super) fn want_iteration(&mut self, host: Host) {
        if !std::mem::replace(&mut self.life(host).is_iteration_due, true) {
            self.later(host, 1 + below(self.plan.iteration_delay), Self::iterate);
        }
    }

    pub(super) fn tick(&mut self, host: Host) {
        self.later(host, self.plan.tick - below(self.plan.tick / 20), Self::tick);
        let life = self.life(host);
        // After a pause, the tick comes before or after anything that has arrived meanwhile.
        life.inbox.retain(|arrived| !matches!(arrived, Arrived::Event(Event::Tick)));
        life.inbox.insert(among(life.inbox.len() + 1), Arrived::Event(Event::Tick));
        // The tick of a node that rests waits for its next iteration.
        if life.time() >= life.rests_until || life.inbox.len() > 1 {
            self.want_iteration(host);
        }
    }

    fn iterate(&mut self, host: Host) {
        self.life(host).is_iteration_due = false;
        let machine = &mut self.machines[host];
        if machine.busy_until() > now() {
            return; // The next tick tries again.
        }
        machine.drive.limit(&machine.disk);
        let _span = tracing::info_span!("", at = %machine).entered();
        let life = machine.life.as_mut().expect("the node runs");
        let time = life.time();
        let process = &mut life.process;
        let slow = life.clients.iter().filter(|(_, stream)| stream.unsent() >= self.plan.output_bytes_max);
        process.effects.slow = slow.map(|(client, _)| *client).collect();
        process.effects.wall_clock = machine.clock.shows();
        machine.clock.note_used(process.node.time(time, &process.effects));
        for arrived in life.inbox.drain(..) {
            let event = match arrived {
                Arrived::Event(event) => event,
                Arrived::Message(from, ref message) => Event::message(from, message).unwrap(),
                Arrived::Request(client, ref request) => {
                    Event::Request { client, request: Request::parse(request).unwrap() }
                }
                Arrived::Link(to, state) => {
                    process.node.note_link(to, state);
                    continue;
                }
            };
            count_event(&event);
            life.has_read_clock |= matches!(event, Event::Tick) && process.node.replica().is_some();
            process.handle(time, event);
            machine.clock.note_used(process.node.time(time, &process.effects));
        }
        life.gathering.decide(time, process.node.backlog(life.gathering.released()));
        count_if(life.gathering.is_holding(), GATHERINGS);
        let finished = process.finish_iteration(time);
        life.rests_until = time + process.node.rest(time, &process.effects).unwrap_or_default();
        if process.node.has_more_to_do() {
            self.want_iteration(host);
        }
        self.close_misled_links(host);
        self.carry_out(host);
        if let Some(alarm) = self.life(host).gathering.take_alarm() {
            // The node's clock may be 1 % slow, and each alarm is set only once.
            self.later(host, micros(alarm.saturating_sub(time)) * 102 / 100 + 2, Self::want_iteration);
        }
        match finished {
            Ok(()) => S::notice(self, host, Notice::Iterated),
            Err(error) => self.stopped(host, &error),
        }
    }

    /// Carries out the effects that a node has had since the last call.
    pub(super) fn carry_out(&mut self, host: Host) {
        let effects = self.life(host).process.effects.take();
        S::notice(self, host, Notice::Effects(&effects));
        for effect in effects {
            if let Effect::Store { what: Stored::Identity(identity), is_durable: true, .. } = &effect {
                self.machines[host].has_formed = identity.formed;
            }
            match effect {
                Effect::Send { to, message } => self.life(host).queue_message(to, message),
                Effect::Respond { .. } | Effect::Store { .. } => {
                    self.life(host).outbox.push_back(effect);
                }
                Effect::Log(command) => self.life(host).queue_command(command),
                Effect::ReadLog(request) => self.in_background(host, move |process| {
                    Some(Event::LogRead { to: request.to, read: process.read_log(request) })
                }),
                Effect::MeasureDisk => self.in_background(host, |process| {
                    Some(Event::FreeSpace(process.effects.disk.free_bytes(DATA.as_ref()).ok()))
                }),
                Effect::Checksums(checksums) => self.in_background(host, move |process| {
                    _ = directory::store_checksum(&process.effects.disk, DATA.as_ref(), &checksums);
                    None
                }),
                Effect::Transfer => {
                    let command = self.life(host).process.effects.transfers.pop_front().unwrap();
                    self.in_background(host, |process| process.transfer(command).map(Event::Transfer));
                }
                Effect::CheckpointBegins(_) => self.write_checkpoint(host, 0),
                Effect::CheckpointBlock { block, .. } => self.write_checkpoint(host, block.bytes()),
                Effect::ConnectTo(members) => self.connect_to(host, members),
                Effect::Applied { .. } | Effect::Discard { .. } => {}
            }
        }
        self.life(host).release_gathered();
        self.flush(host);
    }

    /// Sends messages and answers, up to the next file for which the event loop has to wait.
    fn flush(&mut self, host: Host) {
        while let Some(effect) = self.life(host).outbox.pop_front() {
            match effect {
                Effect::Send { to, message } => self.send(host, to, message),
                Effect::Respond { client, message } => self.respond(host, client, &message),
                store => {
                    self.life(host).outbox.push_front(store);
                    return self.wait_for_store(host);
                }
            }
        }
    }

    fn wait_for_store(&mut self, host: Host) {
        let drive = &self.machines[host].drive;
        // A vote has two copies, and other files need a sync of their directory.
        let time = 2 * (drive.write_time(0) + drive.plan.hard_state_sync);
        self.life(host).spawn(async move {
            sleep(time).await;
            disk_answering::<S>(host).await;
            with(|world: &mut Self| {
                world.life(host).outbox.pop_front();
                world.flush(host);
                world.want_iteration(host);
            });
        });
    }
}
