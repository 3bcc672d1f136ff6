//! Regions: clusters that share the keys with one prefix, and each take writes to them.
//!
//! Each version of a shared key has a [`Stamp`], and of two versions the later one wins. A region numbers its
//! changes, and an *exchange* carries them to the others in [`Page`]s. A leaderless client writes versions to
//! several regions itself. `docs/internals/architecture.md` has an outline.

mod parcel;
mod roster;
mod stamp;
mod survey;

use serde::{Deserialize, Serialize};

use crate::extension::Timestamp;
use crate::message::bounded;
use crate::request::check_key;
use crate::response::Refusal;
use crate::{ClusterId, limits, user};

pub use parcel::{Parcel, SKEW_MS_MAX};
pub use roster::{NAME_BYTES_MAX, Occupant, REGIONS_MAX, Region, Roster, Seat, Turns};
pub use stamp::{Content, Micros, Stamp, Version};
pub use survey::{Conditions, Size, Survey};

/// The number of a change in its region. Changes are numbered from 1.
pub type Position = u64;

/// The most versions on a page.
pub const PAGE_VERSIONS_MAX: usize = 1024;

/// The prefix of the reserved keys that have the latest [`Conflict`]s, in their order.
pub const CONFLICTS: &[u8] = b"\0quorate\0region\0conflict\0";

/// How many conflicts a region keeps.
pub const CONFLICTS_KEPT: u64 = 1000;

/// How many bytes of its losing value a conflict keeps.
pub const LOST_BYTES_MAX: usize = 4 << 10;

/// How far the stamp of a client may be ahead of a region's clock. A later one would win against all writes until
/// its time has come.
pub const AHEAD_MAX: Micros = 1_000_000;

/// A replicator sends a page each second, so a lag above this is a problem. The alert has the same limit.
pub const LAG_MS_MAX: u64 = 10_000;

/// What a client asks of a region's leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// Asks for a [`Report`].
    Report,
    /// Asks for the next [`Page`] for another region.
    Read {
        /// The receiver.
        to: Occupant,
        /// The last change that the replicator has read.
        after: Position,
        /// Whether the leader waits for up to a second if nothing has changed.
        waits: bool,
    },
    /// Reads the version of a shared key. The answer is [`Answer::Found`].
    Get(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Appends a step to the log. The answer is [`Answer::Stepped`].
    Step(Step),
    /// A dry run of a step. The answer is the step's refusal, or else a [`Report`].
    Check(Step),
    /// Asks for a [`Survey`]. Release 0.1.2 knows neither this request nor the later ones.
    Survey,
    /// Like [`Read`](Self::Read), for a [`Parcel`].
    Fetch {
        /// The receiver.
        to: Occupant,
        /// The last change that the replicator has read.
        after: Position,
        /// Whether the leader waits for up to a second if nothing has changed.
        waits: bool,
        /// Whether a last page comes with the digest.
        compares: bool,
    },
    /// Measures some of the keys with a prefix, in any cluster. The answer is [`Answer::Measured`].
    Measure {
        /// The prefix.
        #[serde(with = "serde_bytes")]
        prefix: Vec<u8>,
        /// The first key; empty at first.
        #[serde(with = "serde_bytes")]
        from: Vec<u8>,
    },
    /// Asks how much memory any cluster would need with further records. The answer is [`Answer::Room`].
    Room(Size),
    /// Asks for the leader's [time](Answer::Time). Release 0.1.3 knows neither this request nor the later ones.
    ///
    /// From then on, the connection gets a pong with the id 0 whenever more of a slow request has arrived.
    Time,
    /// Like [`Step::Deliver`], but the receiver counts its lag from when the parcel was read.
    Deliver {
        /// The changes.
        parcel: Box<Parcel>,
        /// When the sender had no others, by the receiver's time.
        read_at: Timestamp,
    },
}

/// A log entry that concerns regions. It needs no session, as it does no harm if it is applied twice.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Step {
    /// Makes the cluster a region. Only the first one may have shared keys.
    Join {
        /// All regions.
        roster: Roster,
        /// This one.
        own: Seat,
        /// Whether there is nothing to copy from the others.
        is_first: bool,
    },
    /// Merges a roster into the region's own. A region that has lost its seat becomes an ordinary cluster.
    Learn(Roster),
    /// Makes the region refuse writes to shared keys, as it is about to be removed.
    Close,
    /// Merges the changes of another region.
    Merge(Page),
    /// Merges a version from a leaderless client.
    Put(Version),
    /// Does some of the region's slow work: it stamps the keys from before [`Join`](Self::Join), removes
    /// tombstones up to this change, or removes all stamps after the region has lost its seat.
    Tidy(Position),
    /// Lets the region go by the rules that came after release 0.1.2, and so does each later kind of step.
    Upgrade,
    /// Like [`Merge`](Self::Merge), with the checks that a parcel allows.
    Deliver(Box<Parcel>),
    /// Removes the tombstones up to this change that all others have applied, because the memory is full.
    Purge(Position),
    /// Like [`Close`](Self::Close), if the region is still this one. The others have removed it.
    Dismiss(Occupant),
    /// Says what this region does with conditions from now on.
    SetConditions(Conditions),
}

