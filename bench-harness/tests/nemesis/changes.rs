//! Changes of the members and the quorum, which the nemesis makes among its faults.
//!
//! A thread makes each change and takes it back, while faults begin and end. A step that is refused, that
//! misses its deadline or whose outcome is unknown ends this work. Once nothing is broken any more, the
//! members and the quorum of the start are restored. So each round begins with them, and only a round with a
//! change has to count with two configurations.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quorate_client::{Configuration, ConfigurationChange, NodeId};

use super::scene::Scene;
use super::support::WAIT_MAX;

/// Deadline of one step of a change, such as adding a node. Within this time, the node connects and catches
/// up.
const STEP: Duration = Duration::from_secs(3);

/// A change that is made and taken back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// Writes need this number of members.
    Quorum(u8),
    /// This member is removed, and then added again.
    Remove(u8),
}

/// A change that a thread is making.
pub(crate) struct Changing {
    pub(crate) change: Change,
    /// Returns how many steps have succeeded.
    thread: JoinHandle<u64>,
}

impl Scene {
    /// Begins a change, with a pause before each of its steps. [`Scene::end_change`] has to follow.
    pub(crate) fn begin_change(&mut self, change: Change, pause: Duration) {
        let (client, steps) = (self.probe.with_deadline(STEP), self.steps(change));
        let make = move |step| {
            thread::sleep(pause);
            smol::block_on(client.configure(step))
        };
        let thread =
            thread::spawn(move || steps.into_iter().map(make).take_while(Result::is_ok).count() as u64);
        self.changing = Some(Changing { change, thread });
    }

    /// Waits for the end of the change, and restores the members and the quorum. All faults must have been
    /// healed before. Returns how many steps of the change have succeeded.
    pub(crate) fn end_change(&mut self) -> u64 {
        let made = self.changing.take().map_or(0, |changing| changing.thread.join().unwrap());
        self.restore_members();
        made
    }

    /// The steps that make a change and take it back.
    fn steps(&self, change: Change) -> Vec<ConfigurationChange> {
        match change {
            Change::Quorum(quorum) => {
                vec![ConfigurationChange::SetQuorum(quorum), self.original_quorum()]
            }
            Change::Remove(node) => {
                let (node, address) = self.member(node);
                // The faults of the round are chosen for this quorum.
                let quorum = Some(self.quorums.quorum());
                vec![
                    ConfigurationChange::RemoveWithQuorum { node, quorum },
                    ConfigurationChange::SetAddress { node, address },
                    // The client repeats this until the node has caught up.
                    ConfigurationChange::PromoteWithQuorum { node, quorum },
                ]
            }
        }
    }

    /// A node with the address at which the others reach it through the proxy.
    fn member(&self, node: u8) -> (NodeId, String) {
        (NodeId::try_from(node).unwrap(), self.cluster.dialled_address(node, node).to_string())
    }

    fn original_quorum(&self) -> ConfigurationChange {
        ConfigurationChange::SetQuorum(self.quorums.quorum())
    }

    /// Changes the members and the quorum until they are those of the start.
    fn restore_members(&mut self) {
        let client = self.probe.with_deadline(STEP);
        let began = Instant::now();
        loop {
            self.check_up();
            let step = async {
                // This request goes to the leader, even if the quorum is already right. The leader's answer
                // has the newest members, which another node might not know yet.
                let members = client.configure(self.original_quorum()).await?;
                match self.missing(&members.configuration) {
                    Some(step) => client.configure(step).await.map(Some),
                    None => Ok(None),
                }
            };
            let made = smol::block_on(step);
            if matches!(made, Ok(None)) {
                return;
            }
            assert!(
                began.elapsed() < WAIT_MAX,
                "the members cannot be restored, although nothing is broken: {made:?}\n{}",
                self.describe()
            );
        }
    }

    /// The next step to restore the members of the start. None if every node has its vote and its address
    /// again.
    fn missing(&self, configuration: &Configuration) -> Option<ConfigurationChange> {
        (1..=self.quorums.replicas()).map(|node| self.member(node)).find_map(|(node, address)| {
            match configuration.member(node).filter(|member| member.address == address) {
                Some(member) if member.is_voter() => None,
                Some(_) => Some(ConfigurationChange::Promote { node }),
                None => Some(ConfigurationChange::SetAddress { node, address }),
            }
        })
    }
}
