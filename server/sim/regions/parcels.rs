//! What upgraded regions do about full memory, earlier copies, wrong clocks and renewals, step by step
//! (R41, R42, R43).

use quorate_protocol::extension::{Action, Expiry, ValueKind};
use quorate_protocol::health::ProblemKind::{self, *};
use quorate_protocol::region::{Answer, LAG_MS_MAX, Outcome, Position, Roster, Size, Stage, Step};

use super::PREFIX;
use super::log::{KEY, Log, NOW, carry, exchange_all, regions, upgraded};
use crate::node::regions::health::problems;
use crate::storage::store::Growth;
use crate::support::mutant::{Mutant, shows};

const HOUR: u64 = 3_600_000;
const YEAR: u64 = 365 * 24 * HOUR;

fn set(expiry: Expiry) -> Action<'static> {
    Action::Put { value: b"value", kind: ValueKind::STRING, expiry }
}

fn other_key(number: u64) -> Vec<u8> {
    format!("s/{number}").into()
}

fn kinds(log: &Log) -> Vec<ProblemKind> {
    problems(&log.store, u64::MAX, log.now).iter().map(|problem| problem.kind).collect()
}

fn deliver(from: &Log, to: &mut Log) -> Outcome {
    to.step(Step::Deliver(from.parcel(to, to.merged(from))))
}

/// Delivers the next parcel as a leader without memory does.
fn sweep(from: &Log, to: &mut Log) {
    let mut parcel = from.parcel(to, to.merged(from));
    assert_eq!(to.store.make_partial(to.own(), &mut parcel, to.now).size(), Size::default());
    assert_eq!(to.step(Step::Deliver(parcel)), Outcome::Swept { through: from.state().last, is_full: true });
}

fn pass(logs: &mut [Log], ms: u64) {
    logs.iter_mut().for_each(|log| log.now += ms);
}

#[test]
fn a_full_region_applies_a_delete_that_comes_after_a_value_without_room() {
    let [mut eu, mut us] = upgraded();
    eu.write(Some("old"));
    carry(&eu, &mut us);
    eu.act(b"s/new", set(Expiry::Never));
    eu.write(None);
    sweep(&eu, &mut us);
    assert_eq!((us.value(), us.store.get(b"s/new")), (None, None));
    carry(&eu, &mut us);
    assert!(us.store.get(b"s/new").is_some());
}

#[test]
fn a_region_that_has_dropped_a_tombstone_does_not_take_its_value_from_a_third() {
    shows(Mutant::StaleValueMerged, || {
        let [mut eu, mut us, mut asia] = upgraded();
        eu.write(Some("old"));
        carry(&eu, &mut asia);
        eu.write(None);
        sweep(&eu, &mut us);
        deliver(&asia, &mut us);
        us.step(Step::Merge(asia.page(&us, 0)));
        assert_eq!(us.version(), None);
        carry(&eu, &mut asia);
        carry(&asia, &mut us);
    });
}

#[test]
fn a_parcel_from_before_a_purge_does_not_bring_the_value_back() {
    shows(Mutant::StaleValueMerged, || {
        let [mut eu, mut us] = upgraded();
        us.write(Some("old"));
        let delayed = us.parcel(&eu, 0);
        eu.now += 1;
        eu.write(None);
        carry(&eu, &mut us);
        eu.step(Step::Deliver(us.parcel(&eu, delayed.page.through)));
        eu.step(Step::Purge(Position::MAX));
        eu.step(Step::Deliver(delayed));
        assert_eq!(eu.version(), None);
    });
}

#[test]
fn a_deleted_value_from_before_a_purge_is_no_conflict_with_the_next_write() {
    shows(Mutant::StaleValueMerged, || {
        let [mut eu, mut us, mut asia] = upgraded();
        asia.write(Some("old"));
        carry(&asia, &mut eu);
        carry(&asia, &mut us);
        let delayed = us.parcel(&eu, 0);
        eu.write(None);
        for other in [&mut us, &mut asia] {
            carry(&eu, other);
            eu.step(Step::Deliver(other.parcel(&eu, other.state().last)));
        }
        eu.step(Step::Purge(Position::MAX));
        assert_eq!(eu.version(), None);
        eu.write(Some("new"));
        eu.step(Step::Deliver(delayed));
        assert_eq!(eu.state().conflicts, 0);
    });
}

