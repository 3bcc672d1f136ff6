//! Models in which an address may lead to another node, and the expected results (R26).
//!
//! At any time, a node may send a hello for any node to any other one. The receiver decides as in production.
//! If it accepts the hello, the new connection ends the one that it had from the caller. The messages on that
//! connection are lost, and the caller connects again at once. A hello for another node must not do that:
//! the caller repeats it for as long as the address is wrong, so its good link would never last.
//!
//! Only models with delayed messages have hellos.

use super::limits::small;
use super::searches::{finds, holds};
use super::*;
use crate::sim::is_exhaustive;

/// A hello for the node `wanted` that arrives at the node `to`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Hello {
    from: NodeId,
    wanted: NodeId,
    to: NodeId,
}

impl Small {
    fn with_hellos(mut self, hellos: u8) -> Self {
        assert_ne!(self.network, Network::Prompt, "`Still` expects new links only after restarts");
        self.most.hellos = hellos;
        self
    }

    /// The hellos that may arrive next.
    pub(super) fn hellos(&self, state: &State) -> impl Iterator<Item = Hello> {
        let callers = if state.used.hellos < self.most.hellos { state.nodes.len() as u8 } else { 0 };
        (1..=callers).map(super::super::node).flat_map(move |from| {
            let others = move || (1..=callers).map(super::super::node).filter(move |other| *other != from);
            others().flat_map(move |wanted| others().map(move |to| Hello { from, wanted, to }))
        })
    }

    pub(super) fn greet(&self, state: &mut State, Hello { from, wanted, to }: Hello) {
        let before = (state.nodes[place(from)].identity, state.sent.clone());
        if self.run(|| crate::node::Node::is_hello_for(to, wanted)) {
            state.used.hellos += 1;
            state.sent.retain(|sent| (sent.from, sent.to) != (from, to));
            let to = state.nodes[place(to)].member();
            self.apply(state, place(from), &Event::Reconnect { to });
        }
        if wanted != to && before != (state.nodes[place(from)].identity, state.sent.clone()) {
            state.broken.get_or_insert(Rule::StrayHellosChangeNothing);
        }
    }
}

#[test]
fn a_hello_that_reaches_another_node_changes_nothing() {
    let model = small(3, 2, 1, 1).with_hellos(1);
    if is_exhaustive() {
        holds(model, &["a link is replaced", "a client's entry is committed"]);
    }
    holds(small(2, 2, 1, 0).with_hellos(1), &["a link is replaced"]);
    finds(Mutant::HelloForAnyNode, model, "stray hellos change nothing");
}
