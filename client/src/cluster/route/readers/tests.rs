use super::*;
use crate::model::settings::ReadFrom::{Nearest, Spread};

const MS: u64 = 1_000_000;

/// A route whose servers have answered pings, and the loads of its links.
struct Replicas {
    route: Route,
    loads: Vec<Load>,
    now: Instant,
}

impl Replicas {
    fn unknown(count: usize) -> Self {
        let addresses: Vec<_> = (0..count).map(|index| format!("host{index}:1")).collect();
        Self { route: Route::new(&addresses, true), loads: vec![Load::default(); count], now: Instant::now() }
    }

    fn at(pings_us: &[u64]) -> Self {
        let mut replicas = Self::unknown(pings_us.len());
        for (index, ping_us) in pings_us.iter().enumerate() {
            replicas.ping(index, *ping_us, false);
            replicas.loads[index].pace_ns = ping_us * 1000;
        }
        replicas
    }

    fn ping(&mut self, index: usize, took_us: u64, is_stale: bool) {
        self.route.note_ping(index, Duration::from_micros(took_us), is_stale, self.now);
    }

    fn choose(&mut self, policy: ReadFrom) -> ReadChoice {
        self.route.server_for_read(policy, self.now, |index| self.loads[index])
    }

    /// The servers of reads that each end before the next.
    fn one_by_one<const N: usize>(&mut self, policy: ReadFrom) -> [usize; N] {
        [(); N].map(|()| self.choose(policy).index)
    }

    /// How many of these concurrent reads each server gets.
    fn at_once(&mut self, policy: ReadFrom, reads: usize) -> Vec<u32> {
        for _ in 0..reads {
            let index = self.choose(policy).index;
            self.loads[index].open_calls += 1;
        }
        self.loads.iter_mut().map(|load| std::mem::take(&mut load.open_calls)).collect()
    }
}

#[test]
fn one_task_stays_at_the_fastest_replica_or_goes_round_if_it_spreads() {
    let mut replicas = Replicas::at(&[300, 100, 200]);
    assert_eq!(replicas.one_by_one(Nearest), [1, 1, 1]);
    assert_eq!(replicas.one_by_one(Spread), [2, 0, 1, 2]);
}

#[test]
fn concurrent_reads_share_the_near_replicas_and_never_go_to_a_far_one() {
    assert_eq!(Replicas::at(&[100, 80_000, 150, 120]).at_once(Nearest, 48), [16, 0, 16, 16]);
    assert_eq!(Replicas::at(&[80_000, 100, 80_000]).at_once(Nearest, 4000), [0, 4000, 0]);
    assert_eq!(Replicas::at(&[80_000, 85_000, 90_000]).at_once(Nearest, 48), [16, 16, 16]);
}

#[test]
fn a_queue_does_not_make_a_replica_look_far() {
    let mut replicas = Replicas::at(&[100, 100, 100]);
    replicas.ping(0, 40_000, false);
    replicas.ping(1, 40_000, false);
    replicas.loads.iter_mut().for_each(|load| load.pace_ns = 4 * MS);
    assert_eq!(replicas.at_once(Nearest, 30), [10, 10, 10]);
}

#[test]
fn a_slow_replica_gets_no_reads_while_another_is_much_faster() {
    for policy in [Nearest, Spread] {
        let mut replicas = Replicas::at(&[100, 100, 100]);
        replicas.loads[0].pace_ns = 50 * MS;
        assert_eq!(replicas.at_once(policy, 48), [0, 24, 24]);
    }
}

#[test]
fn reads_leave_the_local_replica_only_if_its_pings_are_slow_too() {
    let mut replicas = Replicas::at(&[100, 80_000]);
    replicas.loads[0].pace_ns = 300 * MS;
    assert_eq!(replicas.one_by_one(Nearest), [0]);
    replicas.ping(0, 300_000, false);
    assert_eq!(replicas.one_by_one(Nearest), [1]);
    replicas.loads[0].pace_ns = MS;
    assert_eq!(replicas.one_by_one(Nearest), [0], "one slow ping is not enough either");
}

