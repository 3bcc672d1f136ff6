//! Quorate beside Redis: the figures of `versus --results`, each from pairs of measurements.
//!
//! A pair is the two runs of one repeat, which follow each other. Most of the machine's drift cancels in the
//! ratio of a pair. So a line has the median of these ratios, which need not be the ratio of its two medians.

use super::costs::slices;
use crate::model::plan::{Case, PeerKind, Preparation, System};
use crate::model::report::{Report, Run};
use crate::model::statistics::median;

/// The stores count as equal unless one figure is at least this multiple of the other.
const DIFFERENT_MIN: f64 = 1.05;

const REDIS: System = System::Peer(PeerKind::Redis);

/// What a line compares.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Quantity {
    Writes,
    Median,
    P99,
    Reads,
    Disk,
    Memory,
    Restart,
}

/// Whether Quorate does better than Redis, about as well, or worse.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Standing {
    Ahead,
    Equal,
    Behind,
}

/// One figure of both stores under one load.
#[derive(Debug)]
pub(crate) struct Line<'a> {
    pub(crate) quantity: Quantity,
    /// Quorate's case.
    pub(crate) case: &'a Case,
    /// Whether the values have another size than in the first case.
    pub(crate) has_other_values: bool,
    /// The runs of Quorate and of Redis in each repeat.
    pub(crate) runs: Vec<[&'a Run; 2]>,
    /// The medians of Quorate and of Redis: calls per second, microseconds or bytes.
    pub(crate) medians: [f64; 2],
    /// The median of Quorate's figure divided by that of Redis.
    pub(crate) ratio: f64,
    pub(crate) pairs: usize,
    /// The number of pairs in which Quorate was better.
    pub(crate) pairs_won: usize,
}

/// The lines of a report. Empty unless its plan restarts Redis, as that of `versus --results` does.
pub(crate) fn lines(report: &Report) -> Vec<Line<'_>> {
    let cases = &report.plan.cases;
    if !cases.iter().any(|case| case.system == REDIS && case.preparation == Some(Preparation::Restart)) {
        return Vec::new();
    }
    let mut lines = Vec::new();
    for (number, case) in cases.iter().enumerate().filter(|(_, case)| case.system == System::Quorate) {
        let with_redis = |ours| Some([ours, paired_redis_run(report, ours)?]);
        let runs: Vec<_> = report.repeats_of(number).filter_map(with_redis).collect();
        let has_other_values = case.load.value_bytes != cases[0].load.value_bytes;
        let line = |quantity: &Quantity| Line::of(*quantity, case, has_other_values, &runs);
        lines.extend(Quantity::of(case).iter().filter_map(line));
    }
    lines.sort_by_key(|line| line.quantity);
    lines
}

/// The run of Redis that forms a pair with a run of Quorate.
fn paired_redis_run<'a>(report: &'a Report, ours: &Run) -> Option<&'a Run> {
    let is_beside = |run: &&Run| run.repeat == ours.repeat && run.case.is_compared_with(&ours.case);
    report.runs.iter().filter(|run| run.case.system == REDIS).find(is_beside)
}

impl Quantity {
    /// What a case is measured for. The rate of one client only repeats its latency, and the median of a
    /// pipeline only repeats its rate.
    fn of(case: &Case) -> &'static [Self] {
        match &case.load {
            _ if case.preparation == Some(Preparation::Restart) => &[Self::Memory, Self::Restart],
            load if load.reads >= 1.0 => &[Self::Reads],
            load if load.in_flight > 1 => &[Self::Writes, Self::P99, Self::Disk],
            load if load.clients == 1 => &[Self::Median, Self::P99],
            _ => &[Self::Writes, Self::Median, Self::P99, Self::Disk],
        }
    }

    /// The measurements of a run. In reports before release 0.1.3 it has several.
    fn samples(self, run: &Run) -> Vec<Option<f64>> {
        let slices = slices(run).into_iter();
        match self {
            Self::Writes | Self::Reads => slices.map(|slice| Some(slice.per_second)).collect(),
            Self::Median => slices.map(|slice| slice.p50_us).collect(),
            Self::P99 => slices.map(|slice| slice.p99_us).collect(),
            Self::Disk => vec![run.leader().and_then(|leader| leader.disk_bytes_per_write)],
            Self::Memory => {
                let added = run.restart.map(|its| its.rss_filled_bytes.saturating_sub(its.rss_empty_bytes));
                vec![added.map(|bytes| bytes as f64 / run.case.load.keys as f64)]
            }
            Self::Restart => vec![run.restart.map(|its| its.restart_us as f64)],
        }
    }

    /// Whether this counts calls per second, so that more is better.
    pub(crate) fn is_rate(self) -> bool {
        matches!(self, Self::Writes | Self::Reads)
    }

    /// By which factor Quorate is better, if its figure is `ratio` times that of Redis.
    fn lead(self, ratio: f64) -> f64 {
        if self.is_rate() { ratio } else { ratio.recip() }
    }
}

