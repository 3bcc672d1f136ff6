//! Runs a write that reports each time that another replica holds it durably.

use quorate_protocol::request::{Operation, Request, Write, WriteOptions};

use super::Call;
use crate::cluster::link::{Part, Parts};
use crate::cluster::session::{AckLevel, SessionSlot};
use crate::model::error::{Appended, Error};
use crate::model::reply::{Answer, Reply};

/// A write that reports each time that another replica holds it durably.
pub(crate) struct ProgressCall<'a> {
    call: Call<'a>,
    options: WriteOptions,
    session_slot: Option<SessionSlot<'a>>,
    /// The server's answers to the write; `None` until the write is sent.
    parts: Option<Parts>,
}

impl<'a> ProgressCall<'a> {
    /// Begins the call: gets a sequence number for the write in the client's session. The write is not sent
    /// before [`next`](Self::next) is called.
    pub(crate) async fn begin(mut call: Call<'a>, options: WriteOptions) -> Result<Self, Error> {
        let session_slot = call.take_session_slot(AckLevel::Copies).await?;
        Ok(Self { call, options, session_slot, parts: None })
    }

    /// Sends `write` if it was not sent yet, and returns its next answer. `write` must be the same in every
    /// call. This must not be called after the last answer or an error.
    pub(crate) async fn next(&mut self, write: &Write<'_>) -> Result<Reply, Error> {
        loop {
            let Some(parts) = &mut self.parts else {
                self.send(write).await?;
                continue;
            };
            match parts.next().await {
                Part::Reply(reply) => return Ok(reply),
                Part::Last(answer) => {
                    let link = parts.link().clone();
                    self.parts = None;
                    match answer {
                        Answer::Reply(reply) => return Ok(reply),
                        answer => self.call.after_write(&link, answer, &mut self.session_slot).await?,
                    }
                }
            }
        }
    }

    async fn send(&mut self, write: &Write<'_>) -> Result<(), Error> {
        let link = self.call.shared.leader_link();
        let session = self.session_slot.as_ref().map(|slot| slot.stamp);
        let operation =
            Operation::Write { options: WriteOptions { session, ..self.options }, write: write.clone() };
        let mut request = Request { id: 0, deadline_ms: 0, operation };
        let answer = match link.open(&mut request, self.call.deadline).await {
            Ok(Ok(parts)) => {
                self.parts = Some(parts);
                return Ok(());
            }
            Ok(Err(answer)) => answer,
            Err(error) => self.call.begin_failed(error)?,
        };
        self.call.after_write(&link, answer, &mut self.session_slot).await
    }

    /// Notes that the leader has the write in its log. `uncommitted` is the write's position there; none if
    /// the write is committed.
    pub(crate) fn is_appended(&mut self, uncommitted: Option<Appended>) {
        self.call.attempts.is_appended(uncommitted);
    }

    /// Returns the error for an answer that does not match the write.
    pub(crate) fn bad_answer(&self) -> Error {
        self.call.attempts.bad_answer()
    }
}
