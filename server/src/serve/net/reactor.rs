//! The event loop's reactor: it reports which sockets are ready, and runs the timers.
//!
//! All threads of a process share smol's own reactor. Whenever the event loop has been busy for 50 µs, smol's
//! helper thread takes that reactor over, and every event then passes between two threads. If the loop's
//! iterations take longer than 50 µs, this happens in every iteration. smol also registers a socket for each wait, and
//! a timer for each poll. Here, the loop's own thread polls. A socket is registered once, and edge-triggered
//! events report when it becomes ready. On two cores this gave a tenth more writes, and reduced the median
//! latency of one client by a tenth.
//!
//! Tasks still run on smol's executor. Listening, dialling, HTTP and probes use async-net, and with it
//! smol's reactor, because their latency does not matter. So do signals.
//!
//! Before the loop sleeps, it polls for a while and yields to other threads in between: see [`BusyPoll`].
//! This keeps the core awake. A write passes through about seven threads, and each waits 0.1 ms for the one
//! before it. If the core fell asleep during such a wait, waking it would take another 25 to 55 µs.
//!
//! # Invariants
//!
//! - A socket counts as readable until a receive returns fewer bytes than its buffer can hold. Data that
//!   comes later causes a new event. Linux promises that for streams (epoll(7)), and macOS does the same
//!   (`soreceive` and `tcp_input` in its kernel). The end of the stream causes no further event, so the reactor
//!   remembers it.
//! - Other threads write to the loop's waker only while the loop sleeps.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Events, Interest, Registry, Token};
use smol::LocalExecutor;

use super::busy_poll::BusyPoll;

/// Limit of events taken by one poll.
const EVENTS_MAX: usize = 1024;

/// How long tasks may run before the loop polls again. The executor runs up to 200 tasks between two polls,
/// and with a client that sends much, each may take long. Without this limit, other sockets and all timers
/// could wait for seconds.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(1);

/// The `mio` token of the events with which other threads wake the loop.
const WAKE_TOKEN: Token = Token(usize::MAX);

/// The reactor of one event loop.
pub(crate) struct Reactor {
    poll: RefCell<mio::Poll>,
    registry: Registry,
    alarm: Arc<Alarm>,
    /// The state of each socket, by the number with which `mio` identifies it in events. No number is used
    /// twice, because an event for a closed socket may still arrive.
    sources: RefCell<BTreeMap<usize, Rc<Readiness>>>,
    next_token: Cell<usize>,
    /// The sleeping tasks, by the time at which to wake them.
    sleepers: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next_sleeper: Cell<u64>,
    /// No timer wakes the loop before this time.
    rests_until: Cell<Option<Instant>>,
    busy_poll: BusyPoll,
    /// The time of the last poll.
    looked: Cell<Instant>,
}

/// Wakes the loop from any thread.
struct Alarm {
    waker: mio::Waker,
    is_woken: AtomicBool,
    is_asleep: AtomicBool,
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let is_first = !self.is_woken.swap(true, Ordering::SeqCst);
        if is_first && self.is_asleep.load(Ordering::SeqCst) {
            // An error is ignored: it means that the loop has ended.
            let _ = self.waker.wake();
        }
    }
}

#[derive(Default)]
struct Readiness {
    is_readable: Cell<bool>,
    is_writable: Cell<bool>,
    is_ended: Cell<bool>,
    /// Whether the connection can no longer send.
    is_broken: Cell<bool>,
    reader: RefCell<Option<Waker>>,
    writer: RefCell<Option<Waker>>,
}

impl Readiness {
    fn note(&self, event: &Event) {
        if event.is_read_closed() || event.is_error() {
            self.is_ended.set(true);
        }
        if event.is_readable() || self.is_ended.get() {
            self.is_readable.set(true);
            self.reader.take().into_iter().for_each(Waker::wake);
        }
        if event.is_write_closed() || event.is_error() {
            self.is_broken.set(true);
        }
        if event.is_writable() || self.is_broken.get() {
            self.is_writable.set(true);
            self.writer.take().into_iter().for_each(Waker::wake);
        }
    }
}

