//! The server's own small client, which asks a node one question at a time, as any client could.
//!
//! A new node uses it to join a cluster. `quorate-server local` and test clusters use it to find out whether
//! their nodes serve. The client library is not used, so that the server does not depend on it.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use async_net::TcpStream;
use futures_lite::{AsyncReadExt, AsyncWriteExt, future};
use quorate_protocol::handshake::{Hello, HelloRefusal, Reply, Role, Welcome};
use quorate_protocol::health::Health;
use quorate_protocol::request::{Consistency, Operation, Request, Token};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{extension, frame, parse, shard, user};
use quorate_tls::{Session, TlsError};
use smol::Timer;

use crate::serve::net::address;
use crate::serve::net::tls::TlsSettings;

/// How long a node on this machine may take for each answer.
pub(crate) const LOCAL_PATIENCE: Duration = Duration::from_millis(500);

/// The largest frame body that a node may answer with, in bytes. The longest list of members is far smaller.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Why a node has not answered a question.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProbeError {
    #[error("no node can be reached: {0}")]
    Io(#[from] io::Error),
    #[error("no node answered in time")]
    Deadline,
    #[error("the node refused the connection: {0}")]
    Unwelcome(HelloRefusal),
    #[error("{0}{advice}", advice = advice(.0))]
    Refused(Refusal),
    #[error("the program that answers has closed the connection: its log may say why")]
    Closed,
    #[error("the program that answers is not a member of a cluster: correct the address")]
    Malformed,
    #[error("the connection cannot be encrypted: {0}")]
    Tls(#[from] TlsError),
}

/// The end of the message about a refusal. Every supported release knows all questions of a probe.
fn advice(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::Unsupported(_) => "; its release is too old: upgrade it first",
        _ => "",
    }
}

/// A connection that a node has welcomed.
pub(crate) struct Probe {
    pub(crate) welcome: Welcome,
    connection: Connection,
    patience: Duration,
}

impl Probe {
    /// Connects to a node's address for clients. This and each later question may take `patience`. If TLS is
    /// optional, the connection is encrypted only if the node uses TLS.
    pub(crate) async fn connect(
        remote: SocketAddr,
        tls: Option<&TlsSettings>,
        patience: Duration,
    ) -> Result<Self, ProbeError> {
        Self::connect_with_token(remote, tls, patience, "").await
    }

    /// Like [`connect`](Self::connect), with an access token unless that is empty.
    pub(super) async fn connect_with_token(
        remote: SocketAddr,
        tls: Option<&TlsSettings>,
        patience: Duration,
        token: &str,
    ) -> Result<Self, ProbeError> {
        let greeting = async {
            match Connection::greet(remote, tls, token).await {
                Err(ProbeError::Tls(TlsError::NotTls)) if tls.is_some_and(|tls| tls.is_optional) => {
                    Connection::greet(remote, None, token).await
                }
                other => other,
            }
        };
        let (connection, welcome) = within(patience, greeting).await.ok_or(ProbeError::Deadline)??;
        Ok(Self { welcome, connection, patience })
    }

    /// Sends a request, and returns what `take` makes of its outcome.
    pub(super) async fn ask<T>(
        &mut self,
        operation: Operation<'_>,
        take: impl FnOnce(Outcome<'_>) -> T,
    ) -> Result<T, ProbeError> {
        // The node gives up before this side does, so its answer can still say why.
        let request = Request { id: 1, deadline_ms: self.patience.as_millis() as u32 / 2, operation };
        let asking = self.connection.exchange(|out| frame::encode(&request, out));
        let answer = within(self.patience, asking).await.ok_or(ProbeError::Deadline)??;
        parse::<Response<'_>>(&answer).map(|response| take(response.outcome)).or(Err(ProbeError::Malformed))
    }

    /// Sends a request that a shard answers with a report.
    pub(super) async fn ask_shard(&mut self, request: shard::Request) -> Result<shard::Report, ProbeError> {
        let report = |outcome: extension::Outcome<'_>| match outcome {
            extension::Outcome::Shard(shard::Answer::Report(report)) => Some(*report),
            _ => None,
        };
        self.ask_extension(extension::Operation::Shard(request), report).await
    }

