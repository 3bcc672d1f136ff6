//! Tests of when a silent address is dialled again, and of how soon a client is back after an outage of the network.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::task::Waker;
use std::time::{Duration, Instant, SystemTime};

use futures_lite::future::or;
use quorate_client::internal::{begin_bulk_work, within};
use quorate_client::runtime::{Boxed, Runtime, Socket, Timer, replace};
use quorate_client::{Client, Error};
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::Outcome;

use crate::fake::simulated::{Connection, Server, Simulation, is_write, success};
use crate::fake::{not_leader, written};

const HOUR: Duration = Duration::from_secs(3600);

/// A value that takes 9 s on the slowest supported link.
const LARGE_BYTES: usize = 1 << 20;

fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// A network that drops all packets for a time.
struct Blackout {
    sim: &'static Simulation,
    time: Range<Instant>,
}

impl Blackout {
    /// The blackout begins in a second.
    fn plan(length: Duration) -> &'static Self {
        let sim = Simulation::start();
        let start = sim.now() + ms(1000);
        let blackout = Box::leak(Box::new(Self { sim, time: start..start + length }));
        replace(Some(blackout));
        blackout
    }

    /// Ends when a packet that is sent now gets through. TCP doubles its timeout with each loss.
    fn delivery(&self, mut timeout: Duration) -> Timer {
        let mut sent_at = self.now();
        while self.time.contains(&sent_at) {
            sent_at += timeout;
            timeout *= 2;
        }
        Timer::at(sent_at)
    }

    /// Starts a leader and two followers behind this network.
    fn servers(&'static self) -> [Rc<Server>; 3] {
        [true, false, false].map(|is_leader| {
            let answer = move |request: &Request<'_>| match request.operation {
                Operation::Watch { .. } => {
                    Some(Outcome::Changes { through: Default::default(), changes: Vec::new() })
                }
                _ if is_leader => success(request),
                // The ports of a simulation count from 1.
                _ => Some(not_leader(Some("127.0.0.1:1"))),
            };
            self.sim.script(async move |connection| {
                or(connection.welcome().await.serve(answer), Timer::at(self.time.start)).await;
                _ = poll_fn(|cx| connection.endpoint.poll_readable(cx)).await;
                self.delivery(ms(200)).await;
                connection.serve(answer).await;
            })
        })
    }

    /// Whether `work` ends within two seconds after the blackout.
    fn is_soon_followed_by(&self, work: impl Future<Output = ()>) -> bool {
        let (mut work, end) = (pin!(work), self.time.end + ms(2000));
        while self.now() < end {
            if self.sim.run(within(Timer::at(end.min(self.now() + ms(1000))), &mut work)).is_some() {
                return self.now() >= self.time.end;
            }
        }
        false
    }
}

impl Runtime for Blackout {
    fn now(&self) -> Instant {
        self.sim.now()
    }

    fn wall_clock(&self) -> SystemTime {
        self.sim.wall_clock()
    }

    fn random(&self) -> u64 {
        self.sim.random()
    }

    fn wake_at(&self, at: Instant, waker: Waker) {
        self.sim.wake_at(at, waker);
    }

    fn spawn(&self, task: Boxed<()>) {
        self.sim.spawn(task);
    }

    fn connect(&self, address: SocketAddr) -> Boxed<io::Result<Box<dyn Socket>>> {
        let (delivery, connection) = (self.delivery(ms(1000)), self.sim.connect(address));
        Box::pin(async {
            delivery.await;
            connection.await
        })
    }
}

/// Each length comes three times, so that the blackout ends at different moments between two dials.
fn blackout_lengths() -> impl Iterator<Item = Duration> {
    [4000, 8000, 14_000, 25_000, 60_000]
        .into_iter()
        .flat_map(|length| [0, 350, 750].map(|more| ms(length + more)))
}

#[test]
fn a_write_succeeds_within_two_seconds_after_a_blackout_of_any_length() {
    let mut late = Vec::new();
    for length in blackout_lengths() {
        for (kind, bytes) in [("default", 1), ("patient", 1), ("patient", LARGE_BYTES), ("bulk", LARGE_BYTES)]
        {
            let blackout = Blackout::plan(length);
            let client = Client::connect(blackout.servers().map(|server| server.address())).unwrap();
            blackout.sim.run(client.set("a", "1")).unwrap();
            blackout.sim.run(Timer::at(blackout.time.start + ms(1)));
            let client = if kind == "patient" { client.with_deadline(HOUR) } else { client };
            if kind == "bulk" {
                begin_bulk_work(&client);
            }
            let value = vec![0; bytes];
            if !blackout.is_soon_followed_by(async { while client.set("a", &value).await.is_err() {} }) {
                late.push((length, kind, bytes));
            }
        }
    }
    assert_eq!(late, []);
}

