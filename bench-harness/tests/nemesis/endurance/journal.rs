//! What all threads of a run have done and found.
//!
//! An election or a lost lock is a violation only if it has no cause. A cause may be noted after its effect, so
//! these *suspicions* are judged at the end.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

/// Further violations of a kind are only counted.
const EXAMPLES_MAX: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Violation {
    /// An answer or a replica differs from the model.
    Model,
    /// A call was refused, or has missed its deadline.
    FailedCall,
    Memory,
    Disk,
    Descriptors,
    /// A resource still grows at the end of a long run.
    Growth,
    Election,
    LostLock,
    Status,
    /// The run could not go on.
    Progress,
}

pub(crate) struct Journal {
    began: Instant,
    notes: Mutex<Notes>,
}

#[derive(Default)]
struct Notes {
    /// How often something has happened, by its group and name.
    counts: BTreeMap<&'static str, BTreeMap<&'static str, u64>>,
    last_event: &'static str,
    violations: BTreeMap<Violation, Examples>,
    suspicions: Vec<(Violation, Range<Instant>, String)>,
    causes: Vec<Range<Instant>>,
}

#[derive(Clone, Default)]
struct Examples {
    count: u64,
    first: Vec<String>,
}

impl Examples {
    fn add(&mut self, text: String) {
        self.count += 1;
        if self.first.len() < EXAMPLES_MAX {
            self.first.push(text);
        }
    }
}

impl Journal {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), notes: Mutex::new(Notes { last_event: "start", ..Notes::default() }) }
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap()
    }

    /// Names what has to be counted before the run is complete.
    pub(crate) fn require(&self, group: &'static str, names: &[&'static str]) {
        for name in names {
            self.notes().counts.entry(group).or_default().entry(name).or_default();
        }
    }

    pub(crate) fn count(&self, group: &'static str, name: &'static str) {
        *self.notes().counts.entry(group).or_default().entry(name).or_default() += 1;
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.notes().counts.values().flat_map(BTreeMap::values).all(|count| *count > 0)
    }

    pub(crate) fn begin_event(&self, name: &'static str) {
        self.notes().last_event = name;
        self.count("events", name);
    }

    pub(crate) fn violation(&self, kind: Violation, text: impl Display) {
        let text = self.dated(text);
        self.notes().violations.entry(kind).or_default().add(text);
    }

    /// Notes a violation, unless there is a [cause](Self::cause) between `since` and now.
    pub(crate) fn suspicion(&self, kind: Violation, since: Instant, text: impl Display) {
        let text = self.dated(text);
        self.notes().suspicions.push((kind, since..Instant::now(), text));
        self.count("seen", "suspicion");
    }

    /// Notes that the cluster had a reason to stand still between `since` and now.
    pub(crate) fn cause(&self, since: Instant) {
        self.notes().causes.push(since..Instant::now());
    }

    fn dated(&self, text: impl Display) -> String {
        format!("{:.1?} ({}): {text}", self.began.elapsed(), self.notes().last_event)
    }

    /// Describes the violations. Empty if the run has passed.
    pub(crate) fn violations(&self) -> String {
        let notes = self.notes();
        let mut violations = notes.violations.clone();
        for (kind, time, text) in &notes.suspicions {
            if !notes.causes.iter().any(|cause| cause.start < time.end && time.start < cause.end) {
                violations.entry(*kind).or_default().add(text.clone());
            }
        }
        let mut text = String::new();
        for (kind, Examples { count, first }) in violations {
            let _ = writeln!(text, "    VIOLATION {kind:?} ({count}):\n        {}", first.join("\n        "));
        }
        text
    }
}

impl Display for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:.0?}", self.began.elapsed())?;
        self.notes().counts.iter().try_for_each(|(group, counts)| {
            let counts: Vec<_> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
            writeln!(f, "    {group}: {}", counts.join(", "))
        })
    }
}

#[test]
fn only_a_cause_at_the_same_time_clears_a_suspicion() {
    let journal = Journal::new();
    let earlier = Instant::now() - std::time::Duration::from_secs(1);
    journal.suspicion(Violation::LostLock, earlier, "during the cause");
    journal.cause(earlier);
    assert_eq!(journal.violations(), "");
    journal.suspicion(Violation::Election, Instant::now(), "after the cause");
    assert!(journal.violations().contains("after the cause"));
}
