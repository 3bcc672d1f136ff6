//! Writes that are made of steps: conditions, expiries and counters.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{Timestamp, ValueKind};
use crate::message::bounded;
use crate::request::{self, Expected, InvalidRequest, Mutation, check_key};
use crate::{Index, limits, response};

/// Any write. Its first two variants have the same bytes as those of [`request::Write`].
///
/// A write is applied completely or not at all. Its conditions refer to the state before the write, but after
/// those of its keys that are past their expiry have been removed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Write<'a> {
    /// One mutation.
    One(#[serde(borrow)] Mutation<'a>),
    /// Mutations, which are applied in order.
    Batch(
        #[serde(borrow, deserialize_with = "bounded::<_, _, { limits::BATCH_MUTATIONS_MAX }>")]
        Vec<Mutation<'a>>,
    ),
    /// Steps, which are applied in order.
    Steps(
        #[serde(borrow, deserialize_with = "bounded::<_, _, { limits::BATCH_MUTATIONS_MAX }>")] Vec<Step<'a>>,
    ),
}

/// What a write demands of one key, and what it does to it. Each [`Mutation`] can be said as a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Step<'a> {
    /// The key.
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    /// What must hold for the key. If it does not, the whole write changes nothing.
    #[serde(borrow)]
    pub condition: Option<Condition<'a>>,
    /// What happens to the key.
    #[serde(borrow)]
    pub action: Action<'a>,
}

/// What must hold for a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Condition<'a> {
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
    /// The key exists, and has this revision.
    Revision(Index),
    /// The key exists, and has this value.
    Value(#[serde(with = "serde_bytes")] &'a [u8]),
}

/// What a step does to its key. Each change gives the key a new revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Action<'a> {
    /// Changes nothing. The step is there for its condition.
    Check,
    /// Sets the value, its kind and its expiry.
    Put {
        /// The new value.
        #[serde(with = "serde_bytes")]
        value: &'a [u8],
        /// How the value is to be read.
        kind: ValueKind,
        /// When the key expires.
        expiry: Expiry,
    },
    /// Removes the key, if it exists.
    Delete,
    /// Sets only the expiry, if the key exists.
    Retime(Expiry),
    /// Adds to a whole number of 64 bits, which is stored as decimal text. An absent key counts as 0. This must
    /// be the only step of its write.
    Add {
        /// What to add. It may be negative.
        amount: i64,
        /// When the key expires if this step creates it. A key that exists keeps its expiry.
        expiry: Expiry,
    },
}

/// When a key expires, by the clock of the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Expiry {
    /// The key has no expiry.
    #[default]
    Never,
    /// The key keeps the expiry that it has, if any.
    Keep,
    /// This many milliseconds after the leader has taken the write, from 1 to [`limits::TTL_MS_MAX`].
    After(u64),
    /// At this time, from 1 to [`limits::DEADLINE_MAX`]. It may have passed.
    At(Timestamp),
}

/// What a committed write did. Only after `Applied` and `Counted` have its steps changed anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WriteResult {
    /// All steps were applied.
    Applied {
        /// How many of the steps that write have found their key.
        existed: u32,
    },
    /// A condition did not hold.
    ConditionFailed {
        /// The first step whose condition did not hold, counted from 0.
        step: u32,
        /// The revision of the step's key; none if the key was absent.
        revision: Option<Index>,
    },
    /// [`Action::Add`] has made this the key's value.
    Counted(i64),
    /// [`Action::Add`] has found a value that is no whole number of 64 bits.
    NotANumber,
    /// The sum of [`Action::Add`] would not fit into 64 bits.
    Overflow,
    /// [`Action::Add`] has found a value of another kind than [`ValueKind::STRING`].
    WrongKind,
    /// The shard did not own the write's slot. Clients get this as the refusal [`moved`](crate::shard::moved).
    Moved,
}

/// Why a write can never succeed unless it is changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum InvalidWrite {
    /// A key, a value or the number of steps is outside its limits.
    #[error(transparent)]
    Request(#[from] InvalidRequest),
    /// A time to live is 0, or above [`limits::TTL_MS_MAX`].
    #[error("a time to live must be from 1 ms to 100 years")]
    TimeToLive,
    /// An expiry is 0, or above [`limits::DEADLINE_MAX`].
    #[error("a key's expiry must be in the years 1970 to 9999")]
    Deadline,
    /// An [`Action::Add`] is not the only step of its write.
    #[error("an increment cannot be part of a batch: send it alone")]
    AddInBatch,
}

