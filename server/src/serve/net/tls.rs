//! TLS on the connections of a node.
//!
//! The crate `quorate-tls` encrypts, and [`Stream`](super::stream::Stream) moves the bytes. This module
//! decides which connections are encrypted. A program may connect without TLS to a port that uses it. The
//! first bytes that the program sends show this. The answer is then not encrypted, so that the program can
//! read it.
//!
//! # Moving a running cluster to TLS
//!
//! If TLS is optional, a node accepts connections with and without it. It connects to other nodes with TLS,
//! and without it only if the other node does not use TLS. So a node that already demands TLS can be reached
//! by the others, whichever nodes were restarted first.

use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_protocol::NodeId;
use quorate_protocol::frame::FrameError;
use quorate_tls::{
    AUTHORITY, FIRST_BYTES, Identity, Owner, Rotation, Session, Tls, TlsError, begins_session,
};

use super::reactor::Reactor;

/// How often a node checks whether its certificates were replaced.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// The error text for a program that connects without TLS to a port with TLS. It follows the words "this port
/// is for". It names the side that needs certificates, because it also appears in this node's log.
pub(crate) const WITH_TLS: &str =
    "connections with TLS: the client or node that connects needs --tls DIR, a directory with certificates";

/// What a program with TLS is told at a port without TLS, after the words "this port is for".
pub(crate) const WITHOUT_TLS: &str =
    "connections without TLS: start this node with --tls, or connect without it";

/// The certificates of a replica, and how it uses them.
#[derive(Clone, Debug)]
pub struct TlsSettings {
    files: Tls,
    /// The last logged problem with the certificate files. All clones of these settings share it.
    problem: Arc<Mutex<Option<String>>>,
    /// Whether the last attempt to load the files again has failed. All clones share this, too.
    are_files_wrong: Arc<AtomicBool>,
    /// Whether the node also allows connections without TLS. Use this only while a running cluster moves to
    /// TLS, because TLS protects nothing as long as any program can connect without it.
    pub is_optional: bool,
    /// Interval at which the replica checks whether the files have changed. New connections then use the new
    /// files.
    pub look_every: Duration,
}

/// The state of a node's certificates at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CertificateMetrics {
    /// When the certificate in use expires, in seconds since 1970.
    pub(crate) expiry: Option<u64>,
    /// Whether the files cannot be loaded, for example because their certificate has expired.
    pub(crate) are_files_wrong: bool,
}

impl TlsSettings {
    /// Loads `authority.pem`, `certificate.pem` and `key.pem` of a node from a directory. If `cluster` is
    /// given, the files must be of the cluster with this name. A certificate that has expired or is not valid
    /// yet is accepted, with a warning in the log: the clock may be wrong, and the files can be replaced
    /// while the replica runs.
    ///
    /// # Errors
    ///
    /// The error names the file that is missing or wrong, and says what to change.
    pub fn load(directory: &Path, node: NodeId, cluster: Option<&str>) -> Result<Self, TlsError> {
        let files = Tls::load_at_start(directory, Owner::Node(node.get()))?;
        let (found, expected) = (files.domain(), cluster.map(quorate_tls::domain));
        if let Some(expected) = expected.filter(|expected| *expected != found) {
            return Err(TlsError::Wrong(format!(
                "{} is of the cluster {found}, but this node is of the cluster {expected}: start it with the \
                 --cluster for which the files were made, or give --tls the files of {expected}",
                directory.join(AUTHORITY).display()
            )));
        }
        Ok(Self {
            files,
            problem: Arc::default(),
            are_files_wrong: Arc::default(),
            is_optional: false,
            look_every: RELOAD_INTERVAL,
        })
    }

    pub(crate) fn metrics(&self) -> CertificateMetrics {
        let are_files_wrong = self.are_files_wrong.load(Ordering::Relaxed);
        CertificateMetrics { expiry: self.files.expiry(), are_files_wrong }
    }

    /// Whether the certificate in use has expired or is not valid yet. Connections that are open go on, but no
    /// new one begins.
    pub(crate) fn is_out_of_date(&self) -> bool {
        self.files.is_out_of_date()
    }

    /// What is wrong with the node's certificates, and what to do about it. `None` if nothing is.
    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.lock().expect("nothing panics while it holds this lock").clone()
    }

    fn set_problem(&self, problem: Option<&String>) {
        *self.problem.lock().expect("nothing panics while it holds this lock") = problem.cloned();
    }

    /// The encryption of a connection that this node has opened.
    pub(crate) fn connect(&self) -> Result<Session, TlsError> {
        self.files.connect()
    }

    /// The encryption of a connection that a client has opened.
    pub(crate) fn accept_client(&self) -> Result<Channel, TlsError> {
        self.files.accept_client().map(|session| Channel::accepted(session, self.is_optional))
    }

    /// The encryption of a connection that another node has opened.
    pub(crate) fn accept_node(&self) -> Result<Channel, TlsError> {
        self.files.accept_node().map(|session| Channel::accepted(session, self.is_optional))
    }
}