#[test]
fn a_large_write_is_as_prompt_after_a_blackout_if_only_the_side_of_the_server_resumes() {
    for length in [13_300, 13_650, 14_000].map(ms) {
        let blackout = Blackout::plan(length);
        let server = blackout.sim.script(async |connection| {
            if connection.welcome().await.number > 0 {
                return connection.serve(success).await;
            }
            or(connection.serve(success), Timer::at(blackout.time.start)).await;
            Timer::at(blackout.time.end).await;
            connection.answer(0, Outcome::Pong);
            Timer::after(HOUR).await;
        });
        let client = Client::connect([server.address()]).unwrap().with_deadline(HOUR);
        blackout.sim.run(client.set("a", "1")).unwrap();
        blackout.sim.run(Timer::at(blackout.time.start + ms(1)));
        let write = async { _ = client.set("a", vec![0; LARGE_BYTES]).await.unwrap() };
        assert!(blackout.is_soon_followed_by(write), "{length:?}");
    }
}

#[test]
fn a_watch_goes_on_within_two_seconds_after_a_blackout_of_any_length() {
    for length in blackout_lengths() {
        let blackout = Blackout::plan(length);
        let servers = blackout.servers();
        let client = Client::connect(servers.each_ref().map(|server| server.address())).unwrap();
        let mut watch = client.watch_key(b"a");
        blackout.sim.run(watch.begin()).unwrap();
        let is_watch = |operation: &Operation<'_>| matches!(operation, Operation::Watch { .. });
        let renewed = async {
            while servers.iter().map(|server| server.count(is_watch)).sum::<usize>() < 2 {
                within(Timer::after(ms(50)), watch.next()).await;
            }
        };
        assert!(blackout.is_soon_followed_by(renewed), "{length:?}");
    }
}

#[test]
fn a_large_request_keeps_its_connection_on_a_slow_or_full_link_and_at_a_paused_server() {
    // How long dials are lost, until when the server is paused, and how long a welcome takes.
    for (loss, pause, welcome_time) in [(0, 0, 0), (1500, 0, 0), (3000, 0, 800), (0, 3750, 0), (0, 4500, 0)] {
        let blackout = Blackout::plan(ms(loss));
        let (sim, start) = (blackout.sim, blackout.time.start);
        let server = sim.script(async move |connection| {
            if connection.number == 0 {
                connection.welcome().await.answer_next(written(1)).await;
                Timer::at(start + ms(8000)).await;
            } else {
                _ = poll_fn(|cx| connection.endpoint.poll_readable(cx)).await;
                Timer::at((start + ms(pause)).max(sim.now() + ms(welcome_time))).await;
                connection.welcome().await;
            }
            connection.serve(success).await;
        });
        let client = Client::builder().servers([server.address()]).exactly_once(false).connect().unwrap();
        sim.run(client.set("a", "1")).unwrap();
        sim.run(Timer::at(start));
        let result = sim.run(client.set("a", vec![0; LARGE_BYTES]).deadline(HOUR));
        assert!(result.is_ok(), "{:?}: {result:?}", (loss, pause, welcome_time));
        assert_eq!(server.count(is_write), 2);
    }
}

/// Begins a large write whose connection answers only after 8 s. `later` serves the other connections.
fn write_slowly(
    blackout: &'static Blackout,
    round_trip: Duration,
    later: impl AsyncFn(&Connection) + Copy + 'static,
) -> Result<(), Error> {
    let (sim, start) = (blackout.sim, blackout.time.start);
    let server = sim.script(async move |connection| {
        if connection.number > 0 {
            return later(&connection).await;
        }
        Timer::after(round_trip).await;
        connection.welcome().await.answer_next(written(1)).await;
        Timer::at(start + ms(8000)).await;
        connection.serve(success).await;
    });
    let builder = Client::builder().servers([server.address()]).exactly_once(false);
    let client = builder.connect().unwrap();
    sim.run(client.set("a", "1")).unwrap();
    sim.run(Timer::at(start));
    sim.run(client.set("a", vec![0; LARGE_BYTES]).deadline(HOUR)).map(drop)
}

