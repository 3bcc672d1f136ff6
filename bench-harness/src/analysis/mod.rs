//! What follows from reports: what each case costs, what changed between two reports, and what a cluster
//! would do.
//!
//! Verdicts, troubles and caveats are decided here, as plain values. The [views](crate::views) find words for them.

pub(crate) mod advice;
pub(crate) mod answer;
pub(crate) mod builds;
pub(crate) mod caveats;
pub mod compare;
pub(crate) mod costs;
pub(crate) mod effects;
pub mod fail_if;
mod judged;
pub mod merge;
pub(crate) mod missing;
pub(crate) mod models;
pub(crate) mod names;
pub(crate) mod outages;
pub(crate) mod pairs;
pub(crate) mod predict;
pub(crate) mod question;
pub(crate) mod reads;
pub(crate) mod receipts;
pub(crate) mod rows;
pub(crate) mod scale;
pub(crate) mod stalls;
pub(crate) mod stores;
pub(crate) mod totals;
pub(crate) mod troubles;
pub(crate) mod versus;
pub(crate) mod waits;
