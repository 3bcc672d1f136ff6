//! Tests of the rules for connecting, for leaving a server, and for the last retry.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::{or, poll_once, zip};
use quorate_client::runtime::{Runtime, Timer};
use quorate_client::{Client, Consistency, Error, ErrorKind, Refusal, SessionError};
use quorate_protocol::parse_prefix;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::Outcome;

use crate::fake::calls::client;
use crate::fake::simulated::{OUT_OF_REACH, Server, Simulation, TIMEOUT, is_write, success};
use crate::fake::{not_leader, written};

const NO_LEADER: Refusal = Refusal::NotLeader { leader: None };

fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn bulk(client: &Client) -> &Client {
    quorate_client::internal::begin_bulk_work(client);
    client
}

/// Starts a server whose welcome takes this long.
fn distant(sim: &'static Simulation, delay: Duration) -> Rc<Server> {
    sim.script(async move |connection| {
        Timer::after(delay).await;
        connection.welcome().await.serve(success).await;
    })
}

#[test]
fn each_kind_of_call_passes_two_silent_addresses_in_under_half_a_second() {
    for kind in ["get", "local", "session", "bulk", "progress"] {
        let sim = Simulation::start();
        let servers = [sim.silent(), sim.silent(), sim.serve(success)];
        let client = Client::connect(servers.map(|server| server.address())).unwrap();
        let began = sim.now();
        match kind {
            "get" => _ = sim.run(client.get("a")).unwrap(),
            "local" => _ = sim.run(client.get("a").consistency(Consistency::Local)).unwrap(),
            "session" => _ = sim.run(client.set("a", "1")).unwrap(),
            "bulk" => _ = sim.run(bulk(&client).set("a", "1")).unwrap(),
            _ => _ = sim.run(client.set("a", "1").progress().next()).unwrap().unwrap(),
        }
        assert!(sim.now() - began < ms(500), "{kind}");
    }
}

#[test]
fn the_next_address_is_dialled_only_after_the_delay_and_the_first_answer_wins() {
    for (delay, dials) in [(ms(0), [1, 0]), (ms(190), [1, 0]), (ms(300), [2, 1]), (ms(700), [3, 3])] {
        let sim = Simulation::start();
        let (first, second) = (distant(sim, delay), sim.silent());
        let began = sim.now();
        sim.run(Client::connect([first.address(), second.address()]).unwrap().set("a", "1")).unwrap();
        assert_eq!((sim.now() - began, [first.connections(), second.connections()]), (delay, dials));
    }
}

/// Starts a balancer. Its first connection answers one request late, and refuses the others.
fn slow_then_deposed(sim: &'static Simulation) -> Rc<Server> {
    sim.script(async |connection| {
        if connection.number > 0 {
            return connection.welcome_as(9).await.serve(success).await;
        }
        let open = parse_prefix(&connection.welcome().await.request().await.unwrap()).unwrap();
        let late_answer = async {
            Timer::after(5 * TIMEOUT).await;
            connection.answer(open, written(3));
        };
        zip(late_answer, connection.serve(|_| Some(not_leader(None)))).await;
    })
}

#[test]
fn a_replaced_connection_delays_no_new_call_and_is_closed_after_its_last_answer() {
    let sim = Simulation::start();
    let balancer = slow_then_deposed(sim);
    let client = client([balancer.address()]);
    sim.run(client.ping()).unwrap();
    let mut open = pin!(client.set("a", "1").into_future());
    assert!(sim.run(poll_once(&mut open)).is_none());
    sim.run(client.set("b", "2").deadline(2 * TIMEOUT)).unwrap();
    assert_eq!(balancer.open_connections(), 2);
    assert_eq!(sim.run(open).unwrap().revision(), 3);
    sim.sleep(ms(1));
    assert_eq!(balancer.open_connections(), 1);
}

#[test]
fn a_call_on_a_replaced_connection_ends_with_the_driver() {
    let sim = Simulation::start();
    let builder = Client::builder().servers([slow_then_deposed(sim).address()]).exactly_once(false);
    let (client, driver) = builder.deadline(10 * TIMEOUT).build().unwrap();
    let mut open = pin!(client.set("a", "1").into_future());
    sim.run(or(driver, async {
        client.ping().await.unwrap();
        assert!(poll_once(&mut open).await.is_none());
        client.set("b", "2").await.unwrap();
    }));
    assert_eq!(sim.run(open).unwrap_err().kind(), ErrorKind::OutcomeUnknown);
}

