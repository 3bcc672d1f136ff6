//! The calls of each second around a fault.

use super::charts::fault_in_words;
use super::document::Document;
use crate::analysis::rows::Row;
use crate::model::report::{Run, Second};
use crate::model::statistics::median;
use crate::model::units::{show_count, us};

/// The number of timeline rows to aim for. In a longer run, each row covers several seconds.
const LINES_MAX: usize = 20;

/// Adds a table of calls per second for each case with an overload or a slowdown.
pub(super) fn write(document: &mut Document, rows: &[Row<'_>]) {
    for row in rows.iter().filter(|row| row.case.has_slowness()) {
        let caption = format!("Calls per second, by when they were due: {}", row.name);
        let header = ["second", "offered", "succeeded", "refused", "unknown", "median"];
        document.sections(&caption, &header, sections(row.typical(), LINES_MAX.div_ceil(rows.len())));
    }
}

/// A section for the time before the first fault, and one from each fault on.
fn sections(run: &Run, lines_max: usize) -> Vec<(String, Vec<Vec<String>>)> {
    // A part of a second at the end would look like a dip.
    let whole = run.seconds.len().min(run.case.load.duration.as_secs() as usize);
    let together = whole.div_ceil(lines_max).max(1);
    let faults = run
        .events
        .iter()
        .map(|event| (whole.min(event.t_s.round() as usize), fault_in_words(run, event.t_s, &event.what)));
    let marks: Vec<_> = [(0, String::new())].into_iter().chain(faults).collect();
    let ends = marks.iter().skip(1).map(|(second, _)| *second).chain([whole]);
    let section = |((begin, title), end): (&(usize, String), usize)| {
        let lines = (*begin..end)
            .step_by(together)
            .map(|first| line(first, &run.seconds[first..end.min(first + together)]));
        (title.clone(), lines.collect())
    };
    marks.iter().zip(ends).map(section).collect()
}

fn line(first: usize, seconds: &[Second]) -> Vec<String> {
    // Rounding up keeps a single failure in sight.
    let rate = |calls: fn(&Second) -> u64| {
        show_count(seconds.iter().map(calls).sum::<u64>().div_ceil(seconds.len() as u64))
    };
    vec![
        format!("{first}–{}", first + seconds.len()),
        rate(|second| second.writes + second.reads + second.refused + second.unknown),
        rate(|second| second.writes + second.reads),
        rate(|second| second.refused),
        rate(|second| second.unknown),
        us(median(&Vec::from_iter(seconds.iter().map(|second| second.p50_us as f64).filter(|us| *us > 0.0)))),
    ]
}
