//! Tests of users: what each client may do, and what a change of users does to clients that are connected.

use quorate_protocol::response::{Obstacle, SessionError};
use quorate_protocol::user::{ANONYMOUS, Right, USERS_RANGE, User, key_of};

use super::bounds::write_checkpoints;
use super::sessions::{session_error, write_in};
use super::transfers::{catch_up, with_a_follower_far_behind};
use super::*;

/// The token of a user. All tokens in these tests are made from the user's name.
pub(super) fn token(name: &str) -> String {
    format!("{name}.{}", "Z".repeat(43))
}

/// A user with these permissions, and with its token unless it is for clients without one.
pub(super) fn record(name: &str, rights: &[Right]) -> User {
    let tokens = match name {
        ANONYMOUS => Vec::new(),
        name => vec![*blake3::hash(token(name).as_bytes()).as_bytes()],
    };
    User { tokens, rights: rights.to_vec() }
}

pub(super) fn read(prefix: &str) -> Right {
    Right::Read(prefix.into())
}

/// Connects a client that shows these bytes in its hello.
pub(super) fn connect(world: &mut World, node: u8, client: ClientId, authentication: &str) {
    connect_with(world, node, client, Credentials::new(authentication.as_bytes()));
}

fn connect_with(world: &mut World, node: u8, client: ClientId, credentials: Credentials) {
    world.machine(node).node.client_connected(client, &Caller::local(credentials));
}

/// Sends a request of a client, and returns its answer. Answers to other requests stay in the queue.
pub(super) fn ask(world: &mut World, node: u8, client: ClientId, operation: Operation<'_>) -> Answer {
    world.request(node, client, 1, operation);
    world.settle();
    let find = |world: &mut World| {
        let answers = &mut world.machine(node).answers;
        let at = answers.iter().position(|answer| (answer.client, answer.id()) == (client, 1))?;
        answers.remove(at)
    };
    if let Some(answer) = find(world) {
        return answer;
    }
    world.advance(HEARTBEAT);
    world.settle();
    find(world).expect("an answer")
}

/// Sets all these users in one batch, and removes those without permissions.
pub(super) fn set_users(world: &mut World, client: ClientId, users: &[(&str, &[Right])]) -> Answer {
    let records: Vec<_> =
        users.iter().map(|(name, rights)| (key_of(name), record(name, rights).to_value(), *rights)).collect();
    let mutations = records.iter().map(|(key, value, rights)| match rights {
        [] => Mutation::Delete { key },
        _ => Mutation::Set { key, value },
    });
    let write = Write::Batch(mutations.collect());
    ask(world, 1, client, Operation::Write { options: WriteOptions::default(), write })
}

pub(super) const ROOT: ClientId = 100;
pub(super) const APP: ClientId = 101;

/// A cluster with the administrator `root` and the user `app`, which may read `a/`. Both are connected to all
/// nodes.
pub(super) fn with_users(m: u8, n: u8) -> World {
    let mut world = World::formed(m, n);
    connect(&mut world, 1, ROOT, &token("root"));
    set_users(&mut world, ROOT, &[("root", &[Right::Administer]), ("app", &[read("a/")])]).receipt();
    for node in world.ids() {
        connect(&mut world, node, ROOT, &token("root"));
        connect(&mut world, node, APP, &token("app"));
    }
    world.advance(HEARTBEAT);
    world.settle();
    world
}

pub(super) fn refused(answer: &Answer) -> String {
    match answer.refusal() {
        Refusal::BadRequest(why) => why,
        other => panic!("refused for another reason: {other:?}"),
    }
}

fn watch(prefix: &str) -> Operation<'_> {
    Operation::Watch { range: Range { start: b"", end: RangeEnd::Prefix(prefix.as_bytes()) }, after: None }
}

