//! Helpers that start the program as a command and wait for conditions.

#![allow(dead_code, reason = "each test program uses its own part")]

use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use bench_harness::model::report::Report;
use rustix::process::{Pid, Signal, kill_process};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_bench-harness");

/// How long the tests wait for a condition before they fail.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

/// Reads a number from an environment variable.
pub(crate) fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is no number: {text}")))
}

/// How much a test tries: a sample, or all with `QUORATE_EXHAUSTIVE=1`.
pub(crate) fn sample_or_all<T>(sample: T, all: T) -> T {
    if setting("QUORATE_EXHAUSTIVE").is_some_and(|on| on != 0) { all } else { sample }
}

/// Tests all variants at once, as a short run waits for most of its time.
pub(crate) fn side_by_side<T: Send>(variants: impl IntoIterator<Item = T>, test: impl Fn(T) + Sync) {
    thread::scope(|scope| {
        for variant in variants {
            scope.spawn(|| test(variant));
        }
    });
}

/// Tests the variants in their order, some at once. Returns those that do not pass.
pub(crate) fn failing<T: Send>(
    variants: impl Iterator<Item = T> + Send,
    at_once: u64,
    passes: impl Fn(&T) -> bool + Sync,
) -> Vec<T> {
    let (variants, failed) = (Mutex::new(variants), Mutex::new(Vec::new()));
    let next = || variants.lock().unwrap().next();
    side_by_side(0..at_once, |_| {
        while let Some(variant) = next() {
            if !passes(&variant) {
                failed.lock().unwrap().push(variant);
            }
        }
    });
    failed.into_inner().unwrap()
}

pub(crate) fn harness(directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.arg("--output").arg(directory.join("out")).arg("--data-dir").arg(directory.join("data"));
    // An underscore stands for a space within an argument.
    command.args(arguments.split_whitespace().map(|argument| argument.replace('_', " ")));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

pub(crate) fn saved(directory: &Path) -> Report {
    let json = std::fs::read_to_string(directory.join("out/report.json")).unwrap();
    serde_json::from_str(&json).unwrap()
}

/// The field `answer` of the saved report.
pub(crate) fn answer(directory: &Path) -> serde_json::Value {
    let json = std::fs::read(directory.join("out/report.json")).unwrap();
    serde_json::from_slice::<serde_json::Value>(&json).unwrap()["answer"].take()
}

/// All that a program has printed, its result first, with single spaces between the words.
pub(crate) fn said(output: &Output) -> String {
    (text(&output.stdout) + &text(&output.stderr)).split_whitespace().collect::<Vec<_>>().join(" ")
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// The processes with this data directory in their command line: the nodes of one harness.
pub(crate) fn nodes_of(directory: &Path) -> Vec<u32> {
    let data = directory.join("data").display().to_string();
    let mut nodes = Vec::new();
    for process in std::fs::read_dir("/proc").unwrap().flatten() {
        let Some(id) = process.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let line = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
        let arguments: Vec<_> = line.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
        if arguments.get(1).is_some_and(|first| first == "node")
            && arguments.iter().any(|argument| argument.contains(&data))
        {
            nodes.push(id);
        }
    }
    nodes
}

/// The address at which a node serves clients, from its command line. None if the node has ended.
pub(crate) fn listen_address(node: u32) -> Option<String> {
    let line = std::fs::read(format!("/proc/{node}/cmdline")).ok()?;
    let mut arguments = line.split(|byte| *byte == 0).map(String::from_utf8_lossy);
    arguments.find(|argument| argument == "--listen")?;
    arguments.next().map(|address| address.into_owned())
}

/// Calls `ask` until it returns an answer.
pub(crate) fn wait_for<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(Instant::now() < deadline, "never happened: {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Reads the harness's progress lines until one contains these words.
pub(crate) fn wait_for_progress(child: &mut Child, words: &str) {
    let errors = child.stderr.as_mut().unwrap();
    let mut seen = Vec::new();
    let mut byte = [0];
    while !String::from_utf8_lossy(&seen).contains(words) {
        let read = errors.read(&mut byte).unwrap();
        assert!(read > 0, "the harness ended before {words:?}: {}", String::from_utf8_lossy(&seen));
        seen.push(byte[0]);
    }
}

pub(crate) fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

pub(crate) fn wait_until_gone(directory: &Path) {
    let deadline = Instant::now() + WAIT_MAX;
    while !nodes_of(directory).is_empty() {
        assert!(Instant::now() < deadline, "nodes are left: {:?}", nodes_of(directory));
        std::thread::yield_now();
    }
}
