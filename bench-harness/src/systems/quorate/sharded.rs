//! The shards that the harness starts for a case: a cluster of processes for each, joined as an operator does.
//!
//! The nodes are numbered through all shards. Lag is not measured, as each shard has a leader of its own.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Instant;

use anyhow::{Context, ensure};
use quorate_client::load::{Control, Record};
use quorate_client::{NodeStatus, Shards};
use quorate_protocol::shard::{SLOTS, Slots};
use smol::Task;

use super::Started;
use super::verify::verify_shard;
use crate::model::plan::{Case, Load};
use crate::model::report::{Environment, Rebalance, Run, Shard, Verified};
use crate::model::units::rounded;
use crate::systems::access::Access;
use crate::systems::directories::DataDirs;
use crate::systems::generator::Generator;
use crate::systems::{Pending, RunningSystem};

pub(in crate::systems) struct Sharded {
    case: Case,
    /// The shard that a fault adds runs from the beginning, so that its start does not count as a pause.
    started: Vec<Started>,
    shards: Shards,
    rebalancing: Option<Task<anyhow::Result<[Moment; 2]>>>,
    /// The beginning and the end of the rebalance.
    rebalanced: Option<[Moment; 2]>,
    found: Vec<Shard>,
}

/// A time in the run, with the number of calls that were acknowledged by then.
#[derive(Clone, Copy)]
struct Moment {
    t_s: f64,
    acknowledged: u64,
}

impl Sharded {
    pub(in crate::systems) async fn start(
        case: &Case,
        data_dirs: &DataDirs,
        seed: u64,
        access: &Access,
    ) -> anyhow::Result<Self> {
        let mut started = Vec::new();
        for shard in 1..=case.started_shards() {
            let data_dirs = data_dirs.part(&format!("shard-{shard}"), number(case, shard, 1), case.replicas);
            let outcome = Started::start(case, shard, &data_dirs, seed, access).await;
            started.push(outcome.with_context(|| format!("shard {shard}"))?);
        }
        // Moves are forced, so that a shard gets its slots even if the load makes it slow.
        let shards = started[0].nodes.served.client_of_all()?.shards().force(true);
        let further = &started[1..case.shards.unwrap_or(1).into()];
        if !further.is_empty() {
            add_and_rebalance(&shards, further.iter().map(addresses).collect()).await?;
        }
        Ok(Self {
            case: case.clone(),
            started,
            shards,
            rebalancing: None,
            rebalanced: None,
            found: Vec::new(),
        })
    }

    /// Checks every replica of every shard, and that each slot has one owner.
    async fn verify_all(&mut self, record: &Record) -> anyhow::Result<Verified> {
        if let Some(rebalancing) = self.rebalancing.take() {
            self.rebalanced = Some(rebalancing.await?);
        }
        let (mut all, mut slots) = (Verified::default(), Slots::default());
        let reports = self.shards.reports().await?;
        for ((shard, started), (_, report)) in (1..).zip(&mut self.started).zip(reports) {
            let report = report.with_context(|| format!("shard {shard} does not say which slots it has"))?;
            let owned = report.state.map_or_else(Slots::all, |state| state.owned);
            started.catch_up().await?;
            let statuses = started.nodes.statuses().await;
            let leader = statuses.get(&started.nodes.leader).context("a leader does not answer")?.view();
            let (members, reserved) =
                (started.nodes.members.clone(), leader.keys.saturating_sub(report.keys));
            let (bytes_max, check) = (self.case.load.value_bytes.max, &mut || started.check_running());
            let verified = verify_shard(&members, record, &owned, reserved, bytes_max, check).await;
            let of_shard = verified.with_context(|| format!("shard {shard}"))?;
            let number = |node| number(&self.case, shard, node);
            (all.keys, all.lost) = (all.keys + of_shard.keys, all.lost + of_shard.lost);
            all.differing.extend(of_shard.differing.into_iter().map(number));
            all.first = all.first.or(of_shard.first.map(|first| format!("shard {shard}, {first}")));
            let (nodes, keys) = (members.ids().map(number).collect(), report.keys);
            self.found.push(Shard {
                shard,
                nodes,
                slots: owned.len(),
                keys,
                store_memory_bytes: leader.memory_bytes,
            });
            slots = slots.with(&owned);
        }
        let owned: usize = self.found.iter().map(|shard| shard.slots).sum();
        ensure!(
            slots == Slots::all() && owned == usize::from(SLOTS),
            "not every slot has exactly one shard: please report this bug"
        );
        Ok(all)
    }
}

/// The number that a node of a shard has in the run.
fn number(case: &Case, shard: u8, node: u8) -> u8 {
    (shard - 1) * case.replicas + node
}

fn addresses(shard: &Started) -> Vec<String> {
    shard.nodes.served.addresses_from(shard.nodes.leader)
}

/// Adds shards, each given by its addresses, and evens out the slots.
async fn add_and_rebalance(shards: &Shards, new: Vec<Vec<String>>) -> anyhow::Result<()> {
    for addresses in new {
        shards.add(addresses).await.context("a shard cannot be added")?;
    }
    shards.rebalance().await.context("the slots cannot be rebalanced")
}

