//! Compares the wall clocks of the replicas, and tells the time by which keys expire (R40).
//!
//! A node's *time* is its wall clock, unless that has jumped or differs from a majority. The time then goes on by
//! the monotonic clock, and follows the median of the voting members. So even a node with a wrong clock has the
//! right time, and neither elections nor expiry have to wait for a good clock.
//!
//! - `readings`: what the others have said about their clocks.
//! - `time`: which time this node goes by.

mod readings;
mod time;

use quorate_protocol::extension::Timestamp;
use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::peer::{ClockAnswer, ClockQuestion, PeerMessage, Postscript};
use quorate_protocol::response::Refusal;
use quorate_protocol::{NodeId, NodeSet};

use super::Members;
use crate::node::effects::Effects;
use crate::replica::{Replica, Time};
use readings::{Offset, Reading, Readings, TOLERANCE_MS, offset};
use time::Timekeeper;

pub(crate) use readings::ASK_EVERY;

/// A difference is reported once it has lasted this long. Clocks that are stepped together agree again sooner.
const REPORT_AFTER: Time = Time::from_secs(1);

/// What this node knows about its own clock, and those of the other replicas.
#[derive(Debug)]
pub(crate) struct Clocks {
    readings: Readings,
    keeper: Timekeeper,
    /// Whether this node has started, and still expects the answers that tell it the time.
    is_waiting: bool,
    differs_since: Option<Time>,
    reported: Option<Difference>,
}

/// How far this node's wall clock is ahead of another time.
#[derive(Clone, Copy, Debug)]
struct Difference {
    ahead_ms: Offset,
    /// The other node, if nothing says which of the two clocks is wrong.
    of: Option<NodeId>,
}

impl Clocks {
    /// `process` is a number that no earlier process of this node had. `last_time` is the last time in its log.
    pub(super) fn new(process: u64, last_time: Timestamp) -> Self {
        Self {
            readings: Readings::new(process),
            keeper: Timekeeper::new(last_time),
            is_waiting: true,
            differs_since: None,
            reported: None,
        }
    }

    /// The time that this node goes by.
    #[inline]
    pub(crate) fn time(&self, now: Time, effects: &impl Effects) -> Timestamp {
        self.keeper.time(now, effects.wall_clock())
    }

    /// The time for a log entry. It is refused for a moment after a start.
    #[inline]
    pub(crate) fn time_for_entry(
        &self,
        now: Time,
        replica: &Replica,
        effects: &impl Effects,
    ) -> Result<Timestamp, Refusal> {
        if self.is_waiting && replica.quorums().replicas() > 1 {
            return Err(Refusal::NotReady(
                "it has just started, and still compares its clock with those of the other nodes: try again"
                    .into(),
            ));
        }
        Ok(self.time(now, effects))
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        let Difference { ahead_ms, of } = self.reported?;
        let (seconds, way) = (ahead_ms.abs() as f64 / 1e3, if ahead_ms > 0 { "ahead of" } else { "behind" });
        let rest = match of {
            Some(node) => format!("that of node {node}, so keys may expire early or late"),
            None => "the cluster's time, so this node ignores it, and leads only if no other can".into(),
        };
        let text =
            format!("this node's clock is {seconds:.1} s {way} {rest}: synchronise the clocks of all nodes");
        Some(Problem::new(ProblemKind::ClockDiffers, of, text))
    }

    /// The clock difference that this node must report. A node that knows its clock to be wrong says so itself. If the
    /// time is only a guess, either clock may be wrong, and both nodes report.
    fn difference(&self, now: Time, own: Offset, voters: NodeSet) -> Option<Difference> {
        let ignores_own = self.keeper.ignores_clock();
        let is_disputed =
            |reading: &Reading| self.keeper.is_guess() || !(ignores_own || reading.ignores_clock());
        let disputed = self.readings.fresh(now, voters).filter(|(_, reading)| is_disputed(reading));
        disputed
            .map(|(node, reading)| Difference {
                ahead_ms: own - reading.clock(now).nearest(own),
                of: Some(node),
            })
            .find(|difference| difference.ahead_ms.abs() > self.tolerance_ms())
            .or(ignores_own.then_some(Difference { ahead_ms: own - self.keeper.offset(), of: None }))
    }

