//! Prints how each region is, and what to do about it.

use std::io::Write;
use std::time::SystemTime;

use quorate_client::{RegionReport, Regions};
use quorate_command_line::database::keys_with;
use quorate_command_line::escapes::escaped;
use quorate_protocol::health::ProblemKind;
use quorate_protocol::region::{AHEAD_MAX, Conditions, LAG_MS_MAX, SKEW_MS_MAX, Stage, Survey};
use serde_json::{Map, Value as Json, json};

use super::super::arguments::Format;
use super::super::exit::Failure;
use super::super::lines::insert_bytes;
use super::super::output::table;
use super::super::safety::count;
use super::super::status::wrapped;

/// The state of a region, judged by the reports of all regions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Serving,
    NotAdded,
    Copying,
    Leaving,
    Removed,
    EarlierCopy,
    Replaced,
    Refuses,
    NotReached,
}

impl State {
    /// The name in the table and in the JSON output.
    fn name(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::NotAdded => "not added",
            Self::Copying => "copying",
            Self::Leaving => "leaving",
            Self::Removed => "removed",
            Self::EarlierCopy => "earlier copy",
            Self::Replaced => "replaced",
            Self::Refuses => "refuses",
            Self::NotReached => "not reached",
        }
    }
}

pub(super) async fn run(regions: &Regions, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let Some(roster) = regions.roster().await? else {
        let text = "the cluster is not a region: `quorate regions add --help` says how to share keys";
        return Ok(writeln!(out, "{}", if format == Format::Json { r#"{"regions":[]}"# } else { text })?);
    };
    let reports = regions.reports().await?;
    let state = |listed: &RegionReport| state(listed, &reports, roster.id);
    // Problems with a region's state are listed first, as they cause lag.
    let mut problems: Vec<_> = reports.iter().filter_map(|listed| state(listed).1).collect();
    problems.extend(reports.iter().filter_map(|listed| older_replicator(listed, &reports)));
    let (mut judged, mut notes) = (Vec::new(), Vec::new());
    let mut table = table(["region", "state", "lag behind", "clock", "tombstones", "conflicts"]);
    let row = |listed: &RegionReport| {
        let (name, (state, _)) = (&listed.region.name, state(listed));
        let mut json = json!({ "region": name, "servers": listed.region.addresses, "state": state.name(),
            "lag_ms": null, "clock_ahead_ms": null, "tombstones": null, "conflicts": null,
            "upgraded": null, "conditions": null, "stamps_ahead_ms": null });
        let mut cells = vec![name.clone(), state.name().into()];
        if let Some(survey @ Survey { report, .. }) = &listed.survey
            && let Some(own) = report.state.as_ref().filter(|own| own.stage != Stage::Left)
        {
            let mut lags = Vec::new();
            for (other, peer) in own.others() {
                let (other, lag) = (&other.name, peer.lag_ms(report.now));
                let words = lag.map_or("nothing yet".into(), |ms| format!("{:.1} s", ms as f64 / 1e3));
                lags.push(format!("{other}: {words}"));
                json["lag_ms"][other] = lag.into();
                // A region on release 0.1.2 reports no problems, so its lag is checked here.
                if state == State::Serving
                    && survey.problems.is_empty()
                    && lag.is_none_or(|ms| ms > LAG_MS_MAX)
                {
                    problems.push(format!(
                        "{name} lags behind {other}: does `quorate regions replicate` run there?"
                    ));
                }
            }
            judged.extend(survey.problems.iter().filter_map(|problem| {
                match problem.kind {
                    kind @ ProblemKind::Obstacle => {
                        Some((kind, format!("{name} refuses writes: {}", problem.text)))
                    }
                    // Otherwise the state says more, as it also draws on the other regions.
                    kind => [State::Serving, State::EarlierCopy]
                        .contains(&state)
                        .then(|| (kind, problem.text.clone())),
                }
            }));
            notes.extend(notes_on(name, survey));
            (json["upgraded"], json["stamps_ahead_ms"]) =
                (survey.is_upgraded.into(), survey.stamps_ahead_ms.into());
            json["conditions"] =
                if survey.conditions == Conditions::Local { "local" } else { "refused" }.into();
            let asked_at = listed.asked_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let ahead_ms = report.now as i64 - asked_at.as_millis() as i64;
            if ahead_ms.unsigned_abs() > AHEAD_MAX / 1000 {
                problems.push(format!(
                    "the clocks of {name} and of this machine differ: synchronise them with NTP"
                ));
            }
            json["clock_ahead_ms"] = ahead_ms.into();
            (json["tombstones"], json["conflicts"]) = (own.tombstones.into(), own.conflicts.into());
            cells.extend([lags.join("\n"), format!("{ahead_ms:+} ms")]);
            cells.extend([own.tombstones, own.conflicts].map(|count| count.to_string()));
        }
        cells.resize(6, String::new());
        table.add_row(cells);
        json
    };
    let rows: Json = reports.iter().map(row).collect();
    // The lag of one region may follow from a problem of another.
    judged.sort_by_key(|(kind, _)| *kind as u8);
    problems.extend(judged.into_iter().map(|(_, text)| text));
    problems.extend(mixed_conditions(&reports));
    if format == Format::Json {
        let mut json = Map::from_iter([("regions".into(), rows), ("problems".into(), problems.into())]);
        json.insert("keep_tombstones_ms".into(), roster.keep_ms.into());
        insert_bytes(&mut json, "prefix", Some(&roster.prefix));
        return Ok(writeln!(out, "{}", Json::Object(json))?);
    }
    if reports
        .iter()
        .all(|listed| listed.report.iter().flat_map(|report| &report.state).any(|own| own.last == 0))
    {
        notes.push(
            "no such key was written yet: check the prefix and the Redis database of your applications"
                .into(),
        );
    }
    let verdict = if problems.is_empty() { "well" } else { "has problems" };
    let (keys, regions) = (keys_with(&roster.prefix), count(reports.len() as u64, "region"));
    writeln!(out, "{verdict}: the {keys} are shared by {regions}\n{table}")?;
    Ok(problems
        .iter()
        .chain(&notes)
        .try_for_each(|problem| write!(out, "{}", wrapped("- ", &escaped(problem.as_bytes()))))?)
}

/// Returns a warning if the replicator of `sender` runs an older release, although both of its ends are upgraded.
fn older_replicator(sender: &RegionReport, all: &[RegionReport]) -> Option<String> {
    let mut upgraded =
        all.iter().filter_map(|listed| listed.survey.as_ref()).filter(|survey| survey.is_upgraded);
    let is_older = sender.survey.as_ref()?.is_upgraded
        && upgraded.any(|survey| survey.gets_pages[usize::from(sender.occupant.seat)]);
    let name = &sender.region.name;
    is_older.then(|| {
        format!("the replicator of {name} compares neither data nor clocks: restart it with this release")
    })
}

/// What an operator should know about a region, although nothing has to be mended.
fn notes_on(name: &str, survey: &Survey) -> impl Iterator<Item = String> {
    let ahead = format!(
        "has keys that a wrong clock has dated {} s ahead: in their conflicts, the later write may lose",
        survey.stamps_ahead_ms / 1000
    );
    let is_alone = survey.report.state.as_ref().is_some_and(|own| own.others().next().is_none());
    let notes = [
        (
            !survey.is_upgraded && !is_alone,
            "follows the rules of release 0.1.2 until its nodes and its replicator are upgraded".into(),
        ),
        (survey.conditions == Conditions::Local, "decides conditions by its own copy".into()),
        (survey.stamps_ahead_ms > SKEW_MS_MAX, ahead),
    ];
    notes.into_iter().filter(|(applies, _)| *applies).map(move |(_, note)| format!("{name} {note}"))
}

/// The state of a region, and what is wrong with it.
fn state(listed: &RegionReport, all: &[RegionReport], roster_id: u64) -> (State, Option<String>) {
    let (name, servers) = (&listed.region.name, listed.region.addresses.join(","));
    let report = match &listed.report {
        Ok(report) => report,
        Err(error) if error.kind() == quorate_client::ErrorKind::Refused => {
            return (State::Refuses, Some(format!("{name} refuses: {error}; see --credentials")));
        }
        Err(error) => return (State::NotReached, Some(format!("{name} at {servers}: {error}"))),
    };
    let rosters = all.iter().filter_map(|other| Some(&other.report.as_ref().ok()?.state.as_ref()?.roster));
    let mut rosters = rosters.filter(|roster| roster.id == roster_id);
    let is_out =
        rosters.any(|roster| roster.turns()[usize::from(listed.occupant.seat)] > listed.occupant.turn);
    // A cluster that shares keys with other regions by now has left these.
    let stage =
        report.state.as_ref().map(|own| if own.roster.id == roster_id { own.stage } else { Stage::Left });
    let mut problems = listed.survey.iter().flat_map(|survey| &survey.problems);
    let (state, what, command) = match stage {
        _ if report.cluster.0 != listed.region.cluster => {
            let problem =
                format!("another cluster is in the place of {name}: run `quorate regions remove {name}`");
            return (State::Replaced, Some(problem));
        }
        Some(Stage::Closed) if problems.any(|problem| problem.kind == ProblemKind::RegionEarlierCopy) => {
            return (State::EarlierCopy, None);
        }
        Some(Stage::Serving) if !is_out => return (State::Serving, None),
        Some(Stage::Copying) if !is_out => {
            (State::Copying, "is being added", format!("regions add {name}={servers}"))
        }
        None if !is_out => (State::NotAdded, "is being added", format!("regions add {name}={servers}")),
        None | Some(Stage::Left) => (State::Removed, "has left", format!("regions remove {name}")),
        Some(stage) => {
            let what = match stage {
                Stage::Serving => "has missed its removal, and takes writes that reach no other region",
                _ => "is being removed",
            };
            (State::Leaving, what, format!("--servers {servers} regions remove {name}"))
        }
    };
    (state, Some(format!("{name} {what}: run `quorate {command}`")))
}

/// Returns a warning if only some regions refuse conditions, as after an interrupted `add`.
fn mixed_conditions(all: &[RegionReport]) -> Option<String> {
    let with = |conditions| {
        let has = |survey: &Survey| {
            survey.conditions == conditions
                && survey.report.state.as_ref().is_some_and(|own| own.stage == Stage::Serving)
        };
        all.iter().find(|listed| listed.survey.as_ref().is_some_and(has)).map(|listed| &listed.region)
    };
    let (local, refusing) = (&with(Conditions::Local)?.name, with(Conditions::Refused)?);
    let (name, servers) = (&refusing.name, refusing.addresses.join(","));
    Some(format!(
        "{name} refuses conditions, but {local} does not: run `quorate regions add {name}={servers} --conditions local`, \
         or that command with `--conditions refused`"
    ))
}
