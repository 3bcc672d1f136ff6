//! Steps of commands that reach a shard very late, and shards that stop while a command waits for them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_client::shard::{Answer, Location, Report, Request, ShardId, Slots, Standing, State, Step};
use quorate_client::shards::{Boxed, Mover, Network, Router};
use quorate_client::{Error, ErrorKind, MoveStage, Refusal};
use quorate_protocol::handshake::{Hello, Role};
use quorate_protocol::{extension, frame, limits, parse};
use quorate_server::testing::TestCluster;
use smol::block_on;

use crate::fake::simulated::Simulation;
use crate::shards::{builder, connect};

/// Sends one request to a shard of one node, and returns the body of its first answer.
pub(crate) fn exchange(shard: &TestCluster, operation: extension::Operation<'_>) -> Vec<u8> {
    let (mut stream, mut input) = (TcpStream::connect(&shard.addresses()[0]).unwrap(), Vec::new());
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let [mut hello, mut asked] = [Vec::new(), Vec::new()];
    Hello { cluster: "", authentication: &[], role: Role::Client }.encode(&mut hello);
    frame::encode(&extension::Request::new(operation), &mut asked);
    let [_welcome, answer] = [hello, asked].map(|sent| {
        stream.write_all(&sent).unwrap();
        input.clear();
        loop {
            if let Some(frame) = frame::decode(&input, limits::RESPONSE_BYTES_MAX).unwrap() {
                return frame.body.to_vec();
            }
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            input.extend(byte);
        }
    });
    answer
}

/// Sends one request of a command.
pub(crate) fn ask(shard: &TestCluster, request: Request) -> Report {
    let answer = exchange(shard, extension::Operation::Shard(request));
    match parse::<extension::Response<'_>>(&answer).unwrap().outcome {
        extension::Outcome::Shard(Answer::Report(report)) => *report,
        other => panic!("{other:?}"),
    }
}

fn step(shard: &TestCluster, step: Step) -> State {
    ask(shard, Request::Step(step)).state.unwrap()
}

#[test]
fn an_open_move_that_the_plan_wants_is_completed() {
    let shards = builder(1).start_shards(2).unwrap();
    step(&shards[0], Step::Begin { slots: Slots::from(0..100), to: 2, secret: [7; 16], after: 0 });
    block_on(connect(&shards[0]).shards().move_slots(&Slots::from(0..101), 2)).unwrap();
    assert!(ask(&shards[1], Request::Report).state.unwrap().owned.covers(&Slots::from(0..101)));
}

#[test]
fn moves_grow_again_after_some_were_given_up() {
    let [source, target]: [_; 2] = builder(1).start_shards(2).unwrap().try_into().unwrap();
    let (source, sizes) = (Mutex::new(source), Arc::new(Mutex::new(Vec::new())));
    let ended = sizes.clone();
    let client = connect(&target);
    let shards = client.shards().on_progress(move |progress| {
        let (source, mut ended) = (source.lock().unwrap(), ended.lock().unwrap());
        match progress.stage {
            MoveStage::Copying if ended.len() < 2 => {
                _ = step(&source, Step::Abort(ask(&source, Request::Report).moving().unwrap().id));
            }
            MoveStage::Moved | MoveStage::Aborted => ended.push(progress.slots.len()),
            _ => {}
        }
    });
    block_on(shards.move_slots(&Slots::from(0..8192), 2)).unwrap();
    assert_eq!(*sizes.lock().unwrap(), [4096, 2048, 1024, 2048, 4096, 1024]);
}

#[test]
fn a_late_step_of_a_dead_mover_opens_no_move_with_a_removed_shard() {
    // The slots of the late step go to its target, or to a third shard that has to tell it.
    for heir in [1, 3] {
        let [first, second, _third]: [_; 3] = builder(1).start_shards(3).unwrap().try_into().unwrap();
        let shards = connect(&first).shards();
        let slots = Slots::from(6000..6001);
        let secret = [7; 16];
        let begun = step(&second, Step::Begin { slots: slots.clone(), to: 1, secret, after: 0 });
        let id = begun.moving.unwrap().id;
        let expect = Step::Expect { id, slots: slots.clone(), secret };
        step(&second, Step::Abort(id));
        assert!(step(&first, expect.clone()).moving.is_some(), "until the slots move, the step counts");
        block_on(shards.move_slots(&slots, heir)).unwrap();
        block_on(shards.remove(2)).unwrap();
        drop(second);
        assert_eq!(step(&first, expect).moving, None);
        block_on(shards.rebalance()).unwrap();
    }
}

#[test]
fn the_late_end_of_a_removal_does_not_remove_a_shard_that_has_slots_again() {
    let shards = builder(1).start_shards(2).unwrap();
    let (client, second) = (connect(&shards[0]), &shards[1]);
    block_on(client.shards().move_slots(&Slots::all(), 1)).unwrap();
    let map = ask(second, Request::Report).state.unwrap().map;
    let standing = |version, standing| {
        let mut map = map.clone();
        map.locate(2, &Location { version, standing, ..map.location(2).unwrap().clone() });
        Step::Learn(map)
    };
    // Two commands remove shard 2. One finds it empty. The other has found shard 1 leaving, and lets shard 2 stay.
    step(second, standing(1, Standing::Leaving));
    step(second, standing(2, Standing::Member));
    block_on(client.shards().move_slots(&Slots::all(), 2)).unwrap();
    let state = step(second, standing(2, Standing::Removed));
    assert_eq!((state.map.location(2).unwrap().standing, state.owned), (Standing::Member, Slots::all()));
    block_on(client.shards().remove(2)).unwrap();
}

/// A shard that has lost its quorum. A node without a leader still reports, but takes no step.
struct Leaderless(Report, AtomicU32);

impl Network for Leaderless {
    fn ask<'a>(
        &'a self,
        _: Option<(ShardId, &'a Location)>,
        request: Request,
        _: Duration,
    ) -> Boxed<'a, Result<Answer, Error>> {
        assert!(self.1.fetch_add(1, Ordering::Relaxed) < 10_000, "the mover waits for ever");
        Box::pin(std::future::ready(match request {
            Request::Report => Ok(Answer::Report(self.0.clone().into())),
            _ => Err(Refusal::NotReady("there is no leader".into()).into()),
        }))
    }
}

#[test]
fn a_mover_names_a_shard_that_loses_its_quorum_during_a_sweep() {
    let mut report = ask(&builder(1).start_shards(2).unwrap()[0], Request::Report);
    let state = report.state.as_mut().unwrap();
    state.is_sweeping = true;
    let map = state.map.clone();
    let router = Router::new(Arc::new(Leaderless(report, AtomicU32::new(0))));
    router.learn(&map);
    let mover = Mover {
        router: &router,
        patience: Duration::ZERO,
        secret: &|| [7; 16],
        progress: &|_| {},
        copies: None,
    };
    let error = Simulation::start().run(mover.settle(1)).unwrap_err();
    assert!(error.kind() == ErrorKind::Retryable && error.to_string().contains("shard 1"), "{error}");
}
