//! The schedules that break a simpler design, step by step, with real stores and the client's own code.

use std::mem::swap;
use std::pin::{Pin, pin};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures_lite::future::{block_on, poll_once};
use quorate_client::Error;
use quorate_client::regions::{ClusterIndex, Mode, Named, Network, Quorum, Until, add, remove, replicate};
use quorate_client::shards::Boxed;
use quorate_protocol::extension::ValueKind;
use quorate_protocol::region::{
    Answer, Content, Micros, Outcome, Request, Stage, Stamp, State, Step, Version,
};
use quorate_protocol::response::Refusal;
use smol::channel::{self, Sender};

use super::log::{KEY, Log, carry, exchange_all, regions, upgraded};
use crate::sim::world::seed::instant;
use crate::support::mutant::{Mutant, shows};

const WITHIN: Duration = Duration::from_secs(1);

type Asked = (ClusterIndex, Request, Sender<Result<Answer, Refusal>>);

/// A network whose requests wait until the test lets a region answer.
#[derive(Default)]
struct Waiting(Mutex<Vec<Asked>>);

impl Network for Waiting {
    fn ask(&self, to: ClusterIndex, request: Request, _: Duration) -> Boxed<'_, Result<Answer, Error>> {
        let (sender, answer) = channel::bounded(1);
        self.0.lock().unwrap().push((to, request, sender));
        Box::pin(async move { answer.recv().await.map_err(|_| Error::Deadline)?.map_err(Error::Refused) })
    }

    fn pause(&self, _: Duration) -> Boxed<'_, ()> {
        Box::pin(async {})
    }

    fn now(&self) -> Instant {
        instant(0)
    }

    fn wall_clock(&self) -> Micros {
        1
    }
}

impl Waiting {
    /// Lets these regions answer what a call has asked them so far. Returns the call's result if it then ends.
    fn answer<T>(
        &self,
        call: &mut Pin<&mut impl Future<Output = T>>,
        logs: &mut [Log],
        sites: &[ClusterIndex],
    ) -> Option<T> {
        block_on(poll_once(&mut *call)).or_else(|| {
            for (to, request, answer) in self.0.lock().unwrap().extract_if(.., |(to, ..)| sites.contains(to))
            {
                if !answer.is_closed() {
                    answer.try_send(logs[to].answer(request)).unwrap();
                }
            }
            block_on(poll_once(call))
        })
    }

    /// Lets the requests to a region fail.
    fn fail(&self, site: ClusterIndex) {
        self.0.lock().unwrap().retain(|(to, ..)| *to != site);
    }

    /// Lets these regions answer until the call ends.
    fn finish<T>(
        &self,
        mut call: Pin<&mut impl Future<Output = T>>,
        logs: &mut [Log],
        sites: &[ClusterIndex],
    ) -> T {
        (0..100).find_map(|_| self.answer(&mut call, logs, sites)).expect("the call ends")
    }
}

fn of_client(time: Micros, value: Option<&str>) -> Step {
    let content = value.map(|value| Content { kind: ValueKind::STRING, deadline: None, value: value.into() });
    Step::Put(Version { key: KEY.into(), stamp: Stamp { time, writer: 99, ..Stamp::default() }, content })
}

fn abd(quorums: (usize, usize)) -> (Quorum, Waiting) {
    (Quorum::new(3, quorums, Mode::TwoRounds, 77).unwrap(), Waiting::default())
}

fn read(logs: &mut [Log], sites: &[ClusterIndex]) -> Option<Vec<u8>> {
    let (quorum, network) = abd((2, 2));
    network.finish(pin!(quorum.get(&network, KEY, WITHIN)), logs, sites).unwrap().value
}

fn two_names() -> [Named; 2] {
    ["r0", "r1"].map(|name| (name.to_owned(), vec!["host:1".to_owned()]))
}

/// Removes the first region by force, and lets an empty cluster join in its place.
fn replace_first(logs: &mut [Log; 3]) {
    let State { mut roster, own, .. } = logs[0].state();
    roster.remove(own);
    logs[0] = Log::new(9);
    let own = logs[0].take_seat(&mut roster);
    logs.iter_mut().for_each(|log| _ = log.step(Step::Join { roster: roster.clone(), own, is_first: false }));
}

#[test]
fn a_write_with_a_slow_clock_beats_what_its_region_has_seen() {
    shows(Mutant::StampFromWallClock, || {
        let mut logs = regions::<2>();
        logs[0].now += 100;
        logs[0].write(Some("old"));
        exchange_all(&mut logs);
        logs[1].write(Some("new"));
        exchange_all(&mut logs);
        assert_eq!(logs.each_ref().map(|log| (log.value(), log.state().conflicts)), [(Some("new"), 0); 2]);
    });
}

