//! [`SessionToken`]: what a client has seen, in a form that another process can use.

use std::fmt;
use std::str::FromStr;

use quorate_protocol::request::Token;
use quorate_protocol::shard::{ShardId, unmark};
use quorate_protocol::{Index, Term};
use thiserror::Error;

/// The last log entry that a client has seen. You can give this token to another client, even in another
/// process. The session reads of that client then see the log at least up to this entry.
///
/// The text form is opaque: print it with [`Display`](fmt::Display), and read it with [`FromStr`]. A token is
/// valid only in its own cluster, but another cluster cannot detect a foreign token.
///
/// ```
/// use quorate_client::SessionToken;
///
/// let token = SessionToken::default(); // As `Client::session_token` returns it.
/// let text = token.to_string(); // Goes to another process.
/// assert_eq!(text.parse(), Ok(token));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SessionToken(pub(crate) Token);

impl SessionToken {
    /// The index of the last log entry that was seen.
    pub fn index(self) -> Index {
        self.0.index
    }

    /// The term of the last log entry that was seen.
    pub fn term(self) -> Term {
        unmark(self.0.term).0
    }

    /// The shard in whose log that entry is; none if the cluster was not divided.
    pub fn shard(self) -> Option<ShardId> {
        unmark(self.0.term).1
    }
}

/// The error for a text that is not a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("not a position: pass it exactly as it was printed")]
pub struct InvalidToken;

/// The version of the text form.
const FORM: &str = "q1";

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{FORM}-{:x}-{:x}", self.0.term, self.0.index)
    }
}

impl FromStr for SessionToken {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let read = || {
            let rest = text.strip_prefix(FORM)?.strip_prefix('-')?;
            let (term, index) = rest.split_once('-')?;
            let number =
                |digits: &str| u64::from_str_radix(digits, 16).ok().filter(|_| !digits.starts_with('+'));
            Some(Self(Token { term: number(term)?, index: number(index)? }))
        };
        read().ok_or(InvalidToken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_its_text_and_nothing_else_is_one() {
        let token = SessionToken(Token { term: 3, index: u64::MAX });
        assert_eq!(token.to_string().parse(), Ok(token));
        for text in ["", "q1", "q1-", "q1-1", "q1-1-", "q1-1-2-3", "q1-+1-2", "q2-1-2", "1:2", "q1-1-g"] {
            assert_eq!(text.parse::<SessionToken>(), Err(InvalidToken), "{text}");
        }
    }
}
