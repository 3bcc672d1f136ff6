//! Fair queuing: which connection's waiting write is next.
//!
//! Each connection has an account of the bytes that it has been served. The write that leaves its account lowest goes
//! first, so a connection that uses less than an equal share passes the others. An idle connection saves up nothing:
//! its account is raised to the *virtual time*, which follows the lowest account that waits.
//!
//! The writes of one connection keep their order, but a retry may get back its place among those of its session.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::HeldWrite;
use crate::node::effects::ClientId;
use crate::replica::Time;

/// About what an entry takes in the log beside its write.
const ENTRY_OVERHEAD_BYTES: u64 = 32;

/// The turn of an idle connection comes after one of so many parts of its write's cost. Otherwise a rare large write
/// would wait until each flood has had as many bytes. Its connection still pays for all of it.
const IDLE_PARTS: u64 = 4;

/// A connection with a backlog of so many writes like its first does not count as idle. Writes that the log admits at
/// once are charged to no account, so a flood would otherwise seem idle when it begins to wait.
const BACKLOG_WRITES: usize = 3;

/// A connection counts as a flood for this long after one of its writes has waited in vain.
const FLOOD_MEMORY: Time = Time::from_secs(5);

#[derive(Debug, Default)]
struct Account {
    served: u64,
    was_idle: bool,
    floods_until: Time,
    writes: VecDeque<HeldWrite>,
    memory_bytes: usize,
}

impl Account {
    /// Queues a write last, or a retry before the later writes of its session.
    ///
    /// Otherwise a write could go last after each change of leader, until its time is up. But the retries of a flood
    /// have too little time left, and would only end with an unknown outcome.
    fn insert(&mut self, now: Time, write: HeldWrite) {
        if now >= self.floods_until && self.writes.back().is_some_and(|last| write.precedes(last)) {
            self.writes.insert(self.writes.partition_point(|other| !write.precedes(other)), write);
        } else {
            self.writes.push_back(write);
        }
    }

    /// The virtual time at which the first write is due.
    ///
    /// ```text
    /// turn = served + cost, or served + cost / IDLE_PARTS if the connection was idle and has no backlog
    /// ```
    ///
    /// This is the finish time of fair queuing, by which a small write passes a large one.
    fn turn(&self) -> Option<u64> {
        let first = self.writes.front()?;
        let is_rare = self.was_idle && self.memory_bytes < BACKLOG_WRITES * first.memory_bytes();
        Some(self.served + cost(first) / if is_rare { IDLE_PARTS } else { 1 })
    }
}

fn cost(write: &HeldWrite) -> u64 {
    write.bytes.len() as u64 + ENTRY_OVERHEAD_BYTES
}

/// The waiting writes of all connections.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The connections that have waited since no write was waiting.
    accounts: BTreeMap<ClientId, Account>,
    /// The connections with waiting writes, by their accounts and by their turns.
    by_served: BTreeSet<(u64, ClientId)>,
    by_turn: BTreeSet<(u64, ClientId)>,
    virtual_time: u64,
}

