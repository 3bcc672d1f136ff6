//! Charts over time: throughput, latency and lag, with the faults shaded. They show the typical run of each case.
//!
//! If nothing was measured in a second, the lines have a gap there. Runs under three seconds are shown only
//! if they had faults, as their lines would have only one or two points.

use std::ops::Range;

use super::axis::{Axis, Scale};
use super::chart::{Chart, Kind, Periods, Series};
use super::panel::Panel;
use super::{Figure, described, faults, short_count, short_us};
use crate::analysis::rows::Row;
use crate::model::report::{Run, Second};
use crate::model::units::without_writes;

/// Highest number of points on a line over time, and of spans in a band. In a longer run, neighbouring points
/// or spans are merged.
const POINTS_MAX: usize = 240;

/// If a run ends at most this many seconds before or after a full second, it counts as ending there.
/// Otherwise the few calls in the last fraction of a second would be a point of their own, which would look
/// like a fault.
const END_TOLERANCE_S: f64 = 0.25;

/// Runs that take fewer seconds than this are shown only if they had faults.
const SHOWN_RUN_MIN_S: f64 = 3.0;

/// The lag of the followers is sampled at intervals of `SAMPLED_S` seconds. If two samples are further apart
/// than `GAP_S`, the leader did not answer in between, and the chart has a gap there.
const SAMPLED_S: f64 = 0.1;
const GAP_S: f64 = 0.3;

/// A time without successful calls is an outage if it lasts at least this many seconds.
pub(in crate::views) const STOP_MIN_S: f64 = 0.1;

/// The lowest and the highest lag between two points in time.
struct Span {
    from: f64,
    to: f64,
    lowest: f64,
    highest: f64,
}

pub(super) fn throughput(panel: &Panel<'_>) -> Option<Figure> {
    let (rows, mut series) = (&panel.rows, Vec::new());
    let shows_reads = panel.shows_reads();
    for (style, row) in shown(rows) {
        let run = row.typical();
        let is_old = lacks_answered(run);
        let succeeded = |second: &Second| match (shows_reads, is_old) {
            (true, _) => Some(second.reads as f64),
            (false, true) => Some(second.writes as f64),
            (false, false) => Some(second.answered as f64),
        };
        // A slow cluster answers in batches, and the stops between them would hide its rate.
        // Reads may go on while writes stop.
        let has_other_stops = shows_reads && row.case.load.reads < 1.0;
        let stops = if row.case.has_slowness() || has_other_stops { Vec::new() } else { stop_times(run) };
        let answered = stepped_if_faults(rows, lines(run, succeeded)).into_iter();
        let answered = answered.map(|line| stops.iter().fold(line, with_stop)).collect();
        let [solid, dashed] = panel.labels(row, ["succeeded", "offered"]);
        series.push(Series { name: solid, style, kind: Kind::Solid, lines: answered });
        if row.case.has_slowness() && !row.is_closed() {
            let calls = |second: &Second| second.writes + second.reads + second.refused + second.unknown;
            let share = if shows_reads { row.case.load.reads } else { 1.0 - row.case.load.reads };
            let offered = |second: &Second| Some(calls(second) as f64 * share);
            let lines = stepped_if_faults(rows, lines(run, offered));
            series.push(Series { name: dashed, style, kind: Kind::Dashed, lines });
        }
    }
    let has_dashes = series.iter().any(|series| matches!(series.kind, Kind::Dashed));
    let dashes = if has_dashes { " Dashed: offered." } else { "" };
    let title = if shows_reads { "Reads per second" } else { "Writes per second" };
    let when =
        if shows_reads || rows.iter().all(|row| lacks_answered(row.typical())) { "due" } else { "answered" };
    figure(panel, title, Scale::Linear, series, &format!("By when they were {when}.{dashes}"))
}

