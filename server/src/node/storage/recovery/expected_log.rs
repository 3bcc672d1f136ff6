//! Decides what a node must find in its log at a start, and whether the other replicas can replace what it
//! lacks. The node's start and `quorate-server check` use the same rules.

use quorate_protocol::{Index, Leadership, Member, Quorums, Term};

use crate::node::storage::checkpoints::members_at;
use crate::storage::checkpoint::CheckpointHeader;
use crate::storage::directory::{Identity, StoredVote};

/// Whether the other replicas can replace entries that this node has lost (R19). They must be able to elect a
/// leader, and one of them must hold each committed entry. With a quorum of 1, this node alone may hold a
/// committed entry. `quorums` describes the cluster as it is now; see [`Identity::current_quorums`].
pub(crate) fn can_be_repaired(leadership: Leadership, quorums: Quorums) -> bool {
    leadership == Leadership::Elected && quorums.quorum() > 1
}

/// Whether the data directory must contain a log. The log's files exist durably before the cluster forms, and
/// before this node first promises a term. Until then, there are no entries that could be lost. A node that
/// joins a cluster later has no log at its first start.
pub(crate) fn must_have_log(identity: &Identity, promised: Term) -> bool {
    identity.formed && identity.is_founder() || promised > 0
}

/// What a data directory tells about the entries that its node has had.
pub(crate) struct Evidence<'a> {
    /// The header of the newest checkpoint; `None` if there is no checkpoint.
    pub(crate) newest: Option<&'a CheckpointHeader>,
    /// Whether there is an older checkpoint, too.
    pub(crate) has_older: bool,
    /// The node's vote; `None` if it cannot be read.
    pub(crate) vote: Option<StoredVote>,
    /// The term and the index of the last entry of a damaged log; `None` if no log has to be repaired.
    pub(crate) held: Option<(Term, Index)>,
}

/// Whether a log that ends before the newest checkpoint proves damage. Most nodes may apply entries before
/// their own disk has them, so a crash can leave such a log without any damage. But these nodes apply only
/// entries that their own disk has (R13):
///
/// - A configured leader.
/// - The only voting member. The entry that made this node the only voter could not be committed without the
///   node's own copy.
/// - The last leader, if a quorum of 1 was enough at the checkpoint, and there is an older checkpoint. The
///   older one shows that this node has taken the newest one itself, because a received checkpoint replaces
///   all others. This node recorded its leadership only after its disk had all entries of earlier terms.
///   After that it committed only what its disk had, as every leader with a quorum of 1 does.
pub(crate) fn must_reach_checkpoint(identity: &Identity, evidence: &Evidence<'_>) -> bool {
    let own = Member { node: identity.node, incarnation: identity.incarnation };
    let was_last_leader = evidence.has_older && evidence.vote.is_some_and(|vote| vote.led_with_intact_log());
    let had_everything = |newest: &CheckpointHeader| {
        let quorums =
            newest.configuration.as_ref().map_or(identity.quorums, |configuration| configuration.quorums());
        members_at(newest, identity).at(newest.index) == [own] || was_last_leader && quorums.quorum() == 1
    };
    identity.leadership == Leadership::Configured(identity.node)
        || evidence.held.is_none() && evidence.newest.is_some_and(had_everything)
}
