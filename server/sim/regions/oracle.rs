//! Follows the committed entries of all regions, and says whether each change of a key was allowed.
//!
//! It applies the entries to a real store for each region, to see each change by itself. The nodes must have the same
//! stores. What it demands of a change follows from its own record of all writes, which has no vectors and no floors:
//! for each write it knows the set of writes that its region had seen.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::leaderless::Found;
use quorate_protocol::entry::Entry;
use quorate_protocol::extension::{self, Action, Expiry, Payload, Timestamp};
use quorate_protocol::region::{
    CONFLICTS, Conflict, Content, Micros, Occupant, Outcome, Page, Position, Stage, Stamp, State, Step,
    Version,
};
use quorate_protocol::request::{Range, RangeEnd};
use quorate_protocol::{Index, parse, user};

use super::register::Register;
use super::{KEYS, REGIONS, TWO_ROUNDS_KEYS, at, is_followed, key, number_of};
use crate::sim::world::ClusterNumber;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{count, count_if, note};
use crate::storage::store::{Applied, Region, Store};

/// The time and the writer of a write.
type Id = (Micros, u64);

/// The same, and whether the version is a tombstone.
pub(super) type Rank = (Micros, u64, bool);

#[derive(Default)]
pub(super) struct Oracle {
    logs: [Log; REGIONS],
    keys: [History; KEYS],
    /// Whether a full region has forgotten tombstones early. Its later writes may not include them.
    has_purged: bool,
    /// Whether logs may go back from now on, so that the oracle cannot follow them.
    pub(super) has_ended: bool,
}

/// The present cluster at one site.
#[derive(Default)]
struct Log {
    store: Store,
    checksums: Vec<u32>,
    keys: [Held; KEYS],
    conflicts: u64,
    /// After each page: its sender, how far this was merged, and the region's own last change.
    merges: Vec<(Occupant, Position, Position)>,
    /// Whether the region is being removed, and if so whether by force. The others may then go on without it.
    leaves: Option<bool>,
}

/// A key in one region.
#[derive(Default)]
struct Held {
    version: Option<Version>,
    /// The region had this version at this position.
    since: Position,
    /// The highest version that the region has had, and the highest that a client has written to it.
    highest: Option<Rank>,
    written: Option<Rank>,
    /// The writes that the region has seen, and those that their writers had seen.
    seen: BTreeSet<Id>,
}

/// A key in all regions.
#[derive(Default)]
struct History {
    writes: BTreeMap<Id, Write>,
    /// The highest tombstone that a region has removed.
    forgotten: Option<Rank>,
    /// The highest write that several members have acknowledged. It outlives a disk.
    acknowledged: Option<Rank>,
    /// The values of plain writes that were refused.
    refused: BTreeSet<Vec<u8>>,
    register: Register,
}

#[derive(Default)]
struct Write {
    content: Option<Content>,
    /// What its region had seen. This is empty for a leaderless client.
    past: BTreeSet<Id>,
    /// The machine of the leaderless client that has sent it first.
    sender: Option<Host>,
    is_stored: bool,
    has_expired: bool,
    /// Whether its end is no secret: it was overwritten knowingly, was kept as a conflict, or was a last tombstone.
    is_accounted: bool,
}

fn id(stamp: &Stamp) -> Id {
    (stamp.time, stamp.writer)
}

fn rank(version: &Version) -> Rank {
    (version.stamp.time, version.stamp.writer, version.content.is_none())
}

fn check_no_alarm(cluster: ClusterNumber, store: &Store) {
    let Some(own) = store.region() else { return };
    assert!(!own.is_earlier_copy(), "region {cluster} takes itself for an earlier copy (R42)");
    for (other, _) in own.roster().regions() {
        assert_eq!(own.differences(other), 0, "region {cluster} says that it differs from {other:?} (R42)");
    }
}

impl Log {
    fn stage(&self) -> Option<Stage> {
        self.store.region().map(Region::stage).filter(|stage| *stage != Stage::Left)
    }

