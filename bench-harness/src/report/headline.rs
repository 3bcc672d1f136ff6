//! The sentences of a report that are not part of its summary ([`answer`]): the warnings before the summary,
//! and the findings after the summary.

use super::rows::{Row, count, percent, rate, rows, system, us};
use super::{Report, Run, answer};
use crate::plan::System;
use crate::units::counted;

/// The report has a sentence for each section of the summary table, but for at most this many sections. A
/// section is a group of quorums that were measured with the same settings.
const SECTIONS_MAX: usize = 4;

/// If other programs or the host of a virtual machine take more than this fraction of the machine's processor
/// time, the report says that the machine was busy.
const BUSY_SHARE: f64 = 0.1;

/// Returns what a reader must know before any result: that writes were lost, that the machine was busy, or
/// that the load generator was too slow.
pub(super) fn warnings(report: &Report) -> Vec<String> {
    lost(report).into_iter().chain(busy(&rows(report))).chain(late(report)).collect()
}

/// Returns what the report shows besides its summary. There is always at least one sentence.
pub(super) fn findings(report: &Report) -> Vec<String> {
    let rows = rows(report);
    if rows.is_empty() {
        return vec!["Nothing was measured.".to_owned()];
    }
    let mut sentences = versus(&rows);
    sentences.extend(other_sections(report));
    sentences.extend(answer::when_the_leader_failed(report).into_iter().take(SECTIONS_MAX));
    sentences.extend(kept(report));
    sentences.push(certainty(&rows));
    sentences
}

/// Returns a sentence for each section of the summary table except the first. The sentence for the first
/// section is printed directly below the table.
pub(super) fn other_sections(report: &Report) -> Vec<String> {
    let all = answer::sentences(report);
    let mut others: Vec<_> = all.iter().skip(1).take(SECTIONS_MAX - 1).cloned().collect();
    if all.len() > SECTIONS_MAX {
        others.push(format!("The table has {} more settings.", all.len() - SECTIONS_MAX));
    }
    others
}

