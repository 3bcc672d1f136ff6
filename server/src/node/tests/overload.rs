//! Tests of a leader whose log is too slow for its writes.

use quorate_protocol::extension::{Action, Condition, Expiry, Step};
use quorate_protocol::region::{self, Page, Parcel, Stamp, Version};

use super::regions::join;
use super::sessions::{open_session, write_in};
use super::steps::steps;
use super::*;

const FLOODER: ClientId = 7;

/// More than an overdue log takes.
fn large() -> String {
    "v".repeat(8 << 10)
}

fn renewal() -> extension::Operation<'static> {
    let condition = Some(Condition::Value(b"0123456789abcdef0123456789abcdef mine"));
    steps([Step { key: b"lock", condition, action: Action::Retime(Expiry::After(10_000)) }])
}

impl World {
    fn last_entry(&mut self, node: u8) -> Index {
        self.machine(node).node.replica().unwrap().last()
    }

    /// Lets heartbeats pass, during which messages arrive and no disk works.
    fn stall(&mut self, heartbeats: u32) {
        for _ in 0..heartbeats {
            self.advance(HEARTBEAT);
            self.ids().chain(self.ids()).for_each(|id| self.deliver(id));
        }
    }

    /// Appends a write, and lets it become overdue. Returns its entry.
    fn congest(&mut self, leader: u8, operation: Operation<'_>) -> Index {
        self.request_within(leader, FLOODER, 100_000, operation);
        self.stall(4);
        self.last_entry(leader)
    }

    fn request_within(&mut self, node: u8, client: ClientId, deadline_ms: u32, operation: Operation<'_>) {
        self.event(
            node,
            Event::Request { client, request: Request { id: 1, deadline_ms, operation }.into() },
        );
    }

    /// Lets the disks work until the leader has no waiting writes.
    fn drain(&mut self, leader: u8) -> Vec<Answer> {
        for _ in 0..100 {
            self.settle();
            self.finish(leader);
        }
        self.answers(leader)
    }
}

#[test]
fn a_write_that_cannot_commit_in_time_is_refused_and_never_appended() {
    let mut world = World::formed(3, 2);
    let last = world.congest(1, set("a", &large()));
    world.request_within(1, 8, 50, set("b", "1"));
    world.stall(3);
    let refusal = world.answers(1)[0].refusal();
    assert_eq!(refusal.to_string(), "the cluster is overloaded: write less");
    assert!(postcard::to_vec(&refusal).unwrap().len() <= 12, "a flood gets thousands of these");
    assert_eq!((world.drain(1).len(), world.last_entry(1)), (1, last));
}

#[test]
fn waiting_writes_keep_their_order_and_connections_take_turns() {
    let mut world = World::formed(3, 2);
    let last = world.congest(1, set("a", &large()));
    for (client, id) in [(FLOODER, 2), (FLOODER, 3), (FLOODER, 4), (8, 5)] {
        world.request(1, client, id, set("a", &large()));
    }
    assert_eq!(world.last_entry(1), last);
    let done: Vec<_> =
        world.drain(1).iter().map(|answer| (answer.id(), answer.receipt().index - last)).collect();
    assert_eq!(done, [(1, 0), (5, 1), (2, 2), (3, 3), (4, 4)]);
}

#[test]
fn a_retry_gets_back_its_place_among_the_waiting_writes_of_its_session_unless_it_is_a_floods() {
    for (is_flood, order) in [(false, [1, 2, 3, 4]), (true, [3, 1, 4, 2])] {
        let mut world = World::formed(3, 2);
        let session = open_session(&mut world, 1);
        world.congest(1, set("a", &large()));
        for sequence in [3, 1, 4, 2] {
            let (deadline_ms, value) = (100_000, large());
            let request =
                Request { id: sequence, deadline_ms, operation: write_in(session, sequence, &value) };
            world.event(1, Event::Request { client: 8, request: request.into() });
            if is_flood && sequence == 3 {
                world.request_within(1, 8, 50, set("b", "1"));
                world.stall(3);
                assert!(matches!(world.answers(1)[0].refusal(), Refusal::Overloaded(_)));
            }
        }
        assert_eq!(Vec::from_iter(world.drain(1)[1..].iter().map(Answer::id)), order);
    }
}