#[test]
fn without_users_every_client_may_do_everything_and_reserved_keys_stay_out_of_sight() {
    let mut world = World::formed(1, 1);
    connect(&mut world, 1, 7, "any bytes");
    ask(&mut world, 1, 7, set("key", "1")).receipt();
    let reserved = ask(&mut world, 1, 7, set("\0quorate\0other", "1"));
    assert!(refused(&reserved).contains("are reserved"), "{}", refused(&reserved));
    ask(&mut world, 1, 7, set("\0other", "1")).receipt();
    let told = refused(&set_users(&mut world, 7, &[("app", &[read("")])]));
    assert!(told.contains("no administrator would be left"), "{told}");
}

#[test]
fn scans_and_watches_leave_out_users_and_still_tell_how_far_they_are() {
    let mut world = with_users(1, 1);
    let everything = Range { start: b"", end: RangeEnd::Open };
    world.request(1, ROOT, 70, Operation::Watch { range: everything, after: None });
    world.request(1, ROOT, 71, Operation::Watch { range: USERS_RANGE, after: None });
    world.answers(1);
    set_users(&mut world, ROOT, &[("other", &[read("b/")])]).receipt();
    ask(&mut world, 1, ROOT, set("key", "1")).receipt();
    world.advance(Duration::from_secs(2));
    let answers = world.answers(1);
    let seen = |id: u64| {
        let mut keys = Vec::new();
        let mut last = Token::default();
        for answer in answers.iter().filter(|answer| answer.id() == id) {
            let Outcome::Changes { through, changes } = answer.outcome() else { panic!() };
            keys.extend(changes.iter().map(|change| change.key.to_vec()));
            last = through;
        }
        (keys, last)
    };
    let status = ask(&mut world, 1, ROOT, Operation::Status { histograms: false });
    let last = Token { term: 1, index: status.status().last };
    assert_eq!(seen(70), (vec![b"key".to_vec()], last));
    assert_eq!(seen(71), (vec![key_of("other")], last));

    let mut scan = |range| {
        let scan = Operation::Scan { consistency: Consistency::Local, range, items_max: 100 };
        let answer = ask(&mut world, 1, ROOT, scan);
        let Outcome::Page { items, more: false, .. } = answer.outcome() else { panic!() };
        items.iter().map(|item| item.key.to_vec()).collect::<Vec<_>>()
    };
    assert_eq!(scan(everything), [b"key".to_vec()]);
    assert_eq!(scan(USERS_RANGE), ["app", "other", "root"].map(key_of));
}

#[test]
fn a_change_of_permissions_holds_at_once_for_clients_that_are_connected_and_ends_their_watches() {
    let mut world = with_users(1, 1);
    let get = || get(Consistency::Linearizable, "a/1");
    assert!(matches!(ask(&mut world, 1, APP, get()).outcome(), Outcome::Value { .. }));
    world.request(1, APP, 70, watch("a/"));
    world.request(1, ROOT, 70, watch("a/"));
    world.answers(1);
    set_users(&mut world, ROOT, &[("app", &[read("b/")])]).receipt();
    let ended = world.answers(1);
    assert_eq!(ended.iter().map(|answer| (answer.client, answer.id())).collect::<Vec<_>>(), [(APP, 70)]);
    for answer in [&ended[0], &ask(&mut world, 1, APP, get())] {
        let told = refused(answer);
        assert!(told.starts_with("user \"app\" may not read keys that begin with \"a/\""), "{told}");
    }
    set_users(&mut world, ROOT, &[("app", &[read("a/")])]).receipt();
    assert!(matches!(ask(&mut world, 1, APP, get()).outcome(), Outcome::Value { .. }));
}

