//! Quorate beside Redis: the table of `versus --results`, and the headline that says it in a few sentences.

use super::document::{Block, Document};
use super::remarks::{conditions, times, warnings};
use crate::analysis::versus::{Line, Quantity, Standing, lines};
use crate::model::report::{Report, Run};
use crate::model::units::{count, counted, listed, show_bytes, show_count, show_us};
use crate::systems::peers::survives;

/// The load generator has one thread. If the harness uses more than this part of a core, that thread may limit
/// the rate.
const GENERATOR_BUSY: f64 = 0.9;

/// The headline has the rates of the first loads only.
const HEADLINE_RATES: usize = 2;

/// The table, with each store's guarantee and the conditions. None if the report has no such figures.
pub fn table(report: &Report) -> Option<Document> {
    let lines = lines(report);
    let first = lines.first()?;
    let mut document = Document::default();
    document.add(Block::Warnings(warnings(report)));
    document.add(Block::Lead(sentence(report)?));
    let cells = |line: &Line<'_>| {
        let [quorate, redis] = line.medians.map(|figure| shown(line.quantity, figure));
        let standing = match line.standing() {
            Standing::Ahead => "ahead",
            Standing::Equal => "equal",
            Standing::Behind => "behind",
        };
        let won = format!("{} of {}", line.pairs_won, line.pairs);
        [name(line), quorate, redis, times(line.ratio), won, standing.to_owned()]
    };
    document.table(
        "",
        ["", "Quorate", "Redis", "paired ratio", "pairs won", "Quorate is"],
        lines.iter().map(cells),
    );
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
         the leader sends its disk for each write. Results are medians. The paired ratio is the median of \
         Quorate ÷ Redis in pairs of runs, and not the ratio of the two medians. Within 5 % the stores count as \
         equal.",
);
    lines.iter().filter_map(floor).chain(generator_limits(&lines)).for_each(|note| document.note(note));
    document.note(conditions(report));
    Some(document)
}

/// The rates of writes, where Quorate is behind, and each store's guarantee. None if the report has no such
/// figures.
pub fn headline(report: &Report) -> Option<Document> {
    let lines = lines(report);
    let first = lines.iter().find(|line| line.quantity == Quantity::Writes)?;
    let mut document = Document::default();
    document.add(Block::Warnings(warnings(report)));
    document.add(Block::Lead(sentence(report)?));
    document.list(guarantees(first));
    document.note(conditions(report));
    Some(document)
}

/// The rates of writes, and where Quorate is behind. None if the report has no such figures.
pub(super) fn sentence(report: &Report) -> Option<String> {
    let lines = lines(report);
    let rate = |line: &Line<'_>| {
        let load = &line.case.load;
        format!(
            "With {} × {} in flight, Quorate acknowledges {} writes a second, {} as many as Redis. ",
            counted(load.clients.into(), "client"),
            counted(load.in_flight.into(), "write"),
            count(Some(line.medians[0])),
            times(line.ratio)
        )
    };
    let rates: String = lines
        .iter()
        .filter(|line| line.quantity == Quantity::Writes)
        .take(HEADLINE_RATES)
        .map(rate)
        .collect();
    (!lines.is_empty()).then(|| rates + &behind(&lines))
}

