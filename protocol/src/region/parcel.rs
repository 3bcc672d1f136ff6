//! [`Parcel`]: a page, and what its receiver needs in order to check it.

use serde::{Deserialize, Serialize};

use super::{Page, Position, REGIONS_MAX, Roster, Turns};
use crate::extension::Timestamp;

/// How many milliseconds the clock of a region may be ahead of another's. Beyond that, its parcels are refused.
pub const SKEW_MS_MAX: u64 = 10_000;

/// A page between [upgraded](super::Step::Upgrade) regions, with the state in which its sender has read it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Parcel {
    /// The changes.
    pub page: Page,
    /// The time of the sender's leader.
    pub now: Timestamp,
    /// The turns in the sender's roster. They say whose positions `swept` has.
    pub turns: Turns,
    /// For each seat, the change up to which the sender had applied that region's deletes.
    pub swept: [Position; REGIONS_MAX],
    /// The most that the receiver has ever said the same of the sender's changes.
    pub acknowledged: Position,
    /// The receiver's last change, as far as the sender has heard of it.
    pub heard: Position,
    /// The digest of the sender's live keys; empty unless it was asked for, and the page is the last.
    #[serde(with = "serde_bytes")]
    pub digest: Vec<u8>,
    /// Whether the receiving leader lacks memory, and has left out the values that need some.
    pub is_partial: bool,
}

impl Parcel {
    /// Creates a parcel that says no more than its page and its time.
    pub fn new(page: Page, now: Timestamp) -> Self {
        let turns = page.roster.as_ref().map(Roster::turns).unwrap_or_default();
        Self {
            page,
            now,
            turns,
            swept: [0; REGIONS_MAX],
            acknowledged: 0,
            heard: 0,
            digest: Vec::new(),
            is_partial: false,
        }
    }
}
