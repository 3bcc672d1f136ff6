//! Metrics and health checks over HTTP, for Prometheus, load balancers and supervisors.
//!
//! A separate thread answers the requests, so they are answered even if the event loop hangs.
//! The [`Pulse`](crate::serve::event_loop::Pulse) shows this thread whether the loop runs. The thread [asks](inquiry) the loop for the state of the node.
//!
//! - `inquiry`: questions to the event loop, and their answers.
//! - `pages`: the answer for each path.
//! - `health`: whether a node lives, is ready, leads or follows.
//! - `metrics`: the status of a node as metrics, in the text format of Prometheus that `exposition` writes.
//! - `process`: the processor time and the memory of the process.
//!
//! # What it leaves out
//!
//! Each connection serves one request. There is no TLS and no authentication: the pages contain no keys and no
//! values, and name no client.

mod exposition;
mod health;
mod inquiry;
mod metrics;
mod pages;
mod process;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::io;
use std::thread::{self, JoinHandle};

use async_net::TcpListener;
use futures_lite::FutureExt;
use quorate_command_line::http::{self, Response};
use smol::channel::{self, Sender};

use crate::serve::net::tls::TlsSettings;
use crate::support::thread_group;

pub(crate) use inquiry::{Inquirer, Inquiries};

use pages::Pages;

/// How many connections are served at a time.
const CONNECTIONS_MAX: usize = 64;

/// The thread that answers HTTP requests. Dropping this closes all connections and ends the thread.
pub(crate) struct HttpThread {
    /// Nothing is ever sent through this channel. The thread ends when the channel is closed.
    stop: Sender<Infallible>,
    thread: Option<JoinHandle<()>>,
}

impl HttpThread {
    /// Serves requests at these sockets; does nothing if there are none.
    pub(crate) fn start(
        listeners: Vec<TcpListener>,
        inquiries: &Inquiries,
        tls: Option<TlsSettings>,
    ) -> io::Result<Self> {
        let (stop, stopped) = channel::bounded(1);
        let pages = Pages::new(inquiries.pulse.clone(), inquiries.inquirer(), tls);
        let thread = match listeners.is_empty() {
            true => None,
            false => {
                let run = move || {
                    let serving =
                        http::serve(&listeners, CONNECTIONS_MAX, async |path: &str| pages.show(path).await);
                    _ = smol::block_on(stopped.recv().or(async { match serving.await {} }));
                };
                Some(thread::Builder::new().name("http".to_owned()).spawn(thread_group::reporting(run))?)
            }
        };
        Ok(Self { stop, thread })
    }
}

impl Drop for HttpThread {
    fn drop(&mut self) {
        self.stop.close();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread that answers HTTP requests has panicked: please report this bug");
        }
    }
}
