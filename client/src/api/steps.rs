//! What a write does, as data that may own its keys and values, and how it is sent.
//!
//! A write that plain mutations can express is sent as those. They are smaller than steps, and a leader
//! takes them without waiting for the comparison of clocks.

use std::slice;

use quorate_protocol::extension::{self, Expiry, InvalidWrite, ValueKind};
use quorate_protocol::limits;
use quorate_protocol::request::{Acks, Expected, Mutation, Operation, Write, WriteOptions};

use super::Data;
use crate::cluster::link::{Outgoing, Traffic, encode_extension};
use crate::{Condition, Error, Refusal};

#[derive(Debug)]
pub(super) enum Steps<'a> {
    One(Step<'a>),
    Batch(Vec<Step<'a>>),
    /// A batch whose keys may be in any slots of one shard.
    OfShard(Vec<Step<'a>>),
    /// The write could not be put together. It ends with this error, and so does a batch that contains it.
    Failed(Error),
}

/// See [`extension::Step`].
#[derive(Debug)]
#[allow(missing_docs, reason = "the protocol explains them")]
pub struct Step<'a> {
    pub key: Data<'a>,
    pub condition: Option<Condition<'a>>,
    pub action: Action<'a>,
}

/// See [`extension::Action`].
#[derive(Debug)]
#[allow(missing_docs, reason = "the protocol explains them")]
pub enum Action<'a> {
    Check,
    Put { value: Data<'a>, kind: ValueKind, expiry: Expiry },
    Delete,
    Retime(Expiry),
    Add { amount: i64, expiry: Expiry },
}

impl<'a> Action<'a> {
    #[inline]
    pub(super) fn set(value: Data<'a>) -> Self {
        Self::Put { value, kind: ValueKind::STRING, expiry: Expiry::Never }
    }
}

impl<'a> Steps<'a> {
    /// Joins writes into one batch.
    pub(super) fn join(writes: impl IntoIterator<Item = Self>) -> Self {
        let mut batch = Vec::new();
        for write in writes {
            match write {
                Self::One(step) => batch.push(step),
                Self::Batch(steps) | Self::OfShard(steps) => batch.extend(steps),
                Self::Failed(_) => return write,
            }
        }
        Self::Batch(batch)
    }

    pub(super) fn all(&self) -> &[Step<'a>] {
        match self {
            Self::One(step) => slice::from_ref(step),
            Self::Batch(steps) | Self::OfShard(steps) => steps,
            Self::Failed(_) => &[],
        }
    }

    fn all_mut(&mut self) -> &mut [Step<'a>] {
        match self {
            Self::One(step) => slice::from_mut(step),
            Self::Batch(steps) | Self::OfShard(steps) => steps,
            Self::Failed(_) => &mut [],
        }
    }

    /// Sets the expiry of each step that writes a value.
    pub(super) fn expire(&mut self, new: Expiry) {
        for step in self.all_mut() {
            if let Action::Put { expiry, .. } | Action::Add { expiry, .. } = &mut step.action {
                *expiry = new;
            }
        }
    }

    pub(super) fn set_kind(&mut self, new: ValueKind) {
        for step in self.all_mut() {
            if let Action::Put { kind, .. } = &mut step.action {
                *kind = new;
            }
        }
    }

    /// Demands `condition` of each key that is written.
    pub(super) fn demand_of_all(&mut self, condition: Condition<'a>) {
        let mut checks = Vec::new();
        for step in self.all_mut().iter_mut().filter(|step| !matches!(step.action, Action::Check)) {
            match step.condition {
                None => step.condition = Some(condition.clone()),
                Some(_) => checks.push(step.key.clone()),
            }
        }
        checks.into_iter().for_each(|key| self.demand(key, condition.clone()));
    }

    /// Demands `condition` of one key. It gets a step of its own only if no other step can carry it.
    pub(super) fn demand(&mut self, key: Data<'a>, condition: Condition<'a>) {
        if let Some(step) = self.all_mut().iter_mut().find(|step| step.condition.is_none() && step.key == key)
        {
            step.condition = Some(condition);
            return;
        }
        let check = Step { key, condition: Some(condition), action: Action::Check };
        match self {
            Self::Batch(steps) => steps.push(check),
            _ => *self = Self::join([std::mem::replace(self, Self::Batch(Vec::new())), Self::One(check)]),
        }
    }

    /// Checks the write against the limits.
    #[inline]
    pub(super) fn check(&self) -> Result<(), Error> {
        // A plain write is checked without an allocation.
        if let Self::One(step) = self
            && let Some(mutation) = step.mutation()
        {
            return Ok(Write::One(mutation).check()?);
        }
        self.check_steps()
    }

    fn check_steps(&self) -> Result<(), Error> {
        if let Self::Failed(error) = self {
            return Err(error.clone());
        }
        let write = self.as_steps();
        write.check().map_err(|invalid| match invalid {
            InvalidWrite::Request(invalid) => Error::Invalid(invalid),
            // Every node would answer this.
            invalid => Refusal::BadRequest(invalid.to_string()).into(),
        })?;
        // The encoding of a batch may take gigabytes, because the batch may refer to the same large value
        // thousands of times. So check its size first.
        match write.data_bytes() {
            bytes if bytes > limits::REQUEST_BYTES_MAX => Err(Error::RequestTooLong(bytes)),
            _ => Ok(()),
        }
    }

    /// The write as plain mutations; none if they cannot express it.
    #[inline]
    fn as_mutations(&self) -> Option<Write<'_>> {
        match self {
            Self::One(step) => step.mutation().map(Write::One),
            _ => self.all().iter().map(Step::mutation).collect::<Option<_>>().map(Write::Batch),
        }
    }

    fn as_steps(&self) -> extension::Write<'_> {
        extension::Write::Steps(self.all().iter().map(Step::borrowed).collect())
    }
}

