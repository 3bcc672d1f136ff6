//! Tests of who is let in, and of users among nodes without TLS.

use quorate_protocol::ConfigurationChange;
use quorate_protocol::handshake::{HAS_USERS, UNPROTECTED};
use quorate_protocol::user::{ANONYMOUS, Right, key_of};

use super::users::{ROOT, ask, connect, read, record, set_users, token, with_users};
use super::*;

const CLIENT: ClientId = 7;
const ADMINISTER: &[Right] = &[Right::Administer];
const LOOPBACK: [&str; 3] = ["127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"];
const ELSEWHERE: [&str; 3] = ["10.0.0.9:1", "[fd00::9]:1", "[::ffff:10.0.0.9]:1"];

fn protect(world: &mut World, node: u8, protection: Protection) {
    world.machine(node).node.base.access.protection = protection;
}

fn caller(remote: &str, certificate: Option<&str>, token: &str) -> Caller {
    let name = certificate.filter(|name| *name != "a node").map(String::from);
    let credentials = Credentials::new(token.as_bytes()).or_certificate(name);
    Caller { remote: remote.parse().unwrap(), has_certificate: certificate.is_some(), credentials }
}

fn is_answered(world: &mut World, node: u8, operation: Operation<'_>) -> bool {
    !matches!(ask(world, node, CLIENT, operation).outcome(), Outcome::Refused(_))
}

/// The certificate and the token of each client that a row of the manual stands for.
fn shown_by(row: &str) -> Vec<(Option<&'static str>, String)> {
    let wrong_tokens = [format!("ann.{}", "Y".repeat(43)), token("bob"), token(ANONYMOUS), "?".into()];
    match row {
        "nothing" => vec![(None, String::new())],
        "ann's token" => vec![(None, token("ann"))],
        "a wrong token" => wrong_tokens.map(|token| (None, token)).into(),
        "ann's certificate" => vec![(Some("ann"), String::new())],
        "a certificate of no user" => ["bob", ANONYMOUS, "a node"].map(|of| (Some(of), String::new())).into(),
        "any certificate, ann's token" => ["root", "bob", "a node"].map(|of| (Some(of), token("ann"))).into(),
        "any certificate, a wrong token" => wrong_tokens.map(|token| (Some("root"), token)).into(),
        other => panic!("the manual has the new row {other:?}"),
    }
}

