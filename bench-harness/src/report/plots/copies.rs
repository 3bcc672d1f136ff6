//! The chart of the time until 1, 2 and more replicas hold a write.

use std::collections::BTreeMap;

use super::super::rows::{Row, us};
use super::super::{Copies, Distribution, evidence};
use super::chart::{Kind, Series};
use super::{Figures, names, quantile_chart, quantiles, titled};
use crate::units::show_count;

impl Figures {
    /// Adds a chart of the time until 1, 2 and more replicas hold a write. One case is enough for this chart, as
    /// the same writes show the times for all numbers of replicas.
    pub(super) fn copies(&mut self, rows: &[Row<'_>]) {
        let mut measured = rows.iter().map(copies_of).zip(names(rows));
        let Some((copies, name)) = measured.find(|(copies, _)| !copies.is_empty()) else { return };
        let series = copies.iter().enumerate().map(|(style, Copies { copies, latency_us })| {
            let number = if *copies == 1 { "1 copy".to_owned() } else { format!("{copies} copies") };
            let median = evidence::value(latency_us, |latency| latency.p50);
            let median = median.map_or(String::new(), |median| format!(", median {}", us(Some(median))));
            let lines = vec![quantiles(latency_us)];
            Series { name: Some(number + &median), style, kind: Kind::Line, lines }
        });
        let writes = copies[0].latency_us.count;
        // Look for the time until all replicas hold a write. There is none if a replica was down all the
        // time.
        let whole = copies.iter().find(|copies| copies.copies == rows[0].case.replicas);
        let lacking = match writes.saturating_sub(whole.map_or(0, |whole| whole.latency_us.count)) {
            0 => String::new(),
            lacking => format!(" {} of them did not get all copies in time.", show_count(lacking)),
        };
        let title = titled("Time until 1, 2 and more replicas hold a write", rows);
        let description = "From sending a write until each number of replicas held it durably".to_owned();
        self.add(
            quantile_chart(title, description, "until held durably", "percentile of writes", series.collect()),
            format!(
                "From sending a write until 1, 2 and more replicas held it durably, the leader included. All curves are of \
                 the same {} writes, made with {name}. So the distance between two curves is what another copy cost \
                 these writes.{lacking} Do not compare the times with the latency of the load, which is measured in \
                 another way.",
                show_count(writes)
            ),
        );
    }
}

/// Returns the times until 1, 2 and more replicas hold a write, merged over all runs of a row. Empty if no
/// run has measured them.
fn copies_of(row: &Row<'_>) -> Vec<Copies> {
    let mut merged: BTreeMap<u8, Distribution> = BTreeMap::new();
    for Copies { copies, latency_us } in row.runs.iter().flat_map(|run| run.receipts.iter().flatten()) {
        let all = merged.entry(*copies).or_default();
        *all = all.merged(latency_us).unwrap_or_else(|_| all.clone());
    }
    merged.into_iter().map(|(copies, latency_us)| Copies { copies, latency_us }).collect()
}

#[cfg(test)]
mod tests {
    use super::super::super::Run;
    use super::super::super::rows::rows;
    use super::super::super::sample::whole;
    use super::super::figures;
    use super::*;

    #[test]
    fn copies_are_curves_of_the_same_writes_and_come_first() {
        let mut report = whole();
        let latency_us = report.runs[2].writes.latency_us.clone();
        let copies = |copies| Copies { copies, latency_us: latency_us.clone() };
        report.runs[2].receipts = Some(vec![copies(1), copies(2), copies(3)]);
        let mut repeat = Run { repeat: 2, ..report.runs[2].clone() };
        repeat.receipts.as_mut().unwrap().truncate(2);
        report.runs.push(repeat);
        let figures = figures(&rows(&report));
        let figure = &figures[0];
        assert!(figure.title.starts_with("Time until 1, 2"), "{}", figure.title);
        assert!(figures[1].title.starts_with("Write latency by percentile"), "{}", figures[1].title);
        let said = format!("{} {}", figure.legend, figure.explanation);
        for phrase in [
            "1 copy, median 1.",
            "3 copies",
            "the same 40,000 writes, made with n = 3",
            "20,000 of them did not get all copies",
        ] {
            assert!(said.contains(phrase), "{phrase}: {said}");
        }
    }
}
