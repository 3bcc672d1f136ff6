//! Judges the regions by their reports. [`overview`](super::overview) prints the result.
//!
//! | term | meaning |
//! |---|---|
//! | [`Row`] | The state of one region, and its figures |
//! | [`Problem`] | Something that an operator has to mend. With one, the regions are not "well" |
//! | [`Note`] | Something that an operator should know, although nothing has to be mended |
//! | lag | For how long a region may lack the changes of another |

use std::time::SystemTime;

use quorate_client::{ErrorKind, RegionReport};
use quorate_protocol::health::{self, ProblemKind};
use quorate_protocol::region::{
    AHEAD_MAX, Conditions, LAG_MS_MAX, Region, Roster, SKEW_MS_MAX, Stage, Survey,
};

pub(super) struct Findings<'a> {
    pub(super) rows: Vec<Row<'a>>,
    /// Causes come before their effects.
    pub(super) problems: Vec<Problem<'a>>,
    pub(super) notes: Vec<Note<'a>>,
}

pub(super) struct Row<'a> {
    pub(super) region: &'a Region,
    pub(super) state: State<'a>,
    /// None if the cluster has not answered, or is no region.
    pub(super) figures: Option<Figures<'a>>,
}

/// The state of a region, judged by the reports of all regions.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum State<'a> {
    Serving,
    /// The others list it, but an interrupted addition has not told it so.
    NotAdded,
    Copying,
    Leaving,
    /// The others have removed it, but it still takes writes.
    MissedRemoval,
    /// It is no region, but some region still lists it.
    Removed,
    EarlierCopy,
    /// Its addresses lead to another cluster, and nothing shows that it still runs.
    Replaced,
    /// Its addresses lead to another cluster, but it runs.
    Moved,
    Refuses(&'a quorate_client::Error),
    NotReached(&'a quorate_client::Error),
}

pub(super) struct Figures<'a> {
    pub(super) survey: &'a Survey,
    pub(super) lags: Vec<Lag<'a>>,
    /// How far the region's clock is ahead of this machine's.
    pub(super) clock_ahead_ms: i64,
    pub(super) tombstones: u64,
    pub(super) conflicts: u64,
}

pub(super) struct Lag<'a> {
    pub(super) behind: &'a Region,
    /// None if the region has never had all changes of the other.
    pub(super) ms: Option<u64>,
}

pub(super) enum Problem<'a> {
    State(&'a Region, State<'a>),
    Clock(&'a Region),
    /// A problem that the region has found itself.
    Reported(&'a Region, &'a health::Problem),
    /// Only some regions refuse conditions, as after an interrupted `add`.
    MixedConditions {
        refusing: &'a Region,
        local: &'a Region,
    },
}

pub(super) enum Note<'a> {
    LocalConditions(&'a Region),
    StampsAhead { region: &'a Region, ms: u64 },
    NoWrites,
}

impl<'a> Findings<'a> {
    pub(super) fn of(roster: &Roster, reports: &'a [RegionReport]) -> Self {
        let row = |listed: &'a RegionReport| Row {
            region: &listed.region,
            state: state(listed, reports, roster),
            figures: Figures::of(listed),
        };
        let rows: Vec<_> = reports.iter().map(row).collect();

        let mut problems: Vec<_> = rows.iter().filter_map(Row::problem_of_state).collect();
        problems.extend(rows.iter().filter_map(Row::problem_of_clock));
        let mut reported: Vec<_> = rows.iter().flat_map(Row::reported_problems).collect();
        // The lag of one region may follow from a problem of another, and the kinds are declared with the causes first.
        reported.sort_by_key(|(_, problem)| problem.kind as u8);
        problems.extend(reported.into_iter().map(|(region, problem)| Problem::Reported(region, problem)));
        problems.extend(mixed_conditions(reports));

        let mut notes: Vec<_> = rows.iter().flat_map(Row::notes).collect();
        if reports.iter().all(has_no_changes) {
            notes.push(Note::NoWrites);
        }
        Self { rows, problems, notes }
    }
}

impl<'a> Figures<'a> {
    fn of(listed: &'a RegionReport) -> Option<Self> {
        let survey = listed.survey.as_ref()?;
        let now = survey.report.now;
        let state = survey.report.state.as_ref().filter(|state| state.stage != Stage::Left)?;
        let asked_at = listed.asked_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Some(Self {
            survey,
            lags: state.others().map(|(behind, peer)| Lag { behind, ms: peer.lag_ms(now) }).collect(),
            clock_ahead_ms: now as i64 - asked_at.as_millis() as i64,
            tombstones: state.tombstones,
            conflicts: state.conflicts,
        })
    }
}