#[test]
fn each_refusal_of_a_node_that_cannot_serve_leads_to_a_new_connection() {
    let behind = Refusal::Behind { applied: 1 };
    for refusal in [NO_LEADER, Refusal::Stopping, Refusal::NotReady("no data".into()), behind] {
        for consistency in [Consistency::Linearizable, Consistency::Session] {
            let (sim, refusal) = (Simulation::start(), refusal.clone());
            let balancer = sim.script(async move |connection| match connection.number {
                0 => connection.welcome().await.serve(|_| Some(Outcome::Refused(refusal.clone()))).await,
                _ => connection.welcome_as(9).await.serve(success).await,
            });
            sim.run(client([balancer.address()]).get("a").consistency(consistency).deadline(TIMEOUT))
                .unwrap();
        }
    }
}

#[test]
fn a_client_dials_often_only_while_it_begins_to_search_for_a_named_leader() {
    let named = Some(OUT_OF_REACH);
    for (leader, nodes, at_first, later) in
        [(None, 1, 10..=14, 4..=8), (named, 1, 20..=30, 14..=17), (named, 2, 90..=130, 14..=17)]
    {
        let sim = Simulation::start();
        let tunnel = sim.script(async move |connection| {
            match leader {
                Some(_) => connection.welcome_as(1 + (connection.number % nodes) as u8).await,
                None => connection.welcome().await,
            };
            connection.serve(|_| Some(not_leader(leader))).await;
        });
        let client = client([tunnel.address()]).with_deadline(8 * TIMEOUT);
        for expected in [at_first, later] {
            let before = tunnel.connections();
            assert_eq!(sim.run(client.set("a", "1")).unwrap_err().kind(), ErrorKind::Retryable);
            let dials = tunnel.connections() - before;
            assert!(expected.contains(&dials), "{dials} dials for {leader:?}");
        }
        sim.sleep(TIMEOUT);
        let before = tunnel.connections();
        sim.sleep(2 * TIMEOUT);
        assert_eq!(tunnel.connections(), before, "the dials end with the calls");
    }
}

#[test]
fn bulk_work_gives_up_in_an_outage_although_it_gets_new_connections() {
    let sim = Simulation::start();
    let client = client([sim.always(Refusal::Stopping).address()]).with_deadline(TIMEOUT);
    assert_eq!(sim.run(bulk(&client).set("a", "1")), Err(Error::Refused(Refusal::Stopping)));
}

#[test]
fn a_write_that_a_distant_server_has_only_refused_ends_as_refused() {
    let (sim, round_trip) = (Simulation::start(), ms(150));
    let server = sim.script(async move |connection| {
        Timer::after(round_trip).await;
        connection.welcome().await;
        while let Some(request) = connection.request().await {
            Timer::after(round_trip).await;
            connection.answer(parse_prefix(&request).unwrap(), not_leader(None));
        }
    });
    let client = client([server.address()]);
    for timeout in (1000..2000).step_by(50).map(ms) {
        assert_eq!(sim.run(client.set("a", "1").deadline(timeout)), Err(Error::Refused(NO_LEADER)));
    }
}

#[test]
fn a_write_that_is_open_at_a_silent_server_is_not_reported_as_refused_by_another() {
    let sim = Simulation::start();
    let silent = sim.script(async |connection| {
        if connection.number == 0 {
            connection.welcome().await.answer_next(written(1)).await;
        }
        connection.hang().await;
    });
    let successor = sim.serve(|request| match is_write(&request.operation) {
        true => Some(Outcome::Refused(Refusal::Overloaded("write less".into()))),
        false => success(request),
    });
    let client = Client::connect([silent.address(), successor.address()]).unwrap();
    assert_eq!(sim.run(client.set("a", "1")).unwrap_err().kind(), ErrorKind::OutcomeUnknown);
    assert!(successor.count(is_write) > 0);
}