#[test]
fn small_writes_pass_large_ones_of_any_number_of_connections() {
    for flooders in [1, 10] {
        let mut world = World::formed(3, 2);
        world.congest(1, set("a", &large()));
        (0..20).for_each(|id| world.request(1, 100 + id % flooders, id, set("a", &large())));
        (0..20).for_each(|id| world.request(1, 8, id, set("b", "1")));
        let clients: Vec<_> = world.drain(1)[1..].iter().map(|answer| answer.client).collect();
        assert_eq!((clients.len(), clients.iter().position(|client| *client != 8)), (40, Some(20)));
    }
}

#[test]
fn the_refusal_of_a_flood_shortens_only_its_own_waits() {
    let mut world = World::formed(3, 2);
    world.congest(1, set("a", &large()));
    let timeout_ms = 20 * HEARTBEAT.as_millis() as u32;
    world.request_within(1, FLOODER, timeout_ms, set("a", "1"));
    world.stall(6);
    [FLOODER, 8].into_iter().for_each(|client| world.request_within(1, client, timeout_ms, set("b", "1")));
    world.stall(16);
    let refused: Vec<_> = world.answers(1).iter().map(|answer| answer.client).collect();
    assert_eq!(refused, [FLOODER; 2]);
    world.drain(1).iter().find(|answer| answer.client == 8).unwrap().receipt();
}

#[test]
fn parcels_of_regions_take_their_turn_and_keep_their_order() {
    let (mut world, [to, from, _]) = join(World::formed(3, 2), true);
    let last = world.congest(1, set("a", &large()));
    for after in [0, 500] {
        let delete = |key| Version { key: format!("s/{key}").into(), stamp: Stamp::default(), content: None };
        let through = after + 500;
        let versions = (after..through).map(delete).collect();
        let parcel = Parcel::new(Page { roster: None, from, to, after, through, versions, end: None }, 0);
        let request = region::Request::Step(region::Step::Deliver(parcel.into()));
        world.request_extension(1, 9, extension::Operation::Region(request.into()));
    }
    (0..3).for_each(|id| world.request(1, 8, id, set("local", "1")));
    assert_eq!(world.last_entry(1), last);
    let clients: Vec<_> = world.drain(1).iter().map(|answer| answer.client).collect();
    assert_eq!(clients, [FLOODER, 8, 8, 8, 9, 9]);
    assert_eq!(world.machine(1).node.store().region().unwrap().state().peer(from).unwrap().merged, 1000);
}

#[test]
fn the_waiting_writes_of_a_client_that_has_gone_are_dropped() {
    let mut world = World::formed(3, 2);
    let last = world.congest(1, set("a", &large()));
    world.request(1, 8, 1, set("b", "1"));
    world.event(1, Event::ClientClosed(8));
    assert_eq!((world.drain(1).len(), world.last_entry(1)), (1, last));
}

#[test]
fn renewals_of_locks_and_new_sessions_pass_waiting_writes() {
    let mut world = World::formed(3, 2);
    world.ask_extension(1, 1, renewal());
    let last = world.congest(1, set("a", &large()));
    world.request(1, FLOODER, 2, set("a", "waits"));
    world.request_extension(1, FLOODER, renewal());
    world.request(1, FLOODER, 3, Operation::OpenSession);
    assert_eq!(world.last_entry(1), last + 2);
}

#[test]
fn entries_with_priority_do_not_keep_a_large_write_out() {
    let mut world = World::formed(3, 2);
    (0..200).for_each(|client| world.request(1, client, 1, Operation::OpenSession));
    let last = world.congest(1, Operation::OpenSession);
    world.request(1, 8, 1, set("a", &large()));
    assert_eq!(world.last_entry(1), last + 1);
}

