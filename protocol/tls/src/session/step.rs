//! Drives the unbuffered interface of rustls. In each step, rustls says what must be done next, and this
//! module does it with the caller's buffers.

use std::mem;

use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{CommonState, Error};

/// What a record of TLS 1.3 adds to its contents: the header, the type and the tag.
const RECORD_OVERHEAD_BYTES: usize = 5 + 1 + 16;

/// The most bytes that one record carries.
const RECORD_BYTES_MAX: usize = 16 << 10;

/// The state of rustls, which has a type for each side.
pub(crate) enum Connection {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// The input and output buffers of one call into rustls, except for the received records.
pub(super) struct Buffers<'a> {
    /// What is to be encrypted. A step that encrypts it leaves this empty.
    pub(super) to_send: &'a [u8],
    /// Gets the records to send.
    pub(super) output: &'a mut Vec<u8>,
    /// Gets what was decrypted.
    pub(super) plain: &'a mut Vec<u8>,
    /// Whether the other side has ended the session. That side may be waiting for this side to close the
    /// session as well.
    pub(super) is_closed: bool,
}

/// What a step has done.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Decrypted,
    /// It has done work of TLS itself, such as a message of the handshake.
    Answered,
    /// It has done all that is possible until more bytes arrive.
    Idle,
}

impl Connection {
    pub(super) fn common(&self) -> &CommonState {
        match self {
            Self::Client(connection) => connection,
            Self::Server(connection) => connection,
        }
    }

    /// Lets rustls take one step. Returns how many bytes of `records` were consumed, and what the step has
    /// done. The remaining bytes must be passed again in the next call.
    pub(super) fn step(
        &mut self,
        records: &mut [u8],
        buffers: &mut Buffers<'_>,
    ) -> (usize, Result<Step, Error>) {
        match self {
            Self::Client(connection) => buffers.serve(connection.process_tls_records(records)),
            Self::Server(connection) => buffers.serve(connection.process_tls_records(records)),
        }
    }
}

impl Buffers<'_> {
    /// Does what rustls asks for.
    fn serve<Side>(&mut self, status: UnbufferedStatus<'_, '_, Side>) -> (usize, Result<Step, Error>) {
        let mut finished = status.discard;
        let step = status.state.and_then(|state| match state {
            ConnectionState::ReadTraffic(mut traffic) => {
                while let Some(record) = traffic.next_record().transpose()? {
                    self.plain.extend_from_slice(record.payload);
                    finished += record.discard;
                }
                Ok(Step::Decrypted)
            }
            ConnectionState::WriteTraffic(traffic) if self.is_closed => {
                self.close(traffic).map(|()| Step::Idle)
            }
            ConnectionState::WriteTraffic(traffic) => self.encrypt(traffic).map(|()| Step::Idle),
            ConnectionState::EncodeTlsData(record) => self.encode(record).map(|()| Step::Answered),
            ConnectionState::TransmitTlsData(records) => {
                records.done();
                Ok(Step::Answered)
            }
            ConnectionState::BlockedHandshake => Ok(Step::Idle),
            ConnectionState::PeerClosed => {
                self.is_closed = true;
                Ok(Step::Answered)
            }
            // The session accepts no early data, and takes no step after it has closed its own side.
            other => Err(Error::General(format!("the state {other:?} is unexpected"))),
        });
        (finished, step)
    }

    fn encrypt<Side>(&mut self, mut traffic: WriteTraffic<'_, Side>) -> Result<(), Error> {
        let (plain, start) = (mem::take(&mut self.to_send), self.output.len());
        let mut encrypt_into = |room| {
            self.output.resize(start + room, 0);
            let written = traffic.encrypt(plain, &mut self.output[start..]);
            self.output.truncate(start + written.as_ref().unwrap_or(&0));
            written
        };
        let room = plain.len() + plain.len().div_ceil(RECORD_BYTES_MAX) * RECORD_OVERHEAD_BYTES;
        let written = match encrypt_into(room) {
            // More room is needed if rustls has renewed its encryption keys, because it adds a record that
            // announces this. There is only one retry: if the other side prevents the renewal, each try adds
            // a TLS alert, so the room would never be enough.
            Err(EncryptError::InsufficientSize(needed)) => encrypt_into(needed.required_size),
            written => written,
        };
        written.map(drop).map_err(|_| Error::EncryptError)
    }

    fn close<Side>(&mut self, mut traffic: WriteTraffic<'_, Side>) -> Result<(), Error> {
        let mut alert = [0; 256];
        let bytes = traffic.queue_close_notify(&mut alert).map_err(|_| Error::EncryptError)?;
        self.output.extend_from_slice(&alert[..bytes]);
        Ok(())
    }

    fn encode<Side>(&mut self, mut record: EncodeTlsData<'_, Side>) -> Result<(), Error> {
        let start = self.output.len();
        loop {
            match record.encode(&mut self.output[start..]) {
                Ok(_) => return Ok(()),
                Err(EncodeError::InsufficientSize(needed)) => {
                    self.output.resize(start + needed.required_size, 0);
                }
                Err(EncodeError::AlreadyEncoded) => return Err(Error::EncryptError),
            }
        }
    }
}