    fn state(&self) -> Option<State> {
        self.stage().and(self.store.region().map(Region::state))
    }
}

impl History {
    /// A tombstone that has lost against another is no loss.
    fn is_accounted(&self, id: Id) -> bool {
        let is_gone = |write: &Write| write.content.is_none() || write.has_expired;
        let mut later = self.writes.range(id..).skip(1);
        self.writes[&id].is_accounted || is_gone(&self.writes[&id]) && later.any(|(_, write)| is_gone(write))
    }

    fn write(&mut self, (time, writer, _): Rank) -> &mut Write {
        self.writes.get_mut(&(time, writer)).expect("each version is from a write")
    }

    fn add(&mut self, version: &Version, past: BTreeSet<Id>) {
        count_if(self.writes.keys().any(|(time, _)| *time == version.stamp.time), "writes at the same time");
        let write = Write { content: version.content.clone(), past, ..Write::default() };
        assert!(
            self.writes.insert(id(&version.stamp), write).is_none(),
            "two writes have {:?}",
            rank(version)
        );
    }
}

impl Oracle {
    pub(super) fn store(&self, cluster: ClusterNumber) -> &Store {
        &self.logs[at(cluster)].store
    }

    /// The last entry that any node of a cluster has applied.
    pub(super) fn last(&self, cluster: ClusterNumber) -> Index {
        self.logs[at(cluster)].checksums.len() as Index
    }

    pub(super) fn is_region(&self, cluster: ClusterNumber) -> bool {
        self.logs[at(cluster)].stage().is_some()
    }

    /// Whether a cluster is a region, and its roster has this name.
    pub(super) fn lists(&self, cluster: ClusterNumber, name: &str) -> bool {
        let state = self.logs[at(cluster)].state();
        state.is_some_and(|state| state.roster.regions().any(|(_, region)| region.name == name))
    }

    pub(super) fn begins_to_leave(&mut self, cluster: ClusterNumber, is_forced: bool) {
        self.logs[at(cluster)].leaves = Some(is_forced);
    }

    /// Notes that a new cluster takes this one's place.
    pub(super) fn forget(&mut self, cluster: ClusterNumber) {
        self.logs[at(cluster)] = Log::default();
    }

    /// Takes an entry that a node has applied.
    pub(super) fn applied(&mut self, cluster: ClusterNumber, entry: &Entry<'_>) {
        if self.has_ended {
            return;
        }
        let (host, index) = (at(cluster), entry.index);
        let log = &mut self.logs[host];
        if let Some(known) = log.checksums.get(index as usize - 1) {
            return assert_eq!(*known, entry.checksum(), "entry {index} of region {cluster} differs");
        }
        log.checksums.push(entry.checksum());
        assert_eq!(log.checksums.len() as Index, index, "region {cluster} skips an entry");
        let (stage, had_stamps) = (log.stage(), log.store.region().is_some());
        let applied = log.store.apply_entry(entry).unwrap();
        check_no_alarm(cluster, &log.store);
        if had_stamps && log.store.region().is_none() {
            let reserved = Range { start: b"", end: RangeEnd::Prefix(user::RESERVED) };
            assert_eq!(log.store.scan(&reserved).count(), 0, "a former region keeps stamps");
        }
        match (stage, log.stage(), entry.extension().transpose().unwrap()) {
            (None, Some(_), _) => self.joined(host),
            (Some(_), None, _) => self.left(host),
            (Some(stage), _, Some(Payload::Write { now, write, .. }))
                if matches!(applied, Applied::Written(_)) =>
            {
                assert_eq!(stage, Stage::Serving, "region {cluster} takes a write");
                write
                    .steps()
                    .filter(|step| is_followed(step.key))
                    .for_each(|step| self.written(host, now, &step));
            }
            (Some(_), _, Some(Payload::Expire { now, keys })) => {
                keys.0
                    .iter()
                    .filter(|key| is_followed(key))
                    .for_each(|key| self.observe(host, number_of(key), now));
            }
            (Some(_), _, Some(Payload::Region { now, step })) => self.stepped(host, now, &step, applied),
            _ => {}
        }
    }

