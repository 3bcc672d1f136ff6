//! The library's clocks, timers, random numbers, background tasks and sockets. Any release may change this module.
//!
//! They come from the operating system, unless a simulation has [replaced](replace) them on its thread. The library is
//! then deterministic. DNS lookups and TLS are not replaced.
//!
//! Virtual time stands still while a task runs, and a timer fires exactly at its instant. So a loop must never count
//! on time to pass by itself.

#[cfg(test)]
pub(crate) mod simulation;
mod socket;
mod timer;

use std::cell::Cell;
use std::future::pending;
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::panic::catch_unwind;
use std::pin::Pin;
use std::sync::Once;
use std::task::Waker;
use std::time::{Duration, Instant, SystemTime};
use std::{io, thread};

use smol::Executor;
pub use socket::Socket;
pub(crate) use socket::Stream;
pub use timer::Timer;

pub type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A replacement for the operating system.
pub trait Runtime {
    fn now(&self) -> Instant;

    fn wall_clock(&self) -> SystemTime;

    /// Returns 64 random bits.
    fn random(&self) -> u64;

    /// Wakes `waker` once [`now`](Self::now) has reached `at`. This is never cancelled.
    fn wake_at(&self, at: Instant, waker: Waker);

    /// Runs a task in the background.
    fn spawn(&self, task: Boxed<()>);

    fn connect(&self, address: SocketAddr) -> Boxed<io::Result<Box<dyn Socket>>>;
}

thread_local! {
    static REPLACEMENT: Cell<Option<&'static dyn Runtime>> = const { Cell::new(None) };
}

/// Sets the runtime of this thread. `None` is the operating system. A client must stay with the runtime that it was
/// created under.
pub fn replace(runtime: Option<&'static dyn Runtime>) {
    REPLACEMENT.set(runtime);
}

#[inline]
pub fn now() -> Instant {
    REPLACEMENT.get().map_or_else(Instant::now, Runtime::now)
}

#[inline]
pub fn elapsed(since: Instant) -> Duration {
    now().saturating_duration_since(since)
}

#[inline]
pub fn wall_clock() -> SystemTime {
    REPLACEMENT.get().map_or_else(SystemTime::now, Runtime::wall_clock)
}

/// The time on the wall clock since `since`; zero if that is in the future.
pub(crate) fn wall_clock_elapsed(since: SystemTime) -> Duration {
    wall_clock().duration_since(since).unwrap_or_default()
}

/// Returns 64 random bits, which are fit for unique ids.
pub(crate) fn random() -> u64 {
    // The keys of this hash come from the operating system. An application may seed `fastrand` alike in each process.
    REPLACEMENT.get().map_or_else(|| RandomState::new().hash_one(std::process::id()), Runtime::random)
}

/// Returns a random number from 0 to 1.
pub(crate) fn random_fraction() -> f64 {
    random() as f64 / u64::MAX as f64
}

/// Runs a task on the background thread, which all clients of the process share.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    static EXECUTOR: Executor<'static> = Executor::new();
    static THREAD: Once = Once::new();
    if let Some(runtime) = REPLACEMENT.get() {
        return runtime.spawn(Box::pin(task));
    }
    THREAD.call_once(|| {
        let run = || async_io::block_on(EXECUTOR.run(pending::<()>()));
        // If a driver panics, its client fails. Go on, so that the thread still runs the drivers of other clients.
        let run = move || while catch_unwind(run).is_err() {};
        let started = thread::Builder::new().name("quorate-client".into()).spawn(run);
        started.expect("the system lets one more thread start");
    });
    EXECUTOR.spawn(task).detach();
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    /// What would make two runs of a simulation differ.
    const NONDETERMINISTIC: &str = "Instant::now SystemTime::now .elapsed() async_io::Timer async_io::{ smol::Timer \
        TcpStream fastrand RandomState HashMap HashSet ::race .race( process::id thread:: smol::spawn smol::lock";

    fn check(path: &Path) {
        if path.file_stem().is_some_and(|name| name == "tests") {
            return;
        }
        if path.is_dir() {
            return fs::read_dir(path).unwrap().for_each(|entry| check(&entry.unwrap().path()));
        }
        let source = fs::read_to_string(path).unwrap();
        let lines = source.lines().take_while(|line| !line.ends_with("mod tests {"));
        for line in lines.filter(|line| !line.trim_start().starts_with("//")) {
            let is_deterministic = !NONDETERMINISTIC.split(' ').any(|name| line.contains(name));
            assert!(is_deterministic, "{}: use `runtime`, or a sorted collection: {line}", path.display());
        }
    }

    #[test]
    fn the_library_has_no_other_source_of_time_or_randomness() {
        for folder in ["api", "cluster", "model", "regions", "shards"] {
            check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(folder));
        }
    }
}
