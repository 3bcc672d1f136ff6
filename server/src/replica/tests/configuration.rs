//! Changes of the members and the quorum (R27, R28).
//!
//! Each cluster has five nodes. Those with the lowest numbers have formed it, and the others are not members
//! yet.

mod elections;
mod removed_leaders;
mod returning_disks;

use std::collections::BTreeSet;

use quorate_protocol::entry::Entry;
use quorate_protocol::peer::{PeerMessage, Vote};
use quorate_protocol::{Configuration, ConfiguredMember, MemberRole};

use super::super::{AdmitError, ConfigureError, Flow, HardState, ProposeError};
use super::cluster::Cluster;
use super::*;
use crate::support::mutant::{Mutant, shows};

/// A cluster that nodes 1 to m have formed, with node 1 as its leader.
fn cluster(m: u8, n: u8) -> Cluster {
    cluster_with(m, n, |_| {})
}

fn cluster_with(m: u8, n: u8, change: impl Fn(&mut Settings)) -> Cluster {
    Cluster::elected(5, 1, |settings| {
        settings.nodes = (1..=m).map(node).collect();
        settings.quorums = Quorums::new(m, n).unwrap();
        change(settings);
    })
}

fn configuration(quorum: u8, voters: &[u8], learners: &[u8]) -> Configuration {
    let with = |id: u8, role| ConfiguredMember { node: node(id), role, address: format!("host:{id}") };
    let voters = voters.iter().map(|id| with(*id, MemberRole::Voter(incarnation(*id))));
    let learners = learners.iter().map(|id| with(*id, MemberRole::Learner));
    Configuration::new(quorum, voters.chain(learners).collect()).unwrap()
}

/// Asks the leader for a configuration.
fn configure(cluster: &mut Cluster, configuration: &Configuration) -> Result<Index, ConfigureError> {
    let leader = cluster.leader().expect("a leader");
    cluster.iterate(leader, |replica, now| replica.configure(now, configuration))
}

/// Changes the configuration, and waits until the leader knows that only the new one counts.
fn change(cluster: &mut Cluster, configuration: &Configuration) {
    configure(cluster, configuration).unwrap();
    pass(cluster, 3);
    let leader = cluster.leader().expect("a leader");
    assert!(has_settled(cluster, leader, configuration));
}

/// Whether a node knows that only this configuration counts.
fn has_settled(cluster: &Cluster, id: u8, configuration: &Configuration) -> bool {
    let replica = cluster.replica(id);
    let newest = replica.members().configuration_at(Index::MAX);
    newest.as_ref() == Some(configuration) && replica.members().is_settled(replica.commit())
}

fn leaders(cluster: &Cluster) -> Vec<u8> {
    cluster.ids().filter(|id| cluster.replica(*id).is_leader()).collect()
}

/// Advances the time by heartbeats. All connected nodes answer.
fn pass(cluster: &mut Cluster, heartbeats: usize) {
    for _ in 0..heartbeats {
        cluster.advance(HEARTBEAT);
        cluster.settle();
        let leaders = leaders(cluster);
        let terms: BTreeSet<Term> = leaders.iter().map(|id| cluster.replica(*id).term()).collect();
        assert_eq!(terms.len(), leaders.len(), "nodes {leaders:?} lead, two of them in one term");
    }
}

/// Like [`pass`], and the nodes tell each other their vitals.
fn pass_with_vitals(cluster: &mut Cluster, heartbeats: usize) {
    for _ in 0..heartbeats {
        cluster.exchange_vitals();
        pass(cluster, 1);
    }
}

/// Breaks the connections between two nodes. Messages on them are lost.
fn cut(cluster: &mut Cluster, one: u8, other: u8) {
    for (from, to) in [(one, other), (other, one)] {
        cluster.disconnect(from, to);
        cluster.link(from, to).queue.clear();
    }
}