#[test]
fn a_connection_serves_local_reads_while_its_address_leads_to_no_better_node() {
    let sim = Simulation::start();
    let balancer = sim.script(async |connection| match connection.number {
        0 => {
            let answer = |request: &Request<'_>| match is_write(&request.operation) {
                true => Some(not_leader(None)),
                false => success(request),
            };
            connection.welcome().await.serve(answer).await;
        }
        1 => connection.welcome().await.hang().await,
        _ => connection.hang().await,
    });
    let client = client([balancer.address()]);
    assert_eq!(sim.run(client.set("a", "1")), Err(Error::Refused(NO_LEADER)));
    sim.run(client.get("a").consistency(Consistency::Local).deadline(ms(1))).unwrap();
}

#[test]
fn the_search_behind_a_balancer_passes_silent_nodes_after_the_delay() {
    let sim = Simulation::start();
    let balancer = sim.script(async |connection| match connection.number {
        0 => connection.welcome_as(1).await.serve(|_| Some(not_leader(Some(OUT_OF_REACH)))).await,
        1 | 2 => connection.hang().await,
        _ => connection.welcome_as(9).await.serve(success).await,
    });
    sim.run(Client::connect([balancer.address()]).unwrap().get("a").deadline(TIMEOUT)).unwrap();
}

#[test]
fn a_local_read_goes_to_the_first_replica_that_answers() {
    for discovers in [true, false] {
        let sim = Simulation::start();
        let follower = sim.script(async |connection| {
            Timer::after(ms(300)).await;
            connection.welcome_as(1).await.serve(success).await;
        });
        let builder = Client::builder().servers([follower.address(), sim.silent().address()]);
        let client = builder.discover(discovers).connect().unwrap();
        let began = sim.now();
        sim.run(client.get("a").consistency(Consistency::Local)).unwrap();
        assert_eq!(sim.now() - began, ms(300));
    }
}

#[test]
fn the_search_behind_a_balancer_waits_for_a_leader_that_is_more_distant_than_its_followers() {
    let sim = Simulation::start();
    let balancer = sim.script(async |connection| match connection.number as u8 % 3 {
        2 => {
            Timer::after(ms(700)).await;
            connection.welcome_as(9).await.serve(success).await;
        }
        turn => connection.welcome_as(1 + turn).await.serve(|_| Some(not_leader(Some(OUT_OF_REACH)))).await,
    });
    sim.run(Client::connect([balancer.address()]).unwrap().get("a").deadline(TIMEOUT)).unwrap();
}

#[test]
fn a_connection_is_not_replaced_by_one_to_the_same_lagging_node_or_to_a_follower_of_its_node() {
    let not_ready = Refusal::NotReady("just elected".into());
    for (refusal, later_node) in [(Refusal::Behind { applied: 1 }, 9), (NO_LEADER, 1), (not_ready, 1)] {
        let sim = Simulation::start();
        let recovery = sim.now() + TIMEOUT;
        let balancer = sim.script(async move |connection| {
            if connection.number > 0 {
                return assert_eq!(connection.welcome_as(later_node).await.request().await, None);
            }
            let answer = |request: &Request<'_>| match sim.now() < recovery {
                true => Some(Outcome::Refused(refusal.clone())),
                false => success(request),
            };
            connection.welcome_as(9).await.answer_next(not_leader(None)).await;
            connection.serve(answer).await;
        });
        sim.run(client([balancer.address()]).get("a")).unwrap();
        assert!(balancer.connections() > 1);
    }
}

#[test]
fn a_watch_goes_to_the_first_server_that_answers() {
    let sim = Simulation::start();
    let first = sim.script(async |connection| {
        Timer::after(ms(700)).await;
        connection.welcome().await.serve(|_| None).await;
    });
    let servers = [first, sim.silent(), sim.silent(), sim.silent(), sim.silent()];
    let client = Client::connect(servers.each_ref().map(|server| server.address())).unwrap();
    let mut watch = client.watch_key(b"a");
    sim.run(or(async { _ = watch.begin().await }, async { _ = Timer::after(ms(701)).await }));
    assert_eq!(servers[0].count(|operation| matches!(operation, Operation::Watch { .. })), 1);
}

