//! The end of a run: the faults end, and the cluster must work again.

use quorate_protocol::Leadership;

use super::Cluster;
use super::configurations::MemberSet;
use super::machine::Machine;
use super::schedule::{Host, MILLISECOND, Moment, SECOND};
use super::trace::Line;

/// Limit of simulated time until a healed cluster works again.
const LIVENESS_BOUND: Moment = 10 * SECOND;

impl Cluster {
    /// Ends the faults. First max(n, e) nodes are healed and must work, then all nodes. Returns the time that
    /// the first group needed.
    pub(super) fn heal(&mut self) -> Moment {
        self.upgrade();
        self.stop_changes();
        (self.is_faulty, self.network.is_faulty) = (false, false);
        (0..self.plan.members()).for_each(|host| self.ask_and_depart(host));
        // A cluster that has not formed needs all its nodes.
        let knows = |member: &Machine| member.has_formed || member.harm.is_some();
        let has_formed = self.members.iter().all(knows) || self.plan.m == 1;
        let healed_after = if has_formed {
            let healed = self.some_to_heal();
            self.heal_these(healed)
        } else {
            0
        };
        self.heal_these((0..self.plan.members()).collect());
        self.wait("a change of the members does not settle", |cluster| {
            cluster.oracle.configurations.is_settled()
        });
        self.check_clocks();
        self.change_when_healed();
        self.miss_one();
        self.leave_few();
        self.heal_these((0..self.plan.members()).collect());
        self.come_to_rest();
        healed_after
    }

    /// Selects max(n, e) voting members, with the configured leader among them. Nodes that have lost no data
    /// come first: a node that has lost data may need the help of a node outside of this group, and a
    /// replaced disk that is not admitted does not count. While a change of the members has not settled, the
    /// group has enough of the old and of the new ones.
    fn some_to_heal(&mut self) -> Vec<Host> {
        let mut ranked: Vec<(u8, u64, Host)> = (0..self.plan.members())
            .map(|host| {
                let rank = match &self.members[host].harm {
                    _ if self.plan.configured_leader() == Some(host) => 0,
                    None => 1,
                    Some(_) => 2 + u8::from(self.is_mute(host)),
                };
                (rank, self.random.next(), host)
            })
            .collect();
        ranked.sort_unstable();
        let counting = self.oracle.counting();
        let mut hosts: Vec<Host> = Vec::new();
        for (.., host) in ranked {
            let lacks = |members: &&MemberSet| {
                let (quorums, voters) = (members.quorums(), hosts.iter().filter(|its| members.votes(**its)));
                let needed = match self.plan.leadership {
                    Leadership::Configured(_) => quorums.quorum(),
                    Leadership::Elected => quorums.quorum().max(quorums.election_quorum()),
                };
                members.votes(host) && voters.count() < usize::from(needed)
            };
            if counting.iter().any(lacks) {
                hosts.push(host);
            }
        }
        hosts.sort_unstable();
        hosts
    }

    /// Heals these nodes, isolates the others, and waits until all healed nodes have applied a new write.
    pub(super) fn heal_these(&mut self, healed: Vec<Host>) -> Moment {
        let began = self.schedule.now;
        let shown: Vec<Host> = healed.iter().map(|host| host + 1).collect();
        self.trace.note(began, Line::World(format!("healed: {shown:?}")));
        self.healed = healed;
        (self.healed_at, self.written_since_healed) = (began, None);
        for host in 0..self.plan.members() {
            let is_healed = self.healed.contains(&host);
            let member = &mut self.members[host];
            (member.paused_until, member.stalled_until, member.full_until) = (0, 0, 0);
            (member.fails_sync, member.crashes_ahead_of_disk) = (false, false);
            if is_healed {
                self.start(host);
            } else if self.random.below(2) == 0 {
                self.end_life(host, None, "stays away");
            }
        }
        for from in 0..self.plan.members() {
            for to in 0..self.plan.members() {
                match self.healed.contains(&from) && self.healed.contains(&to) {
                    true => self.network.mend_all(from, to, &mut self.schedule, &mut self.random),
                    false => self.network.keep_cut(from, to),
                }
            }
        }
        self.wait("the healed nodes do not apply a new write", |cluster| {
            let members = cluster.oracle.configurations.newest();
            let mut healed = cluster.healed.iter().filter(|host| members.has_host(**host));
            cluster
                .written_since_healed
                .is_some_and(|index| healed.all(|host| cluster.applied(*host) >= index))
        });
        self.schedule.now - began
    }

    /// Stops the clients, and checks that all members reach the same state. Nodes that were removed must not
    /// lead.
    fn come_to_rest(&mut self) {
        self.is_quiet = true;
        self.check_sweeps();
        let is_at_rest = |cluster: &Self| {
            let last = cluster.oracle.last();
            let members = cluster.oracle.configurations.newest();
            cluster.replicas().all(|(host, replica)| {
                let is_complete = replica.applied() == last && replica.durable() == last;
                match members.has_host(host) {
                    true => is_complete && (replica.is_voting() || !members.votes(host)),
                    false => !replica.is_leader(),
                }
            })
        };
        self.wait("the nodes do not come to rest, or one does not vote", is_at_rest);
        for host in 0..self.plan.members() {
            self.check_store(host, self.applied(host));
        }
        self.check_counters();
        self.wait("a node has requests of clients that have gone", Self::nobody_is_busy);
        self.wait("a watcher is not told everything", Self::watchers_know_everything);
    }

    /// The longest time that healing may take. It is longer if nodes need longer to store their votes.
    pub(super) fn liveness_bound(&self) -> Moment {
        LIVENESS_BOUND + 100 * self.plan.disk.hard_state_sync
    }

    pub(super) fn wait(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        self.wait_within(self.liveness_bound(), what, done);
    }

    pub(super) fn wait_within(&mut self, bound: Moment, what: &str, done: impl Fn(&Self) -> bool) {
        let until = self.schedule.now + bound;
        while !done(self) {
            assert!(self.schedule.now < until, "{what} within {} s", bound / SECOND);
            self.run_until(self.schedule.now + 10 * MILLISECOND);
        }
    }
}
