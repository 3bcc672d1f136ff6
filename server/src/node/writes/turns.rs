//! Fair queuing: which connection's waiting write is next.
//!
//! Each connection has an account of the bytes that it has been served. The write that leaves its account lowest goes
//! first, so a connection that uses less than an equal share passes the others. An idle connection saves up nothing:
//! its account is raised to the lowest one that waits. The writes of one connection keep their order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::HeldWrite;
use crate::node::effects::ClientId;

/// About what an entry takes in the log beside its write.
const ENTRY_OVERHEAD_BYTES: u64 = 32;

#[derive(Debug, Default)]
struct Account {
    served: u64,
    writes: VecDeque<HeldWrite>,
    memory_bytes: usize,
}

impl Account {
    fn served_with_next(&self) -> Option<u64> {
        Some(self.served + self.writes.front()?.bytes.len() as u64 + ENTRY_OVERHEAD_BYTES)
    }
}

/// The waiting writes of all connections.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The connections that have waited since no write was waiting.
    accounts: BTreeMap<ClientId, Account>,
    /// The connections with waiting writes, by their accounts before and after their next write.
    before: BTreeSet<(u64, ClientId)>,
    after: BTreeSet<(u64, ClientId)>,
}

impl Turns {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.after.is_empty()
    }

    /// How many connections have waiting writes.
    pub(super) fn connections(&self) -> usize {
        self.after.len()
    }

    pub(super) fn memory_bytes_of(&self, client: ClientId) -> usize {
        self.accounts.get(&client).map_or(0, |account| account.memory_bytes)
    }

    /// The first write of each connection, in the order of their turns.
    pub(super) fn firsts(&self) -> impl Iterator<Item = &HeldWrite> {
        self.after.iter().map(|(_, client)| &self.accounts[client].writes[0])
    }

    pub(super) fn find(&mut self, client: ClientId, request: u64) -> Option<&mut HeldWrite> {
        self.accounts.get_mut(&client)?.writes.iter_mut().find(|write| write.requester.request == request)
    }

    pub(super) fn push(&mut self, write: HeldWrite) {
        let lowest = self.before.first().map_or(0, |(served, _)| *served);
        self.change(write.requester.client, |account| {
            account.served = account.served.max(lowest);
            account.memory_bytes += write.memory_bytes();
            account.writes.push_back(write);
        });
    }

    /// Takes the write whose turn it is. Its connection pays only if it `is_served`.
    pub(super) fn pop(&mut self, is_served: bool) -> Option<HeldWrite> {
        let &(served, client) = self.after.first()?;
        self.change(client, |account| {
            if is_served {
                account.served = served;
            }
            account.writes.pop_front().inspect(|write| account.memory_bytes -= write.memory_bytes())
        })
    }

    /// Takes the wanted writes, wherever they wait.
    pub(super) fn take_all(&mut self, mut is_wanted: impl FnMut(&HeldWrite) -> bool) -> Vec<HeldWrite> {
        let mut taken = Vec::new();
        for (_, client) in self.after.clone() {
            self.change(client, |account| {
                for write in std::mem::take(&mut account.writes) {
                    if is_wanted(&write) {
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
        self.accounts.remove(&client);
        writes
    }

    /// Changes an account, and keeps both orders up to date.
    fn change<T>(&mut self, client: ClientId, change: impl FnOnce(&mut Account) -> T) -> T {
        let account = self.accounts.entry(client).or_default();
        if let Some(after) = account.served_with_next() {
            self.before.remove(&(account.served, client));
            self.after.remove(&(after, client));
        }
        let result = change(account);
        if let Some(after) = account.served_with_next() {
            self.before.insert((account.served, client));
            self.after.insert((after, client));
        } else if self.after.is_empty() {
            self.accounts.clear();
        } else {
            account.writes.shrink_to_fit();
        }
        result
    }
}
