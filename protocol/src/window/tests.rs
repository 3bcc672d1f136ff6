//! Senders with windows share a modelled path, in steps of a millisecond.

use std::ops::Range;

use super::estimates::FULL_TARGETS;
use super::*;

const TIMEOUT_MS: u64 = 2000;
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS);

#[derive(Clone, Copy, Debug)]
struct Path {
    bytes_per_ms: f64,
    latency_ms: f64,
    /// A disk does all that has arrived in one batch, and nothing else during its latency.
    is_disk: bool,
}

const LINK: Path = Path { bytes_per_ms: 1000.0, latency_ms: 2.0, is_disk: false };
const DISK: Path = Path { is_disk: true, ..LINK };

#[derive(Clone, Copy, PartialEq, Debug)]
enum Senders {
    Leader,
    Clients(usize),
    /// Two clients, of which the first makes one of so many calls. Only its calls are recorded.
    Unequal(usize),
}

use Senders::{Clients, Leader, Unequal};

#[derive(Clone, Copy, PartialEq, Debug)]
enum End {
    Done,
    Late,
    Refused,
}

#[derive(Default)]
struct Calls {
    /// When each call began, and how it ended.
    ends: Vec<(u64, End)>,
    longest_wait_ms: u64,
}

impl Calls {
    fn count(&self, began: Range<u64>, wanted: End) -> f64 {
        self.ends.iter().filter(|(at, end)| began.contains(at) && *end == wanted).count() as f64
    }

    fn last_failure(&self) -> Option<u64> {
        self.ends.iter().filter(|(_, end)| *end != End::Done).map(|(began, _)| *began).max()
    }
}

/// A client uses only the inner window.
struct Sender {
    log: LogWindow,
    is_leader: bool,
    /// When the waiting calls began.
    waiting: VecDeque<u64>,
    sent: u64,
    answered: u64,
}

impl Sender {
    fn new(is_leader: bool, round_trip: Duration) -> Self {
        let mut log = LogWindow::default();
        let initial =
            if is_leader { log.window.initial } else { InitialWindow { floor: 512, burst: 256 << 10 } };
        log.window = Window::new(initial, round_trip);
        if is_leader {
            log.window.round_trip_min = 0.0;
            log.window.small_work_bytes_max = usize::MAX;
        }
        Self { log, is_leader, waiting: VecDeque::new(), sent: 0, answered: 0 }
    }

    fn try_send(&mut self, now: Duration, size: usize, left: Duration) -> bool {
        let has_waited = left < TIMEOUT;
        let timeout = left.max(TIMEOUT * 5 / 8);
        let load = self.log.window.load();
        if self.is_leader && (load == 0 || load + size <= self.log.limit(now, has_waited)) {
            self.log.enter(now, self.sent + 1, size, true, has_waited);
        } else if !self.is_leader && self.log.window.admits(now, size, timeout) {
            self.log.window.enter(now, self.sent + 1, Work { size, timeout, is_single: true });
        } else {
            return false;
        }
        self.sent += 1;
        true
    }

    fn take_answers(&mut self, now: Duration, sync: Duration) {
        if self.is_leader {
            self.log.finish(now, self.answered);
            self.log.note_timeout(TIMEOUT);
            self.log.tick(now, sync);
        }
        while self.log.window.flights().next().is_some_and(|(id, ..)| id <= self.answered) {
            self.log.window.finish(now, 1);
        }
    }
}

