//! Requests that change the members or the quorum, and their answers (R27).

use quorate_protocol::user::{ANONYMOUS, Right, key_of};
use quorate_protocol::{ConfigurationChange, MemberRole, Members};

use super::users::record;
use super::*;

/// Nodes that know each other's addresses and have elected a leader. Returns the leader's number, too.
pub(super) fn cluster(m: u8, n: u8) -> (World, u8) {
    let mut world = with_addresses(m, n, Leadership::Elected);
    let leader = world.wait_for_leader();
    (world, leader)
}

fn with_addresses(m: u8, n: u8, leadership: Leadership) -> World {
    let address = |id: u8| (node_id(id), format!("host:{id}"));
    let change = |settings: &mut NodeSettings| settings.replica_addresses = (1..=m).map(address).collect();
    World::led(m, n, leadership, change).form()
}

pub(super) fn follower(leader: u8) -> u8 {
    if leader == 1 { 2 } else { 1 }
}

/// Asks for a change, and waits for the answer.
pub(super) fn configure(world: &mut World, node: u8, change: ConfigurationChange) -> Answer {
    world.request(node, 1, 1, Operation::Configure(change));
    for _ in 0..10 {
        world.settle();
        if let Some(answer) = world.answers(node).pop() {
            return answer;
        }
        world.advance(HEARTBEAT);
    }
    panic!("no answer")
}

pub(super) fn members(answer: &Answer) -> Members {
    match answer.outcome() {
        Outcome::Members(members) => *members,
        other => panic!("not the members: {other:?}"),
    }
}

pub(super) fn set_address(node: u8, address: &str) -> ConfigurationChange {
    ConfigurationChange::SetAddress { node: node_id(node), address: address.into() }
}

/// Says how the last attempt of node `from` to connect to node `to` has ended.
fn note_link(world: &mut World, from: u8, to: u8, address: &str, found: Result<(), &str>) {
    let address = address.to_owned();
    let state = match found {
        Ok(()) => LinkState::Up { address, incarnation: world.identity(to).incarnation },
        Err(why) => {
            LinkState::Down { address, fault: LinkFault::NotReached, why: why.into(), split_brain: None }
        }
    };
    world.machine(from).node.note_link(node_id(to), Some(state));
    world.finish(from);
}

fn pass(world: &mut World, heartbeats: u32) {
    for _ in 0..heartbeats {
        world.advance(HEARTBEAT);
        world.settle();
    }
}

fn quorum(world: &mut World, node: u8) -> Quorums {
    world.status(node).status().quorums
}

/// Checks that a node has refused a request as wrong, and that the reason contains these words.
fn assert_wrong(answer: &Answer, words: &str) {
    let refusal = answer.refusal();
    assert!(matches!(&refusal, Refusal::BadRequest(why) if why.contains(words)), "{refusal:?}");
}

/// Checks that a node has refused a request only for now, and that the reason contains these words.
fn assert_not_ready(answer: &Answer, words: &str) {
    let refusal = answer.refusal();
    assert!(matches!(&refusal, Refusal::NotReady(why) if why.contains(words)), "{refusal:?}");
}

#[test]
fn a_node_is_removed_and_becomes_a_learner_and_then_a_voting_member_again() {
    let (mut world, leader) = cluster(3, 2);
    let other = node_id(follower(leader));
    let before = members(&world.ask(leader, Operation::Members));
    assert_eq!((before.index, before.settled), (0, true));
    assert_eq!(before.configuration.member(other).unwrap().address, format!("host:{other}"));

    let removed = members(&configure(&mut world, leader, ConfigurationChange::Remove { node: other }));
    assert!(removed.settled && removed.index > 0 && removed.configuration.member(other).is_none());
    assert_eq!(quorum(&mut world, leader), Quorums::new(2, 2).unwrap());

    let learner = members(&configure(&mut world, leader, set_address(other.get(), "elsewhere:1")));
    let member = learner.configuration.member(other).unwrap();
    assert_eq!((member.role, member.address.as_str()), (MemberRole::Learner, "elsewhere:1"));
    assert_eq!(quorum(&mut world, leader), Quorums::new(2, 2).unwrap());

    world.advance(HEARTBEAT);
    world.settle();
    let voting = members(&configure(&mut world, leader, ConfigurationChange::Promote { node: other }));
    let role = voting.configuration.member(other).unwrap().role;
    assert_eq!(role, before.configuration.member(other).unwrap().role);
    assert_eq!(quorum(&mut world, leader), Quorums::new(3, 2).unwrap());
}

