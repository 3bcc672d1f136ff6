//! The names of the log's files. The node and all tools leave files with other names alone.

use quorate_protocol::Index;

/// The file that names the newest segment.
pub(crate) const NEWEST: &str = "newest";

/// The name of that file while a new version is written.
pub(crate) const NEWEST_TEMPORARY: &str = "newest.tmp";

/// The temporary name of a new segment's file.
pub(crate) const ROLL_FILE_NAME: &str = "roll.tmp";

/// Releases up to 0.1.3 prepared the next segment in this file.
const PREPARED_FILE_NAME: &str = "next.tmp";

const SEGMENT_EXTENSION: &str = "log";

/// A spare has the name of the dropped segment with this extension.
pub(crate) const SPARE_EXTENSION: &str = "tmp";

/// The file name of the segment whose first entry is `first`.
pub(crate) fn segment_name(first: Index) -> String {
    numbered_name(first, SEGMENT_EXTENSION)
}

/// The index of a segment's first entry; `None` if this is not the name of a segment.
pub(crate) fn segment_first(name: &str) -> Option<Index> {
    index_in(name, SEGMENT_EXTENSION)
}

/// Whether this file was prepared or kept for a future segment.
pub(crate) fn is_temporary(name: &str) -> bool {
    [PREPARED_FILE_NAME, ROLL_FILE_NAME].contains(&name) || index_in(name, SPARE_EXTENSION).is_some()
}

/// Whether a file in the log's directory belongs to the log.
pub(crate) fn is_own_file(name: &str) -> bool {
    segment_first(name).is_some() || is_temporary(name) || [NEWEST, NEWEST_TEMPORARY].contains(&name)
}

fn numbered_name(index: Index, extension: &str) -> String {
    format!("{index:020}.{extension}")
}

fn index_in(name: &str, extension: &str) -> Option<Index> {
    let index = name.split_once('.')?.0.parse().ok()?;
    (index > 0 && name == numbered_name(index, extension)).then_some(index)
}
