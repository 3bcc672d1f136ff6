//! [`Reason`]: why a call has failed, as a value.
//!
//! [`Refusal`] cannot get new variants, so some reasons travel as text. This file makes those texts and reads them.
//! Released clients look for their words, so they never change. `tests/golden/reasons.rs` pins them.
//! Two other facts travel as text, and are parsed here too: a split brain, and what a full disk makes a leader refuse.
//!
//! Only the beginning of a refusal counts. No refusal begins with a key, a name or a prefix, so these cannot fake a
//! reason.

use crate::handshake::HelloRefusal;
use crate::health::Problem;
use crate::response::{Obstacle, Refusal};
use crate::room::Lack;
use crate::user::ANONYMOUS;

/// Why a call has failed. Later releases may give a variant of its own to a case that is
/// [`Unavailable`](Self::Unavailable) or [`Other`](Self::Other) now.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Reason {
    /// The cluster is busy, lacks a leader or a quorum, or has not answered in time. Try again.
    Unavailable,
    /// The write may have happened. Read before you write again.
    OutcomeUnknown,
    /// The client belongs to no user: its token or certificate is missing or not valid.
    Unauthenticated,
    /// The client's user lacks a permission, which the message names.
    NotAllowed,
    /// A key, a value, a batch or a read is over its limit.
    TooLarge,
    /// The leader's memory is at its limit. Reads and deletes still work.
    MemoryFull,
    /// The leader's disk is full. Reads still work.
    DiskFull,
    /// A node has no room for another connection.
    TooManyConnections,
    /// A node takes no further watch of this client.
    TooManyWatches,
    /// The changes that a watch needs next are no longer kept.
    HistoryLost,
    /// The keys of a batch are in several slots of a sharded cluster.
    AcrossSlots,
    /// Another shard owns the slot. The Rust client goes there by itself.
    Moved,
    /// A node's release or settings do not allow the request.
    Unsupported,
    /// The client could not set up TLS with a node.
    Tls,
    /// Other nodes answer, but the client cannot reach the address that the leader advertises.
    LeaderOutOfReach,
    /// The message says what has to change.
    Other,
    /// The client was closed.
    Closed,
    /// A key or a value cannot be converted to or from the type that the program gives it.
    WrongType,
    /// The nodes belong to another cluster than the one that the client knows, as after a restore. Create a new
    /// client.
    ClusterReplaced,
}

/// How the messages of refusals begin, as patterns for [`after`].
const PHRASES: [(&str, Reason); 12] = [
    ("moved: ", Reason::Moved),
    ("across slots: ", Reason::AcrossSlots),
    ("this cluster takes only clients ", Reason::Unauthenticated),
    ("the client has the certificate of ", Reason::Unauthenticated),
    ("the client's token is not complete", Reason::Unauthenticated),
    ("the token of user ", Reason::Unauthenticated),
    ("user \"*\" may not ", Reason::NotAllowed),
    ("a client without a token may not ", Reason::NotAllowed),
    ("a * of * * is over the limit of ", Reason::TooLarge),
    ("the values have * bytes, and one read returns at most ", Reason::TooLarge),
    ("one write can change the deadlines of at most ", Reason::TooLarge),
    ("a connection can have * watches", Reason::TooManyWatches),
];

/// The reason with which the message of a refusal begins.
fn of_message(message: &str) -> Option<Reason> {
    PHRASES.iter().find_map(|(phrase, reason)| after(phrase, message).map(|_| *reason))
}

/// The rest of a text that begins with `pattern`, in which `*` stands for a number, a word or a user's name.
fn after<'a>(pattern: &str, text: &'a str) -> Option<&'a str> {
    let is_in_word = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    let mut parts = pattern.split('*');
    let rest = text.strip_prefix(parts.next()?)?;
    parts.try_fold(rest, |rest, part| rest.trim_start_matches(is_in_word).strip_prefix(part))
}

impl Refusal {
    /// Why the node has refused, whichever release it runs.
    pub fn reason(&self) -> Reason {
        match self {
            Self::BadRequest(why) => of_message(why).unwrap_or(Reason::Other),
            Self::Overloaded(why) => of_message(why).unwrap_or(Reason::Unavailable),
            Self::Blocked(Obstacle::MemoryFull) => Reason::MemoryFull,
            Self::Blocked(Obstacle::DiskFull) => Reason::DiskFull,
            Self::Blocked(Obstacle::DiskStalled)
            | Self::NotLeader { .. }
            | Self::NoQuorum { .. }
            | Self::NotReady(_)
            | Self::Behind { .. }
            | Self::Stopping => Reason::Unavailable,
            Self::Unsupported(_) => Reason::Unsupported,
            Self::HistoryLost { .. } => Reason::HistoryLost,
            Self::TokenLost | Self::BadFrame(_) | Self::Session(_) => Reason::Other,
        }
    }

    /// Whether this is the refusal [`moved`] or [`arriving`].
    pub fn is_moved(&self) -> bool {
        self.reason() == Reason::Moved
    }

    /// Whether this is the refusal [`stranger`].
    pub fn is_stranger(&self) -> bool {
        matches!(self, Self::BadRequest(why) if why.starts_with(STRANGER))
    }

    /// Whether this is the refusal [`across_slots`].
    pub fn is_across_slots(&self) -> bool {
        self.reason() == Reason::AcrossSlots
    }

    /// Whether this is the refusal [`unknown_operation`], perhaps in the words of release 0.1.0. A client
    /// then says that the node has to be upgraded.
    pub fn is_unknown_operation(&self) -> bool {
        let phrases = ["it does not know this operation", "this node does not know the operation"];
        matches!(self, Self::Unsupported(why) if phrases.iter().any(|phrase| why.starts_with(phrase)))
    }
}

