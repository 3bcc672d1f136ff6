//! Runs a write that reports each time that another replica holds it durably.

use quorate_protocol::request::SessionSequence;

use super::Call;
use crate::cluster::link::{AnswerMode, Outgoing, Part, Parts};
use crate::model::error::{Appended, Error};
use crate::model::reply::{Answer, Reply};

pub(crate) struct ProgressCall<'a> {
    call: Call<'a>,
    /// The server's answers to the write; `None` until the write is sent.
    parts: Option<Parts>,
}

impl<'a> ProgressCall<'a> {
    pub(crate) fn new(call: Call<'a>) -> Self {
        Self { call, parts: None }
    }

    /// Sends the write if it was not sent yet, and returns its next answer. `operation` must make the same write
    /// in every call. This must not be called after the last answer or an error.
    pub(crate) async fn next<O: Outgoing>(
        &mut self,
        operation: &impl Fn(Option<SessionSequence>) -> O,
    ) -> Result<Reply, Error> {
        loop {
            let Some(parts) = &mut self.parts else {
                self.send(&operation(self.call.policy.stamp())).await?;
                continue;
            };
            match parts.next().await {
                Part::Reply(reply) => return Ok(reply),
                // Leaving a silent server means sending the write again, which is safe only in a session.
                Part::Last(Answer::Silent)
                    if self.call.policy.stamp().is_none()
                        || !self.call.prefers_other_server(parts.link()) => {}
                Part::Last(answer) => {
                    let link = parts.link().clone();
                    self.parts = None;
                    match answer {
                        Answer::Reply(reply) => return Ok(reply),
                        answer => self.call.retry_or_end(&link, answer).await?,
                    }
                }
            }
        }
    }

    async fn send(&mut self, operation: &impl Outgoing) -> Result<(), Error> {
        let link = self.call.choose_link();
        self.call.trace.note_try(operation, &link.address);
        let answer = match link.open(operation, self.call.deadline, AnswerMode::Progress).await {
            Ok(Ok(parts)) => {
                self.parts = Some(parts);
                return Ok(());
            }
            Ok(Err(answer)) => answer,
            Err(error) => self.call.handle_send_error(error)?,
        };
        self.call.retry_or_end(&link, answer).await
    }

    /// Notes that the leader has the write in its log. `uncommitted` is the write's position there; none if
    /// the write is committed.
    pub(crate) fn note_appended(&mut self, uncommitted: Option<Appended>) {
        self.call.attempts.note_appended(uncommitted);
    }

    /// Returns the error for an answer that does not match the write.
    pub(crate) fn bad_answer(&self) -> Error {
        self.call.attempts.bad_answer()
    }
}
