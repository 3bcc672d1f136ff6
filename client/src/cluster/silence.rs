//! What the client does while a server is silent, and calls wait for it.
//!
//! The calls stay open, as the server may only be slow. Meanwhile the client asks the other servers who leads, and the
//! silent one for a new connection. A call sends its request a second time only to a server that can do better.

use std::io::ErrorKind::ConnectionRefused;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_protocol::request::{Consistency, Operation};
use quorate_protocol::response::Refusal;

use crate::cluster::deadline::Deadline;
use crate::cluster::link::{ConnectError, Connector, Link, PING_TIMEOUT};
use crate::cluster::readers::{PROBE_KEY, PROBE_TIMEOUT};
use crate::cluster::redial::{self, Requirement};
use crate::cluster::route::Route;
use crate::cluster::shared::Shared;
use crate::model::lock;
use crate::model::reply::Answer;
use crate::runtime::{self, Timer};

/// The pause between two requests that look for the leader is an eighth of the silence so far, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The shortest pause before a dial. A server that has just woken up gets as long to answer on the old connection.
const DIAL_PAUSE: Duration = PING_TIMEOUT.checked_div(3).unwrap();

/// A network that carries no dial for this long is down. One that only loses packets hardly ever loses so many.
const OUTAGE_MIN: Duration = Duration::from_secs(2);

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
            Ok(Answer::Refused(Refusal::NotLeader { leader: Some(leader) })) => {
                shared.update_server(&silent_link, |route, index| route.note_leader_hint(index, leader));
                // Only the path to the leader may have failed, and a load balancer has another path.
                let may_bypass = |route: &mut Route, index| route.may_bypass(index, silent_link.server_index);
                if shared.update_server(&other_link, may_bypass) == Some(true) {
                    redial::request(&shared, &other_link, Requirement::SilentLeader(leader.node));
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

/// Finds out whether only the connection is dead. A firewall may have forgotten it, or an outage has left it waiting for
/// TCP's retransmission timer, which doubles up to minutes.
///
/// The dials go on while the silence lasts, as an outage may also begin in the middle of a long upload.
async fn try_new_connection(link: Arc<Link>, receive_count: u64) {
    // The machine of a paused server accepts dials, so only those that no machine accepts show an outage.
    let unaccepted_since = Mutex::new(None);
    // An attempt may pause for up to its timeout before it dials.
    let outage_min = OUTAGE_MIN.max(link.settings.connect_timeout.saturating_mul(2));
    let is_outage = |since: Option<Instant>| since.is_some_and(|since| runtime::elapsed(since) >= outage_min);
    let has_outage_ended = AtomicBool::new(false);
    let on_accept = || _ = has_outage_ended.fetch_or(is_outage(lock(&unaccepted_since).take()), Relaxed);
    let mut connector = Connector::new(&link, &on_accept);
    let started_at = runtime::now();
    // After an outage, the server's side of the connection may resume long before the client's, and end the silence.
    let mut has_last_attempt = true;
    Timer::after(DIAL_PAUSE).await;
    while link.is_silent_since(receive_count)
        || is_outage(*lock(&unaccepted_since)) && std::mem::take(&mut has_last_attempt)
    {
        let pause = Timer::after(DIAL_PAUSE);
        lock(&unaccepted_since).get_or_insert_with(runtime::now);
        let result = connector.connect(DIAL_PAUSE.max(link.attempt_delay())).await;
        // A refusal has crossed the network, too.
        if matches!(&result, Err(ConnectError::Io(error)) if error.kind() == ConnectionRefused) {
            *lock(&unaccepted_since) = None;
        }
        if let Ok(welcome_time) = result.map(|new| new.round_trip) {
            connector.cancel_handshakes();
            *lock(&unaccepted_since) = None;
            // A full link delays a dial, too, but then also the welcome.
            let is_prompt = welcome_time < link.attempt_delay().min(link.settings.connect_timeout);
            if has_outage_ended.swap(false, Relaxed) && is_prompt {
                link.note_outage(started_at);
            }
            Timer::after(DIAL_PAUSE).await;
            link.note_answer_elsewhere(receive_count, welcome_time);
        }
        pause.await;
    }
}
