//! One connection: it takes the commands that have come, has them answered in order, and then takes the next.
//!
//! Calls of a client can overtake each other, so a connection has only one group under way.

mod about;
mod key_space;
mod login;
mod session;
mod wait;
mod wire;

use std::io;
use std::mem;
use std::time::{Duration, Instant};

use futures_lite::{AsyncRead, AsyncWrite, future};
use quorate_client::{Error, ErrorKind};
use quorate_protocol::limits::VALUE_BYTES_MAX;

use self::session::{Accepted, Session};
use self::wire::Wire;
use super::commands::Command;
use super::engine::{self, Job, UNITS_MAX};
use super::face::{Face, Peer};
use super::resp::{ProtocolError, Reply};

/// How long a client may take to log in, if it must.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(10);

/// Why no further command joins the job.
enum Pause {
    JobIsFull,
    NeedsInput,
    /// This command runs alone, after the job.
    Alone(Command),
    Broken(ProtocolError),
}

struct Connection<'a, S> {
    wire: Wire<'a, S>,
    session: Session<'a>,
    job: Job,
    /// The cluster has not answered. All commands that had come by then fail at once: if each waited in turn, the
    /// library would give up, and send the pipeline again. Nor may they overtake a write whose outcome is unknown.
    failure: Option<Error>,
}

/// Serves one connection until it ends.
pub(super) async fn serve(face: &Face, stream: impl AsyncRead + AsyncWrite + Unpin, peer: Peer) {
    face.counts.connections.update(|count| count + 1);
    face.counts.connections_total.update(|count| count + 1);
    let (wire, session) = (Wire::new(face, stream), Session::new(face, peer));
    let mut connection = Connection { wire, session, job: Job::default(), failure: None };
    // Nobody can be told that a socket has failed.
    if connection.converse().await.is_ok() {
        _ = connection.wire.close().await;
    }
    face.counts.connections.update(|count| count - 1);
    face.closed.notify(1);
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    async fn converse(&mut self) -> io::Result<()> {
        loop {
            let mut bytes = 0;
            let pause = self.gather(&mut bytes);
            self.wire.bytes_beside = self.session.bytes_held() + bytes;
            self.wire.deadline = match self.session.user {
                Some(_) => None,
                None => self.wire.deadline.or_else(|| Some(Instant::now() + LOGIN_TIME_MAX)),
            };
            let had_failed = self.failure.is_some();
            while !self.job.units.is_empty() {
                self.wire.send_down_to(self.session.room()).await?;
                self.advance().await;
            }
            let alone = if let Pause::Alone(command) = &pause { command.weight() } else { 0 };
            self.wire.bytes_beside = self.session.bytes_held() + alone;
            match pause {
                Pause::JobIsFull => {}
                // A new failure has taken the input that came meanwhile.
                Pause::NeedsInput if self.failure.is_some() && !had_failed => {}
                Pause::NeedsInput => {
                    self.failure = None;
                    if !self.wire.receive().await? {
                        return Ok(());
                    }
                }
                Pause::Alone(command) => {
                    self.wire.send_down_to(self.session.room()).await?;
                    let Some(reply) = self.alone(&command).await else { return Ok(()) };
                    self.wire.reply(&reply, self.session.version);
                    if command.name() == "quit" {
                        return Ok(());
                    }
                }
                Pause::Broken(error) => {
                    self.session.face.counts.protocol_errors.update(|count| count + 1);
                    self.wire.reply(&Reply::error(format!("ERR {error}")), self.session.version);
                    return Ok(());
                }
            }
            future::yield_now().await; // A client that always has more must not keep the thread.
        }
    }

    /// Moves the commands that have come into the job, and adds their size to `bytes`.
    fn gather(&mut self, bytes: &mut usize) -> Pause {
        while self.job.units.len() < UNITS_MAX && *bytes < VALUE_BYTES_MAX {
            let request = match self.wire.next(self.session.command_bytes_max()) {
                Ok(Some(request)) => request,
                Ok(None) => return Pause::NeedsInput,
                Err(error) => return Pause::Broken(error),
            };
            match self.session.accept(request) {
                Accepted::Unit(unit) => {
                    *bytes += unit.weight();
                    self.job.units.push_back(unit);
                }
                Accepted::Alone(command) => return Pause::Alone(command),
            }
        }
        Pause::JobIsFull
    }

    /// Answers the first units of the job.
    async fn advance(&mut self) {
        match (&self.session.user, &self.failure) {
            (Some(user), None) => self.job = engine::run(user, mem::take(&mut self.job)).await,
            // Without a user, all units have their answers already, and nothing has failed.
            (_, failure) => self.job.fail(
                &self.session.face.counts,
                self.job.units.len(),
                failure.as_ref().unwrap_or(&Error::Closed),
            ),
        }
        self.job.written.drain(..).for_each(|(key, receipt)| self.session.copies.note(key, receipt));
        mem::take(&mut self.job.replies)
            .iter()
            .for_each(|reply| self.wire.reply(reply, self.session.version));
        if let Some(error) = self.job.failure.take() {
            self.note(error).await;
        }
    }

    async fn note(&mut self, error: Error) {
        if self.failure.is_none() && error.kind() != ErrorKind::Refused {
            self.failure = Some(if error.kind() == ErrorKind::Retryable { error } else { Error::Deadline });
            self.wire.receive_now(self.session.command_bytes_max()).await;
        }
    }

    /// Answers a command that is part of no group; none if the connection shall end without an answer.
    async fn alone(&mut self, command: &Command) -> Option<Reply> {
        let room = self.session.command_bytes_max();
        let answer = self.session.alone(command, self.failure.clone());
        let answer = match command.name().starts_with("wait") {
            // This may wait for ever.
            true => {
                future::or(async { Some(answer.await) }, async {
                    self.wire.gone(room).await;
                    None
                })
                .await?
            }
            false => answer.await,
        };
        match answer {
            Ok(reply) | Err(session::Failure::Said(reply)) => Some(reply),
            Err(session::Failure::Call(error)) => {
                let reply = self.session.face.counts.failed(&error);
                self.note(error).await;
                Some(reply)
            }
        }
    }
}
