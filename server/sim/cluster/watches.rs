//! Checks a node's answers to a watch. Each must contain exactly the effects of the committed entries from the position
//! of the last one to its own: in order, complete, and without duplicates.

use quorate_protocol::extension::{self, Change, Event, ValueKind};
use quorate_protocol::request::{Range, Token};
use quorate_protocol::response::{self, NewValue, Outcome, Refusal};

use super::Cluster;
use super::counts::Happened;
use super::expiry::WatchedExpiries;
use super::requests::{Asked, is_in};
use crate::sim::world::answer::Answer;
use crate::sim::world::seed::count_if;
use crate::sim::world::text::shown_changes;

/// What a node has told a watch.
#[derive(Default)]
pub(super) struct Watched {
    through: Option<Token>,
    expiries: WatchedExpiries,
}

impl Cluster {
    pub(super) fn check_watch(
        &self,
        asked: &mut Asked,
        range: Range<'_>,
        after: Option<Token>,
        answer: &Answer<'_>,
    ) {
        let (through, changes) = match answer {
            Answer::Extension(extension::Outcome::Changes { through, changes }) if asked.is_extension => {
                (*through, changes.clone())
            }
            Answer::Released(Outcome::Changes { through, changes }) if !asked.is_extension => {
                (*through, changes.iter().copied().map(plain).collect())
            }
            Answer::Released(Outcome::Refused(refusal)) => {
                return check_end(asked.watched.through.or(after), refusal);
            }
            other => panic!("{other:?} is no answer to a watch"),
        };
        self.oracle.check_token(through);
        let Some(before) = asked.watched.through.replace(through) else {
            count_if(after.is_some(), Happened::WatchesResumed);
            return assert_eq!(
                (through, changes),
                (after.unwrap_or(through), vec![]),
                "a watch begins somewhere else"
            );
        };
        // A stale node repeats the position.
        assert!(
            through.index > before.index || through == before,
            "a watch goes back from {before:?} to {through:?}"
        );
        let is_of_term = |change: &Change<'_>| self.oracle.term(change.index) == through.term;
        assert!(changes.iter().all(is_of_term), "a watch is told of another term than {through:?}");
        let wanted =
            self.oracle.keys.changes(before.index, through.index).filter(|change| is_in(&range, change.key));
        let wanted: Vec<_> =
            wanted.map(|change| if asked.is_extension { change } else { plain(change.into()) }).collect();
        assert!(
            changes == wanted,
            "a watch is told [{}] of {before:?} to {through:?}, not [{}]",
            shown_changes(&changes),
            shown_changes(&wanted)
        );
        count_if(!changes.is_empty(), Happened::WatchedPages);
        changes.into_iter().for_each(|change| self.check_watched(&mut asked.watched.expiries, change));
    }
}

fn check_end(through: Option<Token>, refusal: &Refusal) {
    let known = through.map_or(0, |through| through.index);
    let is_true = match *refusal {
        Refusal::HistoryLost { after, oldest } => after == known && oldest > after,
        Refusal::Behind { applied } => applied < known,
        _ => matches!(refusal, Refusal::Stopping | Refusal::NotReady(_)),
    };
    assert!(is_true, "a watch at entry {known} is refused: {refusal}");
}

/// A change in the older form, which has no kinds and no expiry times, and in which an expiry is a deletion.
fn plain(response::Change { index, key, value }: response::Change<'_>) -> Change<'_> {
    let set = |NewValue(value)| Event::Set { kind: ValueKind::STRING, deadline: None, value };
    Change { index, key, event: value.map_or(Event::Deleted, set) }
}
