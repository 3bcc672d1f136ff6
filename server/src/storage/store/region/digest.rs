//! A digest of the live shared keys, by which two regions find that they differ.
//!
//! Each key belongs to a bucket, which sums the hashes of its keys and their ranks. A region that has just merged the
//! last page of another has all that the sender had. So the two agree on each bucket, unless the region has a change
//! there that the sender had not merged. Only those buckets are left out, so writes need not pause (R42).
//!
//! The digest is not stored: it is computed again when a checkpoint is loaded.
//!
//! # Omissions
//!
//! - A bucket is not compared while both regions always have a change of it under way.
//! - Values are not hashed, as a rank stands for one value.

use quorate_protocol::region::{Micros, Position, REGIONS_MAX, Seat};

use super::ChangeRecord;

const BUCKETS: usize = if cfg!(test) { 4 } else { 1024 };

#[derive(Debug)]
pub(super) struct Digest {
    buckets: Vec<Bucket>,
    /// The latest time of any change.
    pub(super) latest: Micros,
    /// The size of the keys of all tombstones.
    pub(super) deleted_bytes: u64,
}

#[derive(Clone, Debug, Default)]
struct Bucket {
    sum: u32,
    /// For each seat, the last change in this bucket that its region needs from here. Until it has that, the sums differ.
    owed: [Position; REGIONS_MAX],
    /// For each seat, whether the last comparison found that the region in that seat has a different sum.
    differs: [bool; REGIONS_MAX],
}

impl Default for Digest {
    fn default() -> Self {
        Self { buckets: vec![Bucket::default(); BUCKETS], latest: 0, deleted_bytes: 0 }
    }
}

impl Digest {
    pub(super) fn add(&mut self, position: Position, change: &ChangeRecord<'_>) {
        let (bucket, hash) = self.bucket_and_hash(change);
        bucket.sum = bucket.sum.wrapping_add(hash);
        for (seat, owed) in (0..).zip(&mut bucket.owed) {
            if change.from.is_none_or(|from| from.seat != seat) {
                *owed = position;
            }
        }
        self.latest = self.latest.max(change.stamp.time);
        self.deleted_bytes += deleted_bytes(change);
    }

    pub(super) fn remove(&mut self, change: &ChangeRecord<'_>) {
        let (bucket, hash) = self.bucket_and_hash(change);
        bucket.sum = bucket.sum.wrapping_sub(hash);
        self.deleted_bytes -= deleted_bytes(change);
    }

    /// Notes that a seat has a new region, which has to be sent all changes up to the `last`.
    pub(super) fn reseat(&mut self, seat: usize, last: Position) {
        for bucket in &mut self.buckets {
            bucket.owed[seat] = last;
            bucket.differs[seat] = false;
        }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        self.buckets.iter().flat_map(|bucket| bucket.sum.to_le_bytes()).collect()
    }

    /// Compares this digest with that of the region in `seat`. That region had merged this region's changes up to
    /// `merged`, and this region has all of its changes.
    pub(super) fn compare(&mut self, seat: Seat, merged: Position, other: &[u8]) {
        let (sums, _) = other.as_chunks();
        // Most parcels have no digest.
        if sums.len() != BUCKETS {
            return;
        }
        let seat = usize::from(seat);
        for (bucket, sum) in self.buckets.iter_mut().zip(sums) {
            if bucket.owed[seat] <= merged {
                bucket.differs[seat] = bucket.sum != u32::from_le_bytes(*sum);
            }
        }
    }

    /// The number of buckets that differ from those of the region in a seat.
    pub(super) fn differences(&self, seat: Seat) -> usize {
        self.buckets.iter().filter(|bucket| bucket.differs[usize::from(seat)]).count()
    }

    /// Regions of different releases compare their sums, so this function must never change.
    fn bucket_and_hash(&mut self, change: &ChangeRecord<'_>) -> (&mut Bucket, u32) {
        /// 2⁶⁴ divided by the golden ratio. A CRC alone is linear, so the errors of similar keys could cancel.
        const HASH_MIX_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
        let mix = |hash: u64, word: u64| (hash.rotate_left(32) ^ word).wrapping_mul(HASH_MIX_FACTOR);
        let of_key = mix(1, crc32c::crc32c(change.key).into());
        let hash = [change.stamp.time, change.stamp.writer, 0].into_iter().fold(of_key, mix);
        let bucket = &mut self.buckets[(of_key >> (u64::BITS - BUCKETS.ilog2())) as usize];
        (bucket, if change.is_tombstone { 0 } else { (hash >> 32) as u32 })
    }
}

fn deleted_bytes(change: &ChangeRecord<'_>) -> u64 {
    if change.is_tombstone { change.key.len() as u64 } else { 0 }
}
