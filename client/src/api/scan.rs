//! [`Scan`] and [`Entries`]: read a range page by page.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use std::vec;

use futures_lite::{Stream, StreamExt};
use quorate_protocol::request::{Operation, Range, RangeEnd};
use quorate_protocol::shard::Slots;
use quorate_protocol::{extension, limits};

use super::CallFuture;
use super::page_size::PageSize;
use super::read::read_at;
use crate::cluster::deadline::Deadline;
use crate::cluster::shared::Shared;
use crate::model::reply::Reply;
use crate::runtime;
use crate::shards::{Merged, ShardPage, items_per_shard, merge};
use crate::{Client, Consistency, Entry, EntryPage, Error, KeyRange, KeyValue, Page, SessionToken};

/// The default size of the first page, which is all that many callers read.
const FIRST_PAGE_ITEMS: usize = 1000;

/// The default size of a scan's pages.
pub(super) fn growing_pages() -> PageSize {
    PageSize::new(FIRST_PAGE_ITEMS, limits::SCAN_ITEMS_MAX)
}

impl Client {
    /// Reads the keys of a [range](KeyRange) with their values, in order. The scan borrows nothing.
    pub fn scan(&self, range: impl Into<KeyRange>) -> Scan<'static> {
        let range = range.into();
        let parameters = Parameters {
            client: self.clone(),
            slots: Slots::of_range(&range.borrowed()),
            page_size: growing_pages(),
            reverse: false,
            values: true,
            details: false,
        };
        let entries = Entries { parameters, rest: Some(range), items: Default::default(), running: None };
        Scan(entries, PhantomData)
    }
}

/// The keys of a range with their values, in order: a [`Stream`].
///
/// The scan reads a page when its items are needed. Each page is a read of its own, so the pages together are
/// not a snapshot. If reading a page fails, the next call reads the same page again.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let mut scan = client.scan(quorate_client::starting_with("user/"));
/// while let Some(item) = scan.next().await {
///     println!("{}", String::from_utf8_lossy(&item?.key));
/// }
/// let last_before_n = client.scan(.."n").reverse().items_per_page(1).next().await.transpose()?;
/// # Ok(())
/// # }
/// ```
#[must_use = "a scan reads when its items are asked for"]
// Released programs name the lifetime.
pub struct Scan<'a>(Entries, PhantomData<&'a ()>);

/// A [`Scan`] that also says when each key expires, and of which kind its value is: a [`Stream`].
#[must_use = "a scan reads when its items are asked for"]
pub struct Entries {
    parameters: Parameters,
    /// The part of the range that is still to be read; none after the last page.
    rest: Option<KeyRange>,
    items: vec::IntoIter<Entry>,
    /// The read of the next page, and when it began.
    running: Option<(CallFuture<'static, Merged>, Instant)>,
}

#[derive(Clone)]
struct Parameters {
    /// It has the scan's consistency and deadline.
    client: Client,
    /// The slots in which the keys of the range can be.
    slots: Slots,
    page_size: PageSize,
    reverse: bool,
    values: bool,
    /// Whether kinds and times of expiry are wanted.
    details: bool,
}

impl Scan<'_> {
    /// The most items that a page may have. By default that is 1000 for the first page, and grows up to the limit,
    /// [`limits::SCAN_ITEMS_MAX`], as long as a page takes at most 0.5 s and a quarter of the timeout. A page also ends
    /// when its keys and values reach [`limits::SCAN_PAGE_BYTES_MAX`].
    pub fn items_per_page(mut self, items: usize) -> Self {
        self.0.parameters.page_size = PageSize::new(items, items);
        self
    }

    /// Like [`items_per_page`](Self::items_per_page), but pages still have to grow to this size.
    pub(super) fn with_items_max(mut self, items: usize) -> Self {
        self.0.parameters.page_size.set_max(items);
        self
    }

    /// How fresh each page is. Default: the client's consistency.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.0.parameters.client.consistency = consistency;
        self
    }

    /// How long each page may take, retries included. Default: the client's timeout.
    #[doc(alias = "timeout")]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.0.parameters.client.deadline = deadline;
        self
    }

    /// Begins with the last key of the range, and descends.
    pub fn reverse(mut self) -> Self {
        self.0.parameters.reverse = true;
        self
    }

    /// Leaves the values empty, so that they need not be sent.
    pub fn keys_only(mut self) -> Self {
        self.0.parameters.values = false;
        self
    }

    /// Gives an [`Entry`] for each key. Call this before reading the first item.
    pub fn entries(mut self) -> Entries {
        self.0.parameters.details = true;
        self.0
    }

    /// Returns the next page; none after the last. Items of the current page that [`next`](Self::next) has
    /// not returned yet are skipped.
    pub async fn next_page(&mut self) -> Option<Result<Page, Error>> {
        Some(self.0.next_page().await?.map(|EntryPage { token, entries, more }| Page {
            token,
            items: entries.into_iter().map(KeyValue::from).collect(),
            more,
        }))
    }

    /// Returns the next key with its value; none after the last.
    pub async fn next(&mut self) -> Option<Result<KeyValue, Error>> {
        StreamExt::next(self).await
    }
}

impl Stream for Scan<'_> {
    type Item = Result<KeyValue, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(cx).map_ok(KeyValue::from)
    }
}