#[test]
fn a_watch_stays_at_a_silent_server_if_it_may_use_no_other() {
    let sim = Simulation::start();
    let leader = sim.serve(success).address();
    let stalled = sim.script(async move |connection| {
        connection.welcome().await.answer_next(not_leader(Some(&leader))).await;
        let watch = parse_prefix(&connection.request().await.unwrap()).unwrap();
        Timer::after(ms(600)).await;
        connection.answer(watch, Outcome::Changes { through: Default::default(), changes: Vec::new() });
        connection.hang().await;
    });
    let client = Client::builder().servers([stalled.address()]).discover(false).connect().unwrap();
    sim.run(client.get("a")).unwrap();
    sim.run(client.watch_key(b"a").begin()).unwrap();
}

#[test]
fn the_search_of_a_distant_client_goes_on_between_two_refusals() {
    let sim = Simulation::start();
    let balancer = sim.script(async |connection| {
        Timer::after(ms(600)).await;
        if connection.number > 1 {
            return connection.welcome_as(9).await.serve(success).await;
        }
        connection.welcome_as(1).await.answer_next(not_leader(Some(OUT_OF_REACH))).await;
        connection.serve(|_| None).await;
    });
    let client = Client::connect([balancer.address()]).unwrap();
    sim.run(client.get("a")).unwrap_err();
    sim.run(client.get("a")).unwrap();
}

#[test]
fn a_write_that_gets_no_session_reports_the_refusal_and_not_a_slow_handshake() {
    for (refusal, expected) in [(None, Error::Deadline), (Some(NO_LEADER), Error::Refused(NO_LEADER))] {
        let sim = Simulation::start();
        let server = sim.script(async move |connection| {
            Timer::after(ms(300)).await;
            connection.welcome().await.serve(|_| refusal.clone().map(Outcome::Refused)).await;
        });
        assert_eq!(sim.run(Client::connect([server.address()]).unwrap().set("a", "1")), Err(expected));
    }
}

#[test]
fn the_search_does_not_slow_down_at_a_balancer_that_alternates_between_a_follower_and_a_dead_node() {
    let sim = Simulation::start();
    let balancer = sim.script(async |connection| match connection.number {
        20 => connection.welcome_as(9).await.serve(success).await,
        number if number % 2 == 1 => {}
        _ => connection.welcome_as(1).await.serve(|_| Some(not_leader(Some(OUT_OF_REACH)))).await,
    });
    sim.run(Client::connect([balancer.address()]).unwrap().get("a")).unwrap();
}

#[test]
fn a_client_returns_to_the_balancer_if_only_its_path_to_the_leader_fails() {
    let sim = Simulation::start();
    let partition = sim.now() + TIMEOUT;
    let leader = sim.script(async move |connection| {
        if connection.number == 0 {
            or(connection.welcome().await.serve(success), Timer::at(partition)).await;
        }
        connection.hang().await;
    });
    let address = leader.address();
    let balancer = sim.script(async move |connection| match sim.now() < partition {
        true => connection.welcome().await.serve(|_| Some(not_leader(Some(&address)))).await,
        false => connection.welcome_as(9).await.serve(success).await,
    });
    let client = Client::connect([balancer.address()]).unwrap();
    sim.run(client.get("a")).unwrap();
    sim.sleep(TIMEOUT);
    sim.run(client.get("a")).unwrap();
}

#[test]
fn a_write_is_not_repeated_in_a_new_session_that_opens_just_before_the_deadline() {
    let sim = Simulation::start();
    let server = sim.script(async |connection| {
        connection.welcome().await.answer_next(written(1)).await;
        connection.answer_next(Outcome::Refused(SessionError::Expired.into())).await;
        let opening = parse_prefix(&connection.request().await.unwrap()).unwrap();
        Timer::after(ms(99)).await;
        connection.answer(opening, written(2));
        connection.hang().await;
    });
    let client = Client::connect([server.address()]).unwrap();
    assert_eq!(sim.run(client.set("a", "1").deadline(ms(100))).unwrap_err().kind(), ErrorKind::Retryable);
}