#[test]
fn a_stale_parcel_is_merged_if_it_only_returns_the_winner_of_a_conflict() {
    let [mut eu, mut us, mut asia] = upgraded();
    us.write(Some("loses"));
    eu.now += 1;
    eu.write(Some("wins"));
    asia.now += 2;
    asia.act(b"s/other", Action::Delete);
    sweep(&asia, &mut eu);
    carry(&eu, &mut us);
    assert_eq!(deliver(&us, &mut eu), Outcome::Merged(us.state().last));
}

#[test]
fn a_region_warns_long_before_the_tombstones_for_an_absent_one_fill_it() {
    let [mut eu, _] = upgraded();
    let bytes_max = 256 << 10;
    eu.now += LAG_MS_MAX + 1;
    for number in 0.. {
        eu.act(&other_key(number), Action::Delete);
        if problems(&eu.store, bytes_max, eu.now)[0].kind == RegionFills {
            break;
        }
    }
    assert!((bytes_max / 8..bytes_max / 3).contains(&eu.store.memory_bytes()));
}

#[test]
fn an_earlier_copy_stays_closed_although_it_has_written_past_its_old_position() {
    let mut logs = upgraded::<2>();
    let mut copy = logs[1].copy();
    logs[1].write(Some("lost"));
    exchange_all(&mut logs);
    (0..10).for_each(|number| copy.act(&other_key(number), set(Expiry::Never)));
    assert_eq!(deliver(&logs[0], &mut copy), Outcome::EarlierCopy);
    assert_eq!((kinds(&copy.copy()), copy.state().stage), (vec![RegionEarlierCopy], Stage::Closed));
}

#[test]
fn an_earlier_copy_is_found_although_none_of_its_lost_changes_has_arrived() {
    let [mut eu, mut us] = upgraded();
    us.write(Some("old"));
    us.act(&[PREFIX, &[b'x'; 100]].concat(), set(Expiry::Never));
    let mut copy = us.copy();
    us.write(Some("lost"));
    assert_eq!(deliver(&us, &mut eu), Outcome::Merged(copy.state().last));
    assert_eq!(deliver(&eu, &mut copy), Outcome::EarlierCopy);
}

#[test]
fn the_digest_finds_a_difference_while_changes_are_under_way_and_until_it_is_mended() {
    let [mut eu, mut us] = upgraded();
    let mut copy = us.copy();
    us.act(b"s/lost", set(Expiry::Never));
    carry(&us, &mut eu);
    copy.write(Some("has the same position"));
    let mut logs = [eu.copy(), copy];
    for number in 0..8 {
        let [eu, us] = &mut logs;
        us.act(&other_key(number), set(Expiry::Never));
        carry(eu, us);
        eu.act(&other_key(100 + number), set(Expiry::Never));
        carry(us, eu);
    }
    assert_eq!(logs.each_ref().map(kinds), [[RegionDiffers]; 2]);
    pass(&mut logs, 1);
    [KEY, b"s/lost"].iter().for_each(|key| logs[0].act(key, Action::Delete));
    exchange_all(&mut logs);
    assert_eq!(logs.each_ref().map(kinds), [[]; 2]);
}

#[test]
fn a_last_page_does_not_count_as_such_after_a_page_that_was_read_later() {
    let [mut eu, mut us] = upgraded();
    eu.write(Some("old"));
    eu.act(&[PREFIX, &[b'x'; 100]].concat(), set(Expiry::Never));
    let delayed = eu.parcel(&us, 1);
    eu.write(Some("new"));
    us.now += 1;
    assert_eq!([deliver(&eu, &mut us), us.step(Step::Deliver(delayed))], [Outcome::Merged(2); 2]);
    assert_eq!((us.value(), us.state().peers[0].caught_up_at, kinds(&us)), (None, Some(NOW), vec![]));
}

