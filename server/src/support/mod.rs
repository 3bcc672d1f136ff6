//! Small parts that all other folders may import.
//!
//! - `clock`: the time of a node.
//! - `logged`: lets tests read the log.
//! - [`machine`]: the memory and other properties of the machine, from which default settings follow.
//! - `mutant`: deliberate bugs, which only tests can switch on.
//! - `thread_group`: ends a node if one of its threads panics.

pub(crate) mod clock;
#[cfg(test)]
pub(crate) mod logged;
pub mod machine;
pub(crate) mod mutant;
pub(crate) mod thread_group;
