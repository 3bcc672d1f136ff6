//! [`Current`]: reports the keys of a range, and then their changes.
//!
//! The watch begins first, and its changes wait while the range is read page by page. Each page has seen the log up
//! to its own token. So a change is reported only if it comes after the token of the page that covers its key.
//!
//! When the history is lost, the same happens again with a new watch. Each page is compared with what was reported
//! before, and only the difference is reported. The first reading is no special case: nothing was reported before.
//!
//! # Invariants
//!
//! - A page has seen the entry after which the watch begins, and everything that was reported. The watch and the
//!   pages raise the client's session token, and pages are at least session reads.
//! - `revisions` has exactly the keys that exist according to the events that were returned or are in `ready`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::task::{Context, Poll, ready};

use quorate_protocol::Index;
use quorate_protocol::shard::shard_of;

use super::feed::Subject;
use super::feeds::Feeds;
use crate::cluster::call::Detail;
use crate::model::event::Report;
use crate::shards::{Merged, ResumePoint, Seen};
use crate::{Consistency, Entries, Error, Event, Refusal};

pub(super) struct Current {
    /// The revision that was last reported for each key.
    revisions: BTreeMap<Vec<u8>, Index>,
    /// The pages that were read since the watch began, in order.
    pages: Vec<Covered>,
    scan: Entries,
    ready: VecDeque<Event>,
    /// Whether the watch is known to have passed all of `pages`. It saves a look at each page for each change.
    has_passed_pages: bool,
}

/// What a page has covered: the keys after those of the page before it, as they were at what it has `seen`.
struct Covered {
    /// The last key; none for the last page, which covers the rest of the range.
    last: Option<Vec<u8>>,
    seen: Seen,
}

impl Current {
    pub(super) fn new(subject: &Subject) -> Self {
        Self {
            revisions: BTreeMap::new(),
            pages: Vec::new(),
            scan: scan(subject),
            ready: VecDeque::new(),
            has_passed_pages: false,
        }
    }

    pub(super) fn poll_next(
        &mut self,
        feed: &mut Feeds,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Event, Error>>> {
        while !feed.is_over() {
            if let Some(event) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(event)));
            }
            if !self.has_read_all() {
                ready!(feed.poll_begin(cx))?;
                let page = ready!(self.scan.poll_page(cx)).expect("the last page is still to come");
                self.report_page_differences(page.map_err(|error| feed.fail(error))?);
                continue;
            }
            match ready!(feed.poll_next(cx)) {
                Some(Ok(change)) => self.report_if_unseen(change),
                Some(Err(Error::Refused(Refusal::HistoryLost { .. }))) => {
                    *feed = Feeds::new(feed.subject.clone(), Detail::Current, None);
                    (self.scan, self.pages, self.has_passed_pages) = (scan(&feed.subject), Vec::new(), false);
                }
                other => return Poll::Ready(other).map_ok(Event::from),
            }
        }
        Poll::Ready(None)
    }

    /// Where another watch can continue, if this one is at `resume_point`. Returns none while some pages have seen
    /// changes that other pages have not.
    pub(super) fn resume_point(&self, resume_point: ResumePoint) -> Option<ResumePoint> {
        let resume_point = match (resume_point, self.pages.first()?.seen.single()) {
            // Until a target has taken the slots, its revisions may be below those that they have had.
            (ResumePoint::Token(token), Some(first))
                if shard_of(token) == shard_of(first) && token.index <= first.index =>
            {
                ResumePoint::Token(first)
            }
            (resume_point, _) => resume_point,
        };
        let has_passed = self.pages.iter().all(|page| resume_point.has_passed(&page.seen));
        (self.has_read_all() && self.ready.is_empty() && has_passed).then_some(resume_point)
    }

    /// Whether the events that were returned bring all keys to the position of `feed`, whichever page they were on.
    pub(super) fn has_reached(&mut self, feed: &Feeds) -> bool {
        if !self.has_read_all() || !self.ready.is_empty() {
            return false;
        }
        if !self.has_passed_pages {
            self.has_passed_pages = feed.resume_point().and_then(|point| self.resume_point(point)).is_some();
        }
        self.has_passed_pages
    }

    pub(super) fn has_read_all(&self) -> bool {
        self.pages.last().is_some_and(|page| page.last.is_none())
    }

    /// Reports how the next page differs from what was reported about its keys.
    fn report_page_differences(&mut self, Merged { entries, last, seen }: Merged) {
        let before = self.pages.last().and_then(|page| page.last.as_ref());
        let covered = (before.map_or(Unbounded, Excluded), last.as_ref().map_or(Unbounded, Included));
        let known = self.revisions.range::<Vec<u8>, _>(covered).map(|(key, _)| key);
        let gone = known.filter(|key| entries.binary_search_by(|entry| entry.key.cmp(key)).is_err());
        for key in gone.cloned().collect::<Vec<_>>() {
            self.report(Report::Removed { index: seen.of(&key), key, has_expired: false });
        }
        for entry in entries {
            if self.revisions.get(&entry.key) != Some(&entry.revision) {
                self.report(Report::Set(entry));
            }
        }
        self.ready.extend(last.is_none().then_some(Event::Current));
        self.pages.push(Covered { last, seen });
    }

    /// Reports a change, unless the page of its key has seen it.
    fn report_if_unseen(&mut self, change: Report) {
        let is_before = |page: &Covered| page.last.as_deref().is_some_and(|last| last < change.key());
        if change.index() > self.pages[self.pages.partition_point(is_before)].seen.of(change.key()) {
            self.report(change);
        }
    }

    fn report(&mut self, change: Report) {
        match &change {
            Report::Set(entry) => self.revisions.insert(entry.key.clone(), entry.revision),
            Report::Removed { key, .. } => self.revisions.remove(key),
        };
        self.ready.push_back(change.into());
    }
}

fn scan(Subject { client, range, .. }: &Subject) -> Entries {
    let consistency = match client.consistency {
        // A local read could go to a replica that has not applied what was reported already.
        Consistency::Local => Consistency::Session,
        fresher => fresher,
    };
    client.scan(range.borrowed()).consistency(consistency).entries()
}
