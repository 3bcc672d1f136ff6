//! Has all cases of a plan measured, and saves the report whenever some are done.

use std::time::{Duration, Instant};

use super::output::Output;
use crate::analysis::names;
use crate::model::failure::Failure;
use crate::model::plan::{Arrivals, Case, Spacing, Step, System};
use crate::model::report::{Goal, Report, Run, State, Trial, Verified};
use crate::model::slo::Slo;
use crate::model::units::named_nodes;
use crate::run::interrupt::Interrupt;
use crate::run::progress::Progress;
use crate::run::slo::{RunLength, Search};
use crate::run::{self, RunContext};
use crate::systems::access::Access;
use crate::systems::directories::{DataDirs, WorkDirs};

/// About how long a cluster takes to start and to be verified.
const CLUSTER_OVERHEAD: Duration = Duration::from_secs(1);

/// A report in progress, with everything that is needed to continue it.
pub(super) struct Session<'a> {
    /// The directories in which every run gets directories of its own.
    pub(super) data_dirs: &'a DataDirs,
    /// The directory of the report.
    pub(super) output: &'a Output,
    /// The results so far.
    pub(super) report: &'a mut Report,
    /// Tells whether the harness was asked to stop.
    pub(super) interrupt: &'a Interrupt,
    /// Whether to show runs on the whole screen.
    pub(super) live: bool,
    /// What the harness needs and may do to reach the systems.
    pub(super) access: &'a Access,
}

impl Session<'_> {
    /// Makes all planned measurements that the report lacks. If one fails, the results until then are still
    /// saved.
    pub(super) async fn measure(mut self) -> Result<(), Failure> {
        self.keep_earlier()?;
        let end = self.measure_steps().await;
        self.close(end)
    }

    /// Searches for the highest rate at which the plan's only case meets a latency goal. Each rate that is
    /// tried is added to the plan as a case. Trying a rate again counts as a repeat of its case. An
    /// interrupted search goes on with its earlier results.
    pub(super) async fn search(mut self, goal: Slo) -> Result<(), Failure> {
        self.keep_earlier()?;
        let end = self.search_rates(goal).await;
        self.close(end)
    }

    /// If the output directory holds a different report, moves that report away before anything is saved
    /// there, and prints its new place.
    fn keep_earlier(&self) -> Result<(), Failure> {
        self.output.keep_earlier(self.report)?.iter().for_each(|directory| super::say_kept(directory));
        Ok(())
    }

    fn close(self, end: Result<(), Failure>) -> Result<(), Failure> {
        self.report.close(end.as_ref().copied());
        self.output.save(self.report)?;
        end
    }

    async fn measure_steps(&mut self) -> Result<(), Failure> {
        self.output.save(self.report)?;
        let mut missing = self.report.plan.steps();
        missing.retain(|steps| !steps.iter().all(|step| self.report.has(*step)));
        let names = names::of_cases(&self.report.plan);
        let load_total = run::load_time(&self.report.plan, &missing.concat());
        let began = Instant::now();
        let mut load_done = Duration::ZERO;
        for (clusters_done, steps) in (0..).zip(&missing) {
            // Cases that share a cluster are verified together, so they are measured again together.
            self.report
                .runs
                .retain(|run| !steps.contains(&Step { case: run.case_number, repeat: run.repeat }));
            // Each cluster also takes time to start and to be verified, which the earlier clusters have shown.
            let overhead = began.elapsed().saturating_sub(load_done).checked_div(clusters_done);
            let clusters_left = missing.len() as u32 - clusters_done;
            let left = load_total - load_done + overhead.unwrap_or(CLUSTER_OVERHEAD) * clusters_left;
            self.measure_together(steps, &names, Some(left)).await?;
            load_done += run::load_time(&self.report.plan, steps);
        }
        Ok(())
    }

    async fn search_rates(&mut self, goal: Slo) -> Result<(), Failure> {
        let asked = asked_case(self.report);
        let goal = goal.for_load(&asked.load);
        let length = RunLength::new(&goal.0, &asked.load);
        let mut search = Search::new(length.lowest_rate());
        let trials = self.report.goal.take().map(|earlier| earlier.trials).unwrap_or_default();
        trials.iter().for_each(|trial| search.tried(trial.asked_per_second, trial.kept));
        self.report.goal = Some(Goal { goal: goal.to_string(), per_second: None, trials });
        while let Some(rate) = search.next() {
            let mut case = asked.clone();
            case.load.arrivals = Arrivals::Open { per_second: rate, spacing: Spacing::Poisson };
            case.load.duration = length.at(rate);
            let step = add_step(self.report, &case);
            self.measure_together(&[step], &names::of_cases(&self.report.plan), None).await?;
            let run = self.report.runs.last().expect("a run has just been made");
            let trial = judge_trial(run, rate, &goal);
            search.tried(rate, trial.kept);
            let found = self.report.goal.as_mut().expect("set above");
            found.trials.push(trial);
            // Until the search ends, its best rate is not reported, as it may still turn out to be wrong.
            found.per_second = search.best().filter(|_| search.next().is_none());
            self.output.save(self.report)?;
        }
        Ok(())
    }

    /// Measures cases that share a cluster, in new directories. If that fails or loses writes, they are kept
    /// for analysis.
    async fn measure_together(
        &mut self,
        steps: &[Step],
        case_names: &[String],
        left: Option<Duration>,
    ) -> Result<(), Failure> {
        let plan = &self.report.plan;
        let case = &plan.cases[steps[0].case];
        let work_dirs = WorkDirs::new(self.data_dirs, case.started_nodes())?;
        let progress =
            Progress::new(case_names[steps[0].case].clone(), run::load_time(plan, steps), left, self.live);
        let context = RunContext {
            plan,
            seed: plan.seed_of_repeat(steps[0].repeat),
            data_dirs: &work_dirs.data_dirs(),
            environment: &self.report.environment,
            interrupt: self.interrupt,
            case_names,
            progress: &progress,
            access: self.access,
        };
        let (runs, end) = run::run(steps, &context).await;
        drop(progress);
        let full = self.data_dirs.full().filter(|_| plan.nodes_max() > 0);
        // Lost writes are reported in preference to any other failure.
        let end = match (describe_loss(&runs), end, full) {
            (Some(loss), ..) => Err(Failure::Lost(format!("{loss}{}", keep_work_dirs(work_dirs, case)))),
            (None, Err(Failure::Run(_)), Some(full)) => Err(Failure::WrongUse(format!(
                "{case}: the disk of --data-dir {} is full: free some space, or choose another \
                     --data-dir or a shorter --duration",
                full.display()
            ))),
            (None, Err(Failure::Run(error)), None) => {
                Err(anyhow::anyhow!("{case}: {error:#}{}", keep_work_dirs(work_dirs, case)).into())
            }
            (None, end, _) => end,
        };
        self.report.runs.extend(runs);
        self.output.save(self.report)?;
        end
    }
}

