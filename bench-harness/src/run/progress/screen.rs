//! Shows a run on the whole screen: rate and latency over time, and the state of the followers.
//!
//! The screen is redrawn only when there are new figures, once a second. The terminal stays in its normal
//! mode, so Ctrl-C still interrupts the run. The terminal is restored at the end, even if the harness ends
//! early.

use std::collections::VecDeque;
use std::sync::Once;
use std::time::Duration;
use std::{io, panic, thread};

use console::Term;
use quorate_client::load::Live;

use super::LoadState;
use crate::model::units::{show_count, show_us};

/// The bar charts cover at most this many seconds of the run, even if the screen has room for more.
const SECONDS_SHOWN_MAX: usize = 300;

/// How many faults are listed: the latest ones.
const EVENTS_SHOWN_MAX: usize = 5;

/// Width of the scale to the left of the bars, in characters.
const SCALE: usize = 10;

/// Lowest number of characters between two marks on the time axis.
const MARK_SPACING_MIN: usize = 10;

/// Characters for the top of a bar, from empty to full height in steps of one eighth.
const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Switches to the terminal's alternate screen and hides the cursor.
const ENTER_SCREEN: &str = "\x1b[?1049h\x1b[?25l";

/// Switches back to the normal screen and shows the cursor.
const LEAVE_SCREEN: &str = "\x1b[?1049l\x1b[?25h";

/// The content of the screen.
#[derive(Debug, Default)]
struct Dashboard {
    case: String,
    total: Duration,
    phase: String,
    state: LoadState,
    /// Rate and latency of the calls in each of the latest seconds, at most [`SECONDS_SHOWN_MAX`].
    seconds: VecDeque<Live>,
    /// Number of seconds so far, including those that `seconds` no longer has.
    count: usize,
}

/// The time axis of the bars. It is as wide as the screen, and shows the whole run if there is room for it.
struct TimeAxis {
    /// The first second on the axis, counted from 0.
    first: usize,
    seconds: usize,
    columns: usize,
}

/// The terminal's alternate screen. Dropping this value restores the normal screen. A panic restores it too:
/// otherwise its message would disappear with the alternate screen.
#[derive(Debug)]
pub(super) struct Screen {
    terminal: Term,
    dashboard: Dashboard,
}

impl Screen {
    /// Switches to the alternate screen.
    pub(super) fn open(case: String, total: Duration) -> io::Result<Self> {
        let terminal = Term::stderr();
        if !terminal.is_term() || console::is_dumb() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        leave_on_panic();
        Self::open_on(terminal, case, total)
    }

    fn open_on(terminal: Term, case: String, total: Duration) -> io::Result<Self> {
        terminal.write_str(ENTER_SCREEN)?;
        Ok(Self { terminal, dashboard: Dashboard { case, total, ..Dashboard::default() } })
    }

    /// Names the case whose run begins.
    pub(super) fn case(&mut self, name: String) {
        self.dashboard.case = name;
    }

    /// Shows what the harness does while the load generator does not run, such as "verifying".
    pub(super) fn phase(&mut self, phase: &str) {
        phase.clone_into(&mut self.dashboard.phase);
        self.draw();
    }

    /// Shows how far the load generator is, and what it measures.
    pub(super) fn load(&mut self, state: &LoadState) {
        self.dashboard.add(state);
        self.draw();
    }

    fn draw(&self) {
        let (rows, columns) = self.terminal.size();
        // The last column stays empty, as the control sequence that erases the rest of a line would also
        // erase a character there.
        let lines = self.dashboard.lines(rows.into(), usize::from(columns).saturating_sub(1));
        // Everything is written at once over the old content, so that the screen does not flicker. An error
        // is ignored, as it must not end the measurement.
        let _ = self.terminal.write_str(&format!("\x1b[H{}\x1b[J", lines.join("\x1b[K\r\n")));
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // During a panic, the panic hook has already restored the screen. Restoring it again would move the
        // cursor into the panic's message.
        if !thread::panicking() {
            // An error is ignored, as nothing can be done about it.
            let _ = self.terminal.write_str(LEAVE_SCREEN);
        }
    }
}

/// Makes every panic restore the screen before it prints its message.
fn leave_on_panic() {
    static SET: Once = Once::new();
    SET.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            let _ = Term::stderr().write_str(LEAVE_SCREEN);
            print(panic);
        }));
    });
}

impl Dashboard {
    fn add(&mut self, state: &LoadState) {
        self.phase = if state.is_warmup { "warm-up" } else { "measuring" }.to_owned();
        if let Some(live) = state.figures() {
            if self.seconds.len() == SECONDS_SHOWN_MAX {
                self.seconds.pop_front();
            }
            self.seconds.push_back(live);
            self.count += 1;
        }
        self.state = state.clone();
    }