    fn joined(&mut self, host: usize) {
        note(|| format!("region {} joins: {:?}", host + 1, self.logs[host].state().map(|state| state.own)));
        self.logs[host].leaves = None;
        self.logs[host].merges.clear();
        for number in 0..KEYS {
            if let Some(version) = self.logs[host].store.version(&key(number)) {
                count("keys from before the regions");
                self.keys[number].add(&version, BTreeSet::new());
                self.keys[number].register.has_written(rank(&version));
                self.observe(host, number, 0);
            }
        }
    }

    fn left(&mut self, host: usize) {
        note(|| format!("region {} leaves", host + 1));
        let log = &mut self.logs[host];
        let (held, leaves) = (std::mem::take(&mut log.keys), log.leaves);
        log.conflicts = 0;
        for (number, held) in held.iter().enumerate() {
            let kept = self.logs[host].store.get(&key(number)).map(|record| record.value);
            let content = held.version.as_ref().and_then(|version| version.content.as_ref());
            assert_eq!(
                kept,
                content.map(|content| &content.value[..]),
                "a former region has another key {number}"
            );
            let is_handed_over = self.highest(number) >= held.written;
            assert!(
                is_handed_over || leaves == Some(true),
                "{:?} of key {number} is not handed over",
                held.written
            );
        }
    }

    /// The highest version that any of the present regions has had.
    fn highest(&self, number: usize) -> Option<Rank> {
        self.logs.iter().map(|log| log.keys[number].highest).fold(self.keys[number].forgotten, Option::max)
    }

    /// No version below this may show in a region.
    fn lowest(&self, host: usize, number: usize) -> Option<Rank> {
        let log = &self.logs[host];
        log.keys[number].highest.max(self.keys[number].forgotten.filter(|_| log.leaves.is_none()))
    }

    fn written(&mut self, host: usize, now: Timestamp, step: &extension::Step<'_>) {
        let (number, lowest) = (number_of(step.key), self.lowest(host, number_of(step.key)));
        let version = self.logs[host].store.version(step.key).expect("a write leaves a version");
        let wanted = match step.action {
            Action::Put { value, expiry, .. } => Some((value, expiry != Expiry::Never)),
            _ => None,
        };
        assert_eq!(
            version.content.as_ref().map(|content| (&content.value[..], content.deadline.is_some())),
            wanted
        );
        assert!(Some(rank(&version)) > lowest, "a write of key {number} does not beat {lowest:?} (R36)");
        count_if(version.stamp.time > (now + 1) * 1000, "stamps ahead of their clock");
        let (held, history) = (&mut self.logs[host].keys[number], &mut self.keys[number]);
        if let Some(overwritten) = held.highest {
            history.write(overwritten).is_accounted = true;
        }
        history.add(&version, held.seen.clone());
        held.written = Some(rank(&version));
        self.observe(host, number, now);
    }

    fn stepped(&mut self, host: usize, now: Timestamp, step: &Step, applied: Applied) {
        count_if(matches!(step, Step::Purge(_)), "purges");
        self.has_purged |= matches!(step, Step::Purge(_));
        let versions = step.versions().iter().filter(|version| is_followed(&version.key));
        match step {
            Step::Tidy(_) | Step::Purge(_) => (0..KEYS).for_each(|number| self.observe(host, number, 0)),
            _ => versions.for_each(|version| self.observe(host, number_of(&version.key), now)),
        }
        match (step, applied) {
            (Step::Put(_), Applied::Region(Outcome::BelowFloor)) => count("values below the floor"),
            (Step::Put(version), Applied::Region(Outcome::Done)) if version.content.is_some() => {
                let held = &mut self.logs[host].keys[number_of(&version.key)];
                held.written = held.written.max(Some(rank(version)));
            }
            (Step::Merge(page), Applied::Region(Outcome::Merged(merged))) => self.merged(host, page, merged),
            (Step::Deliver(parcel), Applied::Region(Outcome::Merged(merged))) => {
                self.merged(host, &parcel.page, merged)
            }
            (Step::Deliver(parcel), Applied::Region(Outcome::Swept { through, is_full })) => {
                note(|| {
                    format!(
                        "region {} has swept seat {} up to {through} (full: {is_full})",
                        host + 1,
                        parcel.page.from.seat
                    )
                });
                count_if(is_full, "sweeps");
            }
            _ => {}
        }
        let conflicts = self.logs[host].state().expect("it is a region").conflicts;
        for number in std::mem::replace(&mut self.logs[host].conflicts, conflicts)..conflicts {
            let record = self.logs[host].store.get(&[CONFLICTS, &number.to_be_bytes()].concat());
            let conflict: Conflict = parse(record.expect("a conflict is kept").value).unwrap();
            if is_followed(&conflict.lost.key) {
                self.conflict(host, &conflict);
            }
        }
    }

