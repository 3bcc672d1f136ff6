//! One connection: it takes the commands that have come, has them answered in order, and then takes the next.
//!
//! A connection whose token is revoked ends without an error reply, as in Redis when a user is deleted. Libraries log in
//! only on a new connection. Some send their unanswered commands again there, and others fail them. A reply before the
//! end would cost a second command, which the application sends before its library has noticed the end.

mod about;
mod flush;
mod key_space;
mod login;
mod outages;
mod pipeline;
mod session;
mod split;
mod stream;
mod wait;

use std::io;
use std::mem;
use std::time::{Duration, Instant};

use futures_lite::{AsyncRead, AsyncWrite, future};
use quorate_protocol::limits::VALUE_BYTES_MAX;

use self::outages::Outages;
use self::pipeline::Pipeline;
use self::session::{Accepted, Failure, Session};
use self::stream::RespStream;
use super::commands::Command;
use super::engine::{Destination, UNITS_MAX};
use super::errors::is_no_auth;
use super::proxy::{Peer, Proxy};
use super::resp::{ProtocolError, Reply};

/// How long a client may take to log in, if it must.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(10);

/// Why no further command joins the pipeline.
enum Pause {
    Full,
    NeedsInput,
    /// This command runs alone, after the pipeline.
    Alone(Command),
    Broken(ProtocolError),
}

struct Connection<'a, S> {
    stream: RespStream<'a, S>,
    session: Session<'a>,
    pipeline: Pipeline,
    /// The replies since the refusal of a revoked token, as long as none of their commands has had an effect.
    withheld: Vec<Reply>,
}

