//! Earlier data directories of node 3 come back (R26, R27). The first is called A, the next ones B and C.

use quorate_protocol::Incarnation;
use quorate_protocol::entry::MembershipChange;
use quorate_protocol::peer::RequestVote;
use quorate_protocol::response::Obstacle;

use super::super::cluster::{Disk, LONG};
use super::*;
use crate::replica::{Message, Output, Standing};
use crate::support::mutant::{Mutant, shows};

fn link(cluster: &mut Cluster, one: u8, other: u8) {
    cluster.connect(one, other);
    cluster.connect(other, one);
}

/// Delivers messages between nodes 1 and 3, only until the leader knows where their logs match.
fn probe(cluster: &mut Cluster) {
    for _ in 0..20 {
        if cluster.replica(1).follower(node(3)).unwrap().flow == Flow::Streaming {
            return;
        }
        cluster.deliver(1, 3);
        cluster.deliver(3, 1);
    }
    panic!("the leader does not stream");
}

/// Lets the leader and one other node exchange and store all that they have.
fn talk(cluster: &mut Cluster, other: u8) {
    for _ in 0..10 {
        cluster.deliver(1, other);
        cluster.sync(other);
        cluster.deliver(other, 1);
        cluster.sync(1);
    }
}

fn admit(cluster: &mut Cluster) -> Result<Index, AdmitError> {
    cluster.iterate(1, |replica, now| replica.admit(now, node(3)))
}

/// Gives node 3 an empty directory, and begins its admission. Returns A, and the index of the admission.
fn replace(cluster: &mut Cluster) -> ((Incarnation, Disk), Index) {
    let a = cluster.wipe(3);
    cluster.connect_all();
    pass(cluster, 2);
    (a, admit(cluster).unwrap())
}

/// Lets a node campaign with only node 3 in reach. Returns the term that it leads then.
fn campaign_with_3(cluster: &mut Cluster, id: u8) -> Option<Term> {
    link(cluster, id, 3);
    cluster.now += LONG;
    cluster.campaign(id);
    cluster.settle();
    cluster.replica(id).is_leader().then(|| cluster.replica(id).term())
}

/// Only node 1 has the second admission of A. Node 2 asks B for its vote, and node 1 asks A.
fn assert_one_leader(cluster: &mut Cluster, b: (Incarnation, Disk)) {
    cluster.sync(1);
    cluster.crash(1);
    let a = cluster.swap(3, b);
    assert!(campaign_with_3(cluster, 2).is_some());
    cluster.swap(3, a);
    assert_eq!(campaign_with_3(cluster, 1), None, "two nodes lead");
}

#[test]
fn a_former_directory_that_takes_itself_for_a_member_makes_no_second_leader() {
    shows(Mutant::FormerDiskVotes, || {
        let mut cluster = cluster(3, 2);
        let (a, _) = replace(&mut cluster);
        pass(&mut cluster, 3);
        let b = cluster.swap(3, a);
        link(&mut cluster, 1, 3);
        probe(&mut cluster);
        let _ = admit(&mut cluster);
        assert_one_leader(&mut cluster, b);
    });
}

#[test]
fn a_former_directory_that_has_its_replacement_but_not_its_commit_makes_no_second_leader() {
    shows(Mutant::FormerDiskVotes, || {
        let mut cluster = cluster(3, 2);
        let (a, first) = replace(&mut cluster);
        talk(&mut cluster, 3); // Node 2 is slow, so the admission is not committed.
        let b = cluster.swap(3, a);
        link(&mut cluster, 1, 3);
        talk(&mut cluster, 3);
        assert!(cluster.replica(3).durable() >= first && cluster.replica(1).commit() < first);
        talk(&mut cluster, 2); // Now it is, and A does not hear that.
        admit(&mut cluster).unwrap();
        cut(&mut cluster, 1, 2);
        let a = cluster.swap(3, b);
        link(&mut cluster, 1, 3);
        probe(&mut cluster); // B hears the commit index, and gets no entry.
        assert!(cluster.replica(3).is_voting() && cluster.replica(3).last() == first);
        let b = cluster.swap(3, a);
        assert_one_leader(&mut cluster, b);
    });
}

