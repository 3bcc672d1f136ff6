//! Chooses the calls that releases before 0.1.2 do not have: steps, reads of several keys, and further scans.
//!
//! They use the same keys as the other calls, and the two counters of `increments`.

use quorate_protocol::extension::{Action, Condition, Expiry, Record, Step, ValueKind, Write};
use quorate_protocol::request::Consistency;

use super::Cluster;
use super::clocks::{HOUR_MS, WallClock};
use super::deeds::{Deed, OperationKind, Paging};
use super::increments::{HOT, SUM};
use super::oracle::value_of;
use super::plan::StepPlan;
use super::schedule::Moment;
use crate::sim::Random;
use crate::sim::effects::encoded;

/// Two increments by this amount overflow.
const HUGE: i64 = 1 << 62;

impl Cluster {
    /// Often replaces a call by one of the newer kinds. A write stays a write, and a read keeps its consistency.
    pub(super) fn extend(&mut self, deed: &mut Deed) {
        let now = self.schedule.now;
        let Some(plan) = self.plan.steps.filter(|plan| now >= plan.begins) else { return };
        let random = &mut self.step_random;
        if random.below(100) >= plan.calls_in_100 {
            return;
        }
        let values = random.below(3) > 0;
        deed.is_extension = true;
        match deed.what {
            OperationKind::Get(consistency @ Consistency::Linearizable) if random.below(4) == 0 => {
                let paging = Paging { items_max: 1 + random.below(9) as u32, reverse: true, values };
                deed.what = OperationKind::Scan(consistency, paging);
            }
            OperationKind::Get(consistency) => deed.what = OperationKind::GetMany(consistency, values),
            OperationKind::Scan(consistency, _) => {
                let (items_max, reverse) = (1 + random.below(9) as u32, random.below(2) == 0);
                deed.what = OperationKind::Scan(consistency, Paging { items_max, reverse, values });
            }
            _ if random.below(8) == 0 => {} // An older kind of write, in the newer form of request.
            _ => self.make_steps(plan, deed),
        }
    }

    fn make_steps(&mut self, plan: StepPlan, deed: &mut Deed) {
        let mut dice = Dice { random: &mut self.step_random, plan, now: self.schedule.now };
        let (number, found) = (deed.number as i64, |key| self.oracle.keys.get(key, self.oracle.last()));
        // The value and the amount are unique, so that the oracle recognises the call in the log.
        let value = match dice.random.below(8) {
            0..3 => number.to_string().into(),
            3 => format!("0{number}").into(),
            _ => {
                value_of(deed.number, dice.random.below(self.plan.clients.value_bytes_max.min(100)) as usize)
            }
        };
        let add = |key, amount, expiry| Step { key, condition: None, action: Action::Add { amount, expiry } };
        // `deed.key` may be a counter of `repeats`, which steps must not change.
        let (key, other) = (&deed.other[..], &self.plan.clients.key(dice.random)[..]);
        let (what, steps) = match dice.random.below(16) {
            0..4 => (OperationKind::Steps, vec![add(HOT, number, Expiry::After(plan.ttl_ms))]),
            4..6 => (OperationKind::AddToSum, vec![add(SUM, number, Expiry::Never)]),
            6..9 => {
                let amount = dice.random.of(&[number, -number, HUGE + number, HUGE + number]);
                let condition = dice.condition(found(key)).filter(|_| dice.random.below(3) == 0);
                (OperationKind::Steps, vec![Step { condition, ..add(key, amount, dice.expiry()) }])
            }
            _ => {
                let mut steps = vec![dice.step(key, found(key), &value)];
                for _ in 0..dice.random.of(&[0, 0, 1, 2]) {
                    let key = dice.random.of(&[key, other, other, HOT]);
                    // Long values are left out, so that an entry stays within the bounds of the queues.
                    let step = dice.step(key, found(key).filter(|its| its.value.len() < 200), &value);
                    steps.push(if key == HOT { Step { action: Action::Check, ..step } } else { step });
                }
                (OperationKind::Steps, steps)
            }
        };
        let (key, steps) = (steps[0].key.to_vec(), encoded(&Write::Steps(steps)));
        (deed.what, deed.key, deed.value) = (what, key, steps);
    }
}

/// Draws the parts of steps.
struct Dice<'a> {
    random: &'a mut Random,
    plan: StepPlan,
    now: Moment,
}

impl Dice<'_> {
    fn step<'a>(&mut self, key: &'a [u8], found: Option<Record<'a>>, value: &'a [u8]) -> Step<'a> {
        let kind = self.random.of(&[ValueKind::STRING, ValueKind::STRING, ValueKind::HASH, ValueKind(200)]);
        let action = match self.random.below(10) {
            0 => Action::Check,
            1 => Action::Delete,
            2..4 => Action::Retime(self.expiry()),
            _ => Action::Put { value, kind, expiry: self.expiry() },
        };
        Step { key, condition: self.condition(found), action }
    }

    /// A condition, or none. It often fits what the key holds now, which may be due.
    fn condition<'a>(&mut self, found: Option<Record<'a>>) -> Option<Condition<'a>> {
        match self.random.below(8) {
            0 => Some(Condition::Absent),
            1 => Some(Condition::Present),
            2 => Some(Condition::Revision(found.map_or(1, |found| found.revision))),
            3 => Some(Condition::Value(found.map_or(b"", |found| found.value))),
            _ => None,
        }
    }

    fn expiry(&mut self) -> Expiry {
        let (now, ttl) = (WallClock::default().at(self.now), 1 + self.random.below(2 * self.plan.ttl_ms));
        match self.random.below(10) {
            0 => Expiry::Never,
            1..3 => Expiry::Keep,
            3 => Expiry::At(now + ttl),
            4 => Expiry::At(now + ttl - self.plan.ttl_ms),
            5 => Expiry::After(HOUR_MS as u64 / 2), // Only a clock that jumps reaches this.
            _ => Expiry::After(ttl),
        }
    }
}
