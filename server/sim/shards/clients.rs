//! Applications that write, read and scan with the client library, and check each result.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use quorate_client::{
    Acks, Client, Condition, Consistency, Error, ErrorKind, IncrementError, Progress, ReadFrom, Written,
};
use quorate_protocol::Index;
use quorate_protocol::extension::WriteResult;
use quorate_protocol::shard::ShardId;

use super::oracle::Call;
use super::plan::{KEYS, Revisions, TAGS, absent_key, key, number_of, tags_in, value};
use super::world;
use crate::sim::clusters::succeed;
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::{
    MILLISECOND, Moment, among, below, count, count_if, note, now, one_in, one_of,
};
use crate::sim::world::tasks::sleep;
use crate::support::mutant::{Mutant, is_on};

pub(super) struct Application {
    pub(super) client: Client,
    machine: ClientMachine,
    /// What its session reads have to see.
    seen: Cell<Revisions>,
}

/// A read that is under way.
struct Read {
    began: Moment,
    /// What it has to see.
    wanted: Revisions,
    kind: &'static str,
}

/// A tag, often one that is moving.
fn some_tag() -> usize {
    let moving: Vec<_> = world(|world| tags_in(&world.oracle.moving).collect());
    if moving.is_empty() || one_in(2) { among(TAGS) } else { one_of(&moving) }
}

fn some_key(tag: usize) -> usize {
    among(KEYS / TAGS) * TAGS + tag
}

impl Application {
    pub(super) fn new(machine: ClientMachine, home: ShardId) -> Self {
        let builder = world(|world| world.client(home))
            .deadline(Duration::from_millis(one_of(&[300, 1500, 1500])))
            .read_from(one_of(&[ReadFrom::Nearest, ReadFrom::Spread, ReadFrom::Spread]));
        Self { client: builder.connect().unwrap(), machine, seen: Cell::default() }
    }

    /// Makes one call after the other, for ever.
    pub(super) async fn work(&self) {
        use Consistency::{Linearizable, Local, Session};
        loop {
            sleep(below(100 * MILLISECOND)).await;
            let consistency = one_of(&[Linearizable, Session, Session, Local]);
            let done = match below(16) {
                0..8 => self.change(some_tag()).await,
                8..13 => self.get(some_key(some_tag()), consistency).await,
                13 => self.get_many(consistency).await,
                14 => {
                    self.swap_tokens();
                    self.get(some_key(some_tag()), Session).await
                }
                _ => {
                    let first = among(KEYS);
                    self.scan(first..KEYS.min(first + 1 + among(20)), consistency, one_of(&[3, 10, 100]))
                        .await
                }
            };
            if let Err(error) = done {
                assert!(!error.is_moved() && error != Error::BadAnswer, "a call ends with {error:?}");
            }
        }
    }

    /// Reads all slots, and writes to every tag. The scan comes first, as writes replace what a move may have lost.
    pub(super) async fn check_service(&self) {
        succeed("a scan", async || self.scan(0..KEYS, Consistency::Linearizable, KEYS).await).await;
        for tag in 0..TAGS {
            succeed("a write", async || self.fill(tag).await).await;
        }
        succeed("a session read", async || self.get_many(Consistency::Session).await).await;
    }

    /// Notes that later session reads have to see a tag at this revision.
    pub(super) fn has_seen(&self, tag: usize, revision: Index) {
        let mut seen = self.seen.get();
        seen[tag] = seen[tag].max(revision);
        self.seen.set(seen);
    }

    /// Takes the token of another client. If that knows of shards, this client then has to see all that is committed.
    fn swap_tokens(&self) {
        let token = world(|world| std::mem::replace(&mut world.token, self.client.session_token()));
        if token.shard().is_some() {
            count("tokens of other clients");
            if !is_on(Mutant::NoProbe) {
                self.client.see(token);
            }
            let latest = world(|world| world.oracle.latest);
            (0..TAGS).for_each(|tag| self.has_seen(tag, latest[tag]));
        }
    }
}