#[test]
fn a_majority_follows_the_members_in_the_same_entry_unless_another_quorum_is_named() {
    for (n, named, without, with) in
        [(3, None, 2, 3), (1, None, 1, 1), (3, Some(3), 3, 3), (3, Some(1), 1, 1)]
    {
        let (mut world, leader) = cluster(4, n);
        let node = node_id(follower(leader));
        let (remove, promote) = match named {
            None => (ConfigurationChange::Remove { node }, ConfigurationChange::Promote { node }),
            quorum => (
                ConfigurationChange::RemoveWithQuorum { node, quorum },
                ConfigurationChange::PromoteWithQuorum { node, quorum },
            ),
        };
        let last = world.status(leader).status().last;
        let removed = members(&configure(&mut world, leader, remove));
        assert_eq!(removed.configuration.quorums(), Quorums::new(3, without).unwrap());
        assert_eq!(removed.index, last + 1);

        let learner = members(&configure(&mut world, leader, set_address(node.get(), "elsewhere:1")));
        assert_eq!(learner.configuration.quorums(), removed.configuration.quorums());
        pass(&mut world, 1);
        let promoted = members(&configure(&mut world, leader, promote));
        assert_eq!(promoted.configuration.quorums(), Quorums::new(4, with).unwrap());
    }
}

/// An operator lowers n, as no node does so by itself (R29).
#[test]
fn the_quorum_is_lowered_while_a_node_is_dead_and_writes_go_on() {
    let (mut world, leader) = cluster(3, 3);
    world.isolate(follower(leader));
    assert!(matches!(world.ask(leader, set("a", "1")).refusal(), Refusal::NoQuorum { have: 2, need: 3 }));
    members(&configure(&mut world, leader, ConfigurationChange::SetQuorum(2)));
    assert_eq!(world.ask(leader, set("a", "1")).receipt().holders.len(), 2);
}

#[test]
fn in_a_cluster_with_users_the_quorum_is_lowered_after_the_leader_has_died() {
    let (mut world, leader) = cluster(3, 3);
    let (key, value) = (key_of(ANONYMOUS), record(ANONYMOUS, &[Right::Administer]).to_value());
    world.ask(leader, write(Mutation::Set { key: &key, value: &value })).receipt();
    world.advance(HEARTBEAT); // The followers learn that the user is committed.
    world.settle();
    world.restart(leader);
    let heir = world.wait_for_leader();
    for _ in 0..=10 {
        world.advance(HEARTBEAT); // It no longer counts as just elected.
        world.settle();
    }
    assert!(matches!(world.ask(heir, set("a", "1")).refusal(), Refusal::NoQuorum { have: 2, need: 3 }));
    members(&configure(&mut world, heir, ConfigurationChange::SetQuorum(2)));
    assert_eq!(world.ask(heir, set("a", "1")).receipt().holders.len(), 2);
}

#[test]
fn a_quorum_that_was_set_holds_after_all_nodes_have_restarted() {
    let (mut world, leader) = cluster(3, 2);
    members(&configure(&mut world, leader, ConfigurationChange::SetQuorum(3)));
    world.ask(leader, set("a", "1"));
    world.advance(HEARTBEAT);
    world.settle();
    for id in [1, 2, 3] {
        world.restart(id);
    }
    world.meet_all();
    let leader = world.wait_for_leader();
    assert_eq!(quorum(&mut world, leader), Quorums::new(3, 3).unwrap());
    assert_eq!(world.ask(leader, set("a", "2")).receipt().holders.len(), 3);
}

#[test]
fn what_the_cluster_has_already_is_answered_at_once() {
    let (mut world, leader) = cluster(3, 2);
    let other = node_id(follower(leader));
    members(&configure(&mut world, leader, ConfigurationChange::Remove { node: other }));
    let last = world.status(leader).status().last;
    let own = set_address(leader, &format!("host:{leader}"));
    let promote = ConfigurationChange::Promote { node: node_id(leader) };
    for change in
        [ConfigurationChange::Remove { node: other }, ConfigurationChange::SetQuorum(2), own, promote]
    {
        let answer = world.ask_without_rest(leader, Operation::Configure(change));
        assert!(members(&answer).settled);
    }
    assert_eq!(world.status(leader).status().last, last, "nothing is appended");
}