#[test]
fn a_directory_that_never_was_a_member_commits_nothing_in_the_place_of_one() {
    shows(Mutant::PassingDiskCounted, || {
        let mut cluster = cluster(3, 2);
        let (a, _) = replace(&mut cluster);
        cluster.propose(b"precious").unwrap();
        let b = cluster.wipe(3);
        link(&mut cluster, 1, 3);
        talk(&mut cluster, 3);
        admit(&mut cluster).unwrap();
        cluster.swap(3, b);
        link(&mut cluster, 1, 3);
        talk(&mut cluster, 3);
        cluster.isolate(1);
        cluster.swap(3, a);
        assert!(campaign_with_3(&mut cluster, 2).is_some());
        assert_agreement(&cluster);
    });
}

#[test]
fn a_former_directory_is_admitted_again_and_then_votes() {
    let mut cluster = cluster(3, 2);
    let (a, _) = replace(&mut cluster);
    pass(&mut cluster, 3);
    cluster.swap(3, a);
    cluster.connect_all();
    pass(&mut cluster, 3);
    assert!(!cluster.replica(3).is_voting());
    admit(&mut cluster).unwrap();
    pass(&mut cluster, 3);
    cluster.isolate(1);
    assert!(campaign_with_3(&mut cluster, 2).is_some());
    write(&mut cluster);
    assert_agreement(&cluster);
}

#[test]
fn a_member_that_returns_before_its_replacement_is_committed_is_admitted_again() {
    let mut cluster = cluster(3, 3);
    let (a, first) = replace(&mut cluster);
    cluster.swap(3, a);
    cluster.connect_all();
    pass(&mut cluster, 3);
    assert!(cluster.replica(1).commit() < first, "B is gone, and every entry needs it");
    let second = admit(&mut cluster).unwrap();
    talk(&mut cluster, 3);
    // B may know that it was admitted, so A must not campaign yet.
    assert_eq!((cluster.replica(3).last(), cluster.replica(3).standing()), (second, Standing::Outgoing));
    write(&mut cluster);
    assert_eq!(cluster.replica(3).standing(), Standing::Member);
    assert_agreement(&cluster);
}

#[test]
fn a_leader_stays_while_the_admission_of_a_returned_member_waits_for_a_slow_disk() {
    let mut cluster = cluster(3, 3);
    let (a, _) = replace(&mut cluster);
    cluster.swap(3, a);
    cluster.connect_all();
    pass(&mut cluster, 3);
    let (second, term) = (admit(&mut cluster).unwrap(), cluster.replica(1).term());
    for _ in 0..100 {
        cluster.advance(HEARTBEAT);
        talk(&mut cluster, 2);
        cluster.pairs().into_iter().for_each(|(from, to)| exchange(&mut cluster, from, to));
    }
    assert!(cluster.replica(1).commit() < second, "node 3 has synced nothing");
    assert_eq!(cluster.replica(1).term(), term);
    pass(&mut cluster, 3);
    assert!(cluster.replica(1).commit() >= second);
}

#[test]
fn a_leader_gives_way_if_it_hears_a_returned_member_but_too_few_to_commit_its_admission() {
    let mut cluster = cluster(5, 3);
    let (a, _) = replace(&mut cluster);
    cluster.swap(3, a);
    [1, 2, 4, 5].into_iter().for_each(|other| link(&mut cluster, other, 3));
    probe(&mut cluster);
    talk(&mut cluster, 3);
    let second = admit(&mut cluster).unwrap();
    cluster.set_obstacle(5, Some(Obstacle::DiskStalled));
    cut(&mut cluster, 1, 4);
    pass_with_vitals(&mut cluster, 100);
    assert!(!cluster.replica(1).is_leader() && cluster.replica(2).commit() >= second);
}

