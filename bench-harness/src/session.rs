//! Measures all cases of a plan one after another, and saves the report after each.

use std::path::Path;

use quorate_command_line::message;

use crate::failure::Failure;
use crate::interrupt::Interrupt;
use crate::options::LatencyGoal;
use crate::place::{WorkDir, is_full};
use crate::plan::{Arrivals, Case, Spacing, Step};
use crate::progress::Progress;
use crate::report::{Goal, Output, Report, Run, State, Trial};
use crate::run::{self, RunContext};
use crate::slo::{RunLength, Search};
use crate::token::Token;
use crate::units::named_nodes;
use crate::verify::Verified;

/// A latency goal counts as met only if at least this fraction of the scheduled calls was answered.
const REACHED_MIN: f64 = 0.98;

/// A report in progress, with everything that is needed to continue it.
pub struct Session<'a> {
    /// The directory in which every run gets a directory of its own.
    pub data_dir: &'a Path,
    /// The directory of the report.
    pub output: &'a Output,
    /// The results so far.
    pub report: &'a mut Report,
    /// Tells whether the harness was asked to stop.
    pub interrupt: &'a Interrupt,
    /// Whether to show runs on the whole screen.
    pub live: bool,
    /// The token for clusters that are already running.
    pub token: Option<&'a Token>,
}

