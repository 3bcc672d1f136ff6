//! Tests of calls to a cluster that is slow or silent.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use futures_lite::future::{self, block_on, poll_once};
use quorate_client::internal::join_all;
use quorate_client::runtime::{self, Timer};
use quorate_client::{Acks, Client, Consistency, Error, ErrorKind, starting_with};
use quorate_protocol::parse_prefix;
use quorate_protocol::response::{Outcome, Refusal};

use crate::fake::calls::{client, in_time};
use crate::fake::simulated::{Simulation, is_write, success};
use crate::fake::{not_leader, written};
use crate::proxy::{Network, Proxy};
use crate::shards::{builder, connect};

/// A tenth of this outlasts the pauses of a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

const KINDS: [&str; 10] =
    ["get", "local", "many", "scan", "set", "copies", "progress", "increment", "lock", "watch"];

fn key_of(kind: &str, tenths: u32) -> String {
    format!("{kind}/{tenths}")
}

async fn call(client: &Client, kind: &str, key: String) {
    match kind {
        "get" => _ = client.get(key).await.expect(kind),
        "local" => _ = client.get(key).consistency(Consistency::Local).await.expect(kind),
        "many" => _ = client.get_many([key]).await.expect(kind),
        "scan" => _ = client.scan(starting_with(key)).next().await.transpose().expect(kind),
        "set" => _ = client.set(key, "v").await.expect(kind),
        "copies" => _ = client.set(key, "v").acks(Acks::All).await.expect(kind),
        "progress" => _ = client.set(key, "v").progress().next().await.unwrap().expect(kind),
        "increment" => _ = client.increment(key, 1).await.expect(kind),
        // The guard watches the name, and would send the value again if it were dropped.
        "lock" => std::mem::forget(
            client
                .lock(key.to_uppercase())
                .value(key)
                .ttl(60 * TIMEOUT)
                .try_once()
                .await
                .expect(kind)
                .unwrap(),
        ),
        "watch" => client.watch_key(key.as_bytes()).begin().await.expect(kind),
        _ => unreachable!(),
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn each_kind_of_call_may_take_most_of_its_timeout_and_is_sent_once() {
    let cluster = builder(1).start().unwrap();
    let delayed_by = |(tenths, proxy): (u32, Proxy)| {
        let client = Client::connect(proxy.addresses()).unwrap().with_deadline(TIMEOUT);
        let all = |tenths| join_all(KINDS.map(|kind| call(&client, kind, key_of(kind, tenths))).into());
        in_time(all(tenths - 1)); // This opens the sessions.
        proxy.set(Network::AnswersPaused);
        let delay = async {
            Timer::after(TIMEOUT * tenths / 10).await;
            proxy.set(Network::Whole);
        };
        in_time(future::zip(delay, all(tenths)));
        assert_eq!(KINDS.map(|kind| proxy.requests_with(&key_of(kind, tenths))), [1; KINDS.len()]);
    };
    let proxies = [3, 6, 9].map(|tenths| (tenths, Proxy::to(&cluster)));
    thread::scope(|scope| proxies.into_iter().for_each(|proxy| _ = scope.spawn(|| delayed_by(proxy))));
}

#[test]
fn a_write_that_ends_behind_a_full_connection_is_refused_and_never_sent() {
    let cluster = builder(1).start().unwrap();
    let proxy = Proxy::to(&cluster);
    let client = Client::connect(proxy.addresses()).unwrap().with_deadline(TIMEOUT);
    in_time(client.set("first", "v")).unwrap();
    proxy.set(Network::Paused);
    let mut large = pin!(client.set("large", vec![0; 1 << 20]).into_future());
    assert!(block_on(poll_once(&mut large)).is_none());
    let brief = client.with_deadline(Duration::from_millis(200));
    in_time(brief.ping()).unwrap_err();
    assert_eq!(in_time(brief.set("late", "v")).unwrap_err().kind(), ErrorKind::Retryable);
    assert!(block_on(poll_once(client.set("dropped", "v").into_future())).is_none());
    proxy.set(Network::Whole);
    in_time(large).unwrap();
    in_time(client.set("last", "v")).unwrap();
    assert_eq!(["large", "late", "dropped"].map(|key| proxy.requests_with(key)), [1, 0, 0]);
}

#[test]
fn a_call_that_is_held_back_in_an_outage_names_the_silent_server() {
    let sim = Simulation::start();
    let server = sim.script(async |connection| {
        if connection.number > 0 {
            return connection.hang().await;
        }
        connection.welcome().await.answer_next(written(1)).await;
        connection.answer_next(written(2)).await;
        Timer::after(Duration::from_secs(3)).await;
        connection.serve(success).await;
    });
    let client = Client::connect([server.address()]).unwrap().with_deadline(TIMEOUT);
    sim.run(client.set("first", "v")).unwrap();
    let mut sent = pin!(client.set("sent", [0; 1000]).into_future());
    assert!(sim.run(poll_once(&mut sent)).is_none());
    let brief = client.with_deadline(Duration::from_secs(1));
    sim.run(brief.ping()).unwrap_err();
    let error = sim.run(brief.set("held", vec![0; 1 << 20])).unwrap_err();
    assert!(
        matches!(&error, Error::Unreachable(why) if why.to_string().starts_with(&server.address())),
        "{error}"
    );
    sim.run(sent).unwrap();
}

#[test]
fn a_server_that_may_not_lead_gets_one_write_of_a_burst_and_the_leader_gets_all() {
    let sim = Simulation::start();
    let leader = sim.script(async |connection| {
        connection.welcome_as_leader().await;
        let mut ids = Vec::new();
        for _ in 0..10 {
            ids.push(parse_prefix(&connection.request().await.unwrap()).unwrap());
        }
        ids.into_iter().for_each(|id| connection.answer(id, written(1)));
        connection.serve(success).await;
    });
    let address = leader.address();
    let follower = sim.serve(move |_| Some(not_leader(Some(&address))));
    let client = client([follower.address()]);
    let began = runtime::now();
    let writes = (0..10).map(|_| client.set("key", [0; 20_000]).into_future());
    assert!(sim.run(join_all(writes.collect())).iter().all(Result::is_ok));
    assert_eq!([follower, leader].map(|server| server.count(is_write)), [1, 10]);
    assert!(runtime::now() < began + Duration::from_millis(40), "no write has waited for a ping");
}

#[test]
fn a_quorum_that_is_missing_for_a_moment_fails_no_write() {
    let sim = Simulation::start();
    let back_at = runtime::now() + Duration::from_millis(190);
    let server = sim.serve(move |request| match runtime::now() < back_at {
        true => Some(Outcome::Refused(Refusal::NoQuorum { have: 1, need: 2 })),
        false => success(request),
    });
    sim.run(client([server.address()]).set("key", "v")).unwrap();
}

#[test]
fn a_held_call_is_not_shed_while_its_server_is_silent() {
    let sim = Simulation::start();
    let server = sim.script(async |connection| {
        if connection.number > 0 {
            return connection.hang().await;
        }
        connection.welcome().await.answer_next(written(1)).await;
        // After this slow answer, the connection's window counts as full.
        Timer::after(Duration::from_millis(700)).await;
        connection.answer_next(written(2)).await;
        Timer::after(Duration::from_secs(3)).await;
        connection.serve(success).await;
    });
    let client = Client::connect([server.address()]).unwrap().with_deadline(TIMEOUT);
    sim.run(client.set("first", "v")).unwrap();
    let mut sent = pin!(client.set("sent", [0; 1000]).into_future());
    assert!(sim.run(poll_once(&mut sent)).is_none());
    sim.run(client.with_deadline(Duration::from_millis(3100)).set("held", vec![0; 1 << 20])).unwrap();
    sim.run(sent).unwrap();
}

#[test]
fn a_brief_wait_at_the_server_does_not_lift_the_bound_on_a_burst_of_reads() {
    let sim = Simulation::start();
    let received = Rc::new(Cell::new(0));
    let counter = received.clone();
    let server = sim.script(async move |connection| {
        connection.welcome().await;
        while connection.request().await.is_some() {
            counter.update(|count| count + 1);
        }
    });
    let client = &Client::connect([server.address()]).unwrap().with_deadline(TIMEOUT);
    sim.run(client.ping()).unwrap();
    let read = async |number: u64| {
        Timer::after(Duration::from_millis(number / 10)).await;
        client.get("key").await
    };
    let mut reads = pin!(join_all((0..800).map(read).collect()));
    let [early, late] = [40, 60].map(|ms| {
        let pause = async { _ = Timer::after(Duration::from_millis(ms)).await };
        sim.run(future::or(pause, async { _ = reads.as_mut().await }));
        received.get()
    });
    assert!(early == 128 && late > early, "{early} and {late}");
}

#[test]
fn calls_at_a_silent_leader_go_on_at_the_next_one_whatever_their_timeout() {
    let mut cluster = builder(3).start().unwrap();
    let client = connect(&cluster).with_deadline(Duration::from_secs(3600));
    in_time(client.increment("count", 1)).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.pause(leader).unwrap();
    in_time(join_all((0..10).map(|_| async { client.increment("count", 1).await.unwrap() }).collect()));
    cluster.resume(leader).unwrap();
    cluster.wait_until_ready().unwrap();
    assert_eq!(in_time(client.get("count")).unwrap().value.unwrap().value, b"11");
}
