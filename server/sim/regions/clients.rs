//! Applications that write in their own region, and applications without a leader.

use std::time::Duration;

use quorate_client::leaderless::{Leaderless, Mode};
use quorate_client::{Client, Error, ErrorKind};
use quorate_protocol::region::AHEAD_MAX;

use super::{
    ONE_ROUND_KEYS, PLAIN_KEYS, PREFIX, REGIONS, SITES, TWO_ROUNDS_KEYS, connect, key, some_site, world,
};
use crate::sim::clusters::succeed;
use crate::sim::world::ClusterNumber;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{
    MILLISECOND, Moment, among, any, below, count, count_if, note, now, one_in, one_of,
};
use crate::sim::world::tasks::sleep;

/// No two values are the same.
pub(super) fn some_value() -> Vec<u8> {
    format!("{:.<1$}", any(), among(50)).into()
}

async fn pause() {
    sleep(below(world(|world| world.habits.pause))).await;
}

/// Waits until the faults have ended, and all regions are added.
async fn recovery() {
    while !world(|world| world.has_recovered) {
        sleep(20 * MILLISECOND).await;
    }
}

/// A client keeps to its cluster, so an application needs a new one once its region has lost its disks.
fn renew(client: &mut Client, home: ClusterNumber) {
    let present = world(|world| {
        world.hosts(home).find_map(|host| world.machines[host].node()?.welcome(false).cluster_id)
    });
    if client.known_nodes().0.zip(present).is_some_and(|(known, present)| known != present) {
        *client = connect(home);
    }
}

/// Sets and deletes shared keys in one region until `end`. Returns its client.
pub(super) async fn write_in_region(home: ClusterNumber, end: Moment) -> Client {
    let mut client = connect(home);
    while now() < end {
        renew(&mut client, home);
        // Keys that it writes in an ordinary cluster would keep that from joining.
        if world(|world| world.oracle.is_region(home)) {
            count_if(write(&client).await.is_ok(), "plain writes");
        }
        pause().await;
    }
    client
}

/// Checks that a client which has lived through the faults is served again.
pub(super) async fn check_service(mut client: Client, home: ClusterNumber) {
    recovery().await;
    renew(&mut client, home);
    succeed("a plain write", async || client.set(key(among(PLAIN_KEYS.end)), some_value()).await).await;
}

async fn write(client: &Client) -> Result<(), Error> {
    let number = among(PLAIN_KEYS.end);
    let value = some_value();
    let set = client.set(key(number), value.clone());
    let write = match below(8) {
        0..3 => set,
        3..5 => client.delete(key(number)),
        5 => client.batch_of([set, client.delete(key((number + 1) % PLAIN_KEYS.end))]),
        _ => set.ttl(Duration::from_millis(1 + below(400))),
    };
    let result = write.await.map(drop);
    if result.as_ref().is_err_and(|error| error.kind() != ErrorKind::OutcomeUnknown) {
        world(|world| world.oracle.refused(number, value));
    }
    result
}

/// Creates, renews and deletes sessions in one region until `end`. Each has a new key, and soon leaves a tombstone.
pub(super) async fn fill_region(home: ClusterNumber, end: Moment) {
    const ROUND: u64 = 150 * MILLISECOND;
    let session = |site: ClusterNumber, round: u64, number: u64| {
        [PREFIX, &[site.into(), round, number].map(|part| part as u8)].concat()
    };
    let mut client = connect(home);
    while now() + ROUND < end {
        sleep(ROUND).await;
        if !world(|world| world.oracle.is_region(home)) {
            continue;
        }
        renew(&mut client, home);
        let round = now() / ROUND;
        let ttl = Duration::from_millis(1 + below(600));
        let keys = (0..=below(40)).map(|number| session(home, round, number));
        let writes =
            keys.map(|key| if one_in(2) { client.set(key, "").ttl(ttl) } else { client.delete(key) });
        _ = client.batch_of(writes).await;
        count_if(client.expire(session(some_site(), round - 1, 0), ttl).await.is_ok(), "renewals");
    }
}

/// An application with a leaderless client. It makes one call at a time.
struct Caller {
    machine: Host,
    client: Leaderless,
    mode: Mode,
    w: usize,
}

/// Makes one leaderless call after the other until `end`, and then checks that it is served again.
pub(super) async fn call_members(machine: Host, mode: Mode, end: Moment) {
    let (keys, (w, r)) = match mode {
        Mode::TwoRounds => (TWO_ROUNDS_KEYS, world(|world| world.habits.quorums)),
        _ => (ONE_ROUND_KEYS, (1 + among(REGIONS), 1 + among(REGIONS))),
    };
    let client = Leaderless::new(SITES.map(connect).into(), w, r, mode).unwrap();
    let caller = Caller { machine, client, mode, w };
    let some_key = || keys.start + among(keys.len());
    while now() < end {
        _ = if one_in(2) { caller.read(some_key()).await } else { caller.write(some_key()).await };
        pause().await;
    }
    recovery().await;
    succeed("a leaderless read", async || caller.read(some_key()).await).await;
    // Members refuse the stamps of a clock that is further ahead.
    if world(|world| world.habits.skew_ms) * MILLISECOND < AHEAD_MAX {
        succeed("a leaderless write", async || caller.write(some_key()).await).await;
    }
}

impl Caller {
    fn with_some_deadline(&self) -> Leaderless {
        self.client.with_deadline(Duration::from_millis(one_of(&[100, 800])))
    }

    async fn read(&self, number: usize) -> Result<(), Error> {
        let has_two_rounds = self.mode == Mode::TwoRounds;
        world(|world| world.oracle.register(number).begins_read(self.machine));
        let found = self.with_some_deadline().get(key(number)).await;
        note(|| format!("machine {} reads key {number}: {found:?}", self.machine));
        let found = found?;
        count(if has_two_rounds { "reads with two rounds" } else { "reads with one round" });
        world(|world| world.oracle.found(self.machine, number, &found));
        Ok(())
    }

    async fn write(&self, number: usize) -> Result<(), Error> {
        let has_two_rounds = self.mode == Mode::TwoRounds;
        let value = (!one_in(3)).then(some_value);
        world(|world| {
            world.oracle.register(number).begins_write(self.machine, value.clone(), has_two_rounds)
        });
        let stored = match value {
            Some(value) => self.with_some_deadline().set(key(number), value).await,
            None => self.with_some_deadline().delete(key(number)).await,
        };
        note(|| format!("machine {} writes key {number}: {stored:?}", self.machine));
        let is_ahead = stored.as_ref().is_err_and(|error| error.to_string().contains("ms ahead"));
        count_if(is_ahead, "stamps that are too far ahead");
        match &stored {
            Ok(stored) => {
                count(if has_two_rounds { "writes with two rounds" } else { "writes with one round" });
                count_if(stored.is_superseded, "superseded writes");
                world(|world| world.oracle.acknowledged(self.machine, number, &stored.stamp, self.w));
            }
            Err(Error::OutcomeUnknown(_)) => count("unknown outcomes"),
            Err(error) => {
                count_if(error.kind() == ErrorKind::Refused, "refused leaderless writes");
                world(|world| world.oracle.register(number).refuse_write(self.machine));
            }
        }
        stored.map(drop)
    }
}
