//! Quorate beside Redis: the table of `versus --results`, and the headline that says it in a few sentences.

use super::document::{Block, Document, Paragraph};
use super::remarks::{conditions, times, warnings};
use super::spread::{self, Detail};
use crate::analysis::pairs::Pairs;
use crate::analysis::versus::{Section, Standing, sections};
use crate::model::figures::{DISK_BYTES, WRITE_P50, WRITES_PER_S};
use crate::model::plan::{Arrivals, Preparation};
use crate::model::report::Report;
use crate::model::shown::Shown;
use crate::model::units::{NOT_MEASURED, count, counted, format_duration, listed, show_count, show_us};
use crate::systems::peers::survives;

/// The table, with each store's guarantee and the conditions. None if the report has no such figures.
pub fn table(report: &Report) -> Option<Document> {
    let mut document = opening(report)?;
    figures(&mut document, report, Detail::Full);
    Some(document)
}

fn opening(report: &Report) -> Option<Document> {
    let mut document = Document::default();
    document.add(Block::Warnings(warnings(report)));
    document.add(Block::Lead(paragraphs(report)?.concat().join(" ")));
    Some(document)
}

/// Adds the table. The brief one has the first figure that counts for each load, and all of the restart.
pub(super) fn figures(document: &mut Document, report: &Report, detail: Detail) {
    let sections = sections(report);
    let header = ["", "Quorate", "Redis", "paired ratio (range)", "Quorate is"];
    if detail == Detail::Brief {
        let lines = sections.iter().flat_map(|section| {
            let shown =
                if section.case.preparation == Some(Preparation::Restart) { section.lines.len() } else { 1 };
            let lines = section.lines.iter().filter(|line| section.standing(line).is_some()).take(shown);
            lines
                .map(move |line| cells(format!("{} at {}", name(line), load(section)), section, line, detail))
        });
        return document.table("16 × 64 means 16 clients with 64 calls in flight each.", header, lines);
    }
    let section = |section: &Section<'_>| {
        (
            title(section),
            section.lines.iter().map(|line| cells(name(line), section, line, detail).into()).collect(),
        )
    };
    document.sections("", &header, sections.iter().map(section).collect());
    let first = &sections[0];
    document.list(guarantees(first).into_iter().chain([
        "Reads: those of Quorate's cluster are linearizable. A single Redis answers GET, and has no server that \
         could take over."
            .to_owned(),
        format!(
            "Memory and restart: a single server of each store, with keys of 16 bytes and values of {} bytes.",
            first.case.load.value_bytes.max
        ),
    ]));
    document.note(
        "16 × 64 means 16 clients with 64 calls in flight each, for which Redis waits once. Disk/write is what \
         the leader sends its disk for each write. Tails are of all calls, and other figures are medians of the runs. The \
         ratio is Quorate ÷ Redis in pairs of runs.",
    );
    document.note(
        "Ahead means by 5 % in the median, and in each of at least five pairs. For behind, three of four pairs are \
         enough. Equal means within 5 % in each pair. A median at full load only repeats the rate, and does not count. \
         A tail is unclear if the host stole enough CPU time from the slower store to explain it.",
    );
    sections.iter().filter_map(floor).chain(generator_limits(&sections)).for_each(|note| document.note(note));
    document.note(conditions(report));
}

/// The first rate of writes, where Quorate is behind, and each store's guarantee. None if the report has no such
/// figures.
pub fn headline(report: &Report) -> Option<Document> {
    let sections = sections(report);
    let first = sections.first().filter(|section| section.lines[0].figure == WRITES_PER_S)?;
    let mut document = opening(report)?;
    document.list(guarantees(first));
    document.note(conditions(report));
    Some(document)
}

/// The first rate of writes, and where Quorate is behind. None if the report has no such figures.
pub(super) fn paragraphs(report: &Report) -> Option<Vec<Paragraph>> {
    let sections = sections(report);
    let rate = |Section { case, lines, .. }: &Section<'_>| {
        let line = lines
            .iter()
            .find(|line| line.figure == WRITES_PER_S && case.load.arrivals == Arrivals::Closed)?;
        Some(format!(
            "With {} × {} in flight, Quorate acknowledges {} writes a second, {} as many as Redis ({}).",
            counted(case.load.clients.into(), "client"),
            counted(case.load.in_flight.into(), "write"),
            count(Some(line.ours.median)),
            times(line.ratio.median),
            spread::range(line.ratio.range)
        ))
    };
    let rate = sections.iter().find_map(rate).map(|sentence| vec![sentence]);
    (!sections.is_empty()).then(|| rate.into_iter().chain([standings(&sections)]).collect())
}

