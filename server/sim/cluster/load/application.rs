//! An application that calls the cluster through the client library, and the record of its calls.

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;
use std::time::Duration;

use quorate_client::{Client, Consistency, Error};
use quorate_protocol::extension::Write;
use quorate_protocol::request::{Mutation, WriteOptions};

use crate::sim::cluster::oracle::value_of;
use crate::sim::cluster::plan::key;
use crate::sim::cluster::{Cluster, calls, cluster};
use crate::sim::world::campaign::miss;
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, among, below, note, now, seconds};
use crate::sim::world::tasks::{Task, sleep};

/// The client's default.
pub(super) const TIMEOUT: Moment = 2 * SECOND;

/// About the bytes that a call takes beside its value.
pub(super) const OVERHEAD_BYTES: u64 = 100;

/// Each application has so many keys of its own.
const KEYS: usize = 2;

/// What the calls of an application are like.
#[derive(Clone, Copy, Debug)]
pub(super) struct Profile {
    pub(super) clients: usize,
    pub(super) value_bytes: u64,
    pub(super) reads_in_100: u64,
    pub(super) timeout: Moment,
}

impl Profile {
    /// One client with default settings that only writes.
    pub(super) fn writes(value_bytes: u64) -> Self {
        Self { clients: 1, value_bytes, reads_in_100: 0, timeout: TIMEOUT }
    }
}

pub(super) struct Failure {
    pub(super) began: Moment,
    pub(super) ended: Moment,
    pub(super) error: Error,
}

pub(super) struct Application {
    machine: ClientMachine,
    profile: Profile,
    clients: Vec<Client>,
    keys: [Vec<u8>; KEYS],
    open_calls: Cell<usize>,
    successes: Cell<u64>,
    failures: RefCell<Vec<Failure>>,
}

/// Makes a client with default settings.
pub(super) fn connect(machine: ClientMachine) -> Client {
    let (client, driver) = cluster(|cluster| cluster.client(1)).build().unwrap();
    machine.spawn(driver).detach();
    client
}

impl Application {
    /// Opens the connections and the sessions, and gives each key a value. The cluster must still be quick.
    pub(super) async fn start(machine: ClientMachine, profile: Profile) -> Rc<Self> {
        let timeout = Duration::from_micros(profile.timeout);
        let application = Self {
            machine,
            profile,
            clients: (0..profile.clients).map(|_| connect(machine).with_deadline(timeout)).collect(),
            keys: std::array::from_fn(|_| key(cluster(Cluster::next_operation))),
            open_calls: Cell::new(0),
            successes: Cell::new(0),
            failures: RefCell::default(),
        };
        for client in &application.clients {
            for key in &application.keys {
                application.write(client, key).await.expect("a healthy cluster takes a write");
            }
        }
        Rc::new(application)
    }

    /// An open loop: begins calls at this rate, however the earlier ones fare, until the task is dropped.
    pub(super) fn offer(self: &Rc<Self>, calls_per_second: u64) -> Task {
        self.call_regularly(SECOND / calls_per_second, usize::MAX)
    }

    /// A closed loop: keeps so many calls open, until the task is dropped.
    pub(super) fn keep_open(self: &Rc<Self>, calls: usize) -> Task {
        self.call_regularly(5 * MILLISECOND, calls)
    }

    fn call_regularly(self: &Rc<Self>, interval: Moment, open_calls_max: usize) -> Task {
        let application = self.clone();
        self.machine.spawn(async move {
            loop {
                sleep(interval).await;
                if application.open_calls.get() < open_calls_max {
                    application.begin_call();
                }
            }
        })
    }

    pub(super) fn begin_call(self: &Rc<Self>) {
        self.open_calls.set(self.open_calls.get() + 1);
        self.machine.spawn(self.clone().call()).detach();
    }

    async fn call(self: Rc<Self>) {
        let began = now();
        let client = &self.clients[among(self.clients.len())];
        let key = &self.keys[among(KEYS)];
        let result = match below(100) < self.profile.reads_in_100 {
            true => calls::get(client, key, Consistency::Linearizable).await.map(drop),
            false => self.write(client, key).await,
        };
        self.open_calls.set(self.open_calls.get() - 1);
        match result {
            Ok(()) => self.successes.set(self.successes.get() + 1),
            Err(error) => {
                note(|| format!("FAILED: the call of {:.6} s: {error:?}", seconds(began)));
                self.failures.borrow_mut().push(Failure { began, ended: now(), error });
            }
        }
    }

    async fn write(&self, client: &Client, key: &[u8]) -> Result<(), Error> {
        let value = &value_of(cluster(Cluster::next_operation), self.profile.value_bytes as usize);
        calls::write(client, &Write::One(Mutation::Set { key, value }), WriteOptions::default(), true).await
    }

    /// Waits until no call is open.
    pub(super) async fn drain(&self) {
        while self.open_calls.get() > 0 {
            sleep(10 * MILLISECOND).await;
        }
    }

    pub(super) fn successes(&self) -> u64 {
        self.successes.get()
    }

    /// The calls that have failed, in the order of their ends.
    pub(super) fn failures(&self) -> Ref<'_, Vec<Failure>> {
        self.failures.borrow()
    }

    /// Fails the run with `otherwise` if a call has failed that began at this time or later.
    pub(super) fn check_served_since(&self, since: Moment, otherwise: &str) {
        let failures = self.failures();
        let mut failures = failures.iter().filter(|failure| failure.began >= since);
        if let Some(Failure { began, ended, error }) = failures.next() {
            miss(format_args!(
                "{otherwise}: the call from {:.3} to {:.3} s gets {error:?}, and {} more fail",
                seconds(*began),
                seconds(*ended),
                failures.count()
            ));
        }
    }
}
