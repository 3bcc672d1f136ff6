//! `--dry-run`: puts a plan into words.

use quorate_client::shards::overview::{Plan, Survey, Task};
use serde_json::{Value as Json, json};

use super::super::arguments::ShardsCommand;
use super::super::safety::{count, numbered};
use super::{move_json, move_words};

/// The task of a dry run, its addresses, and whether it is forced; none if the command is no dry run.
pub(super) fn task(command: &ShardsCommand) -> Option<(Task, &[String], bool)> {
    let (dry, task, addresses, is_forced): (_, _, &[String], _) = match command {
        ShardsCommand::Add { nodes, dry, force } => (dry, Task::Add, nodes, *force),
        ShardsCommand::Rebalance { dry, force } => (dry, Task::Rebalance, &[], force.force),
        ShardsCommand::Move { slots, to, dry, force } => {
            (dry, Task::Move(slots.clone(), *to), &[], force.force)
        }
        ShardsCommand::Remove { number, dry, force } => (dry, Task::Remove(*number), &[], force.force),
        ShardsCommand::Repair { restored, accept_empty, force, dry } => {
            (dry, Task::Repair { accept_empty: *accept_empty }, restored, *force)
        }
        ShardsCommand::Slot { .. } => return None,
    };
    dry.dry_run.then_some((task, addresses, is_forced))
}

/// Returns the plan as text and as JSON.
pub(super) fn describe(task: &Task, survey: &Survey, plan: &Plan) -> (String, Json) {
    let steps = steps(task, survey, plan);
    let moves = plan
        .moves
        .iter()
        .map(|planned| format!("move {}", move_words(planned.from, planned.to, &planned.slots)));
    let lines: Vec<_> = moves.chain(steps.clone()).map(|step| format!("would {step}")).collect();
    let text = match task {
        _ if !lines.is_empty() => lines.join("\n"),
        Task::Repair { .. } => "nothing has to be repaired".into(),
        _ => "no slot has to move".into(),
    };
    let moves_json = plan.moves.iter().map(|planned| move_json(planned.from, planned.to, &planned.slots));
    let mut json = json!({ "moves": Json::from_iter(moves_json) });
    if !steps.is_empty() {
        json["steps"] = steps.into();
    }
    (text, json)
}

/// Describes all steps of the plan except its new moves.
fn steps(task: &Task, survey: &Survey, plan: &Plan) -> Vec<String> {
    let at =
        |shard| plan.map.location(shard).map(|location| location.addresses.join(",")).unwrap_or_default();
    let mut steps = Vec::new();
    for (seen, _) in survey.news() {
        let is_replaced = !plan.map.names(seen.shard(), seen.report.cluster);
        let what = if is_replaced {
            "to stop serving, as it was replaced"
        } else {
            "where the shards and slots are"
        };
        steps.push(format!("tell shard {} at {} {what}", seen.shard(), seen.address()));
    }
    match (plan.added, &plan.hindrance) {
        (Some(shard), _) => steps.push(format!("add the cluster at {} as shard {shard}", at(shard))),
        (_, Some(error)) => steps.push(format!("then fail: {error}")),
        _ => steps.extend(survey.moves().map(|moving| {
            let verb = if plan.calls_off(moving) { "cancel" } else { "complete" };
            format!("{verb} the open move of {}", move_words(moving.id.from, moving.to, &moving.slots))
        })),
    }
    let from = plan.users_from.and_then(|id| Some(survey.cluster(id)?.shard()));
    if let Some(from) = from.filter(|_| !plan.users_to.is_empty()) {
        steps.push(format!("copy the users of shard {from} to {}", numbered("shard", &plan.users_to)));
    }
    for (shard, slots) in &plan.settlement.slots {
        let slots = count(slots.len() as u64, "slot");
        steps.push(format!("let the cluster at {} serve {slots} as shard {shard}", at(*shard)));
    }
    if !plan.settlement.lost.is_empty() {
        steps.push(format!("give up the keys of the slots {}", plan.settlement.lost));
    }
    if let Task::Remove(shard) = task {
        steps.push(format!("remove shard {shard}"));
    }
    steps
}
