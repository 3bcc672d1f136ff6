//! Tests of wall clocks that are wrong or jump (R40).

use quorate_protocol::extension::{Condition, Expiry, Keys, Step, WriteResult};
use quorate_protocol::health::ProblemKind;

use super::failover::{cluster, leader_of, lose, run_briefly};
use super::steps::{put, steps, written};
use super::*;
use crate::support::mutant::{Mutant, shows};

const HOUR_MS: u64 = 3_600_000;
const NONE: [u8; 0] = [];

fn step_clock(world: &mut World, id: u8, hours: i64) {
    let clock = &mut world.machine(id).effects.wall_clock;
    *clock = clock.saturating_add_signed(hours * HOUR_MS as i64);
}

fn wait(world: &mut World, seconds: u32) {
    for _ in 0..20 * seconds {
        world.advance(HEARTBEAT);
        world.settle();
    }
}

/// The nodes that say that their clock differs.
fn alarmed(world: &mut World) -> Vec<u8> {
    world
        .ids()
        .filter(|id| world.machine(*id).node.health().problem(ProblemKind::ClockDiffers).is_some())
        .collect()
}

fn claim(key: &str, ttl_ms: u64) -> extension::Operation<'_> {
    steps([Step { condition: Some(Condition::Absent), ..put(key.as_bytes(), Expiry::After(ttl_ms)) }])
}

/// Whether a lock is free, and now taken for an hour.
fn takes(world: &mut World, leader: u8, key: &str) -> bool {
    matches!(written(&world.ask_extension(leader, 1, claim(key, HOUR_MS))), WriteResult::Applied { .. })
}

/// Checks that one node keeps leading, and removes a new key after its time to live, but not before.
fn assert_leads_and_expires(world: &mut World) {
    let leader = world.wait_for_leader();
    let term = world.status(leader).status().term;
    world.ask_extension(leader, 1, claim("short", 2500)).result();
    for is_there in [true, false] {
        wait(world, 2);
        assert_eq!(world.machine(leader).node.store().get(b"short").is_some(), is_there);
    }
    assert_eq!(world.status(leader).status().term, term);
}

#[test]
fn a_wrong_clock_is_reported_and_its_node_gets_no_leadership_until_it_is_set() {
    for (hours, words) in [(2, "7200.0 s ahead"), (-2, "7200.0 s behind")] {
        let (mut world, leader, [wrong, _]) = cluster();
        step_clock(&mut world, wrong, hours);
        world.restart(wrong);
        world.meet_all();
        wait(&mut world, 2);
        assert_eq!(alarmed(&mut world), [wrong]);
        let text = world.machine(wrong).node.clock_problem().unwrap().text;
        assert!(text.contains(words), "{text}");
        let hand_over = Operation::HandOver { to: Some(node_id(wrong)) };
        assert!(world.ask(leader, hand_over.clone()).refusal().to_string().contains("clock"));

        step_clock(&mut world, wrong, -hours);
        wait(&mut world, 1);
        assert_eq!(alarmed(&mut world), NONE);
        assert!(matches!(world.ask(leader, hand_over).outcome(), Outcome::HandedOver { .. }));
    }
}

#[test]
fn a_node_with_a_wrong_clock_is_passed_over_however_the_leader_goes() {
    let ends: [fn(&mut World, u8); 4] = [
        |world, leader| lose(world, leader, LinkFault::NotListening),
        |world, leader| world.request(leader, 1, 1, Operation::HandOver { to: None }),
        |world, leader| {
            let now = world.now;
            world.machine(leader).node.stop(now);
        },
        |world, leader| {
            world.isolate(leader);
            wait(world, 1);
        },
    ];
    for (end, at) in ends.into_iter().flat_map(|end| [(end, 0), (end, 1)]) {
        let (mut world, leader, followers) = cluster();
        let (wrong, right) = (followers[at], followers[1 - at]);
        step_clock(&mut world, wrong, 2);
        wait(&mut world, 1);
        end(&mut world, leader);
        run_briefly(&mut world);
        assert_eq!(leader_of(&mut world, wrong), Some(right));
        assert_eq!(world.machine(wrong).node.replica().unwrap().elections().stood, 0);
    }
}

