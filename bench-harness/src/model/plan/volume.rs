//! An emulated cloud volume.

/// The limits of a volume.
#[derive(Debug)]
pub struct Volume;
