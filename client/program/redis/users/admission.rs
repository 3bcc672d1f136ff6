//! Decides who may use the proxy. [`admit`] is the table "Who may connect" of the manual.

use crate::redis::token_state::TokenState;

/// Where a client connects from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::redis) enum Origin {
    /// A loopback address, or any other with `--trust-network`.
    Trusted,
    /// Another machine, with TLS.
    Encrypted,
    /// Another machine, without TLS.
    Plain,
}

/// Whether the cluster has users. The proxy asks only for the sake of clients that it does not trust.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum ClusterState {
    #[default]
    Unknown,
    HasUsers,
    HasNoUsers,
}

/// The user that a client wants to act as.
#[derive(Clone, Copy, Debug)]
pub(in crate::redis) enum Login {
    /// The client has not sent `AUTH`, so this is the state of the proxy's own user.
    AsProxy(TokenState),
    WithToken(TokenState),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::redis) enum Admission {
    Granted,
    /// The proxy has to ask the cluster.
    Undecided,
    Denied(Denial),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::redis) enum Denial {
    /// A client on another machine must log in, and over TLS.
    FromElsewhere,
    UnknownUser,
    NoUsers,
}

pub(super) fn admit(origin: Origin, login: Login, cluster: ClusterState) -> Admission {
    use Admission::{Denied, Granted, Undecided};
    use Login::{AsProxy, WithToken};
    use Origin::{Encrypted, Plain, Trusted};
    use TokenState::{Accepted, Proven, Refused, Revoked, Unchecked};
    match (origin, login, cluster) {
        (Plain, _, _) | (Encrypted, AsProxy(_), _) => Denied(Denial::FromElsewhere),
        (_, AsProxy(Refused | Revoked) | WithToken(Refused | Revoked), _) => Denied(Denial::UnknownUser),
        (Trusted, AsProxy(_) | WithToken(Accepted | Proven), _) => Granted,
        (_, WithToken(Unchecked), _) => Undecided,
        (Encrypted, WithToken(_), ClusterState::HasNoUsers) => Denied(Denial::NoUsers),
        (Encrypted, WithToken(Proven), ClusterState::HasUsers) => Granted,
        (Encrypted, WithToken(Accepted | Proven), _) => Undecided,
    }
}

#[cfg(test)]
mod tests {
    use super::TokenState::{Accepted, Proven, Refused, Revoked, Unchecked};
    use super::*;

    const STATES: [TokenState; 5] = [Unchecked, Accepted, Proven, Refused, Revoked];

    #[test]
    fn each_client_is_admitted_as_the_manual_says() {
        let (yes, ask) = (Admission::Granted, Admission::Undecided);
        let [far, wrong, open] =
            [Denial::FromElsewhere, Denial::UnknownUser, Denial::NoUsers].map(Admission::Denied);
        let any = &[ClusterState::Unknown, ClusterState::HasUsers, ClusterState::HasNoUsers][..];
        // The columns are the `STATES`: first of the proxy's own user, and then of the client's token.
        let rows = [
            (Origin::Trusted, any, [yes, yes, yes, wrong, wrong], [ask, yes, yes, wrong, wrong]),
            (Origin::Encrypted, &[ClusterState::Unknown], [far; 5], [ask, ask, ask, wrong, wrong]),
            (Origin::Encrypted, &[ClusterState::HasUsers], [far; 5], [ask, ask, yes, wrong, wrong]),
            (Origin::Encrypted, &[ClusterState::HasNoUsers], [far; 5], [ask, open, open, wrong, wrong]),
            (Origin::Plain, any, [far; 5], [far; 5]),
        ];
        for (origin, clusters, without_auth, with_auth) in rows {
            for cluster in clusters {
                let found = [Login::AsProxy, Login::WithToken]
                    .map(|login| STATES.map(|state| admit(origin, login(state), *cluster)));
                assert_eq!(found, [without_auth, with_auth], "{origin:?}, {cluster:?}");
            }
        }
    }

    #[test]
    fn a_refusal_ends_a_proof_and_no_acceptance_brings_it_back() {
        assert_eq!(STATES.map(TokenState::after_refusal), [Refused, Revoked, Revoked, Refused, Revoked]);
        assert_eq!(
            STATES.map(TokenState::after_acceptance),
            [Unchecked, Accepted, Proven, Unchecked, Accepted]
        );
    }
}
