//! The Redis proxy, as a process in front of a cluster.

mod atomic;
mod bad_input;
mod batches;
mod commands;
mod credentials;
mod databases;
mod failover;
mod foreign;
mod hot_keys;
mod large;
mod logins;
mod process;
mod regions;
mod scripts;
mod shards;
mod spread_reads;
mod tls;
mod users;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use quorate_server::testing::TestCluster;

use crate::programs::{PATIENCE, quorate, servers};

/// A running `quorate redis`, which is killed when this is dropped.
pub(crate) struct Proxy {
    pub(crate) process: Child,
    pub(crate) address: String,
}

impl Proxy {
    pub(crate) fn start(cluster: &TestCluster, arguments: &[&str]) -> Self {
        Self::of(quorate(&servers(cluster), &[&["redis", "--listen", "127.0.0.1:0"], arguments].concat()))
    }

    /// Starts a proxy with a token of its own.
    fn lending(cluster: &TestCluster, token: &str) -> Self {
        let mut command = quorate(&servers(cluster), &["redis", "--listen", "127.0.0.1:0"]);
        command.env("QUORATE_REDIS_TOKEN", token);
        Self::of(command)
    }

    /// Runs a command that starts a proxy, and waits until it listens.
    pub(crate) fn of(mut command: Command) -> Self {
        let mut process = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let address = line.split_whitespace().find(|word| word.contains(':')).expect("it listens").into();
        Self { process, address }
    }

    /// Connects with a real library.
    pub(crate) fn library(&self) -> redis::Connection {
        let connection =
            redis::Client::open(format!("redis://{}", self.address)).unwrap().get_connection().unwrap();
        connection.set_read_timeout(Some(PATIENCE)).unwrap();
        connection
    }

    /// Reads the log up to a line with these words. Standard error must be a pipe.
    fn wait_logged(&mut self, words: &str) -> String {
        let mut lines = BufReader::with_capacity(1, self.process.stderr.as_mut().unwrap()).lines();
        lines.find_map(|line| line.ok().filter(|line| line.contains(words))).expect("the proxy runs")
    }

    pub(crate) fn connect(&self) -> Raw {
        Raw::connect(&self.address)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

/// Starts one node that does not wait for its disk, and a proxy in front of it.
pub(crate) fn small(arguments: &[&str]) -> (TestCluster, Proxy) {
    let cluster = crate::shards::builder(1).start().unwrap();
    let proxy = Proxy::start(&cluster, arguments);
    (cluster, proxy)
}

/// A connection that shows the bytes of replies, with a space in the place of each line end.
pub(crate) struct Raw(pub(crate) BufReader<TcpStream>);

impl Raw {
    pub(crate) fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self(BufReader::new(stream))
    }

    pub(crate) fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
    }

    /// Sends inline commands at once, and returns their replies. ` ; ` stands between them, on both sides.
    pub(crate) fn ask(&mut self, commands: &str) -> String {
        self.send(commands.replace(" ; ", "\r\n") + "\r\n");
        commands.split(" ; ").map(|_| self.reply()).collect::<Vec<_>>().join(" ; ")
    }

    /// Sends one command as a library does, and returns its reply.
    pub(crate) fn call(&mut self, words: &[&str]) -> String {
        self.send(redis::cmd(words[0]).arg(&words[1..]).get_packed_command());
        self.reply()
    }

    /// Waits until the proxy ends the connection, which must have no further reply.
    #[track_caller]
    pub(crate) fn assert_ends(&mut self) {
        assert_eq!(self.0.read(&mut [0]).unwrap(), 0, "{}", self.reply());
    }

    /// Reads one reply, without the lengths of its strings. It is empty if the connection was closed.
    pub(crate) fn reply(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        let line = line.strip_suffix("\r\n").unwrap_or(&line);
        match (line.chars().next(), line.get(1..).and_then(|count| count.parse::<usize>().ok())) {
            (Some(mark @ ('$' | '=')), Some(length)) => {
                let mut bytes = vec![0; length + 2];
                self.0.read_exact(&mut bytes).unwrap();
                format!("{mark}{}", bytes.strip_suffix(b"\r\n").unwrap().escape_ascii())
            }
            (Some(mark @ ('*' | '~' | '%')), Some(count)) => {
                let items: Vec<_> =
                    (0..count * if mark == '%' { 2 } else { 1 }).map(|_| self.reply()).collect();
                format!("{mark}[{}]", items.join(" "))
            }
            _ => line.into(),
        }
    }
}

/// The first word of each reply.
pub(crate) fn kinds(replies: &str) -> Vec<&str> {
    replies.split(" ; ").map(|reply| reply.split(' ').next().unwrap()).collect()
}

/// How many groups of commands a proxy may have cut short since then, because they had run for 20 ms.
fn cuts_since(began: Instant) -> u64 {
    began.elapsed().as_millis() as u64 / 20
}
