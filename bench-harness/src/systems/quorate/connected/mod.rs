//! A cluster that is running already, and may be in use.
//!
//! Before the load, the harness finds all members, and checks that they have room for it. It stops when the
//! cluster reaches a limit, or when somebody else changes n. Its keys have a prefix of their own and a TTL, and
//! are removed at the end. It changes n only under a claim that is stored in the cluster.

mod claim;
mod discovery;
mod room;
mod target;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use quorate_client::load::{KeyPrefix, Record};
use quorate_protocol::shard::Slots;

pub use claim::{ORIGINAL, left_behind};
pub use discovery::{ClusterInfo, shards};

use super::keys::{Keys, TTL_MIN};
use super::members::wait_applied;
use super::nodes::Nodes;
use super::verify::{Reading, as_recorded, at_one_index, check_all};
use crate::model::failure::Failure;
use crate::model::plan::{Case, Load};
use crate::model::report::{Copies, Environment, Run, Verified};
use crate::model::units::named_nodes;
use crate::systems::access::Access;
use crate::systems::generator::Generator;
use crate::systems::{Pending, RunningSystem};
use claim::Claim;
use target::{Guest, Receipts, Shared};

/// How often the leader is asked whether the load can go on, and how long it may take to answer.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
const WATCH_TIME_MAX: Duration = Duration::from_secs(1);

/// How long a call of the harness itself may take, and how long the check after the load waits for followers.
const PATIENCE: Duration = Duration::from_secs(5);

/// While all keys are written, a write is taken to be up to this many times as slow as a single one.
const FILL_SLOWDOWN: f64 = 4.0;

pub(in crate::systems) struct Connected {
    nodes: Nodes,
    /// The cluster as the harness found it.
    found: ClusterInfo,
    access: Access,
    /// Present while the harness may change n.
    claim: Option<Claim>,
    shared: Arc<Shared>,
    /// Whether the followers still have to get the keys that were written before the load.
    is_filling: bool,
    watched: Instant,
}

impl Connected {
    pub(in crate::systems) async fn connect(
        servers: &[String],
        case: &Case,
        load_time: Duration,
        access: &Access,
    ) -> Result<Self, Failure> {
        let found = ClusterInfo::ask(servers, access).await?;
        Self::prepare_for_load(found, case, load_time, access)
            .await
            .map_err(|error| Failure::WrongUse(format!("{error:#}")))
    }

    async fn prepare_for_load(
        found: ClusterInfo,
        case: &Case,
        load_time: Duration,
        access: &Access,
    ) -> anyhow::Result<Self> {
        room::check(&found, case).await?;
        let keys = Keys { prefix: prefix(found.slots.as_ref())?, expiry: Some(Instant::now()) };
        let mut nodes = Nodes::new(found.members.clone(), found.leader, found.quorums.quorum(), keys)?;
        nodes.keys.expiry = Some(expiry(&nodes, case, load_time).await?);
        let receipts = case.receipts.then(|| Receipts::new(&found));
        let claim = if access.may_change_quorum { Some(Claim::take(&mut nodes).await?) } else { None };
        Ok(Self {
            shared: Arc::new(Shared { keys: nodes.keys, receipts, limit: Default::default() }),
            nodes,
            found,
            access: access.clone(),
            claim,
            is_filling: case.is_filled(),
            watched: Instant::now(),
        })
    }

    /// Fails if the load must not go on at this `quorum`. The cluster's other clients then get their n back at once.
    async fn check(&mut self, quorum: Option<u8>) -> anyhow::Result<()> {
        let Err(error) = self.check_load_may_continue(quorum).await else { return Ok(()) };
        if self.claim.is_none() {
            return Err(error);
        }
        match self.restore().await {
            Ok(()) => bail!("{error:#}; n is {} again", self.found.quorums.quorum()),
            Err(also) => bail!("{error:#}; {also:#}"),
        }
    }

    async fn check_load_may_continue(&mut self, quorum: Option<u8>) -> anyhow::Result<()> {
        if let Some(limit) = self.shared.limit.get() {
            bail!("the harness has stopped, as the cluster is at a limit: {limit}");
        }
        ensure!(self.claim.as_ref().is_none_or(Claim::is_held), "the harness has lost its lock on n");
        let status = self.nodes.leader_status(WATCH_TIME_MAX).await;
        self.watched = Instant::now();
        let Some(status) = status.as_ref().map(|status| status.view()) else { return Ok(()) };
        let now = status.quorums.quorum();
        ensure!(
            self.nodes.quorum == Some(now),
            "the harness has stopped, as somebody else has set n to {now}"
        );
        let away = status
            .followers
            .iter()
            .filter(|follower| follower.voting && !follower.reachable)
            .map(|follower| follower.node.get());
        let away: Vec<_> = away.collect();
        match quorum.filter(|quorum| *quorum > self.found.quorums.quorum()) {
            Some(raised) if usize::from(raised) + away.len() > status.quorums.replicas().into() => bail!(
                "the leader does not reach {}, so n = {raised} would stop all writes",
                named_nodes(&away)
            ),
            _ => Ok(()),
        }
    }

    async fn restore(&mut self) -> anyhow::Result<()> {
        let Some(claim) = &self.claim else { return Ok(()) };
        let restored = claim.restore(&mut self.nodes).await;
        // The claim stays until here, so that `end` tries again if this future is dropped.
        self.claim.take().expect("it was there above").release().await;
        restored
    }

