//! Server processes that a test manages as an operator does: with flags, and with the program `quorate`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use super::{Addresses, PROGRAM, Server, command, wait_for};

/// The flags that tell a node about the others.
pub(crate) type Settings = String;

pub(crate) struct Site {
    servers: BTreeMap<u8, Server>,
    /// The machine of each node that is not on the machine with its own number.
    pub(crate) moved: BTreeMap<u8, u8>,
    /// The administrator's token, if the cluster has users.
    pub(crate) token: Option<String>,
    has_tls: bool,
    addresses: Addresses,
    directory: TempDir,
}

/// How a command has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) code: Option<i32>,
    /// Standard output, then standard error, with single spaces between the words.
    pub(crate) text: String,
}

impl Ended {
    fn of(command: &mut Command) -> Self {
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        Self { code: output.status.code(), text: Vec::from_iter(text.split_whitespace()).join(" ") }
    }

    #[track_caller]
    pub(crate) fn expect(self, code: i32, words: &str) -> String {
        assert!(self.code == Some(code) && self.text.contains(words), "not {code}, {words:?}: {self:?}");
        self.text
    }
}

impl Site {
    pub(crate) fn new() -> Self {
        Self {
            servers: BTreeMap::new(),
            moved: BTreeMap::new(),
            token: None,
            has_tls: false,
            addresses: Addresses::take(),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    /// Issues certificates for the nodes 1 to `last`.
    pub(crate) fn with_tls(last: u8) -> Self {
        let site = Self { has_tls: true, ..Self::new() };
        site.tool("certificates init ca").expect(0, "");
        for id in 1..=last {
            site.tool(&format!("certificates issue ca --node {id} --out tls-{id}")).expect(0, "");
        }
        site
    }

    /// One node that has grown to three, and has the counter `count` at 1. Also returns the founder's settings.
    pub(crate) fn grown_from_one() -> (Self, Settings) {
        let mut site = Self::new();
        let founding = site.listing(&[1], 1);
        site.start(1, &founding);
        assert_eq!(site.run("increment count"), "1");
        site.add(&[2, 3], 1, "");
        (site, founding)
    }

    fn machine(&self, id: u8) -> u8 {
        *self.moved.get(&id).unwrap_or(&id)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// `ID=HOST:PORT` of a node.
    pub(crate) fn member(&self, id: u8) -> String {
        format!("{id}={}", self.addresses.peer(self.machine(id)))
    }

    pub(crate) fn listing(&self, ids: &[u8], quorum: u8) -> Settings {
        let members = Vec::from_iter(ids.iter().map(|id| self.member(*id)));
        format!("--quorum {quorum} --replica {}", members.join(","))
    }

    pub(crate) fn joining(&self, member: u8) -> Settings {
        format!("--join {}", self.addresses.client(self.machine(member)))
    }

    pub(crate) fn start(&mut self, id: u8, settings: &str) {
        let (client, peer) = (self.addresses.client(self.machine(id)), self.addresses.peer(self.machine(id)));
        let mut server = self.program(&format!(
            "--id {id} --data data-{id} --listen {client} --listen-peers {peer} --busy-poll-us 0 {settings}"
        ));
        if self.has_tls {
            server.arg(format!("--tls=tls-{id}"));
        }
        let started = Server::start(server, &self.path(&format!("log-{id}")));
        assert!(self.servers.insert(id, started).is_none(), "node {id} was running");
    }

    /// Starts new nodes that join `member`, and adds them with these further flags.
    pub(crate) fn add(&mut self, ids: &[u8], member: u8, flags: &str) {
        for id in ids {
            self.start(*id, &self.joining(member));
        }
        let members = Vec::from_iter(ids.iter().map(|id| self.member(*id)));
        self.run(&format!("members add {} {flags}", members.join(" ")));
    }

    pub(crate) fn server(&self, id: u8) -> &Server {
        &self.servers[&id]
    }

    /// Waits for the end of a node, and returns its log.
    pub(crate) fn ended(&mut self, id: u8) -> Ended {
        let mut server = self.servers.remove(&id).unwrap();
        Ended { code: server.wait_end().code(), text: server.log() }
    }

    pub(crate) fn stop(&mut self, id: u8) {
        self.server(id).signal(Signal::TERM);
        self.ended(id).expect(0, "");
    }

    /// Stops a node, and removes its data.
    pub(crate) fn lose_disk(&mut self, id: u8) {
        self.stop(id);
        fs::remove_dir_all(self.path(&format!("data-{id}"))).unwrap();
    }

    fn program(&self, arguments: &str) -> Command {
        let mut program = command(PROGRAM);
        program.args(arguments.split_whitespace()).current_dir(self.directory.path());
        program
    }

    /// Runs `quorate-server`.
    pub(crate) fn tool(&self, arguments: &str) -> Ended {
        Ended::of(&mut self.program(arguments))
    }

    /// Runs `quorate` with the addresses of these nodes.
    pub(crate) fn ask(&self, ids: &[u8], arguments: &str) -> Ended {
        let program = Path::new(PROGRAM).with_file_name("quorate");
        assert!(
            program.exists(),
            "{program:?} is not there: run `cargo build -p quorate-client --features cli` first"
        );
        let servers = ids.iter().map(|id| self.addresses.client(self.machine(*id)).to_string());
        let mut quorate = command(program.to_str().unwrap());
        quorate.env("QUORATE_SERVERS", Vec::from_iter(servers).join(","));
        quorate.envs(self.token.iter().map(|token| ("QUORATE_TOKEN", token)));
        if self.has_tls {
            quorate.env("QUORATE_TLS", self.path("ca"));
        }
        if !arguments.contains("--timeout") {
            quorate.arg("--timeout=30s");
        }
        Ended::of(quorate.args(arguments.split_whitespace()))
    }

    pub(crate) fn running(&self) -> Vec<u8> {
        self.servers.keys().copied().collect()
    }

    /// Runs `quorate` with the addresses of all running nodes, and expects it to succeed.
    #[track_caller]
    pub(crate) fn run(&self, arguments: &str) -> String {
        self.ask(&self.running(), arguments).expect(0, "")
    }

    /// Repeats `quorate status` for these nodes until it says the words.
    pub(crate) fn wait_for_status(&self, ids: &[u8], words: &str) -> String {
        let mut shown = String::new();
        wait_for(&format!("{words:?} in the status"), || {
            let text = self.ask(ids, "status --timeout 5s").text;
            if text != shown {
                println!("{text}");
                shown.clone_from(&text);
            }
            text.contains(words).then_some(text)
        })
    }

    /// Does the steps of "Replace a dead disk", and checks that the node has the newest data.
    pub(crate) fn replace_disk(&mut self, id: u8, settings: &str) {
        println!("node {id} gets a new disk, with {settings}");
        let count = self.run("increment count");
        self.lose_disk(id);
        self.start(id, settings);
        self.wait_for_status(&self.running(), "not admitted");
        assert!(self.run(&format!("admit {id}")).contains("is a voting member again"));
        self.check_caught_up(id, &count);
    }

    /// Checks that all nodes are up, and that this one has `count`.
    pub(crate) fn check_caught_up(&self, id: u8, count: &str) {
        self.ask(&self.running(), "wait --within 30s").expect(0, "all nodes are up");
        assert_eq!(self.ask(&[id], "get count --read local").expect(0, ""), count);
    }
}