/// What a rebalance did to the load of a run.
fn rebalance_effect([begin, end]: [Moment; 2], run: &Run) -> Rebalance {
    let acknowledged = run.writes.acknowledged + run.reads.as_ref().map_or(0, |reads| reads.acknowledged);
    let (start, last) = (Moment { t_s: 0.0, acknowledged: 0 }, Moment { t_s: run.duration_s, acknowledged });
    let rate = |from: Moment, to: Moment| {
        to.acknowledged.saturating_sub(from.acknowledged) as f64 / (to.t_s - from.t_s)
    };
    let had_load = end.t_s < run.duration_s;
    let share =
        |rate_then| (had_load && begin.acknowledged > 0).then(|| rounded(rate_then / rate(start, begin)));
    let longest = |from, to| run.seconds.iter().take(to).skip(from).map(|second| second.max_us).max();
    Rebalance {
        duration_s: rounded(end.t_s - begin.t_s),
        pause_max_us: longest(begin.t_s as usize, end.t_s as usize + 1).filter(|_| had_load),
        pause_max_before_us: longest(0, begin.t_s as usize),
        rate_share: share(rate(begin, end)),
        rate_after_share: share(rate(end, last)),
    }
}

impl RunningSystem for Sharded {
    fn generator(&self, load: &Load) -> anyhow::Result<Generator> {
        self.started[0].generator(load)
    }

    fn processes(&self) -> Vec<(u8, u32)> {
        let of_shard = |(shard, started): (u8, &Started)| {
            started.processes().into_iter().map(move |(node, id)| (number(&self.case, shard, node), id))
        };
        (1..).zip(&self.started).flat_map(of_shard).collect()
    }

    fn check_running(&mut self) -> anyhow::Result<()> {
        let mut started = (1..).zip(&mut self.started);
        started.try_for_each(|(shard, started)| {
            started.check_running().with_context(|| format!("shard {shard}"))
        })
    }

    fn statuses(&self) -> Pin<Box<dyn Future<Output = BTreeMap<u8, NodeStatus>> + '_>> {
        Box::pin(async {
            let mut all = BTreeMap::new();
            for (shard, started) in (1..).zip(&self.started) {
                all.extend(
                    started
                        .statuses()
                        .await
                        .into_iter()
                        .map(|(node, status)| (number(&self.case, shard, node), status)),
                );
            }
            all
        })
    }

    fn catch_up(&mut self) -> Pending<'_, ()> {
        Box::pin(async {
            for started in &mut self.started {
                started.catch_up().await?;
            }
            Ok(())
        })
    }

    fn limit(&self, case: Option<&Case>) -> anyhow::Result<()> {
        self.started.iter().try_for_each(|started| started.limit(case))
    }

    fn add_shard(&mut self, load: Control, since: Instant) -> anyhow::Result<()> {
        let (shards, new) = (self.shards.clone(), self.started.last().map(addresses));
        let now = move || Moment { t_s: since.elapsed().as_secs_f64(), acknowledged: load.acknowledged() };
        self.rebalancing = Some(smol::spawn(async move {
            let begin = now();
            add_and_rebalance(&shards, new.into_iter().collect()).await.map(|()| [begin, now()])
        }));
        Ok(())
    }

    fn settle<'a>(&'a mut self, case: &'a Case) -> Pending<'a, ()> {
        Box::pin(async {
            for started in &mut self.started {
                started.settle(case).await?;
            }
            Ok(())
        })
    }

    fn verify<'a>(&'a mut self, record: &'a Record) -> Pending<'a, Option<Verified>> {
        Box::pin(async { self.verify_all(record).await.map(Some) })
    }

    fn describe(&self, run: &mut Run, environment: &Environment) {
        self.started[0].describe(run, environment);
        let leaders =
            (1..).zip(&self.started).map(|(shard, started)| number(&self.case, shard, started.nodes.leader));
        let leaders: Vec<_> = leaders.collect();
        run.nodes.iter_mut().for_each(|node| node.leader = leaders.contains(&node.node));
        run.shards.clone_from(&self.found);
        run.rebalance = self.rebalanced.map(|moments| rebalance_effect(moments, run));
    }

    fn end(self: Box<Self>) -> Pending<'static, ()> {
        let Self { started, .. } = *self;
        Box::pin(async { started.into_iter().try_for_each(|started| started.cluster.shut_down()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::{Second, sample};

    fn run() -> Run {
        let mut run = sample::run(2);
        run.duration_s = 5.0;
        run.writes.acknowledged = 4_100;
        run.reads = None;
        run.seconds = [3, 7, 40, 20, 90].map(|max_us| Second { max_us, ..Second::default() }).into();
        run
    }

    #[test]
    fn a_rebalance_is_judged_by_its_own_seconds_and_by_the_rate_before() {
        let moments = [Moment { t_s: 2.0, acknowledged: 2_000 }, Moment { t_s: 3.5, acknowledged: 2_750 }];
        let expected = Rebalance {
            duration_s: 1.5,
            pause_max_us: Some(40),
            pause_max_before_us: Some(7),
            rate_share: Some(0.5),
            rate_after_share: Some(0.9),
        };
        assert_eq!(rebalance_effect(moments, &run()), expected);
    }

    #[test]
    fn a_rebalance_that_outlasts_the_load_has_no_pause_and_no_rate() {
        let moments = [Moment { t_s: 2.0, acknowledged: 2_000 }, Moment { t_s: 8.0, acknowledged: 4_100 }];
        let Rebalance { duration_s, pause_max_us, rate_share, rate_after_share, .. } =
            rebalance_effect(moments, &run());
        assert_eq!((duration_s, pause_max_us, rate_share, rate_after_share), (6.0, None, None, None));
    }
}