#[test]
fn a_node_with_a_wrong_clock_does_not_win_the_first_election() {
    for wrong in 1..=3 {
        let mut world = World::led(3, 2, Leadership::Elected, |_| {});
        step_clock(&mut world, wrong, -2);
        assert_ne!(world.form().wait_for_leader(), wrong);
    }
}

#[test]
fn a_node_with_a_wrong_clock_leads_if_no_other_can_and_gives_way_when_one_has_caught_up() {
    let (mut world, leader, [wrong, behind]) = cluster();
    world.isolate(behind);
    assert!(takes(&mut world, leader, "lock"));
    world.isolate(leader);
    step_clock(&mut world, wrong, 2);
    world.restart(wrong);
    world.meet(wrong, behind).and(world.meet(behind, wrong)).unwrap();
    wait(&mut world, 5);
    assert_eq!(leader_of(&mut world, wrong), Some(behind));
    assert!(!takes(&mut world, behind, "lock"));
}

#[test]
fn a_leader_whose_clock_jumps_keeps_the_time_for_writes_reads_and_expiry_and_gives_way() {
    shows(Mutant::JumpBelieved, || {
        for (m, n, hours) in [(3, 2, 2), (3, 2, -2), (3, 1, 2), (3, 3, -2), (2, 2, 2), (2, 1, -2)] {
            let (mut world, leader) = World::elected(m, n);
            assert!(takes(&mut world, leader, "before"));
            let time = world.machine(leader).effects.wall_clock;
            step_clock(&mut world, leader, hours);
            assert!(!takes(&mut world, leader, "before") && takes(&mut world, leader, "after"));
            let (consistency, keys) = (Consistency::Linearizable, Keys(vec![b"before", b"after"]));
            let answer = world.ask_extension(
                leader,
                1,
                extension::Operation::GetMany { consistency, keys, values: false },
            );
            let extension::Outcome::Records { now, records, .. } = answer.result() else { panic!() };
            assert_eq!(now, time);
            assert!(records.iter().all(|record| record.unwrap().deadline == Some(time + HOUR_MS)));

            wait(&mut world, 2);
            let next = world.wait_for_leader();
            assert_ne!(next, leader);
            assert_eq!(alarmed(&mut world), [leader]);
            assert!(!takes(&mut world, next, "before") && !takes(&mut world, next, "after"));
            assert_leads_and_expires(&mut world);
        }
    });
}

#[test]
fn a_leader_gives_way_to_no_node_that_hears_too_few_for_writes() {
    let (mut world, leader) = World::elected(3, 3);
    world.links.retain(|(from, to)| *from == leader || *to == leader);
    wait(&mut world, 3);
    step_clock(&mut world, leader, 2);
    assert_leads_and_expires(&mut world);
}

#[test]
fn a_configured_leader_that_starts_with_a_wrong_clock_goes_by_the_time_of_the_others() {
    for (m, n, hours) in [(3, 1, 2), (3, 2, -2), (2, 1, 2), (2, 2, -2)] {
        let mut world = World::formed(m, n);
        assert!(takes(&mut world, 1, "lock"));
        step_clock(&mut world, 1, hours);
        world.restart(1);
        wait(&mut world, 1);
        assert!(world.ask_extension(1, 1, claim("lock", 1)).refusal().to_string().contains("clock"));
        world.meet_all();
        wait(&mut world, 2);
        assert!(!takes(&mut world, 1, "lock"));
        assert_eq!(alarmed(&mut world), [1]);
        assert_leads_and_expires(&mut world);
    }
}

#[test]
fn nodes_that_start_with_different_clocks_and_no_majority_both_report_it() {
    let (mut world, _) = World::elected(2, 2);
    step_clock(&mut world, 2, -2);
    world.ids().for_each(|id| world.restart(id));
    world.meet_all();
    wait(&mut world, 4);
    assert_eq!(alarmed(&mut world), [1, 2]);
}

