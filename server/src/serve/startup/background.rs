//! A node in a thread of its own.

use std::convert::Infallible;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};

use futures_lite::future::Boxed;
use smol::channel::{self, Receiver, RecvError, Sender};

use crate::serve::http::{Inquirer, Inquiries};
use crate::serve::server::{self, Listeners, ServerError, ServerSettings};
use crate::storage::disk::{Cut, CutDisk};
use crate::support::thread_group;

/// Why a node has ended by itself.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error("the node has panicked: {0}; please report this bug")]
    Panic(String),
}

/// A node that runs in another thread. Dropping this tells the node to stop, and does not wait.
pub(crate) struct Background {
    /// Closing this channel stops the node.
    stop: Sender<Infallible>,
    /// This channel closes when the node has its `result`.
    ended: Receiver<Infallible>,
    result: Arc<OnceLock<Result<(), Failure>>>,
    cut: Cut,
    thread: JoinHandle<()>,
    pub(crate) inquirer: Inquirer,
}

impl Background {
    /// Starts the node's thread. When `killed` is ready, the node ends as if its process was killed.
    pub(crate) fn start(
        mut settings: ServerSettings,
        listeners: Listeners,
        killed: Boxed<()>,
    ) -> io::Result<Self> {
        let name = format!("quorate-node-{}", settings.identity.node);
        let cut = Cut::default();
        settings.disk = Arc::new(CutDisk::new(settings.disk, cut.clone()));
        let (stop, stopped) = channel::bounded(1);
        let (running, ended) = channel::bounded(1);
        let inquiries = Inquiries::new();
        let inquirer = inquiries.inquirer();
        let result = Arc::new(OnceLock::new());
        let (result_of_thread, cut_at_kill, cut_at_end) = (result.clone(), cut.clone(), cut.clone());
        let run = move || {
            let shutdown = Box::pin(async move { closed(&stopped).await });
            let killed = Box::pin(async move {
                killed.await;
                cut_at_kill.cut();
            });
            let run = || server::run_until_killed(settings, listeners, shutdown, killed, inquiries);
            let result = match panic::catch_unwind(AssertUnwindSafe(run)) {
                Ok(result) => result.map_err(Failure::Server),
                Err(payload) => Err(Failure::Panic(thread_group::panic_message(&payload).to_owned())),
            };
            // The end of a process also ends a recovery or other work that the node has left to other threads.
            cut_at_end.cut();
            result_of_thread.get_or_init(|| result);
            running.close();
        };
        let thread = thread::Builder::new().name(name).spawn(run)?;
        Ok(Self { stop, ended, result, cut, thread, inquirer })
    }

    /// Tells the node to stop, as SIGTERM tells the program.
    pub(crate) fn begin_stop(&self) {
        self.stop.close();
    }

    /// The node's result, once it has ended.
    pub(crate) fn result(&self) -> Option<&Result<(), Failure>> {
        self.result.get()
    }

    /// Waits for the node's result.
    pub(crate) async fn ended(&self) -> &Result<(), Failure> {
        closed(&self.ended).await;
        self.result().expect("the thread catches panics, so it always leaves a result")
    }

    /// Whether the node's thread has ended, and its disk is no longer in use. Other threads may still use the disk for a
    /// moment after the node has ended.
    pub(crate) fn is_released(&self) -> bool {
        self.thread.is_finished() && self.cut.is_last()
    }
}

async fn closed(channel: &Receiver<Infallible>) {
    let Err(RecvError) = channel.recv().await;
}