#[test]
fn a_write_that_is_larger_than_the_window_does_not_wait_for_an_empty_log() {
    let mut world = World::with(3, 2, |settings| settings.uncommitted_bytes_max = 8 << 20).form();
    world.request(1, FLOODER, 1, set("a", &"v".repeat(150 << 10)));
    world.deliver(2);
    [1, 2].into_iter().for_each(|id| world.work_log(id));
    world.request(1, FLOODER, 2, set("a", &"v".repeat(150 << 10)));
    let last = world.last_entry(1);
    world.request(1, 8, 1, set("b", &"v".repeat(900 << 10)));
    assert_eq!(world.last_entry(1), last);

    world.deliver(1); // Only the first write commits.
    world.finish(1);
    assert_eq!((world.answers(1).len(), world.last_entry(1)), (1, last + 1));
}

#[test]
fn waiting_writes_fill_an_empty_window_in_two_batches() {
    let mut world = World::formed(3, 2);
    world.request(1, FLOODER, 1, set("a", &large().repeat(33)));
    let last = world.last_entry(1);
    (0..60).for_each(|id| world.request(1, 8, id, set("b", &large())));
    world.deliver(2);
    [1, 2].into_iter().for_each(|id| world.work_log(id));
    world.deliver(1);
    let appended = [(); 2].map(|()| {
        world.finish(1);
        world.last_entry(1) - last
    });
    assert!(matches!(appended, [1..40, 60]), "{appended:?}");
}

#[test]
fn a_refusal_is_no_sign_of_overload_if_the_timeout_was_too_short_for_two_commits() {
    let reports_overload = |timeout_ms| {
        let mut world = World::formed(3, 2);
        world.request(1, FLOODER, 1, set("a", "1"));
        world.stall(1); // A commit takes 50 ms.
        world.drain(1);
        world.request(1, FLOODER, 2, set("a", &large().repeat(50)));
        world.stall(2);
        world.request_within(1, 8, timeout_ms, set("b", "1"));
        world.stall(6);
        assert!(matches!(world.answers(1)[0].refusal(), Refusal::Overloaded(_)));
        let now = world.now;
        world.machine(1).node.replica().unwrap().vitals_of(now, node_id(1)).is_overloaded
    };
    assert_eq!([50, 150].map(reports_overload), [false, true]);
}

#[test]
fn links_that_take_slightly_longer_than_a_single_write_do_not_count_as_slow() {
    let has_slow_links = |heartbeats| {
        let mut world = World::formed(3, 2);
        world.stall(10);
        world.request(1, FLOODER, 1, set("a", "1"));
        world.stall(11); // After this late write, the leader looks for queues on its links.
        world.drain(1);
        world.request(1, FLOODER, 2, set("a", "2"));
        world.stall(6); // A single write now takes 300 ms.
        world.drain(1);
        (0..heartbeats).for_each(|_| world.advance(HEARTBEAT));
        let now = world.now;
        world.machine(1).node.replica().unwrap().vitals_of(now, node_id(1)).slow.contains(node_id(2))
    };
    // The leader measures its links again after four heartbeats, so their delays are 400 and 450 ms.
    assert_eq!([12, 13].map(has_slow_links), [false, true]);
}

#[test]
fn a_flood_leaves_memory_for_the_writes_of_other_connections() {
    let mut world = World::formed(3, 2);
    world.congest(1, set("a", &large()));
    (0..90).for_each(|id| world.request(1, FLOODER, id, set("a", &large().repeat(2))));
    assert!(matches!(world.answers(1)[0].refusal(), Refusal::Overloaded(_)));
    (0..50).for_each(|id| world.request(1, 8, id, set("b", "1")));
    let answers = world.drain(1).into_iter().filter(|answer| answer.client == 8);
    assert_eq!(answers.map(|answer| answer.receipt()).collect::<Vec<_>>().len(), 50);
}

