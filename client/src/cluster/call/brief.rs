//! The connections of a [brief](super::Policy::Brief) call, which end with the call. Otherwise every client that only
//! watches would permanently take one of the leader's limited connections.

use std::sync::Arc;

use super::Call;
use crate::cluster::link::{Link, Outgoing};
use crate::model::error::Error;
use crate::model::reply::Answer;

pub(super) struct BriefLink(Arc<Link>);

impl Drop for BriefLink {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Call<'_> {
    /// Sends a request to the server of the `listed` link, over a connection of its own.
    pub(super) async fn ask_briefly(
        &mut self,
        listed: &Arc<Link>,
        question: &impl Outgoing,
    ) -> Result<Answer, Error> {
        let brief = match self.brief_links.iter().position(|brief| brief.0.address == listed.address) {
            Some(at) => self.brief_links.swap_remove(at),
            None => BriefLink(self.shared.brief_link(listed)),
        };
        let answer = brief.0.exchange(question, self.deadline).await;
        // The handshake goes on while the call tries other servers.
        if matches!(answer, Ok(Answer::Proceed(_) | Answer::Unconnected(_))) {
            self.brief_links.push(brief);
        }
        answer
    }
}
