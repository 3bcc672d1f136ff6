//! Tests of `increment` and `update`.

use std::cell::Cell;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use crate::programs::{cluster_and_client, text_of, wait_for};
use quorate_client::blocking::Wait;
use quorate_client::{Acks, Client, Error, ErrorKind, IncrementError, Reason, Ttl, ValueKind, limits};

const HOUR: Duration = Duration::from_secs(3600);

fn plus_one(old: Option<&[u8]>) -> Option<String> {
    let old: i64 = old.map_or(0, |old| str::from_utf8(old).unwrap().parse().unwrap());
    Some((old + 1).to_string())
}

#[test]
fn an_increment_returns_the_sum_and_gives_only_a_new_key_its_time_to_live() {
    let (_cluster, client) = cluster_and_client();
    assert_eq!(client.increment("n", 5).ttl(HOUR).wait(), Ok(5));
    let seen = client.session_token();
    assert_eq!(client.increment("n", -7).ttl(9 * HOUR).acks(Acks::All).wait(), Ok(-2));
    assert!(client.session_token().index() > seen.index(), "session reads see it");
    assert_eq!(text_of(&client, "n").unwrap(), "-2");
    assert!(matches!(client.ttl("n").wait(), Ok(Ttl::Left(left)) if left <= HOUR));
}

#[test]
fn an_increment_that_cannot_count_says_why_and_changes_nothing() {
    let (_cluster, client) = cluster_and_client();
    for (value, kind, why) in [
        ("one", ValueKind::STRING, IncrementError::NotANumber),
        ("", ValueKind::STRING, IncrementError::NotANumber),
        ("9223372036854775807", ValueKind::STRING, IncrementError::Overflow),
        ("1", ValueKind::HASH, IncrementError::WrongKind),
    ] {
        client.set("n", value).kind(kind).wait().unwrap();
        let before = client.get("n").wait().unwrap().value;
        assert_eq!(client.increment("n", 1).wait(), Err(why.clone()));
        assert_eq!(client.get("n").wait().unwrap().value, before);
        let error = Error::from(why.clone());
        assert_eq!((error.kind(), error.to_string()), (ErrorKind::Refused, why.to_string()));
    }
}

/// Lets threads count with `step`, which returns the new count, and kills the leader meanwhile.
fn each_count_comes_once(steps: i64, step: impl Fn(&Client) -> i64 + Sync) {
    const THREADS: i64 = 8;
    let (mut cluster, client) = cluster_and_client();
    let mut counts: Vec<i64> = thread::scope(|scope| {
        let count = || (0..steps).map(|_| step(&client)).collect::<Vec<_>>();
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(count)).collect();
        wait_for("counting begins", || text_of(&client, "n"));
        cluster.kill_leader().unwrap();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=THREADS * steps));
    assert_eq!(text_of(&client, "n"), Some((THREADS * steps).to_string()));
}

#[test]
#[ignore = "slow: works through failovers"]
fn no_increment_is_lost_or_doubled_when_the_leader_is_killed() {
    each_count_comes_once(200, |client| client.increment("n", 1).wait().unwrap());
}

#[test]
#[ignore = "slow: works through failovers"]
fn no_update_is_lost_or_doubled_when_the_leader_is_killed() {
    each_count_comes_once(25, |client| {
        client.update("n", plus_one).wait().unwrap().unwrap().parse().unwrap()
    });
}

/// Lets each client count several times in a row, all at once, half of them through a table. Returns how often a
/// new value was computed.
fn tries_to_count(times: u32, clients: [Client; 64]) -> u32 {
    let (executor, tries) = (smol::LocalExecutor::new(), std::rc::Rc::new(Cell::new(0)));
    let table = clients[0].table::<u8, u32>("counts");
    let tasks = clients.into_iter().enumerate().map(|(number, client)| {
        let (table, tries) = (client.table::<u8, u32>("counts"), tries.clone());
        executor.spawn(async move {
            let tried = || tries.set(tries.get() + 1);
            for _ in 0..times {
                match number % 2 {
                    0 => {
                        client.update(table.key(&0), |old| plus_one(old).inspect(|_| tried())).await.map(drop)
                    }
                    _ => table
                        .update(&0, |old| Some(old.unwrap_or(0) + 1).inspect(|_| tried()))
                        .await
                        .map(drop),
                }
                .unwrap();
            }
        })
    });
    for task in Vec::from_iter(tasks) {
        smol::block_on(executor.run(task));
    }
    assert_eq!(table.get(&0).wait().unwrap().unwrap().value, 64 * times);
    tries.get()
}

#[test]
#[ignore = "slow: makes many writes"]
fn updates_of_one_key_by_64_tasks_of_a_client_take_turns_instead_of_racing() {
    let (_cluster, client) = cluster_and_client();
    client.set("session", "").wait().unwrap();
    // Each takes one try, unless the machine stalls the queue. A race takes thousands in all.
    let tries = tries_to_count(5, std::array::from_fn(|_| client.clone()));
    assert!(tries < 2 * 320, "{tries}");
}

#[test]
fn updates_of_one_key_by_64_clients_all_succeed() {
    let (cluster, client) = cluster_and_client();
    let connect = |_| Client::connect(cluster.addresses()).unwrap().with_deadline(client.deadline());
    tries_to_count(1, std::array::from_fn(connect));
}

