//! What takes place beside the application. Each event is prepared while the cluster is still fast.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bench_harness::systems::quorate::proxy::CLIENTS;
use quorate_client::blocking::{Wait, iter};
use quorate_client::prefix;
use quorate_client::redis::resp;

use super::application::through_library;
use super::{Day, Outcome, Site};
use crate::endurance::programs::Process;
use crate::support::WAIT_MAX;

/// The length of an event that has no end of its own.
const LENGTH: Duration = Duration::from_secs(6);

/// Bulk work that takes longer counts as stuck. The slowest import needs over a minute.
const BULK_TIME_MAX: Duration = Duration::from_secs(120);

const BULK_PREFIX: &str = "bulk/";
const BULK_VALUE_BYTES: usize = 4000;

/// A bulk writer's values are so large that this many use the whole capacity.
const LARGE_WRITES_PER_SECOND: u64 = 10;

const POLL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    Nothing,
    /// This many other connections fill the client's link.
    Uploads(u64),
    /// A second client keeps this many large writes in flight.
    Writer(u64),
    Import,
    /// A connection of the Redis proxy sends a long pipeline, and `PING`s while it waits.
    Pipeline,
    /// Half of the slots move to a new shard, and back.
    Move,
    RegionCatchUp,
    FollowerCatchUp,
    LeaderStall(Duration),
    FollowerStall(Duration),
}

impl Event {
    /// How many loads share the capacity, the application included.
    pub(crate) fn loads(self) -> u64 {
        match self {
            Self::Nothing | Self::LeaderStall(_) | Self::FollowerStall(_) => 1,
            Self::Uploads(connections) => connections + 1,
            _ => 2,
        }
    }
}

pub(super) fn run(day: &Day, site: &Site) -> Result<Outcome> {
    match day.event {
        Event::Nothing => day.observe(site, || {
            thread::sleep(LENGTH);
            Ok(())
        }),
        Event::Uploads(connections) => day.observe(site, || upload(site, connections)),
        Event::Writer(in_flight) => day.observe(site, || write_large_values(day, site, in_flight)),
        Event::Import => import(day, site),
        Event::Pipeline => day.observe(site, || send_pipeline(day, site)),
        Event::Move => move_slots(day, site),
        Event::RegionCatchUp => catch_up_region(day, site),
        Event::FollowerCatchUp => catch_up_follower(day, site),
        Event::LeaderStall(length) => day.observe(site, || stall(site, site.leader(), length)),
        Event::FollowerStall(length) => day.observe(site, || stall(site, site.follower(), length)),
    }
}

fn upload(site: &Site, connections: u64) -> Result<()> {
    let any_port = "127.0.0.1:0".parse()?;
    let sink = TcpListener::bind(any_port)?;
    let front = site.scene.cluster.front().unwrap();
    let link = front.add_links(&[CLIENTS], site.leader(), any_port, sink.local_addr()?)?;
    let end = Instant::now() + LENGTH;
    for _ in 0..connections {
        let mut sender = TcpStream::connect(link.address())?;
        // The threads end when the scene closes its links, at the latest.
        thread::spawn(move || while Instant::now() < end && sender.write_all(&[0; 4096]).is_ok() {});
        let (mut receiver, _) = sink.accept()?;
        thread::spawn(move || io::copy(&mut receiver, &mut io::sink()));
    }
    thread::sleep(LENGTH);
    Ok(())
}

fn write_large_values(day: &Day, site: &Site, in_flight: u64) -> Result<()> {
    let value_bytes = day.network.bytes_per_second / LARGE_WRITES_PER_SECOND;
    let options = format!("--in-flight={in_flight} --value-size={value_bytes}B --timeout=5s");
    let (calls, ()) = through_library(site, "writer", &options, || thread::sleep(LENGTH))?;
    ensure!(calls.have_succeeded(), "{calls}");
    Ok(())
}

fn import(day: &Day, site: &Site) -> Result<Outcome> {
    let mut file = tempfile::NamedTempFile::new()?;
    for (key, value) in items(day) {
        writeln!(file, "{key}\t{value}")?;
    }
    let outcome = day.observe(site, || succeed(site.commands.start(&["import"], file.reopen()?.into())))?;
    ensure!(outcome.event.is_err() || has_items(day, site)?, "the import has left keys out");
    Ok(outcome)
}

