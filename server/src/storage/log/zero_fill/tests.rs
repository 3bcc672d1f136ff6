//! The rule on a model of a device and its file system. Time is simulated, so the results are exact.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::*;
use crate::storage::disk::simulated::SimDisk;
use crate::storage::log::tests::SETTINGS;
use crate::storage::log::{Log, SEGMENT_BYTES};

#[derive(Clone, Copy, Debug)]
struct Device {
    latency: Duration,
    bytes_per_second: u64,
    /// The serial writes with which the file system records new blocks.
    journal_writes: u32,
}

const EXT4: Device =
    Device { latency: Duration::from_millis(2), bytes_per_second: 125_000_000, journal_writes: 2 };
const XFS: Device = Device { journal_writes: 1, ..EXT4 };
const FAST: Device =
    Device { latency: Duration::from_micros(150), bytes_per_second: 250_000_000, journal_writes: 1 };
const THROTTLED: Device = Device { bytes_per_second: 500_000, ..EXT4 };

/// The serial writes that begin a segment.
const ROLL_WRITES: u32 = 10;

/// The entries in a batch, and the size of each.
#[derive(Clone, Debug)]
struct Load(RangeInclusive<u64>, u64);

const SINGLE: Load = Load(1..=1, 140);
const EIGHT: Load = Load(6..=8, 140);
const SIXTY_FOUR: Load = Load(32..=64, 140);
const PIPELINED: Load = Load(64..=640, 140);
const LARGE_VALUES: Load = Load(1..=15, 32 << 10);

struct Model {
    device: Device,
    fill: ZeroFill,
    segment: ActiveSegment,
    random: fastrand::Rng,
    /// One in this many syncs stalls.
    stalls_one_in: Option<u32>,
}

#[derive(Default, Debug)]
struct Totals {
    batches: u64,
    /// The syncs that needed the journal.
    slow_batches: u64,
    bytes: u64,
    zero_bytes: u64,
    longest_sync: Duration,
    largest_zero_bytes: u64,
}

impl Totals {
    fn slow_percent(&self) -> u64 {
        100 * self.slow_batches / self.batches
    }

    fn zero_percent(&self) -> u64 {
        100 * self.zero_bytes / self.bytes
    }
}

impl Model {
    fn new(device: Device) -> Self {
        let (log, _) = Log::open(Arc::new(SimDisk::default()), "/log".into(), SETTINGS, 0).unwrap();
        let mut segment = ActiveSegment::new(log.shared.lock().list.back().unwrap());
        segment.tail.size = 1 << 20;
        let random = fastrand::Rng::with_seed(1);
        Self { device, fill: ZeroFill::default(), segment, random, stalls_one_in: None }
    }

    fn run(&mut self, load: &Load, batches: u64) -> Totals {
        let mut totals = Totals { batches, ..Totals::default() };
        for _ in 0..batches {
            let entries = self.random.u64(load.0.clone());
            let payload_bytes = entries * load.1;
            let bytes = (payload_bytes + BATCH_HEADER_BYTES as u64).next_multiple_of(BLOCK_BYTES);
            let time = self.write(BatchKind::Entries, bytes, &mut totals);
            self.fill.record(entries, payload_bytes as usize, time);
        }
        totals
    }

    fn write(&mut self, kind: BatchKind, bytes: u64, totals: &mut Totals) -> Duration {
        let Self { device, segment, .. } = self;
        let mut time = device.latency;
        if segment.tail.offset + bytes > segment.tail.size {
            segment.tail.size = SEGMENT_BYTES.min(2 * segment.tail.size);
            segment.tail.offset = BLOCK_BYTES;
            segment.written_end = BLOCK_BYTES;
            time += ROLL_WRITES * device.latency;
        }
        let zero_bytes = self.fill.bytes_after(segment, kind, bytes);
        segment.tail.offset += bytes;
        let end = segment.tail.offset + zero_bytes;
        assert!(end <= segment.tail.size && end.is_multiple_of(BLOCK_BYTES));
        if end > segment.written_end {
            segment.written_end = end;
            time += device.journal_writes * device.latency;
            totals.slow_batches += u64::from(kind == BatchKind::Entries);
        }
        time += Duration::from_secs_f64((bytes + zero_bytes) as f64 / device.bytes_per_second as f64);
        if self.stalls_one_in.is_some_and(|count| self.random.u32(..count) == 0) {
            time += Duration::from_millis(50);
        }
        totals.bytes += bytes;
        totals.zero_bytes += zero_bytes;
        totals.longest_sync = totals.longest_sync.max(time);
        totals.largest_zero_bytes = totals.largest_zero_bytes.max(zero_bytes);
        time
    }
}

#[test]
fn with_a_journal_few_syncs_reach_new_blocks_from_the_start() {
    for device in [EXT4, XFS] {
        for (load, percent_max) in [(SINGLE, 6), (EIGHT, 2), (SIXTY_FOUR, 2), (PIPELINED, 7)] {
            let totals = Model::new(device).run(&load, 1000);
            assert!(totals.slow_percent() <= percent_max, "{device:?}, {load:?}: {totals:?}");
        }
    }
}

#[test]
fn a_disk_that_zeros_would_slow_down_gets_hardly_any() {
    let no_journal = Device { journal_writes: 0, ..EXT4 };
    // Before a throttle stalls it, such a volume seems to have ample bandwidth.
    let bursting = Device { latency: Duration::from_micros(500), bytes_per_second: 2_000_000_000, ..EXT4 };
    for (device, load) in [
        (bursting, Load(48..=64, 2000)),
        (XFS, Load(32..=64, 4000)),
        (FAST, PIPELINED),
        (THROTTLED, SIXTY_FOUR),
        (no_journal, PIPELINED),
    ] {
        let totals = Model::new(device).run(&load, 10_000);
        assert!(totals.zero_percent() <= 3, "{device:?}, {load:?}: {totals:?}");
    }
}

