//! A thread for the work on old segments, which would delay the log's own syncs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use crate::support::thread_group;

type Job = Box<dyn FnOnce() + Send>;

/// Does jobs in order. Until it is started, the caller's thread does them.
#[derive(Default)]
pub(super) struct BackgroundThread {
    thread: Option<(Sender<Job>, JoinHandle<()>)>,
    /// Tells jobs to leave for the next start what can wait, because the log is being closed.
    pub(super) is_closing: Arc<AtomicBool>,
}

impl BackgroundThread {
    /// Starts the thread. After `delay`, it calls `idle_step` whenever no job waits, until that returns false.
    pub(super) fn start(
        &mut self,
        delay: Duration,
        mut idle_step: impl FnMut() -> bool + Send + 'static,
    ) -> io::Result<()> {
        let (sender, jobs) = mpsc::channel::<Job>();
        let started_at = Instant::now();
        let thread =
            Builder::new().name("log-background".into()).spawn(thread_group::reporting(move || {
                loop {
                    // After the delay the timeout is zero, so the idle steps run without a pause, but jobs still come
                    // first.
                    match jobs.recv_timeout(delay.saturating_sub(started_at.elapsed())) {
                        Ok(job) => job(),
                        Err(RecvTimeoutError::Timeout) if idle_step() => {}
                        Err(_) => break,
                    }
                }
                // No idle step is left to do, so the thread can block until the next job or the end of the log.
                jobs.into_iter().for_each(|job| job());
            }))?;
        self.thread = Some((sender, thread));
        Ok(())
    }

    pub(super) fn is_started(&self) -> bool {
        self.thread.is_some()
    }

    pub(super) fn run(&self, job: impl FnOnce() + Send + 'static) {
        match &self.thread {
            // Sending fails only if the thread has panicked. The job may be a sync, so it must run all the same.
            Some((jobs, _)) => jobs.send(Box::new(job)).unwrap_or_else(|error| error.0()),
            None => job(),
        }
    }

    /// Waits for all jobs so far.
    #[cfg(test)]
    pub(super) fn wait_for_jobs(&self) {
        let (sender, receiver) = mpsc::channel();
        self.run(move || sender.send(()).unwrap());
        receiver.recv().unwrap();
    }
}

impl Drop for BackgroundThread {
    fn drop(&mut self) {
        self.is_closing.store(true, Ordering::Relaxed);
        if let Some((jobs, thread)) = self.thread.take() {
            // The thread ends only when its channel is closed.
            drop(jobs);
            let _ = thread.join(); // A thread that has panicked has reported that.
        }
    }
}