    fn merged(&mut self, host: usize, &Page { from, after, through, end, .. }: &Page, merged: Position) {
        let end = end.map(|end| end.merged);
        note(|| {
            format!("region {} gets {after}..{through} of seat {}, {end:?}: {merged}", host + 1, from.seat)
        });
        count_if(merged < after, "pages that come early");
        count_if(merged > through, "pages that come late");
        self.check_merged(host, from, merged);
        self.check_confirmed(host, from);
    }

    /// Checks what an entry has made of a key. It may have expired if its deadline is before `now`.
    fn observe(&mut self, host: usize, number: usize, now: Timestamp) {
        let lowest = self.lowest(host, number);
        let log = &mut self.logs[host];
        let history = &mut self.keys[number];
        let (held, version) = (&mut log.keys[number], log.store.version(&key(number)));
        if version == held.version {
            return;
        }
        let old = std::mem::replace(&mut held.version, version.clone()).as_ref().map(rank);
        note(|| format!("region {} has {:?} for key {number}", host + 1, version.as_ref().map(rank)));
        let Some(version) = version else {
            let old = old.filter(|(.., is_tombstone)| *is_tombstone).expect("only tombstones vanish");
            count("removed tombstones");
            (history.write(old).is_accounted, history.forgotten) = (true, history.forgotten.max(Some(old)));
            return;
        };
        let (new, write) = (rank(&version), history.write(rank(&version)));
        assert!(Some(new) >= old, "the version of key {number} falls from {old:?} to {new:?} (R36)");
        if version.content.is_some() {
            assert!(Some(new) >= lowest, "the deleted value {new:?} of key {number} is back (R38)");
            assert_eq!(version.content, write.content, "key {number} differs from its write");
        } else if let Some(Content { deadline, .. }) = write.content.as_ref().filter(|_| !write.has_expired) {
            assert!(deadline.is_some_and(|deadline| deadline < now), "key {number} expires early");
            count("expiries");
            write.has_expired = true;
        }
        write.is_stored = true;
        held.seen.extend(write.past.iter().chain([&id(&version.stamp)]));
        (held.highest, held.since) =
            (held.highest.max(Some(new)), log.store.region().map_or(0, Region::last));
    }

    /// A region that has merged another up to a position has the versions that this has had since then (R37).
    fn check_merged(&self, host: usize, from: Occupant, merged: Position) {
        let is_sender = |log: &&Log| log.state().is_some_and(|state| state.own == from);
        for (number, held) in
            self.logs.iter().find(is_sender).into_iter().flat_map(|log| log.keys.iter().enumerate())
        {
            // A key from before the regions gets its position later.
            let sent = held.version.as_ref().map(rank).filter(|(time, ..)| *time > 0 && held.since <= merged);
            let has = self.logs[host].keys[number].highest.max(self.keys[number].forgotten);
            assert!(has >= sent, "region {} has skipped {sent:?} of key {number} (R37)", host + 1);
        }
    }