/// Logs what is wrong with the certificates. Then loads them again at intervals, in another thread, and logs
/// what has changed. Clients that ask for the node's warnings get the last problem, too. Never returns.
pub(crate) async fn keep_current(settings: TlsSettings, reactor: Rc<Reactor>) {
    let mut rotation = Rotation::new(&settings.files);
    rotation.problem().inspect(|problem| tracing::warn!("{problem}"));
    loop {
        settings.set_problem(rotation.problem());
        reactor.sleep(settings.look_every).await;
        let files = settings.files.clone();
        let reloaded = smol::unblock(move || files.reload()).await;
        settings.are_files_wrong.store(reloaded.is_err(), Ordering::Relaxed);
        let notices = rotation.note(&settings.files, reloaded);
        notices.change.inspect(|change| tracing::info!("{change}"));
        notices.problem.inspect(|problem| tracing::warn!("{problem}"));
    }
}

/// Whether a frame is invalid because the connection began with TLS.
pub(crate) fn is_caused_by_tls(error: &FrameError) -> bool {
    // The node has taken the first bytes of the TLS session for the length of a frame.
    matches!(error, FrameError::TooLong { length, .. } if begins_session(&(*length as u32).to_le_bytes()))
}

/// Encrypts and decrypts the bytes of one connection, if the other side uses TLS.
pub(crate) struct Channel {
    /// `None` if the other side does not use TLS.
    session: Option<Session>,
    /// The first received bytes, until they show whether the other side uses TLS. Then `None`.
    first: Option<Vec<u8>>,
    is_optional: bool,
}

impl Channel {
    fn accepted(session: Session, is_optional: bool) -> Self {
        Self { session: Some(session), first: Some(Vec::new()), is_optional }
    }

    /// Decrypts received bytes, and appends the result to `plain`.
    pub(super) fn receive(&mut self, received: &mut [u8], plain: &mut Vec<u8>) -> Result<(), TlsError> {
        let Some(mut first) = self.first.take() else { return self.decrypt(received, plain) };
        first.extend_from_slice(received);
        if first.len() < FIRST_BYTES {
            self.first = Some(first);
            return Ok(());
        }
        if !begins_session(&first) {
            // From now on, answers are not encrypted either, so that the other side can read them.
            self.session = None;
            if !self.is_optional {
                return Err(TlsError::NotTls);
            }
        }
        self.decrypt(&mut first, plain)
    }

    fn decrypt(&mut self, received: &mut [u8], plain: &mut Vec<u8>) -> Result<(), TlsError> {
        match &mut self.session {
            Some(session) => session.receive(received, plain),
            None => {
                plain.extend_from_slice(received);
                Ok(())
            }
        }
    }

    /// Moves the bytes in `plain` to `output`, encrypted if the other side uses TLS.
    pub(super) fn send(&mut self, plain: &mut Vec<u8>, output: &mut Vec<u8>) -> io::Result<()> {
        match &mut self.session {
            Some(session) => {
                let sent = session.send(plain, output);
                plain.clear();
                sent
            }
            None => {
                output.append(plain);
                Ok(())
            }
        }
    }

    /// See [`Session::prefetch_to_receive`].
    pub(super) fn prefetch_to_receive(&self) {
        self.session.iter().for_each(Session::prefetch_to_receive);
    }

    /// See [`Session::prefetch_to_send`].
    pub(super) fn prefetch_to_send(&self) {
        self.session.iter().for_each(Session::prefetch_to_send);
    }

    /// Whether TLS itself has something to send: a message of its handshake, or an alert after an error.
    pub(super) fn has_output(&self) -> bool {
        self.session.as_ref().is_some_and(Session::has_output)
    }

    /// Checks by the certificate that the other side is `node`. Without TLS there is no certificate, and the
    /// check succeeds.
    pub(super) fn check_node(&self, node: NodeId) -> Result<(), String> {
        let Some(session) = &self.session else { return Ok(()) };
        let holder = match session.peer() {
            Some(Identity::Node(number)) if number == node.get() => return Ok(()),
            Some(identity) => identity.to_string(),
            None => "no member of this cluster".to_owned(),
        };
        Err(format!(
            "a peer says that it is node {node}, but has the certificate of {holder}: give each node a --tls \
             directory of its own"
        ))
    }

    /// The name in the client's valid certificate; `None` if the client has shown none.
    pub(super) fn client_name(&self) -> Option<String> {
        match self.session.as_ref()?.peer()? {
            Identity::Client(name) => Some(name),
            Identity::Node(_) => None,
        }
    }

    /// Whether the other side has shown the valid certificate of a client or a node of this cluster.
    pub(super) fn has_certificate(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.peer().is_some())
    }

    /// When the certificate of the other side expires, in seconds since 1970; `None` if it has shown none.
    pub(super) fn peer_expiry(&self) -> Option<u64> {
        self.session.as_ref()?.peer_expiry()
    }
}

impl From<Session> for Channel {
    /// The channel of a connection that this node has opened with TLS.
    fn from(session: Session) -> Self {
        Self { session: Some(session), first: None, is_optional: false }
    }
}
