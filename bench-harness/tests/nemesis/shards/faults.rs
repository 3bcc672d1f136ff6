//! Runs the mover until its task is done, and meanwhile kills it and the leaders of its moves.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::mpsc::Receiver;
use std::thread;
use std::time::{Duration, Instant};

use quorate_client::shard::{MoveId, Report, ShardId};

use super::mover::{self, Mover, Pause, Task};
use super::scene::Scene;

/// How long a task may take, with all its faults, before the test fails.
const TASK_MAX: Duration = Duration::from_secs(600);

/// How often the mover may give up in one task. It does so only if shards do not answer for a long time.
const GIVEN_UP_MAX: usize = 3;

/// These faults come first, and each run must have them.
const REQUIRED: [(Victim, Phase); 5] = [
    (Victim::SourceLeader, Phase::Copying),
    (Victim::Mover, Phase::Copying),
    (Victim::Mover, Phase::Held),
    (Victim::Mover, Phase::Released),
    (Victim::TargetLeader, Phase::Held),
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Victim {
    Mover,
    SourceLeader,
    TargetLeader,
}

/// How far a move is, as the reports of its shards show it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Phase {
    /// No shard is the source of a move, and none sweeps.
    Idle,
    /// The target has no page yet.
    Begun,
    Copying,
    /// The target has as many keys as it needs. The next page begins the hold, which reports do not show.
    Copied,
    /// The target has stored that page. If the copy lacked fewer keys than the clients write, this is a page early.
    Held,
    /// From `Release` until `Finish`.
    Released,
    Sweeping,
}

#[derive(Debug)]
struct Fault {
    victims: &'static [Victim],
    /// The phase to wait for; none for any.
    phase: Option<Phase>,
    /// How long the mover runs on from there. Without a delay it is hit between two requests.
    delay: Option<Duration>,
    /// How long a killed mover stays dead after all keys have taken writes; none if it is started again at once.
    rest: Option<Duration>,
}

/// What has happened.
#[derive(Default)]
pub(super) struct Tally {
    kills: BTreeMap<(Victim, Phase), u64>,
    moved: usize,
    aborted: usize,
    given_up: usize,
    /// For each fault, the time until all keys had taken a write and all clients had answers.
    outages: Vec<Duration>,
}

impl Tally {
    /// A fault that each run must have, and that has not happened. The first one has to abort a move.
    pub(super) fn missing(&self) -> Option<&'static (Victim, Phase)> {
        let missing = REQUIRED.iter().find(|fault| !self.kills.contains_key(fault));
        missing.or(REQUIRED.first().filter(|_| self.aborted == 0))
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kills, moved, aborted, given_up, outages } = self;
        writeln!(f, "moves: {moved} done, {aborted} aborted; the mover gave up {given_up} times")?;
        for victim in [Victim::SourceLeader, Victim::TargetLeader, Victim::Mover] {
            let of_victim = kills.iter().filter(|((killed, _), _)| *killed == victim);
            let count_by_phase: BTreeMap<_, _> =
                of_victim.map(|((_, phase), count)| (phase, count)).collect();
            writeln!(
                f,
                "kills of {victim:?}: {} {count_by_phase:?}",
                count_by_phase.values().copied().sum::<u64>()
            )?;
        }
        let longest = outages.iter().max().copied().unwrap_or_default();
        write!(
            f,
            "all keys and clients went on after {} faults, at the latest after {longest:.1?}",
            outages.len()
        )
    }
}

pub(super) struct Nemesis {
    random: fastrand::Rng,
    until: Instant,
    pub(super) tally: Tally,
    /// The last move that was seen, and its target.
    moving: Option<(MoveId, ShardId)>,
    /// The last move that was seen as copied, and its pages then.
    copied: Option<(MoveId, u64)>,
}

impl Nemesis {
    pub(super) fn new(random: fastrand::Rng, until: Instant) -> Self {
        Self { random, until, tally: Tally::default(), moving: None, copied: None }
    }

    pub(super) fn wants_more(&self) -> bool {
        Instant::now() < self.until || self.tally.missing().is_some()
    }

    /// Starts the mover again and again, until it has done the task. The faults of a task are limited, so that it
    /// ends.
    pub(super) fn carry_out(&mut self, scene: &mut Scene, task: &Task) {
        let (began, mut given_up) = (Instant::now(), Vec::new());
        let mut faults = if matches!(task, Task::Add(_)) { 0..1 } else { 0..6 };
        loop {
            let (mut mover, steps) = Mover::start(&scene.entrance(), task);
            let mut steps = Some(steps);
            while !mover.has_ended() {
                assert!(began.elapsed() < TASK_MAX, "{task:?} does not end: {:#?}", scene.reports());
                if self.wants_more() && faults.next().is_some() {
                    let (fault, steps) = (self.choose(task), steps.take().unwrap_or_else(|| mover.steps()));
                    self.strike(scene, &mut mover, steps, &fault);
                } else {
                    steps = None;
                    scene.check_up();
                    thread::sleep(Duration::from_millis(5));
                }
            }
            drop(steps);
            let said = mover.said();
            let count = |word| said.iter().filter(|line| *line == word).count();
            self.tally.moved += count(mover::MOVED);
            self.tally.aborted += count(mover::ABORTED);
            if count(mover::DONE) > 0 {
                self.tally.given_up += given_up.len();
                return;
            }
            given_up.extend(said.into_iter().filter(|line| line.starts_with(mover::GAVE_UP)));
            assert!(given_up.len() <= GIVEN_UP_MAX, "{task:?} fails again and again: {given_up:#?}");
        }
    }

