//! Looks for a better node at an address whose node cannot serve calls, as behind a load balancer.
//!
//! A background task dials the address for as long as calls are [refused](super::route::Route::note_refusal) there. The
//! old connection stays until a better node has answered, because it may be the only one that serves local reads and
//! watches.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_protocol::NodeId;
use quorate_protocol::handshake::Welcome;
use quorate_protocol::response::Refusal;

use crate::cluster::backoff::Backoff;
use crate::cluster::changes::Changes;
use crate::cluster::deadline::{Deadline, within};
use crate::cluster::link::{Connector, Link};
use crate::cluster::shared::Shared;
use crate::model::lock;
use crate::runtime::{self, Timer};

/// The pause between two dials while the node names no leader. The whole cluster may then have none, and all its
/// clients dial at once. While the node names a leader, this is the longest pause.
const DEFAULT_PAUSE: Duration = Duration::from_millis(500);

/// The longest pause at an address that keeps leading to one node without a leader.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// While the node names a leader, each dial may reach it. The pause is then this fraction of the search so far, so the
/// client slows down at an address that never leads there.
const SEARCH_TIME_PER_PAUSE: u32 = 16;

/// Why a link's address is dialled again.
#[derive(Default)]
pub(crate) struct Redial {
    state: Mutex<State>,
    /// Notifies when the refusal changes, and after each dial.
    state_changed: Changes,
}

#[derive(Default)]
struct State {
    cause: Option<Cause>,
    has_task: bool,
}

#[derive(Clone, Copy)]
struct Cause {
    requirement: Requirement,
    first_refused_at: Instant,
    last_refused_at: Instant,
}

/// What another node must offer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Requirement {
    /// The present node does not lead, and has named this leader.
    Leader(Option<NodeId>),
    /// The named leader is silent at another address. It has probably stalled, so the search is not urgent.
    SilentLeader(NodeId),
    /// The present node lags behind.
    OtherNode,
    /// The present node serves nothing. Its successor may have the same number.
    AnyNode,
}

impl Requirement {
    pub(super) fn after(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::NotLeader { leader } => Self::Leader(leader.as_ref().map(|leader| leader.node)),
            Refusal::Behind { .. } => Self::OtherNode,
            _ => Self::AnyNode,
        }
    }

    fn is_met_by(self, welcome: &Welcome, current_node: Option<NodeId>) -> bool {
        let leader = welcome.leader.as_ref().map(|leader| leader.node);
        match self {
            // A follower is better only if it knows more. The present node may have been elected since its refusal.
            Self::Leader(named_leader) => {
                leader == Some(welcome.node) || ![None, named_leader, current_node].contains(&leader)
            }
            Self::SilentLeader(node) => Self::Leader(Some(node)).is_met_by(welcome, current_node),
            Self::OtherNode => current_node != Some(welcome.node),
            // A leader is ready after a moment, and its followers would only send the calls back.
            Self::AnyNode => {
                leader.is_none_or(|leader| leader == welcome.node || Some(leader) != current_node)
            }
        }
    }
}

impl Redial {
    /// Ends the search, because the connection has ended, or a reachable leader is known.
    pub(crate) fn cancel(&self) {
        lock(&self.state).cause = None;
        self.state_changed.notify_all();
    }

    /// Returns the cause, unless its last refusal is older than `age_max`. In that case the task has to end.
    fn cause_for_task(&self, age_max: Duration) -> Option<Cause> {
        let mut state = lock(&self.state);
        state.cause.take_if(|cause| runtime::elapsed(cause.last_refused_at) > age_max);
        // Both fields change under one lock, so a new refusal either reaches this task or starts another.
        state.has_task = state.cause.is_some();
        state.cause
    }

    fn requirement(&self) -> Option<Requirement> {
        lock(&self.state).cause.map(|cause| cause.requirement)
    }
}

