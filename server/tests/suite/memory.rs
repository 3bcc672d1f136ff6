//! Tests that the resident memory of the program follows its store, whatever was written before.

use std::path::Path;
use std::time::Duration;

use quorate_client::{Client, WriteCall};
use quorate_protocol::request::{Consistency, Operation};

use crate::command_line::start;
use crate::support::{PATIENCE, Raw, Server, client, request};

const HOUR: Duration = Duration::from_secs(3600);

/// What a node needs beside its store under this load, mostly for the end of its log.
const ALLOWANCE_BYTES: u64 = 32 << 20;

fn node(directory: &Path) -> (Server, Client) {
    let mut server = start("--listen 127.0.0.1:0 --memory-mib 64 --watch-history-mib 1", directory);
    let address = server.announced_address().to_string();
    let client = Client::builder().servers([address]).deadline(PATIENCE).connect().unwrap();
    smol::block_on(client.get("ready")).unwrap();
    (server, client)
}

fn write_all<'a>(client: &'a Client, batch: usize, writes: impl Iterator<Item = WriteCall<'a>>) {
    let mut writes = writes.peekable();
    while writes.peek().is_some() {
        smol::block_on(client.batch_of(writes.by_ref().take(batch))).unwrap();
    }
}

/// `empty_bytes` is the resident memory of a node without keys.
fn assert_follows_estimate(server: &Server, client: &Client, empty_bytes: u64) {
    let estimate = smol::block_on(client.status(false)).unwrap().view().memory_bytes;
    let grown = server.memory().resident.saturating_sub(empty_bytes);
    assert!(grown < estimate + ALLOWANCE_BYTES, "{} MiB for a store of {} MiB", grown >> 20, estimate >> 20);
}

#[test]
#[ignore = "slow: fills the memory of a real node"]
fn keys_that_are_renewed_and_rewritten_after_a_restart_take_no_more_memory() {
    let (directory, value) = (tempfile::tempdir().unwrap(), [7; 4000]);
    let keys = || (0..14_000).map(|number| (number * 7919 % 14_000).to_string());
    let (server, client) = node(directory.path());
    let empty_bytes = server.memory().resident;
    write_all(&client, 100, keys().map(|key| client.set(key, &value[..]).ttl(HOUR)));
    drop(server);
    let (server, client) = node(directory.path());
    write_all(&client, 100, keys().rev().step_by(2).map(|key| client.expire(key, HOUR)));
    write_all(&client, 100, keys().step_by(2).map(|key| client.set(key, &value[200..])));
    assert_follows_estimate(&server, &client, empty_bytes);
}

#[test]
#[ignore = "slow: fills the memory of a real node"]
fn the_memory_of_deleted_values_goes_back_to_the_system_although_their_neighbours_stay() {
    let directory = tempfile::tempdir().unwrap();
    let (server, client) = node(directory.path());
    let empty_bytes = server.memory().resident;
    for bytes in [2000, 200_000, 20_000] {
        let (value, count) = (vec![7; bytes], (48 << 20) / bytes);
        let key = |number| format!("{bytes}/{number}");
        write_all(&client, 400_000 / bytes, (0..count).map(|number| client.set(key(number), &value[..])));
        write_all(
            &client,
            1000,
            (0..count).filter(|number| number % 10 != 0).map(|number| client.delete(key(number))),
        );
        assert_follows_estimate(&server, &client, empty_bytes);
    }
}

#[test]
#[ignore = "slow: waits until readers count as stalled"]
fn readers_that_take_no_answers_share_one_limit_and_make_way_for_one_that_does() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = start("--listen 127.0.0.1:0 --memory-mib 4", directory.path());
    let address = server.announced_address();
    let client = client(address);
    smol::block_on(client.set("large", vec![7; 1_000_000])).unwrap();
    let before = server.memory().resident;
    let get = |id| request(id, Operation::Get { consistency: Consistency::Local, key: b"large" });
    let mut readers = Vec::new();
    for _ in 0..150 {
        let mut reader = Raw::client(address);
        reader.send(&(1..=8).flat_map(get).collect::<Vec<_>>());
        readers.push(reader);
        assert!(smol::block_on(client.get("large")).unwrap().value.is_some());
        let grown = server.memory().resident.saturating_sub(before);
        assert!(grown < (68 << 20) + ALLOWANCE_BYTES, "{} MiB for {} readers", grown >> 20, readers.len());
    }
    server.wait_logged("reads its answers too slowly");
}
