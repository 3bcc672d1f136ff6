//! Groups benchmark runs by case, so that equal cases of two reports can be compared.
//!
//! A case is a cluster configuration with the load and the faults that it gets. Two cases count as the same
//! if they differ only in duration, warm-up, deadline, number of probes, leader settings, or the addresses of
//! a cluster that was already running. The comparison then lists these differences.

use std::time::Duration;

use super::Remark;
use crate::analysis::caveats::BUSY_SHARE;
use crate::model::grouping::group_by;
use crate::model::plan::{Case, Fault, LeaderSettings, System};
use crate::model::report::{Report, Run};
use crate::model::units::{counted, format_duration};

use crate::model::statistics::median;

/// All runs of one case in one report.
#[derive(Debug)]
pub(super) struct Repeats<'a> {
    /// The case, taken from its first run.
    pub(super) case: &'a Case,
    /// Position of the case in the plan.
    number: usize,
    /// The runs to compare, in the order in which they were made. Runs that were interrupted or lost writes
    /// are left out.
    pub(super) runs: Vec<&'a Run>,
    /// Number of runs that the user interrupted.
    interrupted: usize,
    /// Number of runs that lost writes or left replicas with different data.
    unclean: usize,
}

/// Groups the runs of a report by case. The cases are sorted by replicas and quorum, and then by their order
/// in the plan.
pub(super) fn repeats(report: &Report) -> Vec<Repeats<'_>> {
    let by_case = group_by(&report.runs, |one, other| is_same(&one.case, &other.case));
    let mut all: Vec<_> = by_case.into_iter().map(Repeats::of).collect();
    all.sort_by_key(|repeats| (repeats.case.replicas, repeats.case.quorum, repeats.number));
    all
}

/// Whether the runs of two cases can be compared. Such cases may differ in the length of the run and of the
/// warm-up, the deadline of calls, the number of probes, the settings for leaders and checkpoints, and
/// the servers' addresses, but in nothing else.
pub(super) fn is_same(one: &Case, other: &Case) -> bool {
    identity(one) == identity(other)
}

