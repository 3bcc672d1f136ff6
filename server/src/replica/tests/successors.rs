//! Leaders that step down or transfer leadership, and the results for the others.

use quorate_protocol::entry::MembershipChange;
use quorate_protocol::peer::{Append, PeerMessage, RequestVote, TimeoutNow, Vote};
use quorate_protocol::response::Obstacle;
use quorate_protocol::vitals::{Rank, Vitals};

use super::super::{AdmitError, HandOverError, HardState, Message, ProposeError};
use super::cluster::Cluster;
use super::*;
use crate::support::mutant::{Mutant, shows};

/// Advances the time by heartbeats. All connected nodes answer.
fn pass(cluster: &mut Cluster, heartbeats: usize) {
    for _ in 0..heartbeats {
        cluster.advance(HEARTBEAT);
        cluster.settle();
    }
}

/// Like [`pass`], and the nodes tell each other their vitals.
fn pass_with_vitals(cluster: &mut Cluster, heartbeats: usize) {
    for _ in 0..heartbeats {
        cluster.exchange_vitals();
        pass(cluster, 1);
    }
}

/// A cluster that has elected node 1 and then lost these nodes.
fn without(m: u8, n: u8, gone: &[u8]) -> Cluster {
    let mut cluster = Cluster::elected(m, n, |_| {});
    gone.iter().for_each(|id| cluster.isolate(*id));
    pass(&mut cluster, 1);
    cluster
}

#[test]
fn a_leader_that_too_few_could_replace_does_not_hand_over() {
    for (m, n, gone) in [(3, 1, &[3][..]), (5, 2, &[4, 5])] {
        shows(Mutant::HandOverWithoutVoters, || {
            let mut cluster = without(m, n, gone);
            let handed_over = cluster.iterate(1, |replica, now| replica.hand_over(now, None));
            pass(&mut cluster, 20);
            cluster.propose(b"value").expect("a node leads");
            let (have, need) = (m - gone.len() as u8, m - n + 1);
            assert_eq!(handed_over, Err(HandOverError::TooFewVoters { have, need }));
        });
    }
}

#[test]
fn a_hand_over_whose_voters_go_is_given_up() {
    let mut cluster = Cluster::elected(3, 1, |_| {});
    cluster.propose(b"value").unwrap();
    cluster.iterate(1, |replica, now| replica.hand_over(now, Some(node(2)))).unwrap();
    cluster.isolate(3);
    pass(&mut cluster, 40);
    assert!(cluster.replica(1).is_leader());
    cluster.propose(b"afterwards").unwrap();
}

#[test]
fn a_hand_over_ends_although_it_is_asked_for_again_and_again() {
    let mut cluster = Cluster::elected(3, 1, |_| {});
    cluster.disconnect(2, 3);
    cluster.disconnect(3, 2);
    let is_taken = |cluster: &mut Cluster| {
        cluster.iterate(1, |replica, now| replica.hand_over(now, None)).unwrap();
        pass(cluster, 1);
        cluster.propose_to(1, b"value").is_ok()
    };
    assert!((0..100).any(|_| is_taken(&mut cluster)), "no other node can be elected");
}

#[test]
fn a_leader_whose_disk_is_full_or_hangs_stays_where_too_few_could_replace_it() {
    for obstacle in [Obstacle::DiskFull, Obstacle::DiskStalled] {
        shows(Mutant::HandOverWithoutVoters, || {
            let mut cluster = without(5, 2, &[4, 5]);
            cluster.set_obstacle(1, Some(obstacle));
            pass_with_vitals(&mut cluster, 20);
            cluster.set_obstacle(1, None);
            pass_with_vitals(&mut cluster, 20);
            cluster.propose(b"value").expect("a node leads when the disk is well again");
        });
    }
}

#[test]
fn a_leader_whose_disk_hangs_steps_down_as_soon_as_it_sees_a_later_term() {
    let mut cluster = without(3, 2, &[]);
    let hard_state = cluster.replica(1).hard_state();
    cluster.set_obstacle(1, Some(Obstacle::DiskStalled));
    cluster.iterate(1, |replica, now| replica.hand_over(now, Some(node(2)))).unwrap();
    cluster.settle();
    assert!(cluster.replica(2).is_leader() && !cluster.replica(1).is_leader());
    assert_eq!(cluster.replica(1).hard_state(), hard_state, "the disk can store nothing");
    cluster.set_obstacle(1, None);
    pass(&mut cluster, 2);
    assert_eq!(cluster.replica(1).leader(), Some(node(2)));
}

