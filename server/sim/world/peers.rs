//! The connections between nodes, as in `event_loop/peers.rs`. Each node dials the other members until it is
//! connected, and sends only on these connections.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;
use quorate_protocol::handshake::{HelloRefusal, ReplicaIdentity};
use quorate_protocol::peer::PeerMessage;
use quorate_protocol::{Member, NodeId, NodeSet, parse};
use serde::{Deserialize, Serialize};

use super::event_loop::{Arrived, running};
use super::machine::replica_address;
use super::network::{Host, network};
use super::seed::{MILLISECOND, below, count, count_if, micros, now, one_of};
use super::stream::Stream;
use super::tasks::{Task, sleep, spawn, within};
use super::text::shown_peer_message;
use super::{Notice, Scenario, World, with};
use crate::node::{Event, LinkFault, LinkState};
use crate::serve::net::HELLO_TIMEOUT;
use crate::serve::net::redial::{Clock, MayGreet, Pauses, connect, replacement};
use crate::sim::effects::encoded;
use crate::sim::process::Process;

pub(super) const COUNTED: [&str; 5] = [COPIES, REORDERINGS, STRAY_HELLOS, THIN_CHECKPOINTS, STUCK_LINKS];
pub(crate) const STUCK_LINKS: &str = "silent connections that a node replaces";
const COPIES: &str = "late copies of messages";
const REORDERINGS: &str = "messages that overtake others";
const STRAY_HELLOS: &str = "hellos at another node than the wanted one";
const THIN_CHECKPOINTS: &str = "chunks of checkpoints over a thin link";
pub(crate) const LONG_THIN_CHECKPOINTS: &str = "later chunks of checkpoints over a thin link";

#[derive(Default)]
pub(super) struct Peers {
    /// The tasks that keep the node connected.
    dialers: BTreeMap<NodeId, Task>,
    outgoing: BTreeMap<NodeId, Rc<Stream>>,
    accepted: BTreeMap<NodeId, Rc<Stream>>,
    has_accepted: event_listener::Event,
}

/// What each side of a handshake says.
#[derive(Serialize, Deserialize)]
struct Greeting {
    identity: ReplicaIdentity,
    address: String,
    /// The node for which it is meant.
    wanted: NodeId,
}

impl Greeting {
    fn member(&self) -> Member {
        Member { node: self.identity.node, incarnation: self.identity.incarnation }
    }
}

type Meet = fn(&mut Process, &ReplicaIdentity, &str) -> Result<(), HelloRefusal>;

pub(crate) struct SimulatedClock;

impl Clock for SimulatedClock {
    async fn sleep(&self, duration: Duration) {
        sleep(micros(duration)).await;
    }
}

async fn keep_link<S: Scenario>(host: Host, to: NodeId, address: SocketAddr) {
    let down = |fault| {
        let state = LinkState::Down {
            address: address.to_string(),
            fault,
            why: format!("{fault:?}"),
            split_brain: None,
        };
        with(|world: &mut World<S>| world.arrives(host, Arrived::Link(to, Some(state))));
    };
    let since = |moment| Duration::from_micros(now() - moment);
    let dial = async |may_greet: MayGreet<'_>| {
        let dialed = within(micros(HELLO_TIMEOUT), dial::<S>(host, to, address, may_greet)).await;
        dialed.unwrap_or(Err(LinkFault::NotReached))
    };
    let mut pauses = Pauses::new();
    loop {
        let has_accepted = with(|world: &mut World<S>| world.life(host).peers.has_accepted.listen());
        let dialled_at = now();
        match dial(&|_| true).await {
            Ok(mut stream) => {
                let connected_at = now();
                loop {
                    let dial = async |may_greet: MayGreet<'_>| dial(may_greet).await.ok();
                    let replaced =
                        replacement(&SimulatedClock, address, || stream.unacknowledged_for(), dial);
                    let ended = async { stream.receive().await.and(None) };
                    let Some(next) = future::or(async { Some(replaced.await) }, ended).await else { break };
                    count(STUCK_LINKS);
                    stream = next;
                }
                with(|world: &mut World<S>| world.hang_up(host, to));
                down(LinkFault::NotReached);
                sleep(micros(pauses.after_loss(since(connected_at)))).await;
            }
            Err(fault) => {
                down(fault);
                let pause = pauses.after_failure(since(dialled_at));
                sleep(micros(pause.required)).await;
                within(micros(pause.optional), has_accepted).await;
            }
        }
    }
}