fn send_pipeline(day: &Day, site: &Site) -> Result<()> {
    let mut pipeline = Vec::new();
    for (key, value) in items(day) {
        resp::command(&[b"SET", key.as_bytes(), value.as_bytes()], &mut pipeline);
    }
    let mut stream = TcpStream::connect(site.proxy(day.application.timeout))?;
    stream.set_read_timeout(Some(WAIT_MAX))?;
    stream.set_write_timeout(Some(WAIT_MAX))?;
    // The replies are short enough to wait in the socket.
    stream.write_all(&pipeline)?;
    for _ in 0..LENGTH.as_secs() {
        thread::sleep(Duration::from_secs(1));
        stream.write_all(b"PING\r\n")?;
    }
    let mut replies = BufReader::new(stream).lines();
    for (key, _) in items(day) {
        let reply = replies.next().context("the proxy has closed the connection")??;
        ensure!(reply == "+OK", "SET {key}: {reply}");
    }
    Ok(())
}

fn move_slots(day: &Day, site: &Site) -> Result<Outcome> {
    let other = Site::start(&["--shard=2"]);
    fill(day, site)?;
    // The harness does not connect to a cluster that has shards already.
    let outcome = day.observe(site, || {
        quorate(site, &["shards", "add", other.scene.cluster.advertised().address(1)])?;
        quorate(site, &["shards", "rebalance", "--force"])?;
        quorate(site, &["shards", "remove", "2", "--force"])
    })?;
    ensure!(outcome.event.is_err() || has_items(day, site)?, "the moves have lost keys");
    Ok(outcome)
}

fn catch_up_region(day: &Day, site: &Site) -> Result<Outcome> {
    let other = Site::start(&[]);
    let (eu, us) = (format!("eu={}", other.commands.servers), format!("us={}", site.commands.servers));
    quorate(&other, &["regions", "add", &eu, &us, "--prefix", BULK_PREFIX])?;
    fill(day, &other)?;
    day.observe(site, || {
        let replicator = other.commands.start(&["regions", "replicate"], Stdio::null());
        let client = site.scene.cluster.members().client_of_all()?;
        // A scan in each round would keep a processor busy.
        let (last, _) = items(day).last().unwrap();
        wait_until(|| {
            Ok(client.get(&last).wait().is_ok_and(|read| read.value.is_some()) && has_items(day, site)?)
        })
        .with_context(|| replicator.printed())
    })
}

fn catch_up_follower(day: &Day, site: &Site) -> Result<Outcome> {
    let cluster = &site.scene.cluster;
    let follower = site.follower();
    // A cut would keep the missed entries in the link, and deliver them at once.
    cluster.set_link(follower, "10kB/s".parse().unwrap())?;
    fill(day, site)?;
    day.observe(site, || cluster.members().wait_caught_up(WAIT_MAX, &mut || Ok(())).wait().map(drop))
}

fn stall(site: &Site, node: u8, length: Duration) -> Result<()> {
    // A sync that has begun keeps its delay. So only one sync stalls.
    site.scene.cluster.slow_sync(node, length)?;
    thread::sleep(length / 2);
    site.scene.cluster.slow_sync(node, Duration::ZERO)?;
    thread::sleep(LENGTH);
    Ok(())
}

/// The keys and values of the bulk work.
fn items(day: &Day) -> impl ExactSizeIterator<Item = (String, String)> {
    let numbers = 0..day.bulk_bytes as usize / BULK_VALUE_BYTES;
    numbers.map(|number| (format!("{BULK_PREFIX}{number:06}"), "x".repeat(BULK_VALUE_BYTES)))
}

fn fill(day: &Day, site: &Site) -> Result<()> {
    let client = site.scene.cluster.members().client_of_all()?.with_deadline(WAIT_MAX);
    for batch in Vec::from_iter(items(day)).chunks(16) {
        client.batch_of(batch.iter().map(|(key, value)| client.set(key, value))).wait()?;
    }
    Ok(())
}

fn has_items(day: &Day, site: &Site) -> Result<bool> {
    let client = site.scene.cluster.members().client_of_all()?.with_deadline(WAIT_MAX);
    let keys: Result<Vec<_>, _> = iter(client.scan(prefix(BULK_PREFIX.as_bytes())).keys_only()).collect();
    Ok(keys?.len() == items(day).len())
}

fn quorate(site: &Site, arguments: &[&str]) -> Result<()> {
    succeed(site.commands.start(arguments, Stdio::null()))
}

/// Waits for a command, which must succeed.
fn succeed(mut process: Process) -> Result<()> {
    wait_until(|| Ok(process.child.try_wait()?.is_some()))?;
    ensure!(process.child.wait()?.success(), "{}", process.printed());
    Ok(())
}

fn wait_until(mut has_ended: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !has_ended()? {
        ensure!(began.elapsed() < BULK_TIME_MAX, "the work has not ended within {BULK_TIME_MAX:?}");
        thread::sleep(POLL);
    }
    Ok(())
}