/// The goal of a search that was interrupted. None if the report has no search, or a finished one.
pub(super) fn unfinished_search(report: &Report) -> Option<Slo> {
    let goal = report.goal.as_ref().filter(|_| report.state != State::Complete)?;
    goal.goal.parse().ok()
}

/// Returns the case for which the search has to find the highest rate.
///
/// A new search removes this case from the plan, and later adds a case for each rate that it tries. So an
/// interrupted search finds only the added cases when it continues. It takes the shortest of them, because
/// those with low rates may have been made longer than the original case.
fn asked_case(report: &mut Report) -> Case {
    let cases = &mut report.plan.cases;
    match report.goal {
        None => cases.remove(0),
        Some(_) => cases.iter().min_by_key(|case| case.load.duration).expect("a plan has a case").clone(),
    }
}

/// Adds a run of this case to the report's plan. If the plan already has the case, the run is its next
/// repeat.
fn add_step(report: &mut Report, case: &Case) -> Step {
    let cases = &mut report.plan.cases;
    let position = cases.iter().position(|known| known == case).unwrap_or_else(|| {
        cases.push(case.clone());
        cases.len() - 1
    });
    Step { case: position, repeat: report.repeats_of(position).count() as u32 + 1 }
}

/// Whether a run met the goal, and no backlog grew. No call may fail unless the goal has a limit for that.
fn judge_trial(run: &Run, rate: f64, goal: &Slo) -> Trial {
    let latency_us = goal
        .latency()
        .and_then(|limit| limit.figure.of_at_least(1, run))
        .unwrap_or(run.calls().latency_us.p99);
    let may_fail = goal.0.iter().any(|limit| limit.figure.counts_failures());
    Trial {
        asked_per_second: rate,
        per_second: run.all_calls().map(|calls| calls.per_second).sum(),
        latency_us,
        kept: goal.is_met(|limit| limit.measured(run))
            && (may_fail || run.failed() == 0)
            && !run.has_backlog(),
    }
}