    fn choose(&mut self, task: &Task) -> Fault {
        use Victim::{Mover, SourceLeader, TargetLeader};
        let random = &mut self.random;
        let below =
            |random: &mut fastrand::Rng, millis| Some(Duration::from_millis(millis).mul_f64(random.f64()));
        if matches!(task, Task::Add(_)) {
            return Fault { victims: &[Mover], phase: None, delay: below(random, 100), rest: None };
        }
        if let Some((victim, phase)) = self.tally.missing() {
            let victims = std::slice::from_ref(victim);
            return Fault { victims, phase: Some(*phase), delay: None, rest: Some(Duration::ZERO) };
        }
        let victims: &[_] = match random.u8(..8) {
            0..3 => &[Mover],
            3 => &[SourceLeader],
            4 => &[TargetLeader],
            5 => &[Mover, SourceLeader],
            6 => &[Mover, TargetLeader],
            _ => &[SourceLeader, TargetLeader],
        };
        let (phase, delay) = match random.u8(..9) {
            0 => (None, below(random, 500)),
            1 => (Some(Phase::Copying), below(random, 200)),
            2 => (Some(Phase::Copied), below(random, 30)),
            3 => (Some(Phase::Held), None),
            4 => (Some(Phase::Held), below(random, 10)),
            5 => (Some(Phase::Released), None),
            6 => (Some(Phase::Released), below(random, 10)),
            7 => (Some(Phase::Begun), below(random, 10)),
            _ => (Some(Phase::Sweeping), None),
        };
        Fault { victims, phase, delay, rest: below(random, 1500).filter(|_| random.bool()) }
    }

    /// Injects a fault and heals it, unless the mover ends before.
    fn strike(&mut self, scene: &mut Scene, mover: &mut Mover, steps: Receiver<Pause>, fault: &Fault) {
        let Some((mut phase, pause)) = self.aim(scene, mover, &steps, fault.phase) else { return };
        let pause = fault.delay.is_none().then_some(pause);
        drop(steps);
        thread::sleep(fault.delay.unwrap_or_default());
        let kills_mover = fault.victims.contains(&Victim::Mover);
        if kills_mover && !mover.kill() {
            return;
        }
        if fault.delay.is_some() {
            phase = self.look(scene).unwrap_or(phase);
        }
        let mut killed = Vec::new();
        for victim in fault.victims {
            let shard = match (victim, self.moving) {
                (Victim::Mover, _) => None,
                (_, None) => continue,
                (Victim::SourceLeader, Some((id, _))) => Some(id.from),
                (Victim::TargetLeader, Some((_, to))) => Some(to),
            };
            match shard {
                Some(shard) if !scene.shards().contains(&shard) => continue,
                Some(shard) => killed.push((shard, scene.kill_leader(shard))),
                None => {}
            }
            *self.tally.kills.entry((*victim, phase)).or_default() += 1;
        }
        drop(pause);
        if !killed.is_empty() || fault.rest.is_some() {
            self.tally.outages.push(scene.wait_for_progress(&format!("after {fault:?} in {phase:?}")));
        }
        killed.into_iter().for_each(|(shard, node)| scene.restart(shard, node));
        thread::sleep(fault.rest.filter(|_| kills_mover).unwrap_or_default());
    }

    /// Lets the mover make one step after the other until the phase has come. None if it does not come.
    fn aim(
        &mut self,
        scene: &mut Scene,
        mover: &mut Mover,
        steps: &Receiver<Pause>,
        wanted: Option<Phase>,
    ) -> Option<(Phase, Pause)> {
        let began = Instant::now();
        while !mover.has_ended() && began.elapsed() < TASK_MAX {
            scene.check_up();
            let Ok(pause) = steps.recv_timeout(Duration::from_millis(5)) else { continue };
            if let Some(phase) = self.look(scene).filter(|phase| wanted.is_none_or(|wanted| wanted == *phase))
            {
                return Some((phase, pause));
            }
        }
        None
    }

    /// The present phase; none if a shard does not answer.
    fn look(&mut self, scene: &Scene) -> Option<Phase> {
        let reports = scene.reports().ok()?;
        let outgoing =
            |report: &Report| report.moving().filter(|moving| moving.id.from == report.shard).cloned();
        let Some(moving) = reports.values().find_map(outgoing) else {
            let is_sweeping =
                reports.values().flat_map(|report| &report.state).any(|state| state.is_sweeping);
            return Some(if is_sweeping { Phase::Sweeping } else { Phase::Idle });
        };
        self.moving = Some((moving.id, moving.to));
        if moving.ticket.is_some() {
            return Some(Phase::Released);
        }
        let target = reports.get(&moving.to)?;
        let pages =
            target.moving().filter(|incoming| incoming.id == moving.id).map_or(0, |incoming| incoming.pages);
        if pages == 0 {
            return Some(Phase::Begun);
        }
        if target.keys < scene.untouched_in(&target.state.as_ref()?.owned.with(&moving.slots)) {
            return Some(Phase::Copying);
        }
        self.copied.take_if(|(id, _)| *id != moving.id);
        let (_, copied) = *self.copied.get_or_insert((moving.id, pages));
        Some(if pages > copied { Phase::Held } else { Phase::Copied })
    }
}
