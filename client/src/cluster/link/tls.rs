//! TLS on the connection to a server.

use std::cell::RefCell;
use std::io::{self, ErrorKind, Write};
use std::sync::Arc;

use quorate_tls::{Session, TlsError};

use crate::model::credentials::TlsFiles;
use crate::runtime::{Socket, Stream};

/// The most bytes that are encrypted at once. More are encrypted only after the socket has taken these.
const CHUNK_BYTES: usize = 64 << 10;

/// The size of the buffer for encrypted bytes from the server.
const INPUT_BYTES: usize = 64 << 10;

thread_local! {
    // The connections of a thread share these buffers, so that they stay in the processor's cache.
    /// Encrypted bytes that were received just now.
    static INPUT: RefCell<Box<[u8]>> = RefCell::new(vec![0; INPUT_BYTES].into());
    /// Bytes that were encrypted just now.
    static OUTPUT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The encryption of a connection, and the encrypted bytes on their way to and from the socket.
pub(super) struct TlsChannel {
    session: Session,
    /// The error in the certificate files, if they were wrong when the connection began. If the handshake
    /// fails, this is the likely reason.
    files_error: Option<TlsError>,
    output: Output,
}

impl TlsChannel {
    pub(super) async fn begin(files: &Arc<TlsFiles>) -> Result<Self, TlsError> {
        let files = files.clone();
        // This may read the certificate files, which must not block the other connections.
        let (session, files_error) = smol::unblock(move || files.begin()).await?;
        Ok(Self { session, files_error, output: Output::default() })
    }

    /// Sends a message during the handshake.
    pub(super) async fn send(&mut self, stream: &Stream, plaintext: &[u8]) -> io::Result<()> {
        self.session.send(plaintext, &mut self.output.bytes)?;
        let send_result = stream.send(&self.output.bytes).await;
        self.output.bytes.clear();
        send_result
    }

    /// Decrypts bytes that were received during the handshake, and appends them to `plaintext`. Then sends the
    /// next message of the handshake. The outer error comes from decrypting, and the inner one from sending.
    pub(super) async fn receive(
        &mut self,
        stream: &Stream,
        ciphertext: &mut [u8],
        plaintext: &mut Vec<u8>,
    ) -> Result<io::Result<()>, TlsError> {
        let decrypt_result = self.session.receive(ciphertext, plaintext);
        // This sends the next message of the handshake. After an error, it tells the server the reason.
        let send_result = self.send(stream, &[]).await;
        decrypt_result.map_err(|error| self.files_error.take().unwrap_or(error))?;
        Ok(send_result)
    }

    /// Encrypts a part of `plaintext`, and sends as much as the socket takes. Returns how many bytes of `plaintext`
    /// were encrypted. The socket may not have taken all of them yet, so call this again until it returns 0:
    /// then nothing is left to send. An error means that no byte of `plaintext` was sent, so the requests that
    /// begin in `plaintext` can safely be sent again.
    pub(super) fn write(&mut self, socket: &dyn Socket, plaintext: &[u8]) -> io::Result<usize> {
        // Encrypted bytes count as sent. So nothing more is encrypted while the socket is full.
        self.output.flush(socket)?;
        let chunk = &plaintext[..plaintext.len().min(CHUNK_BYTES)];
        if !chunk.is_empty() {
            OUTPUT.with_borrow_mut(|records| {
                records.clear();
                self.session.send(chunk, records)?;
                self.output.write_once(socket, records)
            })?;
        }
        Ok(chunk.len())
    }

    /// Receives once, and appends the decrypted bytes to `plaintext`. Returns the number of encrypted bytes that
    /// were received, 0 if the server has closed the connection.
    pub(super) fn read(&mut self, socket: &dyn Socket, plaintext: &mut Vec<u8>) -> io::Result<usize> {
        self.session.prefetch_to_receive();
        INPUT.with_borrow_mut(|input| {
            let bytes = socket.read(input)?;
            self.session.receive(&mut input[..bytes], plaintext)?;
            // A caller that gets its answer often sends the next request.
            self.session.prefetch_to_send();
            Ok(bytes)
        })
    }
}

/// Encrypted bytes on their way to the socket.
#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    /// The socket has taken this many of the bytes.
    sent_bytes: usize,
}

impl Output {
    /// Sends all bytes. Fails if the socket does not take them all now.
    fn flush(&mut self, mut socket: impl Write) -> io::Result<()> {
        while self.sent_bytes < self.bytes.len() {
            match socket.write(&self.bytes[self.sent_bytes..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(bytes) => self.sent_bytes += bytes,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.bytes.clear();
        self.sent_bytes = 0;
        Ok(())
    }

    /// Writes `bytes` to the socket once, and keeps the rest for [`flush`](Self::flush). All earlier bytes
    /// must have been sent. There is no second write, so that an error always means that none of `bytes` was
    /// sent.
    fn write_once(&mut self, mut socket: impl Write, bytes: &[u8]) -> io::Result<()> {
        let written_bytes = match socket.write(bytes) {
            // TLS records are numbered, so these bytes must be kept, and cannot be encrypted again later.
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => 0,
            result => result?,
        };
        self.bytes.extend_from_slice(&bytes[written_bytes..]);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A socket that takes this many bytes, and then fails.
    struct FailingSocket(usize, ErrorKind);

    impl Write for FailingSocket {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.0 == 0 {
                return Err(self.1.into());
            }
            let taken = bytes.len().min(self.0);
            self.0 -= taken;
            Ok(taken)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn encrypted_requests_count_as_sent_unless_the_server_gets_no_byte_of_them() {
        for (taken, error, is_sent) in [
            (0, ErrorKind::ConnectionReset, false),
            (1, ErrorKind::ConnectionReset, true),
            (9, ErrorKind::ConnectionReset, true),
            (0, ErrorKind::WouldBlock, true),
        ] {
            let mut socket = FailingSocket(taken, error);
            let mut output = Output::default();
            assert_eq!(
                output.write_once(&mut socket, &[0; 10]).is_ok(),
                is_sent,
                "{taken} bytes, then {error}"
            );
            let reported = output.flush(&mut socket).err().map(|error| error.kind());
            assert_eq!(reported, is_sent.then_some(error), "else the next call reports the error");
        }
    }
}