#[test]
fn keys_that_a_wrong_clock_has_expired_stay_elsewhere_and_come_back() {
    let mut logs = upgraded();
    let [eu, us] = &mut logs;
    eu.act(KEY, set(Expiry::After(HOUR)));
    carry(eu, us);
    us.now += YEAR;
    us.expire();
    assert_eq!((us.value(), deliver(us, eu), kinds(eu)), (None, Outcome::ClockAhead, vec![RegionClock]));
    us.now -= YEAR;
    exchange_all(&mut logs);
    assert_eq!(logs.each_ref().map(|log| log.store.get(KEY).unwrap().deadline), [Some(NOW + HOUR); 2]);
    assert_eq!(logs.each_ref().map(kinds), [[]; 2]);
}

#[test]
fn after_a_wrong_clock_is_corrected_the_later_write_wins_and_not_the_busier_region() {
    let mut logs = upgraded::<2>();
    logs[1].now += YEAR;
    logs[1].act(b"s/ahead", set(Expiry::Never));
    logs[1].now -= YEAR;
    exchange_all(&mut logs);
    logs[0].act(b"s/ahead", Action::Delete);
    exchange_all(&mut logs);
    logs.iter_mut().for_each(Log::tidy);
    (0..10).for_each(|number| logs[0].act(&other_key(number), set(Expiry::Never)));
    logs[0].write(Some("earlier"));
    pass(&mut logs, 3000);
    logs[1].write(None);
    exchange_all(&mut logs);
    for log in &logs {
        assert_eq!((log.value(), log.store.get(b"s/ahead"), log.own().floor()), (None, None, 0));
        assert_eq!(log.own().stamps_ahead_ms(NOW), YEAR);
    }
}

#[test]
fn the_floor_does_not_climb_the_tombstones_of_a_clock_that_was_ahead() {
    let mut logs = upgraded::<2>();
    for number in 0..60 {
        logs[1].now += 1000;
        logs[1].act(&other_key(number), Action::Delete);
    }
    logs[1].now = NOW;
    exchange_all(&mut logs);
    logs.iter_mut().for_each(Log::tidy);
    assert_eq!(logs.each_ref().map(kinds), [[]; 2]);
    let full = &logs[0].store;
    assert_eq!(
        problems(full, full.memory_bytes(), NOW)[0].kind,
        RegionClock,
        "they are named if they fill it"
    );
    pass(&mut logs, HOUR);
    exchange_all(&mut logs);
    logs.iter_mut().for_each(Log::tidy);
    assert_eq!(logs.each_ref().map(|log| log.state().tombstones), [0; 2]);
}

#[test]
fn an_earlier_copy_that_is_the_last_region_is_not_told_to_delete_its_keys() {
    let mut logs = upgraded::<2>();
    let mut copy = logs[1].copy();
    logs[1].write(Some("lost"));
    exchange_all(&mut logs);
    deliver(&logs[0], &mut copy);
    let mut roster = copy.state().roster;
    roster.remove(logs[0].state().own);
    copy.step(Step::Learn(roster));
    let text = &problems(&copy.store, u64::MAX, NOW)[0].text;
    assert!(text.contains("regions remove r1") && !text.contains("delete"), "{text}");
}

#[test]
fn lag_is_a_problem_in_both_directions_and_after_the_clock_was_set_back() {
    let mut logs = upgraded();
    logs[0].write(Some("unsent"));
    pass(&mut logs, HOUR);
    let [eu, us] = &mut logs;
    carry(us, eu);
    assert_eq!(logs.each_ref().map(kinds), [[RegionLags]; 2]);
    exchange_all(&mut logs);
    logs[1].now -= HOUR;
    assert_eq!(logs.each_ref().map(kinds), [vec![], vec![RegionLags]]);
}