/// Admits B and takes node 1 away. Node 2 has the admission, but only B knows that it is committed.
fn admitted_unknown_to_2() -> (Cluster, Index) {
    let mut cluster = cluster(3, 2);
    let (_, admission) = replace(&mut cluster);
    cluster.sync(1);
    cluster.deliver(1, 2);
    cluster.sync(2);
    cluster.deliver(2, 1);
    cut(&mut cluster, 1, 2);
    talk(&mut cluster, 3);
    assert!(cluster.replica(2).commit() < admission && cluster.replica(3).commit() >= admission);
    cluster.isolate(1);
    (cluster, admission)
}

#[test]
fn a_candidate_that_does_not_know_of_the_commit_of_an_admission_counts_the_newcomer_that_does() {
    let (mut cluster, _) = admitted_unknown_to_2();
    assert!(campaign_with_3(&mut cluster, 2).is_some());
}

#[test]
fn a_leader_commits_with_the_newcomer_that_elected_it_although_that_has_lost_its_commit_index() {
    let (mut cluster, admission) = admitted_unknown_to_2();
    cluster.crash(3);
    assert!(cluster.replica(3).commit() < admission);
    assert!(campaign_with_3(&mut cluster, 2).is_some());
    assert!(cluster.replica(2).commit() > admission);
}

#[test]
fn a_leader_that_a_full_node_elected_commits_with_the_newcomer_once_the_full_node_is_stopped() {
    let (mut cluster, admission) = admitted_unknown_to_2();
    cluster.crash(1);
    cluster.crash(3);
    cluster.set_obstacle(1, Some(Obstacle::DiskFull));
    link(&mut cluster, 1, 2);
    cluster.elect(2);
    cluster.connect_all();
    pass(&mut cluster, 40);
    assert!(cluster.replica(2).commit() < admission, "the limit that `ballots` describes has gone");
    cluster.isolate(1);
    pass(&mut cluster, 40);
    assert!(cluster.replica(2).commit() > admission);
}

/// Exchanges the running process of node 3 with the one that runs beside the cluster. Neither restarts.
fn switch(cluster: &mut Cluster, beside: &mut Cluster) {
    std::mem::swap(cluster.member(3), beside.member(3));
}

/// Delivers the messages of one node to another one, and then the answers.
fn exchange(cluster: &mut Cluster, from: u8, to: u8) {
    cluster.deliver(from, to);
    cluster.deliver(to, from);
}

#[test]
fn two_directories_of_a_node_are_not_elected_in_one_term() {
    let (mut cluster, mut beside) = (cluster(3, 3), cluster(3, 3));
    let (a, first) = replace(&mut cluster);
    pass(&mut cluster, 3);
    // After a restart, only the members' files say that the admission of B is committed.
    cluster.crash(1);
    cluster.crash(2);
    switch(&mut cluster, &mut beside);
    cluster.swap(3, a);
    link(&mut cluster, 1, 2);
    cluster.now += LONG;
    cluster.campaign(1);
    (0..10).for_each(|_| exchange(&mut cluster, 1, 2)); // Node 2 stores no entry.
    assert!(cluster.replica(1).is_leader() && cluster.replica(1).commit() < first);
    link(&mut cluster, 1, 3);
    talk(&mut cluster, 3);
    let second = admit(&mut cluster).unwrap();
    talk(&mut cluster, 3);
    assert!(cluster.replica(3).durable() == second && cluster.replica(3).is_voting());
    cluster.crash(1);
    cluster.crash(2);

    // B learns the term from node 2.
    switch(&mut cluster, &mut beside);
    link(&mut cluster, 2, 3);
    cluster.now += LONG;
    cluster.campaign(3);
    exchange(&mut cluster, 3, 2);
    cut(&mut cluster, 2, 3);

    // A gets the pre-vote of node 2. Its request to node 1 is slow.
    switch(&mut cluster, &mut beside);
    link(&mut cluster, 1, 3);
    link(&mut cluster, 2, 3);
    cluster.now += LONG;
    cluster.campaign(3);
    exchange(&mut cluster, 3, 2);
    let slow = std::mem::take(&mut cluster.link(3, 1).queue);
    cut(&mut cluster, 2, 3);

    // B is elected with node 2, and loses that link.
    switch(&mut cluster, &mut beside);
    link(&mut cluster, 2, 3);
    cluster.campaign(3);
    (0..2).for_each(|_| exchange(&mut cluster, 3, 2));
    assert!(cluster.replica(3).is_leader());
    let term = cluster.replica(3).term();
    cut(&mut cluster, 2, 3);

    // A gets its last pre-vote, and asks for the same term.
    switch(&mut cluster, &mut beside);
    link(&mut cluster, 2, 3);
    cluster.link(3, 1).queue = slow;
    (0..2).for_each(|_| exchange(&mut cluster, 3, 1));
    exchange(&mut cluster, 3, 2);
    assert!(
        !(cluster.replica(3).is_leader() && cluster.replica(3).term() == term),
        "A and B lead term {term}"
    );
}