/// Offers calls for 20 s. `at` gives the path and the offered bytes of each millisecond.
fn run(kind: Senders, size: usize, at: impl Fn(u64) -> (Path, f64)) -> Calls {
    let count = match kind {
        Leader => 1,
        Clients(count) | Unequal(count) => count,
    };
    let is_unequal = matches!(kind, Unequal(_));
    let mut senders: Vec<_> =
        (0..count).map(|_| Sender::new(kind == Leader, ms(at(0).0.latency_ms as u64))).collect();
    let mut arrived = VecDeque::new();
    let mut begun = VecDeque::<(f64, (usize, u64))>::new();
    let mut calls = [Calls::default(), Calls::default()];
    let (mut offered, mut next) = (0.0, 0);
    let (mut free_at, mut sync) = (0.0_f64, Duration::ZERO);
    for now in 0..30_000 {
        let (path, bytes) = at(now);
        offered += if now < 20_000 { bytes } else { 0.0 };
        while offered >= size as f64 {
            (offered, next) = (offered - size as f64, (next + 1) % count);
            senders[if is_unequal { next.min(1) } else { next }].waiting.push_back(now);
        }
        while !arrived.is_empty() && free_at < (now + 1) as f64 {
            let batch = if path.is_disk { arrived.len() } else { 1 };
            let sent = free_at.max(now as f64) + (batch * size) as f64 / path.bytes_per_ms;
            begun.extend(arrived.drain(..batch).map(|call| (sent + path.latency_ms, call)));
            free_at = if path.is_disk { sent + path.latency_ms } else { sent };
            // A leader that its links limit still has a disk.
            sync = ms(if path.is_disk { free_at as u64 - now } else { 1 });
        }
        while begun.front().is_some_and(|(done, _)| *done <= now as f64) {
            let (_, (sender, began)) = begun.pop_front().unwrap();
            senders[sender].answered += 1;
            calls[usize::from(is_unequal && sender > 0)]
                .ends
                .push((began, if now - began <= TIMEOUT_MS { End::Done } else { End::Late }));
        }
        for (number, sender) in senders.iter_mut().enumerate() {
            let calls = &mut calls[usize::from(is_unequal && number > 0)];
            sender.take_answers(ms(now), sync);
            while let Some(&began) = sender.waiting.front() {
                calls.longest_wait_ms = calls.longest_wait_ms.max(now - began);
                let left = TIMEOUT.saturating_sub(ms(now - began));
                if began < now && sender.log.window.refuses(ms(now), left, TIMEOUT, true) {
                    calls.ends.push((began, End::Refused));
                } else if sender.try_send(ms(now), size, left) {
                    arrived.push_back((number, began));
                } else {
                    break;
                }
                sender.waiting.pop_front();
            }
        }
    }
    std::mem::take(&mut calls[0])
}

/// Paths, with their senders and the size of a call.
fn cases() -> impl Iterator<Item = (Path, Senders, usize)> {
    let (far, slow) = (Path { latency_ms: 100.0, ..LINK }, Path { latency_ms: 50.0, ..DISK });
    let links = [LINK, far]
        .into_iter()
        .flat_map(|path| [Leader, Clients(1), Clients(8)].map(|senders| (path, senders)));
    let paths = links.chain([(DISK, Leader), (slow, Leader)]);
    paths.flat_map(|(path, senders)| [1000, 100_000].map(|size| (path, senders, size)))
}

/// The latency in milliseconds at a time, up to a quarter of the timeout: steps, ramps and jitter.
const LATENCIES: [fn(u64) -> u64; 8] = [
    |now| if now < 2000 { 60 } else { 490 },
    |now| if now < 2000 { 2 } else { 490 },
    |now| if now < 2000 { 20 } else { 190 },
    |now| if now % 3000 < 1500 { 20 } else { 450 },
    |now| (2 + now / 4).min(490),
    |now| (2 + now / 30).min(490),
    |now| if now < 1000 { 20 } else { 200 + now / 250 * 7919 % 200 },
    |now| 10 + now / 300 * 7919 % 480,
];