#[test]
fn a_large_request_keeps_its_connection_on_a_distant_link_that_it_fills() {
    let slow = async |connection: &Connection| {
        _ = poll_fn(|cx| connection.endpoint.poll_readable(cx)).await;
        Timer::after(ms(1100)).await;
        connection.welcome().await.serve(success).await;
    };
    write_slowly(Blackout::plan(ms(3000)), ms(600), slow).unwrap();
}

#[test]
fn a_large_request_keeps_its_connection_while_a_balancer_closes_new_ones() {
    let blackout = Blackout::plan(ms(0));
    let closing = async move |connection: &Connection| {
        if blackout.now() > blackout.time.start + ms(4000) {
            connection.welcome().await.serve(success).await;
        }
    };
    write_slowly(blackout, ms(0), closing).unwrap();
}

#[test]
fn a_blackout_in_the_middle_of_a_large_request_is_noticed() {
    let blackout = Blackout::plan(ms(4000));
    let (sim, start) = (blackout.sim, blackout.time.start);
    let server = sim.script(async |connection| match connection.number {
        0 => {
            connection.welcome().await.answer_next(written(1)).await;
            std::future::pending().await
        }
        _ => connection.welcome().await.serve(success).await,
    });
    let client = Client::builder().servers([server.address()]).exactly_once(false).connect().unwrap();
    sim.run(client.set("a", "1")).unwrap();
    // The first dial beside the silent connection succeeds just before the blackout.
    assert!(sim.now() + ms(900) < start);
    let write = async { _ = client.set("a", vec![0; LARGE_BYTES]).deadline(HOUR).await };
    assert!(blackout.is_soon_followed_by(write));
}

#[test]
fn first_and_later_connections_pass_three_silent_nodes_behind_a_balancer_within_a_second() {
    for first_silent in [0, 1] {
        let sim = Simulation::start();
        let balancer = sim.script(async move |connection| match connection.number {
            number if number < first_silent => _ = connection.welcome().await.request().await,
            number if number < first_silent + 3 => connection.hang().await,
            _ => connection.welcome().await.serve(success).await,
        });
        sim.run(Client::connect([balancer.address()]).unwrap().get("a").deadline(ms(1000))).unwrap();
    }
}

#[test]
fn the_pauses_between_dials_of_a_silent_address_double_up_to_a_second_and_few_handshakes_stay_open() {
    let sim = Simulation::start();
    let silent = sim.script(async |connection| connection.hang().await);
    let client = Client::connect([silent.address()]).unwrap();
    let (mut call, start) = (pin!(client.get("a").deadline(HOUR).into_future()), sim.now());
    let dials = [190, 210, 390, 410, 790, 810, 1590, 1610].map(|time| {
        sim.run(within(Timer::at(start + ms(time)), &mut call));
        silent.connections()
    });
    assert_eq!(dials, [1, 2, 2, 3, 3, 4, 4, 5]);
    sim.run(within(Timer::after(ms(15_000)), call));
    assert!((12..=15).contains(&(silent.connections() - 5)), "{} dials", silent.connections());
    assert_eq!(silent.open_connections(), 3);
}

#[test]
fn a_stalled_leader_causes_two_dials_a_second_at_a_balancer() {
    let sim = Simulation::start();
    let (start, end) = (sim.now() + ms(1000), sim.now() + ms(2500));
    let leader = sim.script(async move |connection| {
        if connection.number > 0 {
            return connection.hang().await;
        }
        or(connection.welcome().await.serve(success), Timer::at(start)).await;
        Timer::at(end).await;
        connection.serve(success).await;
    });
    let address = leader.address();
    let balancer = sim.script(async move |connection| {
        connection.welcome_naming(2 + connection.number as u8 % 2, &address).await;
        connection.serve(|_| Some(not_leader(Some(&address)))).await;
    });
    let client = Client::connect([balancer.address()]).unwrap();
    sim.run(client.get("a")).unwrap();
    sim.run(Timer::at(start + ms(1)));
    let before = balancer.connections();
    sim.run(client.get("a")).unwrap();
    let dials = (balancer.connections() - before, leader.connections() - 1);
    assert!((1..=3).contains(&dials.0) && dials.1 <= 2, "{dials:?}");
}
