//! The life of a replica: it joins its cluster if it is new, recovers its data, serves, and ends.

use std::rc::Rc;

use futures_lite::future::{self, BoxedLocal};
use quorate_protocol::Index;
use smol::LocalExecutor;

use super::ending::{EndReason, directory_gone, shut_down, wait_for_end};
use super::recovery::{Recovery, recover, recovery_timeout, start_event_loop};
use super::spawner::Spawner;
use super::tasks::start_tasks;
use super::{Listeners, ServerError, ServerSettings, joining, members};
use crate::serve::event_loop::{self, StopRequest};
use crate::serve::http::{HttpThread, Inquiries};
use crate::serve::net::reactor::Reactor;
use crate::serve::net::tls::{self, TlsSettings};
use crate::storage::checkpoint;
use crate::support::thread_group::{self, ThreadGroup};

/// Runs a replica in this thread until `shutdown` is ready or the node must stop. Most applications need only
/// [`embedded`](crate::embedded), which also has the program's defaults and checks.
///
/// If [`advertise`](crate::NodeSettings::advertise) is empty, the replica advertises the address at which it
/// listens for clients.
///
/// # Errors
///
/// [`ServerError::Recovery`] if the data directory cannot be used; [`ServerError::Node`] if a failing disk or
/// a broken rule of replication stops the node.
///
/// # Panics
///
/// A panic in any thread of the replica ends the replica, and continues in this thread.
pub fn run(
    mut settings: ServerSettings,
    listeners: Listeners,
    shutdown: impl Future<Output = ()> + 'static,
) -> Result<(), ServerError> {
    settings.check_network(&listeners)?;
    settings.complete_advertise(&listeners)?;
    run_until_killed(settings, listeners, Box::pin(shutdown), Box::pin(future::pending()), Inquiries::new())
}

/// Like [`run`], but ends as soon as `killed` is ready, as if the process was killed. The node then transfers
/// no leadership, answers no request and closes its connections. Its other threads still complete their
/// current work, unless the caller has made their disk fail.
pub(crate) fn run_until_killed(
    settings: ServerSettings,
    mut listeners: Listeners,
    shutdown: BoxedLocal<()>,
    killed: BoxedLocal<()>,
    inquiries: Inquiries,
) -> Result<(), ServerError> {
    ThreadGroup::run_in_new(|group| {
        // The HTTP thread ends with this function.
        let _http = start_http(&mut listeners, &inquiries, settings.tls.clone())?;
        let stop = StopRequest::new(shutdown);
        let group = group.clone();
        let killed = Box::pin(future::or(killed, async move { group.panicked().await }));
        let mut next = Some(Start { settings, listeners, killed, higher_origin: None });
        while let Some(start) = next {
            let reactor = Reactor::new(start.settings.busy_poll).map_err(ServerError::Reactor)?;
            // All connections end with their executor, and only then is the directory unlocked.
            let executor = Rc::new(LocalExecutor::new());
            // `serve` runs as a task of its own. The executor polls its main future each time any task
            // wakes, which would be too often for `serve`.
            let spawner = Spawner::new(&executor);
            let main =
                executor.spawn(serve(spawner, reactor.clone(), start, stop.clone(), inquiries.clone()));
            next = reactor.block_on(&executor, main).map_err(ServerError::Reactor)??;
        }
        Ok(())
    })
}

/// What a replica starts with. A restored replica starts a second time if it has to raise its origin.
struct Start {
    settings: ServerSettings,
    listeners: Listeners,
    killed: BoxedLocal<()>,
    /// The index to which the origin rises first.
    higher_origin: Option<Index>,
}

/// Starts to answer HTTP requests, if the replica listens for any.
fn start_http(
    listeners: &mut Listeners,
    inquiries: &Inquiries,
    tls: Option<TlsSettings>,
) -> Result<HttpThread, ServerError> {
    let address = listeners.http_address().ok().flatten().map(|address| address.to_string());
    let address = address.unwrap_or_default();
    if !address.is_empty() {
        tracing::info!("metrics and health checks at http://{address}/");
    }
    HttpThread::start(listeners.take_http(), inquiries, tls)
        .map_err(|error| ServerError::Listen { address, error })
}