#[test]
fn updates_that_waited_and_change_nothing_share_one_read() {
    let (_cluster, client) = cluster_and_client();
    let mut updates = Vec::from_iter((0..64).map(|_| Box::pin(client.update("n", |_| None::<&str>))));
    let poll = |update: &mut _| smol::block_on(smol::future::poll_once(update));
    updates.retain_mut(|update| poll(update).is_none());
    // The read of the first was sent before the others began, so they cannot use it.
    updates.drain(..2).for_each(|update| assert_eq!(smol::block_on(update), Ok(None)));
    updates.into_iter().for_each(|mut update| assert_eq!(poll(&mut update), Some(Ok(None))));
}

#[test]
fn updates_that_are_dropped_or_no_longer_polled_do_not_keep_others_out() {
    let (_cluster, client) = cluster_and_client();
    let mut begun = Vec::from_iter((0..100).map(|_| Box::pin(client.update("n", |_| None::<&str>))));
    begun.iter_mut().for_each(|update| _ = smol::block_on(smol::future::poll_once(update)));
    begun.drain(..2);
    assert_eq!(client.update("n", plus_one).wait(), Ok(Some("1".into())));
    assert_eq!(client.update("n", plus_one).wait(), Ok(Some("2".into())));
}

#[test]
fn an_update_tells_an_absent_key_from_an_empty_value_and_keeps_the_time_to_live() {
    let (_cluster, client) = cluster_and_client();
    let update = |old: Option<&str>, new: Option<&'static str>| {
        let change = |found: Option<&[u8]>| {
            assert_eq!(found, old.map(str::as_bytes));
            new
        };
        assert_eq!(client.update("key", change).wait(), Ok(new));
        assert_eq!(text_of(&client, "key").as_deref(), new);
        client.get_many(["key"]).wait().unwrap().entries.remove(0)
    };
    update(None, None);
    update(None, Some(""));
    let late = UNIX_EPOCH + Duration::from_secs(4_000_000_000);
    client.expire_at("key", late).wait().unwrap();
    let changed = update(Some(""), Some("a"));
    assert_eq!(changed.as_ref().unwrap().expires_at, Some(late));
    assert_eq!(update(Some("a"), Some("a")), changed, "the same value is not written");
    update(Some("a"), None);
}

#[test]
fn an_update_begins_again_with_what_another_write_has_left() {
    let (_cluster, client) = cluster_and_client();
    let large = "x".repeat(limits::FOUND_BYTES_MAX + 1);
    let between = [Some("1"), Some(""), None, Some(&*large), None, Some("2")];
    let (mut others, mut seen) = (between.into_iter(), Vec::new());
    let change = |old: Option<&[u8]>| {
        seen.push(old.map(<[u8]>::to_vec));
        if let Some(other) = others.next() {
            other.map_or(client.delete("key"), |value| client.set("key", value)).wait().unwrap();
        }
        Some("mine")
    };
    client.update("key", change).wait().unwrap();
    assert_eq!(seen[1..], between.map(|value| value.map(Vec::from)));
    assert_eq!(text_of(&client, "key").unwrap(), "mine");
}

#[test]
fn an_update_that_always_loses_or_whose_change_fails_ends_and_writes_nothing() {
    let (_cluster, client) = cluster_and_client();
    let lose = |_: Option<&[u8]>| client.set("key", "other").wait().ok().map(|_| "mine");
    client.set("key", "other").wait().unwrap();
    // The timeout ends either a read or a write.
    let error = client.with_deadline(Duration::from_millis(300)).update("key", lose).wait().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Retryable | ErrorKind::OutcomeUnknown), "{error}");
    let failed = client.try_update("key", |_| Err::<Option<&str>, _>(Error::BadAnswer)).wait();
    assert_eq!((failed, text_of(&client, "key")), (Err(Error::BadAnswer), Some("other".into())));
}

#[test]
fn an_update_whose_change_uses_up_the_deadline_writes_nothing() {
    const WAIT_MAX: Duration = Duration::from_millis(300);
    let (_cluster, client) = cluster_and_client();
    client.set("key", "old").wait().unwrap();
    let slow = |_: Option<&[u8]>| {
        thread::sleep(WAIT_MAX);
        Some("new")
    };
    let error = client.with_deadline(WAIT_MAX).update("key", slow).wait().unwrap_err();
    assert_eq!((error.kind(), text_of(&client, "key")), (ErrorKind::Retryable, Some("old".into())));
}

#[test]
fn calls_can_move_to_other_threads() {
    let client = Client::connect([crate::fake::nobody()]).unwrap();
    client.close().wait();
    let calls = async move {
        let key = String::from("key");
        [
            client.increment(&key, 1).await.map(drop).map_err(Error::from),
            client.set(&key, "").if_absent().await.map(drop),
            client.update(&key, |old| old.map(<[u8]>::to_vec)).await.map(drop),
            client.get_many([&key]).await.map(drop),
            client.get_many(["a", "b"].iter().map(|name| format!("{key}/{name}"))).await.map(drop),
            client.ttl(&key).await.map(drop),
            client.delete_prefix(&key).await.map(drop),
        ]
    };
    assert_eq!(thread::spawn(|| calls.wait()).join().unwrap(), [const { Err(Error::Closed) }; 7]);
}

#[test]
fn the_error_of_an_increment_has_a_kind_and_a_reason() {
    let class = |error: IncrementError| (error.kind(), error.reason());
    assert_eq!(class(IncrementError::Overflow), (ErrorKind::Refused, Reason::Other));
    assert_eq!(class(Error::Deadline.into()), (ErrorKind::Retryable, Reason::Unavailable));
}