/// Opens a connection, which takes the place of the earlier one.
async fn dial<S: Scenario>(
    host: Host,
    to: NodeId,
    address: SocketAddr,
    may_greet: MayGreet<'_>,
) -> Result<Rc<Stream>, LinkFault> {
    let connected = connect(&SimulatedClock, async || Stream::connect(host, address).await).await;
    let stream = connected.map_err(|error| match error.kind() {
        ErrorKind::ConnectionRefused => LinkFault::NotListening,
        _ => LinkFault::NotReached,
    })?;
    running::<S>(host).await;
    if !may_greet(address) {
        return Err(LinkFault::NotReached);
    }
    stream.send(&encoded(&with(|world: &mut World<S>| world.greeting(host, to))));
    let reply = stream.receive_one().await.ok_or(LinkFault::NotReached)?;
    let welcome = match parse::<Result<Greeting, HelloRefusal>>(&reply).unwrap() {
        Ok(welcome) if welcome.identity.node == to => welcome,
        Ok(_) => return Err(LinkFault::NotReached),
        Err(HelloRefusal::UnknownNode(_) | HelloRefusal::NodeTaken { .. }) => {
            return Err(LinkFault::NotMember);
        }
        Err(_) => return Err(LinkFault::Refused),
    };
    running::<S>(host).await;
    with(|world: &mut World<S>| {
        let met = world.meet(host, &welcome, |process, peer, _| process.meet(peer));
        world.carry_out(host);
        met.map_err(|_| LinkFault::Refused)?;
        let stream = Rc::new(stream);
        world.hang_up(host, to);
        world.life(host).peers.outgoing.insert(to, stream.clone());
        world.node_note(host, || format!("has connected to {to}"));
        world.tell(host, Event::Connected(welcome.member()));
        let up = LinkState::Up { address: address.to_string(), incarnation: welcome.identity.incarnation };
        world.arrives(host, Arrived::Link(to, Some(up)));
        Ok(stream)
    })
}

/// Receives the messages on a connection that another node has opened.
pub(super) async fn serve<S: Scenario>(host: Host, stream: Rc<Stream>) {
    let Some(hello) = stream.receive_one().await else { return };
    running::<S>(host).await;
    let Some(from) = with(|world: &mut World<S>| world.accept(host, &parse(&hello).unwrap(), &stream)) else {
        return;
    };
    let mut frame_began = None;
    while let Some(messages) = stream.receive().await {
        with(|world: &mut World<S>| {
            for message in messages {
                frame_began = None;
                world.deliver(from, host, message);
            }
            if stream.unread() > 0 {
                let began = *frame_began.get_or_insert(world.life(host).time());
                world.tell(host, Event::Receiving { from: from.node, began });
            }
        });
    }
    with(|world: &mut World<S>| {
        let accepted = &mut world.life(host).peers.accepted;
        if accepted.get(&from.node).is_some_and(|newest| Rc::ptr_eq(newest, &stream)) {
            accepted.remove(&from.node);
            world.tell(host, Event::Closed(from.node));
        }
    });
}

impl<S: Scenario> World<S> {
    fn greeting(&mut self, host: Host, wanted: NodeId) -> Greeting {
        let life = self.life(host);
        let identity = life.process.node.introduction();
        let address = life.process.node.member_addresses().get(&identity.node).cloned().unwrap_or_default();
        Greeting { identity, address, wanted }
    }

    /// Introduces another node.
    fn meet(&mut self, host: Host, peer: &Greeting, meet: Meet) -> Result<(), HelloRefusal> {
        self.machines[host].drive.limit(&self.machines[host].disk);
        self.want_iteration(host);
        let life = self.life(host);
        meet(&mut life.process, &peer.identity, &peer.address)
            .inspect_err(|refusal| S::notice(self, host, Notice::Refuses(refusal)))
    }

