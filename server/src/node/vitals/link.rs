//! How quickly another replica answers. The questions for its clock travel behind all other messages, so their round
//! trips include the queues in both directions.

use quorate_protocol::NodeId;
use quorate_protocol::vitals::LinkTimings;

use super::bandwidth::BandwidthProbe;
use crate::node::members::ASK_EVERY;
use crate::replica::Time;

/// In an overload, the log's window lets a queue grow to several times this delay.
const QUEUE_DELAY_MIN: Time = Time::from_millis(25);

/// What else a link carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Traffic {
    #[default]
    Idle,
    Entries,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) first_question: Time,
    last_question: Time,
    /// When the oldest question without an answer was asked.
    pub(super) awaited: Option<Time>,
    answered: Time,
    round_trip: Time,
    /// The shortest round trip.
    pub(super) round_trip_min: Option<Time>,
    /// The round trip without a queue: the shortest since the link was last idle. Unlike the shortest of all, it follows a
    /// route that becomes longer.
    pub(super) distance: Option<Time>,
    /// When the present series of longer round trips on an idle link began to arrive.
    longer_since: Option<Time>,
    /// What the link carried during the last round trip.
    traffic: Traffic,
    pub(super) probe: BandwidthProbe,
}

impl Link {
    pub(super) fn new(now: Time) -> Self {
        Self { first_question: now, answered: now, ..Self::default() }
    }

    pub(super) fn ask(&mut self, asked: Time) {
        self.last_question = asked;
        self.awaited.get_or_insert(asked);
    }

    pub(super) fn take_answer(&mut self, now: Time, asked: Time, traffic: Traffic) {
        if self.awaited.is_none() || !(self.first_question..=self.last_question).contains(&asked) {
            return;
        }
        self.awaited = (asked < self.last_question).then(|| self.last_question.min(asked + ASK_EVERY));
        (self.answered, self.round_trip, self.traffic) = (now, now.saturating_sub(asked), traffic);
        self.note_distance(asked, traffic);
        self.round_trip_min =
            Some(self.round_trip_min.map_or(self.round_trip, |shortest| shortest.min(self.round_trip)));
    }

    fn note_distance(&mut self, asked: Time, traffic: Traffic) {
        let distance = self.distance.get_or_insert(self.round_trip);
        if traffic == Traffic::Entries || self.round_trip <= *distance {
            *distance = self.round_trip.min(*distance);
            self.longer_since = None;
        } else if asked >= *self.longer_since.get_or_insert(self.answered) {
            // A pause or an old queue delays only the questions that were asked before its end.
            *distance = self.round_trip;
            self.longer_since = None;
        }
    }

    /// Roughly when a message that arrives now was sent: after the last answer, and before the next question arrived.
    #[inline]
    pub(super) fn date(&self, now: Time) -> Time {
        // The next question is late if this process was paused.
        let next_question = self.handled() + 2 * ASK_EVERY;
        self.awaited.unwrap_or(now).min(next_question)
    }

    pub(super) fn wait(&self, now: Time) -> Time {
        now.saturating_sub(self.awaited.unwrap_or(now))
    }

    /// For how long no answer has come, although one was due.
    pub(super) fn silence(&self, now: Time) -> Time {
        self.wait(now).min(now.saturating_sub(self.answered))
    }

    /// The replica has handled all that was sent to it by this time.
    #[inline]
    pub(super) fn handled(&self) -> Time {
        self.answered - self.round_trip
    }

    pub(super) fn delay(&self, now: Time) -> Time {
        self.round_trip.max(self.wait(now))
    }

    /// Whether messages wait on this link, and that matters beside the `sync` at its other end. A `single_write`
    /// that takes as long shows that the route has become longer.
    pub(super) fn has_queue(&self, now: Time, sync: Time, single_write: Time) -> bool {
        // Answers to reads can fill a link that carries no entries, and its distance then includes their queue.
        let unloaded = if self.traffic == Traffic::Entries { self.distance } else { self.round_trip_min };
        self.delay(now) > QUEUE_DELAY_MIN + single_write.max(unloaded.unwrap_or_default() + sync / 2)
    }

    /// Whether this idle link has slowed down about as much as the `loaded` one. Then the routes have become longer, and
    /// moving the load would not help.
    pub(super) fn has_slowed_like(&self, now: Time, loaded: &Self) -> bool {
        let added_delay =
            |link: &Self| link.delay(now).saturating_sub(link.round_trip_min.unwrap_or_default());
        added_delay(self) > QUEUE_DELAY_MIN
            && added_delay(self).abs_diff(added_delay(loaded)) < QUEUE_DELAY_MIN
    }

    pub(super) fn timings(&self, now: Time, node: NodeId) -> LinkTimings {
        LinkTimings::new(node, self.delay(now), now.saturating_sub(self.answered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A link whose round trip has changed from the first to the second number of milliseconds.
    fn link([shortest, last]: [u64; 2]) -> Link {
        Link {
            round_trip: Time::from_millis(last),
            round_trip_min: Some(Time::from_millis(shortest)),
            ..Link::default()
        }
    }

    #[test]
    fn the_distance_rises_only_if_an_idle_link_stays_slow() {
        let distance_after = |traffic, round_trips_ms: &[u64]| {
            let mut link = Link::new(Time::ZERO);
            for (second, round_trip_ms) in (1..).zip(round_trips_ms) {
                let asked = Time::from_secs(second);
                link.ask(asked);
                link.take_answer(asked + Time::from_millis(*round_trip_ms), asked, traffic);
            }
            link.distance.unwrap().as_millis()
        };
        assert_eq!(distance_after(Traffic::Idle, &[1, 800, 810]), 810);
        assert_eq!(distance_after(Traffic::Idle, &[1, 2900, 1900, 900]), 1, "a pause");
        assert_eq!(distance_after(Traffic::Entries, &[1, 800, 810]), 1, "a queue");
        assert_eq!(distance_after(Traffic::Entries, &[800, 810, 5]), 5);
    }

    #[test]
    fn entries_on_a_route_that_has_become_longer_are_no_queue() {
        let has_queue = |traffic, distance_ms| {
            let link = Link { distance: Some(Time::from_millis(distance_ms)), traffic, ..link([1, 330]) };
            link.has_queue(Time::ZERO, Time::ZERO, Time::ZERO)
        };
        assert!(has_queue(Traffic::Entries, 1) && !has_queue(Traffic::Entries, 320));
        assert!(has_queue(Traffic::Idle, 320), "reads may fill the link");
    }

    #[test]
    fn an_idle_link_is_no_better_only_if_it_has_slowed_down_like_the_loaded_one() {
        let is_no_better = |idle, loaded| link(idle).has_slowed_like(Time::ZERO, &link(loaded));
        assert!(is_no_better([1, 35], [1, 40]), "all routes have become longer");
        assert!(!is_no_better([1, 35], [1, 200]), "the loaded link also has a queue");
        assert!(!is_no_better([1, 150], [1, 100]), "the two have different causes");
        assert!(!is_no_better([100, 101], [1, 40]), "the idle link has always been long");
    }
}