/// Writes.
impl Application {
    /// Gives all keys of a tag but its counter a value.
    async fn fill(&self, tag: usize) -> Result<(), Error> {
        let call = world(|world| world.oracle.next_call());
        let sets =
            (tag..KEYS - TAGS).step_by(TAGS).map(|number| self.client.set(key(number).to_vec(), value(call)));
        let written = self.client.batch_of(sets).await;
        self.check_write(call, tag, written)
    }

    async fn change(&self, tag: usize) -> Result<(), Error> {
        let client = &self.client;
        let call = world(|world| world.oracle.next_call());
        let [one, other] = [(); 2].map(|()| key(some_key(tag)));
        let ttl = Duration::from_millis(1 + below(600));
        let set = client.set(&one[..], value(call));
        let write = match below(10) {
            0 | 1 => set,
            2 => client.batch_of([client.delete(absent_key(tag, call)), client.delete(&other[..])]),
            3 => client.batch_of([set, client.delete(&other[..])]),
            4 | 5 => {
                // The key as it is now, or as this client has last seen it.
                let at = one_of(&[Index::MAX, self.seen.get()[tag]]);
                let revision =
                    world(|world| world.oracle.keys[tag].get(&one, at).map(|record| record.revision));
                let written =
                    set.only_if(&one[..], revision.map_or(Condition::Absent, Condition::Revision)).await;
                return self.check_write(
                    call,
                    tag,
                    written.map(|met| met.unwrap_or_else(|unmet| unmet.written)),
                );
            }
            6 => return self.increment(call, tag, ttl).await,
            _ => set.ttl(ttl),
        };
        let written = match below(8) {
            0 | 1 => write.acks(Acks::Copies(1)).await,
            2 => last_receipt(call, write.progress()).await,
            _ => write.await,
        };
        self.check_write(call, tag, written)
    }

    async fn increment(&self, call: Call, tag: usize, ttl: Duration) -> Result<(), Error> {
        let increment = self.client.increment(key(KEYS - TAGS + tag).to_vec(), call.cast_signed());
        let result = match if one_in(2) { increment.ttl(ttl) } else { increment }.await {
            Ok(sum) => WriteResult::Counted(sum),
            Err(IncrementError::NotANumber) => WriteResult::NotANumber,
            Err(error) => return self.check_write(call, tag, Err(error.into())),
        };
        assert_eq!(result, self.acknowledged(call, tag).1, "increment {call} has another result");
        Ok(())
    }

    fn check_write(&self, call: Call, tag: usize, written: Result<Written, Error>) -> Result<(), Error> {
        note(|| format!("machine {}: write {call} to tag {tag} ends with {written:?}", self.machine.host));
        match &written {
            Ok(Written { receipt, result: Some(result) }) => {
                let wanted = self.acknowledged(call, tag);
                assert_eq!((receipt.index, (*result).into()), wanted, "write {call} has another outcome");
            }
            Ok(Written { receipt, result: None }) => {
                world(|world| world.oracle.received(call, *receipt, true));
                count_if(!receipt.survives_failover, "writes that are answered before their commit");
                if receipt.survives_failover {
                    self.acknowledged(call, tag);
                }
            }
            Err(error) if matches!(error.kind(), ErrorKind::Refused | ErrorKind::Retryable) => {
                count("refused writes");
                world(|world| world.oracle.refused(call));
            }
            Err(_) => count("unknown outcomes"),
        }
        written.map(drop)
    }

    /// Returns the revision and the result of a write that must have happened.
    fn acknowledged(&self, call: Call, tag: usize) -> (Index, WriteResult) {
        let (revision, result) = world(|world| world.oracle.outcome(call));
        count(match result {
            WriteResult::ConditionFailed { .. } => "failed conditions",
            WriteResult::Counted(_) => "increments",
            _ => "other writes",
        });
        self.has_seen(tag, revision);
        (revision, result)
    }
}