#[test]
fn while_one_change_is_made_it_may_be_asked_for_again_and_another_has_to_wait() {
    let (mut world, leader) = cluster(3, 2);
    for client in [1, 2] {
        world.request(leader, client, 1, Operation::Configure(ConfigurationChange::SetQuorum(3)));
    }
    let another = world.ask_without_rest(leader, Operation::Configure(ConfigurationChange::SetQuorum(1)));
    assert_not_ready(&another, "another change");
    let pending = world.ask_without_rest(leader, Operation::Members);
    assert!(!members(&pending).settled);
    for _ in 0..3 {
        world.settle();
        world.advance(HEARTBEAT);
    }
    let answers = world.answers(leader);
    assert_eq!(answers.iter().map(|answer| answer.client).collect::<BTreeSet<_>>(), [1, 2].into());
    assert!(answers.iter().all(|answer| members(answer).settled));
}

#[test]
fn wrong_requests_are_told_what_is_wrong() {
    let (mut world, leader) = cluster(3, 2);
    let unknown = ConfigurationChange::Promote { node: node_id(9) };
    let of_leader = ConfigurationChange::Remove { node: node_id(leader) };
    for (change, words) in [
        (unknown, "node 9 is not a member"),
        (of_leader, "transfer the leadership"),
        (ConfigurationChange::SetQuorum(0), "a quorum of 0 is impossible"),
        (ConfigurationChange::SetQuorum(4), "a quorum of 4 is impossible"),
        (set_address(4, &"a".repeat(300)), "the address of node 4 is longer"),
    ] {
        assert_wrong(&configure(&mut world, leader, change), words);
    }
    let refusal = configure(&mut world, follower(leader), ConfigurationChange::SetQuorum(3)).refusal();
    let known = matches!(&refusal, Refusal::NotLeader { leader: Some(hint) } if hint.node == node_id(leader));
    assert!(known, "{refusal:?}");

    let mut fixed = with_addresses(3, 2, Leadership::Configured(node_id(1)));
    assert_wrong(
        &configure(&mut fixed, 1, ConfigurationChange::SetQuorum(3)),
        "the leader is fixed by --leader",
    );
    let (mut nameless, leader) = World::elected(3, 2);
    let answer = configure(&mut nameless, leader, ConfigurationChange::SetQuorum(3));
    assert_wrong(&answer, "does not know the address of node 1");
}

#[test]
fn an_address_that_was_never_committed_is_forgotten() {
    let (mut world, leader) = cluster(3, 2);
    let other = follower(leader);
    let address = |world: &mut World| world.machine(leader).node.member_addresses()[&node_id(other)].clone();
    note_link(&mut world, leader, other, "elsewhere:1", Ok(()));
    world.request(leader, 1, 1, Operation::Configure(set_address(other, "elsewhere:1")));
    world.finish(leader);
    assert_eq!(address(&mut world), "elsewhere:1");
    world.isolate(leader);
    let leads = |world: &mut World, id| world.status_without_rest(id).status().role == Role::Leader;
    while !(1..=3).any(|id| id != leader && leads(&mut world, id)) {
        world.advance(HEARTBEAT);
        world.settle();
        assert!(world.now < Duration::from_secs(60), "no node is elected");
    }
    world.meet_all();
    for _ in 0..5 {
        world.settle();
        world.advance(HEARTBEAT);
    }
    assert_eq!(address(&mut world), format!("host:{other}"), "the next leader does not have the entry");
}

#[test]
fn a_learner_that_is_not_there_cannot_vote_yet() {
    let (mut world, leader) = cluster(3, 2);
    members(&configure(&mut world, leader, set_address(4, "host:4")));
    let answer = configure(&mut world, leader, ConfigurationChange::Promote { node: node_id(4) });
    assert_not_ready(&answer, "node 4 cannot be reached");
}

#[test]
fn a_node_that_joins_is_not_told_of_an_admission_that_may_be_truncated() {
    let (mut world, leader) = cluster(3, 2);
    let other = follower(leader);
    let before = members(&configure(&mut world, leader, set_address(4, "host:4")));
    world.replace(other);
    world.meet_all();
    for _ in 0..3 {
        world.settle();
        world.advance(HEARTBEAT);
    }
    let newcomer = world.identity(other);
    world.request(leader, 1, 1, Operation::Admit { node: newcomer.node });
    assert!(world.machine(leader).node.replica().unwrap().members().has(newcomer), "it is in the log");
    let told = members(&world.ask_without_rest(leader, Operation::Members));
    assert!(told.settled);
    assert_eq!(told.configuration, before.configuration);
}

