//! Starts a cluster, and programs that use it.

pub(crate) mod users;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_client::blocking::Wait;
use quorate_server::server::ServerSettings;
use quorate_server::testing::TestCluster;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// How long to wait for something that must happen.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// Starts three replicas, of which two must hold a write. Waits long for them, because other tests use the
/// machine, too. The leader and one follower have an election timeout that outlasts the pauses of a busy machine.
pub(crate) fn cluster() -> TestCluster {
    allow_more_files();
    // Node 3 keeps the short default, so that the first election does not take seconds. Alone, it cannot depose a leader.
    let lengthen_timeout = |server: &mut ServerSettings| {
        if server.identity.node.get() != 3 {
            server.node.election_timeout = Duration::from_secs(2);
        }
    };
    let cluster = TestCluster::builder(3, 2).patience(PATIENCE).start_with(lengthen_timeout).unwrap();
    let client = Client::connect(cluster.addresses()).unwrap().with_deadline(PATIENCE);
    wait_for("node 3 hands over", || {
        _ = client.hand_over(cluster.nodes().next()).wait();
        (cluster.leader().unwrap().get() != 3).then_some(())
    });
    cluster.wait_until_ready().unwrap();
    cluster
}

/// Starts a cluster, and returns it with a client that waits long.
pub(crate) fn cluster_and_client() -> (TestCluster, Client) {
    let cluster = cluster();
    let client = Client::connect([servers(&cluster)]).unwrap().with_deadline(PATIENCE);
    (cluster, client)
}

/// Returns the value of a key as text.
pub(crate) fn text_of(client: &Client, key: &str) -> Option<String> {
    client.get(key).wait().unwrap().value.map(|found| String::from_utf8(found.value).unwrap())
}

/// Raises the limit of open files to the maximum, because the nodes of many tests run in this process.
fn allow_more_files() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
}

/// Returns the addresses in the form that the programs expect.
pub(crate) fn servers(cluster: &TestCluster) -> String {
    cluster.addresses().join(",")
}

/// Ways to run a program whose input and output the test controls.
pub(crate) trait Program {
    fn start(self) -> Child;

    /// Waits until the program has ended.
    fn ended(self) -> Output;

    /// Waits until the program has succeeded, and returns its output.
    fn printed(self) -> String;
}

impl Program for Command {
    fn start(mut self) -> Child {
        self.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    fn ended(self) -> Output {
        self.start().wait_with_output().unwrap()
    }

    fn printed(self) -> String {
        let output = self.ended();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

/// Returns the command for an example that cargo has built with this test.
pub(crate) fn example(name: &str, arguments: &[&str]) -> Command {
    let path = examples().join(name);
    assert!(path.exists(), "{path:?} is not there: run `cargo build -p quorate-client --examples` first");
    let mut command = Command::new(path);
    command.args(arguments.iter().map(OsString::from));
    command
}

/// The directory of the examples, next to the programs.
fn examples() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_quorate")).with_file_name("examples")
}

/// Returns the command for `quorate`.
pub(crate) fn quorate(servers: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env("QUORATE_SERVERS", servers).args(["--timeout", "20s"]).args(arguments);
    command
}

/// Calls `look` repeatedly until it returns something.
pub(crate) fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "never happened: {what}");
        thread::sleep(Duration::from_millis(2)); // Spinning would take a core from what is awaited.
    }
}
