//! The encryption of one connection, without its socket.
//!
//! A session uses the unbuffered interface of rustls, and decrypts records in the buffer in which they have
//! arrived. This avoids extra buffers for each connection. With many connections and short messages, their
//! cache misses would cost more than the encryption.
//!
//! # Bounds
//!
//! A session buffers at most one incomplete TLS record, of up to 16 KiB. During the handshake, it also
//! buffers a message of up to 64 KiB. All other bytes go to the caller as soon as they are decrypted or
//! encrypted.

mod keys;
mod prefetch;
mod step;

use std::{fmt, io, mem};

use self::keys::KeyRanges;
use self::prefetch::MemoryRange;
use self::step::{Buffers, Step};
use crate::certificates::{dates, names};
use crate::explain::{explain, out_of_place};
use crate::{Identity, TlsError};

pub(crate) use self::keys::aes_128;
pub(crate) use self::step::Connection;

/// The most received bytes that a session keeps: a handshake message, and the start of the next record.
const UNFINISHED_BYTES_MAX: usize = (64 + 17) << 10;

/// The encryption of one connection.
pub struct Session {
    connection: Connection,
    /// Received bytes that rustls must see again, together with those that follow.
    unfinished: Vec<u8>,
    /// Bytes that were passed to `send` before the handshake was complete. They are not encrypted yet.
    early: Vec<u8>,
    /// TLS records that `receive` has produced for the other side, such as handshake messages. They must be
    /// sent before any later record.
    output: Vec<u8>,
    keys: KeyRanges,
    state: TlsState,
    domain: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TlsState {
    /// Nothing was received yet.
    New,
    Open,
    /// The other side has ended the session, or an error has.
    Ended,
}

impl Session {
    pub(crate) fn new(connection: Connection, domain: String) -> Self {
        Self {
            connection,
            unfinished: Vec::new(),
            early: Vec::new(),
            output: Vec::new(),
            keys: KeyRanges::default(),
            state: TlsState::New,
            domain,
        }
    }

    /// Decrypts received bytes, and appends them to `plain`. This overwrites `received`. After that, the
    /// session may [have output](Self::has_output) for the other side. After an error of TLS itself, this
    /// output tells the other side the reason.
    ///
    /// # Errors
    ///
    /// Every error ends the session. [`TlsError::NotTls`] is possible only for the first bytes of a
    /// connection.
    pub fn receive(&mut self, received: &mut [u8], plain: &mut Vec<u8>) -> Result<(), TlsError> {
        if received.is_empty() {
            return Ok(());
        }
        let result = match self.state {
            TlsState::Ended => return Err(TlsError::Closed),
            TlsState::New if !begins_record(received) => Err(TlsError::NotTls),
            TlsState::New | TlsState::Open => {
                self.state = TlsState::Open;
                self.decrypt_and_keep_rest(received, plain)
            }
        };
        self.keys.update();
        result.inspect_err(|_| self.state = TlsState::Ended)
    }

    fn decrypt_and_keep_rest(&mut self, received: &mut [u8], plain: &mut Vec<u8>) -> Result<(), TlsError> {
        if self.unfinished.is_empty() {
            let used = self.decrypt(received, plain)?;
            self.unfinished.extend_from_slice(&received[used..]);
        } else {
            let mut records = mem::take(&mut self.unfinished);
            records.extend_from_slice(received);
            let used = self.decrypt(&mut records, plain)?;
            // The remaining bytes move to a new, small buffer, so that the large one is freed.
            self.unfinished = if used == 0 { records } else { records[used..].to_vec() };
        }
        if self.unfinished.len() > UNFINISHED_BYTES_MAX { Err(out_of_place()) } else { Ok(()) }
    }

