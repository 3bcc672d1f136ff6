//! Tests of what the proxy concludes from the checks of its users.

use std::net::TcpListener;

use futures_lite::future::poll_once;
use quorate_client::Client;
use quorate_protocol::Durability;
use quorate_server::testing::TestCluster;

use super::*;
use crate::redis::engine::Splitting;
use crate::redis::token_state::LastCheck;
use TokenState::{Accepted, Proven, Refused, Revoked, Unchecked};

const STATES: [TokenState; 5] = [Unchecked, Accepted, Proven, Refused, Revoked];
const PATIENCE: Duration = Duration::from_secs(60);

fn token(name: &str) -> String {
    format!("{name}.{}", "x".repeat(43))
}

/// The users of a proxy with a token of its own. Their clients work only inside [`run`].
fn users(addresses: Vec<String>, deadline: Duration) -> Users {
    let common = Common {
        executor: Rc::default(),
        counts: Rc::default(),
        runs_scripts: false,
        splitting: Splitting::Forbidden,
        spreads_reads: false,
    };
    let builder = Client::builder().servers(addresses).deadline(deadline);
    Users::new(common, builder, Some(&token("own")), Rc::default()).unwrap()
}

/// The users of a proxy whose two addresses never answer, so that each may lead to another cluster.
fn with_silent_addresses() -> ([TcpListener; 2], Users) {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
    (listeners, users(addresses, Duration::from_millis(10)))
}

/// The users of a proxy whose cluster has none, and so accepts any token.
fn with_open_cluster() -> (TestCluster, Users) {
    let cluster = TestCluster::builder(1, 1).durability(Durability::Os).patience(PATIENCE).start().unwrap();
    let users = users(cluster.addresses(), PATIENCE);
    (cluster, users)
}

fn run<T>(users: &Users, work: impl Future<Output = T>) -> T {
    smol::block_on(users.common.executor.run(work))
}

/// Checks all users. Returns whether connections are told to look at their login again.
fn refresh_logs_out(users: &Users) -> bool {
    let logout = users.logout.listen();
    run(users, users.refresh_all());
    smol::block_on(poll_once(logout)).is_some()
}

/// What `question` finds in each of the [`STATES`].
fn in_each_state<T>(user: &User, is_silent: bool, question: impl Fn(&User) -> T) -> [T; 5] {
    STATES.map(|token| {
        user.last_check.set(LastCheck { token, is_silent });
        question(user)
    })
}

#[test]
fn a_new_client_chooses_for_itself_unless_the_cluster_has_accepted_its_guide_and_still_answers() {
    use Heritage::{Addresses, Cluster, Map};
    let (_listeners, users) = with_silent_addresses();
    let own = users.own();
    assert_eq!(in_each_state(&own, false, User::heritage), [Addresses, Cluster, Cluster, Addresses, Map]);
    assert_eq!(in_each_state(&own, true, User::heritage), [Addresses; 5]);
    assert_eq!(in_each_state(&own, false, User::may_be_astray), [true, false, false, true, false]);
    assert_eq!(in_each_state(&own, true, User::is_stranded), [true, false, false, true, false]);
    assert_eq!(in_each_state(&own, false, User::is_stranded), [false; 5]);
}

#[test]
fn a_new_client_inherits_at_least_the_map_if_no_address_can_lead_to_another_cluster() {
    use Heritage::{Cluster, Map};
    let (_cluster, users) = with_open_cluster();
    let own = users.own();
    run(&users, own.check(PATIENCE)).result.unwrap();
    assert_eq!(own.token_state(), Accepted);
    assert_eq!(in_each_state(&own, false, User::heritage), [Map, Cluster, Cluster, Map, Map]);
    assert_eq!(in_each_state(&own, true, User::heritage), [Map; 5]);
    assert_eq!(in_each_state(&own, true, User::is_stranded), [false; 5]);
}

#[test]
fn a_proof_does_not_outweigh_a_refusal() {
    let (_listeners, users) = with_silent_addresses();
    let proven = in_each_state(&users.own(), false, |user| {
        user.note_proof();
        user.token_state()
    });
    assert_eq!(proven, [Unchecked, Proven, Proven, Refused, Revoked]);
}

#[test]
fn a_check_without_an_answer_is_no_verdict_and_changes_no_token() {
    let (_listeners, users) = with_silent_addresses();
    let own = users.own();
    let answer = run(&users, own.check(users.timeout()));
    assert!(answer.result.is_err() && !answer.is_verdict() && own.token_state() == Unchecked);
    own.update_token_state(|_| Proven);
    run(&users, users.refresh(&own));
    assert!(own.last_check.get().is_silent && own.token_state() == Proven);
    assert!(run(&users, users.exist(users.timeout())).is_err());
}

#[test]
fn the_answer_of_the_lowest_shard_is_final_and_ends_a_silence() {
    let (_cluster, users) = with_open_cluster();
    let own = users.own();
    own.last_check.set(LastCheck { token: Revoked, is_silent: true });
    assert!(run(&users, own.ask_lowest(PATIENCE)).is_final);
    assert!(!own.last_check.get().is_silent && own.token_state() == Accepted);
    own.update_token_state(|_| Unchecked);
    run(&users, users.refresh(&own));
    assert!(!own.last_check.get().is_silent && own.token_state() == Accepted);
}

