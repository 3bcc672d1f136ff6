//! Runs a test in a process of its own. The other tests of a suite share one process. The client's suite uses
//! this module, too.
//!
//! A test needs a process of its own if it
//!
//! - starts a node again in a thread of its process. While another test starts a program, the new process
//!   holds the ports and the lock of the node that has just ended;
//! - counts the threads of its process;
//! - holds up the thread that all clients and nodes of its process need for their sockets and timers.

use std::process::Command;
use std::{env, thread};

/// Environment variable of a process that runs only one test.
const IS_ALONE: &str = "TEST_IS_ALONE";

/// Returns none in the process that all tests share. The calling test has then passed in another process.
pub(crate) fn alone() -> Option<()> {
    if env::var_os(IS_ALONE).is_some() {
        return Some(());
    }
    let name = thread::current().name().unwrap().to_owned();
    let mut test = Command::new(env::current_exe().unwrap());
    let output = test.args(["--include-ignored", "--exact", &name]).env(IS_ALONE, "").output().unwrap();
    let told = String::from_utf8_lossy(&output.stdout);
    assert!(told.contains("1 passed"), "{told}");
    None
}
