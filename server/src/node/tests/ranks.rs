//! Tests of who leads, and of what nodes report, when one of them is slow or handicapped (R44, R45).

use quorate_protocol::health::ProblemKind;
use quorate_protocol::request::CONGESTED_PING_MS;
use quorate_protocol::vitals::Rank;

use super::failover::{cluster, leader_of, lose};
use super::*;

const SLOW: Duration = Duration::from_millis(1500);

/// Lets time pass. The leader gets a write at each heartbeat.
fn work(world: &mut World, seconds: u32) {
    for _ in 0..20 * seconds {
        world.ids().for_each(|id| world.request(id, 2, 1, set("key", "value")));
        world.advance(HEARTBEAT);
        world.settle();
        world.ids().for_each(|id| _ = world.answers(id));
    }
}

fn rank(world: &mut World, id: u8) -> Rank {
    let now = world.now;
    world.machine(id).node.timings(now).rank
}

fn reporting(world: &mut World, kind: ProblemKind) -> Vec<u8> {
    world.ids().filter(|id| world.machine(*id).node.health().problem(kind).is_some()).collect()
}

fn term(world: &mut World, id: u8) -> u64 {
    world.machine(id).node.replica().unwrap().term()
}

#[test]
fn a_leader_with_a_slow_disk_says_so_and_gives_way() {
    let (mut world, leader, [next, _]) = cluster();
    world.machine(leader).sync = SLOW;
    work(&mut world, 3);
    assert_eq!(leader_of(&mut world, leader), Some(next));
    assert_eq!(reporting(&mut world, ProblemKind::SlowDisk), [leader]);
    world.machine(leader).sync = Duration::ZERO;
    work(&mut world, 2);
    assert_eq!((rank(&mut world, leader), reporting(&mut world, ProblemKind::SlowDisk)), (Rank::Fit, vec![]));
}

#[test]
fn a_node_that_has_waited_for_its_slow_disk_reports_it_at_once() {
    let (mut world, _, [slow, _]) = cluster();
    world.machine(slow).sync = SLOW;
    work(&mut world, 1);
    assert!(reporting(&mut world, ProblemKind::SlowDisk).is_empty());
    // A node gets no tick while it stores a vote.
    world.now += 2 * SLOW;
    world.event(slow, Event::Tick);
    assert_eq!(reporting(&mut world, ProblemKind::SlowDisk), [slow]);
}

#[test]
fn a_node_reports_a_disk_that_was_slow_to_store_its_vote() {
    for (took, is_reported) in [(SLOW / 2, false), (2 * SLOW, true)] {
        let (mut world, leader, [fast, slow]) = cluster();
        let before = term(&mut world, leader);
        lose(&mut world, leader, LinkFault::NotListening);
        while term(&mut world, fast) == before {
            world.advance(HEARTBEAT);
            world.deliver(slow);
            world.deliver(fast);
        }
        world.deliver(slow);
        world.now += took;
        world.event(slow, Event::Tick);
        assert_eq!(reporting(&mut world, ProblemKind::SlowDisk).contains(&slow), is_reported);
    }
}

#[test]
fn a_leader_whose_followers_are_all_slow_is_late_and_stays() {
    let (mut world, leader, followers) = cluster();
    let before = term(&mut world, leader);
    followers.into_iter().for_each(|id| world.machine(id).sync = SLOW);
    work(&mut world, 5);
    assert_eq!((rank(&mut world, leader), term(&mut world, leader)), (Rank::Late, before));
    assert_eq!(reporting(&mut world, ProblemKind::SlowDisk), followers);
}

#[test]
fn a_leader_whose_disk_slows_down_one_write_before_the_others_stays() {
    for do_others_slow_down in [true, false] {
        let (mut world, leader, followers) = cluster();
        world.machine(leader).sync = SLOW;
        world.ask(leader, set("key", "first")).receipt();
        if do_others_slow_down {
            followers.into_iter().for_each(|id| world.machine(id).sync = SLOW);
        }
        world.ask(leader, set("key", "second")).receipt();
        // No further write shows how slow the disks are, as between two renewals of a lock.
        for _ in 0..100 {
            world.advance(HEARTBEAT);
            world.settle();
        }
        assert_eq!(leader_of(&mut world, leader) == Some(leader), do_others_slow_down);
    }
}

#[test]
fn a_leader_that_an_operator_has_chosen_stays_until_it_gets_worse() {
    let (mut world, leader, [chosen, _]) = cluster();
    world.machine(chosen).sync = SLOW;
    work(&mut world, 1);
    world.ask(leader, Operation::HandOver { to: Some(node_id(chosen)) });
    work(&mut world, 10);
    assert_eq!((leader_of(&mut world, leader), rank(&mut world, chosen)), (Some(chosen), Rank::Handicapped));
    let source = std::io::ErrorKind::StorageFull.into();
    let no_room = LogError::NoRoom { operation: "write", file: "log".into(), source };
    world.event(chosen, Event::Log(LogEvent::Blocked(no_room)));
    work(&mut world, 1);
    assert_ne!(world.wait_for_leader(), chosen);
}

#[test]
fn a_node_with_a_slow_disk_succeeds_neither_a_leader_that_stops_nor_one_that_dies() {
    for dies in [false, true] {
        let (mut world, leader) = World::elected(5, 3);
        let others: Vec<_> = world.ids().filter(|id| *id != leader).collect();
        world.machine(others[0]).sync = SLOW;
        work(&mut world, 1);
        let (before, now) = (term(&mut world, leader), world.now);
        match dies {
            true => lose(&mut world, leader, LinkFault::NotListening),
            false => world.machine(leader).node.stop(now),
        }
        work(&mut world, 1);
        assert!(leader_of(&mut world, others[0]).is_some_and(|next| others[1..].contains(&next)));
        assert_eq!(term(&mut world, others[0]), before + 1);
    }
}

