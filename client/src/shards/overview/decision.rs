//! [`decide`]: refuses a command, or says what it will do.

use quorate_protocol::ClusterId;
use quorate_protocol::shard::{Location, Map, Move, ShardId, Slots, Standing};

use super::fitness::wrong_address_warning;
use super::{ClusterReport, FlawKind, Survey, repair};
use crate::model::error::Error;
use crate::shards::plan::{PlannedMove, Settlement, balance};
use crate::shards::unknown;

/// What the operator asks for. The clusters that a task is about are [arguments](ClusterReport::is_argument) of the survey.
#[derive(Clone, Debug)]
pub enum Task {
    /// Add a shard, or keep one that is being removed.
    Add,
    /// Give all shards the same number of slots.
    Rebalance,
    /// Move slots to a shard.
    Move(Slots, ShardId),
    /// Empty a shard, and remove it.
    Remove(ShardId),
    /// Mend all flaws.
    Repair {
        /// Whether keys that no shard has may be given up.
        accept_empty: bool,
    },
}

/// What a command will do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// Where the shards are, with those that are added or restored.
    pub map: Map,
    /// The shard that is added, or stays.
    pub added: Option<ShardId>,
    /// The slots that move.
    pub moves: Vec<PlannedMove>,
    /// The restored shards that serve again.
    pub settlement: Settlement,
    /// The cluster with the newest users, if they are copied.
    pub users_from: Option<ClusterId>,
    /// The shards that lack the newest users.
    pub users_to: Vec<ShardId>,
    /// The error that limits a repair to updating the shards' addresses.
    pub hindrance: Option<Error>,
}

impl Plan {
    pub(super) fn new(map: Map) -> Self {
        Self {
            map,
            added: None,
            moves: Vec::new(),
            settlement: Settlement::default(),
            users_from: None,
            users_to: Vec::new(),
            hindrance: None,
        }
    }

    /// Whether the plan aborts an unfinished move. Only the command that began the move has checked it, perhaps long
    /// ago.
    pub fn calls_off(&self, open: &Move) -> bool {
        let wants = |planned: &PlannedMove| {
            (planned.from, planned.to) == (open.id.from, open.to) && planned.slots.covers(&open.slots)
        };
        let is_released = self.map.last_move(&open.slots) >= open.id.number;
        !is_released && !self.moves.iter().any(wants)
    }
}

/// Makes the plan for a task. `is_forced` adds a shard although the map may not lead to it.
pub fn decide(survey: &Survey, task: &Task, is_forced: bool) -> Result<Plan, Error> {
    let moves = match task {
        Task::Add => return add(survey, is_forced),
        Task::Repair { accept_empty } => return repair::decide(survey, *accept_empty),
        Task::Rebalance => balance(map_if_moves_allowed(survey, None)?, None),
        Task::Move(slots, to) => plan_moves_to(survey, slots, *to)?,
        Task::Remove(shard) => drain(map_if_moves_allowed(survey, Some(*shard))?, *shard)?,
    };
    Ok(Plan { moves, ..Plan::new(survey.sharded()?.clone()) })
}

impl Survey {
    /// The map. Fails if the cluster has no shards.
    pub fn sharded(&self) -> Result<&Map, Error> {
        let why = "the cluster has one shard only: add another with 'quorate shards add'";
        self.map.as_ref().ok_or_else(|| Error::bad_request(why))
    }

    /// How to call off the removal of each shard that is leaving, as the end of a message.
    pub fn way_back(&self, is_leaving: impl Fn(ShardId, Standing) -> bool) -> String {
        let leaving = self.shards().filter(|(shard, location)| is_leaving(*shard, location.standing));
        let advice = |(shard, location): (_, &Location)| {
            format!("; `quorate shards add {}` keeps shard {shard}", location.addresses[0])
        };
        leaving.map(advice).collect()
    }
}

/// Returns the shard map, unless a flaw forbids moves. Keys must not move to a shard with other permissions.
fn map_if_moves_allowed(survey: &Survey, leaving: Option<ShardId>) -> Result<&Map, Error> {
    survey.check(|flaw| {
        flaw.kind <= FlawKind::Users && (flaw.kind, flaw.shard) != (FlawKind::NotAdded, leaving)
    })?;
    survey.sharded()
}