#[test]
fn regions_that_write_in_the_same_microsecond_become_equal_and_count_a_conflict() {
    shows(Mutant::NoWriterInOrder, || {
        let mut logs = regions::<2>();
        logs[0].write(Some("one"));
        logs[1].write(Some("other"));
        exchange_all(&mut logs);
        assert_eq!(logs.each_ref().map(Log::value), [Some("other"); 2]);
        assert_eq!(logs[1].state().conflicts, 1);
    });
}

#[test]
fn a_tombstone_stays_while_a_page_with_the_old_value_can_still_be_merged() {
    shows(Mutant::TombstoneGoesOnceAllHaveIt, || {
        let [mut deleter, mut writer] = regions();
        writer.write(Some("old"));
        let delayed = writer.page(&deleter, 0);
        deleter.now += 1;
        deleter.write(None);
        carry(&deleter, &mut writer);
        assert_eq!(deleter.step(Step::Merge(writer.page(&deleter, delayed.through))), Outcome::Merged(0));
        deleter.tidy();
        deleter.step(Step::Merge(delayed));
        assert_eq!(deleter.value(), None);
    });
}

#[test]
fn a_page_that_arrives_after_the_tombstone_has_gone_is_refused() {
    shows(Mutant::LatePageMerged, || {
        let mut logs = regions::<2>();
        logs[0].write(Some("old"));
        let delayed = logs[0].page(&logs[1], 0);
        logs[0].write(None);
        exchange_all(&mut logs);
        logs[1].tidy();
        logs[1].step(Step::Merge(delayed));
        assert_eq!(logs[1].version(), None);
    });
}

#[test]
fn a_value_of_a_client_that_arrives_after_the_tombstone_has_gone_is_refused_also_by_a_new_member() {
    shows(Mutant::NoFloor, || {
        let mut logs = regions();
        logs[1].step(of_client(6, None));
        exchange_all(&mut logs);
        logs.iter_mut().for_each(Log::tidy);
        replace_first(&mut logs);
        exchange_all(&mut logs);
        for log in &mut logs {
            assert_eq!((log.step(of_client(5, Some("old"))), log.version()), (Outcome::BelowFloor, None));
        }
    });
}

#[test]
fn a_read_with_two_rounds_finds_what_an_earlier_one_has_found() {
    let mut logs = regions::<3>();
    logs[0].step(of_client(5, Some("new")));
    assert_eq!(
        [read(&mut logs, &[0, 1]), read(&mut logs, &[1, 2])],
        [Some(b"new".into()), Some(b"new".into())]
    );
}

#[test]
fn a_new_member_serves_only_once_it_has_copied_from_all_others() {
    shows(Mutant::EmptyMemberCounts, || {
        let mut logs = regions();
        logs[..2].iter_mut().for_each(|log| _ = log.step(of_client(5, Some("kept"))));
        replace_first(&mut logs);
        for from in [2, 1] {
            assert_eq!(logs[0].state().stage, Stage::Copying);
            let [from, to] = logs.get_disjoint_mut([from, 0]).unwrap();
            carry(from, to);
        }
        assert_eq!((logs[0].state().stage, read(&mut logs, &[0, 2])), (Stage::Serving, Some(b"kept".into())));
    });
}

#[test]
fn the_answer_of_a_replaced_member_does_not_count_with_one_from_after_the_copy() {
    let (mut logs, (quorum, network)) = (regions(), abd((2, 2)));
    let mut write = pin!(quorum.put(&network, (KEY, Some(b"new")), WITHIN));
    assert_eq!(network.answer(&mut write, &mut logs, &[0, 1]), None);
    assert_eq!(network.answer(&mut write, &mut logs, &[0]), None);
    assert_eq!(logs[0].value(), Some("new"));
    replace_first(&mut logs);
    exchange_all(&mut logs);
    assert_eq!(network.answer(&mut write, &mut logs, &[1]), None);
    assert_eq!(network.finish(write, &mut logs, &[2]).unwrap().copies, 2);
}

#[test]
fn a_slow_read_does_not_find_a_value_whose_tombstone_has_gone_meanwhile() {
    for (quorums, mode) in [((2, 2), Mode::TwoRounds), ((1, 3), Mode::TwoRounds), ((2, 2), Mode::OneRound)] {
        let (mut logs, network) = (regions::<3>(), Waiting::default());
        let quorum = Quorum::new(3, quorums, mode, 77).unwrap();
        logs.iter_mut().for_each(|log| _ = log.step(of_client(5, Some("old"))));
        logs[3 - quorums.0..].iter_mut().for_each(|log| _ = log.step(of_client(6, None)));
        let mut read = pin!(quorum.get(&network, KEY, WITHIN));
        assert_eq!(network.answer(&mut read, &mut logs, &[0, 1][..quorums.1 - 1]), None);
        exchange_all(&mut logs);
        logs[2].tidy();
        assert_eq!(network.answer(&mut read, &mut logs, &[2]), None);
        assert_eq!(network.finish(read, &mut logs, &[0, 1, 2]).unwrap().value, None);
    }
}

