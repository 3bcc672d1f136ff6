//! Changes that the client makes with several calls: updating a value, and writing in batches.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_protocol::shard::slot_of;

use super::Data;
use crate::runtime::{self, Timer};
use crate::shards::{HOME, join_all};
use crate::{Client, Condition, Consistency, Error, Value, WriteCall, Written};

/// How long an update gives way to others, or half of its deadline if that is less.
const PATIENCE_MAX: Duration = Duration::from_secs(1);

impl Client {
    /// Replaces the value of a key by what `change` makes of it, and returns the new value. For both, none means
    /// that the key is absent. The key keeps its time to live. If the value stays the same, nothing is written.
    ///
    /// If another write comes in between, `change` is called again with the newer value. At most one of its
    /// results is written. If others win or `change` runs until the client's timeout ends, the call ends with
    /// [`Error::Deadline`], or with an unknown outcome if a write was under way. The new value has the
    /// [kind](crate::WriteCall::kind) of plain bytes.
    ///
    /// Updates of one key by a client and its clones take turns, at about one write each. Those of different clients
    /// race, and the older ones try more often. For a counter, [`increment`](Self::increment) is faster.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// client.update("visitors", |old| Some([old.unwrap_or_default(), b"Ada\n"].concat())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn update<'a, V: AsRef<[u8]>>(
        &self,
        key: impl Into<Data<'a>>,
        mut change: impl FnMut(Option<&[u8]>) -> Option<V>,
    ) -> Result<Option<V>, Error> {
        self.try_update(key, |old| Ok(change(old))).await
    }

    /// Like [`update`](Self::update), but `change` may fail. The call then ends with its error, and writes nothing.
    pub async fn try_update<'a, V: AsRef<[u8]>, E: From<Error>>(
        &self,
        key: impl Into<Data<'a>>,
        change: impl FnMut(Option<&[u8]>) -> Result<Option<V>, E>,
    ) -> Result<Option<V>, E> {
        self.operation(self.update_queued(&key.into().0, change)).await
    }

    async fn update_queued<V: AsRef<[u8]>, E: From<Error>>(
        &self,
        key: &[u8],
        mut change: impl FnMut(Option<&[u8]>) -> Result<Option<V>, E>,
    ) -> Result<Option<V>, E> {
        let began = runtime::now();
        let left = || self.deadline.saturating_sub(runtime::elapsed(began));
        let ticket = self.handle.updates.join(key);
        // A write that the deadline cuts short has an unknown outcome, so none begins just before it.
        let check_time = |pause| {
            (left() > pause + ticket.write_time().min(self.deadline / 2) + self.deadline / 10)
                .then_some(())
                .ok_or(Error::Deadline)
        };
        let patience = PATIENCE_MAX.min(self.deadline / 2);
        while !ticket.wait(left().min(patience / 2)).await {
            check_time(Duration::ZERO)?;
        }
        // The key's value, if the previous update or a failed condition has revealed it. That saves a read.
        let mut told = ticket.known_since(began);
        let mut losses = 0;
        loop {
            let old = match told.take() {
                Some(old) => old,
                None => {
                    let sent = runtime::now();
                    let read = self.get(key).consistency(Consistency::Linearizable).deadline(left()).await?;
                    ticket.share_known_value(sent, read.value.clone());
                    read.value
                }
            };
            let old_value = old.as_ref().map(|old| &*old.value);
            let new = change(old_value)?;
            let write = match new.as_ref().map(V::as_ref) {
                same if same == old_value => return Ok(new),
                Some(value) => self.set(key, value).keep_ttl(),
                None => self.delete(key),
            };
            check_time(Duration::ZERO)?;
            let sent = runtime::now();
            let unmet = match write.only_if(key, Condition::of(&old)).deadline(left()).await? {
                Ok(written) => {
                    let value = |new: &V| Value { revision: written.revision(), value: new.as_ref().into() };
                    ticket.share_known_value(sent, new.as_ref().map(value));
                    ticket.note_write_time(runtime::elapsed(sent));
                    return Ok(new);
                }
                Err(unmet) => unmet,
            };
            // Pauses grow, so that few updates race. They stop after `patience`, so that old updates beat new ones.
            let pause =
                (runtime::elapsed(sent) * (4_u32.pow(losses.min(9)) - 1)).mul_f64(runtime::random_fraction());
            let pause = pause.min(match runtime::elapsed(began) {
                age if age < 2 * patience => patience.saturating_sub(age),
                // The competing updates are old, too. Without a pause, all would race in every round.
                _ => (patience / 4).mul_f64(runtime::random_fraction()),
            });
            losses += 1;
            told = match (unmet.revision, unmet.value) {
                _ if !pause.is_zero() => None, // It would be old after the pause.
                (None, _) => Some(None),
                (Some(revision), value) => value.map(|value| Some(Value { revision, value })),
            };
            check_time(pause)?;
            if !pause.is_zero() {
                Timer::after(pause).await;
            }
        }
    }
}

/// Makes a write of each item: in one batch, or in a sharded cluster in one for each shard.
pub async fn write_batches<'a, T>(
    client: &'a Client,
    items: &'a [T],
    key: impl Fn(&T) -> &[u8],
    write: impl Fn(&'a T) -> WriteCall<'a>,
) -> Result<Vec<Written>, Error> {
    if !client.is_sharded() && !items.is_empty() {
        // An ordinary batch would count as a reason not to shard the cluster.
        match client.batch_of(items.iter().map(&write)).into_parameters().run_in_shard(HOME).await {
            Err(error) if error.is_moved() || error.is_across_slots() => {}
            written => return Ok(vec![written?]),
        }
    }
    let (key, write) = (&key, &write);
    let batch = move |items: &[&'a T]| client.batch_of(items.iter().map(|item| write(item)));
    let map = client.handle.routing.router.map();
    let shards = grouped(items, |item| Some(map.as_ref()?.owner(slot_of(key(item))?).shard));
    let in_shard = |(shard, items): (_, Vec<_>)| async move {
        if let Some(shard) = shard {
            match batch(&items).into_parameters().run_in_shard(shard).await {
                Err(error) if error.is_moved() => {} // The map is out of date.
                written => return vec![written],
            }
        }
        let slots = grouped(items, |item| slot_of(key(item)));
        let batches = slots.values().map(|items| batch(items)).collect();
        join_all(batches).await
    };
    let writes = shards.into_iter().map(in_shard).collect();
    join_all(writes).await.into_iter().flatten().collect()
}

/// Groups items by the result of `group`. The items of each group keep their order.
fn grouped<'a, T, G: Ord>(
    items: impl IntoIterator<Item = &'a T>,
    group: impl Fn(&T) -> G,
) -> BTreeMap<G, Vec<&'a T>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    items.into_iter().for_each(|item| groups.entry(group(item)).or_default().push(item));
    groups
}