/// The keys that a region has changed between two positions, each in its latest version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Page {
    /// The sender's roster. The receiving leader leaves it out if it has nothing new.
    pub roster: Option<Roster>,
    /// The sender.
    pub from: Occupant,
    /// The receiver.
    pub to: Occupant,
    /// The last change before the page. The receiver must have merged it.
    pub after: Position,
    /// The last change that the page covers.
    pub through: Position,
    /// The versions, without those that have come from the receiver.
    #[serde(deserialize_with = "bounded::<_, _, PAGE_VERSIONS_MAX>")]
    pub versions: Vec<Version>,
    /// None if the sender has further changes.
    pub end: Option<End>,
}

/// What a region knew when a page reached its last change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct End {
    /// The last change of the receiver that the sender had merged.
    pub merged: Position,
    /// The sender's floor: it covers all tombstones that the sender has removed.
    pub floor: Stamp,
}

/// The answer to a [`Request`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Answer {
    /// The answer to [`Request::Report`].
    Report(Report),
    /// The answer to [`Request::Read`].
    Page(Page),
    /// The answer to [`Request::Get`].
    Found {
        /// None if the region knows neither a value nor a tombstone.
        version: Option<Version>,
        /// The time of the region's floor. A client's value must be later.
        floor: Micros,
        /// Who answers.
        view: View,
    },
    /// The step is applied.
    Stepped {
        /// The outcome of the step. It has no [refusal](Outcome::refusal).
        outcome: Outcome,
        /// Who answers; none if the cluster is no region.
        view: Option<View>,
    },
    /// The answer to [`Request::Survey`].
    Survey(Survey),
    /// The answer to [`Request::Fetch`].
    Parcel(Parcel),
    /// The answer to [`Request::Measure`].
    Measured {
        /// What a new region needs for these keys and their stamps.
        copy: Size,
        /// What this cluster needs for the stamps that they lack.
        stamps: Size,
        /// The key with which to go on; none after the last.
        #[serde(with = "serde_bytes")]
        next: Option<Vec<u8>>,
    },
    /// The answer to [`Request::Room`].
    Room {
        /// The memory that the leader would need in all.
        bytes: u64,
        /// The memory limit in bytes.
        bytes_max: u64,
    },
    /// The answer to [`Request::Time`].
    Time(Timestamp),
}

/// What a step did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Outcome {
    /// The step has taken effect.
    Done,
    /// Nothing, as the step does not fit the state of the cluster.
    Unfit,
    /// The region has now merged the sender's changes up to here. If that is before the page's end, it has refused
    /// the page, as an earlier one is missing.
    Merged(Position),
    /// The region has a later version than the client's.
    Superseded,
    /// The client's value is not stored, as it may be older than a delete that the region has forgotten.
    BelowFloor,
    /// The region has applied the sender's deletes, but lacks values. They must be sent again.
    Swept {
        /// The change up to which it has applied the deletes.
        through: Position,
        /// Whether the receiver has had no room for this parcel.
        is_full: bool,
    },
    /// Nothing, as the sender's clock is more than [`SKEW_MS_MAX`] ahead.
    ClockAhead,
    /// Nothing, as the region lacks changes that it once had.
    EarlierCopy,
}

/// Which region answers a leaderless client, and which others it knows. So an answer of a replaced member never
/// counts together with one from after its successor's copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct View {
    /// See [`Roster::id`].
    pub id: u64,
    /// The region that answers.
    pub own: Seat,
    /// The turn of each seat.
    pub turns: Turns,
}

/// What a cluster says about itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The cluster.
    pub cluster: ClusterId,
    /// The time of its leader.
    pub now: Timestamp,
    /// The cluster's state as a region; none if the cluster is no region.
    pub state: Option<State>,
}

/// What the log says about a region.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct State {
    /// All regions.
    pub roster: Roster,
    /// This one.
    pub own: Occupant,
    /// The region's stage, which decides whether it takes writes to shared keys.
    pub stage: Stage,
    /// The position of the region's last change.
    pub last: Position,
    /// The number of deleted keys that it remembers.
    pub tombstones: u64,
    /// The number of conflicts that it has ever seen.
    pub conflicts: u64,
    /// What this region has merged from the region in each member slot.
    pub peers: [Peer; REGIONS_MAX],
}

