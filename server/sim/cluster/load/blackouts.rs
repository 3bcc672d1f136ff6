//! The network drops packets for a while. A call must succeed soon after its return, however long it was away.
//!
//! Each seed draws a cluster, the links that fail, the length of the blackout, and a load.

use std::ops::Range;
use std::rc::Rc;

use quorate_protocol::Quorums;

use super::application::{Application, Profile, connect};
use crate::sim::cluster::{cluster, locks};
use crate::sim::world::campaign::{Campaign, expect};
use crate::sim::world::faults::Links;
use crate::sim::world::network::{Host, network};
use crate::sim::world::peers::STUCK_LINKS;
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::{self, MILLISECOND, Moment, SECOND, below, count, note, now, one_in, one_of};
use crate::sim::world::tasks::sleep;
use crate::support::mutant::Mutant;

/// The first write succeeds within this time. It may need new connections and an election.
const RECOVERY_MAX: Moment = 2 * SECOND;

/// A lock with the default TTL is kept through a blackout of this length, whenever that begins.
const LOCK_OUTLASTS: Moment = 4 * SECOND;

/// Writes begin at this interval until one has succeeded.
const WRITE_INTERVAL: Moment = 50 * MILLISECOND;

/// They end on both sides of each of TCP's retransmissions, and of the time after which a node's kernel gives up.
const LENGTHS: [Range<Moment>; 3] = [0..4 * SECOND, 0..16 * SECOND, 16 * SECOND..45 * SECOND];

const CAMPAIGN: Campaign = Campaign {
    test: "sim::cluster::load::blackouts::many",
    run: |_| Case::draw().run(),
    sample: 16,
    seconds: 0,
    common_events: &["Writes", STUCK_LINKS],
    events: || Scope::COUNTED.into(),
    mutants: &[Mutant::SilentLinkKept, Mutant::SilentAddressAwaited],
};

/// The links that drop all packets.
#[derive(Clone, Copy, Debug)]
enum Scope {
    BetweenNodes,
    /// Those between the leader and the other nodes.
    Leader,
    /// Those between a follower and the other nodes. Only n nodes run, so writes need it.
    NeededFollower,
    /// Those between the application and the nodes.
    Client,
    Everything,
}

impl Scope {
    const ALL: [Self; 5] =
        [Self::BetweenNodes, Self::Leader, Self::NeededFollower, Self::Client, Self::Everything];
    const COUNTED: [&str; 5] = [
        "blackouts between the nodes",
        "blackouts of the leader",
        "blackouts of a needed follower",
        "blackouts of the client",
        "blackouts of everything",
    ];

    fn links(self, client: Host, leader: Host, follower: Host) -> Links {
        let nodes = cluster(|cluster| cluster.hosts(1));
        let hosts = || nodes.clone().chain([client]);
        let links = hosts().flat_map(|from| hosts().map(move |to| (from, to)));
        let fails = |ends: [Host; 2]| match self {
            Self::BetweenNodes => !ends.contains(&client),
            Self::Leader => !ends.contains(&client) && ends.contains(&leader),
            Self::NeededFollower => !ends.contains(&client) && ends.contains(&follower),
            Self::Client => ends.contains(&client),
            Self::Everything => true,
        };
        links.filter(|&(from, to)| fails([from, to])).collect()
    }
}

#[derive(Clone, Copy, Debug)]
struct Case {
    quorums: Quorums,
    scope: Scope,
    length: Moment,
    round_trip: Moment,
    /// The load before and during the blackout; zero for an idle application.
    calls_per_second: u64,
    value_bytes: u64,
}

impl Case {
    fn draw() -> Self {
        let (m, n) = one_of(&[(3, 2), (3, 2), (3, 2), (3, 3), (2, 2), (5, 3), (5, 4)]);
        let lengths = &LENGTHS[seed::among(LENGTHS.len())];
        let length =
            if one_in(5) { LOCK_OUTLASTS } else { lengths.start + below(lengths.end - lengths.start) };
        Self {
            quorums: Quorums::new(m, n).unwrap(),
            scope: one_of(&Scope::ALL),
            length,
            round_trip: one_of(&[0, 0, 2, 20]) * MILLISECOND,
            calls_per_second: one_of(&[0, 1, 10]),
            value_bytes: one_of(&[20, 20, 4000]),
        }
    }

    fn run(self) {
        note(|| format!("PLAN: {self:?}"));
        count(Scope::COUNTED[self.scope as usize]);
        let mut plan = super::healthy_plan(self.quorums);
        plan.network.delay += self.round_trip / 2;
        // A client's kernel takes about 15 minutes to give up a connection.
        if matches!(self.scope, Scope::Client) && !one_in(4) {
            plan.network.timeout = 900 * SECOND;
        }
        super::run(plan, async move {
            let machine = ClientMachine::new(1, 0);
            let application = Application::start(machine, Profile::writes(self.value_bytes)).await;
            let load = (self.calls_per_second > 0).then(|| application.offer(self.calls_per_second));
            let guard = connect(machine).lock(locks::LOCK).try_once().await.unwrap().unwrap();
            sleep(SECOND + below(4 * SECOND)).await;
            self.black_out(machine.host).await;
            drop(load);
            self.check_recovery(&application).await;
            if self.length <= LOCK_OUTLASTS {
                sleep(LOCK_OUTLASTS).await;
                expect(guard.is_held(), format_args!("a lock is lost: {self:?}"));
            }
            application.drain().await;
        });
    }

    async fn black_out(self, client: Host) {
        let leader = cluster(|cluster| cluster.leader()).expect("a healthy cluster has a leader");
        let replicas = usize::from(self.quorums.replicas());
        let node_after_leader = |further: usize| (leader + further) % replicas;
        if matches!(self.scope, Scope::NeededFollower) {
            for further in self.quorums.quorum().into()..replicas {
                cluster(|cluster| cluster.kill(node_after_leader(further), None));
            }
        }
        let links = self.scope.links(client, leader, node_after_leader(1));
        note(|| "FAULT: the blackout begins".to_owned());
        network(|network| network.cut(&links));
        sleep(self.length).await;
        network(|network| network.mend(&links));
        note(|| "HEALED".to_owned());
    }

    async fn check_recovery(self, application: &Rc<Application>) {
        let (returned, successes) = (now(), application.successes());
        while application.successes() == successes {
            expect(
                now() < returned + RECOVERY_MAX,
                format_args!("no write succeeds soon after a blackout: {self:?}"),
            );
            application.begin_call();
            sleep(WRITE_INTERVAL).await;
        }
        note(|| format!("a write succeeds after {} ms", (now() - returned) / MILLISECOND));
    }
}

fn usual(scope: Scope, length: Moment) -> Case {
    let quorums = Quorums::new(3, 2).unwrap();
    Case { quorums, scope, length, round_trip: 0, calls_per_second: 1, value_bytes: 20 }
}

#[test]
fn writes_resume_before_tcp_repeats_its_packets() {
    crate::support::mutant::shows(Mutant::SilentLinkKept, || {
        seed::begin(0, false);
        usual(Scope::BetweenNodes, 7 * SECOND).run();
    });
}

#[test]
fn a_lock_with_the_default_ttl_outlasts_a_blackout_of_4_seconds() {
    for (seed, scope) in (0..).zip(Scope::ALL) {
        seed::begin(seed, false);
        usual(scope, LOCK_OUTLASTS).run();
    }
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn many_clusters_are_back_as_soon_as_their_network() {
    CAMPAIGN.run_many();
}

#[test]
#[ignore = "night: searches for known bugs"]
fn known_bugs_are_found() {
    CAMPAIGN.find_known_bugs();
}