impl Entries {
    /// See [`Scan::next_page`].
    pub async fn next_page(&mut self) -> Option<Result<EntryPage, Error>> {
        self.items = Default::default();
        loop {
            match std::future::poll_fn(|cx| self.poll_page(cx)).await? {
                Ok(page) if page.entries.is_empty() && page.last.is_some() => {}
                Ok(Merged { entries, last, seen }) => {
                    let token = SessionToken(seen.0[0].1);
                    return Some(Ok(EntryPage { token, entries, more: last.is_some() }));
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Returns the next entry; none after the last.
    pub async fn next(&mut self) -> Option<Result<Entry, Error>> {
        StreamExt::next(self).await
    }

    /// The next page. It may be empty although more follow.
    pub(super) fn poll_page(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Merged, Error>>> {
        let Some(rest) = &self.rest else { return Poll::Ready(None) };
        let (running, began) = self
            .running
            .get_or_insert_with(|| (Box::pin(self.parameters.clone().page(rest.clone())), runtime::now()));
        let page = ready!(running.as_mut().poll(cx));
        let items = page.as_ref().map_or(0, |page| page.entries.len());
        let had_grown = self.parameters.page_size.has_grown();
        self.parameters.page_size.note_page(items, runtime::elapsed(*began), self.parameters.client.deadline);
        self.running = None;
        // The items may be much larger than those before, so a small page can still succeed.
        if had_grown && matches!(page, Err(Error::Deadline)) {
            return self.poll_page(cx);
        }
        if let Ok(page) = &page {
            let beyond = if self.parameters.reverse { KeyRange::below } else { KeyRange::above };
            self.rest = page.last.as_ref().map(|last| beyond(rest, last));
        }
        Poll::Ready(Some(page))
    }
}

impl Stream for Entries {
    type Item = Result<Entry, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(item) = self.items.next() {
                return Poll::Ready(Some(Ok(item)));
            }
            match ready!(self.poll_page(cx)?) {
                Some(page) => self.items = page.entries.into_iter(),
                None => return Poll::Ready(None),
            }
        }
    }
}

impl Parameters {
    /// Reads the first page of a range.
    async fn page(self, range: KeyRange) -> Result<Merged, Error> {
        let scan = &self;
        let range = &range;
        let handle = &self.client.handle;
        let slots = &self.slots;
        let items_max = self.page_size.items().clamp(1, limits::SCAN_ITEMS_MAX);
        let open_call = handle.shared.calls.enter(self.client.deadline)?;
        let attempt = |shared, part, consistency, deadline| async move {
            let is_plain = handle.routing.router.map().is_none() || slots.is_empty();
            let (items_max, part) = if is_plain {
                (items_max, None)
            } else {
                (items_per_shard(items_max, &part, slots), Some(part))
            };
            scan.page_at(&shared, range, items_max, part, consistency, deadline).await
        };
        let (consistency, deadline) = (self.client.consistency, open_call.deadline);
        let pages = handle.routing.read(slots, consistency, deadline, attempt, |page| page.token).await?;
        let page = merge(pages, self.reverse, items_max);
        // Otherwise the scan would go backwards, and might never end.
        let goes_on = page.last.as_ref().is_none_or(|last| match (self.reverse, range.borrowed()) {
            (false, Range { start, .. }) => start <= &last[..],
            (true, Range { end: RangeEnd::Before(end), .. }) => &last[..] < end,
            (true, _) => true,
        });
        if goes_on { Ok(page) } else { Err(Error::BadAnswer) }
    }

    /// Reads a page in one cluster. A shard is told which `slots` it is about.
    async fn page_at(
        &self,
        shared: &Arc<Shared>,
        range: &KeyRange,
        items_max: usize,
        slots: Option<Slots>,
        consistency: Consistency,
        deadline: Deadline,
    ) -> Result<ShardPage, Error> {
        use extension::Operation::{Scan, ScanSlots};
        let Self { reverse, values, details, .. } = *self;
        let (range, items_max) = (range.borrowed(), items_max.clamp(1, limits::SCAN_ITEMS_MAX) as u32);
        let plain = |consistency| Operation::Scan { consistency, range, items_max };
        let extended = |consistency| Scan { consistency, range, items_max, reverse, values };
        let reply = match slots {
            Some(slots) => {
                let operation = |consistency| ScanSlots {
                    consistency,
                    range,
                    items_max,
                    reverse,
                    values,
                    slots: slots.clone(),
                };
                read_at(shared, consistency, deadline, operation).await
            }
            // The items of a plain page are smaller, as they have no expiry and no kind.
            None if !reverse && values && !details => read_at(shared, consistency, deadline, plain).await,
            None => read_at(shared, consistency, deadline, extended).await,
        };
        let (last, EntryPage { token, mut entries, .. }) = match reply? {
            Reply::Page(page) => {
                (page.entries.last().filter(|_| page.more).map(|last| last.key.clone()), page)
            }
            Reply::SlotsPage(page) => (page.1, page.0),
            _ => return Err(Error::BadAnswer),
        };
        if !values {
            entries.iter_mut().for_each(|entry| entry.value = Vec::new());
        }
        Ok(ShardPage { token: token.0, entries, last })
    }
}