impl Reactor {
    /// Creates a reactor that polls for `busy_poll` before it sleeps; see [`BusyPoll`].
    pub(crate) fn new(busy_poll: Duration) -> io::Result<Rc<Self>> {
        let poll = mio::Poll::new()?;
        let registry = poll.registry().try_clone()?;
        let waker = mio::Waker::new(&registry, WAKE_TOKEN)?;
        let alarm = Alarm { waker, is_woken: AtomicBool::new(true), is_asleep: AtomicBool::new(false) };
        Ok(Rc::new(Self {
            poll: RefCell::new(poll),
            registry,
            alarm: Arc::new(alarm),
            sources: RefCell::default(),
            next_token: Cell::new(0),
            sleepers: RefCell::default(),
            next_sleeper: Cell::new(0),
            rests_until: Cell::new(None),
            busy_poll: BusyPoll::new(busy_poll),
            looked: Cell::new(Instant::now()),
        }))
    }

    /// Runs the executor's tasks in this thread until `main` is ready.
    pub(crate) fn block_on<T>(
        &self,
        executor: &LocalExecutor<'_>,
        main: impl Future<Output = T>,
    ) -> io::Result<T> {
        let waker = Waker::from(self.alarm.clone());
        let mut run = pin!(executor.run(main));
        let mut events = Events::with_capacity(EVENTS_MAX);
        loop {
            self.alarm.is_woken.store(false, Ordering::SeqCst);
            if let Poll::Ready(result) = run.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Ok(result);
            }
            // Wait for events and timers, but not if a task was already woken.
            let begin = Instant::now();
            if !self.poll_busily(&mut events, begin)? {
                self.sleep_until_ready(&mut events)?;
            }
            self.busy_poll.note(begin.elapsed());
            self.wake_tasks(&events);
        }
    }

    /// Polls for events without waiting, if the last poll was at least [`POLL_INTERVAL_MAX`] ago. The event loop
    /// calls this after every iteration, so that a long series of iterations does not delay other sockets and timers.
    pub(crate) fn poll_if_due(&self) {
        if self.looked.get().elapsed() < POLL_INTERVAL_MAX {
            return;
        }
        let mut events = Events::with_capacity(EVENTS_MAX);
        // An error is ignored here. If it lasts, `block_on` will return it.
        if self.poll(&mut events, Some(Duration::ZERO)).is_ok() {
            self.wake_tasks(&events);
        }
    }

    fn wake_tasks(&self, events: &Events) {
        for event in events.iter().filter(|event| event.token() != WAKE_TOKEN) {
            let readiness = self.sources.borrow().get(&event.token().0).cloned();
            readiness.iter().for_each(|readiness| readiness.note(event));
        }
        self.wake_sleepers();
        self.looked.set(Instant::now());
    }

    /// Polls for events as long as [`BusyPoll`] allows. Returns whether there are any.
    fn poll_busily(&self, events: &mut Events, begin: Instant) -> io::Result<bool> {
        let patience = self.busy_poll.poll_duration(begin);
        if patience.is_zero() || self.rests_until.get().is_some() && !self.busy_poll.has_traffic() {
            return Ok(false);
        }
        let patience = self.until_next_sleeper().map_or(patience, |left| left.min(patience));
        let mut now = begin;
        loop {
            self.poll(events, Some(Duration::ZERO))?;
            if !events.is_empty() || self.alarm.is_woken.load(Ordering::SeqCst) {
                return Ok(true);
            }
            if now - begin >= patience {
                return Ok(false);
            }
            thread::yield_now(); // The thread that the loop waits for may need this core.
            let yielded = now.elapsed();
            now += yielded;
            if self.busy_poll.is_crowded(now, yielded) {
                return Ok(false);
            }
        }
    }

    fn sleep_until_ready(&self, events: &mut Events) -> io::Result<()> {
        self.alarm.is_asleep.store(true, Ordering::SeqCst);
        let timeout = match self.alarm.is_woken.load(Ordering::SeqCst) {
            true => Some(Duration::ZERO),
            false => self.until_next_sleeper(),
        };
        let polled = self.poll(events, timeout);
        self.alarm.is_asleep.store(false, Ordering::SeqCst);
        polled
    }

    /// Polls for events. If a signal interrupts the poll, there are none.
    fn poll(&self, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        match self.poll.borrow_mut().poll(events, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                events.clear();
                Ok(())
            }
            other => other,
        }
    }

    fn until_next_sleeper(&self) -> Option<Duration> {
        let sleepers = self.sleepers.borrow();
        let ((at, _), _) = sleepers.first_key_value()?;
        let at = self.rests_until.get().map_or(*at, |until| until.max(*at));
        Some(at.saturating_duration_since(Instant::now()))
    }

    fn wake_sleepers(&self) {
        let mut sleepers = self.sleepers.borrow_mut();
        if sleepers.is_empty() {
            return;
        }
        let now = Instant::now();
        while let Some(first) = sleepers.first_entry()
            && first.key().0 <= now
        {
            first.remove().wake();
        }
    }

    /// Keeps timers from waking the loop for `duration`; `None` lets them wake it again. Timers that are due still run
    /// whenever the loop wakes for another reason, so they share its wake-ups.
    pub(crate) fn rest(&self, duration: Option<Duration>) {
        self.rests_until.set(duration.map(|duration| Instant::now() + duration));
    }

    /// Wakes `waker` after `duration`. If the loop is asleep then, the wake-up may be up to a millisecond late.
    pub(crate) fn wake_after(&self, duration: Duration, waker: Waker) {
        self.sleepers.borrow_mut().insert(self.new_sleeper(duration), waker);
    }

    fn new_sleeper(&self, duration: Duration) -> (Instant, u64) {
        (Instant::now() + duration, self.next_sleeper.replace(self.next_sleeper.get() + 1))
    }

    /// Waits for `duration`. If the future is dropped, its timer remains and later wakes the loop for
    /// nothing.
    pub(crate) async fn sleep(&self, duration: Duration) {
        let key = self.new_sleeper(duration);
        poll_fn(|context| {
            if Instant::now() >= key.0 {
                return Poll::Ready(());
            }
            self.sleepers.borrow_mut().insert(key, context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

/// A connected socket that is registered with this thread's reactor.
pub(crate) struct Socket {
    stream: TcpStream,
    token: usize,
    readiness: Rc<Readiness>,
    reactor: Rc<Reactor>,
}

impl Socket {
    /// Registers a socket, which must be non-blocking.
    pub(crate) fn new(reactor: &Rc<Reactor>, stream: std::net::TcpStream) -> io::Result<Self> {
        let mut stream = TcpStream::from_std(stream);
        let token = reactor.next_token.replace(reactor.next_token.get() + 1);
        reactor.registry.register(&mut stream, Token(token), Interest::READABLE | Interest::WRITABLE)?;
        let readiness = Rc::<Readiness>::default();
        reactor.sources.borrow_mut().insert(token, readiness.clone());
        Ok(Self { stream, token, readiness, reactor: reactor.clone() })
    }

    pub(crate) fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.stream.peer_addr()
    }

    pub(crate) fn unacknowledged_for(&self) -> Duration {
        super::tcp_info::unacknowledged_for(&self.stream)
    }

    /// Waits until the socket may have data to receive.
    pub(crate) async fn readable(&self) {
        poll_fn(|context| self.poll(context, &self.readiness.is_readable, &self.readiness.reader)).await;
    }

    /// Waits until the socket may take data.
    pub(crate) async fn writable(&self) {
        poll_fn(|context| self.poll(context, &self.readiness.is_writable, &self.readiness.writer)).await;
    }

    /// Waits until the other side is gone, so that nothing can be sent. Do not use it at the same time as
    /// [`writable`](Self::writable): only one of the two tasks would be woken.
    pub(crate) async fn broken(&self) {
        poll_fn(|context| self.poll(context, &self.readiness.is_broken, &self.readiness.writer)).await;
    }

    fn poll(
        &self,
        context: &Context<'_>,
        is_ready: &Cell<bool>,
        waiting: &RefCell<Option<Waker>>,
    ) -> Poll<()> {
        if is_ready.get() {
            return Poll::Ready(());
        }
        match &mut *waiting.borrow_mut() {
            Some(waker) => waker.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
        Poll::Pending
    }

    /// Receives the available data, up to the buffer's size.
    pub(crate) fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = (&self.stream).read(buffer);
        let is_drained = match &result {
            Ok(received) => *received < buffer.len() && !self.readiness.is_ended.get(),
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        if is_drained {
            self.readiness.is_readable.set(false);
        }
        result
    }

    /// Sends as many bytes as the socket takes.
    pub(crate) fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        let result = (&self.stream).write(bytes);
        if matches!(&result, Err(error) if error.kind() == io::ErrorKind::WouldBlock) {
            self.readiness.is_writable.set(false);
        }
        result
    }

    /// Ends the connection in both directions, and wakes the tasks that wait for it.
    pub(crate) fn shut_down(&self) {
        // An error means that the connection is already closed.
        let _ = self.stream.shutdown(Shutdown::Both);
        // Linux also reports the shutdown, but a busy loop polls late, and the descriptor would stay open until
        // then. macOS reports nothing if the other side has already ended its half.
        let Readiness { is_readable, is_writable, reader, writer, .. } = &*self.readiness;
        for (is_ready, waiting) in [(is_readable, reader), (is_writable, writer)] {
            is_ready.set(true);
            waiting.take().into_iter().for_each(Waker::wake);
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // An error is ignored: the system reports no more events for a closed socket in any case.
        let _ = self.reactor.registry.deregister(&mut self.stream);
        self.reactor.sources.borrow_mut().remove(&self.token);
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::thread;

    use super::*;

    fn pair(reactor: &Rc<Reactor>) -> (TcpStream, Socket) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let other = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        accepted.set_nonblocking(true).unwrap();
        (other, Socket::new(reactor, accepted).unwrap())
    }

    fn block_on<T>(reactor: &Reactor, main: impl Future<Output = T>) -> T {
        reactor.block_on(&LocalExecutor::new(), main).unwrap()
    }

    #[test]
    fn bytes_and_the_end_that_come_together_are_both_seen() {
        let reactor = Reactor::new(Duration::from_millis(1)).unwrap();
        let (mut other, socket) = pair(&reactor);
        other.write_all(b"last words").unwrap();
        drop(other);
        let received = block_on(&reactor, async {
            let mut received = Vec::new();
            let mut buffer = [0; 64];
            loop {
                socket.readable().await;
                match socket.receive(&mut buffer) {
                    Ok(0) => return received,
                    Ok(count) => received.extend_from_slice(&buffer[..count]),
                    Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
                }
            }
        });
        assert_eq!(received, b"last words");
    }

    /// After a receive that does not fill its buffer, the reactor relies on an event for later data.
    #[test]
    fn data_that_comes_after_a_short_receive_makes_a_socket_readable_again() {
        let reactor = Reactor::new(Duration::ZERO).unwrap();
        let (mut other, socket) = pair(&reactor);
        block_on(&reactor, async {
            let mut buffer = [0; 64];
            for word in ["one", "two", "three"] {
                other.write_all(word.as_bytes()).unwrap();
                let received = loop {
                    socket.readable().await;
                    match socket.receive(&mut buffer) {
                        Ok(received) => break received,
                        Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
                    }
                };
                assert_eq!(&buffer[..received], word.as_bytes());
            }
        });
    }

    #[test]
    fn a_full_socket_is_writable_again_when_the_other_side_reads() {
        let reactor = Reactor::new(Duration::from_millis(1)).unwrap();
        let (mut other, socket) = pair(&reactor);
        let total = 32 << 20;
        let reader =
            thread::spawn(move || io::copy(&mut Read::take(&mut other, total), &mut io::sink()).unwrap());
        block_on(&reactor, async {
            let bytes = vec![7; 1 << 20];
            let mut sent = 0;
            while sent < total {
                socket.writable().await;
                let rest = bytes.len().min((total - sent) as usize);
                match socket.send(&bytes[..rest]) {
                    Ok(count) => sent += count as u64,
                    Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
                }
            }
        });
        assert_eq!(reader.join().unwrap(), total);
    }

    #[test]
    fn another_thread_wakes_a_loop_that_sleeps_or_looks() {
        for busy_poll in [Duration::ZERO, Duration::from_secs(60)] {
            let reactor = Reactor::new(busy_poll).unwrap();
            let (sender, receiver) = event_listener_pair();
            let waker = thread::spawn(move || sender.notify(1));
            block_on(&reactor, receiver);
            waker.join().unwrap();
        }
    }

    #[test]
    fn a_loop_whose_tasks_take_long_sees_events_in_between() {
        let reactor = Reactor::new(Duration::ZERO).unwrap();
        let (mut other, socket) = pair(&reactor);
        other.write_all(b"here").unwrap();
        let (rounds, executor) = (Cell::new(0), LocalExecutor::new());
        let _busy = executor.spawn(async {
            loop {
                let begin = Instant::now();
                while begin.elapsed() < POLL_INTERVAL_MAX {} // Simulates a long iteration.
                rounds.set(rounds.get() + 1);
                reactor.poll_if_due();
                futures_lite::future::yield_now().await;
            }
        });
        let reading = executor.spawn(async {
            socket.readable().await;
            rounds.get()
        });
        let rounds = reactor.block_on(&executor, reading).unwrap();
        assert!(rounds < 10, "the executor by itself comes back after 200 only: {rounds}");
    }

    #[test]
    fn a_loop_that_looks_keeps_its_sleepers_times() {
        let reactor = Reactor::new(Duration::from_secs(60)).unwrap();
        block_on(&reactor, reactor.sleep(Duration::from_millis(2)));
        let (mut other, socket) = pair(&reactor);
        let writer = thread::spawn(move || other.write_all(b"late").unwrap());
        block_on(&reactor, socket.readable());
        writer.join().unwrap();
    }

    #[test]
    fn a_timer_does_not_wake_a_loop_that_rests_but_runs_when_an_event_does() {
        let (reactor, hour) = (Reactor::new(Duration::ZERO).unwrap(), Duration::from_secs(3600));
        reactor.wake_after(Duration::ZERO, Waker::noop().clone());
        reactor.rest(Some(hour));
        assert!(reactor.until_next_sleeper() > Some(hour / 2));
        reactor.rest(None);
        assert_eq!(reactor.until_next_sleeper(), Some(Duration::ZERO));
        reactor.rest(Some(hour));
        let (_other, socket) = pair(&reactor);
        block_on(&reactor, socket.writable());
        assert_eq!(reactor.until_next_sleeper(), None);
    }

    fn event_listener_pair() -> (Arc<event_listener::Event>, event_listener::EventListener) {
        let event = Arc::new(event_listener::Event::new());
        let listener = event.listen();
        (event, listener)
    }

    #[test]
    fn sleepers_wake_in_the_order_of_their_times() {
        let reactor = Reactor::new(Duration::from_millis(1)).unwrap();
        let order = RefCell::new(Vec::new());
        let nap = |millis: u64| {
            let (reactor, order) = (&reactor, &order);
            async move {
                reactor.sleep(Duration::from_millis(millis)).await;
                order.borrow_mut().push(millis);
            }
        };
        block_on(&reactor, futures_lite::future::zip(nap(20), nap(2)));
        assert_eq!(*order.borrow(), [2, 20]);
    }
}