#[test]
fn a_token_is_valid_until_its_hash_is_gone_and_other_tokens_are_told_what_to_do() {
    let mut world = with_users(1, 1);
    let wrong = format!("app.{}", "Y".repeat(43));
    for (client, token, told) in [
        (1, "", "takes only clients with a token"),
        (2, &*wrong, "'quorate users new-token app'"),
        (3, &*token("nobody"), "'quorate users new-token nobody'"),
        (4, "app", "is not complete"),
        (5, &token("app")[..40], "is not complete"),
    ] {
        connect(&mut world, 1, client, token);
        let refused = refused(&ask(&mut world, 1, client, get(Consistency::Local, "a/1")));
        assert!(refused.contains(told) && !refused.contains("YYY"), "{refused}");
    }
    set_users(&mut world, ROOT, &[("app", &[])]).receipt();
    let refused = refused(&ask(&mut world, 1, APP, get(Consistency::Local, "a/1")));
    assert!(refused.contains("the token of user \"app\" is not valid"), "{refused}");
}

#[test]
fn a_client_without_a_token_is_the_user_whom_its_certificate_names() {
    let mut world = with_users(1, 1);
    let shown =
        |token: &str, name: &str| Credentials::new(token.as_bytes()).or_certificate(Some(name.into()));
    for (client, credentials) in
        [(7, shown("", "app")), (8, shown("", "ann")), (9, shown(&token("root"), "app"))]
    {
        connect_with(&mut world, 1, client, credentials);
    }
    let may = |world: &mut World, client, key| {
        let answer = ask(world, 1, client, get(Consistency::Local, key));
        if matches!(answer.outcome(), Outcome::Value { .. }) { String::new() } else { refused(&answer) }
    };
    assert_eq!(may(&mut world, 7, "a/1"), "");
    assert!(may(&mut world, 7, "b/1").contains("\"app\" may not read"));
    assert!(may(&mut world, 8, "a/1").contains("no such user"));
    assert_eq!(may(&mut world, 9, "b/1"), "", "its token counts");

    // While clients without a certificate may read some keys, one whose certificate names no user may do so, too.
    set_users(&mut world, ROOT, &[(ANONYMOUS, &[read("a/")])]).receipt();
    assert_eq!(may(&mut world, 8, "a/1"), "");
    assert!(may(&mut world, 8, "b/1").contains("'quorate users add ann --no-token'"));
    assert!(may(&mut world, 7, "b/1").contains("\"app\" may not read"));
}

#[test]
fn an_administrator_without_a_token_is_not_enough() {
    let mut world = with_users(1, 1);
    let value = User { tokens: Vec::new(), rights: vec![Right::Administer] }.to_value();
    let mut make =
        |name| ask(&mut world, 1, ROOT, write(Mutation::Set { key: &key_of(name), value: &value }));
    make("ann").receipt();
    let told = refused(&make("root"));
    assert!(told.contains("who has a token"), "{told}");
}

#[test]
fn the_last_administrator_stays_while_there_are_other_users() {
    let mut world = with_users(1, 1);
    let (removed, reader): (&[Right], &[Right]) = (&[], &[read("")]);
    for rights in [removed, reader] {
        let told = refused(&set_users(&mut world, ROOT, &[("root", rights)]));
        assert!(told.contains("no administrator would be left"), "{told}");
    }
    let told = refused(&set_users(&mut world, APP, &[("app", &[Right::Administer])]));
    assert!(told.contains("\"app\" may not administer the cluster"), "{told}");
    set_users(&mut world, ROOT, &[("root", &[]), ("app", &[])]).receipt();
    ask(&mut world, 1, 1, set("key", "1")).receipt();
}

