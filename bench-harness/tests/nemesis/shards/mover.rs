//! The moving command as a process of its own: this test's program, which makes the call of `quorate shards`.
//!
//! The steps from the hold to the end of a move take milliseconds, so a kill at a random time rarely hits them.
//! Therefore the process says when it has got an answer, and waits for a line before it goes on. It gets that line
//! at once, unless the test is [aiming](Mover::steps).

use std::io::{self, BufRead, BufReader, Write};
use std::pin::pin;
use std::process::{self, Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use quorate_client::shard::ShardId;
use quorate_client::{Client, ErrorKind, MoveStage};
use serde::{Deserialize, Serialize};

const TEST: &str = "shards::shards_come_and_go_while_leaders_and_the_mover_are_killed";

/// The variable that makes the test a mover. It holds the servers and the task.
const ORDER: &str = "QUORATE_NEMESIS_MOVER";

/// Lines that the process prints.
const STEP: &str = "step";
pub(super) const MOVED: &str = "moved";
pub(super) const ABORTED: &str = "aborted";
pub(super) const DONE: &str = "done";
pub(super) const GAVE_UP: &str = "gave up";

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Task {
    Add(Vec<String>),
    Rebalance,
    Remove(ShardId),
}

/// The mover waits until this is dropped.
pub(super) type Pause = Sender<()>;

/// A running mover. Dropping it kills the process.
pub(super) struct Mover {
    child: Child,
    pauses: Arc<Mutex<Sender<Pause>>>,
    /// Returns the lines that the process has printed, without its steps.
    reader: Option<JoinHandle<Vec<String>>>,
}

impl Mover {
    /// Starts the process, and returns it with its [steps](Self::steps).
    pub(super) fn start(servers: &[String], task: &Task) -> (Self, Receiver<Pause>) {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--include-ignored", "--exact", TEST, "--nocapture"]);
        command.env(ORDER, serde_json::to_string(&(servers, task)).unwrap());
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let (mut input, output) = (child.stdin.take().unwrap(), child.stderr.take().unwrap());
        let (pauses, steps) = mpsc::channel();
        let pauses = Arc::new(Mutex::new(pauses));
        let reader = thread::spawn({
            let pauses = Arc::clone(&pauses);
            move || {
                let mut said = Vec::new();
                for line in BufReader::new(output).lines().map_while(Result::ok) {
                    if line != STEP {
                        said.push(line);
                        continue;
                    }
                    let (pause, ended) = mpsc::channel();
                    drop(pauses.lock().unwrap().send(pause));
                    _ = ended.recv();
                    _ = writeln!(input); // The process may have been killed.
                }
                said
            }
        });
        (Self { child, pauses, reader: Some(reader) }, steps)
    }

    /// Makes the mover pause before each step, until the receiver is dropped.
    pub(super) fn steps(&self) -> Receiver<Pause> {
        let (pauses, steps) = mpsc::channel();
        *self.pauses.lock().unwrap() = pauses;
        steps
    }

    pub(super) fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    /// Kills the process with SIGKILL. Returns false if it had ended by itself.
    pub(super) fn kill(&mut self) -> bool {
        self.child.kill().unwrap();
        self.child.wait().unwrap().code().is_none()
    }

    /// The lines that the process has printed. It must have ended, and all pauses must be dropped.
    pub(super) fn said(mut self) -> Vec<String> {
        let said = self.reader.take().unwrap().join().unwrap();
        let status = self.child.wait().unwrap();
        let is_explained = said.iter().any(|line| line == DONE || line.starts_with(GAVE_UP));
        assert!(is_explained || status.code().is_none(), "the mover has failed:\n{}", said.join("\n"));
        said
    }
}

impl Drop for Mover {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Does the task if this process was started as a mover. Returns whether it was.
pub(super) fn run_if_child() -> bool {
    let Ok(order) = std::env::var(ORDER) else { return false };
    let (servers, task): (Vec<String>, Task) = serde_json::from_str(&order).unwrap();
    let shards =
        Client::connect(servers).unwrap().shards().force(true).on_progress(|progress| match progress.stage {
            MoveStage::Moved => say(MOVED),
            MoveStage::Aborted => say(ABORTED),
            _ => {}
        });
    let mut call = pin!(async {
        match task {
            Task::Add(servers) => shards.add(servers).await.map(drop),
            Task::Rebalance => shards.rebalance().await,
            Task::Remove(shard) => shards.remove(shard).await,
        }
    });
    let result = smol::block_on(std::future::poll_fn(|cx| {
        say(STEP);
        if io::stdin().read_line(&mut String::new()).unwrap() == 0 {
            process::exit(1); // The test has ended.
        }
        call.as_mut().poll(cx)
    }));
    match result {
        Ok(()) => say(DONE),
        Err(error) if matches!(error.kind(), ErrorKind::Retryable | ErrorKind::OutcomeUnknown) => {
            say(&format!("{GAVE_UP}: {error}"));
        }
        Err(error) => panic!("no fault explains this: {error:?}"),
    }
    true
}

/// Prints a line in one piece, so that a kill does not tear it.
fn say(line: &str) {
    io::stderr().write_all(format!("{line}\n").as_bytes()).unwrap();
}