impl<'a> Write<'a> {
    /// The steps in order.
    #[inline]
    pub fn steps(&self) -> impl ExactSizeIterator<Item = Step<'a>> + Clone {
        let (mutations, steps): (&[_], &[_]) = match self {
            Self::One(mutation) => (std::slice::from_ref(mutation), &[]),
            Self::Batch(mutations) => (mutations, &[]),
            Self::Steps(steps) => (&[], steps),
        };
        (0..mutations.len() + steps.len()).map(move |at| match mutations.get(at) {
            Some(mutation) => Step::from(*mutation),
            None => steps[at],
        })
    }

    /// The write in the form that all releases know; none if it is made of steps.
    #[inline]
    pub fn released(&self) -> Option<request::Write<'a>> {
        match self {
            Self::One(mutation) => Some(request::Write::One(*mutation)),
            Self::Batch(mutations) => Some(request::Write::Batch(mutations.clone())),
            Self::Steps(_) => None,
        }
    }

    /// Whether the write can fail. The result of such a write is known only once it is committed.
    pub fn is_conditional(&self) -> bool {
        self.steps().any(|step| step.condition.is_some() || matches!(step.action, Action::Add { .. }))
    }

    /// The size of all keys and values in bytes. The encoded write is larger.
    pub fn data_bytes(&self) -> usize {
        self.steps().map(|step| step.key.len() + step.values().iter().sum::<usize>()).sum()
    }

    /// Checks keys, values, times and counts against the limits.
    #[inline]
    pub fn check(&self) -> Result<(), InvalidWrite> {
        let mut steps = self.steps();
        match steps.len() {
            0 => Err(InvalidRequest::EmptyBatch.into()),
            count if count > limits::BATCH_MUTATIONS_MAX => Err(InvalidRequest::BatchTooLong(count).into()),
            count => steps.try_for_each(|step| step.check(count == 1)),
        }
    }
}

impl Step<'_> {
    /// Whether the step renews a lock: it only sets the expiry of a key that still has the holder's value.
    #[doc(hidden)]
    pub fn renews_lock(&self) -> bool {
        let (Some(Condition::Value(value)), Action::Retime(Expiry::After(_))) = (self.condition, self.action)
        else {
            return false;
        };
        // A holder's value begins with its random id.
        matches!(value.split_at_checked(32), Some((id, [b' ', ..])) if id.iter().all(u8::is_ascii_hexdigit))
    }

    /// The sizes of the value in the condition and of that in the action.
    #[inline]
    fn values(&self) -> [usize; 2] {
        [
            if let Some(Condition::Value(value)) = self.condition { value.len() } else { 0 },
            if let Action::Put { value, .. } = self.action { value.len() } else { 0 },
        ]
    }

    #[inline]
    fn check(&self, is_alone: bool) -> Result<(), InvalidWrite> {
        check_key(self.key)?;
        if let Some(length) = self.values().into_iter().find(|length| *length > limits::VALUE_BYTES_MAX) {
            return Err(InvalidRequest::ValueTooLong(length).into());
        }
        match self.action {
            Action::Add { .. } if !is_alone => Err(InvalidWrite::AddInBatch),
            Action::Put { expiry, .. } | Action::Retime(expiry) | Action::Add { expiry, .. } => {
                expiry.check()
            }
            Action::Check | Action::Delete => Ok(()),
        }
    }
}

impl Expiry {
    /// The expiry of a key that had the expiry `old`, after a write at the time `now`.
    #[inline]
    #[doc(alias = "expiry")]
    pub fn deadline(self, now: Timestamp, old: Option<Timestamp>) -> Option<Timestamp> {
        match self {
            Self::Never => None,
            Self::Keep => old,
            Self::After(ttl) => Some(now.saturating_add(ttl).min(limits::DEADLINE_MAX)),
            Self::At(deadline) => Some(deadline),
        }
    }

    #[inline]
    fn check(self) -> Result<(), InvalidWrite> {
        match self {
            Self::After(ttl) if !(1..=limits::TTL_MS_MAX).contains(&ttl) => Err(InvalidWrite::TimeToLive),
            Self::At(time) if !(1..=limits::DEADLINE_MAX).contains(&time) => Err(InvalidWrite::Deadline),
            _ => Ok(()),
        }
    }
}

impl WriteResult {
    /// The result in the form that all releases know; none if only steps can have it.
    #[inline]
    pub fn released(self) -> Option<response::WriteResult> {
        match self {
            Self::Applied { existed } => Some(response::WriteResult::Applied { existed }),
            Self::ConditionFailed { step, revision } => {
                Some(response::WriteResult::ConditionFailed { mutation: step, revision })
            }
            Self::Counted(_) | Self::NotANumber | Self::Overflow | Self::WrongKind | Self::Moved => None,
        }
    }
}

impl<'a> From<request::Write<'a>> for Write<'a> {
    #[inline]
    fn from(write: request::Write<'a>) -> Self {
        match write {
            request::Write::One(mutation) => Self::One(mutation),
            request::Write::Batch(mutations) => Self::Batch(mutations),
        }
    }
}

impl<'a> From<Mutation<'a>> for Step<'a> {
    #[inline]
    fn from(mutation: Mutation<'a>) -> Self {
        let put = |value| Action::Put { value, kind: ValueKind::STRING, expiry: Expiry::Never };
        match mutation {
            Mutation::Set { key, value } => Self { key, condition: None, action: put(value) },
            Mutation::Delete { key } => Self { key, condition: None, action: Action::Delete },
            Mutation::CompareAndSet { key, expected, value } => {
                Self { key, condition: Some(expected.into()), action: put(value) }
            }
        }
    }
}

impl From<Expected> for Condition<'_> {
    #[inline]
    fn from(expected: Expected) -> Self {
        match expected {
            Expected::Absent => Self::Absent,
            Expected::Revision(revision) => Self::Revision(revision),
        }
    }
}

impl From<response::WriteResult> for WriteResult {
    fn from(result: response::WriteResult) -> Self {
        match result {
            response::WriteResult::Applied { existed } => Self::Applied { existed },
            response::WriteResult::ConditionFailed { mutation, revision } => {
                Self::ConditionFailed { step: mutation, revision }
            }
        }
    }
}