#[test]
fn a_client_makes_no_change_after_which_it_could_not_administer() {
    let (mut world, all) = (World::formed(1, 1), &[Right::Administer][..]);
    connect(&mut world, 1, 7, &token("other"));
    let told = refused(&set_users(&mut world, 7, &[("root", all), (ANONYMOUS, all)]));
    assert!(told.contains("has to show its token"), "{told}");
    set_users(&mut world, 1, &[("root", all), (ANONYMOUS, all)]).receipt();
    let told = refused(&set_users(&mut world, 1, &[(ANONYMOUS, &[])]));
    assert!(told.contains("--token-file"), "{told}");
    connect(&mut world, 1, ROOT, &token("root"));
    set_users(&mut world, ROOT, &[(ANONYMOUS, &[])]).receipt();

    let (first, second) = (token("root"), format!("root.{}", "Y".repeat(43)));
    let set_tokens = |world: &mut World, client: ClientId, tokens: &[&str]| {
        let tokens = tokens.iter().map(|token| *blake3::hash(token.as_bytes()).as_bytes()).collect();
        let value = User { tokens, rights: all.to_vec() }.to_value();
        ask(world, 1, client, write(Mutation::Set { key: &key_of("root"), value: &value }))
    };
    set_tokens(&mut world, ROOT, &[&first, &second]).receipt();
    refused(&set_tokens(&mut world, ROOT, &[&second]));
    connect(&mut world, 1, 102, &second);
    set_tokens(&mut world, 102, &[&second]).receipt();
}

#[test]
fn no_user_ends_or_spoils_the_session_of_another_one() {
    let mut world = with_users(3, 2);
    let writes = &[Right::Write(b"key".into())][..];
    set_users(&mut world, ROOT, &[("ann", writes), ("bob", writes)]).receipt();
    let (ann, bob) = (7, 8);
    connect(&mut world, 1, ann, &token("ann"));
    connect(&mut world, 1, bob, &token("bob"));
    let session = ask(&mut world, 1, ann, Operation::OpenSession).receipt().index;
    for operation in [Operation::CloseSession { session }, write_in(session, 1, "of bob")] {
        assert_eq!(session_error(&ask(&mut world, 1, bob, operation)), SessionError::Expired);
    }
    ask(&mut world, 1, ann, write_in(session, 1, "of ann")).receipt();
    ask(&mut world, 1, ROOT, Operation::CloseSession { session }).receipt();
    let told = refused(&ask(&mut world, 1, APP, Operation::OpenSession));
    assert!(told.contains("\"app\" may not write"), "{told}");
}

#[test]
fn a_change_of_users_waits_for_the_one_before() {
    let mut world = with_users(3, 2);
    let (root, second) = (key_of("root"), key_of("second"));
    let value = record("second", &[Right::Administer]).to_value();
    let write = |mutation| Operation::Write { options: WriteOptions::default(), write: Write::One(mutation) };
    world.request(1, ROOT, 1, write(Mutation::Set { key: &second, value: &value }));
    world.request(1, ROOT, 2, write(Mutation::Delete { key: &root }));
    let answers = world.answers(1);
    assert_eq!(answers.len(), 1, "the first is not committed yet");
    assert!(matches!(answers[0].refusal(), Refusal::NotReady(_)), "{:?}", answers[0].outcome());
    world.settle();
    world.answers(1)[0].receipt();
    connect(&mut world, 1, 102, &token("second"));
    ask(&mut world, 1, 102, write(Mutation::Delete { key: &root })).receipt();
}

#[test]
fn a_follower_sends_whom_it_refuses_to_the_leader_because_it_may_lag_behind() {
    let mut world = with_users(3, 2);
    let local = |key| get(Consistency::Local, key);
    assert!(matches!(ask(&mut world, 2, APP, local("a/1")).outcome(), Outcome::Value { .. }));
    let refusal = ask(&mut world, 2, APP, local("b/1")).refusal();
    let Refusal::NotReady(told) = &refusal else { panic!("{refusal:?}") };
    assert!(
        told.contains("the latest changes of users, and without them user \"app\" may not read"),
        "{told}"
    );
    refused(&ask(&mut world, 1, APP, local("b/1")));
}

#[test]
fn a_follower_names_the_leader_for_what_only_the_leader_can_do() {
    let mut world = with_users(3, 2);
    for operation in [set("a/1", "1"), Operation::OpenSession, get(Consistency::Linearizable, "b/1")] {
        let refusal = ask(&mut world, 2, APP, operation).refusal();
        let Refusal::NotLeader { leader: Some(leader) } = &refusal else { panic!("{refusal:?}") };
        assert_eq!(leader.node, node_id(1));
    }
}