#[test]
fn one_wrong_clock_ends_no_lock_if_all_nodes_were_down_and_one_comes_back_late() {
    for (wrong, hours) in [(1, -2), (2, -2), (1, 2), (2, 2)] {
        let (mut world, leader) = World::elected(3, 2);
        assert!(takes(&mut world, leader, "before"));
        step_clock(&mut world, wrong, hours);
        world.ids().for_each(|id| world.restart(id));
        world.meet(1, 2).and(world.meet(2, 1)).unwrap();
        wait(&mut world, 6);
        let leader = world.wait_for_leader();
        assert!(takes(&mut world, leader, "after"));
        world.meet_all();
        wait(&mut world, 4);
        let leader = world.wait_for_leader();
        assert!(!takes(&mut world, leader, "before") && !takes(&mut world, leader, "after"));
        assert_eq!(alarmed(&mut world), [wrong]);
    }
}

#[test]
fn the_wrong_clock_of_a_stopped_node_completes_no_majority() {
    for way in [1, -1] {
        let (mut world, leader, [stopped, jumping]) = cluster();
        assert!(takes(&mut world, leader, "lock"));
        step_clock(&mut world, stopped, 4 * way);
        wait(&mut world, 1);
        world.isolate(stopped);
        wait(&mut world, 3);
        step_clock(&mut world, jumping, 2 * way);
        wait(&mut world, 2);
        assert!(!alarmed(&mut world).contains(&leader));
        assert!(!takes(&mut world, leader, "lock"));
    }
}

#[test]
fn a_leader_that_can_compare_with_no_other_node_goes_on_and_believes_no_jump() {
    let mut world = World::formed(3, 1);
    assert!(takes(&mut world, 1, "lock"));
    world.restart(1);
    wait(&mut world, 3);
    assert_leads_and_expires(&mut world);
    assert_eq!(alarmed(&mut world), NONE);
    step_clock(&mut world, 1, 2);
    assert_leads_and_expires(&mut world);
    assert!(!takes(&mut world, 1, "lock"));
}

#[test]
fn clocks_that_are_stepped_together_are_believed_without_an_alarm_or_an_election() {
    shows(Mutant::MajorityOfClocksIgnored, || {
        for m in 1..=4 {
            let (mut world, leader) = World::elected(m, m);
            assert!(takes(&mut world, leader, "lock"));
            world.ids().for_each(|id| step_clock(&mut world, id, 2));
            for _ in 0..20 {
                run_briefly(&mut world);
                assert_eq!(alarmed(&mut world), NONE);
            }
            assert!(takes(&mut world, leader, "lock"));
        }
    });
}

#[test]
fn a_cluster_of_one_believes_its_clock_at_once() {
    let mut world = World::formed(1, 1);
    assert!(takes(&mut world, 1, "lock"));
    step_clock(&mut world, 1, 2);
    assert!(takes(&mut world, 1, "lock"));
}

#[test]
fn clocks_that_all_differ_are_reported_and_stop_neither_elections_nor_expiry() {
    for ((m, n), is_from_start) in
        [(2, 2), (3, 1), (3, 3), (4, 3)].into_iter().flat_map(|quorums| [(quorums, true), (quorums, false)])
    {
        let mut world = World::led(m, n, Leadership::Elected, |_| {});
        if !is_from_start {
            world = world.form();
        }
        world.ids().zip([2, -2, 4, -4]).for_each(|(id, hours)| step_clock(&mut world, id, hours));
        world.meet_all();
        wait(&mut world, 4);
        assert!(alarmed(&mut world).len() >= usize::from(m) - 1);
        assert_leads_and_expires(&mut world);
    }
}

#[test]
fn a_clock_that_drifts_away_is_reported_by_its_node_or_by_both_of_two() {
    for (m, expected) in [(3, &[1][..]), (2, &[1, 2])] {
        let mut world = World::formed(m, 2);
        for _ in 0..6 {
            world.machine(1).effects.wall_clock += 400;
            wait(&mut world, 1);
        }
        assert_eq!(alarmed(&mut world), expected);
    }
}

