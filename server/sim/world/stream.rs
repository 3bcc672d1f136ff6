//! Connections, as in TCP. Each direction keeps the order of its bytes, and loses none until the connection breaks.
//!
//! A packet that does not get through is repeated after pauses that double. So a connection stays silent for up to as
//! long after a cut as the cut has lasted.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind, Read};
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_client::runtime::Socket;
use quorate_protocol::frame;

use super::network::{Host, Network, RETRANSMISSION_TIMEOUT, network};
use super::seed::{MILLISECOND, Moment, SECOND, below, count, hash, now, one_in, one_of};
use super::tasks::{schedule, sleep};

/// What the kernel usually takes from a sender. It still sends that after the stream was closed.
pub(super) const SEND_BUFFER_BYTES: usize = 256 << 10;

/// Linux repeats the first packet of a connection after this time, and doubles that, too. From 6.5 on, the first
/// few pauses are equal.
const SYN_TIMEOUT: Moment = SECOND;

const RETRANSMISSION_TIMEOUT_MAX: Moment = 120 * SECOND;

pub(super) const COUNTED: [&str; 2] = [REFUSED, TIMED_OUT];
const REFUSED: &str = "refused connections";
const TIMED_OUT: &str = "connections that time out";

type Listener = Rc<dyn Fn(Stream)>;

#[derive(Default)]
pub(super) struct Connections {
    /// The two pipes of a connection differ in the lowest bit of their indexes.
    pipes: Vec<Pipe>,
    /// The pipes that wait for the end of a cut, and since when.
    held: BTreeMap<usize, Moment>,
    /// By machine and port.
    pub(super) listeners: BTreeMap<(Host, u16), Listener>,
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    from: Host,
    to: Host,
    unsent: VecDeque<u8>,
    /// Whether the sender has closed it, and whether that is on its way to the receiver.
    is_closed: bool,
    is_end_sent: bool,
    /// No packet leaves before this time.
    busy_until: Moment,
    is_scheduled: bool,
    /// The time in which the last packet is lost again and again, on a link that is not cut.
    lost: Range<Moment>,
    last_arrival: Moment,
    received: VecDeque<u8>,
    /// Whether nothing more is received.
    has_ended: bool,
    /// Whether the receiver has noticed that the connection is broken.
    is_reset: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn wake_reader(&mut self) {
        self.reader.take().into_iter().for_each(Waker::wake);
    }

    fn wake_writer(&mut self) {
        self.writer.take().into_iter().for_each(Waker::wake);
    }

    fn end(&mut self) {
        self.has_ended = true;
        self.wake_reader();
    }

    fn discard_unsent(&mut self) {
        self.is_closed = true;
        self.unsent = VecDeque::new();
        self.wake_writer();
    }
}

impl Connections {
    /// Breaks a connection. Each end notices that some time later, and may still get what was under way.
    fn reset(&mut self, index: usize) {
        for index in [index, index ^ 1] {
            self.held.remove(&index);
            self.pipes[index].discard_unsent();
            self.pipes[index].is_end_sent = true;
            let noticed = below(one_of(&[1, 5, 100]) * MILLISECOND);
            schedule(noticed, move || {
                network(|network| {
                    let pipe = &mut network.connections.pipes[index];
                    pipe.is_reset = true;
                    pipe.end();
                })
            });
        }
    }
}

impl Network {
    /// Lets the pipes that wait for the end of a cut try again, unless they have to wait for TCP's timer.
    pub(super) fn resume(&self) {
        if !self.plan.cuts_drop {
            for &index in self.connections.held.keys() {
                schedule(0, move || network(|network| network.transmit(index)));
            }
        }
    }

    /// Breaks the connections that one machine has opened to another.
    pub(crate) fn break_connections(&mut self, from: Host, to: Host) {
        for index in (0..self.connections.pipes.len()).step_by(2) {
            let pipe = &self.connections.pipes[index];
            if (pipe.from, pipe.to) == (from, to) && !pipe.is_end_sent {
                self.connections.reset(index);
            }
        }
    }

    /// Others learn that the connections of a machine have ended only when it is switched on again.
    pub(super) fn switch_off(&mut self, host: Host) {
        self.interfaces[host].is_off = true;
        self.connections.pipes.iter_mut().filter(|pipe| pipe.from == host).for_each(Pipe::discard_unsent);
    }

    pub(super) fn switch_on(&mut self, host: Host) {
        self.interfaces[host].is_off = false;
        self.resume();
    }