#[test]
fn stalls_do_not_change_the_choice() {
    let stalling = |device| Model { stalls_one_in: Some(50), ..Model::new(device) };
    let slow = stalling(XFS).run(&PIPELINED, 20_000);
    assert!(slow.slow_percent() <= 8, "{slow:?}");
    let fast = stalling(FAST).run(&PIPELINED, 20_000);
    assert!(fast.zero_percent() <= 3, "{fast:?}");
}

#[test]
fn a_single_writer_gets_small_pieces_on_any_disk() {
    for device in [EXT4, XFS, FAST, THROTTLED] {
        let totals = Model::new(device).run(&SINGLE, 1000);
        assert_eq!((totals.slow_percent(), totals.largest_zero_bytes), (6, PIECE_BYTES_MIN - BLOCK_BYTES));
        for value_bytes in [14_000, 32 << 10, 128 << 10] {
            let totals = Model::new(device).run(&Load(1..=1, value_bytes), 1000);
            assert!(totals.largest_zero_bytes < PIECE_BYTES_MIN, "{device:?}, {value_bytes}: {totals:?}");
        }
    }
}

#[test]
fn large_values_get_no_zeros() {
    assert_eq!(Model::new(EXT4).run(&LARGE_VALUES, 1000).zero_bytes, 0);
}

#[test]
fn a_piece_does_not_stall_a_slow_disk() {
    for load in [EIGHT, SIXTY_FOUR] {
        let totals = Model::new(THROTTLED).run(&load, 10_000);
        assert!(totals.longest_sync < 3 * PIECE_TIME_MAX / 2, "{load:?}: {totals:?}");
    }
}

#[test]
fn zeros_return_soon_after_a_bulk_load() {
    for load in [SINGLE, EIGHT, SIXTY_FOUR] {
        let mut model = Model::new(XFS);
        model.run(&LARGE_VALUES, 1000);
        let totals = model.run(&load, 500);
        assert!(totals.slow_percent() <= 9, "{load:?}: {totals:?}");
    }
}

#[test]
fn cheap_zeros_put_off_the_first_round_without_them_but_do_not_prevent_it() {
    let ample = Device { bytes_per_second: 1_000_000_000, ..EXT4 };
    let mut model = Model::new(ample);
    model.run(&SIXTY_FOUR, 4000);
    assert!(model.fill.without_zeros.0.iter().all(Option::is_none));

    let mut model = Model::new(Device { journal_writes: 0, ..ample });
    assert!(model.run(&SIXTY_FOUR, 10_000).zero_bytes <= RESULT_LIFETIME_PIECES * PIECE_BYTES_MAX);
    let later = model.run(&SIXTY_FOUR, 10_000);
    assert!(later.zero_percent() <= 3, "{later:?}");
}

#[test]
fn the_choice_follows_a_change_of_the_disk() {
    let mut model = Model::new(FAST);
    model.run(&PIPELINED, 1000);
    model.device = XFS;
    let slow = model.run(&PIPELINED, 1000);
    assert!(slow.slow_percent() <= 9, "{slow:?}");

    model.device = FAST;
    model.run(&PIPELINED, 2000);
    let fast = model.run(&PIPELINED, 10_000);
    assert!(fast.zero_percent() <= 3, "{fast:?}");
}

#[test]
fn marks_carry_the_zeros_between_rare_writes() {
    let mut model = Model::new(EXT4);
    let mut slow_batches = 0;
    for _ in 0..100 {
        model.write(BatchKind::Mark, BLOCK_BYTES, &mut Totals::default());
        slow_batches += model.run(&SINGLE, 1).slow_batches;
    }
    assert_eq!(slow_batches, 0);
}

fn staggered(device: Device, stagger: Stagger) -> Model {
    Model { fill: ZeroFill { stagger, ..ZeroFill::default() }, ..Model::new(device) }
}

#[test]
fn the_pieces_of_three_nodes_rarely_meet_and_are_together_fewer_than_those_of_one() {
    for latency_ms in [1, 2, 8, 20] {
        let device = Device { latency: Duration::from_millis(latency_ms), ..EXT4 };
        let mut models = Stagger::OF_THREE.map(|stagger| staggered(device, stagger));
        let mut slow_batches = Vec::new();
        for batch in 0..10_000 {
            for model in &mut models {
                slow_batches.extend((model.run(&SINGLE, 1).slow_batches > 0).then_some(batch));
            }
        }
        // A node that has written a piece needs two more batches to catch up.
        let meetings = slow_batches.windows(2).filter(|pair| pair[1] - pair[0] <= 2).count();
        assert!(meetings < 40, "{latency_ms} ms: {meetings}");
        assert!((slow_batches.len() as u64) < Model::new(device).run(&SINGLE, 10_000).slow_batches);
    }
}

#[test]
fn hidden_pieces_add_no_bytes_and_do_not_stall_a_slow_disk() {
    for (device, load) in [(EXT4, SINGLE), (EXT4, EIGHT), (THROTTLED, SINGLE), (THROTTLED, EIGHT)] {
        let totals = staggered(device, Stagger::OF_THREE[0]).run(&load, 10_000);
        assert!(totals.longest_sync < 3 * PIECE_TIME_MAX / 2, "{device:?}, {load:?}: {totals:?}");
        assert!(totals.zero_percent() <= 100, "{device:?}, {load:?}: {totals:?}");
    }
}