/// Compares systems, such as Quorate and etcd, that were measured at the same quorum.
fn versus(rows: &[Row<'_>]) -> Vec<String> {
    let mut quorums: Vec<_> = rows.iter().map(|row| (row.case.quorum, row.case.replicas)).collect();
    quorums.sort_unstable();
    quorums.dedup();
    quorums.into_iter().filter_map(|(quorum, replicas)| side_by_side(rows, quorum, replicas)).collect()
}

fn side_by_side(rows: &[Row<'_>], quorum: u8, replicas: u8) -> Option<String> {
    let same = |row: &&Row<'_>| (row.case.quorum, row.case.replicas) == (quorum, replicas);
    let mut measured: Vec<_> = rows.iter().filter(same).collect();
    let peers = measured.iter().filter(|row| matches!(row.case.system, System::Peer(_))).count();
    if peers == 0 || measured.len() < 2 {
        return None;
    }
    measured.sort_by(|one, other| {
        other.writes_per_second().partial_cmp(&one.writes_per_second()).expect("finite")
    });
    let of: Vec<_> = measured
        .into_iter()
        .map(|row| {
            let name = if row.section.is_empty() { system(&row.case.system) } else { row.section.clone() };
            let (p50, p99) = (row.latency_us(|latency| latency.p50), row.latency_us(|latency| latency.p99));
            format!("{name} {} writes/s (median {}, p99 {})", rate(row), us(p50), us(p99))
        })
        .collect();
    Some(format!("At {quorum} of {replicas}: {}.", of.join("; ")))
}

/// Returns a sentence about lost writes, if any were lost.
fn lost(report: &Report) -> Option<String> {
    let unclean = |run: &&Run| run.verified.as_ref().is_some_and(|verified| !verified.is_clean());
    let first = report.runs.iter().find(unclean)?;
    Some(format!(
        "ACKNOWLEDGED WRITES WERE LOST, OR REPLICAS DIFFER ({}): do not rely on the other results.",
        first.label()
    ))
}

/// Returns a warning if so little of the machine was left to the nodes that the results may be wrong.
fn busy(rows: &[Row<'_>]) -> Option<String> {
    let most = |share: fn(&Run) -> Option<f64>| {
        let shares = rows.iter().filter_map(|row| row.median(share));
        shares.reduce(f64::max).filter(|share| *share > BUSY_SHARE).map(percent)
    };
    let others =
        most(|run| run.others_share).map(|share| format!("other programs used up to {share} % of it"));
    let host = most(|run| Some(run.machine.as_ref()?.steal_share))
        .map(|share| format!("its host took up to {share} % of its processor time"));
    let causes: Vec<_> = others.into_iter().chain(host).collect();
    (!causes.is_empty())
        .then(|| format!("The machine was busy: {}. Measure again on a quiet one.", causes.join(", and ")))
}

/// Returns a warning if the load generator did not keep its schedule in some runs.
fn late(report: &Report) -> Option<String> {
    let late = report.runs.iter().filter(|run| run.generator.fell_behind).count();
    (late > 0).then(|| {
        format!(
            "The load generator was too slow in {late} of {}, so figures may show its limits, and not those of the \
             cluster.",
            counted(report.runs.len() as u64, "run")
        )
    })
}

/// Says that no lost write was found, and what was checked. None if nothing was verified, or if writes were
/// lost.
fn kept(report: &Report) -> Option<String> {
    let verified: Vec<_> = report.runs.iter().filter_map(|run| run.verified.as_ref()).collect();
    let keys: u64 = verified.iter().map(|verified| verified.keys).sum();
    if verified.is_empty() || verified.iter().any(|verified| !verified.is_clean()) {
        return None;
    }
    let runs = match (verified.len(), report.runs.len()) {
        (1, 1) => String::new(),
        (checked, all) if checked == all => format!(", summed over {all} runs"),
        (checked, all) => format!(", summed over the {checked} of {all} runs that were verified"),
    };
    Some(format!(
        "No lost write was found: after the load, every replica had the last acknowledged write of each key, or a later \
         one ({} keys{runs}).",
        count(Some(keys as f64))
    ))
}

/// Says how much the results of repeated runs differ, and which differences may be chance.
fn certainty(rows: &[Row<'_>]) -> String {
    let repeats = rows.iter().map(|row| row.runs.len()).max().unwrap_or(0);
    let spread = rows.iter().filter_map(Row::spread).reduce(f64::max);
    match spread {
        None => "Each case was measured once, so differences may be chance: --repeats 5 shows how much."
            .to_owned(),
        Some(spread) => format!(
            "Figures other than maxima are medians of up to {repeats} runs, whose rates were within {} % of their median. Differences \
             that this report does not state in words may be chance.",
            percent(spread)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::{report, run, run_with_a_kill, whole};
    use super::*;
    use crate::peers::PeerKind;
    use crate::verify::Verified;

    fn sentences(report: &Report) -> Vec<String> {
        warnings(report).into_iter().chain(findings(report)).collect()
    }

    fn of(runs: Vec<Run>) -> String {
        let mut report = report();
        report.runs = runs;
        report.close(Ok(()));
        sentences(&report).join("\n")
    }

    /// A run at quorum n with this median, 99th percentile and rate.
    fn measured(quorum: u8, p50_us: f64, p99_us: f64, rate: f64) -> Run {
        let mut run = run(quorum);
        (run.writes.latency_us.p50, run.writes.latency_us.p99, run.writes.per_second) =
            (p50_us, p99_us, rate);
        run
    }

    #[test]
    fn a_busy_machine_is_told_first() {
        let mut busy = whole();
        busy.runs[1].others_share = Some(0.41);
        let said = sentences(&busy);
        assert!(said[0].contains("other programs used up to 41 % of it"), "{said:?}");
        assert_eq!(warnings(&whole()), [""; 0]);
    }

    #[test]
    fn a_host_that_takes_time_away_and_a_slow_generator_are_told() {
        let mut report = whole();
        report.runs[1].machine.as_mut().unwrap().steal_share = 0.2;
        report.runs[1].generator.fell_behind = true;
        let said = warnings(&report);
        assert!(said[0].starts_with("The machine was busy: its host took up to 20 % of its"), "{said:?}");
        assert!(said[1].starts_with("The load generator was too slow in 1 of 3 runs"), "{said:?}");
        report.runs[1].others_share = Some(0.3);
        assert!(warnings(&report)[0].contains("used up to 30 % of it, and its host took"));
    }

    #[test]
    fn a_single_busy_repeat_does_not_count() {
        let mut report = report();
        report.runs = (1..=3).map(|repeat| Run { repeat, ..run(2) }).collect();
        report.runs[1].others_share = Some(0.5);
        assert_eq!(warnings(&report), [""; 0]);
        report.runs[2].others_share = Some(0.5);
        assert_eq!(warnings(&report).len(), 1);
    }

    #[test]
    fn a_killed_leader_is_told_by_how_long_writes_stopped() {
        let said = of(vec![run_with_a_kill(1, 2.1), run_with_a_kill(2, 0.66), run_with_a_kill(3, 2.2)]);
        let sentence = "When the leader failed, writes stopped for 660 ms at n = 2 and until it was back at n = 1 and 3.";
        assert!(said.contains(sentence), "{said}");
    }

    #[test]
    fn other_settings_have_a_sentence_each() {
        let mut runs: Vec<_> = (1..=6).map(|_| run(2)).collect();
        for (number, run) in runs.iter_mut().enumerate() {
            (run.case_number, run.case.load.keys) = (number, 1 + number as u64);
        }
        let said = of(runs);
        assert!(said.starts_with("With 2 keys (uniform): at n = 2, writes go on"), "{said}");
        assert!(said.contains("The table has 2 more settings."), "{said}");
    }

    #[test]
    fn systems_are_told_side_by_side() {
        let mut redis = measured(2, 2_700.0, 9_000.0, 22_000.0);
        (redis.case.system, redis.case_number) = (System::Peer(PeerKind::Redis), 1);
        redis.followers.clear();
        redis.verified = None;
        let said = of(vec![redis, measured(2, 1_150.0, 3_000.0, 53_000.0)]);
        assert!(
            said.starts_with(
                "At 2 of 3: quorate 53,000 writes/s (median 1.15 ms, p99 3.00 ms); redis 22,000"
            ),
            "{said}"
        );
        assert!(said.contains("over the 1 of 2 runs that were verified"), "{said}");
    }

    #[test]
    fn lost_writes_come_first() {
        let mut lossy = run(2);
        lossy.verified = Some(Verified { lost: 1, ..Verified::default() });
        let said = of(vec![run(1), lossy]);
        assert!(said.starts_with("ACKNOWLEDGED WRITES WERE LOST"), "{said}");
        assert!(!said.contains("No lost write was found"), "{said}");
        assert!(of(vec![run(1)]).contains("No lost write was found"));
    }

    #[test]
    fn the_keys_of_several_runs_are_called_a_sum() {
        assert!(of(vec![run(1)]).contains("(99,512 keys)"));
        assert!(of(vec![run(1), run(2)]).contains("(199,024 keys, summed over 2 runs)"));
    }

    #[test]
    fn repeats_tell_how_much_is_chance() {
        let said = of(vec![measured(2, 1.0, 2.0, 900.0), measured(2, 1.0, 2.0, 1_000.0)]);
        assert!(said.contains("medians of up to 2 runs, whose rates were within 5.3 %"), "{said}");
        assert_eq!(of(Vec::new()), "Nothing was measured.");
    }
}
