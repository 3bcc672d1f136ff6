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
    /// Sends a request to the server of `listed_link`, over a connection of its own.
    pub(super) async fn ask_on_brief_link(
        &mut self,
        listed_link: &Arc<Link>,
        operation: &impl Outgoing,
    ) -> Result<Answer, Error> {
        // An earlier try may have begun a handshake. Starting again each time would never reach a distant server.
        let brief_link = match self.brief_links.iter().position(|link| link.0.address == listed_link.address)
        {
            Some(index) => self.brief_links.swap_remove(index),
            None => BriefLink(self.shared.brief_link(listed_link)),
        };
        let answer = brief_link.0.exchange(operation, self.deadline).await;
        // The handshake goes on while the call tries other servers.
        if matches!(answer, Ok(Answer::Proceed(_) | Answer::Unconnected(_))) {
            self.brief_links.push(brief_link);
        }
        answer
    }
}