async fn last_receipt(call: Call, mut progress: Progress<'_>) -> Result<Written, Error> {
    let mut receipt = progress.next().await.expect("a write has a receipt")?;
    while let Some(next) = progress.next().await {
        count("receipts of progress");
        world(|world| world.oracle.received(call, receipt, false));
        receipt = next?;
    }
    Ok(Written { receipt, result: progress.result() })
}

/// Reads.
impl Application {
    fn begin_read(&self, consistency: Consistency) -> Read {
        let (wanted, kind) = match consistency {
            Consistency::Linearizable => (world(|world| world.oracle.latest), "linearizable reads"),
            Consistency::Session => (self.seen.get(), "session reads"),
            Consistency::Local => (Revisions::default(), "local reads"),
        };
        Read { began: now(), wanted, kind }
    }

    /// Checks that some node has given this answer during the read, and at a revision that is not stale.
    fn check_key(&self, read: &Read, number: usize, found: Option<(Index, &[u8])>) {
        let tag = number % TAGS;
        let revision = world(|world| {
            let keys = &world.oracle.keys[tag];
            let is_right = |revision: &Index| {
                let missed = keys.changes(*revision, read.wanted[tag].max(*revision)).next();
                let record = keys.get(&key(number), *revision);
                missed.is_none() && found == record.map(|record| (record.revision, record.value))
            };
            let recent = world.oracle.reads[tag].iter().rev().take_while(|(at, ..)| *at >= read.began);
            let own = recent.filter(|(_, reader, _)| *reader == self.machine.host);
            own.map(|(.., revision)| *revision).filter(is_right).min()
        });
        let Some(revision) = revision else {
            panic!(
                "one of the {} of machine {} is stale or wrong: key {number} has {:?}, and it has to see {}",
                read.kind,
                self.machine.host,
                found.map(|(revision, _)| revision),
                read.wanted[tag],
            );
        };
        count(read.kind);
        self.has_seen(tag, revision);
    }

    async fn get(&self, number: usize, consistency: Consistency) -> Result<(), Error> {
        let read = self.begin_read(consistency);
        let found = self.client.get(key(number).to_vec()).consistency(consistency).await?.value;
        self.check_key(&read, number, found.as_ref().map(|found| (found.revision, &found.value[..])));
        Ok(())
    }

    async fn get_many(&self, consistency: Consistency) -> Result<(), Error> {
        let read = self.begin_read(consistency);
        let numbers = [(); 3].map(|()| some_key(some_tag()));
        let keys = numbers.map(|number| key(number).to_vec());
        let found = self.client.with_consistency(consistency).get_many(keys).await?;
        for (number, entry) in numbers.into_iter().zip(found.entries) {
            self.check_key(&read, number, entry.as_ref().map(|entry| (entry.revision, &entry.value[..])));
        }
        Ok(())
    }

    /// Scans the keys with some numbers. The scan must be in order, have no key twice, and pass over absent keys only.
    async fn scan(
        &self,
        mut rest: Range<usize>,
        consistency: Consistency,
        items: usize,
    ) -> Result<(), Error> {
        let read = self.begin_read(consistency);
        let reverse = one_in(2);
        let scan =
            self.client.scan(key(rest.start)..key(rest.end)).consistency(consistency).items_per_page(items);
        let mut scan = if reverse { scan.reverse() } else { scan };
        let mut next = scan.next().await.transpose()?;
        while let Some(number) = if reverse { rest.next_back() } else { rest.next() } {
            let found = next.take_if(|item| number_of(&item.key) == number);
            self.check_key(&read, number, found.as_ref().map(|item| (item.revision, &item.value[..])));
            if found.is_some() {
                next = scan.next().await.transpose()?;
            }
        }
        assert_eq!(next, None, "a scan leaves its range or its order");
        Ok(())
    }
}