/// What a client may do, in the words of the manual.
fn permissions_of(world: &mut World, caller: &Caller) -> &'static str {
    world.machine(1).node.client_connected(CLIENT, caller);
    let operations = [
        Operation::Status { histograms: false },
        get(Consistency::Local, "ann/1"),
        get(Consistency::Linearizable, "open/1"),
        set("key", "1"),
    ];
    let answered = operations.map(|operation| is_answered(world, 1, operation));
    let is_unauthenticated = world.machine(1).node.is_unauthenticated(Time::ZERO, caller);
    assert_eq!(is_unauthenticated, answered == [false; 4], "refused clients take no room from the others");
    match answered {
        [true, true, true, true] => "everything",
        [true, true, false, false] => "as ann",
        [true, false, true, false] => "as `anonymous`",
        [false, false, false, false] => "refused",
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_client_is_let_in_as_the_table_in_the_manual_says() {
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/security.md")).unwrap();
    let table = manual.lines().skip_while(|line| !line.starts_with("| client from |")).skip(2);
    let rows = table.take_while(|line| line.starts_with('|'));
    let rows: Vec<Vec<_>> = rows.map(|row| row.split('|').skip(1).map(str::trim).collect()).collect();

    let (ann, open) = ([read("ann/")], [read("open/")]);
    let users = [("root", ADMINISTER), ("ann", &ann), (ANONYMOUS, &open)];
    let mut covered = BTreeSet::new();
    for (column, users, protection) in [
        (2, &users[..0], Protection::Tls),
        (3, &users[..0], Protection::TrustedNetwork),
        (4, &users[..2], Protection::Tls),
        (4, &users[..2], Protection::TrustedNetwork),
        (5, &users[..], Protection::Tls),
        (5, &users[..], Protection::TrustedNetwork),
    ] {
        let mut world = World::formed(1, 1);
        protect(&mut world, 1, protection);
        if !users.is_empty() {
            connect(&mut world, 1, ROOT, &token("root"));
            set_users(&mut world, ROOT, users).receipt();
        }
        for row in &rows {
            let remotes = match row[0] {
                "loopback" => LOOPBACK.to_vec(),
                "elsewhere" => ELSEWHERE.to_vec(),
                _ => [LOOPBACK, ELSEWHERE].concat(),
            };
            for remote in remotes {
                covered.insert((remote, row[1]));
                for (certificate, token) in shown_by(row[1]) {
                    let caller = caller(remote, certificate, &token);
                    let found = permissions_of(&mut world, &caller);
                    assert_eq!(found, row[column], "column {column}, {protection:?}, {caller:?}");
                }
            }
        }
    }
    assert_eq!(covered.len(), (LOOPBACK.len() + ELSEWHERE.len()) * 7, "the table has every case");
}

#[test]
fn a_stranger_cannot_make_itself_the_first_user() {
    let mut world = World::formed(1, 1);
    protect(&mut world, 1, Protection::Tls);
    world.machine(1).node.client_connected(CLIENT, &caller(ELSEWHERE[0], None, &token("root")));
    assert!(set_users(&mut world, CLIENT, &[("root", ADMINISTER)]).refusal().is_stranger());
    assert!(is_answered(&mut world, 1, Operation::Members), "a node that joins asks for them");
    world.event(1, Event::ClientClosed(CLIENT));
    assert!(world.machine(1).node.base.access.allows_everything(), "the other clients pay nothing any more");
}

#[test]
fn the_last_user_is_removed_only_by_a_client_that_is_let_in_afterwards() {
    let mut world = with_users(1, 1);
    protect(&mut world, 1, Protection::Tls);
    let none = [("root", &[][..]), ("app", &[])];
    world.machine(1).node.client_connected(CLIENT, &caller(ELSEWHERE[0], None, &token("root")));
    let told = set_users(&mut world, CLIENT, &none).refusal().to_string();
    assert!(told.contains("without users, this client would be refused"), "{told}");
    world.machine(1).node.client_connected(8, &caller(ELSEWHERE[0], Some(ANONYMOUS), &token("root")));
    set_users(&mut world, 8, &none).receipt();
    assert!(!is_answered(&mut world, 1, get(Consistency::Local, "key")), "its connection is still open");
}

#[test]
fn a_node_that_waits_for_the_users_shows_a_stranger_only_its_status() {
    let mut world = World::new(3, 2);
    protect(&mut world, 3, Protection::Tls);
    world.machine(3).node.client_connected(CLIENT, &caller(ELSEWHERE[0], None, &token("root")));
    let status = || Operation::Status { histograms: false };
    assert!(!is_answered(&mut world, 3, status()));
    world.machine(3).node.note_announcement(node_id(1), HAS_USERS);
    assert!(is_answered(&mut world, 3, status()));
    let refusal = ask(&mut world, 3, CLIENT, get(Consistency::Local, "key")).refusal();
    assert!(matches!(refusal, Refusal::NotReady(_)), "the client asks the leader: {refusal}");

    let mut world = world.form();
    world.advance(HEARTBEAT);
    assert!(!is_answered(&mut world, 3, status()), "it has caught up, and the users are gone");
}

#[test]
fn a_member_that_has_missed_the_removal_of_the_users_stops_no_other() {
    let mut world = World::formed(3, 2);
    protect(&mut world, 1, Protection::None);
    world.machine(1).node.note_announcement(node_id(3), HAS_USERS);
    assert!(!world.machine(1).node.exposes_users());
}

#[test]
fn a_member_that_has_stopped_for_lack_of_protection_does_not_block_a_change_of_the_quorum() {
    let (mut world, leader) = configuring::cluster(3, 2);
    let (key, value) = (key_of(ANONYMOUS), record(ANONYMOUS, ADMINISTER).to_value());
    ask(&mut world, leader, CLIENT, write(Mutation::Set { key: &key, value: &value })).receipt();
    world.machine(leader).node.note_announcement(node_id(configuring::follower(leader)), UNPROTECTED);
    let answer = configuring::configure(&mut world, leader, ConfigurationChange::SetQuorum(1));
    assert!(matches!(answer.outcome(), Outcome::Members(_)), "{:?}", answer.outcome());
}

#[test]
fn several_nodes_get_users_only_if_each_is_protected() {
    for unprotected in [1, 3] {
        let mut world = World::new(3, 2);
        protect(&mut world, unprotected, Protection::None);
        let mut world = world.form();
        connect(&mut world, 1, ROOT, &token("root"));
        let told = set_users(&mut world, ROOT, &[("root", ADMINISTER)]).refusal().to_string();
        assert!(
            told.contains(&format!("at node {unprotected}:")) && told.contains("--trust-network"),
            "{told}"
        );

        protect(&mut world, unprotected, Protection::Tls);
        let announcement = world.machine(3).node.announcement();
        world.machine(1).node.note_announcement(node_id(3), announcement);
        set_users(&mut world, ROOT, &[("root", ADMINISTER)]).receipt();
        assert!(world.ids().all(|id| !world.machine(id).node.exposes_users()));
    }
}

#[test]
fn a_single_unprotected_node_has_users_but_then_does_not_grow() {
    let mut world = World::formed(1, 1);
    protect(&mut world, 1, Protection::None);
    world.machine(1).node.base.members.addresses.insert(node_id(1), "127.0.0.1:7501".into());
    connect(&mut world, 1, ROOT, &token("root"));
    set_users(&mut world, ROOT, &[("root", ADMINISTER)]).receipt();
    assert!(!world.machine(1).node.exposes_users());
    let address = "127.0.0.1:7502".into();
    let change = ConfigurationChange::SetAddress { node: node_id(2), address };
    let told = ask(&mut world, 1, ROOT, Operation::Configure(change)).refusal().to_string();
    assert!(told.contains("users would protect nothing"), "{told}");
}

#[test]
fn a_program_that_poses_as_a_node_stops_no_new_cluster_with_users() {
    let hello = World::grown(1, 3).machine(3).node.introduction();
    for protection in [Protection::None, Protection::Tls] {
        let mut world = World::listing(1, 1);
        world.empty(1, &[1], 1);
        world.run(&[1], 1);
        protect(&mut world, 1, protection);
        connect(&mut world, 1, ROOT, &token("root"));
        set_users(&mut world, ROOT, &[("root", ADMINISTER)]).receipt();
        world.hello(1, &hello, "elsewhere:1").unwrap_err();
        assert_eq!(world.machine(1).node.second_cluster().is_some(), protection == Protection::Tls);
    }
}