#[test]
fn an_outage_logs_out_only_a_stranded_user_and_never_that_of_the_proxy() {
    let (_listeners, users) = with_silent_addresses();
    let own = users.own();
    let (other, _) =
        run(&users, users.try_token(&token("app"), &own, Heritage::Addresses, users.timeout())).unwrap();
    let other = users.remember(&token("app"), other);
    other.update_token_state(|_| Proven);
    assert!(!refresh_logs_out(&users) && other.token_state() == Proven);
    other.update_token_state(|_| Unchecked);
    assert!(refresh_logs_out(&users));
    assert_eq!([own, other].map(|user| user.token_state()), [Unchecked, Refused]);
    run(&users, users.refresh_all());
    assert!(users.of_tokens.borrow().is_empty());
}

#[test]
fn a_refusal_that_another_check_has_found_logs_out_once() {
    let (_cluster, users) = with_open_cluster();
    let user = run(&users, users.log_in(&token("app"), Origin::Trusted)).unwrap().unwrap();
    assert!(!refresh_logs_out(&users));
    user.update_token_state(TokenState::after_refusal);
    assert!(refresh_logs_out(&users));
    assert!(!refresh_logs_out(&users));
}

#[test]
fn a_cluster_without_users_admits_only_trusted_clients() {
    let (_cluster, users) = with_open_cluster();
    let log_in = |origin| run(&users, users.log_in(&token("app"), origin)).unwrap();
    assert_eq!(log_in(Origin::Encrypted).err(), Some(Denial::NoUsers));
    assert!(!users.has_had_login.get());
    let user = log_in(Origin::Trusted).unwrap();
    assert!(users.has_had_login.get() && user.token_state() == Accepted);
    assert!(Rc::ptr_eq(&user, &log_in(Origin::Trusted).unwrap()));
    assert_eq!(log_in(Origin::Encrypted).err(), Some(Denial::NoUsers));
    assert!(!run(&users, users.exist(PATIENCE)).unwrap());
}

#[test]
fn a_token_keeps_its_user_through_a_proof_but_not_through_a_refusal() {
    let (_cluster, users) = with_open_cluster();
    let log_in_again = |state| {
        let (new, _) = run(&users, users.find_cluster(&token("app"))).unwrap();
        new.update_token_state(|_| state);
        users.remember(&token("app"), new)
    };
    let first = log_in_again(Accepted);
    assert!(Rc::ptr_eq(&first, &log_in_again(Accepted)) && first.token_state() == Accepted);
    assert!(Rc::ptr_eq(&first, &log_in_again(Proven)) && first.token_state() == Proven);
    first.update_token_state(TokenState::after_refusal);
    assert!(!Rc::ptr_eq(&first, &log_in_again(Accepted)) && first.token_state() == Revoked);
}

#[test]
fn the_guide_is_the_oldest_user_that_the_cluster_accepts_and_still_answers() {
    let (_cluster, users) = with_open_cluster();
    let [old, new] =
        ["old", "new"].map(|name| run(&users, users.log_in(&token(name), Origin::Trusted)).unwrap().unwrap());
    let is_guide = |user| Rc::ptr_eq(&users.best_informed(), user);
    assert!(is_guide(&old));
    old.last_check.set(LastCheck { token: Accepted, is_silent: true });
    assert!(is_guide(&new));
    new.update_token_state(TokenState::after_refusal);
    assert!(is_guide(&old));
    old.update_token_state(TokenState::after_refusal);
    assert!(Rc::ptr_eq(&users.best_informed(), &users.own()));
}

#[test]
fn clients_without_a_login_cause_a_check_of_the_refused_proxy_only_after_a_pause() {
    let (_listeners, users) = with_silent_addresses();
    let is_checked = |last| {
        users.own_retried_at.set(last);
        users.check_again();
        users.own_retried_at.get() != last
    };
    let now = Instant::now();
    // A time in the future counts as just now, however slowly this test runs.
    assert_eq!(
        [None, Some(now - 2 * CHECK_PAUSE), Some(now + PATIENCE)].map(is_checked),
        [true, true, false]
    );
}

#[test]
fn the_proxy_asks_whether_the_cluster_has_users_only_for_clients_that_it_does_not_trust() {
    let (_cluster, users) = with_open_cluster();
    let log_in = |name, origin| run(&users, users.log_in(&token(name), origin)).unwrap();
    log_in("first", Origin::Trusted).unwrap().note_proof();
    log_in("second", Origin::Trusted).unwrap();
    assert!(!refresh_logs_out(&users));
    assert_eq!((users.finding.get().cluster, users.of_tokens.borrow().len()), (ClusterState::Unknown, 2));
    assert!(log_in("third", Origin::Encrypted).is_err());
    assert_eq!(users.finding.get().cluster, ClusterState::HasNoUsers);
}

#[test]
fn a_check_notices_that_the_cluster_has_lost_its_users_if_a_login_relies_on_them() {
    let (_cluster, users) = with_open_cluster();
    let user = run(&users, users.log_in(&token("app"), Origin::Trusted)).unwrap().unwrap();
    let mut finding = Finding::default();
    finding.cluster = ClusterState::HasUsers;
    users.finding.set(finding);
    assert!(!refresh_logs_out(&users));
    user.note_proof();
    assert!(refresh_logs_out(&users));
    assert_eq!(users.admit(Origin::Encrypted, Login::WithToken(Proven)), Admission::Denied(Denial::NoUsers));
}

#[test]
fn closing_ends_the_clients_of_all_users() {
    let (_cluster, users) = with_open_cluster();
    let user = run(&users, users.log_in(&token("app"), Origin::Trusted)).unwrap().unwrap();
    run(&users, users.close());
    assert!([users.own(), user].iter().all(|user| run(&users, user.client.ping()).is_err()));
}
