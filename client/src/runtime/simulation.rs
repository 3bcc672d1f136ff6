//! Virtual time and connections in memory, for the client's unit tests and for its suite.
//!
//! All tasks run on the test's thread, and only inside [`Simulation::run`]. The clock advances only when all of them
//! wait, so a pause of the machine changes nothing.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant, SystemTime};

use smol::future::{block_on, poll_fn};
use smol::{LocalExecutor, Task};

use super::{Boxed, Runtime, Socket, replace};

/// The most virtual time that one [`Simulation::run`] may take.
const RUN_TIME_MAX: Duration = Duration::from_secs(20);

/// The most unread bytes in one direction of a connection.
const BUFFER_BYTES: usize = 1 << 20;

type Listener = Box<dyn Fn(Endpoint)>;

pub(crate) struct Simulation {
    start: Instant,
    now: Cell<Instant>,
    timers: RefCell<BTreeMap<Instant, Vec<Waker>>>,
    random: RefCell<fastrand::Rng>,
    executor: LocalExecutor<'static>,
    tasks: RefCell<Vec<Task<()>>>,
    listeners: RefCell<BTreeMap<SocketAddr, Listener>>,
}

impl Simulation {
    /// Replaces the runtime for the rest of this test, which has a thread of its own.
    pub(crate) fn start() -> &'static Self {
        let start = Instant::now();
        let simulation = Box::leak(Box::new(Self {
            start,
            now: start.into(),
            timers: RefCell::default(),
            random: fastrand::Rng::with_seed(0).into(),
            executor: LocalExecutor::new(),
            tasks: RefCell::default(),
            listeners: RefCell::default(),
        }));
        replace(Some(simulation));
        simulation
    }

    /// Runs `serve` for each connection to the returned address. Ports count from 1. Other addresses refuse.
    pub(crate) fn listen(&'static self, serve: impl AsyncFn(Endpoint) + 'static) -> SocketAddr {
        let serve = &*Box::leak(Box::new(serve));
        let mut listeners = self.listeners.borrow_mut();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, listeners.len() as u16 + 1));
        listeners.insert(address, Box::new(move |endpoint| self.spawn_local(serve(endpoint))));
        address
    }

    /// Runs all tasks until `work` has its result.
    #[track_caller]
    pub(crate) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let end = self.now() + RUN_TIME_MAX;
        let foreground = LocalExecutor::new();
        let work = foreground.spawn(work);
        while !work.is_finished() {
            if !foreground.try_tick() && !self.tick() {
                let next = self.timers.borrow_mut().pop_first();
                let (at, wakers) = next.filter(|(at, _)| *at <= end).expect("the work ends in time");
                self.now.set(at);
                wakers.into_iter().for_each(Waker::wake);
            }
        }
        block_on(work)
    }

    /// Polls one background task, and passes its panic on. Returns false if all wait.
    fn tick(&self) -> bool {
        let has_polled = self.executor.try_tick();
        self.tasks.borrow_mut().extract_if(.., |task| task.is_finished()).for_each(block_on);
        has_polled
    }

    fn spawn_local(&self, task: impl Future<Output = ()> + 'static) {
        self.tasks.borrow_mut().push(self.executor.spawn(task));
    }
}

impl Runtime for Simulation {
    fn now(&self) -> Instant {
        self.now.get()
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + (self.now() - self.start)
    }

    fn random(&self) -> u64 {
        self.random.borrow_mut().u64(..)
    }

    fn wake_at(&self, at: Instant, waker: Waker) {
        self.timers.borrow_mut().entry(at).or_default().push(waker);
    }

    fn spawn(&self, task: Boxed<()>) {
        self.spawn_local(task);
    }

    fn connect(&self, address: SocketAddr) -> Boxed<io::Result<Box<dyn Socket>>> {
        let socket = self.listeners.borrow().get(&address).map(|accept| {
            let client = Endpoint { input: Arc::default(), output: Arc::default() };
            accept(Endpoint { input: client.output.clone(), output: client.input.clone() });
            Box::new(client) as Box<dyn Socket>
        });
        Box::pin(async { socket.ok_or(ErrorKind::ConnectionRefused.into()) })
    }
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    bytes: VecDeque<u8>,
    is_closed: bool,
    wakers: Vec<Waker>,
}

impl Pipe {
    fn blocks_reader(&self) -> bool {
        self.bytes.is_empty() && !self.is_closed
    }

    fn blocks_writer(&self) -> bool {
        self.bytes.len() == BUFFER_BYTES
    }

    fn poll(&mut self, blocks: fn(&Self) -> bool, cx: &Context<'_>) -> Poll<io::Result<()>> {
        if blocks(self) {
            self.wakers.push(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    /// Wakes the tasks that wait for a change, unless the change would block.
    fn begin_change(&mut self, blocks: fn(&Self) -> bool) -> io::Result<&mut Self> {
        if blocks(self) {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.wakers.drain(..).for_each(Waker::wake);
        Ok(self)
    }
}

/// One end of a connection.
pub(crate) struct Endpoint {
    input: Arc<Mutex<Pipe>>,
    output: Arc<Mutex<Pipe>>,
}

impl Endpoint {
    /// Waits for this many bytes; none if the other end closes first.
    pub(crate) async fn receive(&self, length: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while filled < length {
            poll_fn(|cx| self.poll_readable(cx)).await.ok()?;
            filled += self.read(&mut bytes[filled..]).ok().filter(|read| *read > 0)?;
        }
        Some(bytes)
    }

    pub(crate) fn send(&self, message: &impl serde::Serialize) {
        let mut bytes = Vec::new();
        quorate_protocol::frame::encode(message, &mut bytes);
        assert_eq!(self.write(&bytes).unwrap(), bytes.len());
    }
}

impl Socket for Endpoint {
    fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.input.lock().unwrap().begin_change(Pipe::blocks_reader)?.bytes.read(buffer)
    }

    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut pipe = self.output.lock().unwrap();
        let taken = bytes.len().min(BUFFER_BYTES - pipe.bytes.len());
        pipe.begin_change(Pipe::blocks_writer)?.bytes.extend(&bytes[..taken]);
        Ok(taken)
    }

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.input.lock().unwrap().poll(Pipe::blocks_reader, cx)
    }

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.output.lock().unwrap().poll(Pipe::blocks_writer, cx)
    }

    fn shutdown_write(&self) -> io::Result<()> {
        self.output.lock().unwrap().begin_change(|_| false)?.is_closed = true;
        Ok(())
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        _ = self.shutdown_write();
    }
}