#[test]
fn a_leader_whose_disk_hangs_together_with_others_stays_where_too_few_could_replace_it() {
    let mut cluster = Cluster::elected(5, 2, |_| {});
    pass_with_vitals(&mut cluster, 2);
    [1, 4, 5].into_iter().for_each(|id| cluster.set_obstacle(id, Some(Obstacle::DiskStalled)));
    pass_with_vitals(&mut cluster, 20);
    [4, 5].into_iter().for_each(|id| cluster.isolate(id)); // Only the disk of node 1 answers again.
    cluster.set_obstacle(1, None);
    pass_with_vitals(&mut cluster, 40);
    cluster.propose(b"value").expect("node 1 goes on with nodes 2 and 3");
}

/// A leader of release 0.1.7 asks this of a follower whose vitals it lacks.
#[test]
fn a_follower_that_is_asked_to_count_pre_votes_tells_its_leader_and_does_not_campaign() {
    shows(Mutant::StandsUnasked, || {
        let mut cluster = Cluster::elected(3, 3, |_| {});
        let message = &PeerMessage::TimeoutNow(TimeoutNow { term: 1, needs: 3 });
        cluster.iterate(2, |replica, now| replica.step(now, Input::Message { from: member(1), message }));
        for (from, to) in [(2, 1), (2, 3), (1, 2)] {
            cluster.deliver(from, to);
        }
        assert!(cluster.link(2, 1).queue.is_empty(), "two pre-votes elect, but three were asked for");
        cluster.deliver(3, 2);
        assert_eq!(cluster.link(2, 1).queue.len(), 1, "the offer to lead");
        pass(&mut cluster, 20);
        assert_eq!((cluster.leader(), cluster.replica(1).term()), (Some(1), 1));
        assert!(cluster.replica(1).elections().stepped_down == 0);
    });
}

#[test]
fn a_leader_that_was_silent_goes_on_where_n_are_left_and_fewer_than_e() {
    shows(Mutant::SilenceIsForGood, || {
        let mut cluster = without(5, 2, &[4, 5]);
        cluster.propose(b"before").unwrap();
        cluster.settle();
        let ticket = cluster.iterate(1, |replica, now| replica.request_read(now)).unwrap();
        cluster.isolate(1);
        for _ in 0..30 {
            cluster.advance(HEARTBEAT);
        }
        assert!(!cluster.replica(1).is_leader());
        assert_eq!(cluster.replica(1).read_state(&ticket), ReadState::Lost);
        for other in [2, 3] {
            cluster.connect(1, other);
            cluster.connect(other, 1);
        }
        pass(&mut cluster, 40);
        assert_eq!((cluster.leader(), cluster.replica(1).term()), (Some(1), 1), "in the same term");
        let index = cluster.propose(b"afterwards").unwrap();
        cluster.settle();
        assert_eq!(cluster.replica(1).commit(), index);
    });
}

#[test]
fn a_leader_that_was_silent_does_not_go_on_once_another_was_elected() {
    let mut cluster = Cluster::elected(5, 2, |_| {});
    cluster.isolate(1);
    cluster.tick(1);
    cluster.elect(2);
    cluster.tick(1);
    assert!(!cluster.replica(1).is_leader(), "it has heard no other node");
    cluster.connect_all();
    pass(&mut cluster, 40);
    assert_eq!(cluster.leader(), Some(2));
    assert!(!cluster.replica(1).is_leader());
}

#[test]
fn a_node_that_goes_on_alone_stores_its_term_and_that_it_leads_in_one_write() {
    let hard_state = HardState { term: 4, voted_for: Some(node(1)) };
    let settings = Settings { leadership: Leadership::Elected, ..settings(1, 3, 1) };
    let mut replica = Replica::new(settings, Recovered { hard_state, led: 4, ..fresh(3) });
    let stored: Vec<Output> = finish(&mut replica, Time::ZERO)
        .into_iter()
        .filter(|output| matches!(output, Output::HardState(_) | Output::Lead(_)))
        .collect();
    assert_eq!(stored, [Output::Lead(HardState { term: 5, ..hard_state })]);
}

