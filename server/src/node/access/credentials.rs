//! What a client shows when it connects, and which user that proves it to be.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_protocol::reason;
use quorate_protocol::response::Refusal;
use quorate_protocol::user::{self, ANONYMOUS, User};

/// What a client has shown when it connected.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum Credentials {
    /// The client has neither a token nor the certificate of another user, so it belongs to the user [`ANONYMOUS`].
    #[default]
    None,
    /// The name in the client's certificate, which was checked. The client has no token.
    Certificate(String),
    /// The client has sent something that cannot be a token.
    Malformed,
    /// The name in the client's token, and the hash of the token.
    Token { name: String, hash: blake3::Hash },
}

impl Credentials {
    /// Reads the field `authentication` of a hello.
    pub(crate) fn new(authentication: &[u8]) -> Self {
        if authentication.is_empty() {
            return Self::None;
        }
        match str::from_utf8(authentication).ok().and_then(user::name_in_token) {
            Some(name) => Self::Token { name: name.into(), hash: blake3::hash(authentication) },
            None => Self::Malformed,
        }
    }

    /// Adds the name in the client's certificate, if the client has shown one. The name counts only if the
    /// client has sent no token.
    pub(crate) fn or_certificate(self, name: Option<String>) -> Self {
        match (self, name) {
            (Self::None, Some(name)) if name != ANONYMOUS => Self::Certificate(name),
            (shown, _) => shown,
        }
    }

    /// The name of the user that the client claims to be.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::None => ANONYMOUS,
            Self::Malformed => "",
            Self::Certificate(name) | Self::Token { name, .. } => name,
        }
    }

    /// Whether the client only tests if the cluster has users, and expects to be refused.
    pub(super) fn is_probe(&self) -> bool {
        matches!(self, Self::Token { hash, .. } if *hash == blake3::hash(user::PROBE_TOKEN.as_bytes()))
    }

    /// The user that these credentials belong to.
    pub(super) fn find(&self, users: &BTreeMap<String, Arc<User>>) -> Option<Arc<User>> {
        let user = users.get(self.name()).or_else(|| match self {
            // If no user has the name in the certificate, the client has the permissions of `ANONYMOUS`. It would
            // also have them without its certificate.
            Self::Certificate(_) => users.get(ANONYMOUS),
            _ => None,
        })?;
        let is_valid = match self {
            Self::None | Self::Certificate(_) => true,
            Self::Malformed => false,
            // This comparison takes the same time for all hashes. So its duration tells a client nothing
            // about a valid token.
            Self::Token { hash, .. } => user.tokens.iter().any(|token| hash == token),
        };
        is_valid.then(|| user.clone())
    }

    /// Tells a client that belongs to no user what to do.
    pub(super) fn unknown(&self) -> Refusal {
        match self {
            Self::None => reason::no_credentials(),
            Self::Certificate(name) => reason::unknown_certificate(name),
            Self::Malformed => reason::malformed_token(),
            Self::Token { name, .. } => reason::invalid_token(name),
        }
    }
}
