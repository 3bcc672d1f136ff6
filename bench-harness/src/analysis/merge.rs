//! Merges reports from several machines, whose load generators loaded one cluster at the same time.
//!
//! For each run, the calls, latency histograms and rates of all generators are added up. All generators
//! observed the same cluster, so data on followers and nodes comes from only one report. The merged cases
//! have the clients and the rate of all generators together, as this is the load that the cluster had.
//!
//! Some figures cannot be added. For each second, the merged report has the highest latency quantiles of any
//! generator, which is an upper bound. The resources of the generators' machines are left out. The
//! environment is that of the first report.
//!
//! Reports are refused if their plans differ in more than the seed. Runs that were not measured at the same
//! time are refused too: their sum would be a load that the cluster never had.

use anyhow::Context;

use crate::model::failure::Failure;
use crate::model::plan::{Arrivals, Case, Plan, System};
use crate::model::report::Verified;
use crate::model::report::{Calls, Copies, Generator, Report, Run, Second, State, Stop, tenths};
use crate::model::units::counted;

/// Reports are merged only if all load generators measured at the same time for at least this fraction of the
/// longest run.
const OVERLAP_MIN: f64 = 0.5;

/// Merges several reports into one. A single report stays as it is. Refuses reports that cannot be merged.
pub fn merge(mut reports: Vec<Report>) -> Result<Report, Failure> {
    let Some((first, others)) = reports.split_first() else {
        return Err(Failure::WrongUse("there is no report to merge: name at least one".to_owned()));
    };
    if others.is_empty() {
        return Ok(reports.remove(0));
    }
    check_mergeable(first, others).map_err(Failure::WrongUse)?;
    let runs: Result<Vec<_>, Failure> = first.runs.iter().map(|run| merge_runs(run, &reports)).collect();
    let generators = reports.len() as u32;
    Ok(Report {
        schema: first.schema,
        state: worst_state(&reports),
        error: reports.iter().find_map(|report| report.error.clone()),
        environment: first.environment.clone(),
        plan: Plan {
            cases: first.plan.cases.iter().map(|case| loaded_by(generators, case)).collect(),
            ..first.plan.clone()
        },
        runs: runs?,
        goal: None,
        conditions: Vec::new(),
    })
}

/// Whether these reports can be merged. An error is one sentence that gives the reason.
fn check_mergeable(first: &Report, others: &[Report]) -> Result<(), String> {
    let reports = || std::iter::once(first).chain(others);
    let is_connected = |case: &Case| matches!(case.system, System::Connected(_));
    if !reports().flat_map(|report| &report.plan.cases).all(is_connected) {
        return Err(
            "only reports of one running cluster can be merged: start a cluster, then measure it from all \
             machines at the same time, with --connect"
                .to_owned(),
        );
    }
    if reports().any(|report| report.goal.is_some()) {
        return Err(
            "reports of --slo cannot be merged, as each machine has searched for its own maximum throughput: measure \
             with --rate"
                .to_owned(),
        );
    }
    for (position, other) in others.iter().enumerate() {
        if (Plan { seed: first.plan.seed, ..other.plan.clone() }) != first.plan {
            return Err(format!(
                "report {} was measured with another plan than report 1: use one plan on all machines, with --plan",
                position + 2
            ));
        }
        if other.runs.len() != first.runs.len() {
            return Err(format!(
                "report {} has {}, but report 1 has {}: merge reports of machines that have measured the whole plan",
                position + 2,
                counted(other.runs.len() as u64, "run"),
                counted(first.runs.len() as u64, "run")
            ));
        }
    }
    Ok(())
}

/// The worst state that any of the reports has.
fn worst_state(reports: &[Report]) -> State {
    let all = || reports.iter().map(|report| report.state);
    let worst = [State::Failed, State::Interrupted, State::Running].into_iter();
    worst.into_iter().find(|state| all().any(|one| one == *state)).unwrap_or(State::Complete)
}

/// The case with the load of all generators together.
fn loaded_by(generators: u32, case: &Case) -> Case {
    let mut case = case.clone();
    case.load.clients *= generators;
    if let Arrivals::Open { per_second, .. } = &mut case.load.arrivals {
        *per_second *= f64::from(generators);
    }
    case
}

