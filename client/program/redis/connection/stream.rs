//! [`RespStream`]: the socket of a connection, and the bytes that wait on both sides of it.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use async_io::Timer;
use event_listener::EventListener;
use futures_lite::{AsyncRead, AsyncWrite, AsyncWriteExt, FutureExt, future};
use quorate_client::internal::within;

use crate::redis::counts::Held;
use crate::redis::proxy::Proxy;
use crate::redis::resp::{Parser, ProtocolError, Reply, Request, Version};

/// How long a client may stop in the middle of a command, or leave its replies unread.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);

/// How long it may take to end a connection, after the last reply.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(1);

/// How long a client may take to read the last replies and close its end, after a logout.
const LINGER_TIME_MAX: Duration = Duration::from_secs(10);

/// An empty buffer keeps this much memory.
const KEPT_BYTES: usize = 8 << 10;

/// Bytes that are added at the end, and taken from the front.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    taken: usize,
}

impl Buffer {
    fn rest(&self) -> &[u8] {
        &self.bytes[self.taken..]
    }

    fn take(&mut self, count: usize) {
        self.taken += count;
        if self.taken > self.bytes.len() / 2 {
            self.bytes.drain(..std::mem::take(&mut self.taken));
            self.bytes.shrink_to(KEPT_BYTES.max(2 * self.bytes.len()));
        }
    }
}

pub(super) struct RespStream<'a, S> {
    proxy: &'a Proxy,
    socket: S,
    parser: Parser,
    input: Buffer,
    output: Buffer,
    /// Whether the socket must be flushed, as TLS may buffer written bytes.
    needs_flush: bool,
    /// Sending has failed. Replies are dropped from then on, but the commands that have come are still carried out.
    is_mute: bool,
    interruption: EventListener,
    /// The memory that the session and the pipeline hold. It is counted in `held` together with the buffers.
    pub(super) bytes_beside: usize,
    held: Held<'a>,
    /// When the connection ends, if the client has not logged in by then.
    pub(super) deadline: Option<Instant>,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> RespStream<'a, S> {
    pub(super) fn new(proxy: &'a Proxy, socket: S) -> Self {
        Self {
            proxy,
            socket,
            parser: Parser::default(),
            input: Buffer::default(),
            output: Buffer::default(),
            needs_flush: false,
            is_mute: false,
            interruption: proxy.interruption.listen(),
            bytes_beside: 0,
            held: proxy.counts.hold(),
            deadline: None,
        }
    }

    /// Takes the next request that has come completely.
    pub(super) fn next(&mut self, bytes_max: usize) -> Result<Option<Request>, ProtocolError> {
        let mut rest = self.input.rest();
        let request = self.parser.next(&mut rest, bytes_max);
        self.input.take(self.input.rest().len() - rest.len());
        request
    }

    pub(super) fn reply(&mut self, reply: &Reply, version: Version) {
        if !self.is_mute {
            reply.encode(version, &mut self.output.bytes);
        }
    }

    /// Waits for more input or a logout, and sends replies meanwhile. Returns false if no input will come, or the proxy
    /// stops.
    pub(super) async fn receive(&mut self) -> io::Result<bool> {
        self.wait(|stream, cx| {
            if stream.proxy.is_stopping.get() {
                return Poll::Ready(Ok(false));
            }
            if stream.interruption.poll(cx).is_ready() {
                stream.interruption = stream.proxy.interruption.listen();
                return Poll::Ready(Ok(true));
            }
            stream.poll_receive(cx)
        })
        .await
    }

    /// Takes the input that has come already, up to a size.
    pub(super) async fn receive_now(&mut self, bytes_max: usize) {
        while self.input.rest().len() < bytes_max
            && let Some(Ok(true)) = future::poll_once(poll_fn(|cx| self.poll_receive(cx))).await
        {}
    }

    /// Waits until the client has gone. What it sends meanwhile is kept, up to a size.
    pub(super) async fn gone(&mut self, bytes_max: usize) {
        while self.input.rest().len() < bytes_max {
            if !matches!(self.receive().await, Ok(true)) {
                return;
            }
        }
        future::pending().await
    }

    /// Sends replies, and waits until no more than this many bytes are left of them.
    pub(super) async fn send_down_to(&mut self, bytes_max: usize) -> io::Result<()> {
        self.wait(
            |stream, _| {
                if stream.output.rest().len() <= bytes_max { Poll::Ready(Ok(())) } else { Poll::Pending }
            },
        )
        .await
    }

    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.send_down_to(0).await?;
        within(Timer::after(CLOSE_TIME_MAX), self.socket.close()).await.unwrap_or(Ok(()))
    }

    /// Discards the input until the client closes its end, too. A closed socket would answer further commands with a
    /// reset. Node then drops the replies that it has not read, and ioredis sends their commands again.
    pub(super) async fn linger(&mut self) {
        self.deadline = Some(Instant::now() + LINGER_TIME_MAX);
        while let Ok(true) = self.receive().await {
            self.input = Buffer::default();
            future::yield_now().await;
        }
    }

    /// Sends replies until `done` is ready, or the client has stalled.
    async fn wait<T>(
        &mut self,
        mut done: impl FnMut(&mut Self, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> io::Result<T> {
        let mut timer = None;
        poll_fn(|cx| {
            let before = self.output.rest().len();
            if let Poll::Ready(Err(_)) = self.poll_send(cx) {
                self.is_mute = true;
                self.needs_flush = false;
                self.output = Buffer::default();
            }
            self.held.set(
                self.bytes_beside
                    + self.parser.bytes_held()
                    + self.input.bytes.len()
                    + self.output.bytes.len(),
            );
            if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            if let Poll::Ready(result) = done(self, cx) {
                return Poll::Ready(result);
            }
            if timer.is_none() || self.output.rest().len() < before {
                let owes =
                    self.parser.is_within_command() || self.input.rest().len() + self.output.rest().len() > 0;
                timer =
                    self.deadline.or_else(|| owes.then(|| Instant::now() + STALL_TIME_MAX)).map(Timer::at);
            }
            timer
                .as_mut()
                .map_or(Poll::Pending, |timer| timer.poll(cx).map(|_| Err(io::ErrorKind::TimedOut.into())))
        })
        .await
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.rest().is_empty() {
            self.needs_flush = true;
            match ready!(Pin::new(&mut self.socket).poll_write(cx, self.output.rest()))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.output.take(sent),
            }
        }
        if self.needs_flush {
            ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let mut scratch = self.proxy.scratch.borrow_mut();
        let received = ready!(Pin::new(&mut self.socket).poll_read(cx, &mut scratch))?;
        self.input.bytes.extend_from_slice(&scratch[..received]);
        Poll::Ready(Ok(received > 0))
    }
}
