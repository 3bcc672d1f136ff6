//! Runs the load generator in a thread of its own, as it keeps a processor busy. Its connections stay open
//! from one load to the next.

mod journal;
mod noted;

use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow};
use quorate_client::load::{self, Clients, Control, KeyPrefix, Record, Target, Workload, WorkloadError};
use smol::channel::{self, Receiver, Sender};

use crate::model::plan::{Arrivals, Distribution, Load, Spacing};
pub(crate) use journal::Journal;
use noted::Noted;
pub(crate) use noted::{ACKNOWLEDGED_MAX, Acknowledged, AcknowledgedWrite, Notes};

/// The clients of one system. Dropping this value stops their load.
#[derive(Debug)]
pub struct Generator {
    prefix: KeyPrefix,
    /// The handle of the running load. None between two loads.
    control: Option<Control>,
    notes: Arc<OnceLock<Notes>>,
    orders: Sender<Order>,
    reports: Receiver<Result<load::Report, WorkloadError>>,
}

/// What the thread of the clients is to do.
enum Order {
    /// Either side closes the channel to end the preparation.
    Prepare(Workload, Receiver<()>),
    Run(Workload, Control, Option<Record>),
}

impl Order {
    fn carry_out(
        self,
        clients: &mut Clients<'_, impl Target>,
    ) -> Option<Result<load::Report, WorkloadError>> {
        match self {
            Self::Prepare(workload, wanted) => {
                // The load meets the cause of an error again, and counts it.
                let prepared = async { _ = clients.prepare(&workload).await };
                smol::block_on(smol::future::or(prepared, async { _ = wanted.recv().await }));
                None
            }
            Self::Run(workload, control, record) => Some(clients.run(&workload, &control, record)),
        }
    }
}

impl Generator {
    /// Starts the thread. All keys that it writes begin with `prefix`.
    pub fn start(target: impl Target + Send + 'static, prefix: KeyPrefix) -> anyhow::Result<Self> {
        let (orders, ordered) = channel::bounded::<Order>(1);
        let (report, reports) = channel::bounded(1);
        let notes = Arc::new(OnceLock::<Notes>::new());
        let given = notes.clone();
        let serve = move || {
            let noted = OnceLock::new();
            let mut noted_clients = None;
            let mut clients = Clients::new(&target);
            while let Ok(order) = ordered.recv_blocking() {
                let ended = match given.get() {
                    None => order.carry_out(&mut clients),
                    Some(notes) => {
                        let noted = noted.get_or_init(|| Noted(&target, notes.clone()));
                        order.carry_out(noted_clients.get_or_insert_with(|| Clients::new(noted)))
                    }
                };
                if let Some(ended) = ended {
                    // Sending fails only if the `Generator` was dropped, which also ends this loop.
                    let _ = report.send_blocking(ended);
                }
            }
        };
        let thread = thread::Builder::new().name("load".to_owned()).spawn(serve);
        thread.context("the harness cannot start the thread that sends the load")?;
        Ok(Self { prefix, control: None, notes, orders, reports })
    }

    /// Records the calls of all further loads in `notes`, unless notes were set before. Returns the notes in use.
    pub(crate) fn note(&self, notes: Notes) -> Notes {
        self.notes.get_or_init(|| notes).clone()
    }

    /// Takes the writes that the notes have [remembered](Notes::with_acknowledged).
    pub(crate) fn take_acknowledged(&self) -> Acknowledged {
        self.notes.get().map(Notes::take_acknowledged).unwrap_or_default()
    }

    /// The prefix of the keys that this load writes.
    pub(crate) fn key_prefix(&self, load: &Load) -> KeyPrefix {
        self.prefix.for_keys_of(load.key_bytes.unwrap_or(0) as usize)
    }

    /// Begins to connect the clients of a load, and to open their sessions. The channel closes when that is done.
    pub fn prepare(&self, load: &Load) -> Sender<()> {
        let (preparation, wanted) = channel::bounded(1);
        let _ = self
            .orders
            .try_send(Order::Prepare(workload(load, load.duration, 0, self.key_prefix(load)), wanted));
        preparation
    }

    /// Begins a load that lasts for `duration`. `record` has the writes of all earlier ones.
    pub fn begin(&mut self, load: &Load, duration: Duration, seed: u64, record: Option<Record>) -> Control {
        let control = self.control.insert(Control::default()).clone();
        let workload = workload(load, duration, seed, self.key_prefix(load));
        // If the thread has ended, `finish` says so.
        let _ = self.orders.try_send(Order::Run(workload, control.clone(), record));
        control
    }

    /// Whether no call is open, and none will be made.
    pub fn is_idle(&self) -> bool {
        self.control.is_none() || !self.reports.is_empty() || self.reports.is_closed()
    }

    /// Makes no further calls.
    pub fn stop(&self) {
        self.control.iter().for_each(Control::stop);
    }

    /// Stops any load, and waits until the thread has ended and its connections are closed.
    pub async fn close(&mut self) {
        self.stop();
        self.orders.close();
        while self.reports.recv().await.is_ok() {}
    }

    /// Stops the load, waits until its open calls have ended, and returns the results. Each call ends at its
    /// deadline at the latest.
    pub async fn finish(&mut self) -> anyhow::Result<load::Report> {
        self.control.take().context("no load was begun: please report this bug")?.stop();
        let report = self.reports.recv().await;
        Ok(report.map_err(|_| anyhow!("the load generator panicked: please report this bug"))??)
    }
}

impl Drop for Generator {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Converts the load of a case to the type that the load generator takes.
fn workload(load: &Load, duration: Duration, seed: u64, key_prefix: KeyPrefix) -> Workload {
    Workload {
        clients: load.clients,
        in_flight: load.in_flight,
        arrivals: match load.arrivals {
            Arrivals::Closed => load::Arrivals::Closed,
            Arrivals::Open { per_second, spacing } => load::Arrivals::Open {
                per_second,
                spacing: match spacing {
                    Spacing::Poisson => load::Spacing::Poisson,
                    Spacing::Constant => load::Spacing::Constant,
                },
            },
        },
        read_share: load.reads,
        keys: load.keys,
        distribution: match load.distribution {
            Distribution::Uniform => load::Distribution::Uniform,
            Distribution::Zipfian { exponent } => load::Distribution::Zipfian { exponent },
            Distribution::Sequential => load::Distribution::Sequential,
        },
        key_prefix,
        value_bytes: load.value_bytes.min as usize..=load.value_bytes.max as usize,
        seed,
        warmup: Duration::ZERO,
        duration,
    }
}