    /// Sends packets for as long as the link takes them. An empty packet ends the pipe.
    fn transmit(&mut self, index: usize) {
        loop {
            let pipe = &mut self.connections.pipes[index];
            if pipe.is_scheduled || pipe.is_end_sent || pipe.unsent.is_empty() && !pipe.is_closed {
                return;
            }
            if pipe.busy_until > now() {
                pipe.is_scheduled = true;
                return schedule(pipe.busy_until - now(), move || {
                    network(|network| {
                        network.connections.pipes[index].is_scheduled = false;
                        network.transmit(index);
                    });
                });
            }
            let Pipe { from, to, ref unsent, .. } = *pipe;
            let waiting = unsent.len();
            // A connection also stalls if its acknowledgements are dropped.
            if !self.carries(from, to) || self.plan.cuts_drop && !self.carries(to, from) {
                return self.hold(index);
            }
            self.connections.held.remove(&index);
            let repeated = now() + self.retransmission_time(from, to);
            let (bytes, passed) = self.reserve(from, to, waiting);
            let leaves = passed.max(repeated);
            let arrives = leaves + self.latency(from, to);
            let pipe = &mut self.connections.pipes[index];
            let mut packet = vec![0; bytes];
            pipe.unsent.read_exact(&mut packet).unwrap();
            pipe.is_end_sent = packet.is_empty();
            pipe.busy_until = leaves;
            pipe.lost = now()..repeated;
            pipe.last_arrival = pipe.last_arrival.max(arrives);
            pipe.wake_writer();
            schedule(pipe.last_arrival - now(), move || network(|network| network.deliver(index, &packet)));
        }
    }

    fn hold(&mut self, index: usize) {
        let is_new = !self.connections.held.contains_key(&index);
        let since = *self.connections.held.entry(index).or_insert(now());
        if self.plan.cuts_drop {
            // Each pause is as long as all earlier ones and the first together.
            let pause = (now() - since + RETRANSMISSION_TIMEOUT).min(RETRANSMISSION_TIMEOUT_MAX);
            self.connections.pipes[index].busy_until = now() + pause;
            self.transmit(index);
        }
        if !is_new {
            return;
        }
        schedule(self.plan.timeout, move || {
            network(|Network { connections, .. }| {
                if connections.held.get(&index) == Some(&since) {
                    count(TIMED_OUT);
                    connections.reset(index);
                }
            });
        });
    }

    fn deliver(&mut self, index: usize, packet: &[u8]) {
        hash(packet);
        let pipe = &mut self.connections.pipes[index];
        if pipe.has_ended {
            return pipe.discard_unsent();
        }
        pipe.received.extend(packet);
        pipe.has_ended = packet.is_empty();
        pipe.wake_reader();
    }
}

/// One end of a connection: the index of the pipe into which it writes.
pub(super) struct Stream(usize);

impl Stream {
    /// Opens a connection. This does not end while the address is silent.
    pub(super) async fn connect(from: Host, address: SocketAddr) -> io::Result<Self> {
        let mut syn_timeout = SYN_TIMEOUT;
        loop {
            let Some(to) = network(|network| network.addresses.get(&address).copied()) else {
                return Err(ErrorKind::HostUnreachable.into());
            };
            sleep(network(|network| network.latency(from, to) + network.latency(to, from))).await;
            let passes =
                |from, to| network(|network| network.carries(from, to) && !network.loses_packet(from, to));
            if passes(from, to) && passes(to, from) {
                return Self::open(from, to, address.port());
            }
            if network(|network| {
                network.plan.cuts_refuse && network.is_cut(from, to) && network.is_cut(to, from)
            }) {
                return Err(ErrorKind::ConnectionRefused.into());
            }
            let cuts_drop = network(|network| network.plan.cuts_drop);
            sleep(if cuts_drop { syn_timeout } else { RETRANSMISSION_TIMEOUT }).await;
            syn_timeout = (2 * syn_timeout).min(RETRANSMISSION_TIMEOUT_MAX);
        }
    }

    fn open(from: Host, to: Host, port: u16) -> io::Result<Self> {
        let Some(accept) = network(|network| network.connections.listeners.get(&(to, port)).cloned()) else {
            count(REFUSED);
            return Err(ErrorKind::ConnectionRefused.into());
        };
        let index = network(|network| {
            let pipes = &mut network.connections.pipes;
            pipes.extend([(from, to), (to, from)].map(|(from, to)| Pipe { from, to, ..Pipe::default() }));
            pipes.len() - 2
        });
        accept(Self(index + 1));
        Ok(Self(index))
    }

    /// The machine at the other end.
    pub(super) fn remote(&self) -> Host {
        self.outgoing(|pipe| pipe.to)
    }

    /// The number of bytes that wait for the link.
    pub(super) fn unsent(&self) -> usize {
        self.outgoing(|pipe| pipe.unsent.len())
    }