#[test]
fn a_replica_whose_log_has_its_replacement_votes_but_does_not_campaign() {
    let newcomer = Member { incarnation: Incarnation(103), ..member(3) };
    for replacement in [None, Some(newcomer)] {
        let mut bytes = Vec::new();
        entry::encode(1, 1, &replacement.map_or(Payload::Noop, Payload::Admit), &mut bytes);
        let mut found = Recovered { hard_state: HardState { term: 1, voted_for: None }, ..fresh(3) };
        found.terms.push(1, 1);
        found.members.set(1, replacement.map(MembershipChange::Admit));
        found.tail.push(1, 1, bytes.into());
        let settings = Settings { leadership: Leadership::Elected, ..settings(3, 3, 2) };
        let mut replica = Replica::new(settings, found);
        iterate(&mut replica, Time::ZERO, Input::Tick);
        let asked = iterate(&mut replica, 2 * ELECTION_TIMEOUT, Input::Tick);
        assert!(replica.is_voting(), "the admission may be truncated");
        assert_eq!(asked.is_empty(), replacement.is_some(), "{asked:?}");
    }
}

#[test]
fn a_replica_that_the_leader_asked_to_campaign_does_not_once_its_log_has_its_replacement() {
    let newcomer = Member { incarnation: Incarnation(103), ..member(3) };
    for (payload, campaigns) in [(Payload::Noop, true), (Payload::Admit(newcomer), false)] {
        let mut bytes = Vec::new();
        entry::encode(1, 1, &payload, &mut bytes);
        let append =
            |entries| Append { term: 1, previous_index: 0, previous_term: 0, commit: 0, round: 1, entries };
        let messages = [
            PeerMessage::Append(append(&[])),
            PeerMessage::TimeoutNow(TimeoutNow { term: 1, needs: 0 }),
            PeerMessage::Append(append(&bytes)),
            PeerMessage::Vote(Vote { term: 1, pre_vote: true, granted: true }),
        ];
        let settings = Settings { leadership: Leadership::Elected, ..settings(3, 3, 2) };
        let mut replica = Replica::new(settings, fresh(3));
        for message in &messages {
            iterate(&mut replica, Time::ZERO, Input::Message { from: member(1), message });
        }
        assert_eq!(replica.is_candidate(), campaigns);
    }
}

#[test]
fn a_vote_is_sent_to_no_other_incarnation_than_the_one_that_asked() {
    let settings = Settings { leadership: Leadership::Elected, ..settings(2, 3, 2) };
    let mut replica = Replica::new(settings, fresh(3));
    iterate(&mut replica, Time::ZERO, Input::Connected(member(3)));
    let newcomer = Member { incarnation: Incarnation(103), ..member(3) };
    let request = RequestVote { term: 1, pre_vote: false, hand_over: false, last_index: 9, last_term: 1 };
    let message = PeerMessage::RequestVote(request);
    let said = iterate(&mut replica, Time::ZERO, Input::Message { from: newcomer, message: &message });
    assert!(said.is_empty(), "the link leads to the earlier incarnation: {said:?}");

    iterate(&mut replica, Time::ZERO, Input::Connected(newcomer));
    let said = iterate(&mut replica, Time::ZERO, Input::Message { from: newcomer, message: &message });
    let vote = PeerMessage::Vote(Vote { term: 1, pre_vote: false, granted: true });
    assert!(
        said.contains(&Output::Send {
            to: node(3),
            message: Message::Ballot { message: vote, committed: (0, 0) }
        }),
        "{said:?}"
    );
}

#[test]
fn nobody_is_admitted_while_leadership_is_handed_over() {
    shows(Mutant::AdmitsWhileHandingOver, || {
        let mut cluster = Cluster::elected(3, 2, |_| {});
        cluster.wipe(3);
        cluster.connect_all();
        pass(&mut cluster, 2);
        cluster.iterate(1, |replica, now| replica.hand_over(now, Some(node(2)))).unwrap();
        assert_eq!(cluster.propose_to(1, b"value"), Err(ProposeError::HandingOver));
        let admitted = cluster.iterate(1, |replica, now| replica.admit(now, node(3)));
        assert_eq!(admitted, Err(AdmitError::Busy));
    });
}

#[test]
fn who_could_not_store_a_vote_promises_none() {
    // Nodes 1 to 3 are left. They are enough for writes, but too few to elect another leader. The disk of
    // node 4 is stalled.
    let mut cluster = without(5, 2, &[5]);
    cluster.set_obstacle(4, Some(Obstacle::DiskStalled));
    cluster.isolate(1);
    for _ in 0..30 {
        cluster.advance(HEARTBEAT);
    }
    assert!(!cluster.replica(1).is_leader());
    for other in [2, 3, 4] {
        cluster.connect(1, other);
        cluster.connect(other, 1);
    }
    cluster.campaign(2);
    pass(&mut cluster, 200);
    assert_eq!((cluster.leader(), cluster.replica(1).term()), (Some(1), 1), "no other node can be elected");
}