    /// Processes all complete records. Returns the number of bytes that rustls has finished with.
    fn decrypt(&mut self, records: &mut [u8], plain: &mut Vec<u8>) -> Result<usize, TlsError> {
        let mut buffers = Buffers { to_send: &self.early, output: &mut self.output, plain, is_closed: false };
        let mut used = 0;
        loop {
            let (finished, step) = self.connection.step(&mut records[used..], &mut buffers);
            used += finished;
            match step {
                Ok(Step::Decrypted) if used == records.len() && buffers.to_send.is_empty() => break,
                Ok(Step::Decrypted | Step::Answered) => {}
                Ok(Step::Idle) => break,
                Err(error) => {
                    // Lets rustls write its TLS alert, which tells the other side the reason for the error.
                    while self.connection.common().wants_write() {
                        if self.connection.step(&mut [], &mut buffers).1.is_err() {
                            break;
                        }
                    }
                    return Err(explain(&error));
                }
            }
        }
        if buffers.is_closed {
            self.state = TlsState::Ended;
        }
        if buffers.to_send.is_empty() {
            self.early.clear();
        }
        Ok(used)
    }

    /// Encrypts bytes, and appends them to `output`, after what the session itself has to send. During the
    /// handshake, the session keeps the bytes until it can encrypt them. So send only short messages before
    /// the handshake is complete.
    ///
    /// # Errors
    ///
    /// If the session has ended. `output` then has a message that tells the other side why.
    pub fn send(&mut self, plain: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
        output.append(&mut self.output);
        match self.state {
            // With nothing to encrypt, the call is done. Only a `New` session continues below, because it may
            // still have to send the first message of the handshake.
            TlsState::Open | TlsState::Ended if plain.is_empty() => return Ok(()),
            TlsState::Ended => return Err(TlsError::Closed.into()),
            TlsState::New | TlsState::Open => {}
        }
        // Nothing is decrypted here, because `receive` has processed all complete records.
        let mut buffers = Buffers { to_send: plain, output, plain: &mut Vec::new(), is_closed: false };
        loop {
            let (finished, step) = self.connection.step(&mut self.unfinished, &mut buffers);
            self.keys.update();
            self.unfinished.drain(..finished);
            match step {
                Ok(Step::Idle) => break,
                Ok(Step::Decrypted | Step::Answered) => {}
                Err(error) => {
                    self.state = TlsState::Ended;
                    return Err(explain(&error).into());
                }
            }
        }
        self.early.extend_from_slice(buffers.to_send);
        Ok(())
    }

    /// Begins to load what [`receive`](Self::receive) needs into the processor's caches. Call this a little
    /// earlier, for example before the system call that receives the bytes.
    pub fn prefetch_to_receive(&self) {
        MemoryRange::of(self).prefetch();
        self.keys.decrypter.prefetch();
    }

    /// Begins to load what [`send`](Self::send) needs into the processor's caches.
    pub fn prefetch_to_send(&self) {
        MemoryRange::of(self).prefetch();
        self.keys.encrypter.prefetch();
    }

    /// Whether the session itself has an answer to what it has received, such as the next message of the
    /// handshake.
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// The node or client that the certificate of the other side names. `None` before the handshake is
    /// complete, for a client without a certificate, and if the certificate is from another cluster.
    pub fn peer(&self) -> Option<Identity> {
        let connection = self.connection.common();
        if connection.is_handshaking() {
            return None;
        }
        Identity::find(&names(connection.peer_certificates()?.first()?), &self.domain)
    }

    /// When the certificate of the other side expires, in seconds since 1970. `None` if the other side has
    /// shown none.
    pub fn peer_expiry(&self) -> Option<u64> {
        Some(dates(self.connection.common().peer_certificates()?.first()?)?.end)
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("state", &self.state).finish_non_exhaustive()
    }
}

/// Whether the first received bytes look like the start of a TLS record.
fn begins_record(bytes: &[u8]) -> bool {
    matches!(bytes, [0x14..=0x17] | [0x14..=0x17, 3, ..])
}

#[cfg(test)]
mod tests;
