//! Quorate beside Redis: the figures of `versus --results`, and which store leads in each.

use super::pairs::{Pairs, by_repeat, is_known};
use crate::model::figures::{
    DISK_BYTES, Figure, MEMORY_PER_KEY, READ_MAX, READ_P50, READ_P99, READ_P99_9, READS_PER_S, RESTART, Unit,
    WRITE_MAX, WRITE_P50, WRITE_P99, WRITE_P99_9, WRITES_PER_S,
};
use crate::model::plan::{Arrivals, Case, PeerKind, Preparation, System};
use crate::model::report::{Percentile, Report, Run};

/// No store leads unless its figure is better by this factor.
const DIFFERENT_MIN: f64 = 1.05;

/// The load generator has one thread. If the harness uses more than this part of a core, that thread may limit
/// the rate.
const GENERATOR_BUSY: f64 = 0.9;

const REDIS: System = System::Peer(PeerKind::Redis);

/// How Quorate does beside Redis.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Standing {
    /// It is better in every pair, and clearly so in the median.
    Ahead,
    /// The stores are close in every pair.
    Equal,
    /// It is worse in three of four pairs, and clearly so in the median. So one lucky run hides no loss.
    Behind,
    /// The pairs disagree or are too few, or the host may have caused the longer tail.
    Unclear,
}

/// Both stores under one load.
#[derive(Debug)]
pub(crate) struct Section<'a> {
    /// Quorate's case.
    pub(crate) case: &'a Case,
    /// The runs of Quorate and of Redis in each repeat.
    pub(crate) runs: Vec<[&'a Run; 2]>,
    pub(crate) lines: Vec<Pairs>,
}

/// The loads of a report. Empty unless its plan restarts Redis, as that of `versus --results` does.
pub(crate) fn sections(report: &Report) -> Vec<Section<'_>> {
    let cases = || report.plan.cases.iter().enumerate();
    if !cases().any(|(_, case)| case.system == REDIS && case.preparation == Some(Preparation::Restart)) {
        return Vec::new();
    }
    let sections = cases().filter(|(_, case)| case.system == System::Quorate).filter_map(|(ours, case)| {
        let (redis, _) = cases().find(|(_, other)| other.system == REDIS && other.is_compared_with(case))?;
        let [ours, redis] = [ours, redis].map(|number| Vec::from_iter(report.repeats_of(number)));
        let runs = by_repeat(&ours, &redis);
        let line = |figure: &Figure| Pairs::of(*figure, &runs).filter(|_| is_known(figure, &runs));
        // A file system in memory has no disk bytes.
        let lines: Vec<_> =
            figures(case).iter().filter_map(line).filter(|pairs| pairs.other.median > 0.0).collect();
        (!lines.is_empty()).then_some(Section { case, runs, lines })
    });
    sections.collect()
}

fn figures(case: &Case) -> &'static [Figure] {
    match case.preparation {
        Some(Preparation::Restart) => &[MEMORY_PER_KEY, RESTART],
        _ if case.load.reads >= 1.0 => &[READS_PER_S, READ_P50, READ_P99, READ_P99_9, READ_MAX],
        _ => &[WRITES_PER_S, WRITE_P50, WRITE_P99, WRITE_P99_9, WRITE_MAX, DISK_BYTES],
    }
}

