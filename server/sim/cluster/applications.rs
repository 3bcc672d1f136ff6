//! Applications that make all kinds of calls on a few keys, each with a client of its own.
//!
//! While there are faults, they also drop calls, idle until their sessions end, and restart.

use std::time::Duration;

use quorate_client::{Client, Consistency, Error, Obstacle, ReadFrom, Refusal};
use quorate_protocol::extension::Write;
use quorate_protocol::request::{Expected, Mutation};

use super::counts::Happened;
use super::increments::HOT;
use super::oracle::{count_of, value_of, value_of_count};
use super::plan::{ClientPlan, Workload};
use super::{Cluster, calls, cluster, copies, steps};
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, below, count, note, now, one_in, one_of};
use crate::sim::world::tasks::{Task, sleep, spawn, within};

/// An application waits for its open calls no longer than this, until it has the most.
const PATIENCE: Moment = 60 * MILLISECOND;
const CALLS_MAX: usize = 12;

pub(super) async fn run() {
    let application = cluster(|cluster| cluster.service.add_application());
    let mut token = Default::default();
    loop {
        let builder = cluster(|cluster| cluster.client(1)).session_token(token);
        let (client, driver) =
            builder.read_from(one_of(&[ReadFrom::Nearest, ReadFrom::Spread])).build().unwrap();
        let _driver = spawn(driver);
        let _open_calls = call_until_restart(application, &client).await;
        if one_in(2) {
            within(SECOND, client.close()).await;
        }
        token = client.session_token();
    }
}

async fn call_until_restart(application: usize, client: &Client) -> Vec<Task> {
    let Workload { clients: plan, sessions, .. } = cluster(|cluster| cluster.workload);
    let mut open: Vec<Task> = Vec::new();
    let mut last_began = 0;
    loop {
        let pause = if cluster(|cluster| cluster.is_faulty) { plan.pause } else { PATIENCE };
        sleep(1 + below(2 * pause)).await;
        open.retain(|call| !call.has_ended());
        let limit = if now() < last_began + PATIENCE { plan.in_flight } else { CALLS_MAX };
        if open.len() >= limit || cluster(|cluster| cluster.is_quiet) {
            continue;
        }
        last_began = now();
        let timeout = Duration::from_micros(plan.deadline * one_of(&[1, 1, 2, 4]));
        open.push(spawn(call(application, client.with_deadline(timeout), plan)));
        if !cluster(|cluster| cluster.is_faulty) {
            continue;
        }
        if one_in(sessions.length) {
            return open;
        } else if one_in(50) {
            count(Happened::CallsDropped);
            drop(open.remove(0));
        } else if one_in(300) {
            sleep(below(2 * SECOND)).await;
        }
    }
}

async fn call(application: usize, client: Client, plan: ClientPlan) {
    let steps = cluster(|cluster| cluster.workload.steps);
    let steps = steps.filter(|steps| now() >= steps.begins && below(100) < steps.calls_in_100);
    let result = match (below(100) < plan.writes_in_100, steps) {
        (true, Some(steps)) => steps::write(&client, plan, steps).await,
        (true, None) if one_in(4) => count_up(&client).await,
        (true, None) => write_plainly(&client, plan).await,
        (false, _) => read(&client, plan, steps.is_some()).await,
    };
    // No healing makes room in the memory.
    let is_served = matches!(result, Ok(()) | Err(Error::Refused(Refusal::Blocked(Obstacle::MemoryFull))));
    if !is_served {
        note(|| format!("application {application} gets {result:?}"));
    }
    cluster(|cluster| cluster.service.ended(application, is_served));
}

/// Writes with any options.
pub(super) async fn write(client: &Client, write: &Write<'_>) -> Result<(), Error> {
    let quorums = cluster(|cluster| cluster.oracle.configurations.newest().quorums());
    let in_session = below(100) < cluster(|cluster| cluster.workload.sessions.writes_in_100);
    calls::write(client, write, copies::choose(write.is_conditional(), quorums), in_session).await
}

/// Makes a write that all releases know.
async fn write_plainly(client: &Client, plan: ClientPlan) -> Result<(), Error> {
    let (key, other) = (&plan.key(), &plan.key());
    let value = &value_of(cluster(Cluster::next_operation), below(plan.value_bytes_max + 1) as usize);
    let revision = cluster(|cluster| Some(cluster.oracle.keys.get(key, cluster.oracle.last())?.revision));
    let expected = revision.filter(|_| !one_in(4)).map_or(Expected::Absent, Expected::Revision);
    let mutations = match below(10) {
        0 => Write::One(Mutation::Delete { key }),
        1 if other != key => {
            Write::Batch(vec![Mutation::Set { key, value }, Mutation::Delete { key: other }])
        }
        2..6 => Write::One(Mutation::CompareAndSet { key, expected, value }),
        _ => Write::One(Mutation::Set { key, value }),
    };
    write(client, &mutations).await
}

/// Increments a counter, based on the value that it has.
async fn count_up(client: &Client) -> Result<(), Error> {
    let key = one_of(&[b"count 0", b"count 1"]);
    let (expected, before) = match calls::get(client, key, Consistency::Linearizable).await? {
        Some(found) => (Expected::Revision(found.revision), count_of(&found.value)),
        None => (Expected::Absent, 0),
    };
    let operation = cluster(Cluster::next_operation);
    cluster(|cluster| cluster.counters.begins(operation, key, 1));
    let value = &value_of_count(operation, before + 1);
    write(client, &Write::One(Mutation::CompareAndSet { key, expected, value })).await
}

async fn read(client: &Client, plan: ClientPlan, is_extension: bool) -> Result<(), Error> {
    use Consistency::{Linearizable, Local, Session};
    let consistency = one_of(&[Linearizable, Linearizable, Linearizable, Session, Session, Session, Local]);
    let values = !is_extension || !one_in(3);
    if one_in(4) {
        calls::scan(client, 1 + below(12) as u32, is_extension && one_in(2), values, consistency).await
    } else if is_extension {
        calls::get_many(client, &[&plan.key(), HOT, &plan.key()], values, consistency).await
    } else {
        calls::get(client, &plan.key(), consistency).await.map(drop)
    }
}
