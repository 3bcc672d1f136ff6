//! One group: a read, a run on an overlay, and a write that holds only if nothing that was read has changed.

use std::time::{Duration, Instant};

use futures_lite::future::yield_now;
use indexmap::IndexSet;
use quorate_client::{Client, Error, ErrorKind, Receipt, internal};

use super::unit::{OverLimit, Runner, in_one_slot, with_values};
use super::user::User;
use super::{Job, UNITS_MAX, Unit, direct, snapshot};
use crate::redis::commands::Keys;
use crate::redis::errors::REPLY_TOO_LARGE;
use crate::redis::overlay::{Overlay, Snapshot};
use crate::redis::resp::{Bytes, Reply};

/// After this time no further unit joins a run, so that other connections get their turn.
const RUN_TIME_MAX: Duration = Duration::from_millis(20);

#[derive(PartialEq, Eq)]
pub(super) enum Ended {
    Answered,
    /// Somebody else has changed a key meanwhile, and nothing was written.
    InConflict,
}

/// The answers to the first units of a group.
#[derive(Default)]
pub(super) struct Answers {
    pub(super) replies: Vec<Reply>,
    pub(super) written: Vec<(Bytes, Receipt)>,
}

/// Why a group has no answers. Only after [`Failed`](Self::Failed) may it have written.
pub(super) enum Setback {
    Conflict,
    /// The unit at this place has gone over a limit, and has this answer if it is alone.
    OverLimit(usize, Reply),
    Failed(Error),
}

impl From<Error> for Setback {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

pub(super) async fn run_alone(user: &User, job: &mut Job) {
    while run(user, std::slice::from_mut(job)).await == Ended::InConflict {}
}

/// Runs as many units of these jobs as fit into one group, in order.
pub(super) async fn run(user: &User, jobs: &mut [Job]) -> Ended {
    let now = Instant::now();
    for job in jobs.iter_mut().filter(|job| job.deadline <= now) {
        job.fail(&user.common.counts, 1, &Error::Deadline);
    }
    let jobs: Vec<_> = jobs.iter_mut().filter(|job| !job.is_answered()).collect();
    let Some(earliest) = jobs.iter().map(|job| job.deadline).min() else { return Ended::Answered };
    let units: Vec<_> = jobs.iter().flat_map(|job| job.offered()).take(UNITS_MAX).collect();
    let mut count = units.len();
    let ended = loop {
        let was_sharded = user.is_sharded();
        if was_sharded {
            count = in_one_slot(units[..count].iter().copied());
        }
        match attempt(user, &units[..count], earliest).await {
            Ok(answers) => break Ok(answers),
            Err(Setback::Conflict) => {
                user.common.counts.conflicts.update(|count| count + 1);
                return Ended::InConflict;
            }
            Err(Setback::OverLimit(0, reply)) => {
                break Ok(Answers { replies: vec![reply], ..Answers::default() });
            }
            Err(Setback::OverLimit(place, _)) => count = place,
            Err(Setback::Failed(error)) if error.is_across_slots() && !was_sharded => user.learn_of_shards(),
            // The group is too large, or a unit lacks a right or memory. The others must not fail with it.
            Err(Setback::Failed(error)) if error.kind() == ErrorKind::Refused && count > 1 => count /= 2,
            Err(Setback::Failed(error)) => break Err(error),
        }
        yield_now().await;
    };
    match ended {
        Ok(Answers { replies, written }) => {
            user.common.counts.commits.update(|count| count + written.len() as u64);
            let mut replies = replies.into_iter();
            for job in jobs {
                job.answer(&mut replies);
                job.written.extend(written.iter().filter(|_| !job.replies.is_empty()).cloned());
            }
        }
        Err(error) => {
            user.note(&error);
            for job in jobs {
                let own = job.offered().count().min(count);
                job.fail(&user.common.counts, own, &error);
                count -= own;
            }
        }
    }
    Ended::Answered
}

async fn attempt(user: &User, units: &[&Unit], deadline: Instant) -> Result<Answers, Setback> {
    if let [unit] = units
        && let Some(write) = direct::of(unit)
    {
        return write.run(user, &client_until(user, deadline)).await;
    }
    // `MGET` and `EXISTS` need not be atomic if they cannot be.
    let may_split =
        matches!(units, [Unit::Command(command)] if command.spec.keys == Keys::All && !command.may_write());
    let mut keys: IndexSet<Bytes> = units.iter().flat_map(|unit| unit.keys_to_read()).cloned().collect();
    let (mut needs_read, mut units) = (!keys.is_empty(), units);
    loop {
        let snapshot = match needs_read {
            true => {
                let client = client_until(user, deadline);
                match with_values(units, &keys) {
                    None => snapshot::read(user, &client, &keys, true, may_split).await?,
                    Some(valued) => {
                        Box::pin(snapshot::read_sparingly(user, &client, &keys, &valued, may_split)).await?
                    }
                }
            }
            false => Some(Snapshot::default()),
        };
        let snapshot = snapshot.ok_or(Setback::OverLimit(0, REPLY_TOO_LARGE))?;
        let (mut overlay, replies, limit) = run_on(user, &snapshot, units);
        if let Some(missed) = overlay.missed.take() {
            if Instant::now() > deadline {
                return Err(Error::Deadline.into());
            }
            keys.extend(missed);
            (needs_read, units) = (true, &units[..replies.len() + usize::from(limit.is_some())]);
            continue;
        }
        if let Some(OverLimit(reply)) = limit {
            return Err(Setback::OverLimit(replies.len(), reply));
        }
        let (Some(steps), Some(key)) = (overlay.steps(), overlay.key_written()) else {
            return Ok(Answers { replies, ..Answers::default() });
        };
        let written = internal::write_steps(&client_until(user, deadline), steps).await?;
        return match written.applied() {
            true => Ok(Answers { replies, written: vec![(key.clone(), written.receipt)] }),
            false => Err(Setback::Conflict),
        };
    }
}

/// Runs units until one goes over a limit, or the time of the run is over.
fn run_on<'a>(
    user: &'a User,
    snapshot: &'a Snapshot,
    units: &[&Unit],
) -> (Overlay<'a>, Vec<Reply>, Option<OverLimit>) {
    let mut runner = Runner {
        overlay: Overlay::new(snapshot),
        scripts: user.scripts.as_ref(),
        scripts_run: &user.common.counts.scripts,
        room: user.common.counts.room(),
        began: Instant::now(),
    };
    let mut replies = Vec::with_capacity(units.len());
    for unit in units {
        if !replies.is_empty() && runner.began.elapsed() > RUN_TIME_MAX {
            break;
        }
        match runner.run(unit) {
            Ok(reply) => replies.push(reply),
            Err(limit) => return (runner.overlay, replies, Some(limit)),
        }
    }
    (runner.overlay, replies, None)
}

/// The client for a call of a group. A call that begins late gets a little more time: a write that was sent just before
/// its deadline would end as unknown, for all units of the group.
fn client_until(user: &User, deadline: Instant) -> Client {
    user.client
        .with_deadline(deadline.saturating_duration_since(Instant::now()).max(user.client.deadline() / 4))
}
