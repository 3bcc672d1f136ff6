//! Sends and receives the bytes of one connection, within limits.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::{self, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use async_net::TcpStream;
use event_listener::Event;
use futures_lite::future;
use quorate_protocol::NodeId;
use quorate_protocol::frame::{self, FrameError};
use quorate_tls::TlsError;
use smol::Async;

use super::reactor::{Reactor, Socket};
use super::set_socket_options;
use super::tls::Channel;
use crate::replica::Time;

/// Size of the receive buffer that all connections of the event loop share.
const RECEIVE_BYTES: usize = 256 << 10;

/// When a connection's buffer becomes empty, its memory is freed if it is larger than this.
const IDLE_BUFFER_BYTES_MAX: usize = 256 << 10;

/// A connection to a client or another replica. One task receives from it, and the whole event loop may send
/// on it.
pub(crate) struct Stream {
    socket: Socket,
    pub(crate) remote: SocketAddr,
    /// Encrypts and decrypts the bytes; `None` if this node does not use TLS on the connection.
    tls: Option<Box<RefCell<Channel>>>,
    output: RefCell<Output>,
    /// Whether the socket takes no more data for now. [`keep_writing`](Self::keep_writing) then waits for the
    /// socket and continues to send.
    is_blocked: Cell<bool>,
    blocked: Event,
    /// Notified whenever queued output has been sent.
    moved: Event,
    /// When the first bytes of an unfinished frame arrived. The rest must follow before a deadline. `None`
    /// while this node does not read from the connection, because the rest may then already wait in the
    /// socket.
    frame_began: Cell<Option<Time>>,
    /// When queued output was last sent; `None` if no output is queued.
    output_moved: Cell<Option<Time>>,
    is_closed: Cell<bool>,
}

#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    sent: usize,
    /// With TLS, messages that are not encrypted yet. They are encrypted together, when they can be sent.
    plain: Vec<u8>,
}

impl Output {
    /// Encrypts the messages in `plain`, and moves them to `bytes`.
    fn encrypt(&mut self, channel: &mut Channel) -> io::Result<()> {
        channel.send(&mut self.plain, &mut self.bytes)?;
        if self.plain.capacity() > IDLE_BUFFER_BYTES_MAX {
            self.plain = Vec::new();
        }
        Ok(())
    }

    /// Removes the sent bytes from the buffer once they are more than the unsent ones. Under constant load
    /// the buffer never becomes empty, and would grow for ever without this.
    fn forget_sent(&mut self) {
        if self.sent > self.bytes.len() / 2 {
            self.bytes.drain(..self.sent);
            self.sent = 0;
        }
    }
}

/// Why a connection has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamError {
    #[error("the connection was closed")]
    Closed,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Tls(TlsError),
}

impl From<TlsError> for StreamError {
    fn from(error: TlsError) -> Self {
        match error {
            TlsError::Closed => Self::Closed,
            other => Self::Tls(other),
        }
    }
}

/// The received bytes of an unfinished frame, and the event loop's receive buffers.
pub(crate) struct Receiver {
    shared: Rc<RefCell<SharedBuffers>>,
    partial: Vec<u8>,
    /// Whether `partial` may contain complete frames, because the caller has paused before taking all of
    /// them.
    is_paused: bool,
}

/// The receive buffers that all connections of a loop share, so that they stay in the processor's cache.
pub(crate) struct SharedBuffers {
    input: Box<[u8]>,
    /// With TLS, the bytes that were decrypted from `input`.
    decrypted: Vec<u8>,
}

impl SharedBuffers {
    pub(crate) fn new() -> Rc<RefCell<Self>> {
        Rc::new(RefCell::new(Self { input: vec![0; RECEIVE_BYTES].into(), decrypted: Vec::new() }))
    }
}

impl Stream {
    /// Moves a socket from smol's reactor to the loop's own. The socket must have no clones.
    pub(crate) fn new(reactor: &Rc<Reactor>, socket: TcpStream) -> io::Result<Self> {
        let socket: Arc<Async<net::TcpStream>> = socket.into();
        let socket = Arc::into_inner(socket).expect("a new socket has no clones").into_inner()?;
        set_socket_options(&socket)?;
        let socket = Socket::new(reactor, socket)?;
        let remote = socket.peer_addr()?;
        Ok(Self {
            socket,
            remote,
            tls: None,
            output: RefCell::default(),
            is_blocked: Cell::new(false),
            blocked: Event::new(),
            moved: Event::new(),
            frame_began: Cell::new(None),
            output_moved: Cell::new(None),
            is_closed: Cell::new(false),
        })
    }

    /// Makes the connection use TLS if `channel`, which encrypts and decrypts, is `Some`. Must be called
    /// before anything is sent or received.
    pub(crate) fn secured(self, channel: Option<Channel>) -> Self {
        Self { tls: channel.map(|channel| Box::new(RefCell::new(channel))), ..self }
    }

