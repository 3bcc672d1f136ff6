//! Shows the progress of a run: as a bar on a terminal, as an occasional line elsewhere, or on the whole
//! screen on request.
//!
//! The display is updated once a second, on standard error. It shows figures that the load generator counts
//! anyway, so it hardly affects the measurement.

mod screen;

use std::cell::{Cell, RefCell};
use std::io::{IsTerminal, stderr};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use quorate_client::load::Live;
use quorate_command_line::message;

use crate::model::units::{show_count, show_us};
use screen::Screen;

/// Time between two updates of the display.
const INTERVAL: Duration = Duration::from_secs(1);

/// Time between two lines of progress, if there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Characters in a line of progress. A longer line loses the end of its case's name.
const LINE_WIDTH: usize = 80;

/// Highest number of updates that wait to be shown.
const UPDATES_MAX: usize = 16;

/// How long the harness waits at the end of a run until the progress display has shown its last updates.
const END_TIME_MAX: Duration = Duration::from_secs(1);

/// The progress of a run at one moment, as the display shows it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct LoadState {
    /// Time since the load generator started, including the warm-up.
    pub elapsed: Duration,
    /// About how long the whole command still takes. None in a search, whose runs are not known in advance.
    pub left: Option<Duration>,
    /// Whether the warm-up still lasts.
    pub is_warmup: bool,
    /// Rate and latency of the calls in the last second.
    pub live: Live,
    /// Whether the current load began too recently to have reported a rate and a latency.
    pub has_just_begun: bool,
    /// Each follower with its lag in entries and in microseconds.
    pub lag: Vec<(u8, u64, u64)>,
    /// The faults that have happened so far.
    pub events: Vec<String>,
}

impl LoadState {
    /// Rate and latency of the calls in the last second. None until the first values arrive. If none have
    /// arrived after two seconds, the result is zeros.
    fn figures(&self) -> Option<Live> {
        let are_overdue = self.elapsed >= 2 * INTERVAL && !self.has_just_begun;
        (self.live != Live::default() || are_overdue).then_some(self.live)
    }
}

/// Shows the progress of one run in a separate thread. So the measurement goes on even if the terminal is
/// stopped (Ctrl-S) or the pipe is closed.
#[derive(Debug)]
pub struct Progress {
    /// The channel to the thread that shows the progress. None once the run has ended.
    updates: Option<SyncSender<Update>>,
    /// The thread that shows the progress closes this channel when it has shown everything.
    shown: Receiver<()>,
    warnings: RefCell<Vec<String>>,
    /// How long the load generator has run.
    elapsed: Cell<Duration>,
    /// The time that the command had left when this display began.
    left: Option<Duration>,
}

#[derive(Debug)]
enum Update {
    Case(String),
    Phase(String),
    Load(LoadState),
}

enum View {
    /// The name of the case, and the bar.
    Bar(String, ProgressBar),
    /// The name of the case, and the time at which the next line is due.
    Lines(String, Duration),
    Screen(Box<Screen>),
}

impl Progress {
    /// Starts to show the run of the case with this name. The load generator runs for `total`, including the
    /// warm-up. If `live` is true and standard error is a terminal, the display fills the whole screen.
    pub fn new(case: String, total: Duration, left: Option<Duration>, live: bool) -> Self {
        let (updates, coming) = mpsc::sync_channel(UPDATES_MAX);
        let (end, shown) = mpsc::channel();
        let show = move || {
            let mut view = View::open(case, total, live);
            coming.iter().for_each(|update| view.show(update));
            drop((view, end));
        };
        // If the thread cannot start, only the progress display is missing.
        let _ = thread::Builder::new().name("progress".to_owned()).spawn(show);
        Self { updates: Some(updates), shown, warnings: RefCell::default(), elapsed: Cell::default(), left }
    }

    /// Names the case whose run begins.
    pub fn case(&self, name: String) {
        self.send_update(Update::Case(name));
    }

    /// Shows what the harness does while the load generator does not run, such as "verifying".
    pub fn phase(&self, phase: &str) {
        self.send_update(Update::Phase(phase.to_owned()));
    }

    /// Takes note that the load generator has run for some more `time`. Once a second, shows its `state`.
    pub fn advance(&self, time: Duration, state: impl FnOnce() -> LoadState) {
        let before = self.elapsed.replace(self.elapsed.get() + time);
        if self.elapsed.get().as_secs() > before.as_secs() {
            let elapsed = self.elapsed.get();
            let left = self.left.map(|left| left.saturating_sub(elapsed));
            self.send_update(Update::Load(LoadState { elapsed, left, ..state() }));
        }
    }

    /// Keeps a warning until the display has ended, and prints it then.
    pub fn warn(&self, warning: String) {
        self.warnings.borrow_mut().push(warning);
    }

    /// Sends an update to the display, or drops it if too many are waiting.
    fn send_update(&self, update: Update) {
        let _ = self.updates.as_ref().map(|display| display.try_send(update));
    }
}

