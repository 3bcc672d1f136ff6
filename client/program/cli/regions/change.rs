//! `quorate regions add` and `remove`: makes a planned change or only prints it, and says what follows.

use std::io::Write;
use std::time::Duration;

use quorate_client::Error;
use quorate_client::internal::RegionsChange;
use quorate_client::regions::{Loss, Named, Plan};
use quorate_command_line::duration;
use quorate_protocol::region::{Conditions, Step};
use serde_json::{Value as Json, json};

use super::super::arguments::Format;
use super::super::exit::{Exit, Failure, exit_of, printed, say, say_for_now};
use super::super::safety::numbered;
use super::super::signals::unless_interrupted;

const RUN_AGAIN: &str = "see `quorate regions`, and run the command again";

/// What a command was asked to do.
#[derive(Clone, Copy)]
pub(super) enum Task<'a> {
    Add(&'a [Named]),
    Remove(&'a str),
}

pub(super) async fn run(
    (task, change): (Task<'_>, RegionsChange<'_>),
    is_dry: bool,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut print = |text, json: Json| {
        printed(writeln!(out, "{}", if format == Format::Json { json.to_string() } else { text }), out)
    };
    if is_dry {
        let steps = steps(task, &change.plan);
        return print(format!("would {}", steps.join("\nwould ")), json!({ "steps": steps }));
    }
    make(&change).await?;
    match (task, change.plan.loss) {
        (Task::Add(named), _) => {
            let names: Vec<_> = named.iter().map(|(name, _)| name).collect();
            let verb = if new_regions(&change.plan).is_empty() { "updated" } else { "added" };
            print(format!("{verb} {}", numbered("region", &names)), json!({ "added": names }))?;
            say("each region needs a running `quorate regions replicate`, which sends its changes");
        }
        (Task::Remove(name), None) => {
            print(format!("removed region {name}"), json!({ "removed": name }))?;
            say(format_args!("{name} keeps its keys, as an ordinary cluster: stop its replicator"));
            if change.plan.drain.is_none() {
                say("if it was removed by force before, the other regions lack its last writes");
            }
        }
        (Task::Remove(name), Some(loss)) => {
            let lost_ms = loss.within.map(|time| time.as_millis() as u64);
            print(
                format!("removed region {name}"),
                json!({ "removed": name, "lost_ms": lost_ms, "lost_since_ms": loss.since }),
            )?;
            say(format_args!("other regions may lack {}", describe_loss(name, loss)));
            if change.plan.steps.iter().all(|(at, _)| change.plan.name(*at) != name) {
                say(format_args!("if {name} comes back, run this again with its --servers"));
            }
        }
    }
    Ok(())
}

fn new_regions(plan: &Plan) -> Vec<&str> {
    let founder = plan.steps.iter().filter(|(_, step)| matches!(step, Step::Join { is_first: true, .. }));
    plan.copying.iter().chain(founder.map(|(at, _)| at)).map(|at| plan.name(*at)).collect()
}

async fn make(change: &RegionsChange<'_>) -> Result<(), Failure> {
    let new = new_regions(&change.plan);
    let advice = match new.is_empty() {
        true => RUN_AGAIN.to_owned(),
        false => {
            format!(
                "{RUN_AGAIN}; or undo the change with `quorate regions remove` of {}",
                new.join(", then ")
            )
        }
    };
    let failure = |error: Error| match exit_of(&error) {
        Exit::Refused => error.into(),
        _ => Failure::of_call(&error, format!("{error}; {advice}")),
    };
    let made = unless_interrupted(async { change.make().await.map_err(failure) }, &advice).await;
    say_for_now("");
    made
}

fn steps(task: Task<'_>, plan: &Plan) -> Vec<String> {
    let regions = |places: &[usize]| {
        let mut names: Vec<_> = places.iter().map(|at| plan.name(*at)).collect();
        names.sort_unstable();
        names.dedup();
        numbered("region", &names)
    };
    let told = regions(&Vec::from_iter(plan.steps.iter().map(|(at, _)| *at)));
    let steps = match task {
        Task::Add(_) => vec![
            Some(format!("tell {told} who the regions are")),
            plan.steps.iter().find_map(|(_, step)| match step {
                Step::SetConditions(Conditions::Local) => {
                    Some("let each region decide conditions by its own copy".into())
                }
                Step::SetConditions(_) => Some("let each region refuse conditions".into()),
                _ => None,
            }),
            (!plan.copying.is_empty()).then(|| format!("copy the shared keys to {}", regions(&plan.copying))),
        ],
        Task::Remove(name) => vec![
            (plan.drain.as_ref().filter(|drain| !drain.to.is_empty()))
                .map(|drain| format!("send the last writes of {name} to {}", regions(&drain.to))),
            plan.loss.map(|loss| format!("give up {}", describe_loss(name, loss))),
            Some(format!("tell {told} that {name} is removed")),
        ],
    };
    steps.into_iter().flatten().collect()
}

fn describe_loss(name: &str, loss: Loss) -> String {
    match loss.within.zip(loss.since.map(|ms| ms / 1000)) {
        Some((time, second)) => format!(
            "the writes at {name} of the last {}, since {:02}:{:02}:{:02} UTC",
            duration::text(Duration::from_secs(time.as_secs() + 1)),
            second / 3600 % 24,
            second / 60 % 60,
            second % 60
        ),
        None => format!("all writes at {name}"),
    }
}

#[test]
fn a_loss_is_rounded_up_and_has_its_time_of_day() {
    let loss = Loss { since: Some(1_000_000_000_900), within: Some(Duration::from_millis(32_100)) };
    assert_eq!(describe_loss("eu", loss), "the writes at eu of the last 33s, since 01:46:40 UTC");
}
