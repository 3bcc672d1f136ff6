//! One direction of one connection: a queue of bytes with their times of arrival.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Instant;

use event_listener::Event;
use smol::Async;

use super::direction::{CHUNK_BYTES_MAX, Direction};

/// Highest number of bytes that wait in one direction of a connection. Beyond that the proxy stops reading.
pub const WAITING_BYTES_MAX: usize = 4 << 20;

/// The bytes that are on their way from one socket to another. One future reads them from the first socket,
/// and another writes them to the second. Both futures belong to one task, so the queue needs no lock.
#[derive(Debug)]
pub(super) struct Pipe {
    direction: Arc<Direction>,
    generation: u64,
    queue: RefCell<Queue>,
    filled: Event,
    drained: Event,
}

#[derive(Debug, Default)]
struct Queue {
    chunks: VecDeque<Chunk>,
    /// Bytes in all chunks.
    bytes: usize,
    has_ended: bool,
}

/// Bytes that were read together. An empty chunk marks the end of the connection.
#[derive(Debug)]
struct Chunk {
    due: Instant,
    bytes: Vec<u8>,
    /// Number of the chunk's bytes that have been passed on.
    passed: usize,
}

impl Queue {
    /// Adds a chunk that is to arrive at `due`, but not before the previous chunk.
    fn push(&mut self, due: Instant, bytes: &[u8]) {
        let due = self.chunks.back().map_or(due, |last| last.due.max(due));
        self.bytes += bytes.len();
        self.has_ended = bytes.is_empty();
        self.chunks.push_back(Chunk { due, bytes: bytes.to_vec(), passed: 0 });
    }
}

impl Pipe {
    /// An empty queue.
    pub(super) fn new(direction: &Arc<Direction>) -> Self {
        Self {
            direction: direction.clone(),
            generation: direction.generation(),
            queue: RefCell::default(),
            filled: Event::new(),
            drained: Event::new(),
        }
    }

    /// Whether the end of the connection has been read.
    pub(super) fn has_ended(&self) -> bool {
        self.queue.borrow().has_ended
    }

    /// Waits for the next chunk to be read.
    pub(super) async fn wait_for_fill(&self) {
        self.filled.listen().await;
    }

    /// Reads until the connection ends. An error counts as the end.
    pub(super) async fn fill(&self, source: &Async<TcpStream>) {
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        let mut have_waited = false;
        while !self.has_ended() {
            self.wait_for_room().await;
            self.direction.wait_for_turn().await;
            // The size of the chunk is chosen only when there are bytes to read, as the rate limit may have
            // changed during the wait.
            let read = |mut source: &TcpStream| {
                source.read(&mut buffer[..self.direction.chunk_bytes()]).inspect_err(|_| have_waited = false)
            };
            let read = source.read_with(read).await.unwrap_or(0);
            self.queue.borrow_mut().push(self.direction.send(read, have_waited), &buffer[..read]);
            have_waited = true;
            self.filled.notify(1);
        }
    }

    /// Writes each chunk to `sink` when it is due, until the connection ends or writing fails. After an
    /// error, the remaining chunks are dropped.
    pub(super) async fn drain(&self, sink: &Async<TcpStream>) -> io::Result<()> {
        loop {
            let due = self.wait_for_chunk().await;
            self.direction.wait_for_arrival(due).await;
            if !self.is_at_end() && self.generation == self.direction.generation() {
                // `write_with` waits for room in the socket. A fault may cut this direction of the connection
                // during the wait, so `pass_bytes` checks for a cut before it writes.
                sink.write_with(|sink| self.pass_bytes(sink)).await?;
            } else if self.pass_end(sink)? {
                return Ok(());
            }
        }
    }

    async fn wait_for_room(&self) {
        while self.queue.borrow().bytes >= WAITING_BYTES_MAX {
            self.drained.listen().await;
        }
    }

    /// Waits until there is a chunk, and returns the time at which it is to arrive.
    async fn wait_for_chunk(&self) -> Instant {
        loop {
            if let Some(chunk) = self.queue.borrow().chunks.front() {
                return chunk.due;
            }
            self.filled.listen().await;
        }
    }

    /// Writes as much of the first chunk as the socket accepts. Writes nothing while a fault has cut this
    /// direction of the connection.
    fn pass_bytes(&self, mut sink: &TcpStream) -> io::Result<usize> {
        let mut queue = self.queue.borrow_mut();
        let Some(chunk) = queue.chunks.front_mut() else { return Ok(0) };
        let passed = self.direction.pass(|| sink.write(&chunk.bytes[chunk.passed..]))?.unwrap_or(0);
        chunk.passed += passed;
        if chunk.passed == chunk.bytes.len() {
            queue.chunks.pop_front();
        }
        queue.bytes -= passed;
        self.drained.notify(1);
        Ok(passed)
    }

    /// Whether all bytes have been passed on and only the end of the connection remains.
    fn is_at_end(&self) -> bool {
        self.queue.borrow().chunks.front().is_some_and(|chunk| chunk.bytes.is_empty())
    }

    /// Closes `sink` for writing, unless a fault has cut this direction of the connection. Returns whether
    /// `sink` was closed.
    fn pass_end(&self, sink: &Async<TcpStream>) -> io::Result<bool> {
        let shut_down = || sink.get_ref().shutdown(Shutdown::Write).map(|()| 0);
        Ok(self.direction.pass(shut_down)?.is_some())
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.direction.discard(self.queue.borrow().bytes);
    }
}
