//! How an application calls the store: with the client library, or at random through the proxy.
//!
//! A call that fails is a violation. It is repeated until it succeeds, so that the model stays exact.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use fastrand::Rng;
use quorate_client::blocking::Wait;
use quorate_client::redis::resp::Reply;
use quorate_client::{Builder, Client};

use super::model::{Deadline, Record};
use super::redis::Redis;
use super::{Demand, Setup};
use crate::endurance::journal::{Journal, Violation};
use crate::endurance::plan::Plan;
use crate::support::WAIT_MAX;

/// Groups of counts in the journal.
pub(super) const NATIVE: &str = "calls";
const PROXIED: &str = "calls through the proxy";

/// One of this many calls goes through the proxy.
const PROXY_ODDS: u8 = 6;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The pause before a call at a light load, once the store is filled.
const REST: Duration = Duration::from_millis(200);

pub(crate) struct Caller<'a> {
    pub(super) plan: Plan,
    pub(super) journal: &'a Journal,
    pub(super) demand: &'a Demand,
    pub(super) rng: Rng,
    pub(super) client: Client,
    builder: Builder,
    redis: Redis,
    is_light: bool,
}

impl<'a> Caller<'a> {
    pub(super) fn new(setup: &Setup<'a>, rng: Rng) -> Result<Self> {
        let Setup { plan, journal, demand, is_light, .. } = *setup;
        for group in [NATIVE, PROXIED] {
            journal.require(group, &["set", "delete", "expire", "get", "increment"]);
        }
        let builder = setup.client.clone();
        let (client, redis) = (builder.clone().connect()?, Redis::connect(&setup.proxy)?);
        Ok(Self { plan, journal, demand, rng, client, builder, redis, is_light })
    }

    /// A further client, with connections of its own.
    pub(super) fn connect(&self) -> Result<Client> {
        Ok(self.builder.clone().connect()?)
    }

    pub(super) fn set(&mut self, records: &[Record]) -> Result<()> {
        let native = |client: &Client, records: &[Record]| {
            let sets = records.iter().map(|Record { key, value, deadline }| match deadline {
                Some(deadline) => client.set(key, value).expires_at(deadline.time()),
                None => client.set(key, value),
            });
            Ok(client.batch_of(sets).wait().map(drop)?)
        };
        self.write("set", records, native, |redis| {
            for Record { key, value, deadline } in records {
                match deadline {
                    Some(Deadline(ms)) => {
                        redis.push("SET", key, &[value, b"PXAT", ms.to_string().as_bytes()])
                    }
                    None => redis.push("SET", key, &[value]),
                }
            }
            redis.send().map(drop)
        })
    }

    pub(super) fn delete(&mut self, records: &[Record]) -> Result<()> {
        let native = |client: &Client, records: &[Record]| {
            Ok(client.batch_of(keys(records).map(|key| client.delete(key))).wait().map(drop)?)
        };
        self.write("delete", records, native, |redis| {
            keys(records).for_each(|key| redis.push("DEL", key, &[]));
            redis.send().map(drop)
        })
    }

    pub(super) fn expire(&mut self, records: &mut [Record], deadline: Deadline) -> Result<()> {
        records.iter_mut().for_each(|record| record.deadline = Some(deadline));
        let (time, ms) = (deadline.time(), deadline.0.to_string());
        let native = |client: &Client, records: &[Record]| {
            Ok(client.batch_of(keys(records).map(|key| client.expire_at(key, time))).wait().map(drop)?)
        };
        self.write("expire", records, native, |redis| {
            keys(records).for_each(|key| redis.push("PEXPIREAT", key, &[ms.as_bytes()]));
            redis.send().map(drop)
        })
    }

    pub(super) fn increment(&mut self, key: &str, amount: i64) -> Result<i64> {
        let native = |client: &Client| Ok(client.increment(key, amount).wait()?);
        self.either("increment", native, |redis| {
            redis.push("INCRBY", key, &[amount.to_string().as_bytes()]);
            match &redis.send()?[..] {
                [Reply::Integer(sum)] => Ok(*sum),
                other => bail!("the reply is {other:?}"),
            }
        })
    }

    fn get(&mut self, records: &[Record]) -> Result<Vec<Option<Vec<u8>>>> {
        let native = |client: &Client| {
            let entries = client.get_many(keys(records)).wait()?.entries;
            Ok(entries.into_iter().map(|entry| Some(entry?.value)).collect())
        };
        self.either("get", native, |redis| {
            keys(records).for_each(|key| redis.push("GET", key, &[]));
            let value = |reply| match reply {
                Reply::Bulk(value) => Ok(Some(value.into())),
                Reply::Null => Ok(None),
                other => bail!("the reply is {other:?}"),
            };
            redis.send()?.into_iter().map(value).collect()
        })
    }

    pub(super) fn expect_present(&mut self, records: &[Record]) -> Result<()> {
        for (record, found) in records.iter().zip(self.get(records)?) {
            self.judge(record.check_value(found.as_deref()));
        }
        Ok(())
    }

    pub(super) fn expect_absent(&mut self, records: &[Record]) -> Result<()> {
        for (key, found) in keys(records).zip(self.get(records)?) {
            self.judge(found.map_or(Ok(()), |_| Err(anyhow!("{key} should be gone"))));
        }
        Ok(())
    }

    /// Notes a difference from the model.
    pub(super) fn judge(&self, comparison: Result<()>) {
        if let Err(difference) = comparison {
            self.journal.violation(Violation::Model, format!("{difference:#}"));
        }
    }

    /// Makes a call that only the client library has.
    pub(super) fn call<T>(&self, name: &'static str, call: impl Fn(&Client) -> Result<T>) -> Result<T> {
        insist(self.journal, NATIVE, name, || call(&self.client))
    }

    fn write(
        &mut self,
        name: &'static str,
        records: &[Record],
        native: impl Fn(&Client, &[Record]) -> Result<()>,
        proxied: impl Fn(&mut Redis) -> Result<()>,
    ) -> Result<()> {
        let keys_max = if self.is_light { 1 } else { usize::MAX };
        self.either(
            name,
            |client| records.chunks(keys_max).try_for_each(|batch| native(client, batch)),
            proxied,
        )
    }

    fn either<T>(
        &mut self,
        name: &'static str,
        native: impl Fn(&Client) -> Result<T>,
        proxied: impl Fn(&mut Redis) -> Result<T>,
    ) -> Result<T> {
        if self.is_light && self.demand.is_filled() && !self.demand.is_over() {
            thread::sleep(REST);
        }
        match self.rng.u8(..PROXY_ODDS) {
            0 => insist(self.journal, PROXIED, name, || proxied(&mut self.redis)),
            _ => self.call(name, native),
        }
    }
}

fn keys(records: &[Record]) -> impl Iterator<Item = &str> {
    records.iter().map(|record| record.key.as_str())
}

fn insist<T>(
    journal: &Journal,
    group: &'static str,
    name: &'static str,
    mut call: impl FnMut() -> Result<T>,
) -> Result<T> {
    journal.count(group, name);
    let began = Instant::now();
    let mut result = call();
    let Some(first) = result.as_ref().err().map(ToString::to_string) else { return result };
    while result.is_err() && began.elapsed() < WAIT_MAX {
        thread::sleep(RETRY_PAUSE);
        result = call();
    }
    journal.count("failed calls", name);
    journal
        .violation(Violation::FailedCall, format!("{name} has failed for {:.1?}: {first}", began.elapsed()));
    result
}
