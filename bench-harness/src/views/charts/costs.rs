//! The picture at the top of a page: for each topology, the latency and the lag at each quorum.
//!
//! The latencies of topologies differ by a factor of a hundred, so each topology has a chart with its own axis. The
//! part of a bar that a quorum adds has a colour of its own, and its confidence interval is drawn at the end.

use super::bars::{self, Bar, BarChart, Group as Bars};
use super::chart::WIDTH;
use super::{described, short_us};
use crate::analysis::answer::{AnswerRow, Group, Line};
use crate::model::figures::{LAG_P50, READ_P50, WRITE_P50};
use crate::views::html::Escaped;
use crate::views::summary::{added, signed, title};

/// Highest number of charts, and of cases in each.
const CHARTS_MAX: usize = 8;
const LINES_MAX: usize = 16;

/// The parts of the bars, each with its CSS class.
const PARTS: [(&str, &str); 3] =
    [("median latency", "b2"), ("of which added", "b0"), ("median lag of the slowest follower", "b3")];

/// Space between two charts, and room for the legend, in units of the drawing.
const GAP: f64 = 24.0;

/// Charts that are read together.
pub(in crate::views) struct Picture(Vec<BarChart>);

impl Picture {
    /// The parts that its bars have.
    fn parts(&self) -> Vec<(&'static str, &'static str)> {
        let drawn = || {
            self.0
                .iter()
                .flat_map(|chart| &chart.groups)
                .flat_map(|group| &group.bars)
                .flat_map(|bar| &bar.parts)
        };
        PARTS
            .into_iter()
            .filter(|(_, class)| drawn().any(|(length, its)| its == class && *length > 0.0))
            .collect()
    }
}

/// Each chart as SVG.
pub(in crate::views) fn svgs(Picture(charts): &Picture) -> Vec<String> {
    charts.iter().enumerate().map(|(number, chart)| chart.svg(&format!("cost-{number}"))).collect()
}

pub(in crate::views) fn legend(picture: &Picture) -> String {
    bars::legend(&picture.parts())
}

/// All charts, their legend and a caption in one drawing, two in each row.
pub(in crate::views) fn side_by_side(picture @ Picture(charts): &Picture, caption: &str) -> String {
    let height = charts.iter().map(BarChart::height).fold(0.0, f64::max) + GAP / 2.0;
    let charts = svgs(picture);
    let (width, bottom) = (2.0 * WIDTH + GAP, charts.len().div_ceil(2) as f64 * height);
    let mut svg = format!(
        "<svg viewBox=\"0 0 {width} {}\" role=\"img\"><title>Write latency and lag for each n</title>\n",
        bottom + 2.0 * GAP
    );
    for (number, chart) in charts.iter().enumerate() {
        let (x, y) = ((number % 2) as f64 * (WIDTH + GAP), (number / 2) as f64 * height);
        let place = format!(
            "<svg x=\"{x}\" y=\"{y}\" width=\"{WIDTH}\" height=\"{height}\" preserveAspectRatio=\"xMinYMin\""
        );
        svg += &(chart.replacen("<svg", &place, 1) + "\n");
    }
    for ((name, class), x) in picture.parts().iter().zip([4, 140, 260]) {
        svg +=
            &format!("<rect class=\"{class}\" x=\"{x}\" y=\"{}\" width=\"18\" height=\"8\"/>", bottom + 7.0);
        svg += &format!("<text x=\"{}\" y=\"{}\">{name}</text>\n", x + 24, bottom + 15.0);
    }
    format!("{svg}<text x=\"4\" y=\"{}\">{}</text></svg>", bottom + 1.5 * GAP, Escaped(caption))
}

/// A chart for each group.
pub(in crate::views) fn of_groups(groups: &[Group<'_>]) -> Picture {
    let of_group =
        |group: &Group<'_>| chart(title(group), group.lines.iter().filter_map(|line| bars(line, group)));
    Picture(groups.iter().filter_map(of_group).take(CHARTS_MAX).collect())
}

/// A chart for a running cluster, or for each of its shards.
pub(in crate::views) fn of_answers(rows: &[AnswerRow]) -> Picture {
    let [(_, base), (_, more), _] = PARTS;
    let bars = |row: &AnswerRow| {
        let median = row.p50_us?;
        let amount = row.adds_us.unwrap_or(0.0).clamp(0.0, median);
        let adds = row.adds_us.map(|us| format!(", adds {}", signed(us))).unwrap_or_default();
        let bar = Bar { parts: vec![(median - amount, base), (amount, more)], ..Bar::default() };
        Some(Bars { text: format!("n = {}: {}{adds}", row.quorum, WRITE_P50.show(median)), bars: vec![bar] })
    };
    let sections = rows.chunk_by(|one, next| one.section == next.section);
    let charts = sections.filter_map(|rows| chart(rows[0].section.clone(), rows.iter().filter_map(bars)));
    Picture(charts.take(CHARTS_MAX).collect())
}

fn chart(title: String, groups: impl Iterator<Item = Bars>) -> Option<BarChart> {
    let groups: Vec<_> = groups.take(LINES_MAX).collect();
    let (has_heading, description) =
        (!title.is_empty(), described(groups.iter().map(|group| group.text.clone())));
    let title = if has_heading { title } else { "Latency and lag".to_owned() };
    (!groups.is_empty()).then_some(BarChart {
        title,
        description,
        label: "",
        unit: short_us,
        thickness: 6.0,
        has_heading,
        groups,
    })
}

/// The bars of a case. None if it has too few calls for a median.
fn bars(Line { name, row, .. }: &Line<'_>, group: &Group<'_>) -> Option<Bars> {
    let [(_, base), (_, more), (_, lag)] = PARTS;
    let median = row.figure(&WRITE_P50).or(row.figure(&READ_P50))?;
    let mut text = format!("{name}: {}", WRITE_P50.show(median));
    let mut latency = Bar { parts: vec![(median, base)], ..Bar::default() };
    if let Some(cost) = row.cost {
        let estimate = cost.p50_us.added;
        let amount = if estimate.is_shown() { estimate.amount.clamp(0.0, median) } else { 0.0 };
        let margin = estimate.high - estimate.amount;
        (latency.parts, latency.interval) =
            (vec![(median - amount, base), (amount, more)], Some((median - margin, median + margin)));
        text += &format!(", adds {}", added(cost.p50_us));
        // A reader takes the bar above for the baseline, so only another one is named.
        let above = group.lines.iter().take_while(|line| line.row.case_number != row.case_number).last();
        if above.is_none_or(|line| line.row.case_number != cost.baseline) {
            let baseline = group.lines.iter().find(|line| line.row.case_number == cost.baseline);
            text += &format!(" to {}", baseline.map_or("its baseline", |line| &line.name));
        }
    }
    text.extend(row.figure(&LAG_P50).map(|us| format!(", lag {}", LAG_P50.show(us))));
    let lag = row.figure(&LAG_P50).map(|length| Bar { parts: vec![(length, lag)], ..Bar::default() });
    Some(Bars { text, bars: [latency].into_iter().chain(lag).collect() })
}