pub(super) fn latency(panel: &Panel<'_>) -> Option<Figure> {
    let series = shown(&panel.rows).flat_map(|(style, row)| {
        let of = |name, kind, time_us: fn(&Second) -> u64| {
            let succeeded = |second: &Second| if panel.shows_reads() { second.reads } else { second.writes };
            let lines =
                lines(row.typical(), |second| (succeeded(second) > 0).then(|| time_us(second) as f64));
            Series { name, style, kind, lines: stepped_if_faults(&panel.rows, lines) }
        };
        let [median, p99] = panel.labels(row, ["median", "p99"]);
        [of(p99, Kind::Dashed, |second| second.p99_us), of(median, Kind::Solid, |second| second.p50_us)]
    });
    let caption = "Median of the calls due in each second. Dashed: p99.";
    figure(panel, "Latency", Scale::Log, series.collect(), caption)
}

pub(super) fn lag(panel: &Panel<'_>) -> Option<Figure> {
    let series = shown(&panel.rows).flat_map(|(style, row)| {
        let band = lag_band(row.typical());
        let of = |name, kind, lag_us: fn(&Span) -> f64| {
            let level = |span: &Span| [(span.from, lag_us(span)), (span.to, lag_us(span))];
            let unbroken = band.chunk_by(|one, next| one.to >= next.from);
            let lines = unbroken.map(|spans| spans.iter().flat_map(level).collect()).collect();
            Series { name, style, kind, lines }
        };
        let [highest, lowest] = panel.labels(row, ["highest", "lowest"]);
        [of(highest, Kind::Solid, |span| span.highest), of(lowest, Kind::Dashed, |span| span.lowest)]
    });
    let caption = "Highest and lowest sample in a second, under any leader.";
    figure(panel, "Age of the oldest write that a follower lacks", Scale::Log, series.collect(), caption)
}

fn figure(
    panel: &Panel<'_>,
    title: &str,
    scale: Scale,
    series: Vec<Series>,
    caption: &str,
) -> Option<Figure> {
    let unit = if scale == Scale::Log { short_us } else { short_count };
    let y = Axis::fitted("", scale, unit, series.iter().flat_map(Series::points).map(|(_, y)| *y));
    let faults = faults::periods(&panel.rows);
    let stops: Vec<_> = shown(&panel.rows).filter_map(|(_, row)| stops(panel, row)).collect();
    let events = faults.iter().chain(&stops).map(|periods| periods.name.clone());
    let description = described([format!("{title} over time")].into_iter().chain(events));
    Chart { x: time_axis(&panel.rows), y, series, faults, stops }.figure(
        panel.titled(title),
        &description,
        caption,
    )
}

/// Returns the rows that charts over time show. The position that comes with each row determines its line
/// style.
fn shown<'r, 'a>(rows: &'r [Row<'a>]) -> impl Iterator<Item = (usize, &'r Row<'a>)> {
    rows.iter().enumerate().filter(|(_, row)| {
        let run = row.typical();
        run.duration_s + END_TOLERANCE_S >= SHOWN_RUN_MIN_S || !run.events.is_empty()
    })
}

/// Whether the report does not say how many writes were acknowledged in each second. Reports of version 0.1.0
/// count an acknowledged write only in the second in which it was due.
fn lacks_answered(run: &Run) -> bool {
    run.seconds.iter().all(|second| second.answered == 0)
}