#[test]
fn a_stale_replica_gets_reads_only_if_no_current_one_is_reachable() {
    for policy in [Nearest, Spread] {
        let mut replicas = Replicas::at(&[100, 80_000, 80_000]);
        replicas.ping(0, 100, true);
        assert_eq!(replicas.at_once(policy, 4), [0, 2, 2]);
        replicas.route.note_connection_loss(1, None, replicas.now);
        replicas.route.note_failed_ping(2, replicas.now);
        assert_eq!(replicas.at_once(policy, 4), [4, 0, 0]);
    }
}

#[test]
fn a_choice_is_a_guess_until_a_recent_ping_has_found_a_current_replica_or_all_have_ended() {
    let mut replicas = Replicas::unknown(3);
    assert_eq!(replicas.choose(Spread).confidence, Confidence::Guessed);
    assert_eq!(replicas.choose(Nearest).confidence, Confidence::Guessed);
    replicas.ping(1, 100, true);
    assert_eq!(replicas.choose(Nearest).confidence, Confidence::Guessed);
    replicas.ping(2, 80_000, false);
    assert_eq!(replicas.choose(Nearest), ReadChoice { index: 2, confidence: Confidence::Sure });
    replicas.now += PING_AGE_MAX;
    assert_eq!(replicas.choose(Nearest).confidence, Confidence::Guessed);
    (0..3).for_each(|index| replicas.ping(index, 100, true));
    assert_eq!(replicas.choose(Nearest).confidence, Confidence::Sure);
}

#[test]
fn a_read_waits_for_the_ping_of_a_replica_only_if_that_was_much_nearer() {
    for (ping_us, expected) in [(100, (0, Confidence::Guessed)), (70_000, (1, Confidence::Sure))] {
        let mut replicas = Replicas::at(&[ping_us, 80_000]);
        replicas.now += PING_AGE_MAX;
        replicas.ping(1, 80_000, false);
        let choice = replicas.choose(Nearest);
        assert_eq!((choice.index, choice.confidence), expected);
    }
}

#[test]
fn each_available_server_has_one_ping_at_a_time_with_a_pause_between() {
    let mut replicas = Replicas::unknown(3);
    let start = replicas.now;
    replicas.route.note_connection_loss(2, None, start);
    assert_eq!(replicas.route.take_due_pings(start), [0, 1]);
    replicas.ping(1, 100, false);
    assert_eq!(replicas.route.take_due_pings(start + PING_PAUSE / 2), [0; 0]);
    assert_eq!(replicas.route.take_due_pings(start + PING_PAUSE), [1]);
}

#[test]
fn a_client_without_a_choice_neither_pings_nor_waits() {
    let mut replicas = Replicas::unknown(1);
    assert_eq!(replicas.route.take_due_pings(replicas.now), [0; 0]);
    assert_eq!(replicas.choose(Nearest).confidence, Confidence::Sure);
}

#[test]
fn a_ping_that_is_under_way_is_not_repeated_before_its_timeout_and_a_pause() {
    let mut replicas = Replicas::unknown(2);
    let start = replicas.now;
    replicas.route.take_due_pings(start);
    assert_eq!(replicas.route.take_due_pings(start + PING_TIMEOUT), [0; 0]);
    assert_eq!(replicas.route.take_due_pings(start + PING_TIMEOUT + PING_PAUSE), [0, 1]);
}

#[test]
fn a_new_connection_is_pinged_at_once_and_its_distance_is_measured_anew() {
    let mut replicas = Replicas::at(&[100, 40_000]);
    replicas.route.servers[0].outdate_pings();
    assert_eq!(replicas.route.take_due_pings(replicas.now), [0]);
    replicas.ping(0, 200_000, false);
    assert_eq!(replicas.one_by_one(Nearest), [1]);
}

#[test]
fn a_replica_may_count_as_slow_only_if_its_pace_is_beyond_the_slack() {
    let may_be_slow = |pace_ns| Load { open_calls: 0, pace_ns }.may_count_as_slow();
    assert_eq!([0, SLACK_NS, SLACK_NS + 1].map(may_be_slow), [false, false, true]);
}