#[test]
fn a_leader_counts_on_no_vote_of_a_disk_that_hangs() {
    let mut cluster = Cluster::elected(3, 1, |_| {});
    cluster.set_obstacle(3, Some(Obstacle::DiskStalled));
    pass(&mut cluster, 2);
    let handed_over = cluster.iterate(1, |replica, now| replica.hand_over(now, Some(node(2))));
    pass(&mut cluster, 40);
    cluster.propose(b"value").expect("a node leads");
    assert_eq!(handed_over, Err(HandOverError::TooFewVoters { have: 2, need: 3 }));
}

#[test]
fn a_leader_counts_on_no_vote_of_a_damaged_log() {
    let mut cluster = without(4, 2, &[4]);
    for _ in 0..5 {
        cluster.propose(b"value").unwrap();
        cluster.settle();
    }
    cluster.damage(3, 1);
    for other in [1, 2] {
        cluster.connect(3, other);
        cluster.connect(other, 3);
    }
    // Node 3 receives the missing entries, but does not store them yet.
    for _ in 0..10 {
        cluster.advance(HEARTBEAT);
        cluster.pairs().into_iter().for_each(|(from, to)| cluster.deliver(from, to));
    }
    assert!(cluster.replica(3).held().is_some());
    let handed_over = cluster.iterate(1, |replica, now| replica.hand_over(now, None));
    for _ in 0..10 {
        cluster.pairs().into_iter().for_each(|(from, to)| cluster.deliver(from, to));
    }
    pass(&mut cluster, 40);
    cluster.propose(b"afterwards").expect("a node leads");
    assert_eq!(handed_over, Err(HandOverError::TooFewVoters { have: 2, need: 3 }));
    assert_eq!(cluster.replica(3).held(), None);
    cluster.iterate(1, |replica, now| replica.hand_over(now, None)).expect("its log is whole again");
}

#[test]
fn a_leader_that_hears_too_few_gives_way_only_to_one_that_would_be_elected() {
    // Three of six nodes are left. They are enough for a write, but one too few for an election.
    for seed in 0..20 {
        let mut cluster = Cluster::elected(6, 3, |settings| settings.election_seed = seed);
        [4, 5, 6].into_iter().for_each(|id| cluster.isolate(id));
        pass(&mut cluster, 1);
        for _ in 0..30 {
            cluster.propose(b"value").unwrap();
        }
        cluster.deliver(1, 2);
        cluster.deliver(1, 3);
        // Node 3 no longer hears its leader. But the leader still hears node 3, as long as the disk of node 3
        // finishes operations.
        cluster.disconnect(1, 3);
        for _ in 0..60 {
            cluster.exchange_vitals();
            cluster.advance(HEARTBEAT);
            [1, 2].into_iter().for_each(|id| cluster.sync(id));
            let disk = &mut cluster.member(3).disk;
            disk.sync(disk.submitted.len().min(1));
            cluster.tell_synced(3);
            for _ in 0..4 {
                cluster.pairs().into_iter().for_each(|(from, to)| cluster.deliver(from, to));
            }
        }
        cluster.connect(1, 3);
        pass_with_vitals(&mut cluster, 40);
        assert_eq!((cluster.leader(), cluster.replica(1).term()), (Some(1), 1), "seed {seed}");
    }
}

#[test]
fn a_leader_that_cannot_write_hands_over_although_it_does_not_hear_all_who_can() {
    for obstacle in [Obstacle::DiskStalled, Obstacle::DiskFull] {
        let mut cluster = Cluster::elected(3, 2, |_| {});
        cluster.disconnect(1, 3);
        cluster.disconnect(3, 1);
        pass_with_vitals(&mut cluster, 2);
        cluster.set_obstacle(1, Some(obstacle));
        pass_with_vitals(&mut cluster, 100);
        assert_eq!(cluster.leader(), Some(2), "{obstacle:?}: nodes 2 and 3 are well");
        cluster.propose_to(2, b"value").unwrap();
    }
}

#[test]
fn a_leader_with_a_full_disk_stays_where_nobody_else_could_write() {
    let mut cluster = without(3, 2, &[3]);
    cluster.set_obstacle(1, Some(Obstacle::DiskFull));
    pass_with_vitals(&mut cluster, 200);
    assert_eq!((cluster.leader(), cluster.replica(1).term()), (Some(1), 1));
}