#[test]
fn a_conflict_counts_only_if_something_is_lost_once_the_region_is_upgraded() {
    let conflicts = |mut logs: [Log; 2], values: [Option<&str>; 2]| {
        logs.iter_mut().zip(values).for_each(|(log, value)| log.write(value));
        exchange_all(&mut logs);
        logs[1].state().conflicts
    };
    let cases =
        [[None, None], [Some("a"), Some("a")], [Some("a"), Some("b")], [Some("a"), None], [None, Some("a")]];
    assert_eq!(cases.map(|values| conflicts(upgraded(), values)), [0, 0, 1, 1, 1]);
    assert_eq!(cases.map(|values| conflicts(regions(), values)), [1; 5]);
}

#[test]
fn an_expiry_in_a_region_whose_clock_is_a_little_ahead_arrives_as_an_expiry() {
    let [mut eu, mut us] = upgraded();
    eu.act(KEY, set(Expiry::After(10)));
    carry(&eu, &mut us);
    us.now += 50;
    us.expire();
    carry(&us, &mut eu);
    assert_eq!((eu.value(), eu.store.expired_keys()), (None, 1));
}

#[test]
fn renewals_lose_against_an_earlier_logout_even_if_that_has_the_very_next_time() {
    let mut logs = upgraded::<2>();
    logs[0].act(KEY, set(Expiry::After(HOUR)));
    exchange_all(&mut logs);
    logs[0].write(None);
    for _ in 0..3 {
        pass(&mut logs, 1000);
        logs[1].act(KEY, Action::Retime(Expiry::After(HOUR)));
    }
    exchange_all(&mut logs);
    assert_eq!(logs.each_ref().map(|log| (log.value(), log.state().conflicts)), [(None, 0); 2]);
}

#[test]
fn the_last_renewal_beats_earlier_ones_and_their_expiry() {
    let mut logs = upgraded::<2>();
    logs[0].act(KEY, set(Expiry::After(100)));
    exchange_all(&mut logs);
    (0..3).for_each(|_| logs[1].act(KEY, Action::Retime(Expiry::After(100))));
    pass(&mut logs, 60);
    logs[0].act(KEY, Action::Retime(Expiry::After(100)));
    pass(&mut logs, 60);
    logs[1].expire();
    exchange_all(&mut logs);
    assert_eq!(logs.each_ref().map(|log| log.store.get(KEY).unwrap().deadline), [Some(NOW + 160); 2]);
}

#[test]
fn an_increment_is_shared_and_the_renewal_of_a_key_that_has_not_arrived_is_not() {
    let mut logs = upgraded::<2>();
    logs[0].act(KEY, Action::Add { amount: 7, expiry: Expiry::Never });
    logs[1].act(KEY, Action::Retime(Expiry::After(HOUR)));
    exchange_all(&mut logs);
    assert_eq!(logs.each_ref().map(Log::value), [Some("7"); 2]);
}

#[test]
fn the_measured_sizes_are_those_that_stamps_and_copy_then_take() {
    let (mut logs, mut roster) = ([0, 1].map(Log::new), Roster::new(1, PREFIX.into(), 0));
    (0..1000).for_each(|number| logs[0].act(&other_key(number), set(Expiry::After(HOUR))));
    let (mut sizes, mut from) = ([Size::default(); 2], Some(Vec::new()));
    while let Some(Answer::Measured { copy, stamps, next }) =
        from.map(|key| logs[0].store.measure(PREFIX, &key))
    {
        (sizes, from) = ([sizes[0].and(stamps), sizes[1].and(copy)], next);
    }
    let expected = [0, 1].map(|at| logs[at].store.memory_bytes_with(Growth::of_size(sizes[at])));
    for own in logs.each_ref().map(|log| log.take_seat(&mut roster)) {
        logs[usize::from(own)].step(Step::Join { roster: roster.clone(), own, is_first: own == 0 });
    }
    logs[0].tidy();
    exchange_all(&mut logs);
    for (bytes, expected) in logs.iter().map(|log| log.store.memory_bytes()).zip(expected) {
        assert!((expected * 9 / 10..expected + 1000).contains(&bytes), "{bytes} instead of {expected}");
    }
}