#[test]
fn a_newcomer_with_the_shorter_log_helps_to_elect_a_node_that_does_not_know_of_its_commit() {
    let mut cluster = cluster(3, 2);
    let (_, admission) = replace(&mut cluster);
    cluster.deliver(1, 3);
    cluster.sync(3);
    cut(&mut cluster, 1, 3);
    cluster.propose(b"value").unwrap();
    cluster.sync(1);
    cluster.deliver(1, 2);
    cluster.sync(2);
    cluster.deliver(2, 1);
    cut(&mut cluster, 1, 2);
    link(&mut cluster, 1, 3);
    probe(&mut cluster);
    cluster.isolate(1);
    assert!(cluster.replica(2).commit() < admission && cluster.replica(3).commit() >= admission);
    assert!(cluster.replica(2).last() > cluster.replica(3).last());
    assert!(campaign_with_3(&mut cluster, 2).is_some());
}

#[test]
fn a_vote_is_not_sent_on_a_connection_that_began_after_the_request() {
    let settings = Settings { leadership: Leadership::Elected, ..settings(1, 3, 2) };
    let (mut replica, mut outputs) = (Replica::new(settings, fresh(3)), Vec::new());
    let request = RequestVote { term: 1, pre_vote: false, hand_over: false, last_index: 0, last_term: 0 };
    replica.step(LONG, Input::Message { from: member(3), message: &PeerMessage::RequestVote(request) });
    replica.step(LONG, Input::Connected(Member { incarnation: Incarnation(103), ..member(3) }));
    replica.finish_iteration(LONG, &mut outputs);
    assert_eq!(replica.hard_state().voted_for, Some(node(3)));
    assert!(
        !outputs.iter().any(|output| matches!(output, Output::Send { message: Message::Ballot { .. }, .. }))
    );
}

#[test]
fn a_learner_that_knows_another_entry_to_be_committed_does_not_vote_as_if_it_were_admitted() {
    let mut cluster = cluster(3, 3);
    change(&mut cluster, &configuration(3, &[1, 2, 3], &[4]));
    // Node 4 is to take the place of node 3. Only node 1 stores that.
    cluster.propose(b"value").unwrap();
    let replacement = configure(&mut cluster, &configuration(2, &[1, 2, 4], &[3])).unwrap();
    cluster.isolate(1);
    cluster.isolate(4);
    cluster.sync(1);

    // Node 2 is elected with A, and admits B at the same index. Neither node 1 nor A gets its entries.
    cluster.now += LONG;
    cluster.campaign(2);
    (0..2).for_each(|_| exchange(&mut cluster, 2, 3));
    let a = cluster.wipe(3);
    link(&mut cluster, 2, 3);
    cluster.settle();
    link(&mut cluster, 1, 2);
    exchange(&mut cluster, 2, 1);
    assert_eq!(cluster.iterate(2, |replica, now| replica.admit(now, node(3))), Ok(replacement));
    cluster.sync(2);
    cluster.crash(2);

    // Node 1 is elected with A and node 4, and commits its change and a write.
    let b = cluster.swap(3, a);
    link(&mut cluster, 1, 4);
    assert!(campaign_with_3(&mut cluster, 1).is_some());
    write(&mut cluster);

    // B gets the entries up to that change, but none of the new term.
    cluster.swap(3, b);
    link(&mut cluster, 1, 3);
    while cluster.replica(3).commit() < replacement {
        cluster.answer_read(1, 1);
        let message = cluster.link(1, 3).queue.pop_front().unwrap();
        cluster.receive(1, 3, &message);
        cluster.deliver(3, 1);
    }
    cluster.isolate(1);
    assert_eq!(cluster.replica(3).last(), replacement);
    for _ in 0..2 {
        assert_eq!(campaign_with_3(&mut cluster, 2), None, "node 2 leads without a committed write");
    }
}

