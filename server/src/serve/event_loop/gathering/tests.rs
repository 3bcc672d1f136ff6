//! The policy in a queueing model: one disk that writes all that is queued with each sync, and a leader that needs
//! some time for each request. Time is simulated, so the results are exact.

use std::collections::VecDeque;

use bytes::Bytes;

use super::*;

/// The step of the simulated clock. The leader reads one request in each.
const STEP: Duration = Duration::from_micros(10);

/// The time from an answer until the client's next write has arrived.
const THERE_AND_BACK: Duration = Duration::from_micros(100);

#[derive(Clone, Copy)]
enum Load {
    /// This many clients, each of which writes again when it has its answer.
    Closed(usize),
    /// Writes that arrive at random, with this mean distance.
    Open(Duration),
}

struct Measured {
    latency: f64,
    syncs_per_write: f64,
}

fn append(last: Index, entries: &'static [u8]) -> LogCommand {
    LogCommand::Append { generation: 0, first: last, last, commit: 0, entries: Bytes::from_static(entries) }
}

fn measure(load: Load, sync: Duration, gathers: bool) -> Measured {
    let (mut gathering, mut random) = (Gathering::default(), fastrand::Rng::with_seed(1));
    let mut arrivals = match load {
        Load::Closed(clients) => VecDeque::from(vec![Time::ZERO; clients]),
        Load::Open(_) => VecDeque::new(),
    };
    let (mut unanswered, mut syncing) = (VecDeque::new(), None);
    let mut last = 0;
    let mut stored = 0;
    let mut syncs = 0;
    let mut waited = Duration::ZERO;
    for now in (0..400_000).map(|step| STEP * step) {
        if matches!(load, Load::Open(distance) if random.f64() < STEP.div_duration_f64(distance)) {
            arrivals.push_back(now);
        }
        if let Some((_, through)) = syncing.take_if(|(end, _)| *end <= now) {
            for arrived in unanswered.drain(..(through - stored) as usize) {
                waited += now - arrived;
                arrivals.extend(matches!(load, Load::Closed(_)).then_some(now + THERE_AND_BACK));
            }
            stored = through;
        }
        let arrived = arrivals.pop_front_if(|at| *at <= now);
        unanswered.extend(arrived);
        last += Index::from(arrived.is_some());
        let backlog =
            Backlog { stored, unanswered: unanswered.len(), new: (last - gathering.released()) as usize };
        gathering.decide(now, gathers.then_some(backlog));
        if arrived.is_some() {
            gathering.push(append(last, b"entry"));
        }
        gathering.release(now);
        if syncing.is_none() && gathering.released() > stored {
            (syncing, syncs) = (Some((now + sync, gathering.released())), syncs + 1);
        }
    }
    Measured {
        latency: waited.as_secs_f64() / stored as f64,
        syncs_per_write: f64::from(syncs) / stored as f64,
    }
}

/// The mean latency and the number of syncs, each as a share of what they are if no entry is ever held back.
fn shares(load: Load, sync_us: u64) -> (f64, f64) {
    let [with, without] = [true, false].map(|gathers| measure(load, Duration::from_micros(sync_us), gathers));
    (with.latency / without.latency, with.syncs_per_write / without.syncs_per_write)
}

#[test]
fn a_single_client_never_waits() {
    assert_eq!([200, 2000].map(|sync| shares(Load::Closed(1), sync)), [(1.0, 1.0); 2]);
}

#[test]
fn clients_that_are_back_within_a_sync_share_one() {
    for (clients, latency_max) in [(8, 0.6), (64, 0.7)] {
        let (latency, syncs) = shares(Load::Closed(clients), 2000);
        assert!(latency < latency_max && syncs < 0.55, "{clients} clients: {latency}, {syncs}");
    }
}

#[test]
fn clients_that_take_longer_than_a_sync_to_come_back_are_not_waited_for() {
    for (clients, sync) in [(64, 200), (1024, 200), (1024, 2000)] {
        let (latency, _) = shares(Load::Closed(clients), sync);
        assert!(latency < 1.01, "{clients} clients, {sync} µs: {latency}");
    }
}

#[test]
fn a_leader_that_has_waited_in_vain_still_waits_briefly_for_nearly_half_of_a_crowd() {
    for (now, new, holds) in [(10 * STEP, 28, true), (10 * STEP, 29, false), (CROWD_WAIT_MAX, 1, false)] {
        let mut gathering = holding();
        gathering.decide(2 * STEP, Some(Backlog { stored: 1, unanswered: 64, new: 1 }));
        gathering.decide(now, Some(Backlog { stored: 1, unanswered: new, new }));
        assert_eq!(gathering.is_holding(), holds, "{new} at {now:?}");
        assert_eq!(gathering.take_alarm(), holds.then_some(CROWD_WAIT_MAX));
    }
}

