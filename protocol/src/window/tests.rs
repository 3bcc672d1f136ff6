//! Senders with windows share a modelled path, in steps of a millisecond.

use std::ops::Range;

use super::*;

const TIMEOUT_MS: u64 = 2000;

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
enum End {
    Done,
    Late,
    Refused,
}

/// When each call began, and how it ended.
struct Ends(Vec<(u64, End)>);

impl Ends {
    fn count(&self, began: Range<u64>, end: End) -> f64 {
        self.0.iter().filter(|its| began.contains(&its.0) && its.1 == end).count() as f64
    }

    fn last_failure(&self) -> Option<u64> {
        self.0.iter().filter(|(_, end)| *end != End::Done).map(|(began, _)| *began).max()
    }
}

/// Offers calls for 20 s. `at` gives the path and the offered bytes of each millisecond.
fn run(senders: usize, size: usize, at: impl Fn(u64) -> (Path, f64)) -> Ends {
    let (ms, timeout) = (Duration::from_millis, Duration::from_millis(TIMEOUT_MS));
    let is_shared = senders > 1;
    let new = |_| {
        (
            Window::new(
                Allowance { floor: 1 << 10, burst: 1 << 20, is_shared },
                ms(at(0).0.latency_ms as u64),
            ),
            VecDeque::new(),
        )
    };
    let mut senders: Vec<_> = (0..senders).map(new).collect();
    let (mut arrived, mut begun) = (VecDeque::new(), VecDeque::<(f64, (usize, u64))>::new());
    let (mut ends, mut offered, mut next, mut free_at) = (Vec::new(), 0.0, 0, 0.0_f64);
    for now in 0..30_000 {
        let (path, bytes) = at(now);
        offered += if now < 20_000 { bytes } else { 0.0 };
        while offered >= size as f64 {
            (offered, next) = (offered - size as f64, (next + 1) % senders.len());
            senders[next].1.push_back(now);
        }
        while !arrived.is_empty() && free_at < (now + 1) as f64 {
            let count = if path.is_disk { arrived.len() } else { 1 };
            let sent = free_at.max(now as f64) + (count * size) as f64 / path.bytes_per_ms;
            begun.extend(arrived.drain(..count).map(|call| (sent + path.latency_ms, call)));
            free_at = if path.is_disk { sent + path.latency_ms } else { sent };
        }
        while begun.front().is_some_and(|(done, _)| *done <= now as f64) {
            let (_, (sender, began)) = begun.pop_front().unwrap();
            senders[sender].0.finish(ms(now));
            ends.push((began, if now - began <= TIMEOUT_MS { End::Done } else { End::Late }));
        }
        for (sender, (window, waiting)) in senders.iter_mut().enumerate() {
            while let Some(&began) = waiting.front() {
                let (left, has_waited) = (timeout.saturating_sub(ms(now - began)), began < now);
                if has_waited && window.refuses(ms(now), left, timeout) {
                    ends.push((began, End::Refused));
                } else if window.has_room(ms(now), size, timeout) {
                    window.enter(ms(now), 0, Work { size, timeout, is_single: true, has_waited });
                    arrived.push_back((sender, began));
                } else {
                    window.note_waiting(ms(now));
                    break;
                }
                waiting.pop_front();
            }
        }
    }
    Ends(ends)
}

/// Paths, with the number of their senders and the size of a call.
fn cases() -> impl Iterator<Item = (Path, usize, usize)> {
    let (far, slow) = (Path { latency_ms: 100.0, ..LINK }, Path { latency_ms: 50.0, ..DISK });
    let paths = [(LINK, 1), (LINK, 8), (far, 1), (far, 8), (DISK, 1), (slow, 1)];
    paths.into_iter().flat_map(|(path, senders)| [1000, 100_000].map(|size| (path, senders, size)))
}

#[test]
fn an_overloaded_path_does_most_of_what_it_can() {
    for (case @ (path, senders, size), load) in cases().flat_map(|case| [(case, 2.0), (case, 10.0)]) {
        let ends = run(senders, size, |now| (path, path.bytes_per_ms * if now < 2000 { 0.3 } else { load }));
        let goodput = ends.count(8000..18_000, End::Done) * size as f64 / 10_000.0 / path.bytes_per_ms;
        assert!(goodput > 0.8, "{case:?} at {load}: {goodput}");
        assert!(senders > 1 || ends.count(4000..20_000, End::Late) == 0.0, "{case:?} at {load}");
    }
}

#[test]
fn calls_succeed_again_soon_after_a_path_was_slow() {
    for case @ (path, senders, size) in cases() {
        let slow = Path { bytes_per_ms: path.bytes_per_ms / 10.0, ..path };
        let ends = run(senders, size, |now| (if (2000..8000).contains(&now) { slow } else { path }, 700.0));
        let last = ends.last_failure().unwrap();
        assert!(last < 13_000, "{case:?}: {last}");
    }
}

#[test]
fn a_burst_that_fits_into_its_timeout_is_not_refused() {
    for (path, size) in [(LINK, 1000), (LINK, 100_000), (DISK, 1000), (DISK, 100_000)] {
        for share in [0.3, 0.6, 0.9] {
            let burst = share * TIMEOUT_MS as f64 * path.bytes_per_ms;
            let ends = run(1, size, |now| (path, if now == 1000 { burst } else { 0.0 }));
            assert_eq!(ends.last_failure(), None, "{path:?} {size} {share}");
        }
    }
}

#[test]
fn distance_is_no_overload() {
    for latency_ms in [600.0, 1200.0, 1800.0] {
        let ends = run(2, 1000, |_| (Path { latency_ms, ..LINK }, 100.0));
        assert_eq!(ends.last_failure(), None, "{latency_ms}");
        let wide = Path { latency_ms, bytes_per_ms: 1e6, ..LINK };
        let burst = run(1, 100_000, |now| (wide, if now == 0 { 20e6 } else { 0.0 }));
        assert_eq!(burst.last_failure(), None, "{latency_ms}");
    }
}

#[test]
fn a_window_opens_again_after_the_latency_has_risen() {
    for (path, senders, size) in [(LINK, 2, 1000), (LINK, 2, 100_000), (DISK, 1, 1000)] {
        let path = |now| Path { bytes_per_ms: 1e6, latency_ms: if now < 2000 { 2.0 } else { 600.0 }, ..path };
        let last = run(senders, size, |now| (path(now), size as f64 / 10.0)).last_failure();
        assert!(last < Some(7000), "{last:?}");
    }
}
