//! A leader that sleeps through an election, and wakes up to reads while it still believes that it leads (R21, R46).
//!
//! Random pauses hardly ever cause this. A round of heartbeats must be under way when the leader falls asleep, another
//! leader must commit meanwhile, and a read must arrive in the moment before the sleeper notices either.

use quorate_protocol::Leadership;
use quorate_protocol::request::{Consistency, Operation};

use super::Cluster;
use super::counts::Happened;
use crate::sim::world::faults::Links;
use crate::sim::world::network::{Host, network};
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, among, below, count, now};

/// The fault checks its progress at this interval.
const STEP: Moment = 10 * MILLISECOND;

/// The leader wakes up after this time, even without a successor.
const SLEEP_MAX: Moment = 2 * SECOND;

/// How long the partition outlasts the sleep. That is time for some heartbeats.
const AWAKE: Moment = 200 * MILLISECOND;

struct Sleep {
    leader: Host,
    /// The nodes that stay with the leader, and so hear of no successor either.
    followers: Vec<Host>,
    cut: Links,
    until: Moment,
}

impl Cluster {
    /// Pauses a leader between a round of heartbeats and its answers, if the others can elect another leader.
    pub(super) fn oversleep(&mut self) {
        let members = self.oracle.configurations.newest();
        let spare = usize::from(members.quorums().replicas() - members.quorums().election_quorum());
        let are_awake = self.machines.iter().all(|machine| machine.paused_until <= now());
        let is_possible = self.plan.leadership == Leadership::Elected && spare > 0 && are_awake;
        let Some(leader) = self.leader().filter(|_| is_possible) else { return };
        let mut others: Vec<Host> = (0..self.machines.len()).filter(|host| *host != leader).collect();

        // The read begins a round, and the others answer it only when the leader sleeps.
        let asleep = self.plan.iteration_delay + 1;
        for &other in &others {
            self.machines[other].paused_until = now() + asleep;
        }
        self.ask_to_read(leader);
        let until = now() + SLEEP_MAX;
        self.during_faults(asleep, move |cluster| cluster.machines[leader].paused_until = until);

        let followers: Vec<Host> =
            (0..among(spare)).map(|_| others.swap_remove(among(others.len()))).collect();
        self.during_faults(2 * self.plan.tick + STEP, move |cluster| {
            let cut = cluster.links_across(&[&[leader], &followers[..]].concat());
            network(|network| network.cut(&cut));
            cluster.sleep_on(Sleep { leader, followers, cut, until });
        });
    }

    fn sleep_on(&mut self, sleep: Sleep) {
        let Some(sleeper) = self.machines[sleep.leader].replica().filter(|_| now() < sleep.until) else {
            return network(|network| network.mend(&sleep.cut));
        };
        if self.oracle.term(self.oracle.last()) > sleeper.term() {
            return self.wake(sleep);
        }
        self.during_faults(STEP, |cluster| cluster.sleep_on(sleep));
    }

    fn wake(&mut self, Sleep { leader, followers, cut, .. }: Sleep) {
        count(Happened::LeadersThatOverslept);
        self.node_note(leader, || "wakes up after another leader has committed".to_owned());
        self.machines[leader].paused_until = 0;
        // A node reads its connections in any order, so this read may come before the old answers.
        self.ask_to_read(leader);
        self.life(leader).inbox.rotate_right(1);
        for follower in followers {
            self.during_faults(below(AWAKE), move |cluster| cluster.ask_to_read(follower));
        }
        self.during_faults(AWAKE, move |_| network(|network| network.mend(&cut)));
    }

    fn ask_to_read(&mut self, host: Host) {
        let key = &self.workload.clients.key();
        self.ask(host, 1000, Operation::Get { consistency: Consistency::Linearizable, key });
    }
}