#[test]
fn a_load_that_fits_never_fails_and_no_client_holds_it_back_however_the_latency_varies() {
    for (number, latency) in LATENCIES.into_iter().enumerate() {
        for case @ (path, senders) in [(LINK, Clients(1)), (LINK, Leader), (DISK, Leader)] {
            for (size, load) in [(100, 30.0), (1000, 1000.0), (50_000, 5000.0)] {
                // A disk also spends time on its latency.
                let bytes_per_ms = load * if path.is_disk { 10.0 } else { 2.0 };
                // A call at a busy disk waits for the rest of one sync, and then for its own.
                let syncs = if path.is_disk { 1.5 } else { 1.0 };
                let path = |now| Path { bytes_per_ms, latency_ms: latency(now) as f64 / syncs, ..path };
                let calls = run(senders, size, |now| (path(now), load));
                assert_eq!(calls.last_failure(), None, "{number} {case:?} {size}");
                assert!(
                    senders == Leader || calls.longest_wait_ms == 0,
                    "{number} {size}: {}",
                    calls.longest_wait_ms
                );
            }
        }
    }
}

#[test]
fn a_leader_with_fast_disks_notices_at_once_that_its_links_have_a_higher_latency() {
    let path = |now| Path { latency_ms: if now < 2000 { 20.0 } else { 190.0 }, bytes_per_ms: 2000.0, ..LINK };
    let wait_ms = run(Leader, 1000, |now| (path(now), 1000.0)).longest_wait_ms;
    assert!(wait_ms < 100, "{wait_ms}");
}

/// At first, both clients see the same delay, and neither can know which of them causes it.
#[test]
fn a_flood_soon_yields_to_a_light_client_on_its_link() {
    for latency_ms in [2.0, 100.0] {
        for (size, one_of) in [(1000, 8), (1000, 50), (20_000, 8)] {
            let calls =
                run(Unequal(one_of), size, |_| (Path { latency_ms, ..LINK }, 2.0 * LINK.bytes_per_ms));
            assert!(calls.last_failure() < Some(3 * TIMEOUT_MS), "{latency_ms} {size} {one_of}");
        }
    }
}

#[test]
fn a_stall_within_the_timeout_fails_no_call() {
    for case @ (path, senders) in [(LINK, Clients(1)), (LINK, Leader), (DISK, Leader)] {
        for (size, load) in [(100, 30.0), (1000, 1000.0)] {
            let latency_ms = |now| if (2000..3600).contains(&now) { 3602 - now } else { 2 } as f64;
            let path = |now| Path { bytes_per_ms: 10.0 * load, latency_ms: latency_ms(now), ..path };
            assert_eq!(run(senders, size, |now| (path(now), load)).last_failure(), None, "{case:?} {size}");
        }
    }
}

#[test]
fn an_overloaded_path_does_most_of_what_it_can() {
    for (case @ (path, senders, size), load) in cases().flat_map(|case| [(case, 2.0), (case, 10.0)]) {
        let calls = run(senders, size, |now| (path, path.bytes_per_ms * if now < 2000 { 0.3 } else { load }));
        let goodput = calls.count(8000..18_000, End::Done) * size as f64 / 10_000.0 / path.bytes_per_ms;
        assert!(goodput > 0.8, "{case:?} at {load}: {goodput}");
        assert!(senders == Clients(8) || calls.count(4000..20_000, End::Late) == 0.0, "{case:?} at {load}");
    }
}

#[test]
fn calls_succeed_again_soon_after_a_path_was_slow() {
    for case @ (path, senders, size) in cases() {
        let slow = Path { bytes_per_ms: path.bytes_per_ms / 10.0, ..path };
        let calls = run(senders, size, |now| (if (2000..8000).contains(&now) { slow } else { path }, 700.0));
        let last = calls.last_failure().unwrap();
        assert!(last < 13_000, "{case:?}: {last}");
    }
}

#[test]
fn a_burst_that_fits_into_its_timeout_is_not_refused() {
    for case @ (path, senders) in [(LINK, Clients(1)), (LINK, Leader), (DISK, Leader)] {
        for (size, share) in [0.3, 0.6, 0.9].into_iter().flat_map(|share| [(1000, share), (100_000, share)]) {
            let burst = share * TIMEOUT_MS as f64 * path.bytes_per_ms;
            let calls = run(senders, size, |now| (path, if now == 1000 { burst } else { 0.0 }));
            assert_eq!(calls.last_failure(), None, "{case:?} {size} {share}");
        }
    }
}