#[test]
fn a_leader_that_was_silent_goes_on_with_a_replica_whose_log_is_being_repaired() {
    let mut cluster = without(5, 2, &[3, 4, 5]);
    for _ in 0..5 {
        cluster.propose(b"value").unwrap();
        cluster.settle();
    }
    cluster.damage(2, 1);
    for _ in 0..30 {
        cluster.advance(HEARTBEAT);
    }
    assert!(!cluster.replica(1).is_leader() && cluster.replica(2).held().is_some());
    cluster.connect(1, 2);
    cluster.connect(2, 1);
    pass(&mut cluster, 200);
    assert_eq!(
        (cluster.leader(), cluster.replica(1).term()),
        (Some(1), 1),
        "no other node can have been elected"
    );
    assert_eq!(cluster.replica(2).held(), None, "only a leader can repair it");
    cluster.propose(b"afterwards").unwrap();
}

#[test]
fn a_leader_that_cannot_write_hands_over_although_it_hears_too_few_voters_itself() {
    for obstacle in [Obstacle::DiskStalled, Obstacle::DiskFull] {
        // Nodes 2 to 5 are healthy, and enough to elect a leader. Node 1 hears two of them, which is enough
        // for a write.
        let mut cluster = Cluster::elected(5, 2, |_| {});
        for other in [4, 5] {
            cluster.disconnect(1, other);
            cluster.disconnect(other, 1);
        }
        pass_with_vitals(&mut cluster, 2);
        cluster.set_obstacle(1, Some(obstacle));
        pass_with_vitals(&mut cluster, 100);
        let leader = cluster.leader().filter(|leader| *leader != 1);
        cluster.propose_to(leader.expect("another leads"), b"value").unwrap();
    }
}

#[test]
fn a_leader_gives_way_to_one_that_hears_more_replicas_that_take_entries() {
    // Nodes 3 to 5 are healthy and hear each other. Node 1 hears nodes 2 and 3.
    for obstacle in [Obstacle::DiskFull, Obstacle::MemoryFull, Obstacle::DiskStalled] {
        let mut cluster = Cluster::elected(5, 3, |_| {});
        for other in [4, 5] {
            cluster.disconnect(1, other);
            cluster.disconnect(other, 1);
        }
        cluster.set_obstacle(2, Some(obstacle));
        pass_with_vitals(&mut cluster, 200);
        let leader = cluster.leader().unwrap();
        cluster.propose_to(leader, b"value").expect("three replicas take entries");
    }
}

#[test]
fn a_leader_that_hears_too_few_gives_way_only_to_one_that_hears_enough() {
    let mut cluster = Cluster::elected(4, 3, |_| {});
    for other in [3, 4] {
        cluster.disconnect(1, other);
        cluster.disconnect(other, 1);
    }
    pass_with_vitals(&mut cluster, 200);
    assert_eq!((cluster.leader(), cluster.replica(2).term()), (Some(2), 2));
    [3, 4].into_iter().for_each(|id| cluster.isolate(id));
    pass_with_vitals(&mut cluster, 200);
    assert_eq!((cluster.leader(), cluster.replica(2).term()), (Some(2), 2));
}

#[test]
fn a_leader_asks_nobody_to_lead_where_a_write_needs_a_disk_that_hangs() {
    let mut cluster = Cluster::elected(3, 3, |_| {});
    cluster.set_obstacle(2, Some(Obstacle::DiskStalled));
    pass(&mut cluster, 200);
    assert_eq!(cluster.replica(3).elections().pre_votes, 0, "no other node can have its vote either");
}

#[test]
fn a_leader_with_a_full_disk_keeps_its_office_where_the_others_do_not_hear_each_other() {
    let mut cluster = Cluster::elected(3, 1, |_| {});
    cluster.disconnect(2, 3);
    cluster.disconnect(3, 2);
    cluster.set_obstacle(1, Some(Obstacle::DiskFull));
    cluster.advance(HEARTBEAT);
    let may_be_replaced = |cluster: &Cluster| cluster.replica(1).can_be_done_without(cluster.now);
    assert!(cluster.replica(1).is_handing_over() && may_be_replaced(&cluster));
    pass(&mut cluster, 40);
    assert!(!may_be_replaced(&cluster), "it was in vain");
    let term = cluster.replica(1).term();
    pass(&mut cluster, 400);
    assert_eq!(
        (cluster.leader(), cluster.replica(1).term()),
        (Some(1), term),
        "no other node can be elected"
    );
    cluster.connect_all();
    pass(&mut cluster, 800);
    assert_ne!(cluster.leader(), Some(1), "now the others can go on without it");
}

