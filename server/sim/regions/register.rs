//! Checks without a search that the calls of a key are linearizable.
//!
//! Each write has a rank, and each read gets the rank of the write that it has found. If no call has a lower rank than
//! one that had ended before it began, and no write the same, then the order of the ranks is a linearization.

use std::collections::BTreeMap;

use quorate_protocol::region::Stamp;

use super::oracle::Rank;
use crate::sim::world::network::Host;

#[derive(Default)]
pub(super) struct Register {
    /// The highest rank of a call that has ended; none while the key was absent for all.
    ended: Option<Rank>,
    /// For each client, what had ended when its last read began.
    before: BTreeMap<Host, Option<Rank>>,
    /// The writes that were not refused, in order.
    writes_by_client: BTreeMap<Host, Vec<WriteCall>>,
}

struct WriteCall {
    value: Option<Vec<u8>>,
    /// The rank that it has to beat.
    before: Option<Rank>,
    /// None unless it was acknowledged.
    rank: Option<Rank>,
}

impl Register {
    pub(super) fn begins_read(&mut self, client: Host) {
        self.before.insert(client, self.ended);
    }

    pub(super) fn begins_write(&mut self, client: Host, value: Option<Vec<u8>>, is_linearizable: bool) {
        let before = self.ended.filter(|_| is_linearizable);
        self.writes_by_client.entry(client).or_default().push(WriteCall { value, before, rank: None });
    }

    pub(super) fn refuse_write(&mut self, client: Host) {
        self.writes_by_client.entry(client).or_default().pop();
    }

    pub(super) fn acknowledge_write(&mut self, client: Host, stamp: &Stamp) -> Rank {
        let call = self.writes_by_client.entry(client).or_default().last_mut().expect("the write has begun");
        let rank = *call.rank.insert((stamp.time, stamp.writer, call.value.is_none()));
        assert!(
            call.rank > call.before,
            "not linearizable: the write {rank:?} begins after {:?} has ended",
            call.before
        );
        self.has_written(rank);
        rank
    }

    /// Checks that each version which members have stored for a client is from a call of its own. A call that fails
    /// does not tell its stamp, but the writers in a client's stamps rise from call to call.
    pub(super) fn check_stored(&self, client: Host, mut stored: Vec<(Rank, Option<&[u8]>)>) {
        stored.sort_by_key(|((_, writer, _), _)| *writer);
        let all = &self.writes_by_client[&client];
        let mut calls = all.iter();
        for (rank, value) in stored {
            let told = Some(rank).filter(|rank| all.iter().any(|call| call.rank == Some(*rank)));
            assert!(
                calls.any(|call| call.rank == told
                    && call.value.as_deref() == value
                    && Some(rank) > call.before),
                "the write {rank:?} of machine {client} has happened, but was refused or is not linearizable"
            );
        }
    }

    pub(super) fn has_written(&mut self, rank: Rank) {
        self.ended = self.ended.max(Some(rank));
    }

    pub(super) fn has_read(&mut self, client: Host, rank: Rank) {
        let before = self.before[&client];
        assert!(Some(rank) >= before, "not linearizable: a read finds {rank:?} after {before:?} has ended");
        self.has_written(rank);
    }

    /// Takes a read that has found no value. It gets the first of the key's deletes that it can have seen.
    pub(super) fn has_read_nothing(&mut self, client: Host, deletes: impl Iterator<Item = Rank>) {
        let Some(before) = self.before[&client] else { return };
        let first = deletes.filter(|delete| *delete >= before).min();
        self.has_written(first.unwrap_or_else(|| panic!("not linearizable: a read misses {before:?}")));
    }
}