/// The refusal of a request for a slot that the shard does not own. For a write in a session it is the result,
/// so no other try with the same number is ever executed. Only clients that do not know shards show its text.
pub fn moved() -> Refusal {
    let why = "moved: the cluster is sharded, and this shard does not have all that the request needs: use a client \
               of release 0.1.2 or newer, which finds the other shards";
    Refusal::BadRequest(why.into())
}

/// Like [`moved`], for a watch of slots that an open move brings to the shard. A node cannot tell yet whether the watch's
/// position is right, and it may be the only one that still sees the move as open.
pub fn arriving() -> Refusal {
    Refusal::BadRequest("moved: the slots are on their way to this shard: try again".into())
}

/// The refusal of a batch whose keys are in several slots.
pub fn across_slots() -> Refusal {
    let why = "across slots: in a sharded cluster, all keys of a batch must be in one slot: give them the same tag \
               in braces, as in {user/7}/name and {user/7}/email";
    Refusal::BadRequest(why.into())
}

/// The refusal of a client that has shown neither a token nor a certificate.
pub fn no_credentials() -> Refusal {
    let why = "this cluster takes only clients with a token or the certificate of a client: an administrator can \
               make a token with 'quorate users add NAME'";
    Refusal::BadRequest(why.into())
}

/// How the refusal [`stranger`] begins.
const STRANGER: &str = "this cluster takes only clients on 127.0.0.1 or with a certificate of its CA";

/// The refusal of a client on another machine that has shown no certificate, by a cluster without users.
pub fn stranger() -> Refusal {
    Refusal::BadRequest(format!(
        "{STRANGER}, as it has no users: make one with 'quorate-server certificates issue ca --client NAME --out DIR' \
         and use --tls DIR, or start the nodes with --trust-network"
    ))
}

/// The refusal of a client whose certificate names no user.
pub fn unknown_certificate(name: &str) -> Refusal {
    Refusal::BadRequest(format!(
        "the client has the certificate of \"{name}\", but there is no such user: an administrator can add it with \
         'quorate users add {name} --no-token'"
    ))
}

/// The refusal of a client that has sent something that cannot be a token.
pub fn malformed_token() -> Refusal {
    let why = "the client's token is not complete, or has other characters: give it as 'quorate users' has printed \
               it, NAME.SECRET";
    Refusal::BadRequest(why.into())
}

/// The refusal of a token that the user does not have.
pub fn invalid_token(name: &str) -> Refusal {
    Refusal::BadRequest(format!(
        "the token of user \"{name}\" is not valid: an administrator can make a new one with 'quorate users \
         new-token {name}', or add the user if there is none"
    ))
}

/// The refusal of an `act` of a user, which these `options` of `quorate users allow` would permit.
pub fn not_allowed(name: &str, act: &str, options: &str) -> Refusal {
    let subject =
        if name == ANONYMOUS { "a client without a token".into() } else { format!("user \"{name}\"") };
    Refusal::BadRequest(format!(
        "{subject} may not {act}: an administrator can allow it with 'quorate users allow {name} {options}'"
    ))
}

/// The refusal of a read of too many keys.
pub fn too_many_keys(count: usize, max: usize) -> Refusal {
    Refusal::BadRequest(format!("a read of {count} keys is over the limit of {max}: split it"))
}

/// The refusal of a read whose values do not fit into one answer.
pub fn read_too_large(bytes: usize, max: usize) -> Refusal {
    Refusal::BadRequest(format!(
        "the values have {bytes} bytes, and one read returns at most {max}: read fewer keys at once"
    ))
}

/// The refusal of a write that changes the expiry of too much data.
pub fn renewal_too_large(mib_max: usize) -> Refusal {
    Refusal::BadRequest(format!(
        "one write can change the deadlines of at most {mib_max} MiB of keys and values: change fewer at once"
    ))
}

/// The refusal of a watch on a connection that has `max` of them.
pub fn too_many_watches(max: usize) -> Refusal {
    Refusal::Overloaded(format!("a connection can have {max} watches at most: cancel one"))
}

/// The refusal of a request that the node cannot parse, perhaps because a later release has added it.
pub fn unknown_operation() -> Refusal {
    Refusal::Unsupported("it does not know this operation, or a value in the request is out of range".into())
}

/// Marks the refusal [`split_brain`]. Earlier releases could not decode a new variant of [`HelloRefusal`].
const SPLIT_BRAIN: &str = "split brain: ";

/// The refusal with which a node answers a member of the cluster in whose place its own runs.
#[doc(hidden)]
pub fn split_brain(explanation: &str) -> HelloRefusal {
    HelloRefusal::OtherSettings(format!("{SPLIT_BRAIN}{explanation}"))
}

/// The explanation for the operator, if `message` quotes the refusal [`split_brain`].
#[doc(hidden)]
pub fn split_brain_explanation(message: &str) -> Option<&str> {
    message.split_once(SPLIT_BRAIN).map(|(_, explanation)| explanation)
}

impl Lack {
    /// What a leader does about this lack. Other releases read these phrases, so they must not change.
    pub fn effect(self) -> &'static str {
        match self {
            Self::Nothing => "still takes writes",
            Self::Growth => "refuses new data",
            Self::Checkpoint => "refuses to set keys",
        }
    }

    /// The lack whose [effect](Self::effect) the problem's text names.
    pub(crate) fn of_problem(problem: &Problem) -> Self {
        [Self::Checkpoint, Self::Growth]
            .into_iter()
            .find(|lack| problem.text.contains(lack.effect()))
            .unwrap_or_default()
    }
}
