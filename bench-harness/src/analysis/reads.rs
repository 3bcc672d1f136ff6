//! Where reads are fastest.

use super::answer::{Group, Line};
use crate::model::figures::{Better, Figure, READ_P50, READS_PER_S};
use crate::model::statistics::{PAIRS_MIN, Spread};

/// With too few runs for a range, only a lead by this factor is taken for more than chance.
const CLEAR_FACTOR: f64 = 2.0;

/// The lines of a group, the one with the fastest reads first.
pub(crate) struct Ranking<'g, 'a> {
    /// What counts as fast: the rate if the load does not fix it, and otherwise the median latency.
    pub(crate) figure: Figure,
    /// At least one line, each with its value of the figure.
    pub(crate) lines: Vec<(&'g Line<'a>, f64)>,
}

impl<'g, 'a> Ranking<'g, 'a> {
    /// None if no line has enough reads.
    pub(crate) fn of(group: &'g Group<'a>) -> Option<Self> {
        let figure = if group.lines.iter().all(|line| line.row.is_closed()) { READS_PER_S } else { READ_P50 };
        let mut lines: Vec<_> =
            group.lines.iter().filter_map(|line| Some((line, line.row.figure(&figure)?))).collect();
        lines.sort_by(|(_, one), (_, other)| one.total_cmp(other));
        if figure.better() == Better::Higher {
            lines.reverse();
        }
        (!lines.is_empty()).then_some(Self { figure, lines })
    }

    /// The lines from which the first one differs by no more than chance explains.
    pub(crate) fn close_to_first(&self) -> Vec<&'g Line<'a>> {
        let spread = |line: &Line<'_>| Spread::of(&self.figure.of_runs(&line.row.runs));
        let is_apart = |line: &Line<'_>| {
            spread(self.lines[0].0).zip(spread(line)).is_some_and(|(one, other)| {
                let factor = if one.count.min(other.count) < PAIRS_MIN { CLEAR_FACTOR } else { 1.0 };
                one.range[1] * factor < other.range[0] || other.range[1] * factor < one.range[0]
            })
        };
        self.lines[1..].iter().map(|(line, _)| *line).filter(|line| !is_apart(line)).collect()
    }
}
