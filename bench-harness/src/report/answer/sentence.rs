//! The sentences around a report's summary table, and notes on what the table shows.

use std::cmp::Reverse;

use quorate_protocol::Durability;

use super::super::evidence::{self, Difference, repeats_needed, seems_faster};
use super::super::rows::{count, percent};
use super::super::{Goal, Report, Run};
use super::{AnswerRow, Quorum, columns, quorums, rows, shown, usual};
use crate::plan::{Arrivals, Case, System};
use crate::slo;
use crate::units::{counted, listed};

/// Number of replicas that `bench-harness quorums` measures by default.
const REPLICAS: u8 = 3;

/// Returns the result of a search for the highest rate that meets a latency goal. The user asked for this
/// result, so it stands before the table.
pub(in crate::report) fn found(report: &Report) -> Option<String> {
    report.goal.as_ref().map(slo::sentence)
}

/// Returns the sentence below the summary table. If several settings were measured, the sentence is about the
/// first of them.
pub(in crate::report) fn sentence(report: &Report) -> String {
    sentences(report).into_iter().next().unwrap_or_else(|| match report.runs.is_empty() {
        true => "Nothing was measured.".to_owned(),
        false => "Only other systems than Quorate were measured.".to_owned(),
    })
}

/// Returns one sentence for each section of the summary table, which is a group of quorums with the same
/// settings. It says what a larger quorum costs, and which quorum survives the most failures.
pub(in crate::report) fn sentences(report: &Report) -> Vec<String> {
    let quorums = quorums(report);
    let Some(usual) = usual(report, &quorums) else { return Vec::new() };
    let sections = quorums.chunk_by(|one, next| one.section == next.section);
    sections.map(|section| of_section(section, usual)).collect()
}

fn of_section(section: &[Quorum<'_>], usual: &Case) -> String {
    let runs = section.iter().map(|quorum| (quorum.settings.quorum, latencies(quorum, usual)));
    let runs: Vec<_> = runs.filter(|(_, latencies)| !latencies.is_empty()).collect();
    let mut clauses = cost(&runs);
    clauses.extend(faster(&runs, !usual.faults.is_empty()));
    clauses.push(survival(section));
    about(&section[0].section, &format!("{}.", clauses.join("; ")))
}

/// The median latency of writes in each run of a quorum that had the same load as the case `usual`. The
/// report compares all quorums under this load.
fn latencies(quorum: &Quorum<'_>, usual: &Case) -> Vec<f64> {
    let runs = quorum.with_usual_load(usual).into_iter().flat_map(|row| &row.runs);
    runs.filter_map(|run| evidence::value(&run.writes.latency_us, |latency| latency.p50)).collect()
}

/// Says how much longer writes take at larger quorums than at the smallest one. `runs` has the latencies for
/// each quorum.
fn cost(runs: &[(u8, Vec<f64>)]) -> Vec<String> {
    let Some(((least, before), others)) = runs.split_first().filter(|(_, others)| !others.is_empty()) else {
        return Vec::new();
    };
    let compared: Vec<_> =
        others.iter().map(|(quorum, after)| (quorum, Difference::between(before, after))).collect();
    if compared.iter().all(|(_, difference)| *difference == Difference::Untested) {
        let repeats = runs.iter().map(|(_, runs)| runs.len() as u64).max().unwrap_or_default();
        return vec![format!(
            "{} of each quorum cannot show what it costs (--repeats {} can)",
            counted(repeats, "run"),
            repeats_needed()
        )];
    }
    let (mut slower, mut alike) = (Vec::new(), Vec::new());
    for (quorum, difference) in compared {
        match difference {
            Difference::Slower(part) => slower.push(format!("{} % longer at n = {quorum}", percent(part))),
            Difference::NotShown | Difference::Untested => alike.push(quorum.to_string()),
            Difference::Faster => {} // The function `faster` reports this.
        }
    }
    let slower = (!slower.is_empty()).then(|| format!("{} than at n = {least}", list(&slower)));
    let longer: Vec<_> = slower.into_iter().chain(largest_step(others)).collect();
    let mut clauses = Vec::new();
    if !longer.is_empty() {
        clauses.push(format!("the median write took {}", longer.join(", and ")));
    }
    if !alike.is_empty() {
        let spread = runs.iter().map(|(_, runs)| evidence::spread(runs)).fold(0.0, f64::max);
        clauses.push(format!(
            "no difference from n = {least} could be shown at n = {} (median latency varies by up to {} % between repeats)",
            list(&alike),
            percent(spread)
        ));
    }
    clauses
}

/// Says how much longer writes take at a quorum than at the next smaller one, if the repeated runs show a
/// difference. Only the largest difference is named, so that the sentence stays short with many replicas.
fn largest_step(runs: &[(u8, Vec<f64>)]) -> Option<String> {
    let steps = runs.iter().zip(runs.iter().skip(1)).filter_map(|((smaller, before), (larger, after))| {
        let Difference::Slower(part) = Difference::between(before, after) else { return None };
        Some((part, format!("{} % longer at n = {larger} than at n = {smaller}", percent(part))))
    });
    steps.max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, words)| words)
}

