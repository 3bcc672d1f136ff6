//! A day: an [`application`] calls three nodes over a [`network`], while an [`event`] takes place.
//!
//! No call may fail, and the event's work must succeed. All that is judged runs in the programs under test. So the
//! same day can run on an earlier release, with that release's client.

mod application;
mod event;
mod network;

use std::cell::OnceCell;
use std::fmt::{self, Display, Write};
use std::process::Stdio;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use bench_harness::model::plan::Volume;

use super::commands::Commands;
use super::scene::{Limit, Scene, Setup, TIMEOUT};
use crate::endurance::programs::Process;
use crate::support::wait_for;
use application::Calls;
pub(super) use application::{Application, Route};
pub(super) use event::Event;
pub(super) use network::{Latency, Network, Variation};

pub(super) struct Day {
    pub(super) seed: u64,
    pub(super) event: Event,
    /// The size of an import, a pipeline, a move or a catch-up.
    pub(super) bulk_bytes: u64,
    pub(super) network: Network,
    pub(super) application: Application,
}

impl Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let event = format!("{:?}", self.event).to_lowercase();
        write!(f, "seed={} event={event} {} {}", self.seed, self.network, self.application)
    }
}

struct Outcome {
    calls: Calls,
    /// How long the event took, or why its work failed.
    event: Result<Duration>,
}

impl Day {
    /// Runs the day, and prints its line. The bulk work must use `percent_min` of the capacity, if that is given.
    pub(super) fn passes(&self, percent_min: Option<f64>) -> bool {
        let mut site = Site::start(&[]);
        let (words, passes) = match (event::run(self, &site), site.scene.cluster.check_running()) {
            (Ok(outcome), Ok(())) => self.judge(outcome, percent_min),
            (_, Err(error)) | (Err(error), _) => (format!("no result: {error:#}"), false),
        };
        site.scene.remove_data();
        site.scene.report(&format!("{self}: {}", words.replace('\n', " ")), passes)
    }

    fn judge(&self, Outcome { calls, event }: Outcome, percent_min: Option<f64>) -> (String, bool) {
        let seconds = match event {
            Ok(time) => time.as_secs_f64(),
            Err(error) => return (format!("{calls}; the event failed: {error:#}"), false),
        };
        let mut words = format!("{calls}; the event took {seconds:.1} s");
        let percent = 100.0 * self.bulk_bytes as f64 / seconds / self.network.bytes_per_second as f64;
        if percent_min.is_some() {
            write!(words, " at {percent:.0} % of the capacity").unwrap();
        }
        (words, calls.have_succeeded() && percent_min.is_none_or(|least| percent >= least))
    }

    /// Runs the application during `work`. It begins on a fast network, so its client sees the latency rise.
    fn observe(&self, site: &Site, work: impl FnOnce() -> Result<()>) -> Result<Outcome> {
        let timed = || {
            let began = Instant::now();
            work().map(|()| began.elapsed())
        };
        let (calls, event) =
            self.application.during(site, || self.network.during(&site.scene, self.seed, timed))?;
        Ok(Outcome { calls, event })
    }
}

/// A cluster that has no narrow part yet, with the programs that use it.
struct Site {
    scene: Scene,
    commands: Commands,
    proxy: OnceCell<Process>,
}

impl Site {
    fn start(options: &[&str]) -> Self {
        let setup = Setup {
            limit: Limit::Nothing,
            replicas: 3,
            quorum: 2,
            value_bytes: 0,
            clients: 0,
            timeout: TIMEOUT,
        };
        let volume = format!("--volume={}", Volume::FASTEST);
        let scene = Scene::start_with(setup, &[options, &[&volume]].concat());
        let commands = Commands::new(&scene.cluster.advertised(), scene.cluster.directory());
        Self { scene, commands, proxy: OnceCell::new() }
    }

    /// The address of the Redis proxy, which the first call starts.
    fn proxy(&self, timeout: Duration) -> String {
        let timeout = format!("--timeout={}ms", timeout.as_millis());
        let proxy = self
            .proxy
            .get_or_init(|| self.commands.start(&["redis", "--listen=127.0.0.1:0", &timeout], Stdio::null()));
        wait_for("the proxy", || {
            Some(proxy.printed().split_once("listening on ")?.1.split_once('\n')?.0.to_owned())
        })
    }

    fn leader(&self) -> u8 {
        wait_for("a leader", || self.scene.leader())
    }

    fn follower(&self) -> u8 {
        self.leader() % self.scene.setup.replicas + 1
    }
}

/// Runs `background` in a thread. Its channel closes when `work` ends or panics.
fn beside<T>(background: impl FnOnce(Receiver<()>) + Send, work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let (_working, ended) = channel();
        scope.spawn(|| background(ended));
        work()
    })
}
