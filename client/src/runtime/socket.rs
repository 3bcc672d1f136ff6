//! Connections on the network of the thread's runtime.

use std::future::poll_fn;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::task::{Context, Poll};

use async_io::Async;

use super::REPLACEMENT;

/// A non-blocking socket: `read` and `write` fail with [`ErrorKind::WouldBlock`]. Dropping it closes the connection.
pub trait Socket: Send + Sync {
    fn read(&self, buffer: &mut [u8]) -> io::Result<usize>;

    fn write(&self, bytes: &[u8]) -> io::Result<usize>;

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Tells the other end that no more bytes follow.
    fn shutdown_write(&self) -> io::Result<()>;
}

impl Socket for Async<TcpStream> {
    fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.get_ref().read(buffer)
    }

    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.get_ref().write(bytes)
    }

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Async::poll_readable(self, cx)
    }

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Async::poll_writable(self, cx)
    }

    fn shutdown_write(&self) -> io::Result<()> {
        self.get_ref().shutdown(Shutdown::Write)
    }
}

/// A connection, with operations that wait for its socket.
pub(crate) struct Stream {
    pub(crate) socket: Box<dyn Socket>,
}

impl Stream {
    pub(crate) async fn connect(address: SocketAddr) -> io::Result<Self> {
        let replaced = REPLACEMENT.get().map(|runtime| runtime.connect(address));
        if let Some(connecting) = replaced {
            return Ok(Self { socket: connecting.await? });
        }
        let socket = Async::<TcpStream>::connect(address).await?;
        if is_connected_to_itself(socket.get_ref()) {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        socket.get_ref().set_nodelay(true)?;
        Ok(Self { socket: Box::new(socket) })
    }

    /// Waits for some bytes. Returns their number, 0 if the other end has closed the connection.
    pub(crate) async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.socket.read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    poll_fn(|cx| self.socket.poll_readable(cx)).await?;
                }
                read => return read,
            }
        }
    }

    /// Waits until the socket has taken all bytes.
    pub(crate) async fn send(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.socket.write(bytes) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    poll_fn(|cx| self.socket.poll_writable(cx)).await?;
                }
                taken => bytes = &bytes[taken?..],
            }
        }
        Ok(())
    }
}

impl Write for &dyn Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Socket::write(*self, bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Whether a connection leads back to its own socket. If nothing listens on a port of this machine, the
/// kernel may choose this very port for the client's end, and TCP then connects the socket to itself. Kept
/// open, such a connection would take the port from a server that is about to start.
fn is_connected_to_itself(stream: &TcpStream) -> bool {
    matches!((stream.local_addr(), stream.peer_addr()), (Ok(local), Ok(peer)) if local == peer)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use rustix::net::{self, AddressFamily, SocketType};

    use super::*;

    #[test]
    fn a_connection_to_itself_is_known() {
        let stream = TcpStream::from(net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap());
        net::bind(&stream, &SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        net::connect(&stream, &stream.local_addr().unwrap()).unwrap();
        assert!(is_connected_to_itself(&stream));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(!is_connected_to_itself(&TcpStream::connect(listener.local_addr().unwrap()).unwrap()));
    }
}
