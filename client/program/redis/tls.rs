//! TLS for the connections of Redis clients.

use std::io;
use std::time::Duration;

use async_io::Timer;
use async_net::TcpStream;
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use futures_rustls::TlsAcceptor;
use futures_rustls::server::TlsStream;
use quorate_client::internal::within;
use quorate_tls::HostTls;

/// A connection whose handshake takes longer is closed.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The first byte of every handshake, and of no command.
const HANDSHAKE_RECORD: u8 = 0x16;

const NOT_TLS: &[u8] = b"-ERR this port is for connections with TLS: use rediss:// or redis-cli --tls\r\n";

pub(super) async fn accept(certificate: &HostTls, mut stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
    let handshake = async {
        let mut first = [0];
        if stream.peek(&mut first).await? == 1 && first != [HANDSHAKE_RECORD] {
            // Unread bytes would reset the connection, and the client might lose the error.
            let _ = stream.read(&mut vec![0; 16 << 10]).await?;
            stream.write_all(NOT_TLS).await?;
            return Err(io::ErrorKind::InvalidData.into());
        }
        TlsAcceptor::from(certificate.config()).accept(stream).await
    };
    within(Timer::after(HANDSHAKE_TIMEOUT), handshake)
        .await
        .unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
}