    /// For how long the packets of this end have been lost.
    pub(super) fn unacknowledged_for(&self) -> Duration {
        let held_since = network(|network| network.connections.held.get(&self.0).copied());
        let lost_since = self.outgoing(|pipe| pipe.lost.contains(&now()).then_some(pipe.lost.start));
        Duration::from_micros(held_since.or(lost_since).map_or(0, |since| now() - since))
    }

    /// Sends a frame, however much is waiting.
    pub(super) fn send(&self, body: &[u8]) {
        self.push(&[&(body.len() as u32).to_le_bytes(), &crc32c::crc32c(body).to_le_bytes(), body]);
    }

    /// Waits for more bytes, and returns the bodies of the frames that are whole by then; none at the end.
    pub(super) async fn receive(&self) -> Option<Vec<Rc<[u8]>>> {
        let before = self.unread();
        let poll = |pipe: &mut Pipe, cx: &mut Context<'_>| {
            let mut bodies = Vec::new();
            while let Some(frame) = frame::decode(pipe.received.make_contiguous(), usize::MAX).unwrap() {
                let bytes = frame.bytes;
                bodies.push(frame.body.into());
                pipe.received.drain(..bytes);
            }
            if !bodies.is_empty() || pipe.received.len() > before {
                return Poll::Ready(Some(bodies));
            }
            pipe.reader = Some(cx.waker().clone());
            if pipe.has_ended { Poll::Ready(None) } else { Poll::Pending }
        };
        poll_fn(|cx| self.incoming(|pipe| poll(pipe, cx))).await
    }

    /// Receives a frame of a handshake, whose sender waits for an answer.
    pub(super) async fn receive_one(&self) -> Option<Rc<[u8]>> {
        loop {
            if let Some(body) = self.receive().await?.pop() {
                return Some(body);
            }
        }
    }

    pub(super) fn unread(&self) -> usize {
        self.incoming(|pipe| pipe.received.len())
    }

    /// Lets nothing leave this end for a while.
    pub(super) fn stall(&self, time: Moment) {
        self.outgoing(|pipe| pipe.busy_until = pipe.busy_until.max(now() + time));
    }

    pub(super) fn reset(&self) {
        network(|network| network.connections.reset(self.0));
    }

    pub(super) fn close(&self) {
        self.incoming(|pipe| {
            pipe.received = VecDeque::new();
            pipe.end();
        });
        self.outgoing(|pipe| pipe.unsent.truncate(SEND_BUFFER_BYTES));
        _ = self.shutdown_write();
    }

    fn room(&self) -> usize {
        network(|network| network.plan.send_buffer_bytes) - self.unsent()
    }

    fn push(&self, parts: &[&[u8]]) {
        network(|network| {
            let pipe = &mut network.connections.pipes[self.0];
            if !pipe.is_closed {
                parts.iter().for_each(|part| pipe.unsent.extend(*part));
            }
            network.transmit(self.0);
        });
    }

    fn outgoing<T>(&self, act: impl FnOnce(&mut Pipe) -> T) -> T {
        network(|network| act(&mut network.connections.pipes[self.0]))
    }

    fn incoming<T>(&self, act: impl FnOnce(&mut Pipe) -> T) -> T {
        network(|network| act(&mut network.connections.pipes[self.0 ^ 1]))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.close();
    }
}

impl Socket for Stream {
    fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.incoming(|pipe| {
            if pipe.received.is_empty() && !pipe.has_ended {
                return Err(ErrorKind::WouldBlock.into());
            }
            if pipe.received.is_empty() && pipe.is_reset {
                return Err(ErrorKind::ConnectionReset.into());
            }
            pipe.received.make_contiguous();
            pipe.received.read(buffer)
        })
    }

    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        // A writer may learn of the end before the reader does.
        if self.outgoing(|pipe| pipe.is_closed) && one_in(2) {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let taken = bytes.len().min(self.room());
        self.push(&[&bytes[..taken]]);
        if taken == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(taken) }
    }

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.incoming(|pipe| {
            if !pipe.received.is_empty() || pipe.has_ended {
                return Poll::Ready(Ok(()));
            }
            pipe.reader = Some(cx.waker().clone());
            Poll::Pending
        })
    }

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.room() > 0 {
            return Poll::Ready(Ok(()));
        }
        self.outgoing(|pipe| pipe.writer = Some(cx.waker().clone()));
        Poll::Pending
    }

    fn shutdown_write(&self) -> io::Result<()> {
        self.outgoing(|pipe| pipe.is_closed = true);
        self.push(&[]);
        Ok(())
    }
}
