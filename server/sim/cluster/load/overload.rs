//! An application uses most of the capacity. For a while, it calls much more, or a part becomes much slower.
//!
//! - A burst does not fail if the capacity suffices for it within the timeout.
//! - During a surge, most of the capacity goes to calls that succeed.
//! - All calls succeed that begin 5 s after the overload, or 2.5 timeouts if that is longer.

use std::rc::Rc;

use quorate_protocol::Quorums;

use super::application::{Application, OVERHEAD_BYTES, Profile, TIMEOUT};
use super::bottleneck::Bottleneck;
use crate::sim::cluster::{Cluster, cluster};
use crate::sim::world::campaign::{Campaign, expect};
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, below, count, note, now, one_in, one_of};
use crate::sim::world::tasks::sleep;

/// The capacity is low, as each call costs real time. But a thinner link would be full of heartbeats.
const CALLS_PER_SECOND_MIN: u64 = 40;
const BYTES_PER_SECOND_MIN: u64 = 40_000;

/// The most that a refusal may take of the leader's link.
const REFUSAL_BYTES: u64 = 50;

const USUAL_LOAD_PERCENT: u64 = 70;
const GOODPUT_PERCENT_MIN: u64 = 80;
const RECOVERY_MAX: Moment = 5 * SECOND;

/// The first calls of a surge succeed even in a cluster that collapses, as its queues are still empty.
const WARMUP: Moment = 4 * SECOND;

const BURSTS: &str = "bursts";
const SURGES: &str = "surges";
const SLOW_PARTS: &str = "slowdowns of a part";
const SLOW_LEADERS: &str = "slowdowns of the leader's links";
const SLOW_SYNCS: &str = "slowdowns of syncs";

const CAMPAIGN: Campaign = Campaign {
    test: "sim::cluster::load::overload::many",
    run,
    sample: 8,
    seconds: 8,
    common_events: &[BURSTS, SURGES, "Refusals", "Checkpoints"],
    events: || [Bottleneck::COUNTED, [SLOW_PARTS, SLOW_LEADERS, SLOW_SYNCS, "Reads"]].concat(),
    mutants: &[],
};

fn run(length: Moment) {
    let bottleneck = one_of(&Bottleneck::ALL);
    let quorum = match bottleneck {
        // The links between nodes limit nothing at n = 1.
        Bottleneck::Links | Bottleneck::Interfaces => one_of(&[2, 2, 3]),
        Bottleneck::Disks | Bottleneck::ClientLink => one_of(&[1, 2, 2, 3]),
    };
    let profile = Profile {
        clients: one_of(&[1, 2, 4, 8]),
        value_bytes: if one_in(16) { one_of(&[256, 32 << 10]) } else { one_of(&[1000, 3000, 6000]) },
        reads_in_100: if bottleneck == Bottleneck::ClientLink && one_in(3) { 100 } else { 0 },
        timeout: one_of(&[TIMEOUT / 2, TIMEOUT, TIMEOUT, 2 * TIMEOUT]),
    };
    let call_bytes = profile.value_bytes + OVERHEAD_BYTES;
    let calls_per_second = CALLS_PER_SECOND_MIN.max(BYTES_PER_SECOND_MIN / call_bytes);
    let capacity = calls_per_second * call_bytes;
    note(|| format!("PLAN: n = {quorum}, {bottleneck:?} of {capacity} B/s, {profile:?}"));
    super::run(super::healthy_plan(Quorums::new(3, quorum).unwrap()), async move {
        let machine = ClientMachine::new(1, 0);
        let application = Application::start(machine, profile).await;
        bottleneck.limit(machine, capacity);
        if one_in(2) {
            // A burst may get into one sync, and a disk counts as stalled if that takes 2 s.
            let time = if bottleneck == Bottleneck::Disks {
                profile.timeout.min(2 * SECOND)
            } else {
                profile.timeout
            };
            burst(&application, calls_per_second * time / SECOND).await;
        }
        let load = application.offer(calls_per_second * USUAL_LOAD_PERCENT / 100);
        sleep(SECOND).await;
        if one_in(2) {
            // The leader's interface carries a write twice, and a refusal once.
            let refusal_percent =
                if bottleneck == Bottleneck::Interfaces { 100 * REFUSAL_BYTES / (2 * call_bytes) } else { 0 };
            surge(&application, calls_per_second, refusal_percent, length).await;
        } else {
            slow_down(machine, capacity / (2 + below(19)));
            sleep(SECOND + below(length)).await;
            cluster(Cluster::heal);
            bottleneck.limit(machine, capacity);
        }
        // A client queues the calls of up to one timeout, and only the spare capacity drains them.
        let recovery = RECOVERY_MAX.max(RECOVERY_MAX * profile.timeout / TIMEOUT);
        let recovered = now() + recovery;
        sleep(recovery + TIMEOUT).await;
        drop(load);
        application.drain().await;
        application.check_served_since(recovered, "calls fail long after an overload");
    });
}

/// Begins a good part of the calls that fit into their time, all at once.
async fn burst(application: &Rc<Application>, calls_max: u64) {
    count(BURSTS);
    let percent = 40 + below(41);
    (0..calls_max * percent / 100).for_each(|_| application.begin_call());
    application.drain().await;
    application.check_served_since(0, &format!("a burst fails that needs {percent} % of its time"));
}

/// A refusal takes `refusal_percent` of the capacity that a success takes.
async fn surge(application: &Rc<Application>, calls_per_second: u64, refusal_percent: u64, length: Moment) {
    count(SURGES);
    let multiple = one_of(&[2, 2, 3, 5]);
    note(|| format!("FAULT: {multiple} times the capacity"));
    let _surge = application.offer(multiple * calls_per_second - calls_per_second * USUAL_LOAD_PERCENT / 100);
    sleep(WARMUP).await;
    let before = application.successes();
    sleep(length).await;
    let percent = 100 * (application.successes() - before) * SECOND / (calls_per_second * length);
    let used_percent = percent + (multiple - 1) * refusal_percent;
    expect(
        used_percent >= GOODPUT_PERCENT_MIN,
        format_args!("goodput is {percent} % at {multiple} times the capacity"),
    );
}

fn slow_down(client: ClientMachine, bytes_per_second: u64) {
    let leader = cluster(|cluster| cluster.leader()).expect("a healthy cluster keeps its leader");
    let kind = one_of(&[SLOW_PARTS, SLOW_PARTS, SLOW_LEADERS, SLOW_SYNCS]);
    count(kind);
    match kind {
        SLOW_PARTS => {
            let part = one_of(&[Bottleneck::Links, Bottleneck::Interfaces, Bottleneck::ClientLink]);
            note(|| format!("FAULT: {part:?} of {bytes_per_second} B/s"));
            part.limit(client, bytes_per_second);
        }
        SLOW_LEADERS => {
            note(|| format!("FAULT: the leader has links of {bytes_per_second} B/s"));
            Bottleneck::Links.limit_at(leader, bytes_per_second);
        }
        _ => cluster(|cluster| {
            let delay = (200 + below(1300)) * MILLISECOND;
            let hosts = if one_in(2) { leader..leader + 1 } else { cluster.hosts(1) };
            note(|| format!("FAULT: the machines {hosts:?} sync in {delay} µs"));
            hosts.for_each(|host| cluster.machines[host].drive.plan.delay = delay);
        }),
    }
}

#[test]
fn one_overloaded_cluster_keeps_its_goodput_and_recovers() {
    CAMPAIGN.run_one(0);
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn many_overloaded_clusters_keep_their_goodput_and_recover() {
    CAMPAIGN.run_many();
}