#[test]
fn a_waiting_write_that_is_cancelled_is_not_appended() {
    let mut world = World::formed(3, 2);
    let last = world.congest(1, set("a", &large()));
    world.request(1, 8, 1, set("b", "1"));
    world.request(1, 8, 2, Operation::Cancel { request: 1 });
    assert_eq!((world.drain(1).len(), world.last_entry(1)), (3, last));
}

#[test]
fn a_retry_waits_for_its_entry_and_is_never_refused() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    let entry = world.congest(1, write_in(session, 1, &large()));
    world.request_within(1, 8, 50, write_in(session, 1, &large()));
    world.request_within(1, 9, 100_000, write_in(session, 1, &large()));
    world.stall(3);
    assert!(matches!(world.answers(1)[0].outcome(), Outcome::Unknown { index, .. } if index == entry));
    let entries: Vec<_> = world.drain(1).iter().map(|answer| answer.receipt().index).collect();
    assert_eq!((entries, world.last_entry(1)), (vec![entry; 2], entry));
}

#[test]
fn a_client_that_disconnects_takes_only_its_own_retry_with_it() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    world.congest(1, write_in(session, 1, &large()));
    [8, 9]
        .into_iter()
        .for_each(|client| world.request_within(1, client, 100_000, write_in(session, 1, &large())));
    world.event(1, Event::ClientClosed(8));
    let clients: Vec<_> = world.drain(1).iter().map(|answer| answer.client).collect();
    assert_eq!(clients, [FLOODER, 9]);
}

#[test]
fn the_time_that_a_single_write_has_taken_is_no_sign_of_congestion_later() {
    let mut world = World::formed(3, 2);
    world.congest(1, set("a", &large()));
    world.drain(1);
    world.stall(50); // The leader forgets that its log was late.
    let last = world.congest(1, set("a", &large()));
    (0..10).for_each(|id| world.request(1, 8, id, set("b", &large())));
    assert_eq!(world.last_entry(1), last + 10);
}

#[test]
fn two_tries_that_wait_for_room_become_one_entry() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    let last = world.congest(1, set("a", &large()));
    [8, 9].into_iter().for_each(|client| world.request(1, client, 1, write_in(session, 1, "one")));
    let entries: Vec<_> = world.drain(1).iter().map(|answer| answer.receipt().index - last).collect();
    assert_eq!((entries, world.last_entry(1)), (vec![0, 1, 1], last + 1));
}

#[test]
fn a_new_leader_lets_a_retry_wait_for_the_entry_of_the_old_one() {
    let (mut world, old) = World::elected(3, 2);
    let session = open_session(&mut world, old);
    world.request(old, 8, 1, write_in(session, 1, "one"));
    let entry = world.last_entry(old);
    let others: Vec<_> = world.ids().filter(|id| *id != old).collect();
    others.iter().for_each(|id| world.deliver(*id));
    world.isolate(old);
    world.settle();
    let new = (0..100).find_map(|_| {
        world.stall(1);
        others.iter().copied().find(|id| world.machine(*id).node.replica().unwrap().is_leader())
    });
    let new = new.unwrap();
    world.request(new, 8, 1, write_in(session, 1, "one"));
    assert!(world.answers(new).is_empty());
    assert_eq!((world.drain(new)[0].receipt().index, world.last_entry(new)), (entry, entry + 1));
}

#[test]
fn a_leader_that_is_cut_off_refuses_waiting_writes_but_no_retry() {
    let (mut world, leader) = World::elected(3, 2);
    let session = open_session(&mut world, leader);
    let last = world.congest(leader, write_in(session, 1, &large()));
    world.request_within(leader, 8, 100_000, write_in(session, 1, &large()));
    world.request_within(leader, 9, 100_000, write_in(session, 2, "two"));
    world.isolate(leader);
    world.stall(20);
    let answers = world.answers(leader);
    let of = |client| answers.iter().find(|answer| answer.client == client).unwrap().outcome();
    assert!(matches!((of(8), of(9)), (Outcome::Unknown { .. }, Outcome::Refused(_))));
    assert_eq!(world.last_entry(leader), last);
}