impl Session<'_> {
    /// Makes all planned measurements that the report lacks. If one fails, the results until then are still
    /// saved.
    pub async fn measure(mut self) -> Result<(), Failure> {
        self.keep_earlier()?;
        let end = self.measure_steps().await;
        self.close(end)
    }

    /// Searches for the highest rate at which the plan's only case meets a latency goal. Each rate that is
    /// tried is added to the plan as a case. Trying a rate again counts as a repeat of its case. An
    /// interrupted search goes on with its earlier results.
    pub async fn search(mut self, goal: LatencyGoal) -> Result<(), Failure> {
        self.keep_earlier()?;
        let end = self.search_rates(goal).await;
        self.close(end)
    }

    /// If the output directory holds a different report, moves that report away before anything is saved
    /// there, and prints its new place.
    fn keep_earlier(&self) -> Result<(), Failure> {
        if let Some(directory) = self.output.keep_earlier(self.report)? {
            message::say("Report", format!("the earlier report is now in {}", directory.display()));
        }
        Ok(())
    }

    fn close(self, end: Result<(), Failure>) -> Result<(), Failure> {
        self.report.close(end.as_ref().copied());
        self.output.save(self.report)?;
        end
    }

    async fn measure_steps(&mut self) -> Result<(), Failure> {
        self.output.save(self.report)?;
        let steps = self.report.plan.steps();
        for (position, step) in steps.iter().enumerate() {
            if !self.report.has(*step) {
                let case = self.report.plan.cases[step.case].clone();
                let name = match steps.len() {
                    1 => case.to_string(),
                    all => format!("[{}/{all}] {case}", position + 1),
                };
                self.measure_step(&case, *step, name).await?;
            }
        }
        Ok(())
    }

    async fn search_rates(&mut self, goal: LatencyGoal) -> Result<(), Failure> {
        let asked = asked_case(self.report);
        let length = RunLength::new(&goal, &asked.load);
        let mut search = Search::new(length.lowest_rate());
        let trials = self.report.goal.take().map(|earlier| earlier.trials).unwrap_or_default();
        trials.iter().for_each(|trial| search.tried(trial.asked_per_second, trial.kept));
        self.report.goal = Some(Goal { goal: goal.to_string(), per_second: None, trials });
        while let Some(rate) = search.next() {
            let mut case = asked.clone();
            case.load.arrivals = Arrivals::Open { per_second: rate, spacing: Spacing::Poisson };
            case.load.duration = length.at(rate);
            let step = add_step(self.report, &case);
            self.measure_step(&case, step, format!("{case}, {rate} calls/s for {goal}")).await?;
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

    /// Makes one measurement in a new directory. If the run fails or loses writes, the directory is kept for
    /// analysis.
    async fn measure_step(&mut self, case: &Case, step: Step, name: String) -> Result<(), Failure> {
        let work_dir = WorkDir::new(self.data_dir)?;
        let progress = Progress::new(name, case.load.warmup + case.load.duration, self.live);
        let context = RunContext {
            step,
            seed: self.report.plan.seed,
            work_dir: &work_dir,
            environment: &self.report.environment,
            interrupt: self.interrupt,
            progress: &progress,
            token: self.token,
        };
        let run = match run::run(case, &context).await {
            Ok(run) => run,
            Err(failure @ (Failure::Interrupted | Failure::WrongUse(_))) => return Err(failure),
            Err(_) if is_full(self.data_dir) => {
                return Err(Failure::WrongUse(format!(
                    "{case}: the disk of --data-dir {} is full: free some space, or choose another \
                     --data-dir or a shorter --duration",
                    self.data_dir.display()
                )));
            }
            Err(failure) => {
                let kept = work_dir.keep();
                let what = anyhow::anyhow!(
                    "{case}: {failure}\nthe nodes' data and logs are kept in {}",
                    kept.display()
                );
                return Err(what.into());
            }
        };
        drop(progress);
        let judged = judge(case, &run, work_dir);
        self.report.runs.push(run);
        self.output.save(self.report)?;
        judged
    }
}

/// The goal of a search that was interrupted. None if the report has no search, or a finished one.
pub fn unfinished_search(report: &Report) -> Option<LatencyGoal> {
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

/// Whether a run met the latency goal: the latency was low enough, no call failed, and the rate was reached.
fn judge_trial(run: &Run, rate: f64, goal: &LatencyGoal) -> Trial {
    let calls =
        if run.case.load.reads < 1.0 { &run.writes } else { run.reads.as_ref().unwrap_or(&run.writes) };
    let reads = run.reads.as_ref();
    let reached = run.writes.per_second + reads.map_or(0.0, |reads| reads.per_second);
    let failed = |calls: &crate::report::Calls| calls.refused + calls.unknown;
    let none_failed = failed(&run.writes) + reads.map_or(0, failed) == 0;
    // Calls are scheduled at random times, so their number varies by chance. The reached rate is compared
    // with the number that was really scheduled.
    let due = run.generator.scheduled as f64 / run.duration_s.max(f64::MIN_POSITIVE);
    let kept = goal.is_kept(&calls.latency_us) && none_failed && reached >= due * REACHED_MIN;
    Trial {
        asked_per_second: rate,
        per_second: reached,
        latency_us: goal.latency_us(&calls.latency_us),
        kept,
    }
}

fn judge(case: &Case, run: &Run, work_dir: WorkDir) -> Result<(), Failure> {
    if run.interrupted {
        return Err(Failure::Interrupted);
    }
    let Some(verified) = run.verified.as_ref().filter(|verified| !verified.is_clean()) else { return Ok(()) };
    let kept = work_dir.keep();
    let Verified { keys, lost, differing, first } = verified;
    let what = match first {
        Some(first) => format!("{lost} of {keys} keys are lost or wrong, the first: {first}"),
        None => format!("the data of {} differs from the leader's", named_nodes(differing)),
    };
    Err(Failure::Lost(format!(
        "{case}: {what}; please report this bug\nthe nodes' data and logs are kept in {}",
        kept.display()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::case;
    use crate::report::sample::{report, run};

    #[test]
    fn a_run_that_lost_a_key_fails_and_keeps_its_data() {
        let parent = tempfile::tempdir().unwrap();
        let mut lossy = run(2);
        let first = Some("node 3, key 5: gone".to_owned());
        lossy.verified = Some(Verified { keys: 99_512, lost: 1, first, ..Verified::default() });
        let work_dir = WorkDir::new(parent.path()).unwrap();
        let path = work_dir.path().to_owned();
        let Err(Failure::Lost(what)) = judge(&case(2), &lossy, work_dir) else { panic!("it passed") };
        assert!(what.contains("1 of 99512 keys") && what.contains("node 3, key 5: gone"), "{what}");
        assert!(path.is_dir() && what.ends_with(&path.display().to_string()), "{what}");
    }

    #[test]
    fn a_clean_run_leaves_nothing_and_a_difference_is_no_clean_run() {
        let parent = tempfile::tempdir().unwrap();
        judge(&case(2), &run(2), WorkDir::new(parent.path()).unwrap()).unwrap();
        assert_eq!(std::fs::read_dir(parent.path()).unwrap().count(), 0);
        let mut differing = run(2);
        differing.verified = Some(Verified { differing: vec![2], ..Verified::default() });
        let work_dir = WorkDir::new(parent.path()).unwrap();
        assert!(matches!(judge(&case(2), &differing, work_dir), Err(Failure::Lost(_))));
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
        let goal: LatencyGoal = "p99=5ms".parse().unwrap();
        let mut report = report();
        report.plan.cases.truncate(1);
        assert_eq!(unfinished_search(&report), None, "it is no search");
        let asked = asked_case(&mut report);
        let at = |rate| {
            let mut case = asked.clone();
            case.load.arrivals = Arrivals::Open { per_second: rate, spacing: Spacing::Poisson };
            case.load.duration = RunLength::new(&goal, &asked.load).at(rate);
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
        let goal: LatencyGoal = "max=10s".parse().unwrap();
        let is_kept = |run: &Run| judge_trial(run, 39_000.0, &goal).kept;
        let (mut failed, mut slow) = (run(2), run(2));
        failed.writes.unknown = 1;
        slow.writes.per_second /= 2.0;
        assert_eq!([run(2), failed, slow].each_ref().map(is_kept), [true, false, false]);
    }

    #[test]
    fn an_interrupted_run_ends_the_session() {
        let parent = tempfile::tempdir().unwrap();
        let mut cut = run(2);
        (cut.interrupted, cut.verified) = (true, None);
        let work_dir = WorkDir::new(parent.path()).unwrap();
        assert!(matches!(judge(&case(2), &cut, work_dir), Err(Failure::Interrupted)));
    }
}