#[test]
fn writes_that_arrive_independently_of_the_answers_hardly_wait() {
    for (distance, sync) in [(5000, 2000), (1000, 200), (1000, 2000), (100, 200), (100, 2000)] {
        let (latency, _) = shares(Load::Open(Duration::from_micros(distance)), sync);
        assert!(latency < 1.03, "every {distance} µs, {sync} µs: {latency}");
    }
}

#[test]
fn a_crowd_that_arrives_independently_pays_at_most_a_fifth_for_fewer_syncs() {
    for (distance, sync) in [(20, 500), (50, 1000)] {
        let (latency, syncs) = shares(Load::Open(Duration::from_micros(distance)), sync);
        assert!(latency < 1.2 && syncs < 0.95, "every {distance} µs, {sync} µs: {latency}, {syncs}");
    }
}

/// A leader whose first entry is being stored since the time 0, and that holds its second one back.
fn holding() -> Gathering {
    let mut gathering = Gathering::default();
    gathering.push(append(1, b"entry"));
    assert!(gathering.release(Time::ZERO).is_some());
    gathering.decide(STEP, Some(Backlog { stored: 0, unanswered: 2, new: 1 }));
    gathering.push(append(2, b"entry"));
    assert!(gathering.release(STEP).is_none());
    gathering
}

#[test]
fn the_disk_rests_as_long_as_its_last_sync_took_but_not_longer_than_the_limit() {
    let backlog = Some(Backlog { stored: 1, unanswered: 1, new: 1 });
    for (sync, rest) in [(DISK_IDLE_MAX / 4, DISK_IDLE_MAX / 4), (100 * DISK_IDLE_MAX, DISK_IDLE_MAX)] {
        let mut gathering = holding();
        gathering.decide(sync, backlog);
        assert_eq!([gathering.take_alarm(), gathering.take_alarm()], [Some(sync + rest), None]);
        gathering.decide(sync + rest, backlog);
        assert_eq!(gathering.release(sync + rest).unwrap().count(), 1);
    }
}

#[test]
fn another_command_takes_the_held_entries_along_in_their_order() {
    let mut gathering = holding();
    gathering.push(LogCommand::Truncate { generation: 1, after: 1 });
    let released: Vec<_> = gathering.release(STEP).unwrap().collect();
    assert!(matches!(released[..], [LogCommand::Append { last: 2, .. }, LogCommand::Truncate { .. }]));
}

#[test]
fn a_node_that_no_longer_leads_holds_nothing_back() {
    let mut gathering = holding();
    gathering.decide(2 * STEP, None);
    assert_eq!(gathering.release(2 * STEP).unwrap().count(), 1);
}

#[test]
fn large_entries_are_not_held_back() {
    let mut gathering = holding();
    gathering.push(append(3, &[0; HELD_BYTES_MAX]));
    assert_eq!(gathering.release(STEP).unwrap().count(), 2);
}

#[test]
fn a_wait_has_not_paid_if_its_last_write_came_after_the_deadline() {
    for (came, waits_again) in [(3 * STEP, true), (5 * STEP, false)] {
        let mut gathering = holding();
        gathering.decide(2 * STEP, Some(Backlog { stored: 1, unanswered: 1, new: 1 }));
        gathering.decide(came, Some(Backlog { stored: 1, unanswered: 2, new: 2 }));
        gathering.push(append(3, b"entry"));
        assert_eq!(gathering.release(came).unwrap().count(), 2);
        gathering.decide(6 * STEP, Some(Backlog { stored: 1, unanswered: 3, new: 1 }));
        assert_eq!(gathering.is_holding(), waits_again);
    }
}

#[test]
fn the_pause_after_a_failed_wait_passes_only_while_the_disk_is_busy_or_idle_for_long() {
    for (later, busy, waits_again) in [
        (PAUSE_MAX / 2, PAUSE_MIN / 2, false),
        (PAUSE_MAX / 2, PAUSE_MIN - STEP, true),
        (2 * PAUSE_MAX, STEP, true),
    ] {
        let mut gathering = holding();
        gathering.decide(2 * STEP, Some(Backlog { stored: 1, unanswered: 1, new: 1 }));
        gathering.decide(5 * STEP, Some(Backlog { stored: 1, unanswered: 1, new: 1 }));
        assert_eq!(gathering.release(5 * STEP).unwrap().count(), 1);
        gathering.decide(6 * STEP, Some(Backlog { stored: 2, unanswered: 0, new: 0 }));

        gathering.push(append(3, b"entry"));
        assert_eq!(gathering.release(later).unwrap().count(), 1);
        gathering.decide(later + busy, Some(Backlog { stored: 2, unanswered: 2, new: 1 }));
        assert_eq!(gathering.is_holding(), waits_again);
    }
}