/// Merges a run of the first report with the same run of the others.
fn merge_runs(first: &Run, reports: &[Report]) -> Result<Run, Failure> {
    let name = format!("the run \"{}, repeat {}\"", first.case, first.repeat);
    let is_same = |run: &&Run| (run.case_number, run.repeat) == (first.case_number, first.repeat);
    let runs: Option<Vec<&Run>> = reports.iter().map(|report| report.runs.iter().find(is_same)).collect();
    let Some(runs) = runs else {
        return Err(Failure::WrongUse(format!(
            "{name} is not in all reports: merge reports of machines that have measured the whole plan"
        )));
    };
    if runs.iter().any(|run| run.case != first.case) {
        return Err(Failure::WrongUse(format!(
            "{name} was measured on clusters that differ: the reports must be of one cluster"
        )));
    }
    // Runs before release 0.1.3 have no id.
    let is_twin = |one: &Run, other: &Run| one == other || one.ids.iter().any(|id| other.ids.contains(id));
    if (1..runs.len()).any(|at| runs[..at].iter().any(|earlier| is_twin(earlier, runs[at]))) {
        return Err(Failure::WrongUse(format!("{name} comes twice: name the report of each generator once")));
    }
    if !overlap_enough(&runs) {
        return Err(Failure::WrongUse(format!(
            "{name} was not measured at the same time on all machines: check that their clocks agree, and \
             start all measurements together, with --in-order if the plan repeats cases"
        )));
    }
    Ok(sum_runs(first, &runs).with_context(|| format!("{name} cannot be merged"))?)
}

/// Whether the runs were measured at the same time for long enough to be merged.
fn overlap_enough(runs: &[&Run]) -> bool {
    let end = |run: &&Run| run.began_unix_ms as f64 + run.duration_s * 1e3;
    let begin = runs.iter().map(|run| run.began_unix_ms as f64).fold(0.0, f64::max);
    let together_ms = runs.iter().map(end).fold(f64::INFINITY, f64::min) - begin;
    together_ms >= longest_s(runs) * 1e3 * OVERLAP_MIN
}

fn longest_s(runs: &[&Run]) -> f64 {
    runs.iter().map(|run| run.duration_s).fold(0.0, f64::max)
}

/// Adds up the results of the runs. Times in the result count from the beginning of the earliest run.
fn sum_runs(first: &Run, runs: &[&Run]) -> anyhow::Result<Run> {
    let others = &runs[1..];
    let began_unix_ms = runs.iter().map(|run| run.began_unix_ms).min().unwrap_or(first.began_unix_ms);
    let writes = others.iter().try_fold(first.writes.clone(), |sum, run| added_calls(&sum, &run.writes))?;
    let reads = others.iter().try_fold(first.reads.clone(), |sum, run| match (&sum, &run.reads) {
        (Some(sum), Some(reads)) => added_calls(sum, reads).map(Some),
        _ => Ok(None),
    })?;
    let generator =
        others.iter().try_fold(first.generator.clone(), |sum, run| added_generators(&sum, &run.generator))?;
    let watcher = runs.iter().find(|run| !run.followers.is_empty()).unwrap_or(&first);
    let mut sum = Run {
        began_unix_ms,
        duration_s: longest_s(runs),
        interrupted: runs.iter().any(|run| run.interrupted),
        reads,
        generator,
        seconds: merge_seconds(runs, began_unix_ms),
        harness: None,
        machine: None,
        others_share: None,
        verified: merge_verified(runs),
        slices: Vec::new(),
        restart: None,
        receipts: merge_receipts(runs)?,
        ids: runs.iter().flat_map(|run| run.ids.clone()).collect(),
        reads_missed: runs.iter().map(|run| run.reads_missed).sum(),
        reads_stale: runs.iter().map(|run| run.reads_stale).sum(),
        stall_max_us: runs.iter().filter_map(|run| run.stall_max_us).max(),
        stops: stops(runs, began_unix_ms),
        case: loaded_by(runs.len() as u32, &first.case),
        ..(*watcher).clone()
    };
    shift_times(&mut sum, (watcher.began_unix_ms - began_unix_ms) as f64 / 1e3);
    // Each node's cost per write was computed by dividing its total cost by the writes of one generator. But
    // the node served all generators. So the cost is scaled down by that generator's share of the writes.
    let part = watcher.writes.acknowledged as f64 / writes.acknowledged.max(1) as f64;
    for node in &mut sum.nodes {
        node.cpu_us_per_write = node.cpu_us_per_write.map(|cpu_us| tenths(cpu_us * part));
        node.disk_bytes_per_write = node.disk_bytes_per_write.map(|bytes| tenths(bytes * part));
    }
    sum.writes = writes;
    Ok(sum)
}

