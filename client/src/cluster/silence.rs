//! What the client does while a server is silent, and calls wait for it.
//!
//! The calls stay open, as the server may only be slow. Meanwhile the client asks the other servers who leads, and the
//! silent one for a new connection. A call sends its request a second time only to a server that can do better.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::request::{Consistency, Operation};
use quorate_protocol::response::Refusal;

use crate::cluster::deadline::Deadline;
use crate::cluster::link::{Connector, Link, PING_WAIT};
use crate::cluster::redial;
use crate::cluster::route::Route;
use crate::cluster::shared::{PROBE_KEY, PROBE_TIMEOUT, Shared};
use crate::model::reply::Answer;
use crate::runtime::{self, Timer};

/// The pause between two requests that look for the leader is an eighth of the silence so far, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Spawns the tasks that ask other servers who leads, and try a new connection to the silent server. The tasks end when
/// that server sends data again, or its connection ends.
pub(super) fn spawn_silence_probes(shared: &Arc<Shared>, silent: &Arc<Link>, heard: u64) {
    shared.spawn(try_new_connection(silent.clone(), heard));
    for at in (0..shared.servers_known()).filter(|at| !Arc::ptr_eq(&shared.link_at(*at), silent)) {
        shared.spawn(ask_who_leads(shared.clone(), silent.clone(), heard, at));
    }
}

async fn ask_who_leads(shared: Arc<Shared>, silent: Arc<Link>, heard: u64, at: usize) {
    // Only a leader that a quorum confirms answers a linearizable read. Any other node names its leader.
    let question = Operation::Get { consistency: Consistency::Linearizable, key: PROBE_KEY };
    let began = runtime::now();
    while silent.is_silent_since(heard) {
        let other = shared.link_at(at);
        let answer = other.exchange(&question, Deadline::after(PROBE_TIMEOUT)).await;
        match &answer {
            _ if !silent.is_silent_since(heard) => return,
            Ok(Answer::Proceed(_)) => continue,
            Ok(Answer::Reply(_)) => _ = shared.note(&other, Route::leads),
            Ok(Answer::Refused(refusal @ Refusal::NotLeader { leader: Some(leader) })) => {
                shared.note(&silent, |route, at| route.named_instead_of(at, leader));
                // Only the path to the leader may have failed, and a load balancer has another path.
                if shared.note(&other, |route, at| route.may_bypass(at, silent.at)) == Some(true) {
                    redial::request(&shared, &other, refusal);
                }
            }
            _ => {}
        }
        if matches!(answer, Ok(Answer::Reply(_) | Answer::Refused(_))) {
            shared.mark(&silent, Route::mark_silent);
            silent.tell_of_silence();
        }
        Timer::after((runtime::elapsed(began) / 8).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

/// Finds out whether only the connection is dead, as after a firewall has forgotten it.
async fn try_new_connection(silent: Arc<Link>, heard: u64) {
    let mut connector = Connector::new(silent.address.clone(), &silent.settings, &|| {});
    let mut has_answered = false;
    loop {
        // A server that has just woken up gets this time to answer on the old connection, too.
        Timer::after(PING_WAIT / 3).await;
        if !silent.is_silent_since(heard) {
            return;
        } else if has_answered {
            return silent.answers_elsewhere();
        }
        has_answered = connector.welcome().await.is_ok();
    }
}