/// After such a refusal, a client that has lost an earlier try says that the outcome is unknown.
#[test]
fn the_repetition_of_a_stored_write_is_refused_for_good_once_it_is_below_the_floor() {
    let [mut log] = regions();
    log.step(of_client(1, Some("seen")));
    log.write(None);
    log.tidy();
    let refusal = log.answer(Request::Step(of_client(1, Some("seen")))).unwrap_err();
    assert!(matches!(refusal, Refusal::BadRequest(_)), "{refusal:?}");
}

#[test]
fn a_region_does_not_leave_by_force_unless_another_learns_of_it() {
    let mut logs = regions::<2>();
    let network = Waiting::default();
    let named = two_names();
    let mut removal = pin!(remove(&network, &named, (0, true), &|_, _, _| {}));
    assert_eq!(network.answer(&mut removal, &mut logs, &[0]), None);
    network.fail(1);
    network.finish(removal, &mut logs, &[0]).unwrap_err();
    assert_eq!(logs[0].state().stage, Stage::Serving);
}

#[test]
fn a_cluster_that_has_left_unknown_to_the_others_does_not_get_its_old_seat() {
    let mut logs = regions::<2>();
    let network = Waiting::default();
    let named = two_names();
    logs[0].write(Some("kept"));
    exchange_all(&mut logs);
    // The only region that knew of the removal has lost its disk.
    let State { mut roster, own, .. } = logs[0].state();
    roster.remove(own);
    logs[0].step(Step::Learn(roster));
    logs[0].tidy();
    logs[0].write(None);
    let adds =
        |logs: &mut [Log]| network.finish(pin!(add(&network, &named, None, &|_, _, _| {})), logs, &[0, 1]);
    assert!(adds(&mut logs).unwrap_err().to_string().contains("regions remove r0"));
    network.finish(pin!(remove(&network, &named, (0, false), &|_, _, _| {})), &mut logs, &[0, 1]).unwrap();
    adds(&mut logs).unwrap();
    assert_eq!(logs[0].value(), Some("kept"));
}

#[test]
fn a_replicator_upgrades_both_regions_and_goes_on_where_their_pages_have_ended() {
    let mut logs = regions::<2>();
    logs[0].write(Some("in a page"));
    exchange_all(&mut logs);
    logs[0].write(Some("in a parcel"));
    assert_eq!(logs.each_ref().map(|log| log.own().is_upgraded()), [false; 2]);
    let network = Waiting::default();
    network.finish(pin!(replicate(&network, (0, 1), Until::CaughtUp, &|_| {})), &mut logs, &[0, 1]).unwrap();
    assert_eq!(
        logs.each_ref().map(|log| (log.own().is_upgraded(), log.value())),
        [(true, Some("in a parcel")); 2]
    );
}

#[test]
fn a_replicator_ends_if_its_sender_is_replaced_as_positions_begin_again() {
    let (mut logs, network) = (upgraded(), Waiting::default());
    let mut replicator = pin!(replicate(&network, (0, 1), Until::Dropped, &|_| {}));
    (0..5).for_each(|_| assert_eq!(network.answer(&mut replicator, &mut logs, &[0, 1]), None));
    replace_first(&mut logs);
    network.finish(replicator, &mut logs, &[0, 1]).unwrap_err();
}

#[test]
fn a_new_region_joins_only_once_all_others_keep_their_tombstones_for_it() {
    let ([first, second], network) = (regions(), Waiting::default());
    let mut logs = [Log::new(2), first, second];
    let named = ["r2", "r0", "r1"].map(|name| (name.to_owned(), vec!["host:1".to_owned()]));
    let mut addition = pin!(add(&network, &named, None, &|_, _, _| {}));
    while logs[0].store.region().is_none() {
        assert_eq!(network.answer(&mut addition, &mut logs, &[0, 1, 2]), None);
    }
    assert_eq!(logs.each_ref().map(|log| log.state().roster.regions().count()), [3; 3]);
}

#[test]
fn a_region_is_not_removed_on_the_pages_of_a_deposed_leader() {
    let mut logs = regions::<2>();
    let network = Waiting::default();
    let named = two_names();
    let [mut deposed, _] = regions();
    logs[0].write(Some("last"));
    let mut removal = pin!(remove(&network, &named, (0, false), &|_, _, _| {}));
    while logs[0].state().stage != Stage::Closed {
        assert_eq!(network.answer(&mut removal, &mut logs, &[0, 1]), None);
    }
    swap(&mut logs[0], &mut deposed);
    network.finish(removal, &mut logs, &[0, 1]).unwrap_err();
    assert_eq!(logs[1].state().roster.regions().count(), 2);
}