impl Turns {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_turn.is_empty()
    }

    /// How many connections have waiting writes.
    pub(super) fn connections(&self) -> usize {
        self.by_turn.len()
    }

    pub(super) fn memory_bytes_of(&self, client: ClientId) -> usize {
        self.accounts.get(&client).map_or(0, |account| account.memory_bytes)
    }

    /// The first write of each connection, in the order of their turns.
    pub(super) fn firsts(&self) -> impl Iterator<Item = &HeldWrite> {
        self.by_turn.iter().map(|(_, client)| &self.accounts[client].writes[0])
    }

    pub(super) fn find(&mut self, client: ClientId, request: u64) -> Option<&mut HeldWrite> {
        self.accounts.get_mut(&client)?.writes.iter_mut().find(|write| write.requester.request == request)
    }

    pub(super) fn is_flood(&self, now: Time, client: ClientId) -> bool {
        self.accounts.get(&client).is_some_and(|account| now < account.floods_until)
    }

    pub(super) fn note_refusal(&mut self, now: Time, client: ClientId) {
        self.accounts.entry(client).and_modify(|account| account.floods_until = now + FLOOD_MEMORY);
    }

    pub(super) fn push(&mut self, now: Time, write: HeldWrite) {
        let lowest = self.by_served.first().map_or(0, |(served, _)| *served);
        let virtual_time = self.virtual_time.max(lowest);
        self.virtual_time = virtual_time;
        self.change(write.requester.client, |account| {
            if account.writes.is_empty() && account.served <= virtual_time {
                account.served = virtual_time;
                account.was_idle = true;
            }
            account.memory_bytes += write.memory_bytes();
            account.insert(now, write);
        });
    }

    /// Takes the write whose turn it is. Its connection pays only if it `is_served`.
    pub(super) fn pop(&mut self, is_served: bool) -> Option<HeldWrite> {
        let &(_, client) = self.by_turn.first()?;
        self.change(client, |account| {
            let write = account.writes.pop_front()?;
            account.memory_bytes -= write.memory_bytes();
            if is_served {
                account.served += cost(&write);
                account.was_idle = false;
            }
            Some(write)
        })
    }

    /// Takes the wanted writes, wherever they wait. `is_wanted` is also told whether a write belongs to a flood.
    pub(super) fn take_all(
        &mut self,
        now: Time,
        mut is_wanted: impl FnMut(&HeldWrite, bool) -> bool,
    ) -> Vec<HeldWrite> {
        let mut taken = Vec::new();
        for (_, client) in self.by_turn.clone() {
            let is_flood = self.is_flood(now, client);
            self.change(client, |account| {
                for write in std::mem::take(&mut account.writes) {
                    if is_wanted(&write, is_flood) {
                        account.memory_bytes -= write.memory_bytes();
                        taken.push(write);
                    } else {
                        account.writes.push_back(write);
                    }
                }
            });
        }
        taken
    }

    /// Closes the account of a connection, and returns its writes.
    pub(super) fn remove(&mut self, client: ClientId) -> VecDeque<HeldWrite> {
        let writes = self.change(client, |account| std::mem::take(&mut account.writes));
        // Its lead is shared out, or ever new connections could stop the virtual time and pass all lasting ones.
        if let Some(account) = self.accounts.remove(&client) {
            self.virtual_time += account.served.saturating_sub(self.virtual_time) / self.connections() as u64;
        }
        writes
    }

    /// Changes an account, and keeps both orders up to date.
    fn change<T>(&mut self, client: ClientId, change: impl FnOnce(&mut Account) -> T) -> T {
        let account = self.accounts.entry(client).or_default();
        if let Some(turn) = account.turn() {
            self.by_served.remove(&(account.served, client));
            self.by_turn.remove(&(turn, client));
        }
        let result = change(account);
        if let Some(turn) = account.turn() {
            self.by_served.insert((account.served, client));
            self.by_turn.insert((turn, client));
        } else if self.by_turn.is_empty() {
            self.accounts.clear();
        } else {
            account.writes.shrink_to_fit();
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::entry;
    use quorate_protocol::request::{Mutation, Operation, Request, Write, WriteOptions};

    use super::*;
    use crate::node::requester::Requester;

    const APPLICATION: ClientId = 1_000_000;

    fn write(client: ClientId, bytes: usize) -> HeldWrite {
        let value = &vec![0; bytes];
        let write = Write::One(Mutation::Set { key: b"k", value });
        let operation = Operation::Write { options: WriteOptions::default(), write };
        let request = Request { id: 1, deadline_ms: 0, operation }.into();
        HeldWrite::of_operation(Requester::new(Time::ZERO, client, &request), &request.operation)
    }

    fn serve(turns: &mut Turns) -> ClientId {
        turns.pop(true).unwrap().requester.client
    }

    #[test]
    fn a_rare_large_write_gets_its_turn_early_and_the_next_one_pays_for_that() {
        let mut turns = Turns::default();
        (0..300).for_each(|_| turns.push(Time::ZERO, write(1, 1000)));
        (0..2).for_each(|_| turns.push(Time::ZERO, write(APPLICATION, 100_000)));
        let places: Vec<_> = (0..302).filter(|_| serve(&mut turns) == APPLICATION).collect();
        assert!(matches!(places[..], [20..30, 190..200]), "{places:?}");
    }

    #[test]
    fn tiny_writes_pay_for_the_headers_of_their_entries() {
        let mut turns = Turns::default();
        (0..1000).for_each(|_| turns.push(Time::ZERO, write(1, 0)));
        (0..100).for_each(|_| turns.push(Time::ZERO, write(APPLICATION, 1000)));
        let large_count = (0..1000).filter(|_| serve(&mut turns) == APPLICATION).count();
        let tiny_count = 1000 - large_count;
        assert!(tiny_count * entry::HEADER_BYTES < large_count * 1000, "{tiny_count} and {large_count}");
    }

    #[test]
    fn ever_new_connections_do_not_pass_a_lasting_one_that_uses_little() {
        let mut turns = Turns::default();
        (0..2).for_each(|client| turns.push(Time::ZERO, write(client, 10_000)));
        for new in 2..1000 {
            turns.push(Time::ZERO, write(new, 10_000));
            turns.push(Time::ZERO, write(APPLICATION, 100));
            for client in [serve(&mut turns), serve(&mut turns)] {
                if client != APPLICATION {
                    turns.remove(client);
                }
            }
        }
        assert!(turns.accounts[&APPLICATION].writes.len() <= 3);
    }

    #[test]
    fn a_connection_with_a_backlog_of_large_writes_gets_no_early_turn() {
        let mut turns = Turns::default();
        (0..20).for_each(|count| turns.push(Time::ZERO, write(count % 2, 25_000)));
        (0..20).for_each(|_| turns.push(Time::ZERO, write(APPLICATION, 1000)));
        assert!((0..20).all(|_| serve(&mut turns) == APPLICATION));
    }
}
