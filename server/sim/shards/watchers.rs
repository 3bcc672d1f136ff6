//! Applications that watch keys while these move. Each change that they are told must be the next one of its slot.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::RangeInclusive;

use quorate_client::{Error, ErrorKind, Event, SessionToken, WatchPosition, internal};
use quorate_protocol::Index;
use quorate_protocol::extension::{self, Change, Record};
use quorate_protocol::response::Refusal;
use quorate_protocol::shard::Slots;

use super::clients::Application;
use super::oracle::Oracle;
use super::plan::{KEYS, Key, key, tag_of, tags_in};
use super::world;
use crate::sim::world::seed::{MILLISECOND, among, below, count, note, one_in};
use crate::sim::world::tasks::sleep;

pub(super) struct Watcher {
    range: RangeInclusive<Key>,
    /// For each tag, the revision after which the watch has begun, and the number of changes that it has reported.
    told: RefCell<BTreeMap<usize, (Index, usize)>>,
}

impl Watcher {
    pub(super) fn new(is_of_one_key: bool) -> Self {
        let first = among(if is_of_one_key { KEYS } else { KEYS / 2 });
        let last = if is_of_one_key { first } else { KEYS };
        Self { range: key(first)..=key(last), told: RefCell::default() }
    }

    /// Watches for ever, and begins anew if the watch ends.
    pub(super) async fn run(&self, application: &Application) {
        loop {
            let Err(error) = self.follow(application).await;
            note(|| format!("a watch ends: {error}"));
            match error {
                Error::Refused(Refusal::HistoryLost { .. }) => count("watches whose history is lost"),
                error => assert_eq!(error.kind(), ErrorKind::Retryable, "a watch ends: {error}"),
            }
            self.told.take();
            sleep(50 * MILLISECOND).await;
        }
    }

    pub(super) fn has_reported_all(&self, oracle: &Oracle) -> bool {
        let told = self.told.borrow();
        !told.is_empty() && told.keys().all(|tag| self.next_change(oracle, *tag).is_none())
    }

    async fn follow(&self, application: &Application) -> Result<Infallible, Error> {
        let watch = || application.client.watch(self.range.clone());
        let mut events = watch().events();
        events.begin().await?;
        let begun = revision_by_tag(&events.position().expect("the watch has begun"));
        self.told.replace(begun.into_iter().map(|(tag, after)| (tag, (after, 0))).collect());
        loop {
            let (tag, revision) = match events.next().await.expect("a watch ends only after an error") {
                Ok(Event::Resumed) => continue,
                Ok(event) => self.check(application, &event),
                Err(error) if error.kind() == ErrorKind::Retryable => continue,
                Err(error) => return Err(error),
            };
            // The application is slow, or stops and continues after its position.
            if one_in(20) {
                sleep(below(400 * MILLISECOND)).await;
                let position = events.position().expect("the watch has begun");
                // An entry whose changes were reported in part would be repeated.
                if one_in(2) && revision_by_tag(&position)[&tag] >= revision {
                    note(|| format!("a watch continues after {position}"));
                    count("watches that continue after a position");
                    events = watch().after_position(position).events();
                }
            }
        }
    }

    fn next_change<'a>(&self, oracle: &'a Oracle, tag: usize) -> Option<Change<'a>> {
        let (after, told) = self.told.borrow()[&tag];
        let range = &self.range.start()[..]..=&self.range.end()[..];
        oracle.keys[tag].changes(after, Index::MAX).filter(|change| range.contains(&change.key)).nth(told)
    }

    /// Returns the tag and the revision of the change.
    fn check(&self, application: &Application, event: &Event) -> (usize, Index) {
        let (key, revision) = match event {
            Event::Set(entry) => (&entry.key[..], entry.revision),
            Event::Deleted { key, index, .. } | Event::Expired { key, index, .. } => (&key[..], *index),
            other => panic!("a watch reports {other:?}"),
        };
        let tag = tag_of(key);
        world(|world| {
            let next = self.next_change(&world.oracle, tag);
            let same = next.filter(|next| (next.key, next.index) == (key, revision));
            let is_next = match (event, same.map(|same| same.event)) {
                (Event::Set(entry), Some(extension::Event::Set { kind, deadline, value })) => {
                    *entry == internal::entry(key, Record { revision, kind, deadline, value })
                }
                (Event::Deleted { .. }, Some(extension::Event::Deleted))
                | (Event::Expired { .. }, Some(extension::Event::Expired)) => true,
                _ => false,
            };
            assert!(
                is_next,
                "a watch is not told the next change of tag {tag}: {event:?} instead of {next:?}"
            );
        });
        self.told.borrow_mut().entry(tag).and_modify(|(_, told)| *told += 1);
        application.has_seen(tag, revision);
        count("changes that watches report");
        (tag, revision)
    }
}

/// Reads the text form of a position, as it has no other.
fn revision_by_tag(position: &WatchPosition) -> BTreeMap<usize, Index> {
    let mut revisions = BTreeMap::new();
    for leg in position.to_string().split('+') {
        let (token, slots) = match leg.split_once('@') {
            Some((token, slots)) => (token, slots.parse().unwrap()),
            None => (leg, Slots::all()),
        };
        let revision = token.parse::<SessionToken>().unwrap().index();
        revisions.extend(tags_in(&slots).map(|tag| (tag, revision)));
    }
    revisions
}