/// Lets single steps happen between node 1 and the others: messages, syncs and answers.
fn go_on(cluster: &mut Cluster, steps: usize) {
    for step in 0..steps {
        let other = [2, 3, 4][step / 4 % 3];
        match step % 4 {
            0 => cluster.deliver(1, other),
            1 => cluster.sync(other),
            2 => cluster.deliver(other, 1),
            _ => cluster.sync(1),
        }
    }
}

/// Advances the time until a leader has committed a write.
fn write(cluster: &mut Cluster) {
    for _ in 0..1000 {
        let proposed = cluster.propose(b"value");
        pass(cluster, 2);
        let commit = cluster.leader().map_or(0, |leader| cluster.replica(leader).commit());
        if proposed.is_ok_and(|index| index <= commit) {
            return;
        }
    }
    panic!("no leader takes writes");
}

/// Checks that all nodes have applied the same entries, as far as they have come.
fn assert_agreement(cluster: &Cluster) {
    let all: Vec<_> = cluster.members().map(|member| &member.applied).collect();
    let longest = all.iter().max_by_key(|applied| applied.len()).unwrap();
    assert!(all.iter().all(|applied| longest.starts_with(applied)), "a committed entry was lost");
    assert!(cluster.members().all(|member| member.stopped.is_none()));
}

#[test]
fn where_a_write_needs_all_members_the_quorum_can_be_lowered_without_a_dead_one() {
    for (dead, leader) in [(3, 1), (1, 2)] {
        let mut cluster = cluster(3, 3);
        cluster.isolate(dead);
        if dead == 1 {
            cluster.elect(leader);
        }
        pass(&mut cluster, 1);
        assert!(cluster.propose_to(leader, b"refused").is_err());
        change(&mut cluster, &configuration(2, &[1, 2, 3], &[]));
        let index = cluster.propose_to(leader, b"value").unwrap();
        cluster.settle();
        assert!(cluster.replica(leader).commit() >= index, "node {dead} is dead");
    }
}

#[test]
fn a_node_becomes_a_learner_and_then_a_voting_member_and_is_removed_again() {
    let mut cluster = cluster(3, 2);
    cluster.propose(b"before").unwrap();
    change(&mut cluster, &configuration(2, &[1, 2, 3], &[4]));
    pass(&mut cluster, 2);
    assert!(!cluster.replica(4).is_voting());
    assert_eq!(cluster.replica(4).applied(), cluster.replica(1).applied(), "a learner gets everything");

    change(&mut cluster, &configuration(3, &[1, 2, 3, 4], &[]));
    cluster.isolate(3);
    let index = cluster.propose(b"value").unwrap();
    cluster.settle();
    assert!(cluster.replica(1).commit() >= index, "the copy of node 4 is the third");

    cluster.connect_all();
    pass(&mut cluster, 2);
    change(&mut cluster, &configuration(2, &[1, 2, 3], &[]));
    assert!(!cluster.replica(4).is_voting() && cluster.replica(1).follower(node(4)).is_none());
    let last = cluster.replica(4).last();
    cluster.propose(b"afterwards").unwrap();
    pass(&mut cluster, 100);
    assert_eq!(cluster.replica(4).last(), last);
    assert_eq!(cluster.replica(4).elections().pre_votes, 0, "it asks for no votes");
}

#[test]
fn a_leader_whose_removal_may_be_committed_does_not_lead_alone_after_a_restart() {
    // Node 2 led in term 2 with the change in its log. Node 1 may know that the change is committed, and may
    // have been elected since with the vote of node 3 alone. So node 2 must not lead without an election.
    let change = Payload::Configure(configuration(1, &[1, 3], &[]));
    let leads = |id: u8| {
        let hard_state = HardState { term: 2, voted_for: Some(node(id)) };
        let found = Recovered { hard_state, led: 2, ..recovered(std::slice::from_ref(&change)) };
        let settings = Settings { leadership: Leadership::Elected, ..settings(id, 3, 1) };
        Replica::new(settings, found).is_leader()
    };
    assert_eq!([1, 2, 3].map(leads), [true, false, true]);
}

