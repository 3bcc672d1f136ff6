//! Tests of which server a call goes to, and of the errors if none can be reached.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use crate::fake::calls::{brief, client, in_time, patient};
use crate::fake::simulated::{Simulation, TIMEOUT, is_read, success};
use crate::fake::{Fake, always, nobody, not_leader, refusing, store, written};
use futures_lite::future::{block_on, zip};
use quorate_client::runtime::{self, Socket, Timer};
use quorate_client::{Client, Consistency, Error, ErrorKind, ReadFrom, Refusal};
use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::parse;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::Outcome;

#[test]
fn the_leader_is_followed() {
    let follower = Fake::start();
    let leader = store();
    let client = client([&follower.address]);
    let script = follower.script(move |mut peer| peer.answer_next(not_leader(Some(&leader))));
    block_on(client.set("a", "1")).unwrap();
    script.join().unwrap();
    assert!(block_on(client.get("a")).unwrap().value.is_some());
}

#[test]
fn a_node_that_joins_is_found_although_the_connection_to_another_one_stays() {
    let server = Fake::growing(&store());
    let builder = patient([&server.address]);
    let builder = builder.connect_timeout(Duration::from_secs(20)).nodes_pause(Duration::from_millis(10));
    let client = builder.connect().unwrap();
    let script = thread::spawn(move || {
        let mut peer = server.peer();
        peer.pong();
        drop(server.peer()); // The client asks for the nodes.
        drop(server.peer()); // It asks again, so it has noted the first answer.
        peer.close();
    });
    in_time(client.ping()).unwrap();
    script.join().unwrap();
    in_time(client.get("a")).unwrap();
}

#[test]
fn a_leader_is_found_among_the_named_servers_if_its_own_address_cannot_be_reached() {
    // The nodes are in a network of their own, and name the leader by an address that the client cannot
    // reach.
    let Outcome::Refused(refusal) = not_leader(Some(&nobody())) else { panic!("it is a refusal") };
    let (follower, _refused) = always(refusal);
    in_time(client([follower, store()]).set("a", "1")).unwrap();
}

#[test]
fn a_server_of_these_tests_goes_on_after_a_client_that_was_gone_before_it_said_anything() {
    let server = Fake::start();
    drop(TcpStream::connect(&server.address).unwrap());
    let client = client([&server.address]);
    let script = thread::spawn(move || server.peer().pong());
    in_time(client.ping()).unwrap();
    script.join().unwrap();
}

#[test]
fn what_is_in_flight_is_answered_before_a_follower_is_left() {
    let (follower, leader) = (Fake::start(), Fake::start());
    let client = client([&follower.address]);
    let script = follower.script(move |mut peer| {
        peer.pong();
        let (first, second) = (peer.id(), peer.id());
        peer.answer(second, not_leader(Some(&leader.address)));
        peer.answer(first, written(7));
        let mut peer = leader.peer();
        peer.answer_next(written(8));
    });
    // Connect first, because only calls that find an open connection are sent in the order in which they were
    // made.
    block_on(client.ping()).unwrap();
    let (first, second) = block_on(zip(client.set("a", "1"), client.set("b", "2")));
    assert_eq!((first.unwrap().revision(), second.unwrap().revision()), (7, 8));
    script.join().unwrap();
}

#[test]
fn the_next_server_is_tried_when_one_is_not_there() {
    let client = client([nobody(), store()]);
    block_on(client.set("a", "1")).unwrap();
}

#[test]
fn a_leader_that_was_away_and_reaches_nobody_is_left_for_the_one_that_leads() {
    let (address, _refused) = always(Refusal::NoQuorum { have: 1, need: 2 });
    block_on(client([address, store()]).set("a", "1")).unwrap();
}

