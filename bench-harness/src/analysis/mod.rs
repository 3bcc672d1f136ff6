//! What follows from reports: what each case costs, what changed between two reports, and what a cluster
//! would do.

pub(crate) mod answer;
pub(crate) mod builds;
pub mod compare;
pub(crate) mod costs;
pub mod fail_if;
pub mod merge;
pub(crate) mod models;
pub(crate) mod names;
pub(crate) mod outages;
pub(crate) mod pairs;
pub(crate) mod predict;
pub(crate) mod question;
pub(crate) mod receipts;
pub(crate) mod rows;
pub(crate) mod scale;
pub(crate) mod versus;
pub(crate) mod waits;
