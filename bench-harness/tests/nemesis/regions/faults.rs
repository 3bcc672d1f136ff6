//! The faults of three members of one node each.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use bench_harness::model::plan::LinkSettings;

use super::callers::Callers;
use super::scene::{REGIONS, SITES, Scene};
use crate::clients::CALL;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Fault {
    /// Some directions of some links are cut, then others, and so on. Writes reach only some members, or come late.
    Cuts,
    /// Writes from one place stay at one member for a while. Readers at the second place ask that member, and those
    /// at the third do not. Only the write-back of a read keeps them in agreement.
    HalfWrites,
    /// Each direction has a delay of its own.
    SlowLinks,
    /// No client and no replicator reaches one member.
    Isolation,
    Pause,
    Kill,
    KillOfAll,
    /// A member comes back empty. It is removed by force, and added again.
    LostDisk,
    /// A member is removed in order, and an empty one is added.
    Replacement,
    /// No replicator runs during one of the others, so that it cannot hide what clients leave undone.
    StoppedReplicators,
}

const ROUND: [Fault; 9] = {
    use Fault::*;
    [Cuts, HalfWrites, SlowLinks, Isolation, Pause, Kill, KillOfAll, LostDisk, Replacement]
};

pub(super) struct Nemesis {
    random: fastrand::Rng,
    pub(super) tally: BTreeMap<Fault, u64>,
}

impl Nemesis {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: fastrand::Rng::with_seed(seed), tally: BTreeMap::new() }
    }

    /// Injects and heals each fault once, in a random order.
    pub(super) fn round(&mut self, scene: &mut Scene, callers: &Callers) {
        let mut faults = ROUND;
        self.random.shuffle(&mut faults);
        for (at, fault) in faults.into_iter().enumerate() {
            if at % 2 == 1 || fault == Fault::HalfWrites {
                REGIONS.into_iter().for_each(|region| assert_eq!(scene.stop_replicator(region), None));
                *self.tally.entry(Fault::StoppedReplicators).or_default() += 1;
            }
            self.inject(scene, callers, fault);
            *self.tally.entry(fault).or_default() += 1;
            scene.start_replicators();
            callers.wait_for_answers(&format!("after {fault:?}"));
            self.rest(CALL / 2);
            scene.check_up();
        }
    }

    fn inject(&mut self, scene: &mut Scene, callers: &Callers, fault: Fault) {
        let member = self.random.choice(REGIONS).unwrap();
        let go_on = || callers.wait_for_answers(&format!("during {fault:?} of member {member}"));
        match fault {
            Fault::Cuts => {
                for _ in 0..3 {
                    let cut = directions().filter(|_| self.random.u8(..3) == 0);
                    cut.for_each(|(from, to)| scene.proxy().cut(from, to).unwrap());
                    self.rest(2 * CALL);
                    scene.proxy().heal_all();
                }
            }
            Fault::HalfWrites => {
                let (others, proxy) = ([member % 3 + 1, (member + 1) % 3 + 1], scene.proxy());
                proxy.cut(SITES[1], others[0]).unwrap();
                proxy.cut(SITES[2], member).unwrap();
                for _ in 0..20 {
                    others.into_iter().for_each(|other| proxy.cut(SITES[0], other).unwrap());
                    callers.wait_for_calls(20);
                    others.into_iter().for_each(|other| proxy.heal(SITES[0], other).unwrap());
                    callers.wait_for_calls(20);
                }
                proxy.heal_all();
            }
            Fault::SlowLinks => {
                for (from, to) in directions() {
                    let delay = Duration::from_millis(self.random.choice([0, 0, 5, 40]).unwrap());
                    scene.proxy().set(from, to, LinkSettings { delay, ..LinkSettings::default() }).unwrap();
                }
                go_on();
                self.rest(2 * CALL);
                directions()
                    .for_each(|(from, to)| scene.proxy().set(from, to, LinkSettings::default()).unwrap());
            }
            Fault::Isolation => {
                let cut = directions().filter(|(from, to)| [from, to].contains(&&member));
                cut.for_each(|(from, to)| scene.proxy().cut(from, to).unwrap());
                go_on();
                self.rest(CALL);
                scene.proxy().heal_all();
            }
            Fault::Pause => {
                scene.cluster(member).pause(1).unwrap();
                go_on();
                self.rest(CALL);
                scene.cluster(member).resume(1).unwrap();
            }
            Fault::Kill => {
                scene.cluster(member).kill(1).unwrap();
                go_on();
                self.rest(CALL);
                scene.cluster(member).restart(1).unwrap();
            }
            Fault::KillOfAll => {
                REGIONS.into_iter().for_each(|member| scene.cluster(member).kill(1).unwrap());
                self.rest(CALL);
                REGIONS.into_iter().for_each(|member| scene.cluster(member).restart(1).unwrap());
            }
            Fault::LostDisk | Fault::Replacement => {
                if fault == Fault::Replacement {
                    scene.remove(member, false);
                    go_on();
                }
                scene.lose_disk(member);
                callers.reconnect();
                go_on();
                if fault == Fault::LostDisk {
                    scene.remove(member, true);
                }
                scene.add(member);
            }
            Fault::StoppedReplicators => unreachable!("it only goes with other faults"),
        }
    }

    fn rest(&mut self, time_max: Duration) {
        thread::sleep(time_max.mul_f64(self.random.f64()));
    }
}

/// Both directions of all links.
fn directions() -> impl Iterator<Item = (u8, u8)> {
    let ends = || REGIONS.into_iter().chain(SITES);
    let all = ends().flat_map(move |from| ends().map(move |to| (from, to)));
    all.filter(|(from, to)| from != to && (REGIONS.contains(from) || REGIONS.contains(to)))
}