    /// The text of the screen: at most `rows` lines with at most `columns` characters each.
    fn lines(&self, rows: usize, columns: usize) -> Vec<String> {
        let LoadState { elapsed, lag, events, .. } = &self.state;
        let mut below: Vec<_> = lag
            .iter()
            .map(|(node, entries, lag_us)| {
                format!("node {node}: {} entries behind, {}", show_count(*entries), show_us(*lag_us))
            })
            .collect();
        below.extend_from_slice(&events[events.len().saturating_sub(EVENTS_SHOWN_MAX)..]);
        below.push("Ctrl-C ends the run and keeps what was measured".to_owned());

        let (elapsed_s, total_s) = (elapsed.as_secs(), self.total.as_secs());
        let title = format!(
            "{}: {}, {elapsed_s} of {total_s} s{}",
            self.case,
            self.phase,
            super::time_left(self.state.left)
        );
        let figures = self.state.figures();
        let rate = figures.map(|live| format!("{} ", show_count(live.per_second as u64))).unwrap_or_default();
        let latency = match figures {
            None => String::new(),
            Some(Live { p99_us: 0, .. }) => ": no call of the last second was answered".to_owned(),
            Some(Live { p50_us, p99_us, .. }) => {
                format!(": p50 {}, p99 {} (the bars show p99)", show_us(p50_us), show_us(p99_us))
            }
        };
        // The title, two headings, two axes and the marks of the time take a line each.
        let height = (rows.saturating_sub(6 + below.len()) / 2).max(1);
        let axis = TimeAxis::new(self.count, total_s as usize, columns.saturating_sub(SCALE + 2));
        let mut lines = vec![title, format!("{rate}calls/s")];
        lines.extend(self.bars(&axis, |live| live.per_second as u64, show_count, height));
        lines.push(format!("latency{latency}"));
        lines.extend(self.bars(&axis, |live| live.p99_us, show_us, height));
        lines.push(format!("{:>SCALE$}  {}", "", axis.times()));
        lines.extend(below);
        lines.truncate(rows);
        lines.iter().map(|line| line.chars().take(columns).collect()).collect()
    }

    /// Draws how a figure, such as the calls per second, changed over time: bars on `height` lines, and the
    /// time axis below them.
    fn bars(
        &self,
        axis: &TimeAxis,
        figure: fn(&Live) -> u64,
        show: fn(u64) -> String,
        height: usize,
    ) -> Vec<String> {
        let dropped = self.count - self.seconds.len();
        let value = |column| self.seconds.get(axis.second(column).checked_sub(dropped)?).map(figure);
        let values: Vec<u64> = (0..axis.columns).map(|column| value(column).unwrap_or_default()).collect();
        let most = values.iter().copied().max().unwrap_or_default();
        let top = round_up(most);
        let line = |row: usize| {
            // A number on the scale is the value at the upper edge of its row of characters.
            let scale = match row + 1 {
                _ if most == 0 => String::new(),
                upper if upper == height => show(top),
                upper if 2 * upper == height => show(top / 2),
                _ => String::new(),
            };
            let bars = values.iter().map(|value| {
                let eighths = (*value as f64 / top as f64 * (8 * height) as f64).ceil() as usize;
                BARS[eighths.saturating_sub(8 * row).min(8)]
            });
            format!("{scale:>SCALE$} │{}", bars.collect::<String>())
        };
        (0..height).rev().map(line).chain([format!("{:>SCALE$} └{}", 0, axis.line())]).collect()
    }
}

impl TimeAxis {
    /// An axis for a run of `total` seconds, of which `count` have passed.
    fn new(count: usize, total: usize, columns: usize) -> Self {
        let columns = columns.max(1);
        let seconds = total.clamp(1, columns.min(SECONDS_SHOWN_MAX));
        Self { first: count.saturating_sub(seconds), seconds, columns }
    }

    /// The second that a column shows.
    fn second(&self, column: usize) -> usize {
        self.first + column * self.seconds / self.columns
    }

    /// The seconds that are marked, each with its column.
    fn marks(&self) -> impl Iterator<Item = (usize, usize)> {
        let is_wide = |step: &usize| step * self.columns >= MARK_SPACING_MIN * self.seconds;
        let step = [1, 2, 5].into_iter().find(is_wide).unwrap_or(10);
        let marked = (self.first..self.first + self.seconds).filter(move |second| second % step == 0);
        marked.map(move |second| (second, ((second - self.first) * self.columns).div_ceil(self.seconds)))
    }

    fn line(&self) -> String {
        let marked: Vec<_> = self.marks().map(|(_, column)| column).collect();
        (0..self.columns).map(|column| if marked.contains(&column) { '┬' } else { '─' }).collect()
    }

    fn times(&self) -> String {
        let mut text = String::new();
        for (second, column) in self.marks() {
            let time = format!("{second} s");
            if column + time.len() <= self.columns {
                text = format!("{text:<column$}{time}");
            }
        }
        text
    }
}

