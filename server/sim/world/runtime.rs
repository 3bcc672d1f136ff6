//! The machines of applications. On them, the client library gets the simulator's time, numbers and network.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::task::Waker;
use std::time::{Duration, Instant, SystemTime};

use quorate_client::runtime::{self, Boxed, Runtime, Socket};
use quorate_client::{Builder, Client};

use super::clock::true_time;
use super::network::{Host, network};
use super::seed::{Moment, any, instant, now};
use super::stream::Stream;
use super::tasks::{self, Task};
use super::{ClusterNumber, Scenario, World, entrance};

/// A machine on which applications run.
#[derive(Clone, Copy)]
pub(crate) struct ClientMachine {
    pub(crate) host: Host,
}

thread_local! {
    /// By how much the wall clock of each such machine is ahead.
    static SKEWS: RefCell<BTreeMap<Host, Duration>> = RefCell::default();
}

impl ClientMachine {
    pub(crate) fn new(site: ClusterNumber, skew_ms: u64) -> Self {
        let host = network(|network| network.add_host(site));
        SKEWS.with_borrow_mut(|skews| skews.insert(host, Duration::from_millis(skew_ms)));
        Self { host }
    }

    /// Runs an application. The tasks and the clients that it makes are on this machine, too.
    pub(crate) fn spawn(self, application: impl Future<Output = ()> + 'static) -> Task {
        tasks::spawn_on(Some(self.host), Box::pin(application))
    }

    /// The same, and waits for its end.
    pub(crate) async fn run(self, application: impl Future<Output = ()> + 'static) {
        let (running, ended) = smol::channel::bounded::<()>(1);
        let _task = self.spawn(async move {
            application.await;
            drop(running);
        });
        _ = ended.recv().await;
    }
}

impl<S: Scenario> World<S> {
    /// Begins a client that knows the [entrance] of a cluster, which is usually the list of its nodes.
    pub(crate) fn client(&self, cluster: ClusterNumber) -> Builder {
        let nodes = self.hosts(cluster).map(|host| self.machines[host].client_address());
        Client::builder()
            .servers(self.plan.network.entrance.addresses(nodes).iter().map(SocketAddr::to_string))
    }
}

pub(super) fn begin() {
    SKEWS.take();
    runtime::replace(Some(&Simulated));
}

pub(super) fn end() {
    runtime::replace(None);
}

struct Simulated;

impl Runtime for Simulated {
    fn now(&self) -> Instant {
        instant(now())
    }

    fn wall_clock(&self) -> SystemTime {
        let skew = tasks::host().map(|host| SKEWS.with_borrow(|skews| skews[&host]));
        let began = SystemTime::UNIX_EPOCH + Duration::from_millis(true_time(0));
        began + Duration::from_micros(now()) + skew.unwrap_or_default()
    }

    fn random(&self) -> u64 {
        any() << 32 ^ any()
    }

    fn wake_at(&self, at: Instant, waker: Waker) {
        let delay = at.saturating_duration_since(self.now()).as_nanos().div_ceil(1000);
        tasks::schedule(delay.try_into().unwrap_or(Moment::MAX), || waker.wake());
    }

    fn spawn(&self, task: Boxed<()>) {
        tasks::spawn_on(tasks::host(), task).detach();
    }

    fn connect(&self, address: SocketAddr) -> Boxed<io::Result<Box<dyn Socket>>> {
        let from = tasks::host().expect("a client runs on a `ClientMachine`");
        Box::pin(async move {
            let address = entrance::pass(address).await?;
            Ok(Box::new(Stream::connect(from, address).await?) as Box<dyn Socket>)
        })
    }
}