/// Where a region is in its life.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Stage {
    /// The region takes no writes to shared keys until it has all changes of all other regions.
    Copying,
    /// The region takes writes.
    Serving,
    /// The region takes no writes to shared keys, as it is being removed.
    Closed,
    /// The region has lost its member slot, and removes its hybrid timestamps. All its keys are local.
    Left,
}

/// What a region has merged from another.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Peer {
    /// The other's last change that this region has merged.
    pub merged: Position,
    /// The time up to which this region has all changes of the other, by its own clock; none if it never had all.
    pub caught_up_at: Option<Timestamp>,
    /// The last change of this region that the other had merged by then.
    pub confirmed: Position,
}

/// A write that has lost against one that did not know it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Conflict {
    /// When the region found it, by its own clock.
    pub found_at: Timestamp,
    /// The stamp of the version that has won.
    pub winner: Stamp,
    /// The version that has lost, with at most [`LOST_BYTES_MAX`] bytes of its value.
    pub lost: Version,
    /// The whole size of that value in bytes.
    pub lost_bytes: u32,
}

impl Step {
    /// The versions that the step merges.
    pub fn versions(&self) -> &[Version] {
        match self {
            Self::Merge(page) => &page.versions,
            Self::Deliver(parcel) => &parcel.page.versions,
            Self::Put(version) => std::slice::from_ref(version),
            _ => &[],
        }
    }

    /// Whether the step [upgrades](Self::Upgrade) its region.
    pub fn upgrades(&self) -> bool {
        !matches!(
            self,
            Self::Join { .. } | Self::Learn(_) | Self::Close | Self::Merge(_) | Self::Put(_) | Self::Tidy(_)
        )
    }

    /// Whether all keys, values, times and names are within their limits.
    pub fn is_valid(&self) -> bool {
        let is_valid = |Version { key, stamp, content }: &Version| {
            let fits = |content: &Content| {
                content.value.len() <= limits::VALUE_BYTES_MAX
                    && content.deadline.is_none_or(|time| (1..=limits::DEADLINE_MAX).contains(&time))
            };
            check_key(key).is_ok() && !user::is_reserved(key) && stamp.is_valid() && content.iter().all(fits)
        };
        self.versions().iter().all(is_valid)
            && match self {
                Self::Join { roster, own, .. } => roster.is_valid() && roster.occupant(*own).is_some(),
                Self::Learn(roster) => roster.is_valid(),
                Self::Merge(page) => page.is_valid(),
                Self::Deliver(parcel) => parcel.page.is_valid(),
                Self::Close | Self::Put(_) | Self::Tidy(_) => true,
                Self::Upgrade | Self::Purge(_) | Self::Dismiss(_) | Self::SetConditions(_) => true,
            }
    }
}

impl Page {
    fn is_valid(&self) -> bool {
        self.roster.iter().all(Roster::is_valid) && self.end.iter().all(|end| end.floor.is_valid())
    }
}

impl Peer {
    /// The milliseconds for which the region may lack changes of the other; none if it never had all. A clock that was
    /// set back since then counts as lag, as it would otherwise hide any.
    pub fn lag_ms(&self, now: Timestamp) -> Option<u64> {
        self.caught_up_at.map(|at| now.abs_diff(at))
    }
}

impl Outcome {
    /// The refusal with which a leader answers if the step has done nothing. It speaks of this try alone, so a client
    /// that has lost the answer to an earlier one still calls the outcome unknown.
    pub fn refusal(self) -> Option<Refusal> {
        let why = match self {
            Self::Unfit => "the regions have changed meanwhile: see 'quorate regions'",
            Self::BelowFloor => {
                "the write is older than deletes that a member has forgotten: set this machine's clock"
            }
            Self::ClockAhead => "the sender's clock is far ahead of the receiver's: set both, as by NTP",
            Self::EarlierCopy => "the data of a region is an earlier copy: see 'quorate regions'",
            Self::Done | Self::Merged(_) | Self::Superseded | Self::Swept { .. } => return None,
        };
        Some(Refusal::BadRequest(why.into()))
    }
}

impl State {
    /// What the region has merged from another; none if that has no seat in its roster.
    pub fn peer(&self, other: Occupant) -> Option<&Peer> {
        (self.roster.has(other) && other != self.own).then(|| &self.peers[usize::from(other.seat)])
    }

    /// The other regions, and what this one has merged from each.
    pub fn others(&self) -> impl Iterator<Item = (&Region, &Peer)> {
        self.roster.regions().filter_map(|(other, region)| Some((region, self.peer(other)?)))
    }
}