#[test]
fn a_burst_that_fits_into_its_timeout_is_not_refused_on_a_distant_link() {
    let burst = 0.9 * TIMEOUT_MS as f64 * LINK.bytes_per_ms;
    let path = Path { latency_ms: 100.0, ..LINK };
    let calls = run(Clients(1), 1000, |now| (path, if now == 1000 { burst } else { 0.0 }));
    assert_eq!(calls.count(0..u64::MAX, End::Refused), 0.0);
}

#[test]
fn distance_is_no_overload() {
    for latency_ms in [600.0, 1200.0, 1800.0] {
        let calls = run(Clients(2), 1000, |_| (Path { latency_ms, ..LINK }, 100.0));
        assert_eq!(calls.last_failure(), None, "{latency_ms}");
        let wide = Path { latency_ms, bytes_per_ms: 1e6, ..LINK };
        let burst = run(Clients(1), 100_000, |now| (wide, if now == 0 { 20e6 } else { 0.0 }));
        assert_eq!(burst.last_failure(), None, "{latency_ms}");
    }
}

#[test]
fn a_window_opens_again_after_the_latency_has_risen() {
    for (path, senders, size) in [(LINK, Clients(2), 1000), (LINK, Clients(2), 100_000), (DISK, Leader, 1000)]
    {
        let path = |now| Path { bytes_per_ms: 1e6, latency_ms: if now < 2000 { 2.0 } else { 600.0 }, ..path };
        let last = run(senders, size, |now| (path(now), size as f64 / 10.0)).last_failure();
        assert!(last < Some(7000), "{path:?} {last:?}", path = path(0));
    }
}

#[test]
fn disks_that_finish_their_batches_in_turn_show_neither_a_higher_latency_nor_a_higher_rate() {
    let mut log = LogWindow::default();
    log.tick(ms(0), ms(300));
    log.enter(ms(0), 1, 1000, false, false);
    log.enter(ms(0), 2, 29_000, false, false);
    log.enter(ms(20), 3, 30_000, false, false);
    // Each disk writes 100 kB/s. One has taken the first two batches together, and the other the last two.
    log.finish(ms(300), 1);
    assert_eq!(log.window.recent_latency(), Duration::ZERO);
    log.finish(ms(590), 2);
    log.enter(ms(590), 4, 10_000, false, false);
    log.finish(ms(600), 3);
    log.finish(ms(700), 4);
    assert!(log.window.rate < 110_000.0, "{}", log.window.rate);
}

/// The target of a full log whose batches take 400 ms, by the times of a small write and of a usual one.
fn target_of_full_log(small_work_latency: Seconds, latency: Seconds) -> Seconds {
    let mut log = LogWindow::default();
    log.window.small_work_latency = small_work_latency;
    log.window.recent_latency = latency;
    log.window.note_full(Duration::ZERO);
    log.note_timeout(TIMEOUT);
    log.tick(Duration::ZERO, Duration::from_millis(400));
    log.window.target(TIMEOUT)
}

#[test]
fn large_batches_leave_a_write_the_time_to_wait_before_the_log_and_in_it() {
    assert!(target_of_full_log(0.04, 0.14) < 0.34 * TIMEOUT.as_secs_f64() + 2.0 * 0.04);
}

#[test]
fn a_disk_on_which_each_sync_is_slow_admits_two_batches() {
    assert!(target_of_full_log(0.25, 0.25) > 0.99);
    assert!(target_of_full_log(0.002, 0.3) > 2.0 * 0.3 / FULL_TARGETS);
}