    /// A region counts on another having its tombstones only once it has merged all that this had before them (R38).
    fn check_confirmed(&mut self, host: usize, from: Occupant) {
        let Some(state) = self.logs[host].state() else { return };
        let Some(peer) = state.peer(from) else { return };
        self.logs[host].merges.push((from, peer.merged, state.last));
        let sender = self.logs.iter().find(|log| log.state().is_some_and(|state| state.own == from));
        let mut merges = sender.filter(|_| peer.confirmed > 0).into_iter().flat_map(|log| &log.merges);
        if let Some((.., last)) = merges.find(|(of, merged, _)| *of == state.own && *merged >= peer.confirmed)
        {
            assert!(peer.merged >= *last, "region {} may remove tombstones too early (R38)", host + 1);
        }
    }

    fn conflict(&mut self, host: usize, Conflict { winner, lost, .. }: &Conflict) {
        let (number, loser) = (number_of(&lost.key), id(&lost.stamp));
        note(|| format!("region {} counts a conflict of key {number}: {loser:?} loses", host + 1));
        count("conflicts");
        let history = &mut self.keys[number];
        let is_concurrent = id(winner) > loser && !history.writes[&id(winner)].past.contains(&loser);
        let may_be_forgotten = self.has_purged && lost.content.is_none();
        assert!(
            is_concurrent || may_be_forgotten,
            "{:?} and {loser:?} of key {number} are no conflict",
            id(winner)
        );
        let write = history.write(rank(lost));
        assert!(
            lost.content == write.content || lost.content.is_none() && write.has_expired,
            "{lost:?} differs"
        );
        write.is_accounted = true;
        self.logs[host].keys[number].seen.extend(write.past.iter().chain([&loser]));
    }

    pub(super) fn register(&mut self, number: usize) -> &mut Register {
        &mut self.keys[number].register
    }

    /// Takes a version that a leaderless client sends. It is a new write, or one that a read has found. Returns whether
    /// this client has written it.
    pub(super) fn offered(&mut self, client: Host, version: &Version) -> bool {
        let history = &mut self.keys[number_of(&version.key)];
        if !history.writes.contains_key(&id(&version.stamp)) {
            history.add(version, BTreeSet::new());
            history.write(rank(version)).sender = Some(client);
        }
        history.write(rank(version)).sender == Some(client)
    }

    pub(super) fn is_stored(&self, version: &Version) -> bool {
        self.keys[number_of(&version.key)].writes[&id(&version.stamp)].is_stored
    }

    pub(super) fn acknowledged(&mut self, client: Host, number: usize, stamp: &Stamp, w: usize) {
        let history = &mut self.keys[number];
        let rank = history.register.acknowledge_write(client, stamp);
        history.acknowledged = history.acknowledged.max((w > 1).then_some(rank));
    }

    pub(super) fn refused(&mut self, number: usize, value: Vec<u8>) {
        self.keys[number].refused.insert(value);
    }

    pub(super) fn check_leaderless_writes(&self) {
        for History { writes, register, .. } in &self.keys {
            let mut stored_by_client = BTreeMap::<_, Vec<_>>::new();
            for (&(time, writer), write) in writes {
                let Some(client) = write.sender.filter(|_| write.is_stored) else { continue };
                let value = write.content.as_ref().map(|content| &content.value[..]);
                stored_by_client.entry(client).or_default().push(((time, writer, value.is_none()), value));
            }
            stored_by_client.into_iter().for_each(|(client, stored)| register.check_stored(client, stored));
        }
    }

    pub(super) fn found(&mut self, client: Host, number: usize, Found { value, stamp, .. }: &Found) {
        let History { writes, register, .. } = &mut self.keys[number];
        let rank = stamp.filter(|_| value.is_some()).map(|stamp| (stamp.time, stamp.writer, false));
        let written = rank.and_then(|(time, writer, _)| writes[&(time, writer)].content.as_ref());
        assert_eq!(
            value.as_ref(),
            written.map(|write| &write.value),
            "a read of key {number} finds another value"
        );
        let deletes = writes.iter().filter(|(_, write)| write.is_stored && write.content.is_none());
        match rank {
            _ if !TWO_ROUNDS_KEYS.contains(&number) => {}
            Some(rank) => register.has_read(client, rank),
            None => {
                register.has_read_nothing(client, deletes.map(|((time, writer), _)| (*time, *writer, true)))
            }
        }
    }

