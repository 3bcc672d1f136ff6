//! Which replicas answer the reads of a client, and how long those take. The tests run on virtual time.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::zip;
use quorate_client::runtime::{self, Timer};
use quorate_client::{Builder, Client, Consistency, ReadFrom, internal};
use quorate_protocol::request::{self, Operation, Request};
use quorate_protocol::response::{Outcome, Refusal};
use quorate_protocol::{extension, parse};

use crate::fake::simulated::{Connection, Simulation};
use crate::fake::{asks_for_staleness, extension_id, not_leader, unsupported, value};

const NEAR: Duration = Duration::from_micros(200);
const FAR: Duration = Duration::from_millis(80);

#[derive(Clone, Copy, PartialEq, Default)]
enum State {
    #[default]
    Current,
    Stale,
    Paused,
    /// It answers pings at once, and reads late.
    Lagging,
    /// It refuses reads for a moment.
    Unready,
    /// It runs release 0.1.7.
    Released,
}

#[derive(Default)]
struct Replica {
    round_trip: Duration,
    state: Cell<State>,
    /// The reads of the application that have arrived.
    reads: Cell<usize>,
    pings: Cell<usize>,
    /// The consistency of the last read that the client has made by itself.
    trial: Cell<Option<request::Consistency>>,
}

/// Replicas of which the first leads.
struct Cluster {
    sim: &'static Simulation,
    replicas: Vec<Rc<Replica>>,
    addresses: Vec<String>,
}

impl Replica {
    async fn answer(&self, connection: &Connection, body: Vec<u8>, leader: Option<&str>) {
        let request = parse::<Request<'_>>(&body);
        let is_read = matches!(request, Ok(Request { operation: Operation::Get { key: b"a", .. }, .. }));
        self.reads.update(|reads| reads + usize::from(is_read));
        self.pings.update(|pings| pings + usize::from(asks_for_staleness(&body)));
        Timer::after(self.round_trip).await;
        let state = self.state.get();
        match request {
            _ if state == State::Paused => {}
            Ok(Request { id, operation: Operation::Get { consistency, .. }, .. }) => {
                if !is_read {
                    self.trial.set(Some(consistency));
                }
                if state == State::Lagging {
                    Timer::after(FAR).await;
                }
                let outcome = match (consistency, state, leader) {
                    (_, State::Unready, _) => Outcome::Refused(Refusal::NotReady("not yet".into())),
                    (request::Consistency::LinearizableAtMember, State::Released, _) => unsupported(),
                    (request::Consistency::LinearizableAtMember, State::Stale, Some(_))
                    | (request::Consistency::Linearizable, _, Some(_)) => not_leader(leader),
                    _ => value(7, b"v"),
                };
                connection.answer(id, outcome);
            }
            Ok(Request { id, .. }) => connection.answer(id, Outcome::Pong),
            Err(_) if asks_for_staleness(&body) && state != State::Released => {
                let outcome = extension::Outcome::Staleness { is_stale: state == State::Stale };
                connection.endpoint.send(&extension::Response::new(extension_id(&body), outcome));
            }
            Err(_) => connection.answer(extension_id(&body), unsupported()),
        }
    }
}

impl Cluster {
    fn start(round_trips: &[Duration]) -> Self {
        let sim = Simulation::start();
        let leader = Rc::new(RefCell::new(String::new()));
        let mut cluster = Self { sim, replicas: Vec::new(), addresses: Vec::new() };
        for (number, round_trip) in (1..).zip(round_trips) {
            let replica = Rc::new(Replica { round_trip: *round_trip, ..Replica::default() });
            cluster.replicas.push(replica.clone());
            let named_leader = leader.clone();
            let server = sim.script(async move |connection| {
                let leader = named_leader.borrow().clone();
                Timer::after(2 * replica.round_trip).await;
                match replica.state.get() {
                    State::Paused => return connection.hang().await,
                    _ if number == 1 => connection.welcome_as_leader().await,
                    _ => _ = connection.welcome_naming(number, &leader).await,
                }
                let executor = smol::LocalExecutor::new();
                let receive = async {
                    while let Some(body) = connection.frame().await {
                        let leader = (number != 1).then_some(&leader[..]);
                        executor.spawn(replica.answer(&connection, body, leader)).detach();
                    }
                };
                executor.run(receive).await;
            });
            cluster.addresses.push(server.address());
        }
        leader.replace(cluster.addresses[0].clone());
        cluster
    }

