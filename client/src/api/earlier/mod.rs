//! Calls of earlier releases. They keep working, and each names its successor. Nothing else in the crate uses them.

#![allow(deprecated)]

pub(crate) mod checked;
mod readable;
pub(crate) mod typed;

use std::fmt::{Debug, Formatter, Result};

use self::checked::CheckedWrite;
use self::typed::{Typed, TypedGet, TypedScan, TypedWatch, Unchecked};
use super::debug::by_name;
use super::steps::{Action, Step, Steps};
use crate::{Client, Data, Expected, Mutation, WriteCall};

impl Client {
    /// Sets the value of a key if the key's current state is as expected. Otherwise the call still returns
    /// `Ok`: look at [`applied`](crate::Written::applied), or use [`checked`](WriteCall::checked) to get an error instead.
    /// [`only_if`](WriteCall::only_if) knows more conditions, and cannot be overlooked.
    #[deprecated(since = "0.1.3", note = "use `set(key, value)` with `if_absent` or `if_revision`")]
    pub fn compare_and_set<'a>(
        &'a self,
        key: impl Into<Data<'a>>,
        expected: Expected,
        value: impl Into<Data<'a>>,
    ) -> WriteCall<'a> {
        let (condition, action) = (Some(expected.into()), Action::set(value.into()));
        self.write(Steps::One(Step { key: key.into(), condition, action }))
    }

    /// Applies all mutations in order. If a condition does not hold, none of them is applied, and the call
    /// still returns `Ok`, as with [`compare_and_set`](Self::compare_and_set).
    #[deprecated(since = "0.1.3", note = "use `Client::batch_of`, with `only_if` for conditions")]
    pub fn batch<'a>(&'a self, mutations: Vec<Mutation<'a>>) -> WriteCall<'a> {
        self.write(Steps::Batch(mutations.into_iter().map(Step::from).collect()))
    }
}

impl<'a> From<Mutation<'a>> for Step<'a> {
    fn from(mutation: Mutation<'a>) -> Self {
        let (key, condition, action) = match mutation {
            Mutation::Set { key, value } => (key, None, Action::set(value.into())),
            Mutation::Delete { key } => (key, None, Action::Delete),
            Mutation::CompareAndSet { key, expected, value } => {
                (key, Some(expected.into()), Action::set(value.into()))
            }
        };
        Self { key: key.into(), condition, action }
    }
}

impl<K, V> Debug for TypedWatch<K, V> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("TypedWatch").field("token", &self.token()).finish_non_exhaustive()
    }
}

impl<K, V> Debug for Typed<'_, K, V> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        Unchecked::fmt(self, f)
    }
}

impl<K, V> Debug for Unchecked<'_, K, V> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let prefix = String::from_utf8_lossy(self.prefix());
        f.debug_struct("Typed").field("prefix", &prefix).finish_non_exhaustive()
    }
}

by_name! {
    [] CheckedWrite<'_>;
    [V] TypedGet<'_, V>;
    [K, V] TypedScan<'_, K, V>;
}