#[test]
fn a_promoted_learner_that_begins_with_a_checkpoint_does_not_vote_as_if_it_were_admitted() {
    // The second time, the candidate's log ends before the checkpoint.
    for writes in [0, 1] {
        let mut cluster = cluster_with(3, 3, |settings| settings.tail_bytes_max = 0);
        change(&mut cluster, &configuration(3, &[1, 2, 3], &[4]));
        let a = cluster.wipe(3);
        link(&mut cluster, 1, 3);
        pass(&mut cluster, 2);
        // A loses its place, and B is promoted. Only node 1 stores these changes.
        configure(&mut cluster, &configuration(3, &[1, 2, 4], &[3])).unwrap();
        for _ in 0..writes {
            cluster.propose(b"value").unwrap();
        }
        cut(&mut cluster, 1, 2);
        let mut members = configuration(2, &[1, 3, 4], &[2]).members().to_vec();
        members.iter_mut().filter(|member| member.node == node(3)).for_each(|member| {
            member.role = MemberRole::Voter(cluster.identity(3).incarnation);
        });
        let promotion = configure(&mut cluster, &Configuration::new(2, members).unwrap()).unwrap();
        cluster.isolate(1);
        cluster.isolate(4);
        cluster.sync(1);

        // Node 2 is elected with A, and admits B. Neither node 1 nor A gets its entries.
        let b = cluster.swap(3, a);
        link(&mut cluster, 2, 3);
        cluster.now += LONG;
        cluster.campaign(2);
        (0..2).for_each(|_| exchange(&mut cluster, 2, 3));
        let a = cluster.swap(3, b);
        link(&mut cluster, 2, 3);
        cluster.settle();
        link(&mut cluster, 1, 2);
        exchange(&mut cluster, 2, 1);
        assert_eq!(cluster.iterate(2, |replica, now| replica.admit(now, node(3))), Ok(promotion - writes));
        cluster.sync(2);
        cluster.crash(2);

        // Node 1 is elected with A and node 4, and commits its changes and a write.
        let b = cluster.swap(3, a);
        link(&mut cluster, 1, 4);
        assert!(campaign_with_3(&mut cluster, 1).is_some());
        write(&mut cluster);

        // B gets a checkpoint that ends with its promotion, and no entry of the new term.
        cluster.member(1).disk.checkpoint = promotion;
        cluster.swap(3, b);
        link(&mut cluster, 1, 3);
        for _ in 0..100 {
            if cluster.replica(3).commit() < promotion {
                cluster.answer_read(1, 1);
                cluster.work_transfer(1);
                exchange(&mut cluster, 1, 3);
                cluster.work_transfer(3);
            }
        }
        cluster.isolate(1);
        assert_eq!((cluster.restored[1], cluster.replica(3).last()), (1, promotion));
        link(&mut cluster, 2, 3);
        for _ in 0..2 {
            cluster.now += LONG;
            cluster.campaign(2);
            (0..2).for_each(|_| exchange(&mut cluster, 2, 3));
            assert!(!cluster.replica(2).is_leader(), "node 2 leads without a committed write");
        }
    }
}

