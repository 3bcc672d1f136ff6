//! Tells differences from chance: between cases that were measured in pairs, and between separate reports.

mod correction;
mod paired;
mod ranks;
mod spread;

pub use correction::{corrected, differing, t_test_p};
pub use paired::{Estimate, PAIRS_MIN};
#[cfg(test)]
pub(crate) use ranks::tests::noisy;
pub use ranks::{can_show, false_alarms, mann_whitney_p, median, runs_needed, shift, spread};
pub use spread::Spread;