#[test]
fn writes_that_lack_a_quorum_send_no_later_call_to_a_server_that_hangs() {
    let leader = Fake::start();
    let Outcome::Refused(refusal) = not_leader(Some(&leader.address)) else { panic!("it is a refusal") };
    let (follower, _refused) = always(refusal);
    let hung = TcpListener::bind("127.0.0.1:0").unwrap();
    hung.set_nonblocking(true).unwrap();
    let client = client([leader.address.clone(), follower, hung.local_addr().unwrap().to_string()]);
    let script = leader.script(move |mut peer| {
        for _ in 0..8 {
            peer.answer_next(Outcome::Refused(Refusal::NoQuorum { have: 1, need: 2 }));
        }
        peer.answer_next(written(7));
    });
    for _ in 0..2 {
        let refused = Err(Error::Refused(Refusal::NoQuorum { have: 1, need: 2 }));
        assert_eq!(block_on(client.set("a", "1")), refused);
    }
    block_on(client.set("a", "1")).unwrap();
    script.join().unwrap();
    let met = hung.accept().map(drop).map_err(|error| error.kind());
    assert_eq!(met, Err(io::ErrorKind::WouldBlock), "no call was to go there");
}

#[test]
fn a_server_that_accepts_and_says_nothing_is_left_also_before_its_connection_has_failed() {
    let sim = Simulation::start();
    let hung = sim.silent();
    let builder = Client::builder().servers([hung.address(), sim.serve(success).address()]);
    let builder = builder.connect_timeout(Duration::from_secs(60)).deadline(4 * TIMEOUT);
    sim.run(builder.connect().unwrap().get("a")).unwrap();
}

#[test]
fn a_handshake_that_outlasts_its_attempt_serves_a_call_with_a_longer_timeout() {
    let sim = Simulation::start();
    let brief = Duration::from_millis(20);
    let server = sim.script(async |connection| {
        Timer::after(if connection.number == 0 { TIMEOUT } else { Duration::MAX }).await;
        connection.welcome().await.serve(success).await;
    });
    let builder = Client::builder().servers([server.address()]).connect_timeout(brief).deadline(brief);
    sim.run(builder.connect().unwrap().with_deadline(10 * TIMEOUT).ping()).unwrap();
}

#[test]
fn a_write_without_a_session_does_not_spend_all_its_time_on_a_server_that_accepts_and_says_nothing() {
    let sim = Simulation::start();
    let hung = sim.silent();
    let servers = [hung.address(), sim.serve(success).address()];
    let builder = Client::builder().servers(&servers).exactly_once(false);
    let client = builder.connect_timeout(Duration::from_secs(60)).deadline(4 * TIMEOUT).connect().unwrap();
    sim.run(client.set("a", "1")).unwrap();
}

#[test]
fn a_server_that_hangs_is_left_long_before_a_deadline_of_hours() {
    let hung = Fake::hung();
    let client = patient([hung.address.clone(), store()]).deadline(Duration::MAX);
    let client = client.connect().unwrap();
    in_time(client.set("a", "1")).unwrap();
    assert!(matches!(hung.peer().request(|operation| operation == &Operation::OpenSession), (_, true)));
    in_time(client.close());
}

#[test]
fn a_server_that_takes_long_and_says_that_it_is_there_is_waited_for() {
    let server = Fake::hung();
    let client = client([server.address.clone(), nobody()]).with_deadline(Duration::from_secs(3600));
    let script = server.script(move |mut peer| {
        let id = peer.id();
        for _ in 0..3 {
            let (ping, is_ping) = peer.request(|operation| operation == &Operation::Ping);
            assert!(is_ping, "the client asks again and again, and sends nothing twice");
            peer.answer(ping, Outcome::Pong);
        }
        peer.answer(id, written(7));
        peer
    });
    assert_eq!(in_time(client.set("a", "1")).unwrap().revision(), 7);
    script.join().unwrap();
}