/// Advances the time by heartbeats for these nodes only. The others neither answer nor notice anything, and
/// the links to them stay up, as after a power cut.
fn pass_among(cluster: &mut Cluster, ids: &[u8], heartbeats: usize) {
    let is_there = |(from, to): &(u8, u8)| ids.contains(from) && ids.contains(to);
    for _ in 0..heartbeats {
        for _ in 0..4 {
            let links = cluster.pairs();
            links.into_iter().filter(is_there).for_each(|(from, to)| cluster.deliver(from, to));
            ids.iter().for_each(|id| cluster.sync(*id));
        }
        cluster.now += HEARTBEAT;
        ids.iter().for_each(|id| cluster.tick(*id));
    }
}

#[test]
fn a_hand_over_just_after_a_voter_was_lost_does_not_cost_the_cluster_its_leader() {
    for (m, n, gone, left) in [(3, 1, &[][..], &[1, 2][..]), (5, 2, &[5], &[1, 2, 3])] {
        shows(Mutant::HandOverWithoutVoters, || {
            let mut cluster = without(m, n, gone);
            // The leader still counts on the vote of a node that was just lost. The other nodes are enough
            // for writes, and one too few for an election.
            cluster.iterate(1, |replica, now| replica.hand_over(now, Some(node(2)))).unwrap();
            pass_among(&mut cluster, left, 60);
            assert_eq!(cluster.leader(), Some(1), "no other node can be elected");
            cluster.propose_to(1, b"afterwards").unwrap();
        });
    }
}

#[test]
fn a_request_to_campaign_that_arrives_late_does_not_cost_the_cluster_its_leader() {
    shows(Mutant::HandOverWithoutVoters, || {
        let mut cluster = without(3, 1, &[]);
        cluster.iterate(1, |replica, now| replica.hand_over(now, Some(node(2)))).unwrap();
        // Node 2 is paused before it reads the leader's request to campaign. The leader gives up the
        // transfer, and goes on leading.
        pass_among(&mut cluster, &[1, 3], 60);
        cluster.propose_to(1, b"meanwhile").unwrap();
        cluster.isolate(3);
        cluster.deliver(1, 2);
        pass_among(&mut cluster, &[1, 2], 60);
        assert_eq!(cluster.leader(), Some(1), "no other node can be elected");
        cluster.propose_to(1, b"afterwards").unwrap();
    });
}

#[test]
fn no_node_campaigns_while_it_grants_a_lease_that_is_longer_than_its_election_timeout() {
    let mut cluster = Cluster::with(3, 2, |settings| {
        settings.leadership = Leadership::Elected;
        settings.lease = Some(3 * ELECTION_TIMEOUT);
    });
    cluster.advance(HEARTBEAT); // For one lease after this, no node gives a vote.
    cluster.elect(1);
    cluster.disconnect(1, 3);
    cluster.disconnect(3, 1);
    pass(&mut cluster, 40); // The lease that node 3 granted has ended.
    cluster.isolate(1);
    // Node 1 is paused: it gets no ticks.
    for _ in 0..24 {
        cluster.now += HEARTBEAT;
        [2, 3].into_iter().for_each(|id| cluster.tick(id));
        cluster.settle();
    }
    let ticket = cluster.iterate(1, |replica, now| replica.request_read(now)).unwrap();
    let answers = cluster.replica(1).read_state(&ticket) == ReadState::Ready;
    assert!(!answers || !cluster.replica(2).is_leader(), "node 2 leads during the lease of node 1");
}

#[test]
fn a_leader_whose_disk_hangs_steps_down_if_no_follower_gets_all_its_entries() {
    let mut cluster = without(3, 2, &[]);
    cluster.propose(b"value").unwrap();
    cluster.set_obstacle(1, Some(Obstacle::DiskStalled));
    for _ in 0..110 {
        cluster.advance(HEARTBEAT);
        cluster.pairs().into_iter().for_each(|(from, to)| cluster.deliver(from, to));
    }
    assert!(!cluster.replica(1).is_leader());
}