impl<'a> Row<'a> {
    fn problem_of_state(&self) -> Option<Problem<'a>> {
        match self.state {
            // An earlier copy reports that itself, with the remedy.
            State::Serving | State::EarlierCopy => None,
            state => Some(Problem::State(self.region, state)),
        }
    }

    fn problem_of_clock(&self) -> Option<Problem<'a>> {
        let skew_ms = self.figures.as_ref()?.clock_ahead_ms.unsigned_abs();
        (skew_ms > AHEAD_MAX / 1000).then_some(Problem::Clock(self.region))
    }

    fn reported_problems(&self) -> Vec<(&'a Region, &'a health::Problem)> {
        let Some(figures) = &self.figures else { return Vec::new() };
        // Any other state explains more than the region can, as it also draws on the other regions.
        let is_unexplained = matches!(self.state, State::Serving | State::EarlierCopy);
        let problems = figures.survey.problems.iter();
        let shown = problems.filter(|problem| is_unexplained || problem.kind == ProblemKind::Obstacle);
        shown.map(|problem| (self.region, problem)).collect()
    }

    fn notes(&self) -> Vec<Note<'a>> {
        let Some(Figures { survey, .. }) = &self.figures else { return Vec::new() };
        let mut notes = Vec::new();
        if survey.conditions == Conditions::Local {
            notes.push(Note::LocalConditions(self.region));
        }
        if survey.stamps_ahead_ms > SKEW_MS_MAX {
            notes.push(Note::StampsAhead { region: self.region, ms: survey.stamps_ahead_ms });
        }
        notes
    }
}

fn state<'a>(listed: &'a RegionReport, all: &[RegionReport], roster: &Roster) -> State<'a> {
    let report = match &listed.report {
        Ok(report) => report,
        Err(error) if error.kind() == ErrorKind::Refused => return State::Refuses(error),
        Err(error) => return State::NotReached(error),
    };
    if report.cluster.0 != listed.region.cluster {
        return if is_running(listed, all, roster) { State::Moved } else { State::Replaced };
    }
    // A cluster that shares keys with other regions by now has left these.
    let stage = report
        .state
        .as_ref()
        .map(|state| if state.roster.id == roster.id { state.stage } else { Stage::Left });
    let mut problems = listed.survey.iter().flat_map(|survey| &survey.problems);
    let is_earlier_copy = problems.any(|problem| problem.kind == ProblemKind::RegionEarlierCopy);
    let is_removed = has_lost_its_seat(listed, all, roster);
    match stage {
        Some(Stage::Closed) if is_earlier_copy => State::EarlierCopy,
        Some(Stage::Serving) if is_removed => State::MissedRemoval,
        Some(Stage::Serving) => State::Serving,
        Some(Stage::Copying) if !is_removed => State::Copying,
        None if !is_removed => State::NotAdded,
        None | Some(Stage::Left) => State::Removed,
        Some(_) => State::Leaving,
    }
}

/// Whether a region has given the roster, or its changes arrive at another.
fn is_running(listed: &RegionReport, all: &[RegionReport], roster: &Roster) -> bool {
    let lag_ms = |other: &RegionReport| {
        let report = other.report.as_ref().ok()?;
        let state = report.state.as_ref().filter(|state| state.roster.id == roster.id)?;
        state.peer(listed.occupant)?.lag_ms(report.now)
    };
    listed.is_own || all.iter().filter_map(lag_ms).any(|ms| ms <= LAG_MS_MAX)
}

/// Whether any region knows that this one was removed. The turn of a seat rises whenever it is taken or left.
fn has_lost_its_seat(listed: &RegionReport, all: &[RegionReport], roster: &Roster) -> bool {
    let copies = all.iter().filter_map(|other| Some(&other.report.as_ref().ok()?.state.as_ref()?.roster));
    let seat = usize::from(listed.occupant.seat);
    copies.filter(|copy| copy.id == roster.id).any(|copy| copy.turns()[seat] > listed.occupant.turn)
}

fn mixed_conditions(all: &[RegionReport]) -> Option<Problem<'_>> {
    Some(Problem::MixedConditions {
        local: first_serving_with(all, Conditions::Local)?,
        refusing: first_serving_with(all, Conditions::Refused)?,
    })
}

fn first_serving_with(all: &[RegionReport], conditions: Conditions) -> Option<&Region> {
    all.iter().find_map(|listed| {
        let survey = listed.survey.as_ref()?;
        let is_serving = survey.report.state.as_ref()?.stage == Stage::Serving;
        (is_serving && survey.conditions == conditions).then_some(&listed.region)
    })
}

fn has_no_changes(listed: &RegionReport) -> bool {
    listed.report.iter().flat_map(|report| &report.state).any(|state| state.last == 0)
}
