//! Remarks that are printed with the results of a report: all warnings in their order, and what happened in single runs.

use super::caveats::caveats;
use super::charts::fault_in_words;
use super::troubles;
use crate::analysis;
use crate::analysis::rows::Row;
use crate::model::grouping::group_by;
use crate::model::report::{Calls, CatchUp, Event, Percentile, Report, Run, State, Verified};
use crate::model::units::{counted, named_nodes, show_bytes, show_count, show_seconds, us};

/// If a fault stopped writes for more than this many seconds, the remark on the fault says for how long.
const STOPPED_MIN_S: f64 = 0.05;

/// A shorter catch-up would be shown as a rounding error, so the remark says "at once".
const CATCH_UP_MIN_S: f64 = 0.05;

/// All troubles and caveats. The worst comes first.
pub(super) fn warnings(report: &Report) -> Vec<String> {
    troubles(report).into_iter().chain(unfinished(report)).chain(caveats(report, usize::MAX)).collect()
}

/// What a reader must know before the answer. The worst comes first.
pub(super) fn alarms(report: &Report) -> Vec<String> {
    troubles::unexpected(report).into_iter().chain(unfinished(report)).collect()
}

/// Formats a ratio, such as `1.50 ×`.
pub(super) fn times(ratio: f64) -> String {
    format!("{} ×", super::spread::ratio(ratio))
}

/// Where and when a report was measured.
pub(super) fn conditions(report: &Report) -> String {
    let here = &report.environment;
    format!(
        "All servers and the load shared one machine with {} and {} per sync. Measured on {} with Quorate {}, \
         commit {:.8}{}.",
        counted(here.cores as u64, "core"),
        here.sync_time(),
        here.time.split('T').next().unwrap_or_default(),
        here.version,
        here.commit,
        if here.dirty == Some(true) { " with changes" } else { "" }
    )
}

fn unfinished(report: &Report) -> Option<String> {
    let why = match (report.state, &report.error) {
        (State::Complete, _) => return None,
        (State::Running, _) => " yet: the harness still runs, or was killed.".to_owned(),
        (State::Failed, Some(error)) => format!(". The measurement failed: {error}"),
        _ => ".".to_owned(),
    };
    Some(format!("Not all that was asked for was measured{why}"))
}

