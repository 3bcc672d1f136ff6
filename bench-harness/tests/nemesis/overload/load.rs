//! The clients of a scene, and the record of their calls.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bench_harness::systems::quorate::members::Members;
use quorate_client::{Client, Error, Written};
use smol::{LocalExecutor, Task, Timer};

use super::scene::{Limit, Setup};
use super::writes;
use crate::support::WAIT_MAX;

/// The key that all reads get.
const READ_KEY: &str = "read";

/// The closed loop keeps this many seconds of work in flight, so the narrow part is never idle.
const IN_FLIGHT_SECONDS: f64 = 0.5;

const CLOSED_LOOP_TIME: Duration = Duration::from_secs(2);
const CLOSED_LOOPS_MAX: u8 = 4;

pub(super) struct Call {
    pub(super) began: Instant,
    pub(super) ended: Instant,
    /// A read that succeeds has `None`.
    pub(super) result: Result<Option<Written>, Error>,
}

/// How often the term has changed between the writes that succeeded.
pub(super) fn leader_changes(calls: &[Call]) -> usize {
    let terms = calls.iter().filter_map(|call| Some(call.result.as_ref().ok()?.as_ref()?.receipt.term));
    terms.collect::<BTreeSet<_>>().len().saturating_sub(1)
}

/// Words on the calls that have failed. A long gap between two calls shows that the machine was too busy.
pub(super) fn failures(calls: &[Call]) -> String {
    let errors = || calls.iter().filter_map(|call| call.result.as_ref().err());
    let last = errors().next_back().map(|error| format!(" (last: {:?})", error.kind())).unwrap_or_default();
    let gap = calls.windows(2).map(|pair| pair[1].began - pair[0].began).max().unwrap_or_default();
    format!("{} of {} calls failed{last}, longest gap {gap:.0?}", errors().count(), calls.len())
}

pub(super) struct Load {
    setup: Setup,
    executor: LocalExecutor<'static>,
    clients: Vec<Client>,
    value: Rc<[u8]>,
    calls: RefCell<Vec<Task<Call>>>,
}

impl Load {
    pub(super) fn new(setup: Setup, members: &Members) -> Self {
        let executor = LocalExecutor::new();
        let connect = |_| {
            let builder = members.builder_of_all().discover(true);
            let (client, driver) = builder.deadline(setup.timeout).build().unwrap();
            executor.spawn(driver).detach();
            client
        };
        let clients: Vec<_> = (0..setup.clients).map(connect).collect();
        let value: Rc<[u8]> = vec![b'x'; setup.value_bytes as usize].into();
        // This also opens the connections and the sessions.
        smol::block_on(executor.run(async {
            for client in &clients {
                client.set(READ_KEY, &*value).deadline(WAIT_MAX).await.unwrap();
            }
        }));
        Self { setup, executor, clients, value, calls: RefCell::default() }
    }

    /// Measures the capacity in calls per second. A busy moment of the machine would lower it, and make the run
    /// too easy. So a measurement well below the estimate is repeated.
    pub(super) fn capacity(&self) -> f64 {
        let enough = 0.8 * self.setup.calls_per_second();
        (0..CLOSED_LOOPS_MAX)
            .fold(0.0, |best, _| if best < enough { self.closed_loop().max(best) } else { best })
    }

    /// The calls per second of a closed loop in which no call times out.
    fn closed_loop(&self) -> f64 {
        let began = Instant::now();
        let caller = |client: &Client| {
            let client = client.with_deadline(WAIT_MAX);
            let value = self.value.clone();
            let limit = self.setup.limit;
            self.executor.spawn(async move {
                let mut succeeded = 0;
                while began.elapsed() < CLOSED_LOOP_TIME {
                    succeeded += u32::from(match limit {
                        Limit::Reads => client.get(READ_KEY).await.is_ok(),
                        _ => client.set("closed/loop", &*value).await.is_ok(),
                    });
                }
                succeeded
            })
        };
        let callers = (self.setup.calls_per_second() * IN_FLIGHT_SECONDS) as usize;
        let succeeded = self.join(self.clients.iter().cycle().take(callers).map(caller).collect());
        f64::from(succeeded.iter().sum::<u32>()) / began.elapsed().as_secs_f64()
    }

    /// Begins calls at even intervals for this time, whatever becomes of the earlier ones.
    pub(super) fn offer(&self, calls_per_second: f64, time: Duration) {
        let began = Instant::now();
        smol::block_on(self.executor.run(async {
            for call in 1..=(calls_per_second * time.as_secs_f64()) as u32 {
                Timer::at(began + Duration::from_secs_f64(f64::from(call) / calls_per_second)).await;
                self.begin(self.setup.timeout);
            }
        }));
    }

    /// Begins a call that waits as long as it has to.
    pub(super) fn offer_patient_call(&self) {
        self.begin(WAIT_MAX);
    }

    fn begin(&self, timeout: Duration) {
        let number = self.calls.borrow().len();
        let client = self.clients[number % self.clients.len()].with_deadline(timeout);
        let value = self.value.clone();
        let limit = self.setup.limit;
        let began = Instant::now();
        self.calls.borrow_mut().push(self.executor.spawn(async move {
            let result = match limit {
                Limit::Reads => client.get(READ_KEY).await.map(|_| None),
                _ => writes::make(&client, number, &value).await.map(Some),
            };
            Call { began, ended: Instant::now(), result }
        }));
    }

    /// Waits for the calls that were offered, and returns them in their order.
    pub(super) fn finish(self) -> Vec<Call> {
        self.join(self.calls.take())
    }

    fn join<T>(&self, tasks: Vec<Task<T>>) -> Vec<T> {
        tasks.into_iter().map(|task| smol::block_on(self.executor.run(task))).collect()
    }
}