impl Section<'_> {
    /// Whether a rate may be that of the load generator. `side` is the store's position in the pairs of `runs`.
    pub(crate) fn may_be_generator_bound(&self, side: usize) -> bool {
        let is_busy = |run: &Run| {
            run.harness.as_ref().is_some_and(|usage| usage.cpu_s() > GENERATOR_BUSY * run.duration_s)
        };
        self.case.load.arrivals == Arrivals::Closed
            && self.case.preparation != Some(Preparation::Restart)
            && self.runs.iter().any(|pair| is_busy(pair[side]))
    }

    /// None if the line does not count. In a closed loop the median repeats the rate, and in an open one the rate is given.
    pub(crate) fn standing(&self, line: &Pairs) -> Option<Standing> {
        let counts = match self.case.load.arrivals {
            Arrivals::Closed => line.figure.percentile() != Some(Percentile::P50),
            Arrivals::Open { .. } => line.figure.unit != Unit::PerSecond,
        };
        let lost = line.ratios.iter().filter(|ratio| line.lead(**ratio) < 1.0).count();
        let lead = line.lead(line.ratio.median);
        let of_loser: Vec<_> =
            self.runs.iter().map(|[ours, redis]| if lead < 1.0 { *ours } else { *redis }).collect();
        counts.then(|| match lead {
            _ if line.figure.may_be_steal(&of_loser) => Standing::Unclear,
            lead if lead >= DIFFERENT_MIN && line.always(|lead| lead > 1.0) => Standing::Ahead,
            lead if lead.recip() >= DIFFERENT_MIN && 4 * lost >= 3 * line.ratios.len() => Standing::Behind,
            _ if line.always(|lead| lead.max(lead.recip()) < DIFFERENT_MIN) => Standing::Equal,
            _ => Standing::Unclear,
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::Standing::*;
    use super::*;
    use crate::model::plan::Plan;
    use crate::model::plan::tests::case;
    use crate::model::report::{PeerDescription, Restart, sample};

    /// A report in which Quorate makes twice the writes of Redis and 0.8 times its reads, in the same time.
    /// It takes 1.5 times its memory, and half of its time to restart.
    pub(crate) fn report() -> Report {
        let mut load = case(2).load;
        load.keys = 2_000_000;
        let mut report = Report::new(sample::environment(), Plan::figures(1, 5, &load));
        for (case_number, case) in report.plan.cases.iter().enumerate() {
            let is_redis = case.system == REDIS;
            let of = |quorate, redis| if is_redis { redis } else { quorate };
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
            let mut run = Run {
                case_number,
                case: case.clone(),
                restart: (case.preparation == Some(Preparation::Restart)).then_some(restart),
                peer: is_redis.then_some(peer),
                harness: None,
                ..sample::run(2)
            };
            run.writes.per_second =
                if case.load.reads > 0.0 { of(80_000, 100_000) } else { of(30_000, 15_000) } as f64;
            run.reads = (case.load.reads > 0.0).then(|| run.writes.clone());
            report.runs.extend((1..=5).map(|repeat| Run { repeat, ..run.clone() }));
        }
        report.close(Ok(()));
        report
    }

    /// The standing of the first line, if Quorate has these multiples of Redis's rate.
    fn standing(ratios: &[f64]) -> Standing {
        let mut report = report();
        report.runs.drain(ratios.len()..5);
        report.runs.iter_mut().zip(ratios).for_each(|(run, ratio)| run.writes.per_second = ratio * 15_000.0);
        let section = sections(&report).remove(0);
        section.standing(&section.lines[0]).unwrap()
    }

    #[test]
    fn every_measured_figure_has_a_line_and_none_counts_twice() {
        let report = report();
        let found: Vec<Vec<_>> = sections(&report)
            .iter()
            .map(|section| section.lines.iter().map(|line| section.standing(line)).collect())
            .collect();
        let [ahead, equal, behind] = [Ahead, Equal, Behind].map(Some);
        let (closed, open) =
            (&[ahead, None, equal, equal, equal, equal][..], &[None, equal, equal, equal, equal, equal]);
        let reads = &[behind, None, equal, equal, equal];
        assert_eq!(found, [closed, closed, open, closed, closed, closed, reads, reads, &[behind, ahead]]);
    }

    #[test]
    fn quorate_leads_only_if_it_wins_each_of_five_pairs() {
        assert_eq!([&[0.5, 0.5, 0.5, 0.5, 2.0][..], &[0.5]].map(standing), [Behind; 2]);
        assert_eq!(
            [1.06, 1.04, 0.96, 0.94].map(|ratio| standing(&[ratio; 5])),
            [Ahead, Equal, Equal, Behind]
        );
        for ratios in [&[2.0, 2.0, 2.0, 2.0, 0.99][..], &[2.0; 4], &[0.5, 1.0, 1.0, 1.0, 2.0]] {
            assert_eq!(standing(ratios), Unclear, "{ratios:?}");
        }
    }

    #[test]
    fn a_tail_is_unclear_if_the_host_stole_from_the_store_that_lost_it() {
        for (p99_us, steal_shares, expected) in [
            ([2e4, 1e4], [0.036, 0.0], Unclear),
            ([1e4, 2e4], [0.0, 0.036], Unclear),
            ([2e4, 1e4], [0.009, 0.036], Behind),
            ([1e4, 2e4], [0.036, 0.009], Ahead),
        ] {
            let mut report = report();
            for run in &mut report.runs {
                let store = usize::from(run.peer.is_some());
                run.writes.latency_us.p99 = p99_us[store];
                run.machine.as_mut().unwrap().steal_share = steal_shares[store];
            }
            let section = sections(&report).remove(0);
            assert_eq!([0, 2].map(|line| section.standing(&section.lines[line]).unwrap()), [Ahead, expected]);
        }
    }

    #[test]
    fn a_file_system_in_memory_gives_no_line_for_the_disk() {
        let mut report = report();
        report.runs.iter_mut().for_each(|run| run.nodes[0].disk_bytes_per_write = Some(0.0));
        assert!(sections(&report)[0].lines.iter().all(|line| line.figure != DISK_BYTES));
    }

    #[test]
    fn runs_of_different_repeats_and_other_plans_give_no_line() {
        let mut report = report();
        report.runs.iter_mut().filter(|run| run.peer.is_some()).for_each(|run| run.repeat += 5);
        assert!(sections(&report).is_empty());
        assert!(sections(&sample::whole()).is_empty());
    }
}