#[test]
fn users_are_known_after_a_restart_and_to_a_node_that_has_loaded_a_checkpoint() {
    let mut world = with_users(1, 1);
    world.restart(1);
    world.settle();
    world.advance(HEARTBEAT);
    world.settle();
    refused(&ask(&mut world, 1, 1, set("key", "1")));
    connect(&mut world, 1, ROOT, &token("root"));
    ask(&mut world, 1, ROOT, set("key", "1")).receipt();

    let mut world = with_a_follower_far_behind();
    let all = &[Right::Administer][..];
    set_users(&mut world, 1, &[("root", all), (ANONYMOUS, all)]).receipt();
    write_checkpoints(&mut world, 3);
    connect(&mut world, 3, 7, &token("nobody"));
    connect(&mut world, 3, ROOT, &token("root"));
    catch_up(&mut world);
    let local = || get(Consistency::Local, "many");
    assert!(matches!(ask(&mut world, 3, 7, local()).refusal(), Refusal::NotReady(_)));
    assert!(matches!(ask(&mut world, 3, ROOT, local()).outcome(), Outcome::Value { .. }));
}

#[test]
fn a_node_with_a_new_disk_answers_nobody_before_it_knows_the_users() {
    let mut world = with_users(3, 2);
    ask(&mut world, 1, ROOT, set("a/1", "secret")).receipt();
    world.replace(3);
    world.meet(3, 1).unwrap(); // It learns that the cluster has formed, and gets no entries yet.
    let session = Consistency::Session(Token::default());
    for operation in [get(Consistency::Local, "a/1"), get(session, "a/1"), watch("a/")] {
        let refusal = world.ask_without_rest(3, operation).refusal();
        assert!(matches!(&refusal, Refusal::NotReady(why) if why.contains("not caught up")), "{refusal:?}");
    }
    connect(&mut world, 3, ROOT, &token("root"));
    catch_up(&mut world);
    let local = || get(Consistency::Local, "a/1");
    let refusal = ask(&mut world, 3, 1, local()).refusal();
    assert!(matches!(&refusal, Refusal::NotReady(why) if why.contains("only clients with")), "{refusal:?}");
    assert!(value(&ask(&mut world, 3, ROOT, local())).1.is_some());
}

#[test]
fn every_client_is_a_stranger_to_a_node_that_has_heard_of_users_and_knows_none() {
    let mut world = with_users(3, 2);
    world.replace(3);
    world.meet(3, 1).unwrap();
    world.machine(3).node.note_announcement(node_id(1), quorate_protocol::handshake::HAS_USERS);
    connect(&mut world, 3, 1, "");
    connect(&mut world, 3, ROOT, &token("root"));
    let judged = |world: &mut World| world.machine(3).node.judge_clients(Time::ZERO).collect::<Vec<_>>();
    assert_eq!(judged(&mut world), [(1, true), (ROOT, true)]);
    catch_up(&mut world);
    assert_eq!(judged(&mut world), [(1, true), (ROOT, false)]);
}

#[test]
fn a_new_leader_whose_disk_is_full_says_so_although_it_may_lack_changes_of_users() {
    let mut world = with_users(1, 1);
    ask(&mut world, 1, ROOT, set("key", "1")).receipt(); // The log now says that the users are committed.
    world.restart(1);
    connect(&mut world, 1, ROOT, &token("root"));
    world.machine(1).commands.clear(); // The first entry of the leader's term finds no room.
    let source = std::io::ErrorKind::StorageFull.into();
    let full = LogError::NoRoom { operation: "write", file: "log".into(), source };
    world.event(1, Event::Log(LogEvent::Blocked(full)));
    world.request(1, ROOT, 1, set("key", "2"));
    assert_eq!(world.answers(1)[0].refusal(), Refusal::Blocked(Obstacle::DiskFull));
}
