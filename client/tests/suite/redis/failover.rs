//! Commands while leaders are killed, and while no leader is left.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{env, thread};

use quorate_server::testing::TestCluster;

use super::atomic::STEP;
use super::{Proxy, kinds};
use crate::programs::{cluster, servers, wait_for};

/// A proxy that waits for the cluster no longer than this.
fn impatient(cluster: &TestCluster, timeout: &str) -> Proxy {
    impatient_with(cluster, timeout, &[])
}

fn impatient_with(cluster: &TestCluster, timeout: &str, options: &[&str]) -> Proxy {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--servers", &servers(cluster), "--timeout", timeout, "redis", "--listen", "127.0.0.1:0"]);
    command.args(options);
    Proxy::of(command)
}

#[test]
#[ignore = "slow: works through failovers"]
fn sixty_four_clients_lose_and_double_no_step_while_leaders_are_killed() {
    let kills = if env::var_os("QUORATE_EXHAUSTIVE").is_some() { 60 } else { 3 };
    let mut cluster = cluster();
    let proxy = impatient(&cluster, "2s");
    let (ends, steps) = (AtomicBool::new(false), AtomicU64::new(0));
    let script = format!(r#"EVAL "{STEP}" 1 script"#);
    let ways = [("counter", "INCR counter"), ("script", &script)];
    let replies: Vec<Vec<String>> = thread::scope(|scope| {
        let client = |number: usize| {
            let mut raw = proxy.connect();
            let ends = &ends;
            let steps = &steps;
            let step = move |_| raw.ask(ways[number % 2].1);
            let done =
                move |reply: &String| _ = steps.fetch_add(reply.starts_with(':').into(), Ordering::Relaxed);
            scope.spawn(move || {
                (0..).take_while(|_| !ends.load(Ordering::Relaxed)).map(step).inspect(done).collect()
            })
        };
        let clients: Vec<_> = (0..128).map(client).collect();
        let go_on = || {
            let wanted = steps.load(Ordering::Relaxed) + 1000;
            wait_for("the clients go on", || (steps.load(Ordering::Relaxed) > wanted).then_some(()));
        };
        let killing = scope.spawn(move || {
            for _ in 0..kills {
                go_on();
                let killed = cluster.kill_leader().unwrap();
                go_on();
                cluster.restart(killed).unwrap();
                cluster.wait_until_ready().unwrap();
            }
            cluster
        });
        let cluster = killing.join();
        ends.store(true, Ordering::Relaxed);
        let mut replies: Vec<_> = clients.into_iter().map(|client| client.join().unwrap()).collect();
        let mut raw = proxy.connect();
        replies.extend(ways.map(|(_, step)| {
            vec![wait_for("a last step", || {
                Some(raw.ask(step)).filter(|reply| !reply.starts_with("-UNAVAILABLE"))
            })]
        }));
        cluster.map(|_| replies).unwrap()
    });
    for (way, (key, _)) in ways.iter().enumerate() {
        let mut numbers = BTreeSet::new();
        let mut unknown = 0;
        let mut unavailable = 0;
        for reply in replies.iter().skip(way).step_by(2).flatten() {
            match kinds(reply)[0] {
                "-UNKNOWN" => unknown += 1,
                "-UNAVAILABLE" => unavailable += 1,
                number => {
                    assert!(numbers.insert(number[1..].parse::<usize>().unwrap()), "{number} came twice")
                }
            }
        }
        let (done, last) = (numbers.len(), *numbers.last().unwrap());
        println!("{key}: {done} steps, {unknown} unknown, {unavailable} unavailable, {kills} leaders killed");
        assert!(
            (done..=done + unknown).contains(&last),
            "{key} is {last} after {done} steps, and {unknown} unknown ones"
        );
    }
}

#[test]
fn without_a_quorum_a_whole_pipeline_fails_in_words_that_no_library_repeats_and_the_connection_stays() {
    let mut cluster = cluster();
    let proxy = impatient(&cluster, "300ms");
    let (mut raw, nodes): (_, Vec<_>) = (proxy.connect(), cluster.nodes().collect());
    wait_for("it serves", || (raw.ask("SET n 0") == "+OK").then_some(()));
    nodes.iter().for_each(|node| cluster.kill(*node).unwrap());
    // If each of these waited in turn, the test would lose its patience.
    let replies = raw.ask(&["GET n ; WATCH n ; MULTI ; INCR n ; EXEC ; INCR n ; KEYS *"; 100].join(" ; "));
    let round =
        ["-UNAVAILABLE", "-UNAVAILABLE", "+OK", "+QUEUED", "-EXECABORT", "-UNAVAILABLE", "-UNAVAILABLE"];
    assert_eq!(kinds(&replies), round.repeat(100));
    assert_eq!(raw.ask("PING"), "+PONG");
    nodes.iter().for_each(|node| cluster.restart(*node).unwrap());
    assert_eq!(
        wait_for("it serves again", || Some(raw.ask("GET n")).filter(|reply| reply.starts_with('$'))),
        "$0"
    );
}

#[test]
fn a_write_that_may_have_happened_is_unknown_and_nothing_after_it_overtakes_it() {
    let mut cluster = crate::shards::builder(1).start().unwrap();
    let (proxy, node) = (impatient(&cluster, "500ms"), cluster.leader().unwrap());
    let mut raw = proxy.connect();
    // The proxy may not have a connection to a node that has just gone on.
    let replies = wait_for("a write is sent", || {
        wait_for("it serves", || (raw.ask("SET first 0") == "+OK").then_some(()));
        cluster.pause(node).unwrap();
        let replies = raw.ask("SET first 1 ; PING ; CLIENT ID ; SET second 1");
        cluster.resume(node).unwrap();
        Some(replies).filter(|replies| !replies.starts_with("-UNAVAILABLE"))
    });
    assert_eq!(kinds(&replies), ["-UNKNOWN", "+PONG", ":1", "-UNAVAILABLE"]);
    assert_eq!(
        wait_for("it serves", || Some(raw.ask("EXISTS second")).filter(|reply| reply.starts_with(':'))),
        ":0"
    );
}

#[test]
fn a_command_that_comes_while_an_earlier_one_waits_in_vain_is_answered() {
    let mut cluster = crate::shards::builder(1).start().unwrap();
    let (proxy, node) = (impatient(&cluster, "500ms"), cluster.leader().unwrap());
    let (mut raw, mut other) = (proxy.connect(), proxy.connect());
    cluster.pause(node).unwrap();
    raw.send("SET first 1\r\n");
    // Each `INFO` counts itself, so one more shows that the proxy has taken the write.
    let mut asked = 0;
    wait_for("the proxy has taken the write", || {
        asked += 1;
        other.ask("INFO stats").contains(&format!("processed:{}\\r", asked + 1)).then_some(())
    });
    raw.send("SET second 1\r\n");
    assert!(raw.reply().starts_with("-UN") && raw.reply().starts_with("-UN"));
    cluster.resume(node).unwrap();
}

/// The keys `b`, `c` and `a` are at the shards 1, 2 and 3. The proxy knows only the address of the silent one.
#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_silent_shard_fails_only_the_commands_that_need_it_or_would_overtake_its_write() {
    let mut shards = crate::shards::builder(1).start_shards(3).unwrap();
    let node = shards[0].leader().unwrap();
    for (order, after_unknown) in [("connection", "-UNAVAILABLE"), ("slot", "+OK")] {
        let proxy = impatient_with(&shards[0], "2s", &["--order", order, "--split-across-slots"]);
        let mut raw = proxy.connect();
        let mut expect = |commands: &str, expected: &[&str]| {
            wait_for("all serve", || (raw.ask("MSET a 1 b 1 c 1") == "+OK").then_some(()));
            shards[0].pause(node).unwrap();
            let replies = raw.ask(commands);
            shards[0].resume(node).unwrap();
            assert_eq!(kinds(&replies), expected);
        };
        let round = ["-UNAVAILABLE", "$1", "-UNAVAILABLE", ":2", "+OK", "+PONG"];
        expect(
            &["MGET a b ; GET a ; GET b ; EXISTS a c ; SET c 1 ; PING"; 100].join(" ; "),
            &round.repeat(100),
        );
        expect("GET b ; EVAL 'return 1' 0 ; MULTI ; EXEC", &["-UNAVAILABLE", ":1", "+OK", "*[]"]);
        expect("SET b 2 ; GET a ; SET c 2", &["-UNKNOWN", "$1", after_unknown]);
        expect("GET b ; CLIENT ID ; MSET a 2 b 2 ; GET a", &["-UNAVAILABLE", ":1", "-UNKNOWN", "$2"]);
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_script_that_never_has_all_its_keys_fails_alone() {
    let cluster = crate::shards::builder(1).start().unwrap();
    let proxy = impatient(&cluster, "2s");
    let mut raw = proxy.connect();
    let fill = format!("MSET {}", (0..4000).map(|at| format!("{at} 1")).collect::<Vec<_>>().join(" "));
    assert_eq!(Proxy::start(&cluster, &[]).connect().ask(&fill), "+OK");
    let pipeline = r#"SET a 1 ; EVAL "local n = 0 while true do n = n + redis.call('GET', n) end" 0 ; GET a"#;
    let replies = raw.ask(pipeline);
    assert!(kinds(&replies) == ["+OK", "-ERR", "$1"] && replies.contains("in KEYS"), "{replies}");
}

#[test]
fn a_script_is_known_although_its_first_run_has_failed() {
    let mut cluster = crate::shards::builder(1).start().unwrap();
    let proxy = impatient(&cluster, "200ms");
    let (mut raw, digest) = (proxy.connect(), sha1_smol::Sha1::from("return 1").digest());
    wait_for("the proxy works", || (raw.ask("GET a") == "$-1").then_some(()));
    cluster.kill_leader().unwrap();
    assert_eq!(kinds(&raw.ask("MULTI ; EVAL 'return 1' 1 a ; EXEC")), ["+OK", "+QUEUED", "-UNAVAILABLE"]);
    assert_eq!(raw.ask(&format!("SCRIPT EXISTS {digest} ; SCRIPT FLUSH")), "*[:1] ; +OK");
    assert!(raw.ask("WATCH a ; MULTI ; EVAL 'return 1' 1 a ; EXEC").contains("-EXECABORT"));
    assert_eq!(raw.ask(&format!("SCRIPT EXISTS {digest}")), "*[:1]");
}
