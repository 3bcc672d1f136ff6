//! Notices when the machine or its disk stands still. An election or a lost lock is then no fault of the cluster.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::Scope;
use std::time::{Duration, Instant};

use crate::endurance::journal::Journal;
use crate::endurance::plan::ELECTION_TIMEOUT;

const PAUSE: Duration = Duration::from_millis(250);

/// Starts a thread that sleeps and syncs in turn, until the result is dropped.
pub(crate) fn witness<'a>(scope: &'a Scope<'a, '_>, directory: &Path, journal: &'a Journal) -> Sender<()> {
    let file = tempfile::tempfile_in(directory).unwrap();
    let (handle, dropped) = mpsc::channel();
    scope.spawn(move || {
        let mut since = Instant::now();
        while dropped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
            file.write_all_at(&[1], 0).and_then(|()| file.sync_all()).unwrap();
            let now = Instant::now();
            if now - since > ELECTION_TIMEOUT / 2 {
                journal.cause(since);
                journal.count("seen", "stall of the machine");
            }
            since = now;
        }
    });
    handle
}