#[test]
fn messages_that_take_seconds_raise_no_alarm() {
    shows(Mutant::DelayTakenForSkew, || {
        for delay_in_heartbeats in [18, 60] {
            let mut world = World::formed(3, 2);
            let mut under_way = VecDeque::from(vec![VecDeque::new(); delay_in_heartbeats]);
            for _ in 0..200 {
                world.advance(HEARTBEAT);
                world.deliver(1);
                world.deliver(2);
                let arrived = under_way.pop_front().unwrap();
                under_way.push_back(std::mem::replace(&mut world.machine(3).inbox, arrived));
                world.deliver(3);
                assert_eq!(alarmed(&mut world), NONE);
            }
        }
    });
}

#[test]
fn a_pause_between_the_readings_of_the_two_clocks_raises_no_alarm() {
    let mut world = World::formed(3, 2);
    world.ids().for_each(|id| step_clock(&mut world, id, 1));
    world.event(1, Event::Tick);
    world.now += Duration::from_millis(HOUR_MS);
    for _ in 0..40 {
        world.advance(HEARTBEAT);
        assert_eq!(alarmed(&mut world), NONE);
        world.settle();
    }
}

#[test]
fn a_leader_that_starts_with_a_wrong_clock_waits_for_the_time_of_a_member_that_connects_back_late() {
    let tick = Duration::from_millis(10);
    for late_ticks in 300..305 {
        let mut world = World::with(3, 2, |settings| settings.heartbeat = 2 * tick).form();
        assert!(takes(&mut world, 1, "lock"));
        step_clock(&mut world, 1, 2);
        world.restart(1);
        for (from, to) in [(1, 2), (2, 1)] {
            world.meet(from, to).unwrap();
            for _ in 0..late_ticks {
                world.advance(tick);
                world.settle();
            }
        }
        assert!(!takes(&mut world, 1, "lock"));
        assert_leads_and_expires(&mut world);
    }
}

#[test]
fn a_leader_with_a_quorum_does_not_wait_for_ever_for_a_member_that_never_answers() {
    let mut world = World::formed(3, 1);
    world.restart(1);
    world.meet(1, 2).unwrap();
    wait(&mut world, 3);
    assert_leads_and_expires(&mut world);
}

#[test]
fn a_leader_with_a_wrong_clock_does_not_give_way_to_a_node_that_could_not_commit() {
    let (mut world, leader) = World::elected(4, 3);
    let others: Vec<_> = world.ids().filter(|id| *id != leader).collect();
    let (remote, full) = (others[0], others[1]);
    world.links.retain(|&(from, to)| from == leader || to == leader || from != remote && to != remote);
    let source = std::io::ErrorKind::StorageFull.into();
    let no_room = LogError::NoRoom { operation: "write", file: "log".into(), source };
    world.event(full, Event::Log(LogEvent::Blocked(no_room)));
    wait(&mut world, 3);
    step_clock(&mut world, leader, 2);
    wait(&mut world, 10);
    let won = world.machine(leader).node.replica().unwrap().elections().won;
    assert_eq!(won, 1);
    assert!(takes(&mut world, leader, "lock"));
}

#[test]
fn a_leader_that_stops_hands_over_to_a_wrong_clock_if_the_other_follower_does_not_catch_up() {
    let (mut world, leader) = World::elected(3, 1);
    let others: Vec<_> = world.ids().filter(|id| *id != leader).collect();
    let wrong = others[0];
    step_clock(&mut world, wrong, 2);
    wait(&mut world, 1);
    world.request(leader, 1, 1, set("key", "value"));
    let now = world.now;
    world.machine(leader).node.stop(now);
    for _ in 0..30 {
        world.advance(HEARTBEAT);
        for id in [leader, wrong] {
            world.ids().for_each(|id| world.deliver(id));
            world.work_log(id);
        }
    }
    assert_eq!(leader_of(&mut world, wrong), Some(wrong));
}
