//! Says in plain words which faults happened at which quorum, and marks them in charts over time.
//!
//! A chart marks each fault with a line and a letter, as it has no room for more. A list below the chart says
//! what each letter means.

use std::iter;

use super::names;
use crate::analysis::rows::Row;
use crate::model::plan::{Fault, FaultTarget};
use crate::model::report::{FaultEffect, Run};
use crate::model::units::{listed, show_seconds};

/// Faults that are closer together than this fraction of the run share a letter in the chart, as their
/// letters would overlap.
const SAME_MARK_SHARE: f64 = 0.05;

/// If the same fault happened at several quorums, and its times differ by at most this many seconds, the list
/// below the chart describes it once.
const SAME_FAULT_S: f64 = 0.05;

/// Faults that happened at about the same time, and share a letter in the chart.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Mark {
    pub(super) letter: char,
    /// For each fault, the position of its case in the chart and its time in seconds. The earliest fault
    /// comes first.
    pub(super) lines: Vec<(usize, f64)>,
    /// The faults in words.
    pub(super) text: String,
}

/// A fault of one of the cases in a chart.
struct CaseFault {
    case: usize,
    t_s: f64,
    what: String,
}

/// Describes a fault and its time, such as `leader (node 3) killed at 1.52 s`.
pub(in crate::views) fn fault_in_words(run: &Run, t_s: f64, what: &str) -> String {
    format!("{} at {}", action_in_words(run, t_s, what), show_seconds(t_s))
}

/// Describes an event of a run, such as `kill 3`, in words. Text that is not a fault stays as it is.
fn action_in_words(run: &Run, t_s: f64, what: &str) -> String {
    let Ok(fault) = format!("0s {what}").parse::<Fault>() else { return what.to_owned() };
    let is_this = |effect: &FaultEffect| effect.what == what && (effect.t_s - t_s).abs() <= SAME_FAULT_S;
    let hit_leader = run.effects.iter().any(|effect| effect.hit_leader && is_this(effect));
    fault.action.in_words(|target| match target {
        FaultTarget::Node(number) if hit_leader => format!("leader (node {number})"),
        other => other.in_words(),
    })
}

