//! Makes the writes that releases before 0.1.2 do not have: expiries, further conditions, and increments.
//!
//! They use the same keys as the other calls, and the two counters of `increments`.

use quorate_client::{Client, Error};
use quorate_protocol::extension::{Action, Condition, Expiry, Record, Step, ValueKind, Write};
use quorate_protocol::parse;

use super::calls::increment;
use super::clocks::HOUR_MS;
use super::increments::{HOT, SUM};
use super::oracle::value_of;
use super::plan::{ClientPlan, StepPlan};
use super::{Cluster, applications, cluster};
use crate::sim::effects::encoded;
use crate::sim::world::clock::true_time;
use crate::sim::world::seed::{below, now, one_of};

/// Two increments by this amount overflow.
const HUGE: i64 = 1 << 62;

pub(super) async fn write(client: &Client, clients: ClientPlan, plan: StepPlan) -> Result<(), Error> {
    let operation = cluster(Cluster::next_operation);
    let number = operation as i64;
    match below(16) {
        0..4 => increment(client, HOT, number, Expiry::After(plan.ttl_ms)).await,
        4..6 => {
            cluster(|cluster| cluster.counters.begins(operation, SUM, operation));
            increment(client, SUM, number, Expiry::Never).await
        }
        6..9 => {
            let amount = one_of(&[number, -number, HUGE + number, HUGE + number]);
            increment(client, &clients.key(), amount, plan.expiry()).await
        }
        _ => {
            let steps = cluster(|cluster| cluster.draw_steps(operation, plan));
            applications::write(client, &parse(&steps).unwrap()).await
        }
    }
}

impl Cluster {
    /// Returns the encoded write.
    fn draw_steps(&self, operation: u64, plan: StepPlan) -> Vec<u8> {
        let clients = self.workload.clients;
        let value = match below(8) {
            0..3 => operation.to_string().into(),
            3 => format!("0{operation}").into(),
            _ => value_of(operation, below(clients.value_bytes_max.min(100)) as usize),
        };
        let (key, other) = (&clients.key()[..], &clients.key()[..]);
        let found = |key| self.oracle.keys.get(key, self.oracle.last());
        let mut steps = vec![plan.step(key, found(key), &value)];
        for _ in 0..one_of(&[0, 0, 1, 2]) {
            let key = one_of(&[key, other, other, HOT]);
            // Long values are left out, so that an entry stays within the bounds of the queues.
            let step = plan.step(key, found(key).filter(|record| record.value.len() < 200), &value);
            steps.push(if key == HOT { Step { action: Action::Check, ..step } } else { step });
        }
        encoded(&Write::Steps(steps))
    }
}

impl StepPlan {
    fn step<'a>(self, key: &'a [u8], found: Option<Record<'a>>, value: &'a [u8]) -> Step<'a> {
        let kind = one_of(&[ValueKind::STRING, ValueKind::STRING, ValueKind::HASH, ValueKind(200)]);
        let action = match below(10) {
            0 => Action::Check,
            1 => Action::Delete,
            2..4 => Action::Retime(self.expiry()),
            _ => Action::Put { value, kind, expiry: self.expiry() },
        };
        // A condition often fits what the key holds now, which may be due.
        let condition = match below(8) {
            0 => Some(Condition::Absent),
            1 => Some(Condition::Present),
            2 => Some(Condition::Revision(found.map_or(1, |found| found.revision))),
            3 => Some(Condition::Value(found.map_or(b"", |found| found.value))),
            _ => None,
        };
        Step { key, condition, action }
    }

    fn expiry(self) -> Expiry {
        let ttl = 1 + below(2 * self.ttl_ms);
        match below(10) {
            0 => Expiry::Never,
            1..3 => Expiry::Keep,
            3 => Expiry::At(true_time(now()) + ttl),
            4 => Expiry::At(true_time(now()) + ttl - self.ttl_ms),
            5 => Expiry::After(HOUR_MS as u64 / 2), // Only a clock that jumps reaches this.
            _ => Expiry::After(ttl),
        }
    }
}