#[test]
fn a_candidate_waits_for_the_vote_of_a_slow_disk() {
    let (mut world, leader, [fast, slow]) = cluster();
    world.machine(slow).sync = SLOW;
    work(&mut world, 1);
    let before = term(&mut world, leader);
    lose(&mut world, leader, LinkFault::NotListening);
    while term(&mut world, fast) == before {
        world.advance(HEARTBEAT);
        [slow, fast].into_iter().for_each(|id| world.deliver(id));
    }
    for _ in 0..(2 * SLOW).as_millis() / HEARTBEAT.as_millis() {
        world.now += HEARTBEAT;
        world.event(fast, Event::Tick);
    }
    world.settle();
    assert_eq!((leader_of(&mut world, fast), term(&mut world, fast)), (Some(fast), before + 1));
}

#[test]
fn a_full_leader_gives_way_only_if_a_quorum_has_more_memory() {
    for larger in 0..=2 {
        let mut world =
            World::led(3, 2, Leadership::Elected, |settings| settings.memory_bytes_max = 100_000).form();
        let leader = world.wait_for_leader();
        world.settings.memory_bytes_max *= 10;
        world.ids().filter(|id| *id != leader).take(larger).for_each(|id| world.restart(id));
        world.meet_all();
        work(&mut world, 1);
        let value = "v".repeat(200_000);
        assert_eq!(world.ask(leader, set("large", &value)).refusal(), Obstacle::MemoryFull.into());
        work(&mut world, 3);
        assert_eq!(world.wait_for_leader() != leader, larger == 2, "{larger}");
    }
}

#[test]
fn a_leader_that_reaches_too_few_gives_way_to_a_node_that_reaches_all() {
    let (mut world, leader) = World::elected(3, 3);
    let others: Vec<_> = world.ids().filter(|id| *id != leader).collect();
    world.links.remove(&(leader, others[0]));
    work(&mut world, 4);
    world.ask(others[1], set("key", "value")).receipt();
}

#[test]
fn both_ends_report_a_link_that_drops_all_messages_one_way() {
    let (mut world, leader, followers) = cluster();
    world.links.remove(&followers.into());
    work(&mut world, 3);
    assert_eq!(reporting(&mut world, ProblemKind::SlowLink), followers);
    assert_eq!(rank(&mut world, leader), Rank::Fit);
}

#[test]
fn a_follower_is_as_far_behind_as_its_messages_have_waited() {
    let mut world = World::formed(3, 2);
    let mut under_way = VecDeque::new();
    for beat in 0..200 {
        world.request(1, 1, 1, set("key", "value"));
        world.advance(HEARTBEAT);
        [2, 1].into_iter().for_each(|id| {
            world.deliver(id);
            world.work_log(id);
        });
        // The link to node 3 carries half of what is sent.
        under_way.push_back(std::mem::take(&mut world.machine(3).inbox));
        if beat % 2 == 1 {
            world.machine(3).inbox = under_way.pop_front().unwrap();
            world.deliver(3);
            world.work_log(3);
        }
    }
    let now = world.now;
    let behind = world.machine(3).node.behind(now).unwrap();
    assert!(behind.abs_diff(100 * HEARTBEAT) <= 7 * HEARTBEAT, "{behind:?}");
}

#[test]
fn a_follower_that_was_paused_does_not_take_old_messages_for_new() {
    let mut world = World::formed(3, 2);
    world.now += HEARTBEAT;
    world.event(1, Event::Tick);
    world.now += Duration::from_secs(20);
    world.event(3, Event::Tick);
    world.deliver(3);
    let now = world.now;
    assert!(world.machine(3).node.behind(now) > Some(Duration::from_secs(19)));
}

#[test]
fn calls_that_a_client_gives_up_count_against_a_leader_only_if_its_links_have_queues() {
    let cases = [(CONGESTED_PING_MS, true, false), (CONGESTED_PING_MS, false, true), (0, true, true)];
    // Without writes, it is the answers to reads that fill the links.
    for ((deadline_ms, has_queues, stays), has_writes) in
        cases.into_iter().flat_map(|case| [(case, true), (case, false)])
    {
        let (mut world, leader, followers) = cluster();
        for _ in 0..60 {
            let arrived = std::mem::take(&mut world.machine(leader).inbox);
            let request = Request { id: 1, deadline_ms, operation: Operation::Ping }.into();
            world.event(leader, Event::Request { client: 1, request });
            if has_writes {
                world.request(leader, 1, 2, set("key", "value"));
            }
            world.advance(HEARTBEAT);
            // The answers of the last heartbeat arrive only now.
            let later = std::mem::replace(&mut world.machine(leader).inbox, arrived);
            world.deliver(leader);
            world.machine(leader).inbox = later;
            followers.repeat(8).into_iter().for_each(|id| world.deliver(id));
            world.ids().for_each(|id| world.work_log(id));
            if !has_queues {
                world.settle();
            }
        }
        assert_eq!(leader_of(&mut world, leader) == Some(leader), stays, "with writes: {has_writes}");
    }
}

#[test]
fn a_leader_whose_certificate_has_expired_gives_way_only_to_a_node_with_a_valid_one() {
    let (mut world, leader, [_, renewed]) = cluster();
    world.ids().for_each(|id| world.machine(id).effects.is_certificate_out_of_date = true);
    for next in [leader, renewed] {
        work(&mut world, 3);
        assert_eq!(leader_of(&mut world, leader), Some(next));
        world.machine(renewed).effects.is_certificate_out_of_date = false;
    }
}
