//! [`Face`]: what all connections share.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use async_io::Timer;
use event_listener::Event;
use futures_lite::{AsyncRead, AsyncWrite};
use smol::LocalExecutor;

use super::connection::{self, Cursors};
use super::errors;
use super::resp::Reply;
use super::users::{MakeBuilder, Users};
use crate::cluster::deadline::within;
use crate::{Error, ErrorKind};

/// The memory for the commands and replies of all connections. The fuller it is, the less each one gets.
const BYTES_HELD_MAX: usize = 512 << 20;

/// What a connection gets at least, and at most.
const ROOM_BYTES_MIN: usize = 64 << 10;
const ROOM_BYTES_MAX: usize = 64 << 20;

/// How long connections may take to answer what they have received, when the face stops.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Settings {
    pub(crate) allows_flush: bool,
    pub(crate) runs_scripts: bool,
    /// Whether clients of other machines are treated like those of this one.
    pub(crate) trusts_network: bool,
}

/// The two ends of a connection.
#[derive(Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) is_encrypted: bool,
}

/// What has happened since the start. `connections` and `bytes_held` tell how it is now.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) connections: Cell<u64>,
    pub(crate) connections_total: Cell<u64>,
    pub(crate) commands: Cell<u64>,
    pub(crate) commits: Cell<u64>,
    pub(crate) conflicts: Cell<u64>,
    /// Also counts the runs that were repeated.
    pub(crate) scripts: Cell<u64>,
    pub(crate) unavailable: Cell<u64>,
    pub(crate) unknown: Cell<u64>,
    pub(crate) failed_logins: Cell<u64>,
    pub(crate) protocol_errors: Cell<u64>,
    pub(crate) bytes_held: Cell<u64>,
}

pub(crate) struct Face {
    pub(crate) counts: Counts,
    pub(super) settings: Settings,
    pub(super) executor: Rc<LocalExecutor<'static>>,
    pub(super) users: Users,
    pub(super) cursors: Cursors,
    pub(super) started: Instant,
    /// All connections read into this, so that an idle one needs no buffer.
    pub(super) scratch: RefCell<Vec<u8>>,
    pub(super) is_stopping: Cell<bool>,
    pub(super) stopping: Event,
    closed: Event,
}

impl Face {
    /// `builder` gives the settings of a client with a token. `own_token` is for the connections that do not log in.
    pub(crate) fn new(
        executor: Rc<LocalExecutor<'static>>,
        settings: Settings,
        builder: MakeBuilder,
        own_token: Option<&str>,
    ) -> Result<Rc<Self>, Error> {
        Ok(Rc::new(Self {
            counts: Counts::default(),
            settings,
            users: Users::new(executor.clone(), builder, own_token)?,
            executor,
            cursors: Cursors::default(),
            started: Instant::now(),
            scratch: vec![0; 64 << 10].into(),
            is_stopping: Cell::new(false),
            stopping: Event::new(),
            closed: Event::new(),
        }))
    }

    /// Asks the cluster whether it takes the connections that do not log in. Fails if it cannot be asked.
    pub(crate) async fn check_cluster(&self) -> Result<(), Error> {
        self.users
            .own
            .check()
            .await
            .or_else(|error| if errors::is_stranger(&error) { Ok(()) } else { Err(error) })
    }

    /// Serves one connection until it ends.
    pub(crate) async fn serve(self: Rc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin, peer: Peer) {
        self.counts.connections.update(|count| count + 1);
        self.counts.connections_total.update(|count| count + 1);
        connection::serve(&self, stream, peer).await;
        self.counts.connections.update(|count| count - 1);
        self.closed.notify(1);
    }

    /// Lets the connections answer what they have received, and ends the sessions in the cluster.
    pub(crate) async fn stop(&self) {
        self.is_stopping.set(true);
        self.stopping.notify(usize::MAX);
        let all_closed = async {
            while self.counts.connections.get() > 0 {
                self.closed.listen().await;
            }
        };
        within(Timer::after(STOP_TIME_MAX), all_closed).await;
        self.users.close().await;
    }

    /// Whether a client may act as the face itself, and show a token without TLS.
    pub(super) fn trusts(&self, peer: &Peer) -> bool {
        self.settings.trusts_network || peer.remote.ip().to_canonical().is_loopback()
    }

    /// How many bytes one connection may hold now.
    pub(super) fn room(&self) -> usize {
        (BYTES_HELD_MAX.saturating_sub(self.counts.bytes_held.get() as usize) / 4)
            .clamp(ROOM_BYTES_MIN, ROOM_BYTES_MAX)
    }

    /// Counts a command whose call has failed, and returns its answer.
    pub(super) fn failed(&self, error: &Error) -> Reply {
        match error.kind() {
            ErrorKind::Retryable => self.counts.unavailable.update(|count| count + 1),
            ErrorKind::OutcomeUnknown => self.counts.unknown.update(|count| count + 1),
            ErrorKind::Refused => {}
        }
        errors::of_call(error)
    }
}