/// Adds `by_s` seconds to all times of a run, so that they count from the beginning of the earliest run.
fn shift_times(run: &mut Run, by_s: f64) {
    let samples = run.followers.iter_mut().flat_map(|follower| &mut follower.samples);
    let times = samples
        .map(|sample| &mut sample.t_s)
        .chain(run.events.iter_mut().map(|event| &mut event.t_s))
        .chain(run.catch_ups.iter_mut().map(|catch_up| &mut catch_up.t_s))
        .chain(run.effects.iter_mut().map(|effect| &mut effect.t_s))
        .chain(run.leaders.iter_mut().map(|leader| &mut leader.t_s));
    times.for_each(|t_s| *t_s += by_s);
}

/// The stops of the generator that had the longest one.
fn stops(runs: &[&Run], began_unix_ms: u64) -> Option<Vec<Stop>> {
    let worst = runs.iter().max_by_key(|run| run.stall_max_us)?;
    let later_s = (worst.began_unix_ms - began_unix_ms) as f64 / 1e3;
    Some(worst.stops.as_ref()?.iter().map(|stop| Stop { t_s: stop.t_s + later_s, ..*stop }).collect())
}

fn merge_receipts(runs: &[&Run]) -> anyhow::Result<Option<Vec<Copies>>> {
    let mut sums: Vec<Copies> = Vec::new();
    for more in runs.iter().flat_map(|run| run.receipts.iter().flatten()) {
        match sums.iter_mut().find(|sum| sum.copies == more.copies) {
            Some(sum) => sum.latency_us = sum.latency_us.merged(&more.latency_us)?,
            None => sums.push(more.clone()),
        }
    }
    Ok(runs[0].receipts.is_some().then_some(sums))
}

fn added_calls(one: &Calls, other: &Calls) -> anyhow::Result<Calls> {
    let mut reasons = one.reasons.clone();
    for (reason, count) in &other.reasons {
        *reasons.entry(reason.clone()).or_default() += count;
    }
    Ok(Calls {
        acknowledged: one.acknowledged + other.acknowledged,
        refused: one.refused + other.refused,
        unknown: one.unknown + other.unknown,
        reasons,
        per_second: tenths(one.per_second + other.per_second),
        latency_us: one.latency_us.merged(&other.latency_us)?,
        service_us: one.service_us.merged(&other.service_us)?,
    })
}

fn added_generators(one: &Generator, other: &Generator) -> anyhow::Result<Generator> {
    Ok(Generator {
        scheduled: one.scheduled + other.scheduled,
        issued: one.issued + other.issued,
        schedule_lag_us: one.schedule_lag_us.merged(&other.schedule_lag_us)?,
        waited_for_slot: one.waited_for_slot + other.waited_for_slot,
        late: one.late + other.late,
        fell_behind: one.fell_behind || other.fell_behind,
    })
}