#[test]
fn an_admission_that_a_crash_has_brought_back_into_the_log_does_not_count_as_committed() {
    let mut cluster = cluster(3, 3);
    change(&mut cluster, &configuration(3, &[1, 2, 3], &[4]));
    // Node 4 is to take the place of node 3. Only node 1 stores that.
    (0..2).for_each(|_| _ = cluster.propose(b"value").unwrap());
    let replacement = configure(&mut cluster, &configuration(2, &[1, 2, 4], &[3])).unwrap();
    cluster.isolate(1);
    cluster.isolate(4);
    cluster.sync(1);

    // Node 2 is elected with A, and admits B at an earlier index. Only these two store that.
    cluster.now += LONG;
    cluster.campaign(2);
    (0..2).for_each(|_| exchange(&mut cluster, 2, 3));
    let a = cluster.wipe(3);
    link(&mut cluster, 2, 3);
    cluster.settle();
    link(&mut cluster, 1, 2);
    exchange(&mut cluster, 2, 1);
    assert_eq!(cluster.iterate(2, |replica, now| replica.admit(now, node(3))), Ok(replacement - 1));
    cut(&mut cluster, 1, 2);
    cluster.settle();
    cluster.crash(2);

    // Node 1 is elected with A and node 4, and commits its change and a write.
    let b = cluster.swap(3, a);
    link(&mut cluster, 1, 4);
    assert!(campaign_with_3(&mut cluster, 1).is_some());
    write(&mut cluster);

    // B notes that this change is committed, and crashes before its disk has cut the admission from the log.
    cluster.swap(3, b);
    link(&mut cluster, 1, 3);
    (0..10).for_each(|_| exchange(&mut cluster, 1, 3));
    assert!(cluster.replica(3).commit() >= replacement);
    cluster.crash(3);
    assert_eq!(cluster.replica(3).last(), replacement - 1);
    cluster.isolate(1);
    for _ in 0..2 {
        assert_eq!(campaign_with_3(&mut cluster, 2), None, "node 2 leads without a committed write");
    }
}

#[test]
fn a_newcomer_names_no_term_for_its_admission_until_it_has_committed_that_far_since_its_restart() {
    let named = |cluster: &mut Cluster| {
        let request = RequestVote { term: 9, pre_vote: true, hand_over: false, last_index: 0, last_term: 0 };
        cluster.receive(2, 3, &Message::Small(PeerMessage::RequestVote(request)));
        let Some(Message::Ballot { committed, .. }) = cluster.link(3, 2).queue.pop_back() else { panic!() };
        committed
    };
    let mut cluster = cluster(3, 2);
    let (_, admission) = replace(&mut cluster);
    pass(&mut cluster, 3);
    cluster.crash(3);
    cluster.connect_all();
    assert_eq!(named(&mut cluster), (admission, 0));
    pass(&mut cluster, 3);
    assert_eq!(named(&mut cluster), (admission, 1));
}

#[test]
fn a_node_that_has_joined_and_is_admitted_by_a_deposed_leader_makes_no_second_leader() {
    for restarts in [false, true] {
        let mut cluster = cluster(3, 2);
        change(&mut cluster, &configuration(2, &[1, 2, 3], &[4]));
        // Node 1 is paused before it reads an answer of node 2.
        cluster.advance(HEARTBEAT);
        cluster.deliver(1, 2);
        let unread = std::mem::take(&mut cluster.link(2, 1).queue);
        (cluster.link(1, 2).is_up, cluster.link(2, 1).is_up) = (false, false);
        (3..=5).for_each(|other| cut(&mut cluster, 1, other));

        // Node 2 is elected, and node 4 takes the place of A. Then B joins, and is told so.
        cluster.elect(2);
        let without_a = configuration(2, &[1, 2, 4], &[3]);
        let replacement = configure(&mut cluster, &without_a).unwrap();
        cluster.settle();
        assert!(has_settled(&cluster, 2, &without_a));
        let mut told = founders(3);
        told.set(replacement, Some(MembershipChange::Configure(without_a)));
        told.commit(replacement);
        cluster.swap(3, (Incarnation(103), Disk::joined(told)));

        // Node 1 goes on in its old term, and admits B at an earlier index.
        link(&mut cluster, 1, 3);
        cluster.link(2, 1).queue = unread;
        cluster.settle();
        assert!(admit(&mut cluster).unwrap() < replacement);
        cluster.settle();
        cluster.crash(1);
        if restarts {
            cluster.crash(3);
        }
        assert_eq!(campaign_with_3(&mut cluster, 1), None, "node 2 leads term {}", cluster.replica(2).term());
    }
}
