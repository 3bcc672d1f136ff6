//! What the checks remember about a node, and what it must find on its disk when it starts.

use quorate_protocol::{Index, Term};

use super::Cluster;
use super::counts::Happened;
use super::directories::Unused;
use super::harm::Harm;
use super::holdings::Holdings;
use super::space::Measurements;
use crate::node::Opened;
use crate::replica::HardState;
use crate::sim::process::marks_of;
use crate::sim::world::network::Host;
use crate::sim::world::seed::count;

#[derive(Default)]
pub(super) struct Model {
    pub(super) holdings: Holdings,
    /// The term and vote on the node's disk, and those that it has failed to store, which may be there nevertheless.
    pub(super) hard_state: HardState,
    pub(super) promising: Option<HardState>,
    /// The last entry that the node's log held before the log was damaged, according to the disk (R8).
    pub(super) held: Option<(Term, Index)>,
    /// Whether the disk was damaged since the node last ran.
    pub(super) has_rotted: bool,
    /// The data that the node has lost; none once the node is whole again.
    pub(super) harm: Option<Harm>,
    /// The other data directories that the node has had.
    pub(super) unused: Vec<Unused>,
    /// The state of its process after the last iteration.
    pub(super) applied: Index,
    pub(super) commit: Index,
    pub(super) term: Term,
    pub(super) is_leader: bool,
    /// The index of the checkpoint that its process has installed last.
    pub(super) installed: Index,
    /// Bytes of entries that were not committed, or not on the disk of this node, when the node began to lead.
    pub(super) inherited_bytes: usize,
    pub(super) measurements: Measurements,
}

impl Cluster {
    pub(super) fn promised(&mut self, host: Host, hard_state: HardState) {
        let machine = &mut self.machines[host];
        self.scenario.oracle.promised(machine.member(), machine.model.hard_state, hard_state);
        machine.model.hard_state = hard_state;
        machine.model.promising = None;
        self.node_note(host, || format!("has promised {hard_state:?}"));
    }

    pub(super) fn check_opened(&mut self, host: Host, opened: &Opened) {
        let found = &opened.state.recovered;
        let machine = &self.machines[host];
        let known = [Some(machine.model.hard_state), machine.model.promising];
        assert!(
            known.contains(&Some(found.hard_state)),
            "{machine} starts with {:?}, not {known:?}",
            found.hard_state
        );
        assert!(found.applied <= self.oracle.last(), "{machine} starts with what nobody committed");
        self.promised(host, found.hard_state);
        self.check_log(host, opened);
        // A cluster of one stores nothing when it forms.
        self.machines[host].has_formed |= self.plan.spare_machines > 0 && opened.state.identity.formed;
        let model = &mut self.machines[host].model;
        *model = Model {
            held: found.held,
            has_rotted: false,
            applied: found.applied,
            commit: found.applied,
            term: found.hard_state.term,
            is_leader: false,
            installed: 0,
            measurements: Measurements::default(),
            ..std::mem::take(model)
        };
        count(Happened::Restarts);
        self.count_if_expiring(found.applied, Happened::RestartsWithExpiries);
    }

    fn check_log(&mut self, host: Host, opened: &Opened) {
        let found = &opened.state.recovered;
        let reader = opened.state.reader.verified_copy().unwrap();
        let log = marks_of(&reader).unwrap();
        let machine = &mut self.machines[host];
        let is_set_aside = found.held == Some((found.hard_state.term, Index::MAX)) && log.is_empty();
        if machine.model.has_rotted && is_set_aside {
            machine.loses_what_it_held();
            machine.model.holdings = Holdings::default();
            count(Happened::LogsSetAside);
        }
        let oracle = &self.scenario.oracle;
        if let Err(what) = machine.model.holdings.recover(reader.first(), &log, |index| oracle.mark(index)) {
            panic!("{machine}: {what}");
        }
        for index in reader.first()..=found.applied {
            assert_eq!(machine.model.holdings.get(index), oracle.mark(index), "entry {index} of {machine}");
        }
    }
}