/// Returns the marks for the faults of all cases in a chart, in order of time.
pub(super) fn marks(rows: &[Row<'_>]) -> Vec<Mark> {
    let mut faults = Vec::new();
    for (case, row) in rows.iter().enumerate() {
        let run = row.typical();
        let of_run = run.events.iter();
        faults.extend(of_run.map(|event| CaseFault {
            case,
            t_s: event.t_s,
            what: action_in_words(run, event.t_s, &event.what),
        }));
    }
    faults.sort_by(|one, other| one.t_s.total_cmp(&other.t_s));
    let near_s = SAME_MARK_SHARE * rows.iter().map(|row| row.typical().duration_s).fold(0.0, f64::max);
    let names = names_of_faults(rows);
    let mut marks = Vec::new();
    let mut left = &faults[..];
    for letter in 'A'..='Z' {
        let Some(first) = left.first() else { break };
        let (together, later) = left.split_at(left.partition_point(|fault| fault.t_s <= first.t_s + near_s));
        let lines = together.iter().map(|fault| (fault.case, fault.t_s)).collect();
        marks.push(Mark { letter, lines, text: sentence(together, &names) });
        left = later;
    }
    marks
}

/// Returns for each row its name in the list of faults below the chart. The name is only the quorum, such as
/// `n = 2`, unless another row with faults has the same quorum.
fn names_of_faults(rows: &[Row<'_>]) -> Vec<String> {
    let has_faults = |row: &&Row<'_>| !row.typical().events.is_empty();
    let alike = |row: &Row<'_>| {
        rows.iter().filter(has_faults).filter(|other| other.case.quorum == row.case.quorum).count()
    };
    let named = rows.iter().zip(names(rows));
    named.map(|(row, name)| if alike(row) > 1 { name } else { format!("n = {}", row.case.quorum) }).collect()
}

/// Describes faults that happened together: `node 3 paused at 2.5 s, n = 1 and 2`.
fn sentence(faults: &[CaseFault], names: &[String]) -> String {
    let mut alike: Vec<(&CaseFault, Vec<usize>)> = Vec::new();
    for fault in faults {
        let is_same = |first: &CaseFault| first.what == fault.what && fault.t_s - first.t_s <= SAME_FAULT_S;
        match alike.iter_mut().find(|(first, _)| is_same(first)) {
            Some((_, cases)) => cases.push(fault.case),
            None => alike.push((fault, vec![fault.case])),
        }
    }
    let parts = alike.into_iter().map(|(fault, mut cases)| {
        cases.sort_unstable();
        let names: Vec<_> = cases.into_iter().map(|case| &*names[case]).collect();
        format!("{} at {}, {}", fault.what, show_seconds(fault.t_s), joined(&names))
    });
    parts.collect::<Vec<_>>().join("; ")
}

/// Joins the names of cases: `n = 1, 2 and 3`.
fn joined(names: &[&str]) -> String {
    match names {
        [first, others @ ..] if names.iter().all(|name| !name.contains(',')) => {
            let numbers = others.iter().map(|name| name.trim_start_matches("n = "));
            listed(&iter::once(*first).chain(numbers).collect::<Vec<_>>())
        }
        _ => names.join("; "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::rows::rows;
    use crate::model::report::sample::{report, run};
    use crate::model::report::{Event, Report};

    fn event(t_s: f64, what: &str) -> Event {
        Event { t_s, what: what.to_owned() }
    }

    /// A report with these faults at the quorums 1, 2 and 3.
    fn with_faults(faults: [Vec<Event>; 3]) -> Report {
        let mut report = report();
        report.runs = vec![run(1), run(2), run(3)];
        for (run, events) in report.runs.iter_mut().zip(faults) {
            run.events = events;
        }
        report
    }

    #[test]
    fn a_fault_names_its_node_its_time_and_its_quorum() {
        let mut report = with_faults([Vec::new(), vec![event(1.52, "kill 3")], Vec::new()]);
        assert_eq!(marks(&rows(&report))[0].text, "node 3 killed at 1.52 s, n = 2");
        report.runs[1].effects = vec![FaultEffect {
            t_s: 1.52,
            what: "kill 3".to_owned(),
            hit_leader: true,
            without_writes_s: Some(0.66),
            refused: 0,
            unknown: 0,
            new_leader: Some(1),
            ..FaultEffect::default()
        }];
        let marks = marks(&rows(&report));
        assert_eq!(marks.len(), 1);
        assert_eq!((marks[0].letter, &*marks[0].lines), ('A', &[(1, 1.52)][..]));
        assert_eq!(marks[0].text, "leader (node 3) killed at 1.52 s, n = 2");
    }

    #[test]
    fn equal_faults_are_described_once_and_others_beside_them() {
        let report = with_faults([
            vec![event(2.51, "pause 3"), event(5.0, "resume 3")],
            vec![event(2.5, "pause 3"), event(5.0, "resume 3")],
            vec![event(2.6, "pause 2"), event(5.0, "resume 2")],
        ]);
        let marks = marks(&rows(&report));
        let texts: Vec<_> = marks.iter().map(|mark| (mark.letter, &*mark.text)).collect();
        assert_eq!(
            texts,
            [
                ('A', "node 3 paused at 2.5 s, n = 1 and 2; node 2 paused at 2.6 s, n = 3"),
                ('B', "node 3 resumed at 5 s, n = 1 and 2; node 2 resumed at 5 s, n = 3"),
            ]
        );
    }

    #[test]
    fn every_fault_has_words_and_other_text_stays() {
        for (what, words) in [
            ("restart 3", "node 3 restarted at 1 s"),
            ("slow-sync 3 20ms", "each sync of node 3 delayed by 20ms at 1 s"),
            ("slow-sync 3 0s", "syncs of node 3 no longer delayed at 1 s"),
            ("link 2 5ms", "links of node 2 set to 5ms at 1 s"),
            ("cut 1>2", "messages from node 1 to node 2 blocked at 1 s"),
            ("isolate 2", "node 2 cut off from all others at 1 s"),
            ("heal", "all links restored at 1 s"),
            ("somebody <tripped>", "somebody <tripped> at 1 s"),
        ] {
            assert_eq!(fault_in_words(&run(2), 1.0, what), words);
        }
    }

    #[test]
    fn faults_whose_letters_would_overlap_share_a_letter() {
        let events = [1.0, 1.2, 1.4, 1.6, 1.8].map(|t_s| event(t_s, "pause 3")).into();
        let mut report = with_faults([events, Vec::new(), Vec::new()]);
        report.runs.iter_mut().for_each(|run| run.duration_s = 10.0);
        let marks = marks(&rows(&report));
        let lines: Vec<_> = marks.iter().map(|mark| (mark.letter, mark.lines.len())).collect();
        assert_eq!(lines, [('A', 3), ('B', 2)]);
    }
}
