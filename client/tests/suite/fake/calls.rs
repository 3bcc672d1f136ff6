//! Clients and timeouts for tests of calls.

use std::thread;
use std::time::Duration;

use async_io::Timer;
use futures_lite::future::{block_on, or};
use quorate_client::{Builder, Client};
use quorate_protocol::parse;
use quorate_protocol::request::Request;
use quorate_protocol::response::Outcome;
use smol::LocalExecutor;

use super::Peer;

/// Returns a builder with timeouts that are long enough for a busy machine.
pub(crate) fn patient<S: Into<String>>(servers: impl IntoIterator<Item = S>) -> Builder {
    let patience = Duration::from_secs(10);
    Client::builder().servers(servers).deadline(patience).connect_timeout(patience)
}

/// Returns a client without sessions, which sends no write twice.
pub(crate) fn client<S: Into<String>>(servers: impl IntoIterator<Item = S>) -> Client {
    patient(servers).exactly_once(false).connect().unwrap()
}

/// A client's driver that runs only when the test says so. So the test decides what happens first.
pub(crate) struct SteppedDriver(LocalExecutor<'static>);

impl SteppedDriver {
    /// Builds a client with a deadline of 10 s, and returns it with its driver.
    pub(crate) fn of(builder: Builder) -> (Client, Self) {
        let patience = Duration::from_secs(10);
        let (client, driver) = builder.deadline(patience).connect_timeout(patience).build().unwrap();
        let executor = LocalExecutor::new();
        executor.spawn(driver).detach();
        (client, Self(executor))
    }

    /// Runs the driver until the call has its result, which must come within 20 s.
    pub(crate) fn run<T>(&self, call: impl Future<Output = T>) -> T {
        in_time(self.0.run(call))
    }
}

pub(crate) fn brief(client: &Client) -> Client {
    client.with_deadline(Duration::from_millis(150))
}

/// Returns the result of a call, which must come within 20 s.
pub(crate) fn in_time<T>(call: impl Future<Output = T>) -> T {
    let late = async {
        Timer::after(Duration::from_secs(20)).await;
        panic!("it did not end")
    };
    block_on(or(call, late))
}

/// Gives these answers to the next requests, each after a moment. Returns how many milliseconds the client
/// allows for each request.
pub(crate) fn answer_slowly<'a>(peer: &mut Peer, answers: impl IntoIterator<Item = Outcome<'a>>) -> Vec<u32> {
    let answer = |outcome| {
        let body = peer.frame().expect("a request");
        let request = parse::<Request<'_>>(&body).unwrap();
        thread::sleep(Duration::from_millis(100));
        peer.answer(request.id, outcome);
        request.deadline_ms
    };
    answers.into_iter().map(answer).collect()
}
