//! What administrators ask of the leader: to admit a replica, to change the members or the quorum, and to let
//! another node lead. Each answer waits until the change can be relied on.

mod addresses;
mod admission;
mod configuring;
mod hand_over;

use quorate_protocol::response::Refusal;

use super::base::Context;
use crate::support::mutant::{Mutant, is_on};
use admission::Admissions;
use configuring::Changes;
use hand_over::LeadershipTransfers;

pub(super) use admission::{admit, admit_caught_up};
pub(super) use configuring::members;
pub(super) use hand_over::handle_forwarded_transfer;

/// The requests of administrators that wait for their answers.
#[derive(Debug, Default)]
pub(super) struct Administration {
    pub(super) admissions: Admissions,
    pub(super) changes: Changes,
    pub(super) transfers: LeadershipTransfers,
}

/// Refuses a change of the members if this leader's disk may have no room for its entry, or for the file that
/// lists the members.
fn check_room_for_change(context: &Context<'_>) -> Result<(), Refusal> {
    match context.base.storage.disk.obstacle() {
        Some(obstacle) if context.replica.is_leader() && !is_on(Mutant::AdmitsWithFullDisk) => {
            Err(obstacle.into())
        }
        _ => Ok(()),
    }
}
