//! Says which release each node runs, so that an upgrade which has missed a node does not look complete.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::NodeSet;

use super::super::safety::nodes as nodes_words;
use super::summary::answers;
use super::{Answer, QueriedServer, wrapped};

pub(super) fn of(answer: &Answer) -> String {
    answer.release.escape_debug().to_string()
}

pub(super) fn differ<'a>(asked: impl IntoIterator<Item = &'a QueriedServer>) -> bool {
    BTreeSet::from_iter(asked.into_iter().flat_map(|asked| &asked.answer).map(of)).len() > 1
}

/// Returns a line with the releases of one cluster or shard.
pub(super) fn text(asked: &[QueriedServer]) -> String {
    let mut nodes: BTreeMap<String, NodeSet> = BTreeMap::new();
    for answer in answers(asked) {
        nodes.entry(of(answer)).or_default().insert(answer.status.view().node);
    }
    let parts: Vec<_> =
        nodes.iter().map(|(release, nodes)| format!("{release} at {}", nodes_words(nodes.iter()))).collect();
    if parts.is_empty() { String::new() } else { wrapped("releases differ: ", &parts.join("; ")) }
}
