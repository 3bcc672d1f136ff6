//! What must hold for a cluster, whatever its applications do.

pub(super) mod elections;
pub(super) mod replicas;
pub(super) mod resources;
pub(super) mod stalls;
pub(super) mod status;