fn time_axis(rows: &[Row<'_>]) -> Axis {
    let ends = shown(rows).map(|(_, row)| (row.typical().duration_s - END_TOLERANCE_S).ceil().max(1.0));
    let has_repeats = rows.iter().any(|row| row.runs.len() > 1);
    let label = if has_repeats { "seconds of the run with the median rate" } else { "seconds" };
    Axis::fitted(label, Scale::Time, short_count, ends)
}

/// Returns lines with a point in the middle of each second of a run. A line ends where `figure` returns None.
fn lines(run: &Run, figure: impl Fn(&Second) -> Option<f64>) -> Vec<Vec<(f64, f64)>> {
    let is_complete = |number: &usize| *number as f64 + 1.0 - END_TOLERANCE_S <= run.duration_s;
    let seconds = run.seconds.iter().enumerate().take_while(|(number, _)| is_complete(number));
    let points: Vec<_> = seconds.map(|(number, second)| (number as f64 + 0.5, figure(second))).collect();
    let together = points.len().div_ceil(POINTS_MAX).max(1);
    let lines = points.split(|(_, y)| y.is_none()).filter(|line| !line.is_empty());
    // If a run has too many points, each group of neighbouring points is replaced by its highest point.
    let highest = |few: &[(f64, Option<f64>)]| {
        few.iter().filter_map(|(x, y)| Some((*x, (*y)?))).max_by(|one, other| one.1.total_cmp(&other.1))
    };
    lines.map(|line| line.chunks(together).filter_map(highest).collect()).collect()
}

/// Turns lines into steps if any run of the chart had faults. A sloping line would look as if a figure had
/// changed before the fault.
fn stepped_if_faults(rows: &[Row<'_>], lines: Vec<Vec<(f64, f64)>>) -> Vec<Vec<(f64, f64)>> {
    let has_faults = rows.iter().any(|row| !row.typical().events.is_empty());
    if has_faults { lines.into_iter().map(steps).collect() } else { lines }
}

/// Returns the periods in which the calls of a run stopped.
fn stop_times(run: &Run) -> Vec<Range<f64>> {
    if let Some(stops) = &run.stops {
        // The stop after a leader's failure is what such a run is about, however short it is.
        let failovers = run.effects.iter().filter(|effect| effect.hit_leader);
        let least_s = failovers.filter_map(|effect| effect.without_writes_s).fold(STOP_MIN_S, f64::min);
        // The normal wait for one call to distant replicas must not be drawn as an outage.
        let least_s = least_s.max(2.0 * run.calls().service_us.min / 1e6);
        let long = stops.iter().filter(|stop| stop.duration_s >= least_s);
        return long.map(|stop| stop.t_s..stop.t_s + stop.duration_s).collect();
    }
    // Reports before release 0.1.4 do not say when a stop began. It is drawn from its fault on.
    let mut times: Vec<Range<f64>> = Vec::new();
    for effect in &run.effects {
        let end = effect.without_writes_s.map_or(run.duration_s, |length_s| effect.t_s + length_s);
        match times.last_mut().filter(|time| time.contains(&effect.t_s)) {
            Some(time) => time.end = time.end.max(end),
            None if end - effect.t_s >= STOP_MIN_S => times.push(effect.t_s..end),
            None => {}
        }
    }
    times
}

/// Returns the bars that show when the writes of a case stopped, with their label. None if the writes never
/// stopped.
fn stops(panel: &Panel<'_>, row: &Row<'_>) -> Option<Periods> {
    let (run, times_s) = (row.typical(), stop_times(row.typical()));
    let longest = without_writes(times_s.iter().map(|time| time.end - time.start).reduce(f64::max)?);
    let length = match times_s.len() {
        _ if run.ends_stopped() => "until the run ended".to_owned(),
        1 => format!("for {longest}"),
        _ => format!("for up to {longest}"),
    };
    let call = if row.case.load.reads < 1.0 { "write" } else { "read" };
    Some(Periods { name: panel.label(row, &format!("no {call} {length}")), times_s })
}

/// Lowers a line of the throughput chart to 0 for the period `stop`, in which no write was acknowledged. The
/// line has one value per second, so it would otherwise hide a stop that fills no whole second.
fn with_stop(line: Vec<(f64, f64)>, stop: &Range<f64>) -> Vec<(f64, f64)> {
    let (before, rest) = line.split_at(line.partition_point(|(x, _)| *x < stop.start));
    let after = &rest[rest.partition_point(|(x, _)| *x <= stop.end)..];
    let down = before.last().map(|(_, y)| (stop.start, *y));
    let up = after.first().map(|(_, y)| (stop.end, *y));
    [before, down.as_slice(), &[(stop.start, 0.0), (stop.end, 0.0)], up.as_slice(), after].concat()
}

/// Replaces the point in the middle of each second by a horizontal line that lasts for this second.
fn steps(line: Vec<(f64, f64)>) -> Vec<(f64, f64)> {
    line.into_iter().flat_map(|(x, y)| [(x - 0.5, y), (x + 0.5, y)]).collect()
}

/// Returns the lowest and the highest lag of all followers in each second, or in longer intervals if the run
/// was long. Times without samples are left out.
fn lag_band(run: &Run) -> Vec<Span> {
    let length_s = (run.duration_s / POINTS_MAX as f64).ceil().max(1.0);
    let second = |t_s: f64| (t_s / length_s) as u64;
    let samples = run.followers.iter().flat_map(|follower| &follower.samples);
    let mut samples: Vec<_> = samples.filter(|sample| (0.0..run.duration_s).contains(&sample.t_s)).collect();
    samples.sort_by(|one, other| one.t_s.total_cmp(&other.t_s));
    let next = samples.iter().skip(1).map(|sample| sample.t_s).chain([run.duration_s]);
    let mut band: Vec<Span> = Vec::new();
    for (sample, next_s) in samples.iter().zip(next) {
        let (from, lag) = (sample.t_s, sample.lag_us as f64);
        let to = if next_s - from > GAP_S { from + SAMPLED_S } else { next_s };
        match band.last_mut().filter(|span| span.to >= from && second(span.from) == second(from)) {
            Some(span) => {
                span.to = to;
                span.lowest = span.lowest.min(lag);
                span.highest = span.highest.max(lag);
            }
            None => band.push(Span { from, to, lowest: lag, highest: lag }),
        }
    }
    band
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::rows::rows;
    use crate::model::report::sample::{report, run, run_with_a_kill};
    use crate::model::report::{LagSample, Report};

    fn run_with(seconds: &[Second]) -> Run {
        Run { seconds: seconds.to_vec(), duration_s: seconds.len() as f64, ..run(2) }
    }

    /// The charts over time, with all runs in one panel.
    fn svgs(report: &Report) -> Vec<String> {
        let series = crate::model::figures::Series::Writes;
        let rows =
            Panel::of_sections(&rows(report), series).into_iter().flat_map(|panel| panel.rows).collect();
        let panel = Panel { title: String::new(), rows, series };
        [throughput, latency, lag].iter().filter_map(|chart| Some(chart(&panel)?.svg)).collect()
    }

    fn second(writes: u64, answered: u64) -> Second {
        Second { writes, answered, p50_us: writes * 10, ..Second::default() }
    }

    #[test]
    fn a_second_without_an_acknowledged_write_is_a_gap_in_the_latency() {
        let run = run_with(&[second(5, 5), second(0, 0), second(0, 0), second(7, 7), second(8, 8)]);
        let latency = lines(&run, |second| (second.writes > 0).then_some(second.p50_us as f64));
        assert_eq!(latency, [vec![(0.5, 50.0)], vec![(3.5, 70.0), (4.5, 80.0)]]);
    }

    #[test]
    fn a_gap_in_a_long_run_stays_where_it_was() {
        let mut seconds = vec![second(5, 5); 1_000];
        seconds[500] = second(0, 0);
        let latency = lines(&run_with(&seconds), |second| (second.writes > 0).then_some(1.0));
        assert_eq!(latency.len(), 2);
        assert!(latency[0].last().unwrap().0 < 500.0 && latency[1][0].0 > 501.0, "{latency:?}");
        assert!(latency.iter().flatten().count() <= POINTS_MAX + 2);
    }

    #[test]
    fn the_last_moment_of_a_run_is_no_dip() {
        let mut run = run_with(&[second(5, 5), second(5, 5), second(0, 1)]);
        run.duration_s = 2.02;
        assert_eq!(lines(&run, |second| Some(second.answered as f64)), [[(0.5, 5.0), (1.5, 5.0)]]);
    }

    #[test]
    fn with_faults_each_second_is_a_level() {
        let levels = steps(vec![(0.5, 5.0), (1.5, 0.0)]);
        assert_eq!(levels, [(0.0, 5.0), (1.0, 5.0), (1.0, 0.0), (2.0, 0.0)]);
    }

    #[test]
    fn a_stop_lasts_from_its_fault_until_writes_go_on() {
        let times = |kill_s, restart_s| {
            let mut run = Run { duration_s: 8.0, ..run_with_a_kill(2, 0.0) };
            (run.effects[0].without_writes_s, run.effects[1].without_writes_s) = (kill_s, restart_s);
            stop_times(&run).into_iter().map(|time| (time.start, time.end)).collect::<Vec<_>>()
        };
        assert_eq!(times(Some(0.5), Some(0.016)), [(2.5, 3.0)]);
        assert_eq!(times(Some(0.5), Some(0.25)), [(2.5, 3.0), (5.0, 5.25)]);
        assert_eq!(times(Some(3.0), Some(0.5)), [(2.5, 5.5)]);
        assert_eq!(times(None, None), [(2.5, 8.0)]);
    }

    #[test]
    fn throughput_is_zero_during_a_stop_within_a_second() {
        let line = with_stop(steps(vec![(0.5, 5.0)]), &(0.25..0.75));
        assert_eq!(line, [(0.0, 5.0), (0.25, 5.0), (0.25, 0.0), (0.75, 0.0), (0.75, 5.0), (1.0, 5.0)]);
    }

    #[test]
    fn throughput_and_latency_have_a_labelled_bar_for_each_stop() {
        let mut report = report();
        report.runs = vec![run(1), run_with_a_kill(2, 0.5)];
        for svg in &svgs(&report)[..2] {
            assert!(svg.contains(">n = 2: no write for 500 ms</text>"), "{svg}");
            assert_eq!(svg.matches("class=\"stop\"").count(), 1, "{svg}");
        }
    }

    #[test]
    fn a_band_ends_where_samples_are_missing() {
        let mut run = run(2);
        let samples = |from: u32, to: u32, lag_us| {
            let sample =
                move |tenth| LagSample { t_s: f64::from(tenth) / 10.0, entries: 0, bytes: 0, lag_us };
            (from..to).map(sample)
        };
        run.duration_s = 4.0;
        run.followers[0].samples = samples(0, 11, 700).chain(samples(27, 40, 40)).collect();
        run.followers[1].samples = samples(0, 10, 900).collect();
        let rounded =
            |span: Span| [span.from, span.to, span.lowest, span.highest].map(|n| (n * 10.0).round());
        assert_eq!(
            lag_band(&run).into_iter().map(rounded).collect::<Vec<_>>(),
            [
                [0.0, 10.0, 7_000.0, 9_000.0],
                [10.0, 11.0, 7_000.0, 7_000.0],
                [27.0, 30.0, 400.0, 400.0],
                [30.0, 40.0, 400.0, 400.0],
            ]
        );
    }

    #[test]
    fn short_runs_are_left_out_unless_they_had_faults() {
        let mut report = report();
        report.runs = vec![run(1), run_with_a_kill(2, 0.5), run(3)];
        report.runs.iter_mut().take(2).for_each(|run| run.duration_s = 2.0);
        let shown = svgs(&report);
        assert_eq!(shown.len(), 3);
        for text in &shown {
            assert_eq!([1, 2, 3].map(|n| text.contains(&format!("n = {n}"))), [false, true, true], "{text}");
        }
        report.runs.truncate(1);
        assert_eq!(svgs(&report), [""; 0]);
    }
}