impl Step<'_> {
    #[inline]
    fn mutation(&self) -> Option<Mutation<'_>> {
        let key = &*self.key.0;
        let value = match &self.action {
            Action::Put { value, kind: ValueKind::STRING, expiry: Expiry::Never } => &*value.0,
            Action::Delete if self.condition.is_none() => return Some(Mutation::Delete { key }),
            _ => return None,
        };
        let expected = match self.condition {
            None => return Some(Mutation::Set { key, value }),
            Some(Condition::Absent) => Expected::Absent,
            Some(Condition::Revision(revision)) => Expected::Revision(revision),
            Some(Condition::Present | Condition::Value(_)) => return None,
        };
        Some(Mutation::CompareAndSet { key, expected, value })
    }

    fn borrowed(&self) -> extension::Step<'_> {
        let condition = self.condition.as_ref().map(|condition| match condition {
            Condition::Absent => extension::Condition::Absent,
            Condition::Present => extension::Condition::Present,
            Condition::Revision(revision) => extension::Condition::Revision(*revision),
            Condition::Value(value) => extension::Condition::Value(&value.0),
        });
        let action = match self.action {
            Action::Check => extension::Action::Check,
            Action::Put { ref value, kind, expiry } => {
                extension::Action::Put { value: &value.0, kind, expiry }
            }
            Action::Delete => extension::Action::Delete,
            Action::Retime(expiry) => extension::Action::Retime(expiry),
            Action::Add { amount, expiry } => extension::Action::Add { amount, expiry },
        };
        extension::Step { key: &self.key.0, condition, action }
    }
}

/// One try of a write.
pub(super) struct WriteTry<'a> {
    pub(super) options: WriteOptions,
    pub(super) steps: &'a Steps<'a>,
}

impl Outgoing for WriteTry<'_> {
    #[inline]
    fn encode(&self, id: u64, deadline_ms: u32, out: &mut Vec<u8>) {
        let options = self.options;
        let operation = match (self.steps, self.steps.as_mutations()) {
            (Steps::OfShard(_), write) => extension::Operation::WriteSlots {
                options,
                write: write.map_or_else(|| self.steps.as_steps(), Into::into),
            },
            (_, Some(write)) => return Operation::Write { options, write }.encode(id, deadline_ms, out),
            (_, None) => extension::Operation::Write { options, write: self.steps.as_steps() },
        };
        encode_extension(operation, id, deadline_ms, out);
    }

    fn name(&self) -> &'static str {
        "write"
    }

    #[inline]
    fn traffic(&self) -> Traffic {
        match self.steps.all() {
            [step @ Step { action: Action::Retime(_), .. }] if step.borrowed().renews_lock() => {
                Traffic::Urgent
            }
            _ => Traffic::Write,
        }
    }

    fn data_bytes(&self) -> usize {
        self.steps.as_steps().data_bytes()
    }

    fn waits_for_copies(&self) -> bool {
        self.options.acks != Acks::Quorum || self.options.progress
    }
}