#[test]
fn a_connection_that_says_nothing_is_replaced() {
    let sim = Simulation::start();
    let server = sim.script(async |connection| {
        connection.welcome().await;
        if connection.number > 0 {
            return connection.serve(success).await;
        }
        let ping = connection.frame().await.unwrap();
        connection.answer(parse::<Request<'_>>(&ping).unwrap().id, Outcome::Pong);
        connection.hang().await;
    });
    let client = client([server.address()]);
    sim.run(client.ping()).unwrap();
    assert_eq!(sim.run(brief(&client).get("a")), Err(Error::Deadline));
    sim.run(client.get("a")).unwrap();
}

#[test]
fn a_server_that_has_no_state_and_does_not_know_who_leads_is_left_for_the_one_that_leads() {
    // This server stands for a node whose disk was replaced. It has no data, and the other replicas refuse
    // it.
    let (address, _refused) = always(Refusal::NotReady("the cluster has not formed".into()));
    block_on(client([address, store()]).set("a", "1")).unwrap();
}

#[test]
fn the_leader_hands_over_although_a_server_that_has_no_state_is_asked_first() {
    let (empty, _refused) = always(Refusal::NotReady("the cluster has not formed".into()));
    assert_eq!(in_time(client([empty, store()]).hand_over(None)), Ok(4));
}

/// Returns a client whose reads any replica may answer.
fn reader<S: Into<String>>(servers: impl IntoIterator<Item = S>, read_from: ReadFrom) -> Client {
    patient(servers)
        .consistency(Consistency::Local)
        .read_from(read_from)
        .probe_pause(Duration::from_millis(200))
        .connect()
        .unwrap()
}

#[test]
fn a_first_read_goes_to_the_server_that_answers_first() {
    let sim = Simulation::start();
    let hung = sim.silent();
    for read_from in [ReadFrom::Nearest, ReadFrom::Spread] {
        let client = reader([hung.address(), sim.serve(success).address()], read_from);
        let began = runtime::now();
        sim.run(client.get("a")).unwrap();
        assert_eq!(runtime::elapsed(began), Duration::ZERO);
    }
}

#[test]
fn a_server_that_hung_gets_no_read_before_it_has_shown_that_it_is_back() {
    let sim = Simulation::start();
    let hung = sim.script(async |connection| {
        // The welcome on a later connection shows that the server is back.
        if connection.welcome().await.number > 0 {
            return connection.serve(success).await;
        }
        assert!(is_read(&parse::<Request<'_>>(&connection.request().await.unwrap()).unwrap().operation));
        while let Some(body) = connection.frame().await {
            if let Ok(Request { operation, .. }) = parse(&body) {
                assert_eq!(operation, Operation::Ping, "a read is no probe");
            }
        }
    });
    let client = reader([hung.address(), sim.serve(success).address()], ReadFrom::Spread);
    sim.run(async {
        while hung.count(is_read) < 2 {
            client.get("a").await.unwrap();
            Timer::after(Duration::from_millis(10)).await; // The application does something else.
        }
    });
}

#[test]
fn nobody_there_is_an_error_that_says_what_was_met() {
    let sim = Simulation::start();
    let address = nobody();
    let error = sim.run(brief(&client([&address])).set("a", "1")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Retryable);
    assert!(error.to_string().contains(&address), "{error}");
}

#[test]
fn what_a_server_has_answered_is_said_although_another_one_is_not_there() {
    let sim = Simulation::start();
    let no_leader = Error::Refused(Refusal::NotLeader { leader: None });
    let server = sim.script(async |connection| {
        // The server closes each later connection at once.
        if connection.number == 0 {
            connection.welcome().await.answer_next(not_leader(None)).await;
        }
    });
    let client = client([server.address(), nobody()]);
    let error = sim.run(client.get("a").deadline(TIMEOUT)).unwrap_err();
    assert_eq!(error, no_leader);
    assert_eq!(no_leader.kind(), ErrorKind::Retryable);
}

#[test]
fn what_can_never_be_a_server_is_an_error_before_any_call() {
    for wrong in ["127.0.0.1", "127.0.0.1:70000", ":7401", "a b:7401", "http://127.0.0.1:7401"] {
        let error = Client::connect(["127.0.0.1:7401", wrong]).map(drop).unwrap_err();
        assert_eq!((&error, error.kind()), (&Error::InvalidServer(wrong.into()), ErrorKind::Refused));
        let text = error.to_string();
        assert!(text.contains(&format!("{wrong:?}")) && text.contains("HOST:PORT"), "{text}");
        assert!(Client::builder().servers([wrong]).build().is_err());
    }
}

#[test]
fn servers_come_from_one_string_or_from_the_environment() {
    // A process cannot change its own environment safely, so the test runs itself with another one.
    if let Ok(expected) = std::env::var("TEST_EXPECTS") {
        let pinged = Client::from_env()
            .and_then(|client| block_on(client.with_deadline(Duration::from_secs(20)).ping()));
        return assert!(format!("{pinged:?}").contains(&expected), "{pinged:?}");
    }
    let list = format!("{}, {}", nobody(), crate::fake::store());
    assert_eq!(block_on(client([&list]).ping()), Ok(()));
    let name = std::thread::current().name().unwrap().to_owned();
    for (servers, token, expected) in [
        (&*list, "", "Ok"),
        ("", "", "NoServers"),
        ("a:1,b", "", "InvalidServer(\"b\")"),
        (&list, "x", "Refused"),
    ] {
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        test.args(["--exact", &name]).env_remove("QUORATE_TLS");
        test.envs([("QUORATE_SERVERS", servers), ("QUORATE_TOKEN", token), ("TEST_EXPECTS", expected)]);
        let told = String::from_utf8(test.output().unwrap().stdout).unwrap();
        assert!(told.contains("1 passed"), "{told}");
    }
}

#[test]
fn a_name_that_nobody_knows_is_tried_until_the_deadline() {
    // No name has an empty label, so the lookup fails without a question to a name server.
    let error = block_on(brief(&client(["no..name:7401"])).set("a", "1")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Retryable, "{error}");
}

#[test]
fn a_server_by_an_ipv6_address_and_with_spaces_around_it_is_reached() {
    // Many containers lack the address ::1, but have this one.
    let address = store().replace("127.0.0.1", "[::ffff:127.0.0.1]");
    block_on(client([format!(" {address} ")]).get("a")).unwrap();
}

#[test]
fn a_server_of_another_cluster_is_an_error_at_once() {
    let address = refusing(HelloRefusal::OtherCluster("other".into()));
    let error = block_on(client([&address]).set("a", "1")).unwrap_err();
    let refusal = HelloRefusal::OtherCluster("other".into());
    assert_eq!(error, Error::HelloRefused { server: address.as_str().into(), refusal });
}

#[test]
fn who_accepts_connections_and_says_nothing_is_told_from_who_is_not_there() {
    let sim = Simulation::start();
    // This server accepts connections, but never answers.
    let listener = sim.silent();
    let address = listener.address();
    let said = format!("{address}: a program listens at this address, but no Quorate server has answered");
    let is_said = |error: &Error| matches!(error, Error::Unreachable(_)) && error.to_string().contains(&said);
    // In the first case the connection attempt fails before the call ends, and in the second case after it.
    for fails_first in [true, false] {
        let connect_timeout = if fails_first { TIMEOUT / 3 } else { Duration::from_secs(60) };
        let builder = Client::builder().servers([&address]).deadline(TIMEOUT);
        let client = builder.connect_timeout(connect_timeout).connect().unwrap();
        let errors = [sim.run(client.set("a", "1")).unwrap_err(), sim.run(client.get("a")).unwrap_err()];
        assert!(errors.iter().all(is_said));
        let of_watch = sim.run(client.watch_key(b"a").next()).unwrap().unwrap_err();
        assert!(matches!(&of_watch, Error::Stale(Some(cause)) if is_said(cause)), "{of_watch:?}");
    }
}

#[test]
fn the_cause_of_a_failed_attempt_is_not_hidden_by_the_next_one() {
    let sim = Simulation::start();
    let server = sim.script(async |connection| {
        if connection.number == 0 {
            connection.endpoint.write(b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
        }
        connection.hang().await;
    });
    let builder = Client::builder().servers([server.address()]);
    let client =
        builder.deadline(Duration::from_secs(2)).connect_timeout(Duration::from_secs(60)).connect().unwrap();
    let error = sim.run(client.get("a")).unwrap_err();
    assert!(error.to_string().contains("another program"), "{error}");
}
