//! Tests of a watch that continues from just before its shard has taken the slots, which a follower may not know yet.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use quorate_client::shard::{Answer, Location, Map, Move, Report, Request, Slots, State};
use quorate_client::{Error, ErrorKind, Refusal, runtime};
use quorate_protocol::extension::{self, Operation};
use quorate_protocol::response::Outcome;
use quorate_protocol::shard::MoveId;
use quorate_protocol::{ClusterId, parse, shard};

use crate::fake::calls::patient;
use crate::fake::simulated::{Connection, Simulation};
use crate::fake::{token, unsupported};

const POSITION: u64 = 7;
const LOST: Refusal = Refusal::HistoryLost { after: POSITION, oldest: 20 };

/// What the leader says about its shard.
fn report(addresses: Vec<String>, moving: Option<Move>) -> Report {
    let cluster = ClusterId([1; 16]);
    let state = State {
        map: Map::new(vec![Location::new(cluster, addresses.clone())]),
        owned: Slots::all(),
        is_divided: true,
        is_restored: false,
        is_sweeping: false,
        last_move: 0,
        moving,
    };
    let (name, token, state) = ("test".into(), token(20), Some(state));
    Report { cluster, name, addresses, shard: 1, token, keys: 0, batches_across_slots: 0, state }
}

async fn serve(connection: Connection, report: Report, refusal: &Refusal) {
    while let Some(body) = connection.frame().await {
        let id = quorate_protocol::parse_prefix(&body).unwrap();
        let Ok(extension::Request { id, operation, .. }) = parse(&body) else {
            connection.answer(id, Outcome::Pong);
            continue;
        };
        match operation {
            Operation::Shard(Request::Report) => {
                let outcome = extension::Outcome::Shard(Answer::Report(report.clone().into()));
                connection.endpoint.send(&extension::Response::new(id, outcome));
            }
            Operation::WatchShard { .. } => connection.answer(id, Outcome::Refused(refusal.clone())),
            _ => connection.answer(id, unsupported()),
        }
    }
}

fn resume(moving: Option<Move>, leader: Refusal, follower: Refusal) -> Error {
    timed_resume(moving, leader, follower).0
}

/// Begins a watch at a leader and its follower, which refuse it in these ways.
fn timed_resume(moving: Option<Move>, leader: Refusal, follower: Refusal) -> (Error, Duration) {
    let (sim, addresses) = (Simulation::start(), Rc::new(RefCell::new(Vec::<String>::new())));
    for (node, refusal) in [(1, leader), (2, follower)] {
        let (known, moving) = (addresses.clone(), moving.clone());
        let server = sim.script(async move |connection| {
            let addresses = known.borrow().clone();
            connection.welcome_naming(node, &addresses[0]).await;
            serve(connection, report(addresses, moving.clone()), &refusal).await;
        });
        addresses.borrow_mut().push(server.address());
    }
    let client = patient(addresses.borrow().clone()).connect().unwrap();
    sim.run(client.shards().map()).unwrap();
    let mut events = client.watch(..).after(format!("q1-3-{POSITION}").parse().unwrap()).events();
    let began = runtime::now();
    (sim.run(events.begin()).unwrap_err(), runtime::now() - began)
}

#[test]
fn a_watch_does_not_spin_while_a_move_is_open_and_reports_a_wrong_position_at_once() {
    assert!(timed_resume(None, shard::arriving(), shard::arriving()).1 >= Duration::from_millis(100));
    assert_eq!(timed_resume(None, shard::moved(), shard::moved()).1, Duration::ZERO);
}

#[test]
fn a_position_is_not_wrong_because_a_node_lacks_the_end_of_the_move() {
    // The report is from a node that knows more, as after a failover or behind a load balancer.
    assert_eq!(resume(None, shard::arriving(), shard::arriving()).kind(), ErrorKind::Retryable);
    for leader in [LOST, Refusal::Stopping] {
        assert_eq!(resume(None, leader, shard::arriving()).kind(), ErrorKind::Retryable);
    }
}

#[test]
fn a_report_shows_an_open_move_of_which_the_refusal_says_nothing() {
    let id = MoveId { from: 2, number: 5 };
    let open = Move { id, to: 1, slots: Slots::all(), pages: 0, ticket: None };
    assert_eq!(resume(Some(open), shard::moved(), shard::moved()).kind(), ErrorKind::Retryable);
}

#[test]
fn a_position_that_no_open_move_explains_is_refused_for_good() {
    let error = resume(None, shard::moved(), shard::moved());
    assert!(
        error.kind() == ErrorKind::Refused && error.to_string().contains("does not say where"),
        "{error}"
    );
}
