//! A TCP connection that needs few system calls.
//!
//! The connection reads from the socket only when data has arrived, as Quorate's own client does. Most
//! clients try to read first. This costs a failed system call for each answer that has not arrived yet.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_lite::{AsyncRead, AsyncWrite};
use smol::Async;

/// A TCP connection. One clone can receive while another sends.
#[derive(Clone, Debug)]
pub(super) struct Stream(Arc<Async<TcpStream>>);

impl Stream {
    /// Connects with TCP_NODELAY, so that small messages are sent at once.
    pub(super) async fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = Async::<TcpStream>::connect(address).await?;
        stream.get_ref().set_nodelay(true)?;
        Ok(Self(Arc::new(stream)))
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.0.poll_readable(cx))?;
            match self.0.get_ref().read(buffer) {
                Err(error) if is_temporary(&error) => {}
                read => return Poll::Ready(read),
            }
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            match self.0.get_ref().write(bytes) {
                Err(error) if is_temporary(&error) => ready!(self.0.poll_writable(cx))?,
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.get_ref().shutdown(Shutdown::Write))
    }
}

fn is_temporary(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use futures_lite::{AsyncWriteExt, io::copy};

    use super::*;

    #[test]
    fn what_is_more_than_sockets_hold_comes_back_whole() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let echo = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut output = stream.try_clone().unwrap();
            std::io::copy(&mut stream, &mut output).unwrap();
        });
        let sent: Vec<u8> = (0..8 << 20_u32).map(|number| number as u8).collect();
        let received = smol::block_on(async {
            let stream = Stream::connect(address).await.unwrap();
            let (input, mut output) = (stream.clone(), stream);
            let send = async {
                output.write_all(&sent).await.unwrap();
                output.close().await.unwrap();
            };
            let mut received = Vec::new();
            // `read_to_end` clears its whole spare buffer at each poll, which takes minutes in a debug build.
            let receive = async { copy(input, &mut received).await.unwrap() };
            futures_lite::future::zip(send, receive).await;
            received
        });
        assert!(received == sent);
        echo.join().unwrap();
    }
}