/// A window on a quick path that has taken 1,000 bytes at time zero.
fn loaded_window(is_full: bool) -> Window {
    let mut window = Window::new(InitialWindow { floor: 512, burst: 4000 }, Duration::ZERO);
    if is_full {
        window.note_full(Duration::ZERO);
    }
    window.enter(Duration::ZERO, 1, Work { size: 1000, timeout: TIMEOUT, is_single: true });
    window
}

#[test]
fn a_path_without_a_queue_takes_a_burst_and_no_more() {
    let admits = |size| loaded_window(false).admits(Duration::ZERO, size, TIMEOUT);
    assert_eq!([3000, 3001].map(admits), [true, false]);
}

#[test]
fn work_behind_a_stall_is_expected_to_take_at_most_one_and_a_half_targets() {
    // The target is a third of the timeout.
    let refuses =
        |left_ms| loaded_window(true).refuses(TIMEOUT, Duration::from_millis(left_ms), TIMEOUT, false);
    assert_eq!([990, 1010].map(refuses), [true, false]);
}

#[test]
fn work_is_not_refused_for_the_delay_of_a_load_that_has_drained() {
    let refuses = |finished_count| {
        let mut window = loaded_window(true);
        for id in 2..=100 {
            window.enter(ms(0), id, Work { size: 1000, timeout: TIMEOUT, is_single: true });
        }
        window.remove(finished_count);
        window.refuses(ms(600), ms(500), TIMEOUT, false)
    };
    assert_eq!([0, 99].map(refuses), [true, false]);
}

#[test]
fn a_sync_that_is_applied_in_steps_gives_the_same_rate_as_one_that_is_applied_at_once() {
    let [in_steps, at_once] = [1, 6].map(|step| {
        let (mut window, sync) =
            (Window::new(InitialWindow::default(), Duration::ZERO), Duration::from_millis(600));
        window.sync_time = sync.as_secs_f64();
        let work = Work { size: 400_000, timeout: Duration::from_secs(2), is_single: false };
        for round in 0..5 {
            (0..6).for_each(|id| window.enter(round * sync, id, work));
            (0..6 / step).for_each(|_| window.finish((round + 1) * sync, step));
        }
        (window.rate / 1e5).round()
    });
    assert_eq!((in_steps, at_once), (40.0, 40.0));
}

#[test]
fn the_later_steps_of_a_sync_do_not_add_their_bytes_to_a_rate_that_contains_them() {
    // The first sync time is within the target, and the second beyond it.
    for sync in [ms(600), ms(800)] {
        let mut window = Window::new(InitialWindow::default(), Duration::ZERO);
        window.sync_time = sync.as_secs_f64();
        let work = Work { size: 400_000, timeout: Duration::from_secs(2), is_single: false };
        let true_rate = 6.0 * work.size as f64 / sync.as_secs_f64();
        (0..6).for_each(|id| window.enter(Duration::ZERO, id, work));
        for round in 1..=5 {
            for id in 0..6 {
                window.finish(round * sync, 1);
                assert!(window.rate < 1.01 * true_rate, "{} in round {round}", window.rate);
                window.enter(round * sync, id, work);
            }
        }
        assert!(window.rate > 0.9 * true_rate, "{}", window.rate);
    }
}

#[test]
fn a_probe_after_a_long_sync_keeps_the_rate() {
    let mut log = LogWindow::default();
    log.note_timeout(TIMEOUT);
    log.tick(ms(0), ms(300));
    log.enter(ms(0), 1, 1_200_000, false, false);
    log.finish(ms(300), 1);
    let rate = log.window.rate;
    log.window.note_full(ms(300));
    log.window.probe_due_at = 0.0;
    log.enter(ms(300), 2, 100, true, true);
    log.finish(ms(360), 2);
    assert!(log.window.rate >= rate, "{} after {rate}", log.window.rate);
}

#[test]
fn a_short_timeout_enlarges_the_first_burst_only_if_no_write_has_a_longer_one() {
    let burst_kib = |timeouts_ms: &[u64]| {
        let mut log = LogWindow::default();
        log.window.small_work_latency = 0.05;
        timeouts_ms.iter().for_each(|ms| log.note_timeout(Duration::from_millis(*ms)));
        log.limit(Duration::ZERO, false) >> 10
    };
    assert_eq!([&[2000][..], &[500, 2000], &[500]].map(burst_kib), [320, 320, 1280]);
}