/// Returns remarks on single runs. Each line has the names of some runs, followed by the remarks that apply
/// to exactly these runs. No remark appears twice.
pub(super) fn of_rows(rows: &[Row<'_>]) -> Vec<String> {
    let mut remarks = Vec::new();
    for (number, row) in rows.iter().enumerate() {
        for run in &row.runs {
            // A fault has different effects in each repeat of a case, so only the faults of one repeat are
            // described.
            let is_told = run.events.is_empty() || std::ptr::eq(*run, row.typical());
            for remark in problems(run).into_iter().chain(if is_told { events(run) } else { Vec::new() }) {
                remarks.push((remark, (number, run.repeat)));
            }
        }
    }
    let by_text = group_by(remarks, |(text, _), (other, _)| text == other);
    let with_runs =
        by_text.iter().map(|same| (same[0].0.as_str(), Vec::from_iter(same.iter().map(|(_, run)| *run))));
    let lines = group_by(with_runs, |(_, runs), (_, others)| runs == others).into_iter().map(|remarks| {
        let (texts, runs): (Vec<_>, Vec<_>) = remarks.into_iter().unzip();
        format!("{}: {}", names(rows, &runs[0]), texts.join("; "))
    });
    lines.collect()
}

/// Returns the text that says to which runs a remark applies. `runs` has the row and the repeat number of
/// each run. A row is listed by its name, with repeat numbers if only some of its runs are meant. A whole
/// section of the table is listed under one name, and the whole report as "all cases".
fn names(rows: &[Row<'_>], runs: &[(usize, u32)]) -> String {
    if rows.len() > 1 && runs.len() == rows.iter().map(|row| row.runs.len()).sum::<usize>() {
        return "all cases".to_owned();
    }
    let of_a_row = |of: &[(usize, u32)]| {
        let row = &rows[of[0].0];
        let repeats: Vec<_> = of.iter().map(|(_, repeat)| repeat.to_string()).collect();
        match (of.len() == row.runs.len(), repeats.len()) {
            (true, _) => row.name.clone(),
            (false, 1) => format!("{}, repeat {}", row.name, repeats[0]),
            (false, _) => format!("{}, repeats {}", row.name, repeats.join(" and ")),
        }
    };
    let of_a_section = |of: &[(usize, u32)]| {
        let section = &rows[of[0].0].section;
        let all: Vec<_> = rows.iter().filter(|row| row.section == *section).collect();
        match all.len() > 1 && of.len() == all.iter().map(|row| row.runs.len()).sum::<usize>() {
            true => format!("{section}, all quorums"),
            false => of.chunk_by(|one, next| one.0 == next.0).map(of_a_row).collect::<Vec<_>>().join("; "),
        }
    };
    let same_section = |one: &(usize, u32), next: &(usize, u32)| rows[one.0].section == rows[next.0].section;
    runs.chunk_by(same_section).map(of_a_section).collect::<Vec<_>>().join("; ")
}

/// Remarks on problems that make the results of a run doubtful.
fn problems(run: &Run) -> Vec<String> {
    let mut remarks = Vec::new();
    if run.interrupted {
        remarks.push(format!("interrupted after {:.1} s, and not verified", run.duration_s));
    }
    remarks.extend(run.verified.iter().flat_map(verified));
    remarks.extend(analysis::troubles::of_run(run).iter().map(troubles::describe));
    let generator = &run.generator;
    if generator.fell_behind {
        let delay = generator.schedule_lag_us.known(Percentile::P99);
        let delay = delay.map_or(String::new(), |delay| format!(", p99 of the delay {}", us(Some(delay))));
        remarks.push(format!(
            "the load generator was too slow and may have shaped the results: {} of {} calls were sent late{delay}",
            show_count(generator.late),
            show_count(generator.scheduled),
        ));
    }
    remarks
}

/// Remarks on the faults of a run, and on their possible effects.
fn events(run: &Run) -> Vec<String> {
    let mut remarks = Vec::new();
    remarks.extend(describe_failed_calls(&run.writes, "write"));
    remarks.extend(run.reads.as_ref().and_then(|reads| describe_failed_calls(reads, "read")));
    if !run.events.is_empty() {
        let events: Vec<_> = run.events.iter().map(|event| fault(run, event)).collect();
        remarks.push(format!("injected faults: {}", events.join(", ")));
    }
    remarks.extend(
        run.disk_loss().map(|loss| format!("{} lost", counted(loss.lost_writes, "acknowledged write"))),
    );
    remarks.extend(describe_leader_changes(run));
    remarks.extend(run.catch_ups.iter().map(catch_up));
    for follower in run.followers.iter().filter(|follower| follower.probes_failed > 0) {
        let failed = counted(follower.probes_failed, "probe");
        remarks.push(format!("node {} did not answer {failed} in time", follower.node));
    }
    remarks
}

/// Describes a fault, and how long writes stopped because of it.
fn fault(run: &Run, event: &Event) -> String {
    let fault = fault_in_words(run, event.t_s, &event.what);
    let effect = run.effects.iter().find(|effect| effect.t_s == event.t_s && effect.what == event.what);
    match effect.map(|effect| effect.without_writes_s) {
        Some(None) => format!("{fault} (no writes until the run ended)"),
        Some(Some(stopped_s)) if stopped_s > STOPPED_MIN_S => {
            format!("{fault} (no writes for {})", us(Some(stopped_s * 1e6)))
        }
        _ => fault,
    }
}

/// Describes how many calls were not acknowledged, and why.
fn describe_failed_calls(calls: &Calls, kind: &str) -> Option<String> {
    let outcomes = [(calls.refused, "refused"), (calls.unknown, "with an unknown outcome")];
    let outcomes = outcomes.into_iter().filter(|(count, _)| *count > 0);
    let outcomes: Vec<_> = outcomes
        .map(|(count, outcome)| format!("{} {kind}{} {outcome}", show_count(count), plural(count)))
        .collect();
    if outcomes.is_empty() {
        return None;
    }
    let is_only = calls.reasons.len() == 1;
    let reasons = calls.reasons.iter().map(|(reason, calls)| match is_only {
        true => reason.clone(),
        false => format!("{reason}: {}", show_count(*calls)),
    });
    let reasons: Vec<_> = reasons.collect();
    let reasons = if reasons.is_empty() { String::new() } else { format!(" ({})", reasons.join(", ")) };
    Some(format!("{}{reasons}", outcomes.join(" and ")))
}

fn plural(count: u64) -> &'static str {
    if count == 1 { "" } else { "s" }
}

fn verified(verified: &Verified) -> Vec<String> {
    let mut remarks = Vec::new();
    if verified.lost > 0 {
        let first = verified.first.as_ref().map_or(String::new(), |first| format!(", the first: {first}"));
        remarks.push(format!("{} KEYS LOST OR WRONG{first}", show_count(verified.lost)));
    }
    if !verified.differing.is_empty() {
        remarks.push(format!("REPLICAS DIFFER from the leader: {}", named_nodes(&verified.differing)));
    }
    remarks
}

/// Describes changes of the leader, and how they affect the results.
fn describe_leader_changes(run: &Run) -> Option<String> {
    let is_of_a_cluster = run.peer.is_none() && !run.nodes.is_empty();
    if is_of_a_cluster && !run.nodes.iter().any(|node| node.leader) {
        return Some("there was no leader at the end of the run, so the lag is unknown".to_owned());
    }
    let changes = run
        .leaders
        .iter()
        .map(|seen| format!("node {} was seen to lead at {}", seen.node, show_seconds(seen.t_s)));
    let changes = changes.collect::<Vec<_>>().join(", ");
    (!changes.is_empty()).then(|| format!("{changes}, and the lag counts from the last election"))
}

/// Describes how a follower caught up.
pub(super) fn catch_up(catch_up: &CatchUp) -> String {
    let behind = format!(
        "node {} was {} entries ({}) behind at {}",
        catch_up.node,
        show_count(catch_up.entries),
        show_bytes(catch_up.bytes),
        show_seconds(catch_up.t_s)
    );
    match catch_up.drained_s {
        Some(drained) if drained < CATCH_UP_MIN_S => format!("{behind} and caught up at once"),
        Some(drained) => format!("{behind} and from then caught up within {}", show_seconds(drained)),
        None => format!("{behind} and had not caught up when the run ended"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::rows::rows;
    use crate::model::failure::Failure;
    use crate::model::plan::System;
    use crate::model::report::sample::{report, run, run_with_a_kill, run_with_a_pause};

    fn remarks(change: impl FnOnce(&mut Run)) -> String {
        let mut run = run(3);
        change(&mut run);
        let mut report = report();
        report.runs = vec![run];
        of_rows(&rows(&report)).join("\n")
    }

    #[test]
    fn a_good_run_needs_no_remark() {
        assert_eq!(remarks(|_| ()), "");
        assert_eq!(warnings(&crate::model::report::sample::whole()), [""; 0]);
    }

    #[test]
    fn calls_without_success_are_told_with_their_reasons() {
        let said = remarks(|run| {
            (run.writes.refused, run.writes.unknown) = (1_200, 1);
            run.writes.reasons = [("no quorum".to_owned(), 1_200), ("deadline".to_owned(), 1)].into();
        });
        assert_eq!(
            said,
            "quorum 3: 1,200 writes refused and 1 write with an unknown outcome (deadline: 1, no quorum: 1,200)"
        );
    }

    #[test]
    fn losses_cannot_be_missed() {
        let verified = Verified { lost: 2, differing: vec![3], ..Verified::default() };
        let said = remarks(|run| run.verified = Some(verified));
        assert_eq!(said, "quorum 3: 2 KEYS LOST OR WRONG; REPLICAS DIFFER from the leader: node 3");
    }

    #[test]
    fn doubtful_figures_are_told() {
        let said = remarks(|run| {
            (run.interrupted, run.duration_s) = (true, 3.21);
            (run.generator.fell_behind, run.generator.late) = (true, 99);
            run.followers[0].probes_failed = 1;
        });
        for phrase in ["interrupted after 3.2 s", "99 of 390,000 calls were sent late", "1 probe"] {
            assert!(said.contains(phrase), "{phrase}: {said}");
        }
    }

    #[test]
    fn a_remark_about_several_runs_is_made_once() {
        let mut report = report();
        report.runs = vec![run(1), run(2), run(2), run(2)];
        report.runs.iter_mut().enumerate().for_each(|(number, run)| run.repeat = number.max(1) as u32);
        let said = |report: &Report| of_rows(&rows(report));
        let refuse = |runs: &mut [Run]| runs.iter_mut().for_each(|run| run.writes.refused = 1);
        refuse(&mut report.runs[2..]);
        assert_eq!(said(&report), ["quorum 2, repeats 2 and 3: 1 write refused"]);
        refuse(&mut report.runs[1..]);
        assert_eq!(said(&report), ["quorum 2: 1 write refused"]);
        refuse(&mut report.runs);
        assert_eq!(said(&report), ["all cases: 1 write refused"]);
    }

    #[test]
    fn faults_and_what_came_of_them_are_told() {
        let mut report = report();
        report.runs = vec![run_with_a_pause()];
        let catch_ups = &mut report.runs[0].catch_ups;
        catch_ups.push(CatchUp { drained_s: None, ..catch_ups[0].clone() });
        let said = of_rows(&rows(&report)).join("\n");
        for phrase in ["injected faults: node 3 paused at 2.5 s, ", "within 0.4 s", "had not caught up"] {
            assert!(said.contains(phrase), "{phrase}: {said}");
        }
    }

    #[test]
    fn of_repeats_with_faults_one_is_described_with_the_time_without_writes() {
        let mut report = report();
        report.runs = (1..=3).map(|repeat| Run { repeat, ..run_with_a_kill(2, 0.66) }).collect();
        assert_eq!(
            of_rows(&rows(&report)),
            [
                "quorum 2, repeat 2: injected faults: leader (node 1) killed at 2.5 s (no writes for 660 ms), node 1 \
                 restarted at 5 s; node 2 was seen to lead at 3.1 s, and the lag counts from the last election",
            ]
        );
    }

    #[test]
    fn writes_that_did_not_go_on_after_a_fault_are_told() {
        let mut report = report();
        report.runs = vec![run_with_a_kill(2, 0.66)];
        report.runs[0].effects[1].without_writes_s = None;
        let said = of_rows(&rows(&report)).join("\n");
        assert!(said.contains("node 1 restarted at 5 s (no writes until the run ended)"), "{said}");
    }

    #[test]
    fn the_conditions_cover_the_disk_of_every_node() {
        let mut report = report();
        report.environment = crate::model::report::sample::environment_with_disks(&[
            ("ext4", 120),
            ("tmpfs", 1),
            ("xfs", 900),
        ]);
        report.environment.node_disks[2].fsync.settled = false;
        let said = warnings(&report).join("\n");
        assert!(
            said.contains("The data of node 2 was in memory (tmpfs)") && said.contains("not at rest"),
            "{said}"
        );
        assert!(conditions(&report).contains("1 µs to 900 µs per sync"), "{}", conditions(&report));
    }

    #[test]
    fn conditions_that_spoil_a_report_are_told() {
        let mut report = report();
        report.environment.profile = "debug".to_owned();
        report.environment.file_system = "tmpfs".to_owned();
        report.environment.fsync.settled = false;
        report.close(Err(&Failure::Lost("3 keys".to_owned())));
        let said = warnings(&report).join("\n");
        for phrase in
            ["Not all", "The measurement failed: 3 keys", "debug build", "in memory (tmpfs)", "not at rest"]
        {
            assert!(said.contains(phrase), "{phrase}: {said}");
        }
        let connected = System::Connected(vec!["10.0.0.1:7401".to_owned()]);
        report.plan.cases.iter_mut().for_each(|case| case.system = connected.clone());
        let said = warnings(&report).join("\n");
        assert!(said.contains("debug build") && !said.contains("memory") && !said.contains("disk"), "{said}");
    }
}
