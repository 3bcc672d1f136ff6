//! What is to be measured, and what was found: plans, reports, their figures, and statistics.

pub(crate) mod distances;
pub mod failure;
pub mod figures;
pub mod floor;
pub(crate) mod grouping;
pub mod plan;
pub mod report;
pub(crate) mod shown;
pub mod slo;
pub mod statistics;
pub mod units;
