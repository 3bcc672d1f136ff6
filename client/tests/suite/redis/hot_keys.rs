//! Several proxies take turns at a hot key.

use std::thread;
use std::time::Duration;

use quorate_client::blocking::Wait;

use super::process::{metric, observed};
use crate::programs::wait_for;
use crate::shards::{builder, connect};

#[test]
fn proxies_that_lose_draw_tickets_and_count_each_step_once() {
    let cluster = builder(1).start().unwrap();
    let proxies = [(); 4].map(|()| observed(&cluster, &[]));
    let (mut connections, mut numbers) = (proxies.each_ref().map(|(proxy, _)| proxy.connect()), Vec::new());
    wait_for("each proxy has taken turns", || {
        connections.iter_mut().for_each(|raw| raw.send("HINCRBY hot f 1\r\n"));
        numbers.extend(connections.iter_mut().map(|raw| raw.reply()[1..].parse::<usize>().unwrap()));
        proxies.iter().all(|(_, http)| metric(http, "tickets_total") >= 5).then_some(())
    });
    numbers.sort_unstable();
    assert!(numbers.iter().copied().eq(1..=numbers.len()));
}

#[test]
fn a_proxy_that_never_loses_queues_behind_one_that_does_and_outlasts_its_death() {
    let cluster = builder(1).start().unwrap();
    let ((proxy, http), client) = (observed(&cluster, &[]), connect(&cluster));
    let (mut raw, digest) = (proxy.connect(), sha1_smol::Sha1::from("hot").digest().to_string());
    let ticket = [&b"\xffredis/ticket/{0}"[..], &digest.as_bytes()[..16], &[b'0'; 16]].concat();
    wait_for("the proxy sees the ticket", || {
        client.set(&ticket, "lost").ttl(Duration::from_secs(900)).wait().unwrap();
        assert!(raw.ask("INCR hot").starts_with(':'));
        (metric(&http, "tickets_total") > 0).then_some(())
    });
    assert_eq!(raw.ask("HINCRBY cold f 1 ; KEYS *"), ":1 ; *[$cold $hot]");
    assert_eq!(["tickets_total", "conflicts_total"].map(|name| metric(&http, name)), [1, 0]);
}

#[test]
fn a_pipeline_gets_past_a_key_that_a_native_client_writes_all_the_time() {
    let (cluster, proxy) = super::small(&[]);
    let (client, mut raw) = (connect(&cluster), proxy.connect());
    let pipelines = thread::spawn(move || {
        for count in 1..=5 {
            let replies = raw.ask("SET hot 1 ; GET hot ; INCR cold ; EXPIRE hot 900 ; GET hot ; GET cold");
            assert_eq!(replies, format!("+OK ; $1 ; :{count} ; :1 ; $1 ; ${count}"));
            assert_eq!(raw.ask("GET hot ; SET other 1 ; EXISTS hot"), "$1 ; +OK ; :1");
        }
    });
    let write = || {
        while !pipelines.is_finished() {
            client.set("hot", "1").wait().unwrap();
        }
    };
    thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(write)));
    pipelines.join().unwrap();
}
