//! [`Proxy`]: what all connections share.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use async_io::Timer;
use event_listener::Event;
use quorate_client::internal::within;
use quorate_client::{Builder, Error};
use smol::LocalExecutor;
use smol::channel::Sender;

use super::counts::Counts;
use super::engine::{Common, Layout, Splitting};
use super::refusals::Refusals;
use super::users::{Origin, Users};

/// How long a stop may take, whatever the timeout of calls is. Sessions that are not ended by then expire later.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);

/// Whether the commands of a connection keep their order across all keys, or only within each slot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Connection,
    Slot,
}

pub(crate) struct Settings {
    pub(crate) order: Order,
    pub(crate) splitting: Splitting,
    pub(crate) spreads_reads: bool,
    pub(crate) allows_flush: bool,
    pub(crate) runs_scripts: bool,
    /// Whether clients of other machines are treated like those of this one.
    pub(crate) trusts_network: bool,
}

/// Whether a proxy that listens at this address has clients that need no login.
pub(crate) fn trusts_some(address: SocketAddr, trusts_network: bool) -> bool {
    let ip = address.ip().to_canonical();
    trusts_network || ip.is_loopback() || ip.is_unspecified()
}

/// The two ends of a connection.
#[derive(Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) is_encrypted: bool,
}

pub(crate) struct Proxy {
    pub(crate) counts: Rc<Counts>,
    pub(super) settings: Settings,
    pub(super) executor: Rc<LocalExecutor<'static>>,
    pub(super) users: Users,
    pub(super) started: Instant,
    /// All connections read into this, so that an idle one needs no buffer.
    pub(super) scratch: RefCell<Vec<u8>>,
    pub(super) is_stopping: Cell<bool>,
    /// Wakes the connections that wait for input, when the proxy stops or a user is logged out.
    pub(super) interruption: Rc<Event>,
    pub(super) closed: Event,
    /// Whether the advice to use `--order slot` is still to be given.
    owes_advice: Cell<bool>,
    warnings: Sender<String>,
}

impl Proxy {
    /// `builder` has the settings of a client, without a token. `own_token` is for the connections that do not log in.
    pub(crate) fn new(
        executor: Rc<LocalExecutor<'static>>,
        settings: Settings,
        builder: Builder,
        own_token: Option<&str>,
        warnings: Sender<String>,
    ) -> Result<Rc<Self>, Error> {
        let owes_advice = Cell::new(settings.order == Order::Connection);
        let counts = Rc::new(Counts { refusals: Refusals::new(warnings.clone()), ..Counts::default() });
        let common = Common {
            executor: executor.clone(),
            counts: counts.clone(),
            runs_scripts: settings.runs_scripts,
            splitting: settings.splitting,
            spreads_reads: settings.spreads_reads,
        };
        let interruption = Rc::new(Event::new());
        Ok(Rc::new(Self {
            counts,
            settings,
            users: Users::new(common, builder, own_token, interruption.clone())?,
            executor,
            started: Instant::now(),
            scratch: vec![0; 64 << 10].into(),
            is_stopping: Cell::new(false),
            interruption,
            closed: Event::new(),
            owes_advice,
            warnings,
        }))
    }

    /// Asks the cluster for its map. Without the map, no other shard could be reached once the first has failed.
    pub(crate) async fn learn_layout(&self) {
        if let Ok(own) = self.users.without_login(Origin::Trusted) {
            _ = own.client.shards().map().await;
            self.advise(&own.layout());
        }
    }

    /// Regularly asks whether the users of open connections are still valid. Never returns.
    pub(crate) async fn keep_users_current(&self) {
        self.users.keep_current().await;
    }

    /// Uses another token for the connections that do not log in, if a leader accepts it.
    pub(crate) async fn replace_token(&self, token: &str) -> Result<(), Error> {
        self.users.replace_own(token).await
    }

    /// Says once what the default order costs, when the cluster turns out to have shards.
    pub(super) fn advise(&self, layout: &Layout) {
        if layout.is_sharded && self.owes_advice.take() {
            let advice = "the cluster has shards, so a pipeline waits for a round trip at each change of the shard, and a \
                          library that times out may send its writes twice: add --order slot";
            self.log(advice.into());
        }
    }

    /// Logs a line, unless too many wait for standard error.
    pub(crate) fn log(&self, line: String) {
        _ = self.warnings.try_send(line);
    }

    /// Lets the connections answer what they have received, and ends the sessions in the cluster.
    pub(crate) async fn stop(&self) {
        self.is_stopping.set(true);
        self.interruption.notify(usize::MAX);
        let stopped = async {
            while self.counts.connections.get() > 0 {
                self.closed.listen().await;
            }
            self.users.close().await;
        };
        within(Timer::after(STOP_TIME_MAX), stopped).await;
    }

    pub(super) fn origin(&self, peer: &Peer) -> Origin {
        if self.settings.trusts_network || peer.remote.ip().to_canonical().is_loopback() {
            Origin::Trusted
        } else if peer.is_encrypted {
            Origin::Encrypted
        } else {
            Origin::Plain
        }
    }
}
