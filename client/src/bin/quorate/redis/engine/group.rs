//! One group: a read, a run on an overlay, and a write that holds only if nothing that was read has changed.

use std::time::{Duration, Instant};

use futures_lite::future::yield_now;
use quorate_client::internal::{self, Step};
use quorate_client::{Client, Error, ErrorKind, Reason, Receipt, WriteResult, Written};
use quorate_protocol::shard::slot_of;

use super::tickets::Ticket;
use super::unit::{OverLimit, Runner};
use super::{Destination, Job, Layout, UNITS_MAX, Unit, User, direct, snapshot};
use crate::redis::commands::Keys;
use crate::redis::errors::{REPLY_TOO_LARGE, TOO_MANY_READS, WRITE_TOO_LARGE};
use crate::redis::overlay::{Missed, Overlay, Snapshot, Wanted};
use crate::redis::resp::{Bytes, Reply};

/// After this time no further unit joins a run, so that other connections get their turn.
const RUN_TIME_MAX: Duration = Duration::from_millis(20);

/// After this many reads of a group, `TIME` is frozen. A script that builds a key from it would otherwise never finish.
const FRESH_TIMES_MAX: usize = 2;

/// A script that still misses keys after this many reads, when its time is nearly over, is at fault, and not the cluster.
const PATIENT_READS: usize = 8;

/// The answers to the first units of a group.
#[derive(Default)]
pub(super) struct Answers {
    pub(super) replies: Vec<Reply>,
    pub(super) written: Vec<(Bytes, Receipt)>,
}

/// Why a group has no answers. Only after [`Failed`](Self::Failed) may it have written.
pub(super) enum GroupError {
    /// This key has changed since it was read.
    Conflict(Bytes),
    /// The keys may be at other destinations than the layout says.
    Misplaced,
    /// The unit at this index has exceeded a limit. It gets this reply if it is the first of its group.
    OverLimit(usize, Reply),
    Failed(Error),
}

impl GroupError {
    /// Whether the first of this many units is too large for one read or write.
    fn is_first_unit_too_large(&self, units: usize) -> bool {
        match self {
            Self::OverLimit(0, reply) => *reply == WRITE_TOO_LARGE,
            Self::Failed(error) => units == 1 && error.reason() == Reason::TooLarge,
            _ => false,
        }
    }
}

impl From<Error> for GroupError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

pub(super) struct Group<'a> {
    user: &'a User,
    layout: Layout,
    destination: Destination,
    deadline: Instant,
    ticket: Option<Ticket<'a>>,
}

pub(super) async fn run_alone(user: &User, job: &mut Job) {
    while !job.is_over(user) {
        Box::pin(run(user, std::slice::from_mut(job), None)).await;
    }
}

/// Runs as many units of these jobs as fit into one group, in order. After a conflict, returns the key that has changed.
pub(super) async fn run<'a>(user: &'a User, jobs: &mut [Job], ticket: Option<Ticket<'a>>) -> Option<Bytes> {
    let counts = &user.common.counts;
    let layout = user.layout();
    let now = Instant::now();
    jobs.iter_mut().filter(|job| job.deadline <= now).for_each(|job| job.fail(counts, 1, &Error::Deadline));
    let mut jobs: Vec<_> = jobs
        .iter_mut()
        .filter(|job| job.replies.is_empty() && !job.is_too_large && job.layout == layout)
        .collect();
    let destination = jobs.first()?.destination;
    jobs.retain(|job| job.destination == destination);
    let mut group =
        Group { user, layout, destination, deadline: jobs.iter().map(|job| job.deadline).min()?, ticket };
    let units: Vec<_> = jobs.iter().flat_map(|job| &job.units).take(UNITS_MAX).collect();
    let (mut count, mut redirects) = (units.len(), 0);
    let ended = loop {
        match group.attempt(&units[..count]).await {
            Ok(answers) => break Ok(answers),
            Err(GroupError::Conflict(key)) => {
                counts.conflicts.update(|count| count + 1);
                jobs.iter_mut().for_each(|job| job.conflicts += 1);
                return Some(key);
            }
            Err(GroupError::Misplaced) => return None,
            Err(error)
                if user.common.splits_across_slots
                    && error.is_first_unit_too_large(count)
                    && units[0].has_parts(group.layout.is_sharded) =>
            {
                jobs[0].is_too_large = true;
                return None;
            }
            Err(GroupError::OverLimit(0, reply)) => {
                break Ok(Answers { replies: vec![reply], ..Answers::default() });
            }
            Err(GroupError::OverLimit(at, _)) => count = at,
            Err(GroupError::Failed(error)) if error.is_moved() => {
                match Box::pin(group.find_owners(&units, redirects)).await {
                    Ok(()) => redirects += 1,
                    Err(error) => break Err(error),
                }
            }
            // The group is too large, or a unit lacks a permission or memory. The others must not fail with it.
            Err(GroupError::Failed(error)) if error.kind() == ErrorKind::Refused && count > 1 => count /= 2,
            Err(GroupError::Failed(error)) => break Err(error),
        }
        yield_now().await;
    };
    match ended {
        Ok(Answers { replies, written }) => {
            counts.commits.update(|count| count + written.len() as u64);
            let mut replies = replies.into_iter();
            for job in jobs {
                job.answer(&mut replies);
                job.written.extend(written.iter().filter(|_| !job.replies.is_empty()).cloned());
            }
        }
        Err(error) => {
            for job in jobs {
                let own = job.units.len().min(count);
                job.fail(counts, own, &error);
                count -= own;
            }
        }
    }
    None
}

