//! What the proxy knows about the token of a user.

/// What the cluster has said about a token. For the proxy's own user, that may also be a certificate or nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum TokenState {
    #[default]
    Unchecked,
    /// The cluster has accepted it, but perhaps only because it has no users.
    Accepted,
    /// The cluster has accepted it while it had users.
    Proven,
    /// The cluster refuses it, and has never accepted it.
    Refused,
    /// The cluster has accepted it, and now refuses it.
    Revoked,
}

impl TokenState {
    pub(super) fn is_accepted(self) -> bool {
        matches!(self, Self::Accepted | Self::Proven)
    }

    pub(super) fn is_refused(self) -> bool {
        matches!(self, Self::Refused | Self::Revoked)
    }

    pub(super) fn was_ever_accepted(self) -> bool {
        self.is_accepted() || self == Self::Revoked
    }

    pub(super) fn after_refusal(self) -> Self {
        if self.was_ever_accepted() { Self::Revoked } else { Self::Refused }
    }

    /// A first acceptance counts only when the client has also learned the shards, as the one that it has asked may be a
    /// removed one.
    pub(super) fn after_acceptance(self) -> Self {
        match self {
            Self::Refused => Self::Unchecked,
            Self::Revoked => Self::Accepted,
            Self::Unchecked | Self::Accepted | Self::Proven => self,
        }
    }
}

/// What the checks of a user have found.
#[derive(Clone, Copy, Default)]
pub(super) struct LastCheck {
    pub(super) token: TokenState,
    /// Whether the last background check has got no verdict, and none has come since.
    pub(super) is_silent: bool,
}