#[test]
fn a_change_is_completed_or_forgotten_wherever_its_leader_fails() {
    let target = configuration(3, &[1, 2, 3, 4], &[]);
    let mut completed = BTreeSet::new();
    for steps in 0..40 {
        let mut cluster = cluster(3, 2);
        change(&mut cluster, &configuration(2, &[1, 2, 3], &[4]));
        configure(&mut cluster, &target).unwrap();
        go_on(&mut cluster, steps);
        cluster.crash(1);
        cluster.connect_all();
        write(&mut cluster);
        let leader = cluster.leader().expect("a leader");
        let is_completed = has_settled(&cluster, leader, &target);
        completed.insert(is_completed);
        if !is_completed {
            change(&mut cluster, &target);
        }
        write(&mut cluster);
        assert!((1..=4).all(|id| has_settled(&cluster, id, &target)), "after {steps} steps");
        assert_agreement(&cluster);
    }
    assert_eq!(completed.len(), 2, "both happen");
}

#[test]
fn a_restart_makes_no_second_leader_while_a_quorum_of_1_changes() {
    let all = [1, 2, 3];
    for (m, n, first, target) in [
        (1, 1, Some(configuration(1, &[1], &[2])), configuration(1, &[1, 2], &[])),
        (2, 1, None, configuration(2, &[1, 2], &[])),
        (3, 1, None, configuration(2, &all, &[])),
        (3, 1, None, configuration(1, &[1, 2], &[])),
        (3, 2, None, configuration(1, &all, &[])),
    ] {
        for steps in 0..30 {
            let mut cluster = cluster(m, n);
            first.iter().for_each(|first| change(&mut cluster, first));
            configure(&mut cluster, &target).unwrap();
            go_on(&mut cluster, steps);
            cluster.crash(1);
            pass(&mut cluster, 40); // Node 1 hears no other node, and may lead alone.
            for leader in leaders(&cluster) {
                let _ = cluster.propose_to(leader, b"meanwhile");
            }
            cluster.settle();
            cluster.connect_all();
            write(&mut cluster);
            assert_agreement(&cluster);
        }
    }
}

#[test]
fn a_leader_of_1_copy_that_restarts_while_the_quorum_rises_goes_on_without_a_dead_node() {
    let mut cluster = cluster(3, 1);
    cluster.isolate(3);
    let target = configuration(2, &[1, 2, 3], &[]);
    configure(&mut cluster, &target).unwrap();
    cluster.sync(1);
    cluster.crash(1);
    cluster.connect(1, 2);
    cluster.connect(2, 1);
    pass(&mut cluster, 3);
    assert!(has_settled(&cluster, 1, &target), "an election would need node 3");
}

#[test]
fn a_leader_that_restarts_again_and_again_during_a_change_needs_no_dead_node() {
    for (m, target) in [(3, configuration(2, &[1, 2, 3], &[])), (2, configuration(1, &[1], &[]))] {
        let mut cluster = cluster(m, 1);
        cluster.isolate(m);
        configure(&mut cluster, &target).unwrap();
        cluster.isolate(1);
        let written = cluster.member(1).disk.submitted.len();
        cluster.restart(1, written, 0);
        (0..3).for_each(|_| cluster.crash(1));
        for other in 2..m {
            cluster.connect(1, other);
            cluster.connect(other, 1);
        }
        pass(&mut cluster, 3);
        assert!(has_settled(&cluster, 1, &target), "an election would need node {m}");
    }
}