/// Serves one connection until it ends.
pub(super) async fn serve(proxy: &Proxy, socket: impl AsyncRead + AsyncWrite + Unpin, peer: Peer) {
    proxy.counts.connections.update(|count| count + 1);
    proxy.counts.connections_total.update(|count| count + 1);
    let (stream, session) = (RespStream::new(proxy, socket), Session::new(proxy, peer));
    let mut connection = Connection { stream, session, pipeline: Pipeline::new(), withheld: Vec::new() };
    // A socket error is ignored, as it cannot be reported to the client.
    if connection.serve_commands().await.is_ok()
        && connection.stream.close().await.is_ok()
        && connection.is_logged_out()
    {
        connection.stream.linger().await;
    }
    proxy.counts.connections.update(|count| count - 1);
    proxy.closed.notify(1);
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    async fn serve_commands(&mut self) -> io::Result<()> {
        let mut is_ending = false;
        loop {
            if self.is_logged_out() {
                return Ok(());
            }
            // The pipeline is empty here, so all its commands have one user.
            self.session.update_user();
            let mut bytes = 0;
            let pause = self.fill_pipeline(&mut bytes);
            self.stream.deadline = match self.session.user {
                Some(_) => None,
                None => self.stream.deadline.or_else(|| Some(Instant::now() + LOGIN_TIME_MAX)),
            };
            let mut has_new_input = false;
            while self.pipeline.replies_owed() > 0 {
                self.stream.bytes_beside = self.session.bytes_held() + self.pipeline.bytes_held + bytes;
                self.stream.send_down_to(self.session.room()).await?;
                self.run_round_and_reply().await;
                has_new_input |= self.receive_after_outage().await;
            }
            if !self.withheld.is_empty() {
                return Ok(());
            }
            let alone = if let Pause::Alone(command) = &pause { command.weight() } else { 0 };
            self.stream.bytes_beside = self.session.bytes_held() + alone;
            match pause {
                Pause::Full => {}
                Pause::NeedsInput if has_new_input => {}
                Pause::NeedsInput if is_ending => return Ok(()),
                Pause::NeedsInput => {
                    self.pipeline.outages = Outages::default();
                    let idle_since = self.session.is_unguarded().then(Instant::now);
                    if !self.stream.receive().await? {
                        // When the proxy stops, the socket may still have commands.
                        self.stream.receive_now(self.session.command_bytes_max()).await;
                        is_ending = true;
                    }
                    idle_since.inspect(|since| self.session.was_idle(since.elapsed()));
                }
                Pause::Alone(command) => {
                    self.stream.send_down_to(self.session.room()).await?;
                    let reply = Box::pin(self.alone(&command)).await;
                    self.receive_after_outage().await;
                    if is_no_auth(&reply) {
                        self.check_token().await;
                    }
                    self.reply(command.name(), reply);
                    if command.name() == "quit" {
                        return Ok(());
                    }
                }
                Pause::Broken(error) => {
                    self.session.proxy.counts.protocol_errors.update(|count| count + 1);
                    self.stream.reply(&Reply::error(format!("ERR {error}")), self.session.version);
                    return Ok(());
                }
            }
            future::yield_now().await; // A client that always has more must not keep the thread.
        }
    }

    /// Moves the commands that have come into the pipeline, and adds their size to `bytes`.
    fn fill_pipeline(&mut self, bytes: &mut usize) -> Pause {
        while self.pipeline.replies_owed() < UNITS_MAX && *bytes < VALUE_BYTES_MAX {
            let request = match self.stream.next(self.session.command_bytes_max()) {
                Ok(Some(request)) => request,
                Ok(None) => return Pause::NeedsInput,
                Err(error) => return Pause::Broken(error),
            };
            match self.session.accept(request) {
                (name, Accepted::Unit(unit)) => {
                    *bytes += unit.weight();
                    self.pipeline.push(name, unit);
                }
                (_, Accepted::Alone(command)) => return Pause::Alone(command),
            }
        }
        Pause::Full
    }

    /// Runs one round, and passes on the replies whose turn has come.
    async fn run_round_and_reply(&mut self) {
        // Without a user, all units have their answers already.
        if let Some(user) = &self.session.user {
            self.pipeline.run_round(self.session.proxy, user, &mut self.session.copies).await;
        }
        let mut has_checked_token = false;
        while let Some((name, reply)) = self.pipeline.pop() {
            if is_no_auth(&reply) && !mem::replace(&mut has_checked_token, true) {
                self.check_token().await;
            }
            self.reply(name, reply);
        }
    }

    fn is_logged_out(&self) -> bool {
        self.session.is_logged_out() || !self.withheld.is_empty()
    }

    async fn check_token(&self) {
        if let Some(user) = self.session.login() {
            Box::pin(self.session.proxy.users.check_after_refusal(user)).await;
        }
    }

    fn reply(&mut self, name: &'static str, reply: Reply) {
        self.session.proxy.counts.refusals.note(name, &reply);
        // A script can return any status.
        let only_queues = || {
            name == "multi"
                || matches!(&reply, Reply::Status(status) if status == "QUEUED" && !name.starts_with("eval"))
        };
        if is_no_auth(&reply) && self.session.is_logged_out() || !self.withheld.is_empty() && only_queues() {
            return self.withheld.push(reply);
        }
        // A command that may have had an effect needs its reply, or a library would send it again.
        for earlier in self.withheld.drain(..) {
            self.stream.reply(&earlier, self.session.version);
        }
        self.stream.reply(&reply, self.session.version);
    }

    /// After a new outage, takes the input that has come meanwhile, so that it does not wait for the same shard again.
    async fn receive_after_outage(&mut self) -> bool {
        let has_news = mem::take(&mut self.pipeline.outages.has_news);
        if has_news {
            self.stream.receive_now(self.session.command_bytes_max()).await;
        }
        has_news
    }

    /// Answers a command that is part of no group.
    async fn alone(&mut self, command: &Command) -> Reply {
        let (proxy, room) = (self.session.proxy, self.session.command_bytes_max());
        let destination =
            self.session.user.as_ref().and_then(|user| user.layout().common_destination(command.keys()));
        let destination = destination.unwrap_or(Destination::Anywhere);
        let outage = match destination {
            Destination::Anywhere => self.pipeline.outages.any_error(),
            _ => self.pipeline.outages.error_at(destination, false, proxy.settings.order),
        };
        let answer = self.session.alone(command, outage.clone());
        let gone = async {
            self.stream.gone(room).await;
            Ok(Reply::error("ERR the wait was cut short, as the connection ends"))
        };
        // Only `WAIT` and `WAITAOF` can block for ever, so they end when the client disconnects.
        match if command.name().starts_with("wait") { future::or(answer, gone).await } else { answer.await } {
            Ok(reply) | Err(Failure::Reply(reply)) => reply,
            Err(Failure::Call(error)) => {
                let reply = proxy.counts.failed(&error);
                if outage.is_none() {
                    self.pipeline.outages.note(destination, error);
                }
                reply
            }
        }
    }
}
