//! One group: a read, a run on an overlay, and a write that holds only if nothing that was read has changed.

use std::time::Instant;

use futures_lite::future::yield_now;
use quorate_client::internal::{self, Step};
use quorate_client::{Client, Error, ErrorKind, Reason, Receipt, WriteResult, Written};
use quorate_protocol::shard::slot_of;

use super::changes::is_history_lost;
use super::runner::{OverLimit, RunResult, Runner};
use super::snapshot::{self, Reading, Source};
use super::tickets::Ticket;
use super::{Destination, Job, Layout, Splitting, UNITS_MAX, Unit, User, direct};
use crate::redis::errors::{REPLY_TOO_LARGE, TOO_BUSY, TOO_MANY_READS, WRITE_TOO_LARGE};
use crate::redis::overlay::{Missed, Need, Snapshot, Wanted};
use crate::redis::resp::{Bytes, Reply};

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

/// Another writer has changed a key between a group's read and its write.
pub(super) struct Conflict {
    pub(super) key: Bytes,
}

/// Why an attempt has no answers. Only after [`Failed`](Self::Failed) may it have written.
pub(super) enum GroupError {
    Conflict(Conflict),
    /// The keys may be at other destinations than the layout says.
    Misplaced,
    /// The unit at this index has exceeded a limit. It gets the reply if it is the first of its group.
    OverLimit {
        unit: usize,
        reply: Reply,
    },
    Failed(Error),
}

/// How a group has ended, after all its attempts.
enum Ending {
    Answered(Answers),
    /// So many of the first units have shared the failed attempt. The later ones were not tried.
    Failed {
        units: usize,
        error: Error,
    },
    Conflict(Conflict),
    /// The jobs have to be planned again, with the new layout.
    Misplaced,
    /// The first unit has to be divided.
    TooLarge,
}

/// Whether a write would still be right if the cluster had shards.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sharding {
    Tolerated,
    /// It is atomic across slots. So it goes as an ordinary batch, which the cluster refuses if it has shards after all.
    Forbidden,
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

/// Runs as many units of these jobs as fit into one group, in order, and puts the replies into the jobs.
pub(super) async fn run<'a>(
    user: &'a User,
    jobs: &mut [Job],
    ticket: Option<Ticket<'a>>,
) -> Option<Conflict> {
    let counts = &user.common.counts;
    let layout = user.layout();
    let now = Instant::now();
    for job in jobs.iter_mut().filter(|job| job.deadline <= now) {
        job.fail(counts, 1, &Error::Deadline);
    }
    let is_open = |job: &&mut Job| job.replies.is_empty() && !job.is_too_large && job.layout == layout;
    let mut jobs: Vec<_> = jobs.iter_mut().filter(is_open).collect();
    // A lane may have jobs for other destinations. They wait for its next group.
    let destination = jobs.first()?.destination;
    jobs.retain(|job| job.destination == destination);
    let deadline = jobs.iter().map(|job| job.deadline).min()?;
    let units: Vec<_> = jobs.iter().flat_map(|job| &job.units).take(UNITS_MAX).collect();

    let mut group = Group { user, layout, destination, deadline, ticket };
    match group.run(&units).await {
        Ending::Answered(Answers { replies, written }) => {
            counts.commits.update(|count| count + written.len() as u64);
            let mut replies = replies.into_iter();
            for job in jobs {
                job.answer(&mut replies);
                if !job.replies.is_empty() {
                    job.written.extend_from_slice(&written);
                }
            }
        }
        Ending::Failed { mut units, error } => {
            for job in jobs {
                let own = job.units.len().min(units);
                job.fail(counts, own, &error);
                units -= own;
            }
        }
        Ending::Conflict(conflict) => {
            counts.conflicts.update(|count| count + 1);
            jobs.iter_mut().for_each(|job| job.conflicts += 1);
            return Some(conflict);
        }
        Ending::Misplaced => {}
        Ending::TooLarge => jobs[0].is_too_large = true,
    }
    None
}

fn add_wanted_keys(wanted: &mut Wanted, more: impl IntoIterator<Item = (Bytes, Need)>) {
    for (key, need) in more {
        let known = wanted.entry(key).or_default();
        *known = need.max(*known);
    }
}

