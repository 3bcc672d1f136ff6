//! What the client does while a server is silent, and calls wait for it.
//!
//! The calls stay open, as the server may only be slow. Meanwhile the client asks the other servers who leads, and the
//! silent one for a new connection. A call sends its request a second time only to a server that can do better.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::request::{Consistency, Operation};
use quorate_protocol::response::Refusal;

use crate::cluster::deadline::Deadline;
use crate::cluster::link::{Connector, Link, PING_TIMEOUT};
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
pub(super) fn spawn_silence_probes(shared: &Arc<Shared>, silent_link: &Arc<Link>, receive_count: u64) {
    shared.spawn(try_new_connection(silent_link.clone(), receive_count));
    for index in (0..shared.server_count()).filter(|index| !Arc::ptr_eq(&shared.link_at(*index), silent_link))
    {
        shared.spawn(ask_who_leads(shared.clone(), silent_link.clone(), receive_count, index));
    }
}

async fn ask_who_leads(shared: Arc<Shared>, silent_link: Arc<Link>, receive_count: u64, index: usize) {
    // Only a leader that a quorum confirms answers a linearizable read. Any other node names its leader.
    let probe = Operation::Get { consistency: Consistency::Linearizable, key: PROBE_KEY };
    let started_at = runtime::now();
    while silent_link.is_silent_since(receive_count) {
        // The link is fetched in each round, because a redial may have replaced it.
        let other_link = shared.link_at(index);
        let answer = other_link.exchange(&probe, Deadline::after(PROBE_TIMEOUT)).await;
        match &answer {
            _ if !silent_link.is_silent_since(receive_count) => return,
            // The probe has only waited until it can be sent, so no pause is needed.
            Ok(Answer::Proceed(_)) => continue,
            Ok(Answer::Reply(_)) => _ = shared.update_server(&other_link, Route::mark_leader),
            Ok(Answer::Refused(refusal @ Refusal::NotLeader { leader: Some(leader) })) => {
                shared.update_server(&silent_link, |route, index| route.note_leader_hint(index, leader));
                // Only the path to the leader may have failed, and a load balancer has another path.
                let may_bypass = shared.update_server(&other_link, |route, index| {
                    route.may_bypass(index, silent_link.server_index)
                });
                if may_bypass == Some(true) {
                    redial::request(&shared, &other_link, refusal);
                }
            }
            _ => {}
        }
        // Calls reconsider their server only if another one answers. Otherwise the client's own network may be down.
        if matches!(answer, Ok(Answer::Reply(_) | Answer::Refused(_))) {
            shared.mark(&silent_link, Route::mark_silent);
            silent_link.notify_of_silence();
        }
        Timer::after((runtime::elapsed(started_at) / 8).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

/// Finds out whether only the connection is dead, as after a firewall has forgotten it.
async fn try_new_connection(silent_link: Arc<Link>, receive_count: u64) {
    let mut connector = Connector::new(silent_link.address.clone(), &silent_link.settings, &|| {});
    let mut has_answered = false;
    loop {
        // A server that has just woken up gets this time to answer on the old connection, too.
        Timer::after(PING_TIMEOUT / 3).await;
        if !silent_link.is_silent_since(receive_count) {
            return;
        } else if has_answered {
            return silent_link.note_answer_elsewhere();
        }
        has_answered = connector.welcome().await.is_ok();
    }
}
