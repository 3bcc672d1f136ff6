//! The real program `quorate`, as an operator runs it beside the load.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use bench_harness::systems::quorate::members::Members;

use super::load::Call;
use super::scene::harness;
use crate::endurance::programs::{Process, Programs};
use crate::support::{said, wait_for};

const POLL: Duration = Duration::from_secs(1);

/// `status` must not be `well` once calls have failed in each of this many seconds.
const FAILING_SECONDS_MAX: u64 = 5;

/// The programs beside the harness.
pub(super) fn programs() -> Programs {
    let directory = harness().parent().unwrap().to_owned();
    assert!(directory.join("quorate").exists(), "`quorate` is missing: use --workspace, without --test");
    Programs { directory }
}

pub(super) struct Commands {
    pub(super) servers: String,
    logs: PathBuf,
}

impl Commands {
    pub(super) fn new(members: &Members, logs: &Path) -> Self {
        Self { servers: members.addresses_from(1).join(","), logs: logs.to_owned() }
    }

    pub(super) fn quorate(&self, arguments: &[&str]) -> Command {
        let mut command = programs().command("quorate");
        command.args(["--servers", &self.servers]).args(arguments);
        command
    }

    /// Starts a command, whose log is named after its first word.
    pub(super) fn start(&self, arguments: &[&str], input: Stdio) -> Process {
        Process::start(
            self.quorate(arguments).stdin(input),
            self.logs.join(arguments[0]).with_extension("log"),
        )
        .unwrap()
    }

    /// Waits for a leader that `status` names.
    pub(super) fn leader(&self) -> u8 {
        wait_for("a leader", || {
            let said = said(&self.quorate(&["status"]).output().unwrap());
            said.split_once(" leads")?.0.rsplit(' ').next()?.parse().ok()
        })
    }

    /// Takes a lock with the default TTL. The process ends if the lock is lost.
    pub(super) fn lock(&self) -> Process {
        let mut command = self.quorate(&["lock", "lock", "--", "/bin/sh", "-c", "echo taken; read line"]);
        let holder = Process::start(command.stdin(Stdio::piped()), self.logs.join("lock.log")).unwrap();
        wait_for("the lock", || holder.printed().contains("taken").then_some(()));
        holder
    }

    /// Runs `status` again and again during `work`.
    pub(super) fn watch(&self, work: impl FnOnce()) -> Vec<Verdict> {
        let (working, ended) = channel::<()>();
        let (began, mut log) = (Instant::now(), File::create(self.logs.join("status.log")).unwrap());
        let poll = move || {
            let mut verdicts = Vec::new();
            while ended.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
                let (asked, output) = (Instant::now(), self.quorate(&["status"]).output().unwrap());
                writeln!(log, "after {:.1?}:", asked - began).unwrap();
                log.write_all(&output.stdout).unwrap();
                let sentence = said(&output).split(" ┌").next().unwrap().to_owned();
                verdicts.push(Verdict { asked, sentence });
            }
            verdicts
        };
        thread::scope(|scope| {
            let verdicts = scope.spawn(poll);
            work();
            drop(working);
            verdicts.join().unwrap()
        })
    }
}

/// The first sentence of `status`.
pub(super) struct Verdict {
    asked: Instant,
    pub(super) sentence: String,
}

impl Verdict {
    /// Whether it is `well` although calls keep failing, or blames only nodes that are not `slow`.
    pub(super) fn is_wrong(&self, calls: &[Call], slow: &[u8]) -> bool {
        if !self.sentence.starts_with("well") {
            let blamed = blamed(&self.sentence);
            return !blamed.is_empty() && !slow.iter().any(|node| blamed.contains(node));
        }
        let failed = calls.iter().filter(|call| call.result.is_err());
        let ages = failed.filter_map(|call| self.asked.checked_duration_since(call.ended));
        (0..=FAILING_SECONDS_MAX).all(|second| ages.clone().any(|age| age.as_secs() == second))
    }
}

/// The nodes that a sentence names, unless it only says that they lead.
fn blamed(sentence: &str) -> Vec<u8> {
    let lists = sentence.split("node").skip(1).filter(|rest| rest.split(' ').nth(2) != Some("leads"));
    let numbers = lists.flat_map(|rest| {
        let words = rest.split([';', ':', ')', '\'']).next().unwrap().split([' ', ',']);
        words.filter(|word| !["", "s", "and"].contains(word)).map_while(|word| word.parse::<u8>().ok())
    });
    numbers.collect()
}

#[test]
fn a_sentence_blames_the_nodes_that_it_names_for_more_than_leading() {
    assert_eq!(blamed("has problems (see nodes 2, 3 and 5); node 1 leads in term 4"), [2, 3, 5]);
    assert_eq!(blamed("2 nodes must store a write, but node 1's disk is slow; node 1 leads"), [1]);
}