/// Runs a replica until it ends. Returns its next start, if it needs one.
async fn serve(
    spawner: Spawner,
    reactor: Rc<Reactor>,
    start: Start,
    stop_request: Rc<StopRequest>,
    inquiries: Inquiries,
) -> Result<Option<Start>, ServerError> {
    let Start { settings: mut given, mut listeners, mut killed, higher_origin } = start;
    let spawn = |task: BoxedLocal<()>| spawner.spawn(task);
    let starting = spawn(Box::pin(inquiries.clone().answer_starting(reactor.clone())));
    // While a replica waits to join a cluster, it must notice new certificates, too.
    let keep_current = |tls| spawn(Box::pin(tls::keep_current(tls, reactor.clone())));
    let keeping_current = given.tls.clone().map(keep_current);
    let joining = joining::complete(given.clone(), &listeners, &reactor, &inquiries);
    let Some(settings) = unless_interrupted(killed.as_mut(), stop_request.wait(), joining).await else {
        return Ok(None);
    };
    let mut settings = settings?;
    // If the replica is told to stop during its recovery, it soon gives the recovery up. The next start
    // repeats it.
    let stopped = async {
        stop_request.wait().await;
        reactor.sleep(recovery_timeout(&settings)).await;
    };
    let recovering = recover(&settings, higher_origin);
    let Some(recovery) = unless_interrupted(killed.as_mut(), stopped, recovering).await else {
        return Ok(None);
    };
    let Recovery { opened, contact, election_seed, warnings } = recovery?;
    settings.node.election_seed = election_seed;
    settings.node.warnings = warnings;
    settings.node.checkpoint_keeps_up &=
        settings.checkpoint_bytes_per_second == checkpoint::DEFAULT_BYTES_PER_SECOND;
    members::adopt_stored_members(&mut settings, &opened.state);
    listeners.need_peers(settings.node.nodes.len() > 1)?;
    let may_start_again = opened.state.identity.origin.is_some() && !opened.state.identity.formed;
    let spare_listeners = may_start_again.then(|| listeners.duplicate()).transpose()?;
    let lock = opened.lock.location();
    let pulse = inquiries.pulse.clone();
    let event_loop = start_event_loop(&settings, opened, reactor.clone(), stop_request.clone(), pulse)?;
    starting.cancel().await;
    if event_loop.exposes_users() {
        return shut_down(&event_loop, Vec::new(), EndReason::UsersWithoutTls).await.map(|()| None);
    }
    let mut tasks = start_tasks(&spawner, &settings, &event_loop, listeners, keeping_current, inquiries);
    tasks.push(spawn(Box::pin(event_loop::contact::keep_recording(event_loop.clone(), contact))));
    let iterating = event_loop.clone();
    let iterations = spawner.spawn(Box::pin(async move { iterating.run_iterations().await }));
    (settings.started)();

    let gone = directory_gone(&reactor, &settings, lock);
    // After a panic, too, the node has to end its threads before it unlocks its directory.
    let ending =
        thread_group::reporting_task(Box::pin(wait_for_end(&event_loop, &stop_request, iterations, gone)));
    let killing = async {
        killed.as_mut().await;
        EndReason::Killed
    };
    let reason = future::or(killing, ending).await;
    given.started = || {};
    let next = spare_listeners.and_then(|listeners| match reason {
        EndReason::HigherOrigin(index) => {
            Some(Start { settings: given, listeners, killed, higher_origin: Some(index) })
        }
        _ => None,
    });
    shut_down(&event_loop, tasks, reason).await.map(|()| next)
}

/// The result of `work`; `None` if the replica is killed or stopped first.
async fn unless_interrupted<T>(
    killed: impl Future<Output = ()>,
    stopped: impl Future<Output = ()>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let killed = async {
        killed.await;
        None
    };
    let stopped = async {
        stopped.await;
        None
    };
    future::or(killed, future::or(async { Some(work.await) }, stopped)).await
}