impl Group<'_> {
    /// Makes attempts with fewer and fewer of the first units, until one has a result.
    async fn run(&mut self, all: &[&Unit]) -> Ending {
        let mut units = all;
        let mut redirects = 0;
        loop {
            match self.attempt(units).await {
                Ok(answers) => return Ending::Answered(answers),
                Err(GroupError::Conflict(conflict)) => return Ending::Conflict(conflict),
                Err(GroupError::Misplaced) => return Ending::Misplaced,
                Err(error) if self.needs_division(units, &error) => return Ending::TooLarge,
                Err(GroupError::OverLimit { unit: 0, reply }) => {
                    return Ending::Answered(Answers { replies: vec![reply], ..Answers::default() });
                }
                // The unit may only have lacked the room that the earlier ones took. It leads the next group.
                Err(GroupError::OverLimit { unit, .. }) => units = &units[..unit],
                Err(GroupError::Failed(error)) if error.is_moved() => {
                    if let Err(error) = Box::pin(self.find_owners(all, redirects)).await {
                        return Ending::Failed { units: units.len(), error };
                    }
                    redirects += 1;
                }
                // The group is too large, or a unit lacks a permission or memory. The others must not fail with it.
                Err(GroupError::Failed(error)) if error.kind() == ErrorKind::Refused && units.len() > 1 => {
                    units = &units[..units.len() / 2];
                }
                Err(GroupError::Failed(error)) => return Ending::Failed { units: units.len(), error },
            }
            yield_now().await;
        }
    }

    /// Whether the first unit is too large for one read or write by itself, but may run in parts.
    fn needs_division(&self, units: &[&Unit], error: &GroupError) -> bool {
        let is_too_large = match error {
            GroupError::OverLimit { unit: 0, reply } => *reply == WRITE_TOO_LARGE,
            GroupError::Failed(error) => units.len() == 1 && error.reason() == Reason::TooLarge,
            _ => false,
        };
        is_too_large && self.may_divide(units[0])
    }

    fn may_divide(&self, unit: &Unit) -> bool {
        let is_allowed = self.user.common.splitting == Splitting::Allowed;
        (is_allowed || self.layout.is_sharded && unit.is_read_command()) && unit.has_parts(&self.layout)
    }

    /// Reads and runs the units until no key is missed, and then writes their changes.
    async fn attempt(&mut self, mut units: &[&Unit]) -> Result<Answers, GroupError> {
        self.check_layout()?;
        if let [unit] = units
            && let Some(write) = direct::of(unit)
        {
            return write.run(self, self.sharding(units)).await;
        }
        let mut needed = Wanted::with_capacity(units.len());
        add_wanted_keys(&mut needed, units.iter().flat_map(|unit| unit.keys_to_read()));
        // A script will probably read the values of the keys that it names.
        let mut guessed = Wanted::new();
        let of_scripts = units.iter().flat_map(|unit| unit.keys_of_scripts());
        add_wanted_keys(&mut guessed, of_scripts.map(|key| (key.clone(), Need::Value)));
        let mut snapshot = Snapshot::default();
        let mut needs_read = !needed.is_empty();
        let mut reads = 0;
        loop {
            if needs_read {
                let time_shown =
                    if reads >= FRESH_TIMES_MAX { snapshot.time_shown.or(snapshot.now) } else { None };
                // Whatever a member's answer lacks, the leader has.
                let source = if reads == 0 {
                    self.user.source_for(self.destination, units.iter().copied())
                } else {
                    Source::Leader
                };
                snapshot = Snapshot { time_shown, ..self.read(units, &needed, &mut guessed, source).await? };
                reads += 1;
                // The client may have asked several shards, and so not at one moment.
                self.check_layout()?;
            }
            let mut runner = Runner::new(self.user, &self.layout, &snapshot);
            let RunResult { replies, over_limit, units_before_miss } = runner.run_all(units);
            // Units that this run has not reached are left to the next group.
            units = &units[..replies.len() + usize::from(over_limit.is_some())];
            // After a miss, the run has used wrong data. So even a limit that it has exceeded does not count.
            let Some(missed) = runner.overlay.missed.take() else {
                return match over_limit {
                    Some(OverLimit(reply)) => Err(GroupError::OverLimit { unit: replies.len(), reply }),
                    None => self.commit(&runner, units, replies).await,
                };
            };
            self.check_time_for_read(reads, units_before_miss)?;
            if let Missed::Keys { first, guesses } = missed {
                add_wanted_keys(&mut needed, [first]);
                add_wanted_keys(&mut guessed, guesses);
            }
            needs_read = true;
        }
    }

    /// Fails if no time is left to read again for the unit at this index.
    fn check_time_for_read(&self, reads: usize, unit: usize) -> Result<(), GroupError> {
        let now = Instant::now();
        if reads >= PATIENT_READS && now + self.user.client.deadline() / 4 > self.deadline {
            return Err(GroupError::OverLimit { unit, reply: TOO_MANY_READS });
        }
        if now > self.deadline { Err(Error::Deadline.into()) } else { Ok(()) }
    }

    /// Reads the needed and the guessed keys. Guesses only save reads, so they are dropped if the cluster refuses them.
    async fn read(
        &self,
        units: &[&Unit],
        needed: &Wanted,
        guessed: &mut Wanted,
        source: Source,
    ) -> Result<Snapshot, GroupError> {
        if !guessed.is_empty() {
            add_wanted_keys(guessed, needed.iter().map(|(key, need)| (key.clone(), *need)));
            match snapshot::read(self.user, &self.client(), guessed, Reading::OneRequest, source).await {
                Ok(Some(snapshot)) => return Ok(snapshot),
                // A refused group of several units is halved first, so that the others keep their guesses.
                Err(error) if error.kind() != ErrorKind::Refused || units.len() > 1 => {
                    return Err(error.into());
                }
                _ => guessed.clear(),
            }
        }
        // A write has a condition for each key that was read, so its keys have to fit into one request anyway.
        let reading = match units {
            [unit] if !unit.may_write() && !self.may_divide(unit) => Reading::InPieces,
            _ => Reading::OneRequest,
        };
        let over_limit = |reply| GroupError::OverLimit { unit: 0, reply };
        loop {
            match snapshot::read(self.user, &self.client(), needed, reading, source).await {
                Ok(snapshot) => return snapshot.ok_or(over_limit(REPLY_TOO_LARGE)),
                Err(error) if !is_history_lost(&error) => return Err(error.into()),
                Err(_) if Instant::now() > self.deadline => return Err(over_limit(TOO_BUSY)),
                Err(_) => self.check_layout()?,
            }
        }
    }

    /// Writes what a run has changed, on the condition that what it has looked at is still the same.
    async fn commit(
        &mut self,
        runner: &Runner<'_>,
        units: &[&Unit],
        replies: Vec<Reply>,
    ) -> Result<Answers, GroupError> {
        let overlay = &runner.overlay;
        let (Some(steps), Some(key)) = (overlay.steps(), overlay.key_written()) else {
            // Nothing has changed, so the group has taken effect at its read.
            return Ok(Answers { replies, ..Answers::default() });
        };
        let sharding = if runner.has_left_slot { Sharding::Forbidden } else { self.sharding(units) };
        // Dropping the ticket deletes it right after the write, so that both can share a sync.
        self.ticket = None;
        let written = match (self.write(steps, sharding).await, units) {
            // Keys that regions share may take no condition. This unit needs none, but for the count of a `DEL`.
            (Err(GroupError::Failed(error)), [unit])
                if error.reason() == Reason::Other && unit.only_sets_and_deletes() =>
            {
                let steps =
                    overlay.steps().into_iter().flatten().map(|step| Step { condition: None, ..step });
                self.write(steps.collect(), sharding).await?
            }
            (written, _) => written?,
        };
        if let Some(WriteResult::ConditionFailed { mutation: step, .. }) = written.result {
            let key = overlay.key_of_step(step as usize).unwrap_or(key).clone();
            return Err(GroupError::Conflict(Conflict { key }));
        }
        Ok(Answers { replies, written: vec![(key.clone(), written.receipt)] })
    }

    fn sharding(&self, units: &[&Unit]) -> Sharding {
        // If shards are known, the units that do not suit them were refused before.
        let splitting = self.user.common.splitting;
        match self.layout.is_sharded || units.iter().all(|unit| unit.suits_shards(splitting)) {
            true => Sharding::Tolerated,
            false => Sharding::Forbidden,
        }
    }

    pub(super) async fn write(
        &self,
        steps: Vec<Step<'_>>,
        sharding: Sharding,
    ) -> Result<Written, GroupError> {
        let user = self.user;
        let client = self.client();
        // With shards, only `write_in_shard` may span slots. A single step does not need it.
        let spans_slots = sharding == Sharding::Tolerated && steps.len() > 1;
        let shard = if spans_slots { self.destination.shard() } else { None };
        let written = match shard {
            Some(shard) => internal::write_in_shard(&client, steps, shard).await,
            None => internal::write_steps(&client, steps).await,
        };
        match written {
            // This refusal shows that the layout is wrong. Noting that changes it.
            Err(error) if error.reason() == Reason::AcrossSlots && !self.layout.is_sharded => {
                user.met_shards.set(Some(Instant::now()));
                Err(GroupError::Misplaced)
            }
            written => Ok(written?),
        }
    }

    fn check_layout(&self) -> Result<(), GroupError> {
        if self.layout == self.user.layout() { Ok(()) } else { Err(GroupError::Misplaced) }
    }

    /// Brings the map up to date after the shard has refused a write, as it lacks one of the slots.
    async fn find_owners(&self, units: &[&Unit], redirects: u32) -> Result<(), Error> {
        // Another call has learned the new map already.
        if self.check_layout().is_err() {
            return Ok(());
        }
        let router = internal::router(&self.user.client);
        let slot = units.iter().flat_map(|unit| unit.keys()).find_map(|key| slot_of(key));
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