#[test]
fn a_leader_that_is_cut_off_does_not_know_the_result_and_the_next_one_can_be_asked_again() {
    let (mut world, leader) = cluster(3, 2);
    world.request(leader, 1, 1, Operation::Configure(ConfigurationChange::SetQuorum(3)));
    world.isolate(leader);
    for _ in 0..30 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    let answers = world.answers(leader);
    assert!(matches!(answers[..], [ref answer] if matches!(answer.outcome(), Outcome::Unknown { .. })));
    world.meet_all();
    let leader = world.wait_for_leader();
    members(&configure(&mut world, leader, ConfigurationChange::SetQuorum(3)));
    world.advance(HEARTBEAT);
    world.settle();
    for id in [1, 2, 3] {
        let reported = members(&world.ask(id, Operation::Members));
        assert_eq!((reported.settled, reported.configuration.quorums().quorum()), (true, 3), "node {id}");
    }
}

#[test]
fn a_removed_node_can_be_stopped_only_when_another_one_leads() {
    let (mut world, first) = cluster(3, 2);
    let removed = follower(first);
    let other = 6 - first - removed;
    let remove = || Operation::Configure(ConfigurationChange::Remove { node: node_id(removed) });
    world.request(first, 1, 1, remove());
    for id in [removed, other] {
        world.deliver(id);
        world.work_log(id);
    }
    world.restart(first); // Its own log does not have the change yet.
    world.meet_all();
    while world.status_without_rest(removed).status().role != Role::Leader {
        world.now += HEARTBEAT;
        world.event(removed, Event::Tick); // No other node campaigns.
        world.settle();
        assert!(world.now < Duration::from_secs(60), "it is not elected");
    }
    world.finish(removed); // The leader records that the change is committed.
    world.settle();
    world.isolate(other);
    world.request(removed, 1, 1, remove());
    for _ in 0..5 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    assert!(members(&world.ask_without_rest(removed, Operation::Members)).settled);
    assert!(world.answers(removed).is_empty(), "node {first} cannot be elected without node {other}");
    world.meet_all();
    for _ in 0..10 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    let answers = world.answers(removed);
    assert!(matches!(&answers[..], [answer] if members(answer).settled));
}

#[test]
fn a_leader_that_was_paused_does_not_confirm_a_quorum_that_was_changed_since() {
    let (mut world, old) = cluster(3, 2);
    world.links.retain(|(from, to)| *from != old && *to != old);
    let others: Vec<_> = world.ids().filter(|id| *id != old).collect();
    let pass_without_old = |world: &mut World| {
        for _ in 0..60 {
            world.now += HEARTBEAT;
            others.iter().for_each(|id| world.event(*id, Event::Tick));
            world.settle();
        }
    };
    pass_without_old(&mut world);
    let new = *others.iter().find(|id| world.machine(**id).node.replica().unwrap().is_leader()).unwrap();
    world.request(new, 1, 1, Operation::Configure(ConfigurationChange::SetQuorum(1)));
    pass_without_old(&mut world);
    assert_eq!(members(&world.answers(new)[0]).configuration.quorums().quorum(), 1);

    world.request(old, 1, 1, Operation::Configure(ConfigurationChange::SetQuorum(2)));
    assert!(world.answers(old).is_empty());
    world.advance(HEARTBEAT);
    world.advance(world.settings.election_timeout);
    assert!(matches!(world.answers(old)[0].outcome(), Outcome::Unknown { .. }));
}

#[test]
fn after_a_crash_of_all_nodes_only_a_removal_waits_for_a_dead_member() {
    let (mut world, leader) = cluster(3, 2);
    members(&configure(&mut world, leader, ConfigurationChange::SetQuorum(3)));
    world.ids().for_each(|id| world.restart(id));
    for (id, other) in [(1, 2), (2, 1)] {
        world.meet(id, other).unwrap();
    }
    let leader = world.wait_for_leader();
    assert!(members(&world.ask(leader, Operation::Members)).settled, "a node can join");
    members(&configure(&mut world, leader, ConfigurationChange::SetQuorum(3)));
    world.request(leader, 1, 1, Operation::Configure(ConfigurationChange::Remove { node: node_id(4) }));
    pass(&mut world, 30);
    assert!(matches!(world.answers(leader)[0].outcome(), Outcome::Unknown { .. }));
}