/// Calls and latencies of all runs together, for each second. The runs began at different times, so their
/// seconds are matched to the nearest whole second.
fn merge_seconds(runs: &[&Run], began_unix_ms: u64) -> Vec<Second> {
    let mut all = Vec::new();
    for run in runs {
        let offset = (run.began_unix_ms - began_unix_ms + 500) as usize / 1_000;
        all.resize(all.len().max(offset + run.seconds.len()), Second::default());
        for (sum, second) in all[offset..].iter_mut().zip(&run.seconds) {
            *sum = Second {
                writes: sum.writes + second.writes,
                reads: sum.reads + second.reads,
                refused: sum.refused + second.refused,
                unknown: sum.unknown + second.unknown,
                p50_us: sum.p50_us.max(second.p50_us),
                p99_us: sum.p99_us.max(second.p99_us),
                max_us: sum.max_us.max(second.max_us),
                answered: sum.answered + second.answered,
            };
        }
    }
    all
}

/// Combines the results of the runs' checks for lost writes and differing replicas. A problem that any check
/// found is always returned. Otherwise the result is None if some run was not checked.
fn merge_verified(runs: &[&Run]) -> Option<Verified> {
    let checked: Vec<_> = runs.iter().filter_map(|run| run.verified.as_ref()).collect();
    let mut sum = Verified::default();
    for one in &checked {
        sum.keys += one.keys;
        sum.lost += one.lost;
        sum.differing.extend(&one.differing);
        sum.unchecked.extend(&one.unchecked);
        sum.first = sum.first.or_else(|| one.first.clone());
    }
    for nodes in [&mut sum.differing, &mut sum.unchecked] {
        nodes.sort_unstable();
        nodes.dedup();
    }
    (checked.len() == runs.len() || !sum.is_clean()).then_some(sum)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::model::plan::Spacing;
    use crate::model::report::{Distribution, sample};

    /// The report of a generator that began `after_ms` milliseconds after the first one.
    fn report(after_ms: u64) -> Report {
        let mut report = sample::whole();
        let servers = vec!["10.0.0.1:7401".to_owned(), "10.0.0.2:7401".to_owned()];
        let runs = report.runs.iter_mut().map(|run| &mut run.case);
        for case in report.plan.cases.iter_mut().chain(runs) {
            case.system = System::Connected(servers.clone());
        }
        report.plan.seed = after_ms;
        for run in &mut report.runs {
            run.began_unix_ms += after_ms;
            run.ids = vec![fastrand::u64(..).to_string()];
        }
        report
    }

    fn refused(reports: Vec<Report>) -> String {
        let Err(Failure::WrongUse(advice)) = merge(reports) else { panic!("they were merged") };
        assert_eq!(advice.lines().count(), 1, "{advice}");
        advice
    }

    #[test]
    fn a_run_counts_once_also_as_a_part_of_a_merged_one_or_without_an_id() {
        let mut twice = report(0);
        let parts = [1, 2].map(|after_ms| merge(vec![twice.clone(), report(after_ms)]).unwrap());
        assert!(refused(parts.into()).contains("comes twice"));
        twice.runs.iter_mut().for_each(|run| run.ids.clear());
        assert!(refused(vec![twice; 2]).contains("comes twice"));
    }

    #[test]
    fn calls_rates_and_histograms_of_all_generators_are_added() {
        let (one, other) = (report(0), report(400));
        let merged = merge(vec![one.clone(), other]).unwrap();
        assert_eq!((merged.runs.len(), merged.state), (3, State::Complete));
        let (run, single) = (&merged.runs[1], &one.runs[1]);
        assert_eq!(run.writes.acknowledged, 2 * single.writes.acknowledged);
        assert_eq!(run.writes.per_second, 2.0 * single.writes.per_second);
        assert_eq!(run.writes.latency_us.count, 2 * single.writes.latency_us.count);
        assert_eq!(run.writes.latency_us.p99, single.writes.latency_us.p99);
        assert_eq!(run.generator.issued, 2 * single.generator.issued);
        assert_eq!(run.verified.as_ref().unwrap().keys, 2 * single.verified.as_ref().unwrap().keys);
        assert_eq!((run.case.load.clients, merged.plan.cases[1].load.clients), (128, 128));
        assert_eq!(
            run.nodes[0].cpu_us_per_write,
            single.nodes[0].cpu_us_per_write.map(|cpu| tenths(cpu / 2.0))
        );
        assert_eq!((run.machine.as_ref(), run.harness.as_ref(), run.others_share), (None, None, None));
    }

    #[test]
    fn rates_of_open_loops_are_added_in_the_plan_too() {
        let open = || {
            let mut report = report(0);
            let runs = report.runs.iter_mut().map(|run| &mut run.case);
            for case in report.plan.cases.iter_mut().chain(runs) {
                case.load.arrivals = Arrivals::Open { per_second: 500.0, spacing: Spacing::Poisson };
            }
            report
        };
        let merged = merge(vec![open(), open(), open()]).unwrap();
        let together = Arrivals::Open { per_second: 1500.0, spacing: Spacing::Poisson };
        assert_eq!(merged.plan.cases[0].load.arrivals, together);
        assert_eq!(merged.runs[0].case, merged.plan.cases[0]);
    }

    #[test]
    fn seconds_are_added_where_they_lie_nearest() {
        let (one, other) = (report(0), report(2_600));
        let merged = &merge(vec![one.clone(), other]).unwrap().runs[0];
        let single = &one.runs[0].seconds;
        assert_eq!(merged.seconds.len(), single.len() + 3);
        assert_eq!(merged.seconds[2], single[2]);
        assert_eq!(merged.seconds[3].writes, single[3].writes + single[0].writes);
        assert_eq!(merged.seconds[3].max_us, single[3].max_us.max(single[0].max_us));
    }

    #[test]
    fn followers_are_told_by_the_first_that_saw_them_with_its_times_shifted() {
        let (mut one, other) = (report(0), report(1_000));
        one.runs.iter_mut().for_each(|run| run.followers.clear());
        let merged = &merge(vec![one, other.clone()]).unwrap().runs[0];
        assert_eq!(merged.followers.len(), 2);
        let first_s = |run: &Run| run.followers[0].samples[0].t_s;
        assert_eq!(first_s(merged), first_s(&other.runs[0]) + 1.0);
    }

    #[test]
    fn one_generator_that_lost_a_write_is_not_hidden_by_the_others() {
        let (mut one, mut other) = (report(0), report(0));
        one.runs[0].verified = None;
        assert_eq!(merge(vec![one.clone(), other.clone()]).unwrap().runs[0].verified, None);
        let lost = Verified { lost: 1, differing: vec![3], ..Verified::default() };
        other.runs[0].verified = Some(lost.clone());
        other.state = State::Failed;
        let merged = merge(vec![one, other]).unwrap();
        assert_eq!((merged.runs[0].verified.as_ref(), merged.state), (Some(&lost), State::Failed));
    }

    #[test]
    fn what_was_not_one_load_on_one_cluster_is_refused() {
        assert!(refused(vec![sample::whole(), sample::whole()]).contains("--connect"));
        let mut other = report(0);
        other.plan.cases[0].load.in_flight = 9;
        assert!(refused(vec![report(0), other]).contains("report 2 was measured with another plan"));
        let mut other = report(0);
        other.runs.pop();
        assert!(refused(vec![report(0), other]).contains("report 2 has 2 runs, but report 1 has 3 runs"));
        let mut other = report(0);
        other.runs[0].repeat = 2;
        assert!(refused(vec![report(0), other]).contains("repeat 1\" is not in all reports"));
        let mut other = report(0);
        other.runs[2].case.quorum = 1;
        assert!(refused(vec![report(0), other]).contains("clusters that differ"));
    }

    #[test]
    fn runs_that_overlap_by_less_than_half_are_refused() {
        assert!(merge(vec![report(0), report(5_000)]).is_ok());
        for reports in [vec![report(0), report(5_001)], vec![report(20_000), report(0)]] {
            assert!(refused(reports).contains("not measured at the same time on all machines"));
        }
    }

    #[test]
    fn what_no_histogram_can_be_made_of_is_an_error() {
        let mut other = report(0);
        other.runs[0].writes.latency_us = Distribution { count: 1, hdr_scale: 7, ..Distribution::default() };
        let said = merge(vec![report(0), other]).unwrap_err().to_string();
        assert!(said.contains("\" cannot be merged: the latencies in a report are damaged"), "{said}");
    }
}