fn add_wanted_keys(wanted: &mut Wanted, more: impl IntoIterator<Item = (Bytes, bool)>) {
    more.into_iter().for_each(|(key, needs_value)| *wanted.entry(key).or_default() |= needs_value);
}

impl<'a> Group<'a> {
    async fn attempt(&mut self, mut units: &[&Unit]) -> Result<Answers, GroupError> {
        self.check_layout()?;
        if let [unit] = units
            && let Some(write) = direct::of(unit)
        {
            return write.run(self).await;
        }
        let (mut needed, mut guessed) = (Wanted::with_capacity(units.len()), Wanted::new());
        add_wanted_keys(&mut needed, units.iter().flat_map(|unit| unit.keys_to_read()));
        add_wanted_keys(
            &mut guessed,
            units.iter().flat_map(|unit| unit.keys_of_scripts()).map(|key| (key.clone(), true)),
        );
        let mut snapshot = Snapshot::default();
        let mut needs_read = !needed.is_empty();
        let mut reads = 0;
        loop {
            if needs_read {
                let time_shown = snapshot.time_shown.or(snapshot.now).filter(|_| reads >= FRESH_TIMES_MAX);
                snapshot = Snapshot { time_shown, ..self.read(units, &needed, &mut guessed).await? };
                reads += 1;
                // The client may have asked several shards, and so not at one moment.
                self.check_layout()?;
            }
            let mut runner = self.runner(&snapshot);
            let (replies, limit, sound) = run_units(&mut runner, units);
            units = &units[..replies.len() + usize::from(limit.is_some())];
            match (runner.overlay.missed.take(), limit) {
                (None, None) => return self.commit(&runner, units, replies).await,
                (None, Some(OverLimit(reply))) => return Err(GroupError::OverLimit(replies.len(), reply)),
                _ if reads >= PATIENT_READS
                    && Instant::now() + self.user.client.deadline() / 4 > self.deadline =>
                {
                    return Err(GroupError::OverLimit(sound, TOO_MANY_READS));
                }
                _ if Instant::now() > self.deadline => return Err(Error::Deadline.into()),
                (Some(Missed::Time), _) => {}
                (Some(Missed::Keys { first, guesses }), _) => {
                    add_wanted_keys(&mut needed, [first]);
                    add_wanted_keys(&mut guessed, guesses);
                }
            }
            needs_read = true;
        }
    }

    /// Reads the needed and the guessed keys. Guesses only save reads, so they are dropped if the cluster refuses them.
    async fn read(
        &self,
        units: &[&Unit],
        needed: &Wanted,
        guessed: &mut Wanted,
    ) -> Result<Snapshot, GroupError> {
        if !guessed.is_empty() {
            add_wanted_keys(guessed, needed.iter().map(|(key, needs_value)| (key.clone(), *needs_value)));
            match snapshot::read(self.user, &self.client(), guessed, false).await {
                Ok(Some(snapshot)) => return Ok(snapshot),
                Err(error) if error.kind() != ErrorKind::Refused || units.len() > 1 => {
                    return Err(error.into());
                }
                _ => guessed.clear(),
            }
        }
        // `MGET` and `EXISTS` need not be atomic if they cannot be.
        let may_split = matches!(units, [Unit::Command(command)] if command.spec.keys == Keys::All && !command.may_write());
        snapshot::read(self.user, &self.client(), needed, may_split)
            .await?
            .ok_or(GroupError::OverLimit(0, REPLY_TOO_LARGE))
    }