#[test]
fn a_log_that_drains_for_a_probe_refuses_no_light_write_that_fits_into_the_empty_log() {
    let refuses = |(probe_due_at, left_ms, is_flood)| {
        let mut log = LogWindow::default();
        log.window = Window { probe_due_at, recent_latency: 0.05, ..loaded_window(true) };
        log.refuses(TIMEOUT / 2, Duration::from_millis(left_ms), TIMEOUT, is_flood)
    };
    let cases = [(0.0, 900, false), (0.0, 90, false), (0.0, 900, true), (9.0, 900, false)];
    assert_eq!(cases.map(refuses), [false, true, true, true]);
}

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

#[test]
fn a_long_timeout_allows_no_queue_in_which_other_calls_would_miss_the_default_timeout() {
    assert!(2.0 * loaded_window(false).target(30 * TIMEOUT) < TIMEOUT.as_secs_f64());
}

#[test]
fn only_the_floor_enters_behind_late_work() {
    let window = Window { rate: 1e6, ..loaded_window(true) };
    assert_eq!([990, 1010].map(|age| window.limit(ms(age), TIMEOUT, TIMEOUT)), [666_666, 512]);
}

#[test]
fn a_path_that_was_full_forgets_its_earlier_peak() {
    let mut window = Window { peak_limit: 1e6, ..loaded_window(false) };
    window.remove(1);
    assert_eq!(window.limit(ms(0), TIMEOUT, TIMEOUT), 1_000_000);
    window.note_full(ms(0));
    assert_eq!(window.limit(MEMORY_PERIOD, TIMEOUT, TIMEOUT), 4000);
}

#[test]
fn jitter_does_not_fill_the_path_even_with_a_very_short_timeout() {
    let is_full = |delay| {
        let mut window = Window::new(InitialWindow::default(), Duration::ZERO);
        window.enter(ms(0), 1, Work { size: 1000, timeout: ms(30), is_single: true });
        window.finish(ms(delay), 1);
        window.is_full(ms(delay))
    };
    assert_eq!([20, 50].map(is_full), [false, true]);
}

#[test]
fn work_with_less_time_than_a_round_trip_is_refused() {
    let refuses =
        |left| Window::new(InitialWindow::default(), ms(100)).refuses(ms(0), ms(left), TIMEOUT, false);
    assert_eq!([90, 110].map(refuses), [true, false]);
}

#[test]
fn the_refusal_of_work_with_a_short_timeout_neither_begins_nor_ends_the_early_refusal_of_a_flood() {
    let refuses_early = |refused_timeouts: &[Duration]| {
        let mut window = loaded_window(false);
        for timeout in refused_timeouts {
            assert!(window.refuses(ms(0), Duration::ZERO, *timeout, true));
        }
        window.refuses(ms(0), TIMEOUT / 2, TIMEOUT, true)
    };
    assert_eq!([&[ms(100)][..], &[TIMEOUT], &[TIMEOUT, ms(100)]].map(refuses_early), [false, true, true]);
}

#[test]
fn work_that_has_passed_the_path_raises_the_limit() {
    let mut window = loaded_window(true);
    window.pass(ms(100), 1);
    assert_eq!(window.limit(ms(100), TIMEOUT, TIMEOUT), 6666);
}

#[test]
fn a_delivered_burst_raises_the_next_only_as_far_as_its_rate_allows() {
    let next_burst = |after_ms| {
        let mut window = Window::new(InitialWindow { floor: 512, burst: 4000 }, Duration::ZERO);
        window.enter(ms(0), 1, Work { size: 4000, timeout: TIMEOUT, is_single: true });
        window.deliver(ms(after_ms), 1);
        window.limit(ms(after_ms), TIMEOUT, TIMEOUT)
    };
    assert_eq!([10, 400, 1000].map(next_burst), [16_000, 6666, 4000]);
}

