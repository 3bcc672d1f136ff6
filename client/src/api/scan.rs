//! [`Scan`]: reads a range page by page.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::{Stream, StreamExt};
use quorate_protocol::request::{Operation, Range, RangeEnd};
use quorate_protocol::{limits, user};

use crate::cluster::call::{Call, Policy};
use crate::cluster::shared::Shared;
use crate::model::reply::Reply;
use crate::{Consistency, Error, KeyValue, Page};

/// The default number of items per page.
const ITEMS_PER_PAGE: usize = 1000;

/// The keys of a range with their values, in order: a [`Stream`].
///
/// The scan reads a page when its items are needed. Each page is a read of its own, so the pages together are
/// not a snapshot. If reading a page fails, the next call reads the same page again.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let mut scan = client.scan(quorate_client::prefix(b"user/"));
/// while let Some(item) = scan.next().await {
///     println!("{}", String::from_utf8_lossy(&item?.key));
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a scan reads when its items are asked for"]
pub struct Scan<'a> {
    parameters: Parameters<'a>,
    /// The first key of the next page; none after the last page.
    next: Option<Vec<u8>>,
    items: VecDeque<KeyValue>,
    running: Option<PageFuture<'a>>,
}

type PageFuture<'a> = Pin<Box<dyn Future<Output = Result<Page, Error>> + Send + 'a>>;

#[derive(Clone, Copy)]
struct Parameters<'a> {
    shared: &'a Arc<Shared>,
    end: RangeEnd<'a>,
    items_per_page: usize,
    consistency: Consistency,
    deadline: Duration,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(
        shared: &'a Arc<Shared>,
        range: Range<'a>,
        consistency: Consistency,
        deadline: Duration,
    ) -> Self {
        let parameters =
            Parameters { shared, end: range.end, items_per_page: ITEMS_PER_PAGE, consistency, deadline };
        Self { parameters, next: Some(range.start.to_vec()), items: VecDeque::new(), running: None }
    }

    /// The most items that a page may have. Default: 1000; at most [`limits::SCAN_ITEMS_MAX`]. A page also
    /// ends when its keys and values reach [`limits::SCAN_PAGE_BYTES_MAX`].
    pub fn items_per_page(mut self, items: usize) -> Self {
        self.parameters.items_per_page = items;
        self
    }

    /// How fresh each page is. Default: the client's consistency.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.parameters.consistency = consistency;
        self
    }

    /// How long each page may take, retries included. Default: the client's deadline.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.parameters.deadline = deadline;
        self
    }

    /// Returns the next page; none after the last. Items of the current page that [`next`](Self::next) has
    /// not returned yet are skipped.
    pub async fn next_page(&mut self) -> Option<Result<Page, Error>> {
        self.items.clear();
        std::future::poll_fn(|cx| self.poll_page(cx)).await
    }

    /// Returns the next key with its value; none after the last.
    pub async fn next(&mut self) -> Option<Result<KeyValue, Error>> {
        StreamExt::next(self).await
    }

    fn poll_page(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Page, Error>>> {
        if self.running.is_none() {
            let Some(start) = self.next.clone() else { return Poll::Ready(None) };
            self.running = Some(Box::pin(self.parameters.page(start)));
        }
        let running = self.running.as_mut().expect("just set");
        let page = std::task::ready!(running.as_mut().poll(cx));
        self.running = None;
        if let Ok(page) = &page {
            self.next = match page.items.last() {
                Some(last) if page.more => Some(after(&last.key)),
                _ => None,
            };
        }
        Poll::Ready(Some(page))
    }
}

impl Stream for Scan<'_> {
    type Item = Result<KeyValue, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(item) = self.items.pop_front() {
                return Poll::Ready(Some(Ok(item)));
            }
            match std::task::ready!(self.poll_page(cx)) {
                Some(Ok(page)) => self.items = page.items.into(),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }
}

impl Parameters<'_> {
    async fn page(self, start: Vec<u8>) -> Result<Page, Error> {
        let open_call = self.shared.calls.enter(self.deadline)?;
        let (consistency, to) = self.consistency.of(self.shared);
        let range = Range { start: &start, end: self.end };
        let items_max = self.items_per_page.clamp(1, limits::SCAN_ITEMS_MAX) as u32;
        let mut call = Call::new(self.shared, open_call.deadline, Policy::Harmless(to));
        match call.run(&Operation::Scan { consistency, range, items_max }).await? {
            Reply::Page(page) => {
                self.shared.sessions.saw(page.token.0);
                Ok(page)
            }
            _ => Err(Error::BadAnswer),
        }
    }
}

/// Returns the lowest possible key after `last`, with which the next page begins.
fn after(last: &[u8]) -> Vec<u8> {
    let next = [last, &[0]].concat();
    // Keys with the prefix `RESERVED` belong to the cluster itself. A page that began at this prefix would
    // show them, so skip them.
    if next == user::RESERVED { [last, &[1]].concat() } else { next }
}

/// Returns the range of all keys that begin with `prefix`. An empty prefix means all keys.
pub fn prefix(prefix: &[u8]) -> Range<'_> {
    Range { start: prefix, end: RangeEnd::Prefix(prefix) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_after_the_key_before_the_reserved_ones_passes_over_them() {
        assert_eq!(after(b"a"), b"a\0");
        let start = after(b"\0quorate");
        assert!(start > user::key_of("z"));
        assert!(!user::begins_reserved(&Range { start: &start, end: RangeEnd::Open }));
    }
}
