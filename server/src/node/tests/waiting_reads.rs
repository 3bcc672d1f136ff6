//! Tests of waiting reads, and of clients that do not read their answers.

use super::disks::log_is_blocked;
use super::expiry::{jump, set_expiring};
use super::*;
use crate::support::mutant::{Mutant, shows};

/// A cluster with a follower that lacks an entry, and a session token for that entry.
fn behind() -> (World, Consistency) {
    let mut world = World::formed(3, 2);
    world.isolate(3);
    let index = world.ask(1, set("a", "1")).receipt().index;
    (world, Consistency::Session(Token { term: 1, index }))
}

fn ask_patiently(world: &mut World, client: ClientId, id: u64, consistency: Consistency) {
    let request = Request { id, deadline_ms: u32::MAX, operation: get(consistency, "a") };
    world.event(3, Event::Request { client, request: request.into() });
}

#[test]
fn nobody_reads_for_a_client_that_has_gone() {
    let (mut world, seen) = behind();
    ask_patiently(&mut world, 7, 1, seen);
    ask_patiently(&mut world, 8, 1, seen);
    world.event(3, Event::ClientClosed(7));
    assert!(world.machine(3).node.is_busy(), "the other one waits");
    world.event(3, Event::ClientClosed(8));
    assert!(!world.machine(3).node.is_busy());
}

#[test]
fn reads_that_wait_for_the_same_entry_each_have_their_own_deadline() {
    let (mut world, seen) = behind();
    for (id, deadline_ms) in [(1, 300), (2, 100), (3, 200)] {
        let request = Request { id, deadline_ms, operation: get(seen, "a") };
        world.event(3, Event::Request { client: 7, request: request.into() });
    }
    for id in [2, 3, 1] {
        world.advance(Duration::from_millis(100));
        assert_eq!(world.only_answer(3).id(), id);
    }
    assert!(!world.machine(3).node.is_busy());
}

#[test]
fn reads_that_waited_are_answered_when_their_client_has_taken_what_it_was_told() {
    shows(Mutant::ReadsWithoutBound, || {
        let (mut world, seen) = behind();
        ask_patiently(&mut world, 7, 1, seen);
        ask_patiently(&mut world, 8, 1, seen);
        world.request(3, 7, 2, get(seen, "a")); // This read waits for one second.
        world.machine(3).effects.slow.insert(7);
        world.meet_all();
        world.settle();
        let told = |world: &mut World| -> Vec<_> {
            world.answers(3).iter().map(|answer| (answer.client, answer.id())).collect()
        };
        assert_eq!(told(&mut world), [(8, 1)]);
        world.finish(3);
        assert!(!world.machine(3).node.has_more_to_do(), "it does not try again and again");
        world.advance(Duration::from_secs(2));
        let overdue = world.answers(3);
        assert!(matches!(overdue[0].refusal(), Refusal::Overloaded(_)), "{:?}", overdue[0].outcome());
        assert_eq!(overdue.len(), 1);
        world.machine(3).effects.slow.clear();
        world.finish(3);
        assert_eq!(told(&mut world), [(7, 1)]);
        world.finish(3);
        assert!(!world.machine(3).node.is_busy());
    });
}

#[test]
fn another_iteration_is_due_while_there_are_answers_that_the_last_one_had_no_room_for() {
    let (mut world, seen) = behind();
    ask_patiently(&mut world, 7, 1, seen);
    ask_patiently(&mut world, 8, 1, seen);
    world.machine(3).effects.slow.insert(7);
    world.meet_all();
    // Node 3 handles each message in a separate iteration of its event loop. So its last iteration is the one that
    // answers a read.
    while world.machine(3).answers.is_empty() {
        match world.machine(3).inbox.pop_front() {
            Some((from, bytes)) => {
                let from = world.identity(from.get());
                world.event(3, Event::message(from, &bytes).unwrap());
            }
            None => {
                world.work_log(3);
                world.deliver(1);
            }
        }
    }
    assert!(world.machine(3).node.has_more_to_do());
    world.event(3, Event::ClientClosed(7));
    assert!(!world.machine(3).node.has_more_to_do());
}

#[test]
fn reads_that_are_held_for_a_slow_client_cost_an_iteration_no_more_than_one() {
    let (mut world, seen) = behind();
    (1..=100).for_each(|id| ask_patiently(&mut world, 7, id, seen));
    world.machine(3).effects.slow.insert(7);
    world.meet_all();
    world.settle();
    world.machine(3).effects.looks_for_room.set(0);
    world.finish(3);
    assert_eq!(world.machine(3).effects.looks_for_room.get(), 1);
    world.machine(3).effects.slow.clear();
    world.finish(3);
    let told: Vec<_> = world.answers(3).iter().map(Answer::id).collect();
    assert!(told.into_iter().eq(1..=100), "all are answered, in their order");
}