    pub(super) async fn ask_health(&mut self) -> Result<Health, ProbeError> {
        let health = |outcome: extension::Outcome<'_>| match outcome {
            extension::Outcome::Health(health) => Some(health),
            _ => None,
        };
        self.ask_extension(extension::Operation::Health, health).await
    }

    /// `take` returns none for an outcome that does not fit the operation.
    async fn ask_extension<T>(
        &mut self,
        operation: extension::Operation<'_>,
        take: impl FnOnce(extension::Outcome<'_>) -> Option<T>,
    ) -> Result<T, ProbeError> {
        let request = extension::Request::new(operation);
        let asking = self.connection.exchange(|out| frame::encode(&request, out));
        let answer = within(self.patience, asking).await.ok_or(ProbeError::Deadline)??;
        match (parse::<extension::Response<'_>>(&answer), parse(&answer)) {
            (Ok(response), _) => take(response.outcome).ok_or(ProbeError::Malformed),
            (_, Ok(Response { outcome: Outcome::Refused(refusal), .. })) => Err(ProbeError::Refused(refusal)),
            _ => Err(ProbeError::Malformed),
        }
    }
}

/// Reads from a node on this machine, and returns the log position at which the node has answered.
///
/// A linearizable read is only answered by a leader that has committed an entry in its term and is confirmed
/// by the others. A read that names a log position is answered by every node that has applied the entry at
/// that position.
pub(crate) async fn read(
    remote: SocketAddr,
    tls: Option<&TlsSettings>,
    consistency: Consistency,
) -> Result<Token, ProbeError> {
    let token = |outcome: Outcome<'_>| match outcome {
        Outcome::Value { token, .. } => Ok(token),
        Outcome::Refused(refusal) => Err(ProbeError::Refused(refusal)),
        _ => Err(ProbeError::Malformed),
    };
    // This key never exists, and every client may read it, also in a cluster with users.
    let get = Operation::Get { consistency, key: user::RESERVED };
    Probe::connect(remote, tls, LOCAL_PATIENCE).await?.ask(get, token).await?
}

/// The result of `work`; `None` if it takes longer than `patience`.
pub(super) async fn within<T>(patience: Duration, work: impl Future<Output = T>) -> Option<T> {
    let late = async {
        Timer::after(patience).await;
        None
    };
    future::or(async { Some(work.await) }, late).await
}

struct Connection {
    socket: TcpStream,
    /// `None` without TLS.
    session: Option<Session>,
    received: Vec<u8>,
}

impl Connection {
    async fn greet(
        remote: SocketAddr,
        tls: Option<&TlsSettings>,
        token: &str,
    ) -> Result<(Self, Welcome), ProbeError> {
        let socket = address::connect(remote).await?;
        socket.set_nodelay(true)?;
        let session = tls.map(TlsSettings::connect).transpose()?;
        let mut connection = Self { socket, session, received: Vec::new() };
        let hello = Hello { cluster: "", authentication: token.as_bytes(), role: Role::Client };
        match parse(&connection.exchange(|out| hello.encode(out)).await?) {
            Ok(Reply::Welcome(welcome)) => Ok((connection, welcome)),
            Ok(Reply::Refused(refusal)) => Err(ProbeError::Unwelcome(refusal)),
            Err(_) => Err(ProbeError::Malformed),
        }
    }

    /// Sends a message, and returns the body of the answer.
    async fn exchange(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<u8>, ProbeError> {
        let mut bytes = Vec::new();
        encode(&mut bytes);
        self.send(bytes).await?;
        loop {
            let frame = frame::decode(&self.received, ANSWER_BYTES_MAX).map_err(|_| ProbeError::Malformed)?;
            if let Some(frame) = frame {
                let (body, bytes) = (frame.body.to_vec(), frame.bytes);
                self.received.drain(..bytes);
                return Ok(body);
            }
            let mut buffer = [0; 4 << 10];
            match self.socket.read(&mut buffer).await? {
                0 => return Err(ProbeError::Closed),
                read => self.receive(&mut buffer[..read]).await?,
            }
        }
    }

    async fn send(&mut self, mut bytes: Vec<u8>) -> io::Result<()> {
        if let Some(session) = &mut self.session {
            let mut encrypted = Vec::new();
            session.send(&bytes, &mut encrypted)?;
            bytes = encrypted;
        }
        self.socket.write_all(&bytes).await
    }

    async fn receive(&mut self, bytes: &mut [u8]) -> Result<(), ProbeError> {
        let Some(session) = &mut self.session else {
            self.received.extend_from_slice(bytes);
            return Ok(());
        };
        let decrypted = session.receive(bytes, &mut self.received);
        // This sends what TLS itself has to say: the next message of its handshake, or the reason for an
        // error.
        let sent = self.send(Vec::new()).await;
        decrypted?;
        Ok(sent?)
    }
}
