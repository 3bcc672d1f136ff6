//! What a node has answered to a client.

use quorate_protocol::{extension, parse, response};

/// An answer in either form of the protocol.
#[derive(Debug)]
pub(crate) enum Answer<'a> {
    Released(response::Outcome<'a>),
    Extension(extension::Outcome<'a>),
}

impl<'a> Answer<'a> {
    /// The id of the request, and the answer.
    pub(crate) fn parse(message: &'a [u8]) -> (u64, Self) {
        if let Ok(response::Response { id, outcome }) = parse(message) {
            return (id, Self::Released(outcome));
        }
        let extension::Response { id, outcome, .. } =
            parse(message).expect("what a node answers can be read");
        (id, Self::Extension(outcome))
    }

    pub(crate) fn is_last(&self) -> bool {
        match self {
            Self::Released(outcome) => outcome.is_last(),
            Self::Extension(outcome) => outcome.is_last(),
        }
    }
}