#[test]
fn an_iteration_answers_few_large_reads_and_the_next_ones_the_others() {
    let mut world = World::formed(1, 1);
    world.ask(1, set("a", &"v".repeat(limits::VALUE_BYTES_MAX))).receipt();
    let now = world.now;
    for consistency in [Consistency::Local, Consistency::Linearizable] {
        let machine = world.machine(1);
        for client in 1..=50 {
            let request = Request { id: 1, deadline_ms: 0, operation: get(consistency, "a") };
            machine.handle(now, Event::Request { client, request: request.into() });
        }
        let (mut iterations, mut clients) = (Vec::new(), BTreeSet::new());
        while iterations.is_empty() || world.machine(1).node.has_more_to_do() {
            world.finish(1);
            let answers = world.answers(1);
            iterations.push(answers.len());
            clients.extend(
                answers.iter().filter(|answer| value(answer).1.is_some()).map(|answer| answer.client),
            );
        }
        assert!(iterations.iter().all(|answered| (1..=10).contains(answered)), "{iterations:?}");
        assert_eq!((iterations.iter().sum::<usize>(), clients.len()), (50, 50), "all are answered, once");
    }
}

#[test]
fn a_read_without_a_deadline_does_not_wait_for_an_entry_that_may_never_come() {
    let (mut world, seen) = behind();
    let request = Request { id: 1, deadline_ms: 0, operation: get(seen, "a") };
    world.event(3, Event::Request { client: 7, request: request.into() });
    assert!(matches!(world.answers(3)[0].refusal(), Refusal::Behind { .. }));
}

/// The refusal of a linearizable read of `k` at the leader, whose 50 ms pass while no log is written.
fn refusal_in_time(world: &mut World, leader: u8) -> String {
    let request = Request { id: 1, deadline_ms: 50, operation: get(Consistency::Linearizable, "k") };
    world.event(leader, Event::Request { client: 7, request: request.into() });
    for _ in 0..3 {
        world.ids().for_each(|id| world.deliver(id));
        world.finish(leader);
    }
    world.advance(Duration::from_millis(50));
    world.answers(leader).iter().find(|answer| answer.client == 7).unwrap().refusal().to_string()
}

#[test]
fn a_read_that_times_out_at_the_leader_says_what_it_has_waited_for() {
    for (has_write, is_full, words) in [
        (true, false, "too few nodes have confirmed"),
        (false, true, "too few nodes have confirmed"),
        (true, true, "must store an entry before this read"),
    ] {
        let (mut world, leader) = World::elected(3, 2);
        world.mute(leader);
        if has_write {
            world.request(leader, 1, 1, set("other", "v"));
        }
        if is_full {
            world.event(leader, log_is_blocked(std::io::ErrorKind::StorageFull));
        }
        let refusal = refusal_in_time(&mut world, leader);
        assert!(refusal.contains(words), "{has_write}, {is_full}: {refusal}");
    }
    let (mut world, leader) = World::elected(3, 2);
    set_expiring(&mut world, leader, &["k"]);
    jump(&mut world, leader, 501);
    let refusal = refusal_in_time(&mut world, leader);
    assert!(refusal.contains("a key has expired"), "{refusal}");
}

#[test]
fn a_read_does_not_wait_for_the_entry_of_an_earlier_one() {
    let (mut world, seen) = behind();
    ask_patiently(&mut world, 7, 1, Consistency::Session(Token { term: 1, index: 99 }));
    ask_patiently(&mut world, 7, 2, seen);
    world.meet_all();
    let answer = world.only_answer(3);
    assert!(answer.id() == 2 && value(&answer).1.is_some());
}

#[test]
fn a_client_with_many_large_reads_does_not_make_another_wait_for_all_of_them() {
    let mut world = World::formed(1, 1);
    world.ask(1, set("a", &"v".repeat(limits::VALUE_BYTES_MAX))).receipt();
    let now = world.now;
    for client in [1; 20].into_iter().chain([2]) {
        let request = Request { id: 1, deadline_ms: 0, operation: get(Consistency::Local, "a") };
        world.machine(1).handle(now, Event::Request { client, request: request.into() });
    }
    (0..10).for_each(|_| world.finish(1));
    let clients = Vec::from_iter(world.answers(1).iter().map(|answer| answer.client));
    assert_eq!((clients.len(), clients.last()), (21, Some(&1)));
}