#[test]
fn a_member_that_works_keeps_its_address_unless_it_answers_at_the_new_one() {
    let (mut world, leader) = cluster(3, 3);
    let other = follower(leader);
    let last = world.status(leader).status().last;
    for (found, words) in [(Some("node 9 answers"), "(node 9 answers)"), (None, "(no answer in time)")] {
        note_link(&mut world, leader, other, &format!("host:{other}"), Ok(()));
        world.request(leader, 1, 1, Operation::Configure(set_address(other, "wrong:1")));
        match found {
            Some(why) => note_link(&mut world, leader, other, "wrong:1", Err(why)),
            None => pass(&mut world, 20),
        }
        assert_wrong(&world.answers(leader)[0], words);
    }
    assert_eq!(world.status(leader).status().last, last, "nothing is appended");
}

#[test]
fn a_member_that_is_not_reached_gets_an_address_when_it_answers_there() {
    let (mut world, leader) = cluster(3, 2);
    let other = follower(leader);
    world.request(leader, 1, 1, Operation::Configure(set_address(other, "wrong:1")));
    world.request(leader, 2, 1, Operation::Configure(set_address(other, "new:1")));
    assert_wrong(&world.answers(leader)[0], "at wrong:1");
    note_link(&mut world, leader, other, "new:1", Err("connection refused"));
    pass(&mut world, 3);
    assert!(world.answers(leader).is_empty(), "it may still be starting");
    note_link(&mut world, leader, other, "new:1", Ok(()));
    pass(&mut world, 3);
    let changed = members(&world.answers(leader)[0]).configuration;
    assert_eq!(changed.member(node_id(other)).unwrap().address, "new:1");
}

#[test]
fn a_recorded_address_is_confirmed_only_if_the_member_answers_there() {
    let (mut world, leader) = cluster(3, 2);
    let other = follower(leader);
    let address = format!("host:{other}");
    let ask = |world: &mut World, at: &str, found| {
        note_link(world, leader, other, at, found);
        configure(world, leader, set_address(other, &address))
    };
    assert_not_ready(&ask(&mut world, &address, Err("node 9 answers")), "node 9 answers");
    assert_wrong(&ask(&mut world, "moved:1", Ok(())), "it answers at moved:1");
    members(&ask(&mut world, &address, Ok(())));
}

#[test]
fn a_leader_lets_another_one_try_its_new_address() {
    let (mut world, first) = cluster(3, 2);
    assert_not_ready(&configure(&mut world, first, set_address(first, "new:1")), "another node has to lead");
    let next = world.wait_for_leader();
    assert_ne!(next, first);
    assert_eq!(members(&world.ask(next, Operation::Members)).index, 0);
}

#[test]
fn a_checkpoint_has_the_members_of_its_index_however_many_changes_are_applied_with_it() {
    let mut world = World::led(3, 2, Leadership::Elected, |settings| {
        settings.replica_addresses = (1..=3).map(|id| (node_id(id), format!("host:{id}"))).collect();
        settings.checkpoint_interval_bytes = 50_000;
    })
    .form();
    let leader = world.wait_for_leader();
    let away = follower(leader);
    world.isolate(away);
    world.ask(leader, set("large", &"v".repeat(50_000))).receipt();
    for _ in 0..20 {
        members(&configure(&mut world, leader, set_address(4, "host:4")));
        members(&configure(&mut world, leader, ConfigurationChange::Remove { node: node_id(4) }));
    }
    world.meet_all();
    let (from, now) = (world.identity(leader), world.now);
    for _ in 0..10 {
        world.deliver(leader);
        // The follower takes all appends that wait for it in one iteration.
        while let Some((_, bytes)) = world.machine(away).inbox.pop_front() {
            world.machine(away).handle(now, Event::message(from, &bytes).unwrap());
        }
        world.finish(away);
        world.work_log(away);
    }
    let [early, late] = [leader, away].map(|id| world.machine(id).checkpoints.clone());
    assert_eq!((early.len(), &early), (1, &late));
}
