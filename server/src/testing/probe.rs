//! Checks the state of a node as any client could: with one connection and one read.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use quorate_protocol::handshake::{Hello, Reply, Role};
use quorate_protocol::request::{Consistency, Operation, Request, Token};
use quorate_protocol::response::{Outcome, Response};
use quorate_protocol::{frame, limits, parse, user};
use quorate_tls::Session;

use crate::server::TlsSettings;

/// Longest time for connecting to a node, and for each message to it or from it.
const PATIENCE: Duration = Duration::from_millis(500);

/// The key to read. It never exists, and every client may read it, also in a cluster with users.
const KEY: &[u8] = user::RESERVED;

/// Reads from a node. Returns the log position (`Token`) at which the node has answered, or the reason for a
/// failure in one line.
///
/// A linearizable read is only answered by a leader that has committed an entry in its term and is confirmed
/// by the others. A read that names a log position is answered by every node that has applied the entry at
/// that position.
pub(super) fn read(
    address: SocketAddr,
    tls: Option<&TlsSettings>,
    consistency: Consistency,
) -> Result<Token, String> {
    let mut connection = Connection::open(address, tls).map_err(|error| error.to_string())?;
    let hello = Hello { cluster: "", authentication: &[], role: Role::Client };
    let reply = connection.exchange(|out| hello.encode(out), welcomed).map_err(|error| error.to_string())?;
    reply?;
    // The node gives up before the connection times out, so its answer can still say why.
    let deadline_ms = PATIENCE.as_millis() as u32 / 2;
    let request = Request { id: 1, deadline_ms, operation: Operation::Get { consistency, key: KEY } };
    connection.exchange(|out| frame::encode(&request, out), token).map_err(|error| error.to_string())?
}

fn welcomed(body: &[u8]) -> Result<(), String> {
    match parse(body) {
        Ok(Reply::Welcome(_)) => Ok(()),
        Ok(Reply::Refused(refusal)) => Err(refusal.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

fn token(body: &[u8]) -> Result<Token, String> {
    match parse::<Response<'_>>(body).map(|response| response.outcome) {
        Ok(Outcome::Value { token, .. }) => Ok(token),
        Ok(Outcome::Refused(refusal)) => Err(refusal.to_string()),
        Ok(other) => Err(format!("it answers a read with {other:?}")),
        Err(error) => Err(error.to_string()),
    }
}

struct Connection {
    socket: TcpStream,
    /// `None` without TLS.
    session: Option<Session>,
    received: Vec<u8>,
}

impl Connection {
    fn open(address: SocketAddr, tls: Option<&TlsSettings>) -> io::Result<Self> {
        let socket = TcpStream::connect_timeout(&address, PATIENCE)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.set_write_timeout(Some(PATIENCE))?;
        let session = tls.map(TlsSettings::connect).transpose()?;
        Ok(Self { socket, session, received: Vec::new() })
    }

    /// Sends a message, and returns the answer.
    fn exchange<T>(
        &mut self,
        encode: impl FnOnce(&mut Vec<u8>),
        take: impl FnOnce(&[u8]) -> T,
    ) -> io::Result<T> {
        let mut bytes = Vec::new();
        encode(&mut bytes);
        self.send(bytes)?;
        loop {
            let frame = frame::decode(&self.received, limits::RESPONSE_BYTES_MAX);
            if let Some(frame) = frame.map_err(io::Error::other)? {
                let (taken, bytes) = (take(frame.body), frame.bytes);
                self.received.drain(..bytes);
                return Ok(taken);
            }
            let mut buffer = [0; 4 << 10];
            match self.socket.read(&mut buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => self.receive(&mut buffer[..read])?,
            }
        }
    }

    fn send(&mut self, mut bytes: Vec<u8>) -> io::Result<()> {
        if let Some(session) = &mut self.session {
            let mut encrypted = Vec::new();
            session.send(&bytes, &mut encrypted)?;
            bytes = encrypted;
        }
        self.socket.write_all(&bytes)
    }

    fn receive(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        match &mut self.session {
            Some(session) => session.receive(bytes, &mut self.received)?,
            None => self.received.extend_from_slice(bytes),
        }
        self.send(Vec::new()) // The next message of the handshake.
    }
}
