//! TLS for the connections of Redis clients.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_io::Timer;
use async_net::TcpStream;
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use futures_rustls::TlsAcceptor;
use futures_rustls::server::TlsStream;
use quorate_client::internal::within;
use quorate_tls::{HostCertificate, TlsError};
use smol::channel::Sender;

/// A connection whose handshake takes longer is closed.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between two checks of the certificate and key files for changes.
const RELOAD_PAUSE: Duration = Duration::from_secs(2);

/// The first byte of every handshake, and of no command.
const HANDSHAKE_RECORD: u8 = 0x16;

const NOT_TLS: &[u8] = b"-ERR this port is for connections with TLS: use rediss:// or redis-cli --tls\r\n";

pub(crate) struct Certificate {
    /// The certificate and its key.
    files: [PathBuf; 2],
    loaded: RefCell<HostCertificate>,
    pub(super) failed_handshakes: Cell<u64>,
}

impl Certificate {
    pub(crate) fn load(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let loaded = HostCertificate::load(certificate, key)?.into();
        Ok(Self { files: [certificate.into(), key.into()], loaded, failed_handshakes: Cell::new(0) })
    }

    /// When the certificate in use expires, in seconds since 1970.
    pub(crate) fn expiry(&self) -> Option<u64> {
        self.loaded.borrow().expiry
    }

    pub(super) async fn accept(&self, mut stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let handshake = async {
            let mut first = [0];
            if stream.peek(&mut first).await? == 1 && first != [HANDSHAKE_RECORD] {
                // Unread bytes would reset the connection, and the client might lose the error.
                let _ = stream.read(&mut vec![0; 16 << 10]).await?;
                stream.write_all(NOT_TLS).await?;
                return Err(io::ErrorKind::InvalidData.into());
            }
            let acceptor = TlsAcceptor::from(self.loaded.borrow().config.clone());
            acceptor.accept(stream).await
        };
        let done = within(Timer::after(HANDSHAKE_TIMEOUT), handshake).await;
        let done = done.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        done.inspect_err(|_| self.failed_handshakes.update(|failed| failed + 1))
    }

    /// Reloads the certificate for new connections whenever its files change and are valid. Never returns.
    pub(crate) async fn follow_files(&self, warnings: &Sender<String>) {
        let mut told = None;
        loop {
            Timer::after(RELOAD_PAUSE).await;
            let [certificate, key] = self.files.clone();
            let found = smol::unblock(move || HostCertificate::load(&certificate, &key)).await;
            let before = std::mem::replace(&mut told, found.as_ref().err().cloned());
            let line = match found {
                Ok(new) if new.pem != self.loaded.borrow().pem => {
                    self.loaded.replace(new);
                    "new connections use the new certificate".into()
                }
                Err(error) if before != told => format!("the certificate from before stays in use: {error}"),
                _ => continue,
            };
            let _ = warnings.try_send(line);
        }
    }
}
