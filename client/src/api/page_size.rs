//! [`PageSize`]: how many items the next page of bulk work has.
//!
//! Each page costs a round trip, so pages should be full. But on a thin link a full page would miss its timeout, and hold
//! up the calls of others. So the first page is small, and each further one has as many items as fit into
//! [`PAGE_TIME_MAX`] at the rate of the page before it. That rate includes the round trip, so the estimate is cautious.
//!
//! For example, if 1,000 items have taken 200 ms, the next page has 2,500.

use std::time::Duration;

/// Other calls on the link may wait behind a page, which then costs them a quarter of the default timeout.
const PAGE_TIME_MAX: Duration = Duration::from_millis(500);

/// A page should take at most this fraction of its own timeout, as its items may be larger than those before.
const PAGES_PER_TIMEOUT: u32 = 4;

/// A link may let a short burst pass at any speed, so a small page says little about a large one.
const GROWTH_MAX: f64 = 4.0;

/// The number of items to ask for.
#[derive(Clone, Copy, Debug)]
pub struct PageSize {
    items_first: usize,
    items_max: usize,
    /// Zero if nothing is known about the link.
    items_fitting: usize,
}

impl PageSize {
    /// No page is smaller than the first, unless the maximum is.
    pub fn new(items_first: usize, items_max: usize) -> Self {
        Self { items_first, items_max, items_fitting: 0 }
    }

    /// The size of the next page.
    pub fn items(&self) -> usize {
        self.items_fitting.max(self.items_first).min(self.items_max)
    }

    /// Notes how many items a page has had, and how long it took. A page that has failed counts as empty.
    pub fn note_page(&mut self, items: usize, took: Duration, timeout: Duration) {
        let target = PAGE_TIME_MAX.min(timeout / PAGES_PER_TIMEOUT);
        self.items_fitting = (items as f64 * target.div_duration_f64(took).min(GROWTH_MAX)) as usize;
    }

    pub(super) fn has_grown(&self) -> bool {
        self.items() > self.items_first
    }

    pub(super) fn set_max(&mut self, items_max: usize) {
        self.items_max = items_max;
    }
}