    /// Compares the store of a node with that of the oracle, if it has applied as much.
    pub(super) fn check_store(&self, cluster: ClusterNumber, applied: Index, store: &Store) {
        if self.has_ended {
            return;
        }
        check_no_alarm(cluster, store);
        let (own, all) = (self.store(cluster), Range { start: b"", end: RangeEnd::Open });
        let known = |store: &Store| store.region().map(|own| (own.state(), own.floor(), own.next_time(0)));
        if applied == self.last(cluster) {
            assert!(store.scan(&all).eq(own.scan(&all)), "a node of region {cluster} has other keys");
            assert_eq!(known(store), known(own), "a node of region {cluster} has another state");
        }
    }

    pub(super) fn check_all_serve(&self) {
        assert_eq!(
            self.logs.each_ref().map(Log::stage),
            [Some(Stage::Serving); REGIONS],
            "after they were added"
        );
    }

    /// Whether each region has merged all changes of the others, and none will expire a key.
    pub(super) fn is_replicated(&self) -> bool {
        let states = self.logs.each_ref().map(|log| log.state().expect("all are regions"));
        let has_all = |to: &State, from: &State| {
            to.own == from.own || to.peer(from.own).is_some_and(|peer| peer.merged == from.last)
        };
        let is_busy =
            |log: &Log| log.store.expiring_keys() > 0 || log.store.region().is_some_and(Region::has_chores);
        states.iter().all(|to| states.iter().all(|from| has_all(to, from))) && !self.logs.iter().any(is_busy)
    }

    pub(super) fn is_tidy(&self) -> bool {
        self.is_replicated() && self.logs.iter().filter_map(Log::state).all(|state| state.tombstones == 0)
    }

    /// Checks regions that [have merged all](Self::is_replicated).
    pub(super) fn check_end(&self) {
        for (number, history) in self.keys.iter().enumerate() {
            for content in history.writes.values().filter_map(|write| write.content.as_ref()) {
                assert!(
                    !history.refused.contains(&content.value[..]),
                    "a refused write of key {number} has happened"
                );
            }
            let highest = self.highest(number);
            assert!(
                highest >= history.acknowledged,
                "{:?} of key {number} is lost (R39)",
                history.acknowledged
            );
            let values = self
                .logs
                .each_ref()
                .map(|log| log.store.version(&key(number)).filter(|version| version.content.is_some()));
            assert!(values.iter().all(|value| *value == values[0]), "the regions differ: {values:?}");
            let wanted = highest.filter(|(.., is_tombstone)| !is_tombstone);
            assert_eq!(values[0].as_ref().map(rank), wanted, "key {number} lacks its highest version");
            let seen = self.logs.iter().flat_map(|log| &log.keys[number].seen);
            for &(time, writer) in
                seen.filter(|(_, writer)| Stamp { writer: *writer, ..Stamp::default() }.seat().is_some())
            {
                let is_last = highest.is_some_and(|last| (last.0, last.1) == (time, writer));
                // A key from before the regions is older than all writes, and not concurrent with any.
                let is_accounted = history.is_accounted((time, writer)) || time == 0;
                assert!(is_last || is_accounted, "({time}, {writer}) of key {number} is lost in silence");
            }
        }
        for log in &self.logs {
            let versions = log.keys.iter().filter_map(|held| held.version.as_ref());
            let (values, tombstones): (Vec<_>, Vec<_>) =
                versions.partition(|version| version.content.is_some());
            assert!(log.state().map(|state| state.tombstones) >= Some(tombstones.len() as u64));
            assert_eq!(
                log.store.keys(),
                values.len() as u64 + log.store.region_keys(),
                "a store has other keys"
            );
        }
    }
}