    /// The tolerated clock difference. It halves while a difference is reported, so that the report does not flap.
    fn tolerance_ms(&self) -> Offset {
        if self.reported.is_some() { TOLERANCE_MS / 2 } else { TOLERANCE_MS }
    }

    fn report_difference(&mut self, now: Time, difference: Option<Difference>) {
        self.differs_since = difference.and(self.differs_since.or(Some(now)));
        let has_lasted = self.differs_since.is_some_and(|since| now >= since + REPORT_AFTER);
        let before = std::mem::replace(&mut self.reported, difference.filter(|_| has_lasted));
        if before.is_some() != self.reported.is_some() {
            match self.problem() {
                Some(problem) => tracing::warn!("{}", problem.text),
                None => tracing::info!(
                    "this node's clock no longer differs from the clocks of the nodes that it reaches"
                ),
            }
        }
    }

    /// Decides on this node's time, and tells the replica which nodes should not lead.
    fn judge(&mut self, now: Time, node: NodeId, own: Offset, expects_answers: bool, replica: &mut Replica) {
        let voters = replica.voting_nodes();
        let others = || self.readings.of(voters).map(|(_, reading)| reading);
        let clocks =
            others().map(|reading| reading.vote(now)).chain(voters.contains(node).then_some(own.into()));
        let median = readings::median(clocks, voters.len());
        self.keeper.follow(own);
        self.keeper.establish(now, median, others(), expects_answers, replica.leads_quorum(now));
        self.keeper.correct(own, median, self.tolerance_ms(), voters.iter().eq([node]));
        self.is_waiting = expects_answers && !self.keeper.is_established();
        self.report_difference(now, self.difference(now, own, voters));

        let is_wrong = |reading: &Reading| {
            reading.ignores_clock() || reading.clock(now).is_far_from(self.keeper.offset())
        };
        let wrong =
            self.readings.fresh(now, voters).filter(|(_, reading)| is_wrong(reading)).map(|(node, _)| node);
        replica.survey().wrong_clocks =
            wrong.chain((self.is_waiting || self.keeper.ignores_clock()).then_some(node)).collect();
    }
}

impl Members {
    /// Judges this node's clock. Returns a question, and the replicas that are to get it now.
    pub(crate) fn compare_clocks(
        &mut self,
        now: Time,
        replica: &mut Replica,
        effects: &impl Effects,
    ) -> (ClockQuestion, NodeSet) {
        let due = self.clocks.readings.ask(now, &self.links);
        if !replica.leads_quorum(now) {
            // The wait holds up no write yet. If it ran out, a late member could complete the quorum before it answers.
            self.clocks.readings.restart_wait(now);
        }
        let expects_answers =
            self.clocks.readings.expects(now, self.others(replica.voting_nodes()), &self.links);
        let node = self.identity().node;
        self.clocks.judge(now, node, offset(now, effects.wall_clock()), expects_answers, replica);
        due
    }

    /// Tells a replica what this node's clock shows.
    pub(crate) fn answer_clock(
        &self,
        now: Time,
        to: NodeId,
        question: ClockQuestion,
        effects: &mut impl Effects,
    ) {
        let keeper = &self.clocks.keeper;
        let wall_clock = effects.wall_clock();
        let answer = ClockAnswer {
            wall_clock,
            time: keeper.time(now, wall_clock),
            is_established: keeper.is_established(),
            unused: false,
        };
        self.tell(to, &Postscript::ClockAnswer(question, answer), effects);
    }

    /// Notes what a replica's clock has shown.
    pub(crate) fn read_clock(
        &mut self,
        now: Time,
        from: NodeId,
        question: ClockQuestion,
        answer: ClockAnswer,
    ) {
        self.clocks.readings.take(now, from, question, answer);
    }

    /// Sends a postscript that belongs to no message.
    pub(crate) fn tell(&self, to: NodeId, postscript: &Postscript, effects: &mut impl Effects) {
        if let Some(cluster) = self.identity().cluster_id() {
            effects.send(to, &PeerMessage::Stored(cluster), Some(postscript));
        }
    }
}