fn plan_moves_to(survey: &Survey, slots: &Slots, to: ShardId) -> Result<Vec<PlannedMove>, Error> {
    let map = map_if_moves_allowed(survey, None)?;
    let parts = map.split(slots).into_iter().filter(|(from, _)| *from != to);
    let moves: Vec<_> = parts.map(|(from, slots)| PlannedMove { from, to, slots }).collect();
    match map.location(to).map(|location| location.standing) {
        None | Some(Standing::Removed) => Err(unknown(to)),
        Some(Standing::Leaving) if !moves.is_empty() => Err(Error::bad_request(format!(
            "shard {to} is being removed: move the slots to another{}",
            survey.way_back(|shard, _| shard == to)
        ))),
        Some(_) => Ok(moves),
    }
}

/// The moves after which a shard has no slots.
pub(crate) fn drain(map: &Map, shard: ShardId) -> Result<Vec<PlannedMove>, Error> {
    let (known, mut map) = (map.location(shard).ok_or_else(|| unknown(shard))?, map.clone());
    map.locate(shard, &Location { standing: Standing::Leaving, ..known.clone() });
    if map.shards().all(|(_, location)| location.standing != Standing::Member) {
        return Err(Error::bad_request(format!(
            "no other shard could take the slots of shard {shard}: add or keep one with 'quorate shards add'"
        )));
    }
    Ok(balance(&map, Some(shard)))
}

fn add(survey: &Survey, is_forced: bool) -> Result<Plan, Error> {
    let refuse = |why: String| Err(Error::bad_request(why));
    let [new] = survey.seen.iter().filter(|cluster| cluster.is_argument).collect::<Vec<_>>()[..] else {
        return refuse("these nodes belong to different clusters: add one shard at a time".into());
    };
    let (shard, report) = (new.shard(), &new.report);
    survey.check(|flaw| flaw.kind < FlawKind::NotAdded)?;
    if new.state().is_none() && shard == 1 && !survey.is_member(new) {
        return refuse("these nodes are not a new shard: start them with --shard and a free number".into());
    }
    let plain = || survey.seen.iter().find(|cluster| cluster.shard() == 1);
    let Some(first) = survey.first().and_then(|first| survey.member(first)).or_else(plain) else {
        return refuse(format!(
            "shard {} is not added yet: connect to the first shard",
            survey.seen[0].shard()
        ));
    };
    if new.state().is_none() && report.keys > 0 {
        return refuse(format!("shard {shard} has keys: add an empty one"));
    }
    check_name(new, first)?;
    if let Some(why) = [new, first].into_iter().find_map(wrong_address_warning).filter(|_| !is_forced) {
        return refuse(format!("{why}, or use --force if applications reach it there"));
    }
    let location =
        |cluster: &ClusterReport| Location::new(cluster.report.cluster, cluster.report.addresses.clone());
    let mut map = survey.map.clone().unwrap_or_else(|| Map::new(vec![location(first)]));
    let version = match map.location(shard) {
        _ if survey.is_replaced(new) => {
            return refuse(format!("another cluster has replaced this shard {shard}: add an empty one"));
        }
        Some(known) if known.cluster != report.cluster && known.standing != Standing::Removed => {
            return Err(taken(shard));
        }
        // Adding 2 also exceeds the version that the last step of a running removal will write.
        Some(known) if known.standing != Standing::Member => known.version.saturating_add(2),
        known => known.map_or(0, |location| location.version),
    };
    if !map.locate(shard, &Location { version, ..location(new) }) {
        return refuse("the shard map cannot hold more addresses: remove a shard first".into());
    }
    let newest = survey.newest_users().map_or(first, |(cluster, _)| cluster);
    if let (Ok(own), Ok(others)) = (&new.users, &newest.users)
        && others.records.is_empty()
        && !own.records.is_empty()
        && own.version > others.version
    {
        return refuse(format!(
            "shard {shard} has users, and would be open to all clients, as the cluster has lost its own: run 'quorate \
             users add' first, or add an empty shard"
        ));
    }
    Ok(Plan { added: Some(shard), users_from: Some(newest.report.cluster), ..Plan::new(map) })
}

pub(crate) fn taken(shard: ShardId) -> Error {
    Error::bad_request(format!("there is a shard {shard} already: start the new one with another --shard"))
}

pub(super) fn check_name(new: &ClusterReport, known: &ClusterReport) -> Result<(), Error> {
    let shard = new.shard();
    let new_name = &new.report.name;
    let own = &known.report.name;
    if new_name == own {
        return Ok(());
    }
    Err(Error::bad_request(format!(
        "shard {shard} has the name {new_name:?}: start it with --cluster {own:?}"
    )))
}
