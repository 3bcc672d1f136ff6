//! Tests of nodes that are far from the others (R47).

use super::failover::cluster;
use super::*;

const STEP: Duration = Duration::from_millis(10);

/// A cluster with an election timeout of 500 ms, in which one follower is far from the others.
struct Distant {
    world: World,
    leader: u8,
    near: u8,
    far: u8,
    delay: Duration,
    /// The messages on the long links: when each arrives, and its receiver, sender and bytes.
    under_way: VecDeque<(Time, u8, NodeId, Vec<u8>)>,
}

impl Distant {
    fn new(round_trip_ms: u64) -> Self {
        let (world, leader, [near, far]) = cluster();
        let delay = Duration::from_millis(round_trip_ms / 2);
        let mut distant = Self { world, leader, near, far, delay, under_way: VecDeque::new() };
        distant.pass(Duration::from_secs(3));
        distant
    }

    fn pass(&mut self, time: Duration) {
        let end = self.world.now + time;
        while self.world.now < end {
            self.world.advance(STEP);
            // This is enough for a message and its answer on a short link.
            (0..3).for_each(|_| self.deliver());
        }
    }

    fn deliver(&mut self) {
        let Self { world, far, delay, under_way, .. } = self;
        let mut arrived = Vec::new();
        for to in world.ids() {
            for (from, bytes) in std::mem::take(&mut world.machine(to).inbox) {
                match [to, from.get()].contains(far) {
                    true => under_way.push_back((world.now + *delay, to, from, bytes)),
                    false => arrived.push((world.now, to, from, bytes)),
                }
            }
        }
        arrived.extend(std::iter::from_fn(|| under_way.pop_front_if(|(at, ..)| *at <= world.now)));
        for (_, to, from, bytes) in arrived {
            let from = world.identity(from.get());
            world.event(to, Event::message(from, &bytes).unwrap());
        }
        world.ids().for_each(|id| world.work_log(id));
    }

    fn replica(&mut self, id: u8) -> &Replica {
        self.world.machine(id).node.replica().unwrap()
    }

    fn warnings(&mut self, id: u8) -> String {
        let answer = self.world.ask_without_rest(id, Operation::Warnings);
        let Outcome::Warnings(text) = answer.outcome() else { panic!("{:?}", answer.outcome()) };
        text.to_owned()
    }
}

#[test]
fn a_far_node_lengthens_the_waits_only_of_nodes_that_need_it() {
    let mut distant = Distant::new(800);
    let Distant { leader, near, .. } = distant;
    let timeout = distant.world.settings.election_timeout;
    assert_eq!([leader, near].map(|id| distant.replica(id).answer_timeout()), [timeout; 2]);
    distant.world.isolate(leader);
    assert_eq!(distant.replica(near).answer_timeout(), timeout + 2 * distant.delay);
}

#[test]
fn a_leader_with_a_near_follower_steps_down_one_timeout_after_it_is_cut_off() {
    let mut distant = Distant::new(0);
    distant.world.mute(distant.leader);
    distant.pass(distant.world.settings.election_timeout + 2 * STEP);
    assert!(!distant.replica(distant.leader).is_leader());
}

#[test]
fn far_survivors_elect_a_leader_that_stays() {
    let mut distant = Distant::new(800);
    distant.world.isolate(distant.leader);
    distant.pass(Duration::from_secs(10));
    let leadership = |distant: &mut Distant| {
        let replica = distant.replica(distant.near);
        assert_eq!(replica.commit(), replica.last());
        (replica.leader().map(NodeId::get), replica.term())
    };
    let elected = leadership(&mut distant);
    assert!([Some(distant.near), Some(distant.far)].contains(&elected.0));
    distant.pass(Duration::from_secs(20));
    assert_eq!(leadership(&mut distant), elected);
}

#[test]
fn a_far_leader_outlasts_the_repetition_of_a_lost_packet() {
    let mut distant = Distant::new(800);
    distant.world.isolate(distant.leader);
    distant.pass(Duration::from_secs(10));
    let term = distant.replica(distant.near).term();
    let stall = Duration::from_millis(1000);
    let resumes_at = distant.world.now + stall;
    distant.under_way.iter_mut().for_each(|(at, ..)| *at = resumes_at);
    distant.pass(5 * stall);
    assert_eq!(distant.replica(distant.near).term(), term);
}

#[test]
fn a_transfer_to_a_far_node_takes_one_election() {
    let mut distant = Distant::new(800);
    let Distant { leader, far, .. } = distant;
    let term = distant.replica(leader).term();
    distant.world.request(leader, 1, 1, Operation::HandOver { to: Some(node_id(far)) });
    distant.pass(Duration::from_secs(4));
    let replica = distant.replica(leader);
    assert_eq!((replica.leader(), replica.term()), (Some(node_id(far)), term + 1));
}

#[test]
fn only_a_link_that_is_slower_than_the_election_timeout_gets_a_warning() {
    let mut distant = Distant::new(400);
    assert!(distant.world.ids().all(|id| distant.warnings(id).is_empty()));
    let mut distant = Distant::new(800);
    let warning = distant.warnings(distant.near);
    let link =
        format!("500 ms is too short for the link to node {}, where a round trip takes 800 ms", distant.far);
    assert!(warning.contains(&link) && warning.ends_with("--election-timeout-ms 1600"), "{warning}");
}