#[test]
fn work_that_has_passed_the_path_counts_in_the_next_average() {
    let mut window = Window::new(InitialWindow::default(), ms(10));
    let work = Work { size: 6000, timeout: TIMEOUT, is_single: true };
    for id in 0..20 {
        window.enter(ms(100 * id), id, work);
        window.pass(ms(100 * id + 100), 1);
    }
    window.enter(ms(2000), 20, work);
    window.finish(ms(2300), 1);
    assert!(window.rate > 50_000.0, "{}", window.rate);
}

#[test]
fn a_connection_takes_only_the_time_of_a_small_request_for_distance() {
    let burst_kib = |size| {
        let mut window = Window::new(InitialWindow { floor: 512, burst: 256 << 10 }, ms(1));
        (0..10).for_each(|id| window.enter(ms(0), id, Work { size, timeout: TIMEOUT, is_single: true }));
        window.finish(ms(400), 1);
        window.initial_burst(TIMEOUT) as usize >> 10
    };
    assert_eq!([1000, 25_000].map(burst_kib), [17 * 256, 256]);
}

/// A log whose writes have the default timeout.
fn log_with_timeout() -> LogWindow {
    let mut log = LogWindow::default();
    log.note_timeout(TIMEOUT);
    log
}

#[test]
fn the_first_sign_of_a_slowdown_does_not_raise_the_limit_of_a_log() {
    let mut log = log_with_timeout();
    log.enter(ms(0), 1, 128 << 10, true, false);
    log.finish(ms(2), 1);
    (2..=10).for_each(|id| log.enter(ms(2), id, 25_000, true, false));
    log.finish(ms(107), 2);
    assert!(log.limit(ms(200), false) < log.window.load(), "{}", log.limit(ms(200), false));
}

#[test]
fn a_full_log_takes_no_burst_for_as_long_as_writes_wait() {
    let takes_burst = |has_waited| {
        let mut log = log_with_timeout();
        log.window.recent_latency = 0.1;
        log.window.note_full(ms(0));
        for id in 0..30 {
            log.enter(ms(100 * id), id, 25_000, true, has_waited);
            log.finish(ms(100 * id + 100), id);
        }
        log.limit(ms(3000), false) >= 256 << 10
    };
    assert_eq!([false, true].map(takes_burst), [true, false]);
}

#[test]
fn a_retry_with_little_time_left_does_not_make_a_new_leader_take_one_write_at_a_time() {
    let mut log = LogWindow::default();
    log.note_timeout(ms(90));
    log.window.note_full(ms(0));
    for id in 0..3 {
        log.enter(ms(110 * id), id, 6000, true, true);
        log.finish(ms(110 * id + 110), id);
    }
    assert!(log.limit(ms(330), true) >= 2 * 6000, "{}", log.limit(ms(330), true));
}

#[test]
fn a_log_that_expects_a_backlog_needs_one_commit_more_for_its_whole_burst() {
    let mut log = log_with_timeout();
    log.expect_backlog(ms(0));
    assert_eq!([ms(0), MEMORY_PERIOD].map(|now| log.limit(now, false) >> 10), [64, 256]);
    log.enter(ms(0), 1, 64 << 10, false, false);
    log.finish(ms(5), 1);
    assert!(log.limit(ms(5), false) >= 255 << 10, "{}", log.limit(ms(5), false));
}

#[test]
fn a_light_sender_goes_on_when_the_latency_rises_unless_the_path_is_full() {
    let admits = |is_full, size| {
        let mut window = loaded_window(is_full);
        window.initial.burst = 256 << 10;
        window.admits(ms(300), size, TIMEOUT)
    };
    assert_eq!([admits(false, 7000), admits(false, 8000), admits(true, 1000)], [true, false, false]);
}
