//! Reads only the lowest keys of a checkpoint. The reserved keys are among them, so a tool finds the users without
//! reading the data.

use std::io::{self, ErrorKind};
use std::path::Path;

use quorate_protocol::{Index, Term};

use super::reader::{Reader, hand_out};
use super::{Damage, Item};
use crate::storage::disk::Disk;

/// Passes on the items up to the first key that is not below `end`, and returns the checkpoint's term. Only the checksums
/// of the blocks that are read are checked.
pub(crate) fn read_below(
    disk: &dyn Disk,
    path: &Path,
    index: Index,
    end: &[u8],
    mut on_item: impl FnMut(Item<'_>),
) -> Result<Term, Damage> {
    let file = disk.open_read(path)?;
    let term = Reader::open(&*file, index)?.footer()?.term;
    let mut has_reached_end = false;
    let read = hand_out(&*file, index, |item| match item? {
        Item::Record(record) if record.key >= end => {
            has_reached_end = true;
            // Only an error ends the reading.
            Err(io::Error::from(ErrorKind::Interrupted).into())
        }
        item => {
            on_item(item);
            Ok(())
        }
    });
    if has_reached_end { Ok(term) } else { read.map(|()| term) }
}