impl<'a> Line<'a> {
    /// Compares one quantity between Quorate and Redis. None if no pair of runs has measured it.
    fn of(quantity: Quantity, case: &'a Case, has_other_values: bool, runs: &[[&'a Run; 2]]) -> Option<Self> {
        let samples =
            runs.iter().flat_map(|[ours, its]| quantity.samples(ours).into_iter().zip(quantity.samples(its)));
        let pairs = samples.filter_map(|(ours, its)| ours.zip(its.filter(|its| *its > 0.0)));
        let ratios: Vec<_> = pairs.clone().map(|(ours, its)| ours / its).collect();
        let (quorate, redis): (Vec<_>, Vec<_>) = pairs.unzip();
        Some(Self {
            quantity,
            case,
            has_other_values,
            runs: runs.to_vec(),
            medians: [median(&quorate)?, median(&redis)?],
            ratio: median(&ratios)?,
            pairs: ratios.len(),
            pairs_won: ratios.iter().filter(|ratio| quantity.lead(**ratio) > 1.0).count(),
        })
    }

    pub(crate) fn standing(&self) -> Standing {
        match self.quantity.lead(self.ratio) {
            lead if lead >= DIFFERENT_MIN => Standing::Ahead,
            lead if lead.recip() >= DIFFERENT_MIN => Standing::Behind,
            _ => Standing::Equal,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::model::plan::Plan;
    use crate::model::plan::tests::case;
    use crate::model::report::{PeerDescription, Restart, Slice, sample};

    /// A report in which Quorate makes twice the writes of Redis and 0.8 times its reads, in the same time.
    /// It takes 1.5 times its memory, and half of its time to restart.
    pub(crate) fn report() -> Report {
        let mut load = case(2).load;
        load.keys = 2_000_000;
        let mut report = Report::new(sample::environment(), Plan::figures(1, 1, &load));
        for (case_number, case) in report.plan.cases.iter().enumerate() {
            let is_redis = case.system == REDIS;
            let of = |quorate, redis| if is_redis { redis } else { quorate };
            let per_second = if case.load.reads > 0.0 { of(80_000, 100_000) } else { of(30_000, 15_000) };
            let slice = Slice { per_second: per_second as f64, p50_us: Some(500.0), p99_us: Some(2_000.0) };
            let restart = Restart {
                rss_empty_bytes: 8_000_000,
                rss_filled_bytes: 8_000_000 + of(240, 160) * load.keys,
                restart_us: of(1_300_000, 2_600_000),
            };
            let peer = PeerDescription {
                name: "Redis".to_owned(),
                version: "8.0.1".to_owned(),
                acknowledgement: "A failover may lose an acknowledged write.".to_owned(),
                settings: vec!["appendfsync \"always\"".to_owned()],
                servers: case.replicas.into(),
            };
            report.runs.push(Run {
                case_number,
                case: case.clone(),
                slices: vec![slice; 3],
                restart: (case.preparation == Some(Preparation::Restart)).then_some(restart),
                peer: is_redis.then_some(peer),
                harness: None,
                ..sample::run(2)
            });
        }
        report.close(Ok(()));
        report
    }

    /// The first line of a report whose first two runs have these rates in their slices.
    fn writes(rates: [&[f64]; 2]) -> ([f64; 2], f64, [usize; 2], Standing) {
        let mut report = report();
        for (run, rates) in report.runs.iter_mut().zip(rates) {
            run.slices = rates.iter().map(|rate| Slice { per_second: *rate, ..run.slices[0] }).collect();
        }
        let line = lines(&report).remove(0);
        (line.medians, line.ratio, [line.pairs_won, line.pairs], line.standing())
    }

    #[test]
    fn more_calls_are_better_and_so_are_less_time_and_memory() {
        let report = report();
        let found: Vec<_> =
            lines(&report).iter().map(|line| (line.quantity, line.ratio, line.standing())).collect();
        let [writes, median, p99, reads] = [
            (Quantity::Writes, 2.0, Standing::Ahead),
            (Quantity::Median, 1.0, Standing::Equal),
            (Quantity::P99, 1.0, Standing::Equal),
            (Quantity::Reads, 0.8, Standing::Behind),
        ];
        let [memory, restart] =
            [(Quantity::Memory, 1.5, Standing::Behind), (Quantity::Restart, 0.5, Standing::Ahead)];
        let disk = (Quantity::Disk, 1.0, Standing::Equal);
        assert_eq!(
            found,
            [&[writes; 4][..], &[median; 4], &[p99; 5], &[reads; 2], &[disk; 4], &[memory, restart]].concat()
        );
    }

    #[test]
    fn fewer_disk_bytes_are_better_and_a_file_system_in_memory_gives_no_line() {
        let standing = |bytes: [f64; 2]| {
            let mut report = report();
            report.runs.truncate(2);
            for (run, bytes) in report.runs.iter_mut().zip(bytes) {
                run.nodes.iter_mut().for_each(|node| node.disk_bytes_per_write = Some(bytes));
            }
            lines(&report).iter().find(|line| line.quantity == Quantity::Disk).map(Line::standing)
        };
        assert_eq!([[150.0, 200.0], [0.0, 0.0]].map(standing), [Some(Standing::Ahead), None]);
    }

    #[test]
    fn the_ratio_is_the_median_of_the_ratios_within_rounds() {
        assert_eq!(
            writes([&[10.0, 40.0, 90.0], &[5.0, 80.0, 30.0]]),
            ([40.0, 30.0], 2.0, [2, 3], Standing::Ahead)
        );
    }

    #[test]
    fn a_turn_without_a_partner_that_can_divide_it_is_left_out() {
        assert_eq!(writes([&[7.0, 10.0, 99.0], &[0.0, 20.0]]), ([10.0, 20.0], 0.5, [0, 1], Standing::Behind));
    }

    #[test]
    fn figures_within_five_percent_are_equal_whichever_store_leads() {
        let standing = |ours, its| writes([&[ours], &[its]]).3;
        assert_eq!([standing(104.0, 100.0), standing(100.0, 104.0)], [Standing::Equal; 2]);
        assert_eq!([standing(106.0, 100.0), standing(100.0, 106.0)], [Standing::Ahead, Standing::Behind]);
    }

    #[test]
    fn runs_of_different_repeats_and_other_plans_give_no_line() {
        let mut report = report();
        report.runs.iter_mut().filter(|run| run.peer.is_some()).for_each(|run| run.repeat = 2);
        assert!(lines(&report).is_empty());
        assert!(lines(&sample::whole()).is_empty());
    }
}