/// What was lost, if a run has lost writes.
fn describe_loss(runs: &[Run]) -> Option<String> {
    let run = runs.iter().find(|run| run.has_lost())?;
    let Verified { keys, lost, differing, first, .. } = run.verified.as_ref()?;
    let what = match first {
        Some(first) => format!("{lost} of {keys} keys are lost or wrong, the first: {first}"),
        None => format!("the data of {} differs from the leader's", named_nodes(differing)),
    };
    Some(format!("{}: {what}; please report this bug", run.case))
}

/// Keeps the data of the nodes that the harness has started, and returns a line that says where.
fn keep_work_dirs(work_dirs: WorkDirs, case: &Case) -> String {
    match case.system {
        System::Connected(_) => String::new(),
        _ => format!(".\nThe nodes' data and logs are kept in {}", work_dirs.keep()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::tests::case;
    use crate::model::report::sample::{report, run, run_with_a_backlog};

    #[test]
    fn a_run_that_lost_a_key_fails_and_keeps_its_data() {
        let parent = tempfile::tempdir().unwrap();
        let mut lossy = run(2);
        let first = Some("node 3, key 5: gone".to_owned());
        lossy.verified = Some(Verified { keys: 99_512, lost: 1, first, ..Verified::default() });
        let work_dirs = WorkDirs::new(&DataDirs::shared(parent.path()), 3).unwrap();
        let path = work_dirs.data_dirs().first().to_owned();
        let what = describe_loss(&[lossy]).unwrap() + &keep_work_dirs(work_dirs, &case(2));
        assert!(what.contains("1 of 99512 keys") && what.contains("node 3, key 5: gone"), "{what}");
        assert!(path.is_dir() && what.ends_with(&path.display().to_string()), "{what}");
    }

    #[test]
    fn a_difference_between_replicas_is_a_loss() {
        let mut differing = run(2);
        differing.verified = Some(Verified { differing: vec![2], ..Verified::default() });
        assert!(describe_loss(&[run(2)]).is_none() && describe_loss(&[run(2), differing]).is_some());
    }

    #[test]
    fn a_rate_that_is_tried_again_is_a_repeat_of_its_case() {
        let mut report = report();
        let mut slow = case(2);
        slow.load.arrivals = Arrivals::Open { per_second: 1_000.0, spacing: Spacing::Poisson };
        for repeat in [1, 2] {
            let step = add_step(&mut report, &slow);
            assert_eq!(step, Step { case: 3, repeat });
            report.runs.push(Run { case_number: step.case, repeat, ..run(2) });
        }
        assert_eq!(report.plan.cases.len(), 4);
    }

    #[test]
    fn an_interrupted_search_goes_on_with_the_case_for_which_it_was_asked() {
        let goal: Slo = "p99=5ms".parse().unwrap();
        let mut report = report();
        report.plan.cases.truncate(1);
        assert_eq!(unfinished_search(&report), None, "it is no search");
        let asked = asked_case(&mut report);
        let at = |rate| {
            let mut case = asked.clone();
            case.load.arrivals = Arrivals::Open { per_second: rate, spacing: Spacing::Poisson };
            case.load.duration = RunLength::new(&goal.0, &asked.load).at(rate);
            case
        };
        report.plan.cases = [50.0, 1_000.0].map(at).into();
        report.goal = Some(Goal { goal: goal.to_string(), per_second: None, trials: Vec::new() });
        assert_eq!(unfinished_search(&report), Some(goal));
        let found = asked_case(&mut report);
        assert_eq!((found.load.duration, report.plan.cases.len()), (asked.load.duration, 2));
        report.close(Ok(()));
        assert_eq!(unfinished_search(&report), None, "it has ended");
    }

    #[test]
    fn a_rate_keeps_the_goal_only_if_its_calls_were_carried_out() {
        let goal: Slo = "max=10s".parse().unwrap();
        let is_met = |run: &Run| judge_trial(run, 39_000.0, &goal).kept;
        let (mut failed, mut slow) = (run(2), run(2));
        failed.writes.unknown = 1;
        slow.generator.issued /= 2;
        assert_eq!(
            [run(2), failed, slow, run_with_a_backlog(2)].each_ref().map(is_met),
            [true, false, false, false]
        );
    }
}