    /// Answers a hello. Returns its sender if the connection is accepted.
    fn accept(&mut self, host: Host, hello: &Greeting, stream: &Rc<Stream>) -> Option<Member> {
        let (from, id) = (hello.member(), self.machines[host].id);
        count_if(hello.wanted != id, STRAY_HELLOS);
        let is_wanted = from.node != id && self.life(host).process.node.is_wanted(hello.wanted);
        let met = is_wanted.then(|| self.meet(host, hello, Process::meet_caller)).transpose();
        stream.send(&encoded(&met.as_ref().map(|_| self.greeting(host, from.node))));
        let is_accepted = matches!(met, Ok(Some(_)));
        if is_accepted {
            let life = self.life(host);
            life.process.node.note_address(from.node, &hello.address, &mut life.process.effects);
            life.peers.has_accepted.notify(usize::MAX);
            if let Some(earlier) = life.peers.accepted.insert(from.node, stream.clone()) {
                assert_eq!(hello.wanted, id, "a hello for another node ends a link"); // R26
                earlier.close();
            }
            if life.process.node.is_linked_to_other_incarnation(from) {
                self.hang_up(host, from.node);
            }
            self.tell(host, Event::Accepted(from));
        }
        self.carry_out(host);
        is_accepted.then_some(from)
    }

    /// Lets a node connect to exactly these members.
    pub(super) fn connect_to(&mut self, host: Host, members: NodeSet) {
        let before: NodeSet = self.life(host).peers.dialers.keys().copied().collect();
        for former in before.iter().filter(|node| !members.contains(*node)) {
            self.life(host).peers.dialers.remove(&former);
            self.shut_out(host, former);
            self.arrives(host, Arrived::Link(former, None));
        }
        let (cluster, id) = (self.machines[host].cluster, self.machines[host].id);
        for new in members.iter().filter(|node| *node != id && !before.contains(*node)) {
            let dialer = spawn(keep_link::<S>(host, new, replica_address(cluster, new)));
            self.life(host).peers.dialers.insert(new, dialer);
        }
    }

    /// Closes the connections that lead to a former disk.
    pub(super) fn close_misled_links(&mut self, host: Host) {
        for node in self.life(host).process.node.misled_links() {
            self.hang_up(host, node);
        }
    }

    fn shut_out(&mut self, host: Host, node: NodeId) {
        self.life(host).peers.accepted.get(&node).into_iter().for_each(|stream| stream.close());
        self.hang_up(host, node);
    }

    fn hang_up(&mut self, host: Host, to: NodeId) {
        if let Some(stream) = self.life(host).peers.outgoing.remove(&to) {
            stream.close();
            self.node_note(host, || format!("has lost its connection to {to}"));
            self.tell(host, Event::Disconnected(to));
        }
    }

    pub(super) fn send(&mut self, host: Host, to: NodeId, message: Vec<u8>) {
        let Some(stream) = self.life(host).peers.outgoing.get(&to).cloned() else { return };
        self.node_note(host, || format!("→ {to} {}", shown_peer_message(&message)));
        let (from, to) = (self.machines[host].member(), stream.remote());
        if network(|network| network.bottleneck(host, to)).is_some() {
            if let Ok((PeerMessage::CheckpointChunk(chunk), _)) = PeerMessage::parse(&message) {
                count_if(!chunk.bytes.is_empty(), THIN_CHECKPOINTS);
                count_if(!chunk.bytes.is_empty() && chunk.offset > 0, LONG_THIN_CHECKPOINTS);
            }
        } else if self.is_faulty && network(|network| network.carries(host, to)) {
            let latency = || network(|network| network.latency(host, to));
            if below(1000) < self.plan.network.copied_in_1000 {
                count(COPIES);
                let copy = message[..].into();
                let delay = latency() + below(one_of(&[20, 20, 20, 3000]) * MILLISECOND);
                // After the faults, a copy would let a leader hear a node that is gone.
                self.during_faults(delay, move |world| world.deliver(from, to, copy));
            }
            if below(1000) < self.plan.network.overtaking_in_1000 {
                count(REORDERINGS);
                return self.later(to, latency(), move |world, to| world.deliver(from, to, message.into()));
            }
        }
        stream.send(&message);
    }

    /// Lets a message arrive at a node, with or without a connection.
    pub(crate) fn deliver(&mut self, from: Member, to: Host, mut message: Rc<[u8]>) {
        if self.machines[to].life.is_some() {
            self.node_note(to, || format!("← {} {}", from.node, shown_peer_message(&message)));
            S::notice(self, to, Notice::Message(from, &mut message));
            self.arrives(to, Arrived::Message(from, message));
        }
    }
}