    fn builder(&self) -> Builder {
        Client::builder().servers(&self.addresses).exactly_once(false)
    }

    fn session_reader(&self) -> Client {
        self.builder().consistency(Consistency::Session).connect().unwrap()
    }

    fn spreading_reader(&self) -> Client {
        self.builder().read_from(ReadFrom::Spread).connect().unwrap()
    }

    fn set_state(&self, index: usize, state: State) {
        self.replicas[index].state.set(state);
    }

    /// Makes reads one after the other, with a pause after each, and returns how long they took.
    fn paced(&self, client: &Client, reads: usize, pause: Duration) -> Vec<Duration> {
        let read = |_| {
            let began = runtime::now();
            self.sim.run(client.get("a")).unwrap();
            let took = runtime::elapsed(began);
            self.sim.sleep(pause);
            took
        };
        (0..reads).map(read).collect()
    }

    /// Lets twelve tasks make 100 reads each, and returns how many have reached each replica.
    fn busy(&self, client: &Client) -> Vec<usize> {
        self.take_reads();
        let task = async || {
            for _ in 0..100 {
                client.get("a").await.unwrap();
            }
        };
        self.sim.run(internal::join_all((0..12).map(|_| task()).collect()));
        self.take_reads()
    }

    fn take_reads(&self) -> Vec<usize> {
        self.replicas.iter().map(|replica| replica.reads.take()).collect()
    }

    fn take_pings(&self) -> usize {
        self.replicas.iter().map(|replica| replica.pings.take()).sum()
    }
}

fn are_even(reads: &[usize]) -> bool {
    reads.iter().all(|count| count.abs_diff(1200 / reads.len()) <= 40)
}

#[test]
fn by_default_linearizable_reads_stay_at_the_leader_and_cause_no_pings() {
    let cluster = Cluster::start(&[NEAR; 3]);
    assert_eq!(cluster.busy(&cluster.builder().connect().unwrap()), [1200, 0, 0]);
    assert_eq!(cluster.take_pings(), 0);
}

#[test]
fn spread_linearizable_reads_go_to_all_replicas() {
    let cluster = Cluster::start(&[NEAR; 4]);
    let reads = cluster.busy(&cluster.spreading_reader());
    assert!(are_even(&reads), "{reads:?}");
}

#[test]
fn by_default_session_reads_share_the_near_replicas() {
    let cluster = Cluster::start(&[FAR, NEAR, 3 * NEAR / 2, FAR]);
    let reads = cluster.busy(&cluster.session_reader());
    assert!(matches!(reads[..], [0, (500..), (400..), 0]), "{reads:?}");
}

#[test]
fn beside_a_replica_no_session_read_waits_for_a_far_one() {
    for pause_ms in [100, 1000, 5000, 5040, 7000] {
        let cluster = Cluster::start(&[FAR, FAR, FAR, NEAR]);
        let times = cluster.paced(&cluster.session_reader(), 30, Duration::from_millis(pause_ms));
        assert!(times.iter().all(|time| *time < FAR / 10), "{times:?}");
        assert_eq!(cluster.take_reads(), [0, 0, 0, 30]);
    }
}

#[test]
fn a_stale_replica_gets_reads_only_while_no_current_one_is_reachable() {
    let cluster = Cluster::start(&[FAR, NEAR]);
    let client = cluster.session_reader();
    let reads_after_a_change = |index, state| {
        cluster.set_state(index, state);
        cluster.paced(&client, 40, Duration::from_millis(100));
        cluster.busy(&client)
    };
    assert_eq!(reads_after_a_change(1, State::Stale), [1200, 0]);
    assert_eq!(reads_after_a_change(1, State::Current), [0, 1200]);
    assert_eq!(reads_after_a_change(1, State::Stale), [1200, 0]);
    assert_eq!(reads_after_a_change(0, State::Paused), [0, 1200]);
}

#[test]
fn a_paused_or_lagging_replica_delays_one_read_and_gets_reads_again_when_it_has_recovered() {
    let readers = [Cluster::session_reader, Cluster::spreading_reader];
    for (connect, state) in
        readers.into_iter().flat_map(|connect| [(connect, State::Paused), (connect, State::Lagging)])
    {
        let cluster = Cluster::start(&[NEAR + NEAR, NEAR, NEAR + NEAR]);
        let client = connect(&cluster);
        cluster.busy(&client);
        cluster.set_state(1, state);
        let times = cluster.paced(&client, 200, Duration::from_millis(50));
        assert!(times.iter().filter(|time| **time > FAR / 10).count() <= 1, "{times:?}");

        cluster.set_state(1, State::Current);
        cluster.paced(&client, 200, Duration::from_millis(50));
        assert!(cluster.busy(&client)[1] >= 300);
    }
}