/// Names every line in which Quorate is behind.
fn behind(lines: &[Line<'_>]) -> String {
    let behind = lines.iter().filter(|line| line.standing() == Standing::Behind);
    let named: Vec<_> = behind.map(|line| format!("{} ({})", name(line), times(line.ratio))).collect();
    match named.is_empty() {
        true => format!("Quorate is behind Redis in none of {}.", counted(lines.len() as u64, "metric")),
        false => format!("Quorate is behind Redis in {}.", listed(&named)),
    }
}

fn name(line: &Line<'_>) -> String {
    let load = &line.case.load;
    let values = line.has_other_values.then(|| format!(", {}", show_bytes(load.value_bytes.max)));
    let calls =
        format!("{} × {}{}", show_count(load.clients.into()), load.in_flight, values.unwrap_or_default());
    let keys = show_count(load.keys);
    match line.quantity {
        Quantity::Writes => format!("writes/s at {calls}"),
        Quantity::Median => format!("write median at {calls}"),
        Quantity::P99 => format!("write p99 at {calls}"),
        Quantity::Reads => format!("reads/s at {calls}"),
        Quantity::Disk => format!("disk/write at {calls}"),
        Quantity::Memory => "memory for a key".to_owned(),
        Quantity::Restart => format!("restart with {keys} keys"),
    }
}

fn shown(quantity: Quantity, figure: f64) -> String {
    match quantity {
        Quantity::Writes | Quantity::Reads => count(Some(figure)),
        Quantity::Median | Quantity::P99 | Quantity::Restart => show_us(figure.round() as u64),
        Quantity::Disk | Quantity::Memory => format!("{} B", show_count(figure.round() as u64)),
    }
}

/// What an acknowledged write means in each store.
fn guarantees(line: &Line<'_>) -> Vec<String> {
    let quorate = line.case.quorums().ok().map(|quorums| {
        format!(
            "Quorate, with {} of {} servers holding each write: An acknowledged write survives {}. Every failover \
             keeps it.",
            quorums.quorum(),
            quorums.replicas(),
            survives(quorums, line.case.durability)
        )
    });
    let [_, redis] = line.runs[0];
    let redis = redis.peer.as_ref().map(|peer| {
        let servers = format!("{} of {} servers", redis.case.quorum, peer.servers);
        format!("{} {}, waiting for {servers}: {}", peer.name, peer.version, peer.acknowledgement)
    });
    quorate.into_iter().chain(redis).collect()
}

/// Compares the median of one client with the least that a write can take.
fn floor(line: &Line<'_>) -> Option<String> {
    let is_alone = line.quantity == Quantity::Median && line.case.load.clients == 1;
    let floor_us =
        line.runs[0][0].floor.as_ref().filter(|floor| is_alone && floor.latency_us > 0)?.latency_us;
    Some(format!(
        "The round trips and the sync of a write take at least {} here. Quorate's median at 1 × 1 is {} this lower bound.",
        show_us(floor_us),
        times(line.medians[0] / floor_us as f64)
    ))
}

/// Says which rates may be those of the load generator, and not those of a store.
fn generator_limits(lines: &[Line<'_>]) -> Vec<String> {
    let is_busy =
        |run: &Run| run.harness.as_ref().is_some_and(|its| its.cpu_s() > GENERATOR_BUSY * run.duration_s);
    let of_store = |(side, store): (usize, &str)| {
        let rates = lines.iter().filter(|line| line.quantity.is_rate());
        let limited: Vec<_> =
            rates.filter(|line| line.runs.iter().any(|runs| is_busy(runs[side]))).map(name).collect();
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
    use crate::views::{markdown, terminal};

    const BEHIND: &str = "Quorate is behind Redis in reads/s at 64 × 1 (0.80 ×), reads/s at 16 × 64 (0.80 ×) and \
                          memory for a key (1.50 ×).";

    /// The table and the headline in Markdown.
    fn texts(report: &Report) -> [String; 2] {
        [table(report), headline(report)].map(|document| markdown::render(&document.unwrap()))
    }

    #[test]
    fn the_table_has_both_figures_their_ratio_and_who_leads() {
        let [table, headline] = texts(&report());
        for line in [
            "| writes/s at 16 × 64 | 30,000 | 15,000 | 2.00 × | 3 of 3 | ahead |",
            "| write p99 at 1 × 1 | 2.00 ms | 2.00 ms | 1.00 × | 0 of 3 | equal |",
            "| writes/s at 1,000 × 1 | 30,000 | 15,000 | 2.00 × | 3 of 3 | ahead |",
            "| disk/write at 64 × 1, 4 KiB | 212 B | 212 B | 1.00 × | 0 of 1 | equal |",
            "| memory for a key | 240 B | 160 B | 1.50 × | 0 of 1 | behind |",
            "| restart with 2,000,000 keys | 1.30 s | 2.60 s | 0.50 × | 1 of 1 | ahead |",
        ] {
            assert!(table.contains(line), "{table}");
        }
        assert!(
            headline.contains("Quorate acknowledges 30,000 writes a second, 2.00 × as many"),
            "{headline}"
        );
    }

    #[test]
    fn the_table_stays_in_one_piece_on_a_terminal() {
        let text = terminal::render(&table(&report()).unwrap(), terminal::WIDTH);
        assert_eq!(text.matches("restart with").count(), 1, "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= terminal::WIDTH), "{text}");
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
        only_writes.runs.truncate(2);
        assert!(texts(&only_writes).iter().all(|text| text.contains("behind Redis in none of 4 metrics.")));
    }

    #[test]
    fn a_debug_build_and_failed_calls_are_told_before_any_figure() {
        let mut report = report();
        report.environment.profile = "debug".to_owned();
        report.runs[1].writes.unknown = 2;
        for text in texts(&report) {
            let (before, _) = text.split_once(BEHIND).unwrap();
            assert!(
                before.contains("This is a debug build") && before.contains("2 of 390,000 due calls"),
                "{text}"
            );
        }
    }

    #[test]
    fn a_rate_that_the_load_generator_may_have_limited_is_named_with_its_store() {
        let mut report = report();
        assert!(!texts(&report)[0].contains("whole core"));
        let redis = &mut report.runs[13];
        redis.harness = sample::run(2).nodes[0].usage.clone();
        redis.harness.as_mut().unwrap().cpu_user_s = redis.duration_s;
        assert!(texts(&report)[0].contains("a whole core, so Redis may do more reads/s at 16 × 64."));
    }
}