    /// Checks the members that have all writes by now, or soon.
    async fn verify_reachable(&self, record: &Record) -> anyhow::Result<Option<Verified>> {
        let verified = at_one_index(async || self.read_reachable(record).await).await;
        // Keys that have expired are not lost.
        let is_in_time = self.nodes.keys.expiry.is_none_or(|expiry| Instant::now() + PATIENCE < expiry);
        Ok(Some(verified?).filter(|verified| is_in_time || verified.is_clean()))
    }

    async fn read_reachable(&self, record: &Record) -> anyhow::Result<Reading> {
        let answering = self.nodes.statuses().await;
        let silent: Vec<_> = self.nodes.members.ids().filter(|node| !answering.contains_key(node)).collect();
        let (leader, commit) =
            self.nodes.members.clone().without(&silent).committed(PATIENCE, &mut || Ok(())).await?;
        let mut unchecked = self.found.absent.clone();
        for (node, client) in &self.nodes.clients {
            let began = Instant::now();
            let in_time = &mut || {
                if began.elapsed() < PATIENCE { Ok(()) } else { Err(anyhow!("it is too far behind")) }
            };
            if silent.contains(node) || wait_applied(client, commit, PATIENCE, in_time).await.is_err() {
                ensure!(*node != leader, "the leader does not answer, so nothing can be verified");
                unchecked.push(*node);
            }
        }
        unchecked.sort_unstable();
        let mut reading = check_all(
            &self.nodes.members.clone().without(&unchecked),
            leader,
            record,
            &as_recorded(record),
            false,
        )
        .await?;
        reading.verified.unchecked = unchecked;
        Ok(reading)
    }
}

/// A random prefix. In a shard that has these `slots`, it has a tag that keeps all keys there.
fn prefix(slots: Option<&Slots>) -> anyhow::Result<KeyPrefix> {
    ensure!(slots.is_none_or(|slots| !slots.is_empty()), "this shard has no slots, so it takes no writes");
    let draw = || match slots {
        None => format!("bench-{:012x}-", fastrand::u64(..1 << 48)),
        Some(_) => format!("bench-{{{:010x}}}-", fastrand::u64(..1 << 40)),
    };
    let prefix = std::iter::repeat_with(draw)
        .find(|prefix| slots.is_none_or(|slots| slots.has_key(prefix.as_bytes())));
    Ok(KeyPrefix::new(&prefix.expect("the draws do not end"))?)
}

/// Makes a first write, and returns when the keys may expire.
async fn expiry(nodes: &Nodes, case: &Case, load_time: Duration) -> anyhow::Result<Instant> {
    let (client, began) = (nodes.client.with_deadline(PATIENCE), Instant::now());
    let (key, value) = (nodes.keys.of_probe("first"), vec![0; case.load.value_bytes.max as usize]);
    nodes
        .keys
        .set(&client, &key, value)
        .await
        .context("the harness cannot write its keys, which begin with bench-")?;
    let rounds = if case.is_filled() { case.load.keys.div_ceil(case.fill_in_flight()) } else { 0 };
    let fill = began.elapsed().mul_f64(rounds as f64 * FILL_SLOWDOWN);
    client.delete(&key).await?;
    client.get(&key).await.context("the harness cannot read its keys, which begin with bench-")?;
    Ok(Instant::now() + fill + load_time + TTL_MIN)
}

impl RunningSystem for Connected {
    fn generator(&self, load: &Load) -> anyhow::Result<Generator> {
        Generator::start(Guest(self.nodes.target(load), self.shared.clone()), self.nodes.keys.prefix)
    }

    fn nodes(&self) -> Option<&Nodes> {
        Some(&self.nodes)
    }

    fn processes(&self) -> Vec<(u8, u32)> {
        Vec::new()
    }

    fn check_running(&mut self) -> anyhow::Result<()> {
        Ok(())
    }

    fn watch(&mut self) -> Pending<'_, ()> {
        let is_due = self.watched.elapsed() >= WATCH_INTERVAL || self.shared.limit.get().is_some();
        Box::pin(async move { if is_due { self.check(self.nodes.quorum).await } else { Ok(()) } })
    }

    fn take_receipts(&self) -> Option<Vec<Copies>> {
        self.shared.receipts.as_ref().map(Receipts::take)
    }

    /// A follower that is behind for other reasons is measured as it is, unless a higher n would wait for it.
    fn catch_up(&mut self) -> Pending<'_, ()> {
        let waits = std::mem::take(&mut self.is_filling) || self.claim.is_some();
        Box::pin(async move { if waits { self.nodes.catch_up(|| Ok(())).await } else { Ok(()) } })
    }

    fn settle<'a>(&'a mut self, case: &'a Case) -> Pending<'a, ()> {
        Box::pin(async {
            if self.claim.is_some() {
                self.check(Some(case.quorum)).await?;
                self.nodes.set_quorum(case.quorum).await?;
            }
            Ok(())
        })
    }

    fn verify<'a>(&'a mut self, record: &'a Record) -> Pending<'a, Option<Verified>> {
        Box::pin(async {
            self.restore().await?;
            self.verify_reachable(record).await
        })
    }

    fn describe(&self, run: &mut Run, _: &Environment) {
        self.found.describe(&mut run.case, &self.access);
        // The nodes may run on other machines. If they run on this one, their work would count as that of
        // other programs.
        (run.machine, run.others_share) = (None, None);
    }

    fn end(mut self: Box<Self>) -> Pending<'static, ()> {
        Box::pin(async move {
            let restored = self.restore().await;
            let prefix = self.nodes.keys.prefix;
            let removed = self.nodes.client.with_deadline(PATIENCE).delete_prefix(prefix.as_bytes()).await;
            restored?;
            removed.map(drop).with_context(|| {
                format!("keys that begin with {prefix:?} remain in the cluster until they expire")
            })
        })
    }
}