#[test]
fn spread_reads_succeed_at_the_leader_if_followers_cannot_ask_it() {
    for states in [[State::Released; 3], [State::Current, State::Stale, State::Released]] {
        let cluster = Cluster::start(&[NEAR; 3]);
        states.into_iter().enumerate().for_each(|(index, state)| cluster.set_state(index, state));
        let client = cluster.spreading_reader();
        cluster.busy(&client);
        let times = cluster.paced(&client, 100, Duration::from_millis(50));
        assert!(times.iter().all(|time| *time <= 3 * NEAR), "{times:?}");
    }
}

#[test]
fn a_read_that_only_the_leader_can_answer_returns_there_after_a_failure() {
    let cluster = Cluster::start(&[FAR, NEAR]);
    cluster.set_state(0, State::Unready);
    cluster.set_state(1, State::Released);
    let client = cluster.spreading_reader();
    let recover = async {
        Timer::after(10 * FAR).await;
        cluster.set_state(0, State::Current);
    };
    cluster.sim.run(zip(client.get("a"), recover)).0.unwrap();
}

#[test]
fn a_replica_that_has_never_answered_gets_no_spread_reads() {
    let cluster = Cluster::start(&[FAR / 10; 3]);
    cluster.set_state(2, State::Paused);
    let client = cluster.spreading_reader();
    let times = cluster.paced(&client, 100, Duration::from_millis(10));
    assert!(times.iter().all(|time| *time < FAR), "{times:?}");
}

#[test]
fn rare_reads_leave_a_stale_replica_alone() {
    for read_from in [ReadFrom::Nearest, ReadFrom::Spread] {
        let cluster = Cluster::start(&[FAR, NEAR]);
        cluster.set_state(1, State::Stale);
        let client =
            cluster.builder().consistency(Consistency::Local).read_from(read_from).connect().unwrap();
        cluster.paced(&client, 1, Duration::from_secs(6));
        cluster.take_reads();
        cluster.paced(&client, 5, Duration::from_secs(6));
        assert_eq!(cluster.take_reads(), [5, 0]);
    }
}

#[test]
fn without_discovery_a_spread_read_still_finds_the_leader() {
    let cluster = Cluster::start(&[NEAR; 2]);
    let builder = Client::builder().servers([&cluster.addresses[1]]).discover(false);
    let client = builder.read_from(ReadFrom::Spread).connect().unwrap();
    assert_eq!(cluster.busy(&client), [0, 1200]);
    cluster.set_state(1, State::Stale);
    assert_eq!(cluster.busy(&client)[0], 1200);
}

#[test]
fn a_client_that_has_stopped_reading_sends_no_pings() {
    let cluster = Cluster::start(&[NEAR; 3]);
    let client = cluster.session_reader();
    cluster.paced(&client, 100, Duration::from_millis(100));
    assert!((3 * 15..=3 * 21).contains(&cluster.take_pings()));
    cluster.sim.sleep(Duration::from_secs(15));
    assert_eq!(cluster.take_pings(), 0);
}

#[test]
fn pings_take_no_slot_from_the_application() {
    let cluster = Cluster::start(&[FAR; 2]);
    let builder = cluster.builder().consistency(Consistency::Session).in_flight_max(1);
    let client = builder.when_full(quorate_client::WhenFull::Refuse).connect().unwrap();
    let times = cluster.paced(&client, 50, Duration::from_millis(30));
    assert!(times[1..].iter().all(|time| *time < FAR + FAR / 10), "{times:?}");
}

#[test]
fn a_lagging_replica_is_tried_with_the_kind_of_read_that_the_application_makes() {
    let trial = |connect: fn(&Cluster) -> Client| {
        let cluster = Cluster::start(&[NEAR + NEAR, NEAR, NEAR + NEAR]);
        cluster.set_state(1, State::Lagging);
        cluster.paced(&connect(&cluster), 40, Duration::from_millis(50));
        cluster.replicas[1].trial.get()
    };
    assert!(matches!(trial(Cluster::session_reader), Some(request::Consistency::Session(_))));
    assert_eq!(trial(Cluster::spreading_reader), Some(request::Consistency::LinearizableAtMember));
}
