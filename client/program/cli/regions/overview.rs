//! Prints how each region is, and what to do about it. [`findings`](super::findings) decides that.

use std::io::{self, Write};

use quorate_client::Regions;
use quorate_client::regions::{if_moved, if_replaced};
use quorate_command_line::database::keys_with;
use quorate_command_line::escapes::escaped;
use quorate_protocol::health::ProblemKind;
use quorate_protocol::region::{Conditions, Region, Roster};
use serde_json::{Map, Value as Json, json};

use super::super::arguments::Format;
use super::super::exit::Failure;
use super::super::lines::insert_bytes;
use super::super::output::table;
use super::super::safety::count;
use super::super::status::wrapped;
use super::findings::{Findings, Lag, Note, Problem, Row, State};

pub(super) async fn run(regions: &Regions, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let Some(roster) = regions.roster().await? else {
        let text = "the cluster is not a region: `quorate regions add --help` says how to share keys";
        return Ok(writeln!(out, "{}", if format == Format::Json { r#"{"regions":[]}"# } else { text })?);
    };
    let reports = regions.reports().await?;
    let findings = Findings::of(&roster, &reports);
    match format {
        Format::Json => writeln!(out, "{}", json(&roster, &findings))?,
        Format::Text => write_text(out, &roster, &findings)?,
    }
    Ok(())
}

fn json(roster: &Roster, findings: &Findings<'_>) -> Json {
    let mut json = Map::new();
    json.insert("regions".into(), findings.rows.iter().map(row_json).collect());
    json.insert("problems".into(), findings.problems.iter().map(problem_text).collect());
    json.insert("keep_tombstones_ms".into(), roster.keep_ms.into());
    insert_bytes(&mut json, "prefix", Some(&roster.prefix));
    Json::Object(json)
}

fn row_json(Row { region, state, figures }: &Row<'_>) -> Json {
    let figures = figures.as_ref();
    let survey = figures.map(|figures| figures.survey);
    let lags = figures.iter().flat_map(|figures| &figures.lags);
    let lags: Map<_, _> = lags.map(|lag| (lag.behind.name.clone(), lag.ms.into())).collect();
    json!({
        "region": region.name,
        "servers": region.addresses,
        "state": state_name(*state),
        "lag_ms": (!lags.is_empty()).then_some(lags),
        "clock_ahead_ms": figures.map(|figures| figures.clock_ahead_ms),
        "tombstones": figures.map(|figures| figures.tombstones),
        "conflicts": figures.map(|figures| figures.conflicts),
        "upgraded": survey.map(|survey| survey.is_upgraded),
        "conditions": survey.map(|survey| if survey.conditions == Conditions::Local { "local" } else { "refused" }),
        "stamps_ahead_ms": survey.map(|survey| survey.stamps_ahead_ms),
    })
}

fn write_text(
    out: &mut impl Write,
    roster: &Roster,
    Findings { rows, problems, notes }: &Findings<'_>,
) -> io::Result<()> {
    let verdict = if problems.is_empty() { "well" } else { "has problems" };
    let regions = count(rows.len() as u64, "region");
    writeln!(out, "{verdict}: the {} are shared by {regions}", keys_with(&roster.prefix))?;
    let mut table = table(["region", "state", "lag behind", "clock", "tombstones", "conflicts"]);
    writeln!(out, "{}", table.add_rows(rows.iter().map(cells)))?;
    for line in problems.iter().map(problem_text).chain(notes.iter().map(note_text)) {
        write!(out, "{}", wrapped("- ", &escaped(line.as_bytes())))?;
    }
    Ok(())
}

fn cells(Row { region, state, figures }: &Row<'_>) -> [String; 6] {
    let [lags, clock, tombstones, conflicts] = match figures {
        None => Default::default(),
        Some(figures) => [
            figures.lags.iter().map(lag_text).collect::<Vec<_>>().join("\n"),
            format!("{:+} ms", figures.clock_ahead_ms),
            figures.tombstones.to_string(),
            figures.conflicts.to_string(),
        ],
    };
    [region.name.clone(), state_name(*state).into(), lags, clock, tombstones, conflicts]
}

fn lag_text(Lag { behind, ms }: &Lag<'_>) -> String {
    match ms {
        Some(ms) => format!("{}: {:.1} s", behind.name, *ms as f64 / 1e3),
        None => format!("{}: nothing yet", behind.name),
    }
}

/// The name in the table. Programs read it in the JSON output.
fn state_name(state: State<'_>) -> &'static str {
    match state {
        State::Serving => "serving",
        State::NotAdded => "not added",
        State::Copying => "copying",
        State::Leaving | State::MissedRemoval => "leaving",
        State::Removed => "removed",
        State::EarlierCopy => "earlier copy",
        State::Replaced => "replaced",
        State::Refuses(_) => "refuses",
        State::Moved | State::NotReached(_) => "not reached",
    }
}

fn problem_text(problem: &Problem<'_>) -> String {
    match problem {
        Problem::State(region, state) => state_text(region, *state),
        Problem::Clock(Region { name, .. }) => {
            format!("the clocks of {name} and of this machine differ: synchronise them with NTP")
        }
        Problem::Reported(region, problem) if problem.kind == ProblemKind::Obstacle => {
            format!("{} refuses writes: {}", region.name, problem.text)
        }
        Problem::Reported(_, problem) => problem.text.clone(),
        Problem::MixedConditions { refusing: Region { name, addresses, .. }, local } => format!(
            "{name} refuses conditions, but {} does not: run `quorate regions add {name}={} --conditions local`, or \
             that command with `--conditions refused`",
            local.name,
            addresses.join(",")
        ),
    }
}

/// Describes a state, with the command that ends it.
fn state_text(Region { name, addresses, .. }: &Region, state: State<'_>) -> String {
    let servers = addresses.join(",");
    let remove_there = format!("run `quorate --servers {servers} regions remove {name}`");
    match state {
        State::Serving | State::EarlierCopy => format!("{name}: {}", state_name(state)),
        State::NotAdded | State::Copying => {
            format!("{name} is being added: run `quorate regions add {name}={servers}`")
        }
        State::Leaving => format!("{name} is being removed: {remove_there}"),
        State::MissedRemoval => {
            format!(
                "{name} has missed its removal, and takes writes that reach no other region: {remove_there}"
            )
        }
        State::Removed => format!("{name} has left: run `quorate regions remove {name}`"),
        State::Replaced => if_replaced(name),
        State::Moved => format!("{name} at {servers}: only another cluster answers; {}", if_moved(name)),
        State::Refuses(error) => format!("{name} refuses: {error}; see --credentials"),
        State::NotReached(error) => format!("{name} at {servers}: {error}; {}", if_moved(name)),
    }
}

fn note_text(note: &Note<'_>) -> String {
    match note {
        Note::LocalConditions(Region { name, .. }) => format!("{name} decides conditions by its own copy"),
        Note::StampsAhead { region, ms } => format!(
            "{} has keys that a wrong clock has dated {} s ahead: in their conflicts, the later write may lose",
            region.name,
            ms / 1000
        ),
        Note::NoWrites => {
            "no such key was written yet: check the prefix and the Redis database of your applications".into()
        }
    }
}