    fn runner<'s>(&self, snapshot: &'s Snapshot) -> Runner<'s>
    where
        'a: 's,
    {
        let user = self.user;
        Runner {
            overlay: Overlay::new(snapshot),
            scripts: user.scripts.as_deref(),
            counts: &user.common.counts,
            room: user.common.counts.room(),
            began: Instant::now(),
            is_sharded: self.layout.is_sharded,
            anchor: None,
            has_left_slot: false,
        }
    }

    async fn commit(
        &mut self,
        runner: &Runner<'_>,
        units: &[&Unit],
        replies: Vec<Reply>,
    ) -> Result<Answers, GroupError> {
        let overlay = &runner.overlay;
        let (Some(steps), Some(key)) = (overlay.steps(), overlay.key_written()) else {
            return Ok(Answers { replies, ..Answers::default() });
        };
        let splits = self.user.common.splits_across_slots;
        let suits_shards = self.layout.is_sharded
            || !runner.has_left_slot && units.iter().all(|unit| unit.suits_shards(splits));
        // Dropping the ticket deletes it right after the write, so that both can share a sync.
        self.ticket = None;
        let written = match (self.write(steps, suits_shards).await, units) {
            // Keys that regions share may take no condition.
            (Err(GroupError::Failed(error)), [unit])
                if error.reason() == Reason::Other && unit.only_sets_and_deletes() =>
            {
                let steps =
                    overlay.steps().into_iter().flatten().map(|step| Step { condition: None, ..step });
                self.write(steps.collect(), suits_shards).await?
            }
            (written, _) => written?,
        };
        match written.result {
            Some(WriteResult::ConditionFailed { mutation: step, .. }) => {
                Err(GroupError::Conflict(overlay.key_of_step(step as usize).unwrap_or(key).clone()))
            }
            _ => Ok(Answers { replies, written: vec![(key.clone(), written.receipt)] }),
        }
    }

    /// A write that does not suit shards goes as an ordinary batch. The cluster refuses that if it has shards after all.
    pub(super) async fn write(
        &self,
        steps: Vec<Step<'_>>,
        suits_shards: bool,
    ) -> Result<Written, GroupError> {
        let (user, client) = (self.user, self.client());
        let shard = self
            .destination
            .shard()
            .filter(|_| suits_shards && steps.len() > 1 && !self.layout.has_old_nodes);
        let written = match shard {
            Some(shard) => internal::write_in_shard(&client, steps, shard).await,
            None => internal::write_steps(&client, steps).await,
        };
        match written.as_ref().map_err(Error::reason) {
            Err(Reason::AcrossSlots) if !self.layout.is_sharded => user.met_shards.set(Some(Instant::now())),
            Err(Reason::Unsupported) if shard.is_some() => user.met_old_nodes.set(Some(Instant::now())),
            _ => return Ok(written?),
        }
        Err(GroupError::Misplaced)
    }

    fn check_layout(&self) -> Result<(), GroupError> {
        if self.layout == self.user.layout() { Ok(()) } else { Err(GroupError::Misplaced) }
    }

    /// Brings the map up to date after the shard has refused a write, as it lacks one of the slots.
    async fn find_owners(&self, units: &[&Unit], redirects: u32) -> Result<(), Error> {
        let router = internal::router(&self.user.client);
        let slot = units.iter().flat_map(|unit| unit.keys()).find_map(|key| slot_of(key));
        if self.check_layout().is_err() {
            return Ok(());
        }
        router.find_owners(router.owner(slot), &slot.into_iter().collect(), redirects, self.deadline).await
    }

    /// The client for a call. A call that begins late gets a little more time: a write that was sent just before its
    /// deadline would end as unknown, for all units of the group.
    pub(super) fn client(&self) -> Client {
        let client = &self.user.client;
        client
            .with_deadline(self.deadline.saturating_duration_since(Instant::now()).max(client.deadline() / 4))
    }
}

/// Runs units until one goes over a limit, or the time of the run is over. Also counts those before the first miss.
fn run_units(runner: &mut Runner<'_>, units: &[&Unit]) -> (Vec<Reply>, Option<OverLimit>, usize) {
    let (mut replies, mut sound) = (Vec::with_capacity(units.len()), 0);
    for unit in units {
        if !replies.is_empty() && runner.began.elapsed() > RUN_TIME_MAX {
            break;
        }
        match runner.run(unit) {
            Ok(reply) => replies.push(reply),
            Err(limit) => return (replies, Some(limit), sound),
        }
        sound += usize::from(runner.overlay.missed.is_none());
    }
    (replies, None, sound)
}
