//! Shows on standard error how far a move has come.

use std::sync::Mutex;
use std::time::Instant;

use quorate_client::internal::lock;
use quorate_client::{MoveProgress, MoveStage};
use quorate_command_line::size;

use super::super::exit::{say, say_for_now, say_progress};
use super::super::safety::count;
use super::move_words;

pub(super) struct Progress {
    shown_at: Mutex<Instant>,
    moved: Mutex<Vec<MoveProgress>>,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self { shown_at: Instant::now().into(), moved: Mutex::default() }
    }

    pub(super) fn show(&self, step: &MoveProgress) {
        let (what, keys) = (move_words(step.from, step.to, &step.slots), count(step.keys, "key"));
        let copied = format!("{keys}, {}", size::text(step.bytes));
        let line = match step.stage {
            MoveStage::Moved => {
                lock(&self.moved).push(step.clone());
                // An earlier command may have copied the keys.
                let copied = if step.keys > 0 { format!(": {copied}") } else { String::new() };
                return say(format_args!("moved {what}{copied}"));
            }
            MoveStage::Aborted => return say(format_args!("gave up a move of {what}; no key is lost")),
            MoveStage::Copying => format!("moving {what}: {copied}"),
            MoveStage::Sweeping => format!("shard {} is removing keys that it does not own", step.from),
            _ => return,
        };
        say_progress(&line, &mut lock(&self.shown_at));
    }

    /// Removes the line from the terminal.
    pub(super) fn end(&self) {
        say_for_now("");
    }

    /// The moves that this command has completed.
    pub(super) fn moved(&self) -> Vec<MoveProgress> {
        lock(&self.moved).clone()
    }
}
