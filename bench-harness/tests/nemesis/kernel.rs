//! A nemesis whose faults are the kernel's: it drops packets between [`Hosts`]. Unlike a proxy, it leaves the programs
//! to TCP's own timers, to connections that are open at one end only, and to requests that arrive long after their call.
//!
//! - The history must be linearizable, for both checkers.
//! - Writes must succeed during cuts between nodes that leave a quorum, and after each fault.
//!
//! By default one cluster meets each fault once. This command gives each cluster two minutes, and longer faults:
//!
//! ```sh
//! QUORATE_EXHAUSTIVE=1 cargo test --workspace --test nemesis kernel:: -- --ignored --nocapture
//! ```
//!
//! `QUORATE_NEMESIS_SECONDS` and `QUORATE_NEMESIS_SEED` set other runs.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bench_harness::systems::quorate::members::Members;
use quorate_client::Client;
use quorate_protocol::Quorums;
use smol::block_on;

use super::clients::{self, CALL, Clients, Load};
use super::history::{Action, Call, Key, Outcome, Recorder};
use super::overload::hosts::{HUB, Hosts, Way};
use super::scene::{Broken, judge};
use super::support::{sample_or_all, setting, wait_for};
use super::{CLUSTERS, seed};

const KEYS: Key = 12;

/// Each fault outlasts an election timeout and the deadline of a call.
const FAULT_MS_MIN: u64 = 800;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Only the clients reach the leader, so it could answer them with stale data.
    IsolatedLeader,
    /// The nodes are in two random groups.
    Partition,
    /// The other nodes get no packet from the leader.
    MuteLeader,
    /// The leader gets no packet from the other nodes.
    DeafLeader,
    /// No packet passes between any two nodes.
    Blackout,
    /// Requests arrive, but the clients get no packet.
    LostAnswers,
    /// The leader loses a share of all its packets.
    Loss,
}

const FAULTS: [Fault; 7] = [
    Fault::IsolatedLeader,
    Fault::Partition,
    Fault::MuteLeader,
    Fault::DeafLeader,
    Fault::Blackout,
    Fault::LostAnswers,
    Fault::Loss,
];

#[test]
#[ignore = "root: drops packets in network namespaces"]
fn real_processes_are_linearizable_while_the_kernel_drops_packets() {
    let clusters = sample_or_all(&CLUSTERS[..1], &CLUSTERS);
    let seconds = setting("QUORATE_NEMESIS_SECONDS").unwrap_or(sample_or_all(0, 600));
    let time = Duration::from_secs(seconds) / clusters.len() as u32;
    for (&(replicas, quorum), seed) in clusters.iter().zip(seed()..) {
        let mut directory = tempfile::tempdir().unwrap();
        directory.disable_cleanup(true);
        println!("{replicas} replicas, n = {quorum}, seed {seed}, logs in {}:", directory.path().display());
        let quorums = Quorums::new(replicas, quorum).unwrap();
        let calls = Hosts::with(replicas, directory.path(), |hosts| torment(hosts, quorums, seed, time));
        let summary = judge(&calls, directory.path());
        println!("    {summary:?}");
        assert!(summary.open > 0, "no fault has met a write");
        directory.disable_cleanup(false);
    }
}

/// Injects rounds of all faults for at least this time, and returns the history.
fn torment(hosts: &mut Hosts, quorums: Quorums, seed: u64, time: Duration) -> Vec<Call> {
    let nodes: Vec<_> = (1..=quorums.replicas()).collect();
    let members = hosts.start_cluster(&nodes, quorums.quorum());
    let (recorder, probe) = (Arc::new(Recorder::default()), hosts.client(&members).with_deadline(CALL));
    wait_for_write(&probe, &recorder, "at the start");
    let load = Load {
        connections: 8,
        callers: 4,
        keys: KEYS,
        counters: 0,
        pause: Duration::from_millis(5),
        deadline: CALL,
        patient: true,
        spreads: false,
        seed,
    };
    let clients = Clients::start(members.addresses_from(1), load, Arc::clone(&recorder));
    let (began, mut random, mut faults) = (Instant::now(), fastrand::Rng::with_seed(seed), FAULTS);
    loop {
        random.shuffle(&mut faults);
        for fault in faults {
            let broken = inject(fault, hosts, &members, &mut random);
            thread::sleep(Duration::from_millis(random.u64(FAULT_MS_MIN..sample_or_all(1200, 8000))));
            if broken.is_some_and(|broken| broken.leaves_a_quorum(&[quorums], None)) {
                wait_for_write(&probe, &recorder, &format!("during {fault:?}"));
            }
            hosts.heal();
            wait_for_write(&probe, &recorder, &format!("after {fault:?}"));
            let wanted = recorder.acknowledged() + 500;
            wait_for("more answers", || (recorder.acknowledged() >= wanted).then_some(()));
            hosts.check_running();
        }
        if began.elapsed() >= time {
            break;
        }
    }
    assert_eq!(clients.stop(), None, "a client met what no fault explains");
    for key in 0..KEYS {
        wait_for("a last read", || block_on(clients::call(&probe, &recorder, key, Action::Get)).ok());
    }
    recorder.take()
}

/// Returns the cuts between the nodes, unless the fault also meets the clients.
fn inject(fault: Fault, hosts: &Hosts, members: &Members, random: &mut fastrand::Rng) -> Option<Broken> {
    let mut nodes: Vec<_> = members.ids().collect();
    random.shuffle(&mut nodes);
    let leader = hosts.leader(members);
    let (leaders, followers) = (&[leader][..], &members.others(leader).collect::<Vec<_>>()[..]);
    let (one, other) = nodes.split_at(random.usize(1..nodes.len()));
    let cuts = match fault {
        Fault::IsolatedLeader => vec![(leaders, followers), (followers, leaders)],
        Fault::Partition => vec![(one, other), (other, one)],
        Fault::MuteLeader => vec![(leaders, followers)],
        Fault::DeafLeader => vec![(followers, leaders)],
        Fault::Blackout => vec![(&nodes[..], &nodes[..])],
        Fault::LostAnswers => {
            hosts.drop_packets(&nodes, &[HUB], 1.0);
            return None;
        }
        Fault::Loss => {
            hosts.lose(leader, Way::Both, f64::from(random.u8(10..=50)) / 100.0);
            return None;
        }
    };
    let mut broken = Broken::default();
    for (from, to) in cuts {
        hosts.drop_packets(from, to, 1.0);
        broken.cut.extend(from.iter().flat_map(|from| to.iter().map(|to| (*from, *to))));
    }
    Some(broken)
}

fn wait_for_write(client: &Client, recorder: &Recorder, when: &str) {
    wait_for(&format!("a write {when}"), || {
        let outcome = block_on(clients::call(client, recorder, 0, Action::Set(recorder.new_value())));
        outcome.ok().filter(|outcome| *outcome != Outcome::Open)
    });
}