/// Names the quorums at which writes were faster than at a smaller quorum. As waiting for more replicas
/// cannot be faster, the text gives another cause: the machine and its load, the injected faults, or chance.
fn faster(runs: &[(u8, Vec<f64>)], has_faults: bool) -> Vec<String> {
    let (mut shown, mut noise) = (Vec::new(), Vec::new());
    for (position, (quorum, larger)) in runs.iter().enumerate() {
        let mut smaller = runs[..position].iter().map(|(_, smaller)| smaller);
        if smaller.clone().any(|smaller| Difference::between(smaller, larger) == Difference::Faster) {
            shown.push(quorum.to_string());
        } else if smaller.any(|smaller| seems_faster(smaller, larger)) {
            noise.push(quorum.to_string());
        }
    }
    // Faults can make a larger quorum look faster: it may refuse writes while a node is down, and refused
    // writes have no latency.
    let [cause, chance] = match has_faults {
        true => {
            ["this machine, its load and the injected faults", "noise, or comes from the injected faults"]
        }
        false => ["this machine and load", "noise"],
    };
    let shown = (!shown.is_empty()).then(|| {
        format!(
            "writes were faster at n = {} than at a smaller quorum, which comes from {cause}, as waiting for more \
             replicas cannot be faster",
            list(&shown)
        )
    });
    let seem = if noise.len() == 1 { "seems" } else { "seem" };
    let noise = (!noise.is_empty())
        .then(|| format!("that n = {} {seem} faster than a smaller quorum is {chance}", list(&noise)));
    shown.into_iter().chain(noise).collect()
}

