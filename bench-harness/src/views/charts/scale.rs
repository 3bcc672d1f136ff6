//! The chart of `scale`: rates and memory as multiples of those of the smallest cluster, on one axis.

use super::bars::{Bar, BarChart, Group};
use super::{Figure, significant};
use crate::analysis::scale::{Line, resident_bytes, store_bytes};

/// The kinds of bars, each with its CSS class.
const PARTS: [(&str, &str); 4] =
    [("writes/s", "b2"), ("store of a node", "b0"), ("resident in a node", "b3"), ("reads/s", "b1")];

pub(super) fn figure(lines: &[Line<'_>]) -> Figure {
    let [(_, writes), (_, store), (_, resident), (_, reads)] = PARTS;
    let group = |line: &Line<'_>| {
        let (size, ratio) = (line.size(line.row.case), line.ratio()?);
        let bar = |length, class| Bar { parts: vec![(length, class)] };
        if line.reads() {
            return Some(Group {
                text: format!("{size}: {} {ratio:.2} ×", line.calls()),
                bars: vec![bar(ratio, reads)],
            });
        }
        let mut group =
            Group { text: format!("{size}: writes {ratio:.2} ×"), bars: vec![bar(ratio, writes)] };
        if let Some((stored, held)) = line.ratio_of(store_bytes).zip(line.ratio_of(resident_bytes)) {
            group.text += &format!(", store {stored:.2} ×, resident {held:.2} ×");
            group.bars.extend([bar(stored, store), bar(held, resident)]);
        }
        Some(group)
    };
    let groups: Vec<_> = lines.iter().filter_map(group).collect();
    let chart = BarChart {
        label: "multiple of the first line of its kind",
        unit: |ratio| format!("{} ×", significant(ratio)),
        thickness: 7.0,
        legend: &PARTS,
        groups,
    };
    chart.figure("Shards and replicas".to_owned(), "Each node has an emulated capacity.")
}
