//! Decides which cases share a chart, and what they are called in it.

use super::chart::STYLES;
use crate::analysis::answer::{Group, Line};
use crate::analysis::receipts;
use crate::analysis::rows::{Row, sections};
use crate::model::figures::{Figure, Series};
use crate::model::report::Percentile;
use crate::views::summary;

/// Cases that share a chart. Their names leave out what the title says.
pub(super) struct Panel<'a> {
    pub(super) title: String,
    pub(super) rows: Vec<Row<'a>>,
    /// The calls that are drawn of a load that has both writes and reads.
    pub(super) series: Series,
}

/// The calls of a case. A run with receipts has them once for each number of copies.
pub(super) struct Calls<'a> {
    pub(super) name: String,
    pub(super) row: &'a Row<'a>,
    series: Series,
    copies: Option<u8>,
}

impl<'a> Panel<'a> {
    /// A section of the summary table.
    pub(super) fn of_group(group: &Group<'a>, series: Series) -> Self {
        let named = |line: &Line<'a>| line.row.named(line.name.clone());
        // A group without a title is the only one, and the report's caption has its settings.
        let title = if group.title.is_empty() { String::new() } else { summary::title(group) };
        Self { title, rows: group.lines.iter().map(named).collect(), series }
    }

    /// A panel for each section of rows that differ only in their quorum.
    pub(super) fn of_sections(rows: &[Row<'a>], series: Series) -> Vec<Self> {
        let named = |row: &Row<'a>| row.named(format!("n = {}", row.case.quorum));
        sections(rows)
            .map(|rows| Self {
                title: rows[0].section.clone(),
                rows: rows.iter().map(named).collect(),
                series,
            })
            .collect()
    }

    /// Divides the panel so that no two curves have the same colour.
    pub(super) fn divided(&self) -> impl Iterator<Item = Self> {
        self.rows.chunks(STYLES).map(|rows| Self {
            title: self.title.clone(),
            rows: rows.to_vec(),
            series: self.series,
        })
    }

    /// The title of a chart of this panel.
    pub(super) fn titled(&self, subject: &str) -> String {
        if self.title.is_empty() { subject.to_owned() } else { format!("{subject}, {}", self.title) }
    }

    /// The labels of a row's solid and dashed curve. Of several rows, only the solid curves have labels, which name the rows.
    pub(super) fn labels(&self, row: &Row<'_>, curves: [&str; 2]) -> [String; 2] {
        if self.rows.len() == 1 { curves.map(str::to_owned) } else { [row.name.clone(), String::new()] }
    }

    /// A text about a row, with the row's name unless it is the only one.
    pub(super) fn label(&self, row: &Row<'_>, text: &str) -> String {
        if self.rows.len() == 1 { text.to_owned() } else { format!("{}: {text}", row.name) }
    }

    /// The calls that are drawn of a row.
    pub(super) fn series_of(&self, row: &Row<'_>) -> Series {
        if row.case.load.reads >= 1.0 { Series::Reads } else { self.series }
    }

    /// Whether reads are drawn of all rows.
    pub(super) fn shows_reads(&self) -> bool {
        self.rows.iter().all(|row| self.series_of(row) == Series::Reads)
    }

    /// The panel of the other calls, if all its loads have both writes and reads.
    pub(super) fn of_other_calls(&self) -> Option<Self> {
        let has_both =
            |row: &Row<'_>| row.case.load.reads > 0.0 && row.case.load.reads < 1.0 && !row.case.receipts;
        let series = if self.series == Series::Reads { Series::Writes } else { Series::Reads };
        self.rows.iter().all(has_both).then(|| Self {
            title: self.title.clone(),
            rows: self.rows.clone(),
            series,
        })
    }

    pub(super) fn calls(&self) -> Vec<Calls<'_>> {
        let mut calls = Vec::new();
        for row in &self.rows {
            let series = self.series_of(row);
            let with_copies =
                |n| Calls { name: self.label(row, &format!("n = {n}")), row, series, copies: Some(n) };
            match row.case.receipts {
                true => calls.extend((1..=row.case.replicas).map(with_copies)),
                false => calls.push(Calls { name: row.name.clone(), row, series, copies: None }),
            }
        }
        calls
    }
}

impl Calls<'_> {
    /// The latency as the table has it.
    pub(super) fn latency_us(&self, percentile: Percentile) -> Option<f64> {
        match self.copies {
            Some(copies) => receipts::known_us(self.row, copies, percentile).filter(|us| us.is_finite()),
            None => self.row.figure(&Figure::time(self.series, percentile)),
        }
    }
}

pub(super) fn lag_us(row: &Row<'_>, percentile: Percentile) -> Option<f64> {
    row.figure(&Figure::time(Series::Lag, percentile))
}

/// What [`Calls::latency_us`] is called in a chart of these panels.
pub(super) fn latency_title(panels: &[Panel<'_>]) -> &'static str {
    let all = |series| panels.iter().flat_map(Panel::calls).all(|calls| calls.series == series);
    match (all(Series::Writes), all(Series::Reads)) {
        (true, _) => "Write latency",
        (_, true) => "Read latency",
        _ => "Latency",
    }
}