    /// Checks that the other side has the certificate of `node`, if it uses TLS.
    pub(crate) fn check_node(&self, node: NodeId) -> Result<(), String> {
        self.tls.as_ref().map_or(Ok(()), |tls| tls.borrow().check_node(node))
    }

    /// The name in the client's valid certificate; `None` if the client has shown none.
    pub(crate) fn client_name(&self) -> Option<String> {
        self.tls.as_ref()?.borrow().client_name()
    }

    /// Whether the other side has shown the valid certificate of a client or a node of this cluster.
    pub(crate) fn has_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.borrow().has_certificate())
    }

    /// When the certificate of the other side expires, in seconds since 1970; `None` if it has shown none.
    pub(crate) fn peer_expiry(&self) -> Option<u64> {
        self.tls.as_ref()?.borrow().peer_expiry()
    }

    /// Queues a message. [`Stream::flush`] sends it.
    pub(crate) fn push(&self, encode: impl FnOnce(&mut Vec<u8>)) {
        let output = &mut *self.output.borrow_mut();
        let Some(tls) = &self.tls else { return encode(&mut output.bytes) };
        if output.plain.is_empty() {
            tls.borrow().prefetch_to_send();
        }
        encode(&mut output.plain);
    }

    /// Number of bytes that wait to be sent.
    pub(crate) fn waiting(&self) -> usize {
        let output = self.output.borrow();
        output.bytes.len() - output.sent + output.plain.len()
    }

    /// The memory of the output's buffers in bytes.
    pub(crate) fn capacity(&self) -> usize {
        let output = self.output.borrow();
        output.bytes.capacity() + output.plain.capacity()
    }

    /// Frees the output's buffers if they are empty, and take more memory than `bytes_max`.
    #[inline]
    pub(crate) fn trim(&self, bytes_max: usize) {
        if self.capacity() > bytes_max && self.waiting() == 0 {
            self.output.take();
        }
    }

    /// Encrypts the queued messages, if the connection uses TLS. [`flush`](Self::flush) would also encrypt
    /// them. But with many connections, it is faster to encrypt for all of them first and to send afterwards,
    /// because each send displaces the cipher from the processor's caches.
    pub(crate) fn encrypt(&self) {
        if let Some(tls) = &self.tls
            && self.output.borrow_mut().encrypt(&mut tls.borrow_mut()).is_err()
        {
            self.close();
        }
    }

    /// Sends as much as the socket takes now. [`keep_writing`](Self::keep_writing) sends the rest.
    pub(crate) fn flush(&self, now: Time) {
        if self.is_blocked.get() {
            return;
        }
        self.encrypt();
        let mut output = self.output.borrow_mut();
        while output.sent < output.bytes.len() {
            match self.socket.send(&output.bytes[output.sent..]) {
                Ok(sent) => {
                    output.sent += sent;
                    self.output_moved.set(Some(now));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    output.forget_sent();
                    self.is_blocked.set(true);
                    self.output_moved.set(self.output_moved.get().or(Some(now)));
                    self.blocked.notify(1);
                    self.moved.notify(usize::MAX);
                    return;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The connection is broken. The tasks that use it end once it is closed.
                Err(_) => return self.close(),
            }
        }
        output.sent = 0;
        output.bytes.clear();
        if output.bytes.capacity() > IDLE_BUFFER_BYTES_MAX {
            output.bytes = Vec::new();
        }
        self.output_moved.set(None);
        self.moved.notify(usize::MAX);
    }

    /// Sends queued output whenever the socket takes data again. Returns when this node has closed the
    /// connection or the other side is gone. The task that receives data does not always notice such an end,
    /// because it sometimes waits for other events.
    pub(crate) async fn keep_writing(&self, now: impl Fn() -> Time) -> StreamError {
        loop {
            let blocked = self.blocked.listen();
            if self.is_closed.get() {
                return StreamError::Closed;
            }
            if !self.is_blocked.get() {
                let broken = async {
                    self.socket.broken().await;
                    self.close();
                };
                future::or(blocked, broken).await;
                continue;
            }
            self.socket.writable().await;
            self.is_blocked.set(false);
            self.flush(now());
        }
    }

    /// Waits until at most `bytes` bytes of output are queued.
    pub(crate) async fn wait_for_output(&self, bytes: usize) {
        while self.waiting() > bytes {
            let moved = self.moved.listen();
            if self.waiting() > bytes {
                self.frame_began.set(None);
                moved.await;
            }
        }
    }

    /// Waits for data, and passes each complete frame to `take`, with the time. If `take` returns false, the
    /// remaining bytes are kept for the next call. Dropping the future loses no data. Once this node has
    /// closed the connection, this returns an error, even if the socket still has data.
    pub(crate) async fn receive(
        &self,
        receiver: &mut Receiver,
        limit: usize,
        now: impl Fn() -> Time,
        mut take: impl FnMut(Time, &[u8]) -> bool,
    ) -> Result<(), StreamError> {
        if !receiver.is_paused {
            if !receiver.partial.is_empty() && self.frame_began.get().is_none() {
                self.frame_began.set(Some(now()));
            }
            self.socket.readable().await;
        }
        if self.is_closed.get() {
            return Err(StreamError::Closed);
        }
        if receiver.is_paused {
            return self.take_buffered_frames(receiver, 0, limit, now(), take);
        }
        let shared = receiver.shared.clone();
        let mut shared = shared.borrow_mut();
        let SharedBuffers { input, decrypted } = &mut *shared;
        self.tls.iter().for_each(|tls| tls.borrow().prefetch_to_receive());
        let mut received = match self.socket.receive(input) {
            Ok(0) => return Err(StreamError::Closed),
            Ok(received) => &mut input[..received],
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        };
        let now = now();
        if let Some(tls) = &self.tls {
            decrypted.clear();
            let result = tls.borrow_mut().receive(received, decrypted);
            if tls.borrow().has_output() {
                self.flush(now); // Sends the next message of the TLS handshake, or an alert.
            }
            result?;
            received = decrypted;
        }
        if !receiver.partial.is_empty() {
            receiver.partial.extend_from_slice(received);
            return self.take_buffered_frames(receiver, received.len(), limit, now, take);
        }
        // In the usual case, complete frames are taken directly from the shared buffer.
        let (rest, is_paused) = take_frames(received, limit, |body| take(now, body))?;
        receiver.partial.extend_from_slice(rest);
        receiver.is_paused = is_paused && !rest.is_empty();
        self.frame_began.set((!rest.is_empty() && !is_paused).then_some(now));
        Ok(())
    }

    /// Takes complete frames from `receiver.partial`, whose last `received` bytes are new.
    fn take_buffered_frames(
        &self,
        receiver: &mut Receiver,
        received: usize,
        limit: usize,
        now: Time,
        mut take: impl FnMut(Time, &[u8]) -> bool,
    ) -> Result<(), StreamError> {
        let kept = receiver.partial.len();
        let (rest, is_paused) = take_frames(&receiver.partial, limit, |body| take(now, body))?;
        let rest = rest.len();
        receiver.is_paused = is_paused && rest > 0;
        receiver.partial.drain(..kept - rest);
        if rest == 0 && receiver.partial.capacity() > IDLE_BUFFER_BYTES_MAX {
            receiver.partial = Vec::new();
        }
        // Each frame has its own deadline, so the time restarts if another frame is now unfinished.
        let is_same_frame = rest == kept && kept > received;
        let began = self.frame_began.get().filter(|_| is_same_frame);
        self.frame_began.set((rest > 0 && !receiver.is_paused).then(|| began.unwrap_or(now)));
        Ok(())
    }

    /// Closes the connection. The tasks that use it then end.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
        self.socket.shut_down();
        self.blocked.notify(1);
    }

    /// Restarts the timeout of the unfinished frame if it has run for longer than `age`. Returns whether it was
    /// restarted.
    pub(crate) fn renew_frame_deadline(&self, now: Time, age: Time) -> bool {
        let is_older = self.frame_began.get().is_some_and(|began| now.saturating_sub(began) > age);
        if is_older {
            self.frame_began.set(Some(now));
        }
        is_older
    }

    /// When the first bytes of the unfinished frame arrived, if there is such a frame.
    pub(crate) fn frame_began(&self) -> Option<Time> {
        self.frame_began.get()
    }

    /// When the other side last took some output, if more is queued. A long time ago means that it has stopped
    /// reading.
    pub(crate) fn output_moved(&self) -> Option<Time> {
        self.output_moved.get()
    }

    /// For how long the other machine has acknowledged nothing, although TCP has asked repeatedly.
    pub(crate) fn unacknowledged_for(&self) -> Duration {
        self.socket.unacknowledged_for()
    }
}

impl Receiver {
    pub(crate) fn new(shared: Rc<RefCell<SharedBuffers>>) -> Self {
        Self { shared, partial: Vec::new(), is_paused: false }
    }

    /// The memory of this connection's own buffer in bytes.
    pub(super) fn capacity(&self) -> usize {
        self.partial.capacity()
    }
}

/// Passes complete frames to `take` until it returns false. Returns the remaining bytes, and whether `take`
/// has returned false.
fn take_frames(
    mut bytes: &[u8],
    limit: usize,
    mut take: impl FnMut(&[u8]) -> bool,
) -> Result<(&[u8], bool), FrameError> {
    while let Some(frame) = frame::decode(bytes, limit)? {
        bytes = &bytes[frame.bytes..];
        if !take(frame.body) {
            return Ok((bytes, true));
        }
    }
    Ok((bytes, false))
}

#[cfg(test)]
mod tests;