/// Counts the lines of each standing, and names all in which Quorate is behind.
fn standings(sections: &[Section<'_>]) -> Paragraph {
    let [ahead, equal, unclear, behind] =
        [Standing::Ahead, Standing::Equal, Standing::Unclear, Standing::Behind].map(|standing| {
            let lines =
                sections.iter().flat_map(|section| section.lines.iter().map(move |line| (section, line)));
            let lines = lines.filter(|(section, line)| section.standing(line) == Some(standing));
            Vec::from_iter(lines.map(|(section, line)| {
                format!("{} at {} ({})", name(line), load(section), times(line.ratio.median))
            }))
        });
    let named = if behind.is_empty() { String::new() } else { format!(": {}", listed(&behind)) };
    let [ahead, equal, unclear, behind] = [ahead, equal, unclear, behind].map(|lines| lines.len());
    let all = ahead + equal + unclear + behind;
    vec![
        format!("Of {all} results, {unclear} are unclear."),
        format!("Quorate is ahead in {ahead}, equal in {equal}, and behind in {behind}{named}."),
    ]
}

fn cells(name: String, section: &Section<'_>, line: &Pairs, detail: Detail) -> [String; 5] {
    let standing = match section.standing(line) {
        Some(Standing::Ahead) => "ahead",
        Some(Standing::Equal) => "equal",
        Some(Standing::Behind) => "behind",
        Some(Standing::Unclear) => "unclear",
        None => NOT_MEASURED,
    };
    let [quorate, redis] =
        line.shown(&section.runs).map(|store| detail.cell(Some(store), |value| line.figure.shown(value)));
    let ratio = detail.main_cell(Some(line.ratio), |ratio| Shown::three_digits(ratio, ""));
    [name, quorate, redis, ratio, standing.to_owned()]
}

fn name(line: &Pairs) -> String {
    if line.figure == DISK_BYTES { "disk/write".to_owned() } else { line.figure.name() }
}

/// The short name of a load.
fn load(Section { case, .. }: &Section<'_>) -> String {
    let load = &case.load;
    let values =
        if load.value_bytes.max >= 1 << 10 { format!(" of {}", load.value_bytes) } else { String::new() };
    match load.arrivals {
        _ if case.preparation == Some(Preparation::Restart) => format!("{} keys", show_count(load.keys)),
        Arrivals::Open { per_second, .. } => format!("{} a second", count(Some(per_second))),
        Arrivals::Closed => format!("{} × {}{values}", show_count(load.clients.into()), load.in_flight),
    }
}

fn title(section @ Section { case, runs, .. }: &Section<'_>) -> String {
    let (load, time) = (load(section), format_duration(case.load.duration));
    let checkpoints = runs
        .iter()
        .filter(|[ours, _]| ours.leader().is_some_and(|leader| leader.checkpointed == Some(true)))
        .count();
    match case.preparation {
        Some(Preparation::Restart) => format!("one server with {load}"),
        _ if case.load.reads >= 1.0 => format!("reads at {load}, for {time}"),
        _ if case.checkpoint_mib.is_none() && checkpoints == 0 => format!("writes at {load}, for {time}"),
        _ => format!(
            "writes at {load}, for {time}, with a checkpoint in {checkpoints} of {}",
            counted(runs.len() as u64, "run")
        ),
    }
}

/// What an acknowledged write means in each store.
fn guarantees(section: &Section<'_>) -> Vec<String> {
    let quorate = section.case.quorums().ok().map(|quorums| {
        format!(
            "Quorate, with {} of {} servers holding each write: An acknowledged write survives {}. Every failover \
             keeps it.",
            quorums.quorum(),
            quorums.replicas(),
            survives(quorums, section.case.durability)
        )
    });
    let [_, redis] = section.runs[0];
    let redis = redis.peer.as_ref().map(|peer| {
        let servers = format!("{} of {} servers", redis.case.quorum, peer.servers);
        format!("{} {}, waiting for {servers}: {}", peer.name, peer.version, peer.acknowledgement)
    });
    quorate.into_iter().chain(redis).collect()
}

/// Compares the median of one client with the least that a write can take.
fn floor(Section { case, runs, lines }: &Section<'_>) -> Option<String> {
    let line = lines.iter().find(|line| line.figure == WRITE_P50 && case.load.clients == 1)?;
    let floor_us = runs[0][0].floor.as_ref().filter(|floor| floor.latency_us > 0)?.latency_us;
    Some(format!(
        "The round trips and the sync of a write take at least {} here. Quorate's median at 1 × 1 is {} this lower bound.",
        show_us(floor_us),
        times(line.ours.median / floor_us as f64)
    ))
}

/// Says which rates may be those of the load generator, and not those of a store.
pub(super) fn generator_limits(sections: &[Section<'_>]) -> Vec<String> {
    let of_store = |(side, store): (usize, &str)| {
        let limited = sections.iter().filter(|section| section.may_be_generator_bound(side));
        let limited: Vec<_> =
            limited.map(|section| format!("{} at {}", name(&section.lines[0]), load(section))).collect();
        (!limited.is_empty()).then(|| {
            format!("The load generator needed a whole core, so {store} may do more {}.", listed(&limited))
        })
    };
    ["Quorate", "Redis"].into_iter().enumerate().filter_map(of_store).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::versus::tests::report;
    use crate::model::report::sample;
    use crate::views::markdown;

    const BEHIND: &str = "Of 40 results, 0 are unclear. Quorate is ahead in 6, equal in 31, and behind in 3: reads/s at 64 × 1 \
                          (0.80 ×), reads/s at 16 × 64 (0.80 ×) and memory per key at 2,000,000 keys (1.50 ×).";

    /// The table and the headline in Markdown.
    fn texts(report: &Report) -> [String; 2] {
        [table(report), headline(report)].map(|document| markdown::render(&document.unwrap()))
    }

    #[test]
    fn the_table_has_both_figures_their_ratio_and_who_leads() {
        let [table, headline] = texts(&report());
        for line in [
            "**writes at 16 × 64, for 20s, with a checkpoint in 0 of 5 runs**",
            "**writes at 4,000 a second, for 10s**",
            "**writes at 64 × 1 of 4KiB, for 10s**",
            "| writes/s | 30,000 | 15,000 | 2.00 | ahead |",
            "| disk/write | 212 B | 212 B | 1.00 | equal |",
            "| memory per key | 240 B | 160 B | 1.50 | behind |",
        ] {
            assert!(table.contains(line), "{table}");
        }
        assert!(
            headline.contains("Quorate acknowledges 30,000 writes a second, 2.00 × as many"),
            "{headline}"
        );
    }

    #[test]
    fn table_and_headline_say_where_quorate_is_behind_and_what_each_store_guarantees() {
        for text in texts(&report()) {
            for words in
                [BEHIND, "the loss of any 1 of 3 servers. Every failover keeps it", "A failover may lose"]
            {
                assert!(text.contains(words), "{text}");
            }
        }
        let mut only_writes = report();
        only_writes.runs.truncate(10);
        assert!(texts(&only_writes).iter().all(|text| text.contains("equal in 4, and behind in 0.")));
    }

    #[test]
    fn a_debug_build_and_failed_calls_are_told_before_any_figure() {
        let mut report = report();
        report.environment.profile = "debug".to_owned();
        report.runs[1].writes.unknown = 2;
        for text in texts(&report) {
            let (before, _) = text.split_once(BEHIND).unwrap();
            assert!(
                before.contains("This is a debug build") && before.contains("2 of 1,950,000 due calls"),
                "{text}"
            );
        }
    }

    #[test]
    fn a_build_that_favours_quorate_says_so_first() {
        let mut report = report();
        assert!(!texts(&report)[0].contains("opt-level"));
        report.environment.opt_level = Some("1".to_owned());
        assert!(
            texts(&report)
                .iter()
                .all(|text| text.starts_with("- This build optimises the load on other stores less"))
        );
    }

    #[test]
    fn a_rate_that_the_load_generator_may_have_limited_is_named_with_its_store() {
        let mut report = report();
        assert!(!texts(&report)[0].contains("whole core"));
        let redis = &mut report.runs[75];
        redis.harness = sample::run(2).nodes[0].usage.clone();
        redis.harness.as_mut().unwrap().cpu_user_s = redis.duration_s;
        assert!(texts(&report)[0].contains("a whole core, so Redis may do more reads/s at 16 × 64."));
    }
}