#[test]
fn a_leader_that_was_silent_while_the_quorum_changes_goes_on_where_too_few_are_left_for_an_election() {
    let mut cluster = cluster(5, 2);
    [4, 5].into_iter().for_each(|id| cluster.isolate(id));
    let target = configuration(3, &[1, 2, 3, 4, 5], &[]);
    configure(&mut cluster, &target).unwrap();
    cluster.isolate(1);
    for _ in 0..30 {
        cluster.advance(HEARTBEAT);
    }
    assert_eq!(cluster.leader(), None);
    for other in [2, 3] {
        cluster.connect(1, other);
        cluster.connect(other, 1);
    }
    pass(&mut cluster, 60);
    assert!(has_settled(&cluster, 1, &target));
}

/// What a node of three finds after a restart: these entries, of which it does not know whether they are
/// committed.
fn recovered(payloads: &[Payload<'_>]) -> Recovered {
    let mut found = Recovered { hard_state: HardState { term: 1, voted_for: None }, ..fresh(3) };
    let mut log = Vec::new();
    for (index, payload) in (1..).zip(payloads) {
        let start = log.len();
        entry::encode(1, index, payload, &mut log);
        found.terms.push(index, 1);
        found.members.set(index, Entry::parse(&log[start..]).unwrap().membership_change());
    }
    found.tail.push(1, payloads.len() as Index, log.into());
    found
}

/// Whether node 1 is elected with these entries in its log if exactly these others vote for it.
fn is_elected_by(voters: &[u8], payloads: &[Payload<'_>]) -> bool {
    is_elected_knowing(0, voters, payloads)
}

/// Like [`is_elected_by`], but the voters know that the log is committed up to this index.
fn is_elected_knowing(committed: Index, voters: &[u8], payloads: &[Payload<'_>]) -> bool {
    let settings = Settings { leadership: Leadership::Elected, ..settings(1, 3, 2) };
    let mut replica = Replica::new(settings, recovered(payloads));
    iterate(&mut replica, Time::ZERO, Input::Tick);
    let now = 2 * ELECTION_TIMEOUT;
    iterate(&mut replica, now, Input::Tick);
    for (term, pre_vote) in [(1, true), (2, false)] {
        let vote = PeerMessage::Vote(Vote { term, pre_vote, granted: true });
        for voter in voters {
            iterate(
                &mut replica,
                now,
                Input::Ballot { from: member(*voter), message: &vote, committed: (committed, 0) },
            );
        }
    }
    replica.is_leader()
}

#[test]
fn until_a_change_has_settled_a_candidate_needs_the_votes_of_both_quorums() {
    for mutant in [Mutant::OldMembersNotAsked, Mutant::NewMembersNotAsked] {
        shows(mutant, || {
            let change = Payload::Configure(configuration(3, &[1, 2, 3, 4, 5], &[]));
            let elected = |payloads: &[Payload<'_>]| {
                [&[2][..], &[4, 5], &[2, 4], &[2, 3]].map(|voters| is_elected_by(voters, payloads))
            };
            assert_eq!(elected(&[Payload::Noop]), [true, false, true, true], "2 of nodes 1 to 3");
            assert_eq!(
                elected(std::slice::from_ref(&change)),
                [false, false, true, true],
                "and 3 of all five"
            );
            assert_eq!(elected(&[change, Payload::Settle]), [false, true, true, true], "only 3 of all five");
        });
    }
}

#[test]
fn until_a_higher_quorum_is_committed_a_candidate_needs_the_votes_of_the_lower_one() {
    shows(Mutant::NewElectionQuorumTooEarly, || {
        let [one, two] = [1, 2].map(|n| Payload::Configure(configuration(n, &[1, 2, 3], &[])));
        let history = [one, Payload::Settle, two];
        assert!(!is_elected_by(&[2], &history), "node 3 may have led with a quorum of 1");
        assert!(is_elected_by(&[2, 3], &history));
    });
}

#[test]
fn until_a_change_is_committed_the_old_members_must_confirm_a_read() {
    shows(Mutant::ReadConfirmedByNewMembersOnly, || {
        let mut cluster = cluster(3, 2);
        configure(&mut cluster, &configuration(1, &[1], &[])).unwrap();
        let ticket = cluster.iterate(1, |replica, now| replica.request_read(now)).unwrap();
        assert_eq!(cluster.replica(1).read_state(&ticket), ReadState::Waiting);
        pass(&mut cluster, 1);
        assert_eq!(cluster.replica(1).read_state(&ticket), ReadState::Ready);
    });
}

#[test]
fn an_admission_from_before_a_node_became_a_member_again_does_not_cost_its_vote() {
    let newcomer = Member { incarnation: Incarnation(103), ..member(3) };
    let history = [
        Payload::Admit(newcomer),
        Payload::Configure(configuration(2, &[1, 2], &[])),
        Payload::Configure(configuration(2, &[1, 2, 3, 4], &[])),
        Payload::Settle,
        Payload::Configure(configuration(2, &[1, 2, 4], &[])), // It removes node 3, and may be uncommitted.
    ];
    assert!(is_elected_by(&[2, 3], &history), "they are three of nodes 1 to 4, and two of 1, 2 and 4");
}

#[test]
fn the_vote_of_an_admitted_disk_counts_although_its_node_may_be_removed_since() {
    // Entry 3 admits the new disk of node 4. Node 1, the candidate, does not know that this entry is
    // committed. Node 4 knows it, and says so with its vote.
    let (three, former) = (configuration(2, &[1, 2, 3], &[]), MemberRole::Voter(Incarnation(104)));
    let former = ConfiguredMember { node: node(4), role: former, address: "host:4".into() };
    let four = three.clone_with(three.members().iter().cloned().chain([former]).collect()).unwrap();
    let history = [
        Payload::Configure(four),
        Payload::Settle,
        Payload::Admit(member(4)),
        Payload::Configure(three), // It removes node 4, and may be uncommitted.
    ];
    assert!(is_elected_knowing(3, &[2, 4], &history), "they are three of nodes 1 to 4, and two of 1 to 3");
    assert!(!is_elected_knowing(3, &[2], &history));
    assert!(!is_elected_knowing(2, &[2, 4], &history), "the former disk of node 4 may have voted, too");
}

#[test]
fn while_the_quorum_rises_a_receipt_promises_no_copies_that_nobody_has() {
    let mut cluster = cluster(3, 1);
    configure(&mut cluster, &configuration(3, &[1, 2, 3], &[])).unwrap();
    assert_eq!(cluster.replica(1).survivable_losses(1), 0);
    pass(&mut cluster, 3);
    assert_eq!(cluster.replica(1).survivable_losses(1), 1, "three nodes hold all that is committed");
}

#[test]
fn a_second_change_waits_until_the_first_has_settled() {
    let mut cluster = cluster(3, 2);
    let (first, second) = (configuration(3, &[1, 2, 3], &[]), configuration(2, &[1, 2, 3], &[]));
    configure(&mut cluster, &first).unwrap();
    let mut refused = 0;
    while !has_settled(&cluster, 1, &first) {
        assert_eq!(configure(&mut cluster, &second), Err(ConfigureError::Busy));
        go_on(&mut cluster, 8);
        refused += 1;
        assert!(refused < 20, "the first change never settles");
    }
    assert!(refused > 1);
    configure(&mut cluster, &second).unwrap();
}

#[test]
fn a_new_disk_is_admitted_only_after_the_log_says_that_the_last_configuration_is_committed() {
    let mut cluster = cluster(3, 2);
    cluster.wipe(3);
    cluster.connect_all();
    pass(&mut cluster, 2);
    let index = configure(&mut cluster, &configuration(2, &[1, 2, 3], &[4])).unwrap();
    cluster.sync(1);
    cluster.deliver(1, 2);
    cluster.sync(2);
    while cluster.replica(1).commit() < index {
        let message = cluster.link(2, 1).queue.pop_front().expect("an acknowledgement");
        cluster.receive(2, 1, &message);
    }
    let admit = |cluster: &mut Cluster| cluster.iterate(1, |replica, now| replica.admit(now, node(3)));
    assert_eq!(admit(&mut cluster), Err(AdmitError::Busy));
    pass(&mut cluster, 3);
    admit(&mut cluster).unwrap();
    pass(&mut cluster, 3);
    assert!(cluster.replica(3).is_voting());
}

#[test]
fn a_new_disk_is_admitted_only_after_it_has_stored_that_another_disk_of_its_node_votes() {
    // Node 4 joins after the cluster has formed. So its new disk can learn only from the log that node 4 is a
    // voting member.
    let mut cluster = cluster(3, 2);
    change(&mut cluster, &configuration(2, &[1, 2, 3], &[4]));
    pass(&mut cluster, 2);
    change(&mut cluster, &configuration(2, &[1, 2, 3, 4], &[]));
    cluster.wipe(4);
    cluster.connect_all();
    let is_streaming = |cluster: &Cluster| {
        cluster.replica(1).follower(node(4)).is_some_and(|progress| progress.flow == Flow::Streaming)
    };
    for _ in 0..10 {
        if !is_streaming(&cluster) {
            cluster.deliver(1, 4);
            cluster.deliver(4, 1);
        }
    }
    assert!(is_streaming(&cluster) && cluster.replica(4).last() == 0, "the entries are on their way");
    assert!(cluster.replica(4).may_change_hard_state(), "it takes itself for a learner");
    let admit = |cluster: &mut Cluster| cluster.iterate(1, |replica, now| replica.admit(now, node(4)));
    assert_eq!(admit(&mut cluster), Err(AdmitError::NotCaughtUp(node(4))));
    pass(&mut cluster, 2);
    assert!(!cluster.replica(4).may_change_hard_state());
    admit(&mut cluster).unwrap();
    pass(&mut cluster, 3);
    assert!(cluster.replica(4).is_voting());
}

#[test]
fn a_new_disk_that_is_not_admitted_counts_for_no_change() {
    let mut cluster = cluster(3, 2);
    cluster.wipe(3);
    cluster.connect_all();
    pass(&mut cluster, 2);
    let raised = configure(&mut cluster, &configuration(3, &[1, 2, 3], &[]));
    assert_eq!(raised, Err(ConfigureError::NoQuorum { have: 2, need: 3 }));
    write(&mut cluster);
}

#[test]
fn a_quorum_can_be_lowered_again_if_a_node_is_lost_while_it_is_raised() {
    let mut cluster = cluster(3, 2);
    configure(&mut cluster, &configuration(3, &[1, 2, 3], &[])).unwrap();
    cluster.isolate(3);
    pass(&mut cluster, 3);
    assert_eq!(cluster.propose(b"refused"), Err(ProposeError::NoQuorum { have: 2, need: 3 }));
    change(&mut cluster, &configuration(2, &[1, 2, 3], &[]));
    write(&mut cluster);
}

#[test]
fn a_node_that_an_impossible_change_removes_helps_to_commit_the_next_change() {
    let mut cluster = cluster(3, 2);
    configure(&mut cluster, &configuration(2, &[1, 2], &[])).unwrap();
    cluster.isolate(2);
    pass(&mut cluster, 3);
    assert_eq!(cluster.propose(b"refused"), Err(ProposeError::NoQuorum { have: 1, need: 2 }));
    // The first change cannot be committed without node 2. The next one can, because nodes 1 and 3 are two of
    // the three members before both changes.
    change(&mut cluster, &configuration(1, &[1, 2], &[]));
    write(&mut cluster);
}

#[test]
fn a_removal_that_cannot_be_committed_does_not_pass_the_leadership_around() {
    let mut cluster = cluster(4, 3);
    configure(&mut cluster, &configuration(3, &[1, 3, 4], &[])).unwrap();
    cluster.isolate(4);
    pass(&mut cluster, 200);
    let led = (cluster.leader(), cluster.replica(1).term());
    assert_eq!(led, (Some(1), 1), "node 3 does not reach more of nodes 1, 3 and 4");
}

#[test]
fn after_a_power_cut_the_quorum_can_be_lowered_without_a_node_that_stays_down() {
    let mut cluster = cluster(3, 2);
    change(&mut cluster, &configuration(3, &[1, 2, 3], &[]));
    [1, 2, 3].into_iter().for_each(|id| cluster.crash(id));
    cluster.connect(1, 2);
    cluster.connect(2, 1);
    cluster.elect(1);
    change(&mut cluster, &configuration(2, &[1, 2, 3], &[]));
    write(&mut cluster);
}

#[test]
fn a_learner_neither_counts_nor_votes() {
    let mut cluster = cluster(3, 2);
    change(&mut cluster, &configuration(2, &[1, 2, 3], &[4]));
    [2, 3].into_iter().for_each(|id| cluster.isolate(id));
    assert_eq!(cluster.propose(b"value"), Err(ProposeError::NoQuorum { have: 1, need: 2 }));
    pass(&mut cluster, 100);
    assert_eq!(cluster.leader(), None, "node 1 hears only a learner");
}

#[test]
fn a_removed_node_that_returns_disturbs_no_leader_and_helps_to_elect_none() {
    let mut cluster = cluster(3, 2);
    cluster.isolate(3);
    change(&mut cluster, &configuration(2, &[1, 2], &[]));
    let term = cluster.replica(1).term();
    cluster.connect_all();
    pass(&mut cluster, 100);
    assert_eq!((cluster.leader(), cluster.replica(1).term()), (Some(1), term));
    cluster.isolate(1);
    pass(&mut cluster, 100);
    assert!(![2, 3].into_iter().any(|id| cluster.replica(id).is_leader()), "node 2 needs node 1");
    cluster.connect_all();
    pass(&mut cluster, 100);
    cluster.propose(b"value").unwrap();
    assert_agreement(&cluster);
}

#[test]
fn a_new_node_learns_the_configuration_from_a_checkpoint() {
    let mut cluster = cluster_with(3, 2, |settings| settings.tail_bytes_max = 0);
    change(&mut cluster, &configuration(3, &[1, 2, 3], &[]));
    cluster.take_checkpoint(1);
    change(&mut cluster, &configuration(3, &[1, 2, 3], &[4]));
    pass(&mut cluster, 30);
    assert_eq!(cluster.restored, [0, 1], "the log no longer holds the first change");
    assert_eq!(cluster.replica(4).quorums(), Quorums::new(3, 3).unwrap());
    change(&mut cluster, &configuration(3, &[1, 2, 3, 4], &[]));
    assert!(cluster.replica(4).is_voting());
}

#[test]
fn a_change_that_cannot_be_made_is_refused_and_nothing_is_appended() {
    let mut cluster = cluster(3, 2);
    let last = cluster.replica(1).last();
    let all = configuration(3, &[1, 2, 3], &[]);
    let refused = cluster.iterate(2, |replica, now| replica.configure(now, &all));
    assert_eq!(refused, Err(ConfigureError::NotLeader));
    let without_leader = configure(&mut cluster, &configuration(2, &[2, 3], &[]));
    assert_eq!(without_leader, Err(ConfigureError::Leads(node(1))));
    let with_a_stranger = configure(&mut cluster, &configuration(2, &[1, 2, 3, 4], &[]));
    assert_eq!(with_a_stranger, Err(ConfigureError::NotCaughtUp(node(4))));
    cluster.isolate(3);
    assert_eq!(configure(&mut cluster, &all), Err(ConfigureError::NoQuorum { have: 2, need: 3 }));
    assert_eq!(cluster.replica(1).last(), last);

    let mut led = Cluster::settled(3, 2);
    assert_eq!(configure(&mut led, &all), Err(ConfigureError::Fixed));
}