/// The next round number, for the upper end of a scale: 1, 2, 4, 6, 8 or 10 times a power of ten.
fn round_up(number: u64) -> u64 {
    let unit = 10_u64.pow(number.max(10).ilog10());
    let round = [1, 2, 4, 6, 8, 10].map(|step| unit.saturating_mul(step));
    round.into_iter().find(|round| *round >= number).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::fs::{File, read_to_string};

    use super::*;

    fn state(second: u64, per_second: f64, p99_us: u64) -> LoadState {
        LoadState {
            left: None,
            elapsed: Duration::from_secs(second),
            is_warmup: false,
            has_just_begun: false,
            live: Live { per_second, p50_us: p99_us / 2, p99_us },
            lag: vec![(2, 64, 700), (3, 97_500, 2_400_000)],
            events: vec!["3.0 s: pause 3".to_owned()],
        }
    }

    #[test]
    fn the_screen_shows_rate_latency_lag_and_events() {
        let mut dashboard = Dashboard {
            case: "quorum 2 of 3".to_owned(),
            total: Duration::from_secs(12),
            ..Dashboard::default()
        };
        for (second, per_second, p99_us) in [(1, 1_000.0, 3_000), (2, 4_000.0, 6_000), (3, 2_500.0, 0)] {
            dashboard.add(&state(second, per_second, p99_us));
        }
        let expected = "\
quorum 2 of 3: measuring, 3 of 12 s
2,500 calls/s
     4,000 │    ████
           │    ████▄▄▄▄
     2,000 │    ████████
           │████████████
         0 └┬───────────────────┬───────────────────┬───────
latency: no call of the last second was answered
   6.00 ms │    ████
           │    ████
   3.00 ms │████████
           │████████
         0 └┬───────────────────┬───────────────────┬───────
            0 s                 5 s                 10 s
node 2: 64 entries behind, 700 µs
node 3: 97,500 entries behind, 2.40 s
3.0 s: pause 3
Ctrl-C ends the run and keeps what was measured";
        let lines = dashboard.lines(18, 60);
        assert_eq!(lines.iter().map(|line| line.trim_end()).collect::<Vec<_>>().join("\n"), expected);
    }

    #[test]
    fn before_the_end_of_the_first_second_there_are_axes_but_no_figures() {
        let mut dashboard = Dashboard { total: Duration::from_secs(5), ..Dashboard::default() };
        dashboard.add(&LoadState {
            elapsed: Duration::from_secs(1),
            is_warmup: true,
            ..LoadState::default()
        });
        let lines: Vec<_> = dashboard.lines(9, 37).iter().map(|line| line.trim_end().to_owned()).collect();
        assert_eq!(
            lines,
            [
                ": warm-up, 1 of 5 s",
                "calls/s",
                "           │",
                "         0 └┬─────────┬─────────┬────",
                "latency",
                "           │",
                "         0 └┬─────────┬─────────┬────",
                "            0 s       2 s       4 s",
                "Ctrl-C ends the run and keeps what wa",
            ]
        );
    }

    #[test]
    fn scales_end_at_round_numbers() {
        let rounded = [0, 7, 10, 11, 2_001, 99_999, u64::MAX].map(round_up);
        assert_eq!(rounded, [10, 10, 10, 20, 4_000, 100_000, u64::MAX]);
    }

    #[test]
    fn any_size_has_room_for_what_fits_and_long_runs_for_their_last_seconds() {
        let mut dashboard = Dashboard { total: Duration::from_secs(1_000), ..Dashboard::default() };
        (0..1_000).for_each(|second| dashboard.add(&state(second, second as f64, u64::MAX)));
        assert_eq!((dashboard.seconds.len(), dashboard.count), (SECONDS_SHOWN_MAX, 1_000));
        for (rows, columns) in [(0, 0), (1, 1), (2, 3), (12, 12), (24, 80), (60, 1_000)] {
            let lines = dashboard.lines(rows, columns);
            assert!(lines.len() <= rows, "{lines:?}");
            assert!(lines.iter().all(|line| line.chars().count() <= columns), "{lines:?}");
        }
        assert_eq!(Dashboard::default().lines(25, 80).len(), 25);
    }

    #[test]
    fn the_terminal_is_left_as_it_was_found() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let terminal = Term::read_write_pair(file.reopen().unwrap(), file.reopen().unwrap());
        let mut screen = Screen::open_on(terminal, "a case".to_owned(), Duration::from_secs(1)).unwrap();
        screen.phase("starting");
        drop(screen);
        let written = read_to_string(file.path()).unwrap();
        assert!(written.starts_with(ENTER_SCREEN) && written.ends_with(LEAVE_SCREEN), "{written:?}");
        assert!(written.contains("a case: starting"), "{written:?}");
    }

    #[test]
    fn a_terminal_that_has_gone_is_drawn_on_without_an_error() {
        let gone = || File::options().write(true).open("/dev/full").unwrap();
        let terminal = Term::read_write_pair(gone(), gone());
        let mut screen = Screen { terminal, dashboard: Dashboard::default() };
        screen.load(&state(1, 1_000.0, 3_000));
    }
}