/// Names the quorum at which writes go on with the most failed nodes, and says what it survives. Of several
/// such quorums, the smallest is named.
fn survival(section: &[Quorum<'_>]) -> String {
    let key = |quorum: &&Quorum<'_>| (quorum.node_losses(), Reverse(quorum.settings.quorum));
    let best = section.iter().max_by_key(key).expect("a section has a quorum");
    if best.node_losses() == 0 {
        return when_writes_stop(section);
    }
    let quorum = best.settings.quorum;
    let nodes = match best.node_losses() {
        1 => "1 node fails".to_owned(),
        nodes => format!("{nodes} nodes fail"),
    };
    let disks = counted(quorum.saturating_sub(1).into(), "disk");
    format!(
        "at n = {quorum}, writes go on after any {nodes}, and the loss of any {disks} loses no acknowledged write"
    )
}

/// Says which failures stop writes, for a section in which no quorum survives the failure of the leader. If
/// every replica has to hold a write, any failed node stops writes. Otherwise only a failed leader does.
fn when_writes_stop(section: &[Quorum<'_>]) -> String {
    let settings = section.iter().map(|quorum| &quorum.settings);
    let (all, fewer): (Vec<_>, Vec<_>) = settings.partition(|case| case.quorum == case.replicas);
    let stops = [(fewer, "the leader"), (all, "any node")].into_iter().filter(|(cases, _)| !cases.is_empty());
    let stops = stops.map(|(cases, failed)| {
        let quorums: Vec<_> = cases.iter().map(|case| case.quorum.to_string()).collect();
        format!("at n = {}, writes stop when {failed} fails", list(&quorums))
    });
    format!("{}, until it is back", stops.collect::<Vec<_>>().join(", and "))
}

/// Says for each section of the summary table how long writes stopped when the leader was killed or paused.
pub(in crate::report) fn when_the_leader_failed(report: &Report) -> Vec<String> {
    rows(report).chunk_by(|one, next| one.section == next.section).filter_map(stopped).collect()
}

fn stopped(section: &[AnswerRow]) -> Option<String> {
    let (mut times, mut until_back) = (Vec::new(), Vec::new());
    for row in section {
        match row.writes_stopped_s {
            None => {}
            Some(_) if row.until_back == Some(true) => until_back.push(row.quorum.to_string()),
            Some(_) => times.push(format!("for {} at n = {}", row.stopped(), row.quorum)),
        }
    }
    if !until_back.is_empty() {
        times.push(format!("until it was back at n = {}", list(&until_back)));
    }
    let sentence = format!("when the leader failed, writes stopped {}.", list(&times));
    (!times.is_empty()).then(|| about(&section[0].section, &sentence))
}

/// Says for each other system what its acknowledgements mean, as they may promise less than those of Quorate.
pub(in crate::report) fn acknowledgements(report: &Report) -> Vec<String> {
    let mut lines = Vec::new();
    for peer in report.runs.iter().filter_map(|run| run.peer.as_ref()) {
        let line = format!("{} {}: {}", peer.name, peer.version, peer.acknowledgement);
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines
}

/// Returns notes on the summary table: the load that was measured, the meaning of columns and of the durability
/// `os`, the command that measures missing columns, a warning if all nodes shared one machine, and the rates
/// that a search has tried.
pub(in crate::report) fn notes(report: &Report) -> Vec<String> {
    let quorums = quorums(report);
    let mut notes = Vec::new();
    if let Some(usual) = usual(report, &quorums) {
        let more = match usual.load.arrivals {
            Arrivals::Closed => " More clients may get more writes/s.",
            Arrivals::Open { .. } => "",
        };
        notes.push(format!("Writes/s, latency and lag are those with {}.{more}", load(usual)));
        let rows: Vec<_> = quorums.iter().map(|quorum| quorum.answer(usual)).collect();
        let meanings = shown(&rows).into_iter().filter_map(|column| {
            let meaning = column.meaning?;
            Some(about("", &format!("{}: {meaning}.", column.title)))
        });
        notes.push(meanings.collect::<Vec<_>>().join(" "));
        notes.extend(highest(&quorums, &rows, usual));
        notes.extend(with_os(&rows));
        notes.extend(not_measured(&rows, usual));
    }
    notes.extend(one_machine(report));
    notes.extend(report.goal.as_ref().filter(|goal| !goal.trials.is_empty()).map(tried));
    notes
}

/// Returns a note that says under which loads, and in how many runs, the highest rates were measured. If a
/// larger quorum reached a higher rate than a smaller one, the note adds that the quorum is not the cause.
/// None if no highest rate was measured.
fn highest(quorums: &[Quorum<'_>], rows: &[AnswerRow], usual: &Case) -> Option<String> {
    let mut sources = Vec::new();
    for row in quorums.iter().filter_map(|quorum| quorum.highest(usual)) {
        let source = format!("{} of a quorum with {}", counted(row.runs.len() as u64, "run"), load(row.case));
        if !sources.contains(&source) {
            sources.push(source);
        }
    }
    let is_faster = |row: &AnswerRow| {
        let smaller = rows.iter().filter(|other| other.section == row.section && other.quorum < row.quorum);
        smaller.filter_map(|other| other.highest_per_second).any(|rate| row.highest_per_second > Some(rate))
    };
    let cause = match usual.system {
        System::Connected(_) => "the machines and the load",
        _ => "sharing one machine",
    };
    let doubt = match rows.iter().any(is_faster) {
        true => format!(
            " Waiting for more replicas cannot be faster, so a higher figure at a larger n is noise or an effect of {cause}."
        ),
        false => String::new(),
    };
    (!sources.is_empty()).then(|| format!("Highest writes/s come from {}.{doubt}", sources.join(", or ")))
}

/// Returns a note that with the durability `os`, a machine that crashes counts as a lost disk. None if all
/// rows have `fsync`.
fn with_os(rows: &[AnswerRow]) -> Option<String> {
    rows.iter().any(|row| row.durability == Durability::Os).then(|| {
        "With durability os, a machine that loses power or crashes counts as a lost disk, as replicas do not sync their \
         writes."
            .to_owned()
    })
}

/// Warns that all nodes shared one machine. None if nothing was measured, or if the nodes may run on other
/// machines.
fn one_machine(report: &Report) -> Option<String> {
    let is_here = |run: &Run| !matches!(run.case.system, System::Connected(_));
    (!report.runs.is_empty() && report.runs.iter().all(is_here)).then(|| {
        "All nodes and the load generator shared one machine and one disk, so compare these figures with each other: \
         they do not say what separate machines reach."
            .to_owned()
    })
}

/// Lists the rates that a search has tried, each with the latencies of its runs.
fn tried(goal: &Goal) -> String {
    let mut trials = goal.trials.clone();
    trials.sort_by(|one, other| one.asked_per_second.total_cmp(&other.asked_per_second));
    let rates = trials.chunk_by(|one, next| one.asked_per_second == next.asked_per_second).map(|runs| {
        let latencies: Vec<_> = runs.iter().map(|run| slo::outcome(&goal.goal, run)).collect();
        format!("{} ({})", count(Some(runs[0].asked_per_second)), latencies.join(", "))
    });
    format!("Tried for {}, in calls/s: {}.", goal.goal, rates.collect::<Vec<_>>().join(", "))
}

fn load(case: &Case) -> String {
    let (clients, in_flight) = (counted(case.load.clients.into(), "client"), case.load.in_flight);
    let load = match case.load.arrivals {
        Arrivals::Closed if in_flight > 1 => format!("{clients} × {in_flight} unanswered calls"),
        Arrivals::Closed if case.load.clients == 1 => "1 client that waits for each answer".to_owned(),
        Arrivals::Closed => format!("{clients} that each wait for an answer"),
        Arrivals::Open { per_second, .. } => format!("{} calls/s", count(Some(per_second))),
    };
    if case.faults.is_empty() { load } else { format!("{load}, and with injected faults") }
}

/// Names the columns for which no run has measured anything, and the command that measures them. None if all
/// were measured, or if there is no such command.
fn not_measured(rows: &[AnswerRow], usual: &Case) -> Option<String> {
    let shown: Vec<_> = shown(rows).iter().map(|column| column.title).collect();
    let missing = columns().iter().map(|column| column.title).filter(|title| !shown.contains(title));
    let missing: Vec<_> = missing.map(|title| format!("\"{title}\"")).collect();
    if missing.is_empty() || usual.system != System::Quorate || usual.replicas == 1 {
        return None;
    }
    let replicas = match usual.replicas {
        REPLICAS => String::new(),
        replicas => format!(" --replicas {replicas}"),
    };
    Some(format!("Not measured: {}. All columns: bench-harness quorums{replicas}", list(&missing)))
}

/// Begins `sentence` with the settings to which it applies: "With `section`: ...". If `section` is empty,
/// only capitalizes the first letter of `sentence`.
fn about(section: &str, sentence: &str) -> String {
    if !section.is_empty() {
        return format!("With {section}: {sentence}");
    }
    let mut letters = sentence.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

fn list(words: &[String]) -> String {
    listed(&words.iter().map(String::as_str).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::super::super::Trial;
    use super::super::super::sample::{large, report, run, run_with_a_pause, whole};
    use super::super::tests::report_of;
    use super::*;
    use crate::plan::Spacing;

    /// The sentence for quorums that were each measured several times, with these medians in microseconds.
    fn sentence_of(medians_us: &[(u8, &[f64])]) -> String {
        let mut report = report();
        for (quorum, medians_us) in medians_us {
            report.runs.extend(medians_us.iter().zip(1..).map(|(p50, repeat)| {
                let mut run = Run { repeat, ..run(*quorum) };
                run.writes.latency_us.p50 = *p50;
                run
            }));
        }
        sentence(&report)
    }

    const SURVIVAL: &str = "at n = 2, writes go on after any 1 node fails, and the loss of any 1 disk loses no acknowledged write.";

    #[test]
    fn what_a_quorum_costs_is_told_if_the_repeats_show_it() {
        let said = sentence_of(&[
            (1, &[990.0, 1_000.0, 1_010.0, 995.0, 1_005.0]),
            (2, &[1_190.0, 1_200.0, 1_210.0, 1_195.0, 1_205.0]),
            (3, &[1_390.0, 1_400.0, 1_410.0, 1_395.0, 1_405.0]),
        ]);
        let cost = "The median write took 20 % longer at n = 2 and 40 % longer at n = 3 than at n = 1, and 17 % longer \
                    at n = 3 than at n = 2; ";
        assert_eq!(said, format!("{cost}{SURVIVAL}"));
    }

    #[test]
    fn what_may_be_chance_is_no_difference_and_a_faster_larger_quorum_is_noise() {
        let said = sentence_of(&[
            (1, &[600.0, 1_000.0, 1_400.0, 900.0, 1_100.0]),
            (2, &[700.0, 1_100.0, 1_300.0, 1_000.0, 1_200.0]),
            (3, &[500.0, 800.0, 900.0, 700.0, 850.0]),
        ]);
        let cost = "No difference from n = 1 could be shown at n = 2 and 3 (median latency varies by up to 40 % between \
                    repeats); that n = 3 seems faster than a smaller quorum is noise; ";
        assert_eq!(said, format!("{cost}{SURVIVAL}"));
    }

    #[test]
    fn a_larger_quorum_that_was_faster_in_all_runs_is_no_noise_and_no_result() {
        let said = sentence_of(&[
            (1, &[1_390.0, 1_400.0, 1_410.0, 1_395.0, 1_405.0]),
            (2, &[990.0, 1_000.0, 1_010.0, 995.0, 1_005.0]),
        ]);
        assert!(
            said.starts_with("Writes were faster at n = 2 than at a smaller quorum, which comes"),
            "{said}"
        );
        assert!(!said.contains("noise") && !said.contains("could be shown"), "{said}");
    }

    #[test]
    fn single_runs_show_no_difference() {
        let said = sentence_of(&[(1, &[1_000.0]), (2, &[3_000.0])]);
        assert!(
            said.starts_with("1 run of each quorum cannot show what it costs (--repeats 5 can); at n"),
            "{said}"
        );
    }

    #[test]
    fn a_quorum_that_survives_no_failure_is_told() {
        let stops = "at n = 3, writes stop when any node fails, until it is back.";
        assert_eq!(sentence_of(&[(3, &[1_000.0])]), about("", stops));
        let said = sentence_of(&[(1, &[1_000.0]), (3, &[1_000.0])]);
        assert!(
            said.ends_with(&format!("at n = 1, writes stop when the leader fails, and {stops}")),
            "{said}"
        );
    }

    #[test]
    fn a_search_has_a_sentence_and_a_note_of_its_own() {
        let mut report = whole();
        let trial = |rate, latency_us| Trial {
            asked_per_second: rate,
            per_second: rate,
            latency_us,
            kept: latency_us <= 5_000.0,
        };
        let trials = vec![trial(40_000.0, 7_000.0), trial(20_000.0, 4_000.0), trial(40_000.0, 8_000.0)];
        report.goal = Some(Goal { goal: "p99=5ms".to_owned(), per_second: Some(20_000.0), trials });
        assert!(found(&report).unwrap().starts_with("The highest rate that keeps p99=5ms is 20,000 calls/s"));
        assert_eq!(sentence(&report), sentence(&whole()));
        let tried = "Tried for p99=5ms, in calls/s: 20,000 (4.00 ms), 40,000 (7.00 ms, 8.00 ms).";
        assert_eq!(notes(&report).last().unwrap(), tried);
    }

    #[test]
    fn another_system_is_told_once_with_what_its_acknowledgements_mean() {
        let mut report = large();
        report.runs.push(report.runs.last().unwrap().clone());
        assert_eq!(
            acknowledgements(&report),
            ["Redis 7.0.15: A write is acknowledged when WAITAOF says that 2 replicas have synced it."]
        );
    }

    #[test]
    fn notes_name_the_load_and_the_missing_columns() {
        assert_eq!(
            notes(&whole()),
            [
                "Writes/s, latency and lag are those with 64 clients that each wait for an answer. More clients may get more \
                 writes/s.",
                "Follower lag p99: the slowest follower holds 99 of 100 writes within this time after the leader got them. \
                 Nodes may fail: how many, whichever they are, while writes go on. Disks may be lost: how many, whichever they are, \
                 without the loss of an acknowledged write.",
                "Not measured: \"highest writes/s\" and \"no writes if leader fails\". All columns: bench-harness quorums",
                "All nodes and the load generator shared one machine and one disk, so compare these figures with each other: \
                 they do not say what separate machines reach.",
            ]
        );
        let mut paused = run_with_a_pause();
        (paused.case.replicas, paused.case.faults) = (5, vec!["3s pause 2".parse().unwrap()]);
        let notes = notes(&report_of(vec![paused]));
        assert!(notes[0].contains("for an answer, and with injected faults."), "{notes:?}");
        assert!(notes[2].ends_with("bench-harness quorums --replicas 5"), "{notes:?}");
    }

    #[test]
    fn with_os_a_power_cut_counts_as_a_lost_disk() {
        let mut os = run(2);
        os.case.durability = Durability::Os;
        let told = |runs| notes(&report_of(runs)).iter().any(|note| note.contains("counts as a lost disk"));
        assert_eq!([told(vec![run(2)]), told(vec![run(2), os])], [false, true]);
    }

    #[test]
    fn a_larger_quorum_that_seems_faster_with_faults_may_come_from_them() {
        let slower = [1_000.0, 900.0, 1_100.0].to_vec();
        let said = faster(&[(1, slower), (3, vec![800.0; 3])], true);
        assert_eq!(
            said,
            ["that n = 3 seems faster than a smaller quorum is noise, or comes from the injected faults"]
        );
    }

    #[test]
    fn a_cluster_that_ran_already_may_have_other_machines() {
        let mut connected = run(2);
        connected.case.system = System::Connected(vec!["10.0.0.1:7401".to_owned()]);
        let notes = notes(&report_of(vec![connected]));
        assert!(!notes.iter().any(|note| note.contains("one machine")), "{notes:?}");
    }

    #[test]
    fn a_step_between_larger_quorums_is_told_only_if_the_repeats_show_it() {
        let said = |third: &[f64]| {
            sentence_of(&[
                (1, &[600.0, 1_000.0, 1_400.0, 900.0, 1_100.0]),
                (2, &[990.0, 1_000.0, 1_010.0, 995.0, 1_005.0]),
                (3, third),
            ])
        };
        let shown = said(&[1_290.0, 1_300.0, 1_310.0, 1_295.0, 1_305.0]);
        let step = "The median write took 30 % longer at n = 3 than at n = 2; no difference from n = 1 could";
        assert!(shown.starts_with(step), "{shown}");
        let overlapping = said(&[1_001.0, 1_300.0, 1_310.0, 1_295.0, 1_305.0]);
        assert!(!overlapping.contains("longer"), "{overlapping}");
    }

    #[test]
    fn the_highest_rates_name_their_runs_and_a_higher_one_at_a_larger_quorum_is_no_gain() {
        let note = |rates: [f64; 2]| {
            let mut runs = vec![run(1), run(3)];
            for (quorum, rate) in [1, 3].into_iter().zip(rates) {
                let mut run = run(quorum);
                (run.case.load.in_flight, run.writes.per_second) = (64, rate);
                runs.push(run);
            }
            notes(&report_of(runs)).remove(2)
        };
        let source = "Highest writes/s come from 1 run of a quorum with 64 clients × 64 unanswered calls.";
        assert_eq!(note([300_000.0, 280_000.0]), source);
        assert!(note([280_000.0, 300_000.0]).ends_with("is noise or an effect of sharing one machine."));
    }

    #[test]
    fn an_open_loop_is_told_by_what_was_offered() {
        let mut open = run(2);
        open.case.load.arrivals = Arrivals::Open { per_second: 20_000.0, spacing: Spacing::Poisson };
        open.writes.per_second = 12_000.0;
        let report = report_of(vec![open]);
        assert_eq!(notes(&report)[0], "Writes/s, latency and lag are those with 20,000 calls/s.");
        assert_eq!(rows(&report)[0].writes_per_second, Some(12_000.0));
    }
}