/// Whether all cases of a report have the same `--read-from`. Each case of two such reports has at most one counterpart,
/// even if that reads elsewhere.
pub(super) fn read_from_one_place(all: &[Repeats<'_>]) -> bool {
    all.iter().all(|repeats| repeats.case.load.read_from == all[0].case.load.read_from)
}

fn identity(case: &Case) -> Case {
    let mut same = case.clone();
    same.load.duration = Duration::ZERO;
    same.load.warmup = Duration::ZERO;
    same.load.deadline = Duration::ZERO;
    (same.probes_per_second, same.checkpoint_mib) = (0, None);
    same.leadership = LeaderSettings::default();
    // The same command must give the same case in every release.
    same.links.iter_mut().for_each(|link| link.is_site = true);
    if let System::Connected(servers) = &mut same.system {
        servers.clear();
    }
    same
}

impl<'a> Repeats<'a> {
    fn of(runs: Vec<&'a Run>) -> Self {
        let (case, number) = (&runs[0].case, runs[0].case_number);
        let (interrupted, complete): (Vec<_>, Vec<_>) = runs.into_iter().partition(|run| run.interrupted);
        let (unclean, runs): (Vec<_>, Vec<_>) = complete.into_iter().partition(|run| run.has_lost());
        Self { case, number, runs, interrupted: interrupted.len(), unclean: unclean.len() }
    }

    /// Notes and warnings about the runs of this case. `name` is what these texts call the report: A or B.
    pub(super) fn remarks(&self, name: &str) -> Vec<Remark> {
        let runs = |count: usize| counted(count as u64, "run");
        let of_all = |count: usize| format!("in {count} of {} of {name}", runs(self.runs.len()));
        let mut remarks = Vec::new();
        if self.unclean > 0 {
            remarks.push(Remark::warning(format!(
                "left out: {} of {name} that LOST WRITES or had replicas that differ",
                runs(self.unclean)
            )));
        }
        if self.interrupted > 0 {
            remarks.push(Remark::note(format!(
                "left out: {} of {name}",
                counted(self.interrupted as u64, "interrupted run")
            )));
        }
        let failed: u64 = self.runs.iter().map(|run| run.writes.refused + run.writes.unknown).sum();
        if failed > 0 {
            remarks.push(Remark::warning(format!("{} of {name} failed", counted(failed, "write"))));
        }
        let behind = self.runs.iter().filter(|run| run.generator.fell_behind).count();
        if behind > 0 {
            remarks.push(Remark::warning(format!(
                "the load generator fell behind {}: the results may show its limits, not the server's",
                of_all(behind)
            )));
        }
        let others: Vec<_> = self.runs.iter().filter_map(|run| run.others_share).collect();
        if let Some(share) = median(&others).filter(|share| *share >= BUSY_SHARE) {
            remarks.push(Remark::note(format!(
                "other programs used {:.0} % of the machine during the runs of {name}",
                share * 100.0
            )));
        }
        remarks
    }
}

/// Lists the settings that differ between two cases whose runs are compared, such as the length of a run.
pub(super) fn differences(before: &Case, after: &Case) -> Vec<Remark> {
    let mut remarks = Vec::new();
    type Time = (&'static str, fn(&Case) -> Duration);
    let times: [Time; 3] = [
        ("measured for", |case| case.load.duration),
        ("warmed up for", |case| case.load.warmup),
        ("timeout of calls", |case| case.load.deadline),
    ];
    for (what, time) in times {
        if time(before) != time(after) {
            let [before, after] = [before, after].map(|case| format_duration(time(case)));
            remarks.push(Remark::note(format!("{what}: {before} in A, {after} in B")));
        }
    }
    if before.probes_per_second != after.probes_per_second {
        let (before, after) = (before.probes_per_second, after.probes_per_second);
        remarks.push(Remark::note(format!("probes per second: {before} in A, {after} in B")));
    }
    if before.load.read_from != after.load.read_from {
        let [before, after] = [before, after].map(|case| case.load.read_from.in_words());
        remarks.push(Remark::warning(format!("A has {before}, and B has {after}")));
    }
    if before.leadership != after.leadership {
        let [before, after] = [before, after].map(|case| case.leadership.to_string());
        remarks.push(Remark::note(format!("leader: {before} in A, {after} in B")));
    }
    if before.system != after.system {
        let [before, after] = [before, after].map(|case| case.system.to_string());
        remarks.push(Remark::note(format!("cluster: {before} in A, {after} in B")));
    }
    remarks
}

/// Describes a case with its load and its faults. Faults are written as in a plan, such as `3s pause 3`.
pub(super) fn describe(case: &Case) -> String {
    let mut text = format!("{case}, {}", case.load);
    case.faults.iter().for_each(|fault| text.push_str(&format!(", {fault}")));
    text
}

/// Short names for cases: the quorum, and those settings, loads and faults in which the cases differ.
pub(super) fn names(cases: &[&Case]) -> Vec<String> {
    let parts_of = |case: &&Case| {
        let mut parts = case.description_parts();
        parts.extend(case.load.description_parts());
        parts.extend(case.faults.iter().map(Fault::in_words));
        parts
    };
    let descriptions: Vec<_> = cases.iter().map(parts_of).collect();
    let replicas_differ = cases.windows(2).any(|pair| pair[0].replicas != pair[1].replicas);
    let name = |(case, description): (&&Case, &Vec<String>)| {
        let mut name = format!("n = {}", case.quorum);
        if replicas_differ {
            name.push_str(&format!(" of {}", case.replicas));
        }
        for part in description {
            if !descriptions.iter().all(|other| other.contains(part)) {
                name.push_str(&format!(", {part}"));
            }
        }
        name
    };
    cases.iter().zip(&descriptions).map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::tests::case;
    use crate::model::report::Verified;
    use crate::model::report::sample;

    #[test]
    fn a_case_is_what_is_asked_and_not_how_long() {
        let mut longer = case(2);
        longer.load.duration *= 3;
        longer.probes_per_second = 0;
        assert!(is_same(&case(2), &longer));
        let remarks: Vec<_> = differences(&case(2), &longer).into_iter().map(|remark| remark.text).collect();
        assert_eq!(remarks, ["measured for: 10s in A, 30s in B", "probes per second: 10 in A, 0 in B"]);
        assert!(!is_same(&case(2), &case(3)));
        let mut other = case(2);
        other.faults.push("3s pause 2".parse().unwrap());
        assert!(!is_same(&case(2), &other));
        assert!(describe(&other).ends_with("100000 keys, 3s pause 2"), "{}", describe(&other));
    }

    #[test]
    fn clusters_that_ran_already_are_the_same_case_at_another_address() {
        let connected = |server: &str| {
            let mut case = case(2);
            case.system = System::Connected(vec![server.to_owned()]);
            case
        };
        let (one, other) = (connected("a:1"), connected("b:1"));
        assert!(is_same(&one, &other) && !is_same(&one, &case(2)));
        assert_eq!(differences(&one, &other)[0].text, "cluster: a:1 in A, b:1 in B");
    }

    #[test]
    fn a_name_has_the_quorum_and_what_else_differs() {
        let mut paused = case(2);
        paused.faults.push("3s pause 2".parse().unwrap());
        assert_eq!(names(&[&case(1), &case(2)]), ["n = 1", "n = 2"]);
        assert_eq!(names(&[&case(2), &paused]), ["n = 2", "n = 2, node 2 paused after 3 s"]);
        paused.replicas = 5;
        assert_eq!(names(&[&case(2), &paused]), ["n = 2 of 3", "n = 2 of 5, node 2 paused after 3 s"]);
    }

    #[test]
    fn a_name_keeps_a_topology_whose_name_begins_with_quorum() {
        let [near, far] =
            ["quorum near", "quorum far"].map(|place| Case { place: place.to_owned(), ..case(2) });
        assert_eq!(names(&[&near, &far]), ["n = 2, quorum near", "n = 2, quorum far"]);
    }

    #[test]
    fn cases_are_in_the_order_of_their_quorums() {
        let mut report = sample::whole();
        report.runs.reverse();
        let quorums: Vec<_> = repeats(&report).iter().map(|repeats| repeats.case.quorum).collect();
        assert_eq!(quorums, [1, 2, 3]);
    }

    #[test]
    fn runs_that_were_cut_short_or_lost_writes_do_not_count() {
        let mut report = sample::whole();
        let (mut cut, mut lossy, mut late) = (sample::run(2), sample::run(2), sample::run(2));
        cut.interrupted = true;
        lossy.verified = Some(Verified { lost: 1, ..Verified::default() });
        late.generator.fell_behind = true;
        late.others_share = Some(0.5);
        late.writes.unknown = 3;
        report.runs.extend([cut, lossy, late]);
        let all = repeats(&report);
        assert_eq!(all.iter().map(|repeats| repeats.runs.len()).collect::<Vec<_>>(), [1, 2, 1]);
        let remarks: Vec<_> = all[1].remarks("B").into_iter().map(|remark| remark.text).collect();
        assert_eq!(
            remarks,
            [
                "left out: 1 run of B that LOST WRITES or had replicas that differ",
                "left out: 1 interrupted run of B",
                "3 writes of B failed",
                "the load generator fell behind in 1 of 2 runs of B: the results may show its limits, not the \
                 server's",
                "other programs used 26 % of the machine during the runs of B",
            ]
        );
        assert!(all[0].remarks("B").is_empty());
    }
}