impl View {
    fn open(case: String, total: Duration, live: bool) -> Self {
        if !stderr().is_terminal() {
            return Self::Lines(case, Duration::ZERO);
        }
        if live && let Ok(screen) = Screen::open(case.clone(), total) {
            return Self::Screen(Box::new(screen));
        }
        // A terminal that cannot show a full screen may still show a bar.
        let bar = bar(total);
        if bar.is_hidden() { Self::Lines(case, Duration::ZERO) } else { Self::Bar(case, bar) }
    }

    fn show(&mut self, update: Update) {
        match (self, update) {
            (Self::Bar(case, _), Update::Case(name)) => *case = name,
            (Self::Bar(case, bar), Update::Phase(phase)) => {
                bar.set_message(format!("{}: {phase}", short_name(case, &phase)))
            }
            (Self::Bar(case, bar), Update::Load(state)) => {
                let text = progress_text(&state);
                bar.set_position(state.elapsed.as_millis() as u64);
                bar.set_message(format!("{}: {text}", short_name(case, &text)));
            }
            (view @ Self::Lines(..), Update::Case(name)) => *view = Self::Lines(name, Duration::ZERO),
            (Self::Lines(case, _), Update::Phase(phase)) => message::say(&short_name(case, &phase), phase),
            (Self::Lines(_, due), Update::Load(state)) if state.is_warmup || state.elapsed < *due => {}
            (Self::Lines(case, due), Update::Load(state)) => {
                let text = progress_text(&state);
                *due = state.elapsed + LINE_INTERVAL;
                message::say(&short_name(case, &text), text);
            }
            (Self::Screen(screen), Update::Case(name)) => screen.case(name),
            (Self::Screen(screen), Update::Phase(phase)) => screen.phase(&phase),
            (Self::Screen(screen), Update::Load(state)) => screen.load(&state),
        }
    }
}

fn bar(total: Duration) -> ProgressBar {
    let bar =
        ProgressBar::with_draw_target(Some(total.as_millis() as u64), ProgressDrawTarget::stderr_with_hz(4));
    let style =
        ProgressStyle::with_template("{msg} {wide_bar}").expect("the template is a constant that parses");
    bar.with_style(style)
}

fn progress_text(state: &LoadState) -> String {
    let phase = if state.is_warmup { "warm-up" } else { "measuring" };
    let load = match state.figures() {
        None => String::new(),
        Some(Live { p99_us: 0, .. }) => ", no call was answered".to_owned(),
        Some(Live { per_second, p99_us, .. }) => {
            format!(", {}/s, p99 {}", show_count(per_second as u64), show_us(p99_us))
        }
    };
    format!("{phase}{load}{}", time_left(state.left))
}

/// The end of a line of progress.
fn time_left(left: Option<Duration>) -> String {
    match left.map(|left| left.as_secs()) {
        None => String::new(),
        Some(seconds @ ..200) => format!(", {seconds} s left"),
        Some(seconds) => format!(", {} min left", seconds.div_ceil(60)),
    }
}

/// The name of a case, shortened so that `text` fits beside it on one line.
fn short_name(case: &str, text: &str) -> String {
    let width = LINE_WIDTH.saturating_sub(text.chars().count() + ":  ".len());
    console::truncate_str(case, width, "…").into_owned()
}

impl Drop for View {
    fn drop(&mut self) {
        if let Self::Bar(_, bar) = self {
            bar.finish_and_clear();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.updates = None;
        // Waits until the display has ended, so that later output appears below it. The wait is limited, as a
        // stopped terminal accepts no output.
        let _ = self.shown.recv_timeout(END_TIME_MAX);
        self.warnings.borrow().iter().for_each(|warning| message::say("warning", warning));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::terminal::WIDTH;

    #[test]
    fn a_line_fits_a_terminal() {
        let live = Live { per_second: 1_234_567.0, p50_us: 1, p99_us: 123_456 };
        let text =
            progress_text(&LoadState { left: Some(Duration::from_secs(3600)), live, ..LoadState::default() });
        let line = format!("{}: {text}", short_name("n = 2, 5 replicas, fsync, link 3 = 10ms", &text));
        assert_eq!(line, "n = 2, 5 replicas, fsync, lin…: measuring, 1,234,567/s, p99 123 ms, 60 min left");
        assert!(line.chars().count() <= WIDTH, "{line}");
    }

    #[test]
    fn a_load_that_is_not_answered_is_told_and_one_that_has_just_begun_is_not() {
        let at = |seconds| {
            progress_text(&LoadState { elapsed: Duration::from_secs(seconds), ..LoadState::default() })
        };
        assert_eq!([at(1), at(2)], ["measuring", "measuring, no call was answered"]);
        let first =
            LoadState { elapsed: Duration::from_secs(2), has_just_begun: true, ..LoadState::default() };
        assert_eq!(progress_text(&first), "measuring");
    }

    #[test]
    fn a_display_that_stands_still_holds_nothing_up() {
        let (updates, _coming) = mpsc::sync_channel(UPDATES_MAX);
        let (_end, shown) = mpsc::channel();
        let stuck = Progress {
            updates: Some(updates),
            shown,
            warnings: RefCell::default(),
            elapsed: Cell::default(),
            left: None,
        };
        for _ in 0..3 * UPDATES_MAX {
            stuck.phase("measuring");
            stuck.advance(INTERVAL, LoadState::default);
        }
    }
}