#[test]
fn a_leader_with_a_full_disk_first_asks_the_follower_that_has_all_entries() {
    let mut cluster = without(3, 2, &[]);
    cluster.propose(b"value").unwrap();
    pass_among(&mut cluster, &[1, 3], 1);
    cluster.set_obstacle(1, Some(Obstacle::DiskFull));
    pass_among(&mut cluster, &[1, 3], 3);
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_congested_leader_without_vitals_is_ignored_only_for_a_node_with_tested_links() {
    let check = |is_tested: bool| {
        let mut cluster = without(3, 2, &[]);
        cluster.iterate(2, |replica, _| {
            let survey = replica.survey();
            (survey.congested, survey.silent) = (node(1).into(), node(1).into());
            survey.reports.entry(node(3)).or_default().clogged_leader = Some(node(1));
            survey.own.tested = is_tested.then_some(node(3)).into_iter().collect();
        });
        pass(&mut cluster, 1);
        let index = cluster.propose(b"value").unwrap();
        cluster.settle();
        assert_eq!(cluster.replica(2).last() < index, is_tested);
    };
    shows(Mutant::IdleLinksTrusted, || check(false));
    shows(Mutant::CongestedLeaderObeyed, || check(true));
}

#[test]
fn an_outdated_report_does_not_end_the_hysteresis_of_a_congested_leader() {
    for (excuse, load, is_ignored) in
        [(Some((Rank::Late, 1000)), 1000, false), (Some((Rank::Late, 1000)), 100, true), (None, 1000, true)]
    {
        let mut cluster = without(3, 2, &[]);
        cluster.iterate(2, |replica, _| {
            let survey = replica.survey();
            (survey.congested, survey.silent, survey.load) = (node(1).into(), node(1).into(), Some(load));
            survey.reports.entry(node(3)).or_default().clogged_leader = Some(node(1));
            let report = survey.reports.entry(node(1)).or_default();
            (report.excuse, report.not_storing) = (excuse, [2, 3].map(node).into_iter().collect());
        });
        pass(&mut cluster, 1);
        let index = cluster.propose(b"value").unwrap();
        cluster.settle();
        assert_eq!(cluster.replica(2).last() < index, is_ignored, "{excuse:?} at {load}");
    }
}

#[test]
fn in_an_overload_a_leader_gives_way_only_for_a_stall_that_lasts() {
    let mut cluster = without(3, 2, &[]);
    cluster.iterate(1, |replica, _| replica.survey().has_sustained_overload = true);
    cluster.set_obstacle(1, Some(Obstacle::DiskStalled));
    pass(&mut cluster, 10);
    assert_eq!(cluster.replica(2).leader(), Some(node(1)));
    pass(&mut cluster, 30);
    assert!(cluster.replica(2).is_leader());
}

#[test]
fn a_transfer_that_failed_long_ago_does_not_make_a_short_stall_cost_the_leadership() {
    let mut cluster = without(3, 2, &[]);
    cluster.propose(b"value").unwrap();
    cluster.set_obstacle(1, Some(Obstacle::DiskFull));
    for _ in 0..101 {
        cluster.advance(HEARTBEAT);
        cluster.pairs().into_iter().for_each(|(from, to)| cluster.deliver(from, to));
        cluster.set_obstacle(1, None);
    }
    pass(&mut cluster, 1);
    cluster.iterate(1, |replica, _| replica.survey().has_sustained_overload = true);
    cluster.set_obstacle(1, Some(Obstacle::DiskStalled));
    pass(&mut cluster, 3);
    assert!(cluster.replica(1).is_leader());
}

/// Makes whoever leads late, while the others' links pass their tests. Returns the last leader.
fn overload(cluster: &mut Cluster, load: u64, heartbeats: usize) -> Option<u8> {
    for _ in 0..heartbeats {
        let reports = [1, 2, 3].map(|id| (node(id), cluster.replica(id).vitals_of(cluster.now, node(id))));
        for id in 1..=3 {
            cluster.iterate(id, |replica, _| {
                let (others, is_overloaded) = (replica.nodes().without(node(id).into()), replica.is_leader());
                let survey = replica.survey();
                survey.reports = reports.into_iter().filter(|(from, _)| others.contains(*from)).collect();
                (survey.load, survey.own) = (Some(load), Vitals::default());
                survey.own.is_overloaded = is_overloaded;
                *if is_overloaded { &mut survey.own.slow } else { &mut survey.own.tested } = others;
            });
        }
        pass(cluster, 1);
    }
    cluster.leader()
}

#[test]
fn values_that_grow_and_shrink_in_an_overload_do_not_send_the_leadership_round() {
    let mut cluster = without(3, 2, &[]);
    let mut cycle = || {
        overload(&mut cluster, 1_000, 200);
        overload(&mut cluster, 40_000, 60);
        cluster.replica(1).term()
    };
    let terms = [(); 6].map(|()| cycle());
    assert_eq!(terms[2], terms[5], "{terms:?}");
}

#[test]
fn a_chosen_leader_stays_in_an_overload_although_writes_need_its_predecessor() {
    let mut cluster = without(3, 3, &[]);
    overload(&mut cluster, 1_000, 5);
    cluster.iterate(2, |replica, now| {
        replica.survey().own.tested.remove(node(1));
        replica.note_chosen_as_leader(now);
    });
    cluster.iterate(1, |replica, now| replica.hand_over(now, Some(node(2)))).unwrap();
    assert_eq!(overload(&mut cluster, 1_000, 200), Some(2));
}

/// A leader of 3 of 3 that transfers its leadership to node 2. Its log drains once the disks work.
fn transfer_behind_a_backlog(is_late: bool) -> Cluster {
    let mut cluster = without(3, 3, &[]);
    cluster.propose(b"backlog").unwrap();
    cluster.iterate(1, |replica, now| replica.begin_leadership_transfer(now, Some(node(2)), is_late));
    cluster
}

/// Lets messages pass for so many election timeouts, while no disk works. Returns whether node 1 still transfers.
fn still_transfers_after(cluster: &mut Cluster, timeouts: u32) -> bool {
    for _ in 0..(timeouts * ELECTION_TIMEOUT).as_millis() / HEARTBEAT.as_millis() {
        cluster.advance(HEARTBEAT);
        cluster.pairs().into_iter().for_each(|(from, to)| cluster.deliver(from, to));
    }
    cluster.replica(1).is_handing_over()
}

#[test]
fn only_a_late_leader_lets_its_log_drain_for_long_before_a_transfer() {
    assert!(!still_transfers_after(&mut transfer_behind_a_backlog(false), 11));
    assert!(!still_transfers_after(&mut transfer_behind_a_backlog(true), 101));
    let mut cluster = transfer_behind_a_backlog(true);
    assert!(still_transfers_after(&mut cluster, 30));
    pass(&mut cluster, 2);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn a_late_leader_does_not_wait_for_a_successor_that_is_gone() {
    let mut cluster = transfer_behind_a_backlog(true);
    assert!(still_transfers_after(&mut cluster, 30));
    cluster.isolate(2);
    assert!(!still_transfers_after(&mut cluster, 1));
}

#[test]
fn the_election_after_a_slow_drain_may_take_as_long_as_the_drain() {
    let mut cluster = transfer_behind_a_backlog(true);
    assert!(still_transfers_after(&mut cluster, 20));
    // The request to campaign is lost.
    cluster.iterate(1, |replica, now| replica.ask_to_campaign(now, node(2)));
    cluster.link(1, 2).queue.clear();
    assert!(still_transfers_after(&mut cluster, 20));
    assert!(!still_transfers_after(&mut cluster, 4));
}

#[test]
fn a_successor_waits_longer_for_its_pre_votes_in_an_overload() {
    for is_overloaded in [false, true] {
        let mut cluster = without(3, 2, &[3]);
        cluster.iterate(1, |replica, now| replica.hand_over(now, Some(node(2)))).unwrap();
        cluster.iterate(2, |replica, _| replica.survey().has_sustained_overload = is_overloaded);
        cluster.deliver(1, 2);
        cluster.deliver(2, 1);
        cluster.now += ELECTION_TIMEOUT * 3 / 2;
        cluster.deliver(1, 2);
        assert_eq!(cluster.replica(2).term() > 1, is_overloaded);
    }
}

#[test]
fn followers_tolerate_the_silence_of_a_congested_leader_that_no_other_node_would_surpass() {
    for is_congested in [false, true] {
        let mut cluster = without(3, 2, &[]);
        for (id, other) in [(2, 3), (3, 2)].into_iter().filter(|_| is_congested) {
            cluster.iterate(id, |replica, _| {
                let survey = replica.survey();
                (survey.congested, survey.silent) = (node(1).into(), node(1).into());
                survey.reports.entry(node(other)).or_default().clogged_leader = Some(node(1));
            });
        }
        pass_among(
            &mut cluster,
            &[2, 3],
            (3 * ELECTION_TIMEOUT.as_millis() / HEARTBEAT.as_millis()) as usize,
        );
        assert_eq!(cluster.replica(2).term() == 1, is_congested);
    }
}