/// Begins or prolongs the search for a node that meets the requirement.
pub(super) fn request(shared: &Arc<Shared>, link: &Arc<Link>, requirement: Requirement) {
    let now = runtime::now();
    let mut state = lock(&link.redial.state);
    // The leader serves reads, too. If the requirements took turns, the search would never slow down.
    if !matches!(requirement, Requirement::Leader(_))
        && matches!(state.cause, Some(Cause { requirement: Requirement::Leader(Some(_)), .. }))
    {
        return;
    }
    // The pauses grow with the age of a search, so only a different requirement restarts that age.
    let same_cause = state.cause.filter(|cause| cause.requirement == requirement);
    let first_refused_at = same_cause.map_or(now, |cause| cause.first_refused_at);
    state.cause = Some(Cause { requirement, first_refused_at, last_refused_at: now });
    let has_task = std::mem::replace(&mut state.has_task, true);
    drop(state);
    if !has_task {
        shared.spawn(search(shared.clone(), link.clone()));
    } else if same_cause.is_none() {
        link.redial.state_changed.notify_all();
    }
}

/// Waits for the next dial, if the client is searching for a named leader at this link's address.
pub(crate) async fn next_dial(link: &Link, deadline: Deadline) {
    let state_changed = link.redial.state_changed.listen();
    if let Some(Requirement::Leader(Some(_))) = link.redial.requirement() {
        within(Timer::at(deadline.refreshed().connect_deadline(link.attempt_delay())), state_changed).await;
    }
}

async fn search(shared: Arc<Shared>, link: Arc<Link>) {
    let mut connector = Connector::new(&link, &|| {}).with_random_first_address();
    // An address that keeps leading to one node is probably no balancer, so each repetition doubles the pause.
    let mut backoff = Backoff::new(PAUSE_MAX);
    let mut last_node = None;
    let mut pause_min = Duration::ZERO;
    let mut dialled_at = link.connected_at();
    loop {
        let state_changed = link.redial.state_changed.listen();
        // The task outlasts the default pause, so that the next task cannot dial sooner than this one would.
        let Some(cause) = link.redial.cause_for_task(DEFAULT_PAUSE + link.round_trip()) else { return };
        let search_time = dialled_at.saturating_duration_since(cause.first_refused_at);
        let pause = match cause.requirement {
            // A leader exists, and calls wait for it, so the first dial is not delayed.
            Requirement::Leader(Some(_)) if dialled_at < cause.first_refused_at => Duration::ZERO,
            Requirement::Leader(Some(_)) => {
                (search_time / SEARCH_TIME_PER_PAUSE).max(pause_min).min(DEFAULT_PAUSE)
            }
            _ => DEFAULT_PAUSE.max(pause_min),
        };
        // The balancer may have chosen a silent or a distant node, so earlier handshakes go on beside the later ones.
        let result = if runtime::now() < dialled_at + pause {
            within(pin!(within(Timer::at(dialled_at + pause), state_changed)), connector.next_result()).await
        } else {
            dialled_at = runtime::now();
            within(state_changed, connector.connect(link.attempt_delay().max(pause))).await
        };
        let Some(connected) = result.map(Result::ok) else { continue };
        dialled_at = dialled_at.max(connector.dialled_at);
        // A failure counts as a node of its own, because the balancer may have chosen one that is down.
        let node = connected.as_ref().map(|connected| connected.welcome.node);
        if std::mem::replace(&mut last_node, node) != node {
            backoff.reset();
        }
        if let Some(connected) = connected {
            let welcome = &connected.welcome;
            let current_node = shared.update_server(&link, |route, index| route.last_node(index)).flatten();
            // The requirement is read again, because it may have changed or ended during the handshake.
            if link
                .redial
                .requirement()
                .is_some_and(|requirement| requirement.is_met_by(welcome, current_node))
                && shared.note_welcome(&link, welcome).is_ok()
            {
                shared.replace_link(&link, Some(connected));
                // Closing at once would make the outcomes of open writes unknown.
                link.drain();
                return link.redial.cancel();
            }
        }
        pause_min = backoff.next_pause();
        link.redial.state_changed.notify_all();
    }
}
