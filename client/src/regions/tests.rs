//! Schedules that need answers in an exact order. The server's simulator has the others.

use std::future::pending;
use std::sync::Mutex;

use futures_lite::future::{block_on, poll_once, yield_now};
use quorate_protocol::ClusterId;
use quorate_protocol::extension::ValueKind;
use quorate_protocol::region::{
    Content, End, Occupant, Page, Parcel, Peer, Position, Roster, Stage, Stamp, State, Version, View,
};

use super::*;

/// Clusters whose answers a function gives. Without one, the request hangs.
struct Scripted<F>(Mutex<F>);

impl<F: FnMut(ClusterIndex, Request) -> Option<Answer> + Send> Network for Scripted<F> {
    fn ask(&self, to: ClusterIndex, request: Request, _: Duration) -> Boxed<'_, Result<Answer, Error>> {
        let answer = match request {
            Request::Time => Some(Answer::Time(0)),
            request => self.0.lock().unwrap()(to, request),
        };
        match answer {
            Some(answer) => Box::pin(async { Ok(answer) }),
            None => Box::pin(pending()),
        }
    }

    fn pause(&self, _: Duration) -> Boxed<'_, ()> {
        Box::pin(yield_now())
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall_clock(&self) -> Micros {
        1
    }
}

fn roster() -> Roster {
    let mut roster = Roster::new(1, Vec::new(), 0);
    (0..3).for_each(|id| _ = roster.add(ClusterId([id; 16]), "name", &[]));
    roster
}

fn occupant(at: ClusterIndex) -> Occupant {
    Occupant { seat: at as u8, turn: 1 }
}

fn reported(at: ClusterIndex, roster: Roster, peer: Peer) -> Report {
    let own = occupant(at);
    let stage = Stage::Serving;
    let peers = [peer; 8];
    let state = State { roster, own, stage, last: 0, tombstones: 0, conflicts: 0, peers };
    Report { cluster: ClusterId([0; 16]), now: 0, state: Some(state) }
}

/// The answer of an upgraded region to a question about its state.
fn told(request: Request, report: Report) -> Answer {
    if !matches!(request, Request::Survey) {
        return Answer::Report(report);
    }
    let mut survey = Survey::new(report);
    survey.is_upgraded = true;
    Answer::Survey(survey)
}

/// An empty parcel that has reached the last change of its sender.
fn last_parcel(from: ClusterIndex, to: Occupant, after: Position) -> Answer {
    let from = occupant(from);
    let end = Some(End { merged: 0, floor: Stamp::default() });
    let page = Page { roster: None, from, to, after, through: after + 1, versions: Vec::new(), end };
    Answer::Parcel(Parcel::new(page, 0))
}

#[test]
fn a_read_returns_no_value_whose_delete_a_late_member_has_forgotten() {
    let content = Some(Content { kind: ValueKind::STRING, deadline: None, value: b"deleted".into() });
    let old = Version { key: b"key".into(), stamp: Stamp { time: 5, ..Stamp::default() }, content };
    // Member 0 answers before it gets the delete, and member 1 after it has removed the tombstone.
    let mut old = Some(old);
    let members = Scripted(Mutex::new(|at, request| {
        let view = View { id: 1, own: at as u8, turns: roster().turns() };
        match (at, request) {
            (0, Request::Get(_)) => Some(Answer::Found { version: old.take(), floor: 0, view }),
            (1, Request::Get(_)) => Some(Answer::Found { version: None, floor: 7, view }),
            (0 | 2, Request::Step(_)) => {
                Some(Answer::Stepped { outcome: Outcome::Superseded, view: Some(view) })
            }
            _ => None,
        }
    }));
    let quorum = Quorum::new(3, (2, 2), Mode::TwoRounds, 99).unwrap();
    assert_eq!(block_on(quorum.get(&members, b"key", Duration::MAX)).unwrap().value, None);
}

#[test]
fn a_copy_ends_although_another_replicator_is_always_ahead() {
    let mut pages = 0;
    let regions = Scripted(Mutex::new(|at, request| match request {
        Request::Fetch { to, after, .. } => Some(last_parcel(0, to, after)),
        Request::Deliver { parcel, .. } => {
            pages += 1;
            assert!(pages < 100, "the copy does not end");
            Some(Answer::Stepped { outcome: Outcome::Merged(parcel.page.through + 1), view: None })
        }
        request => Some(told(
            request,
            reported(at, roster(), Peer { caught_up_at: (pages > 2).then_some(1), ..Peer::default() }),
        )),
    }));
    block_on(replicate(&regions, (0, 1), Until::CaughtUp, &|_| {})).unwrap();
    assert!(pages > 2, "the receiver has not had a last page before");
}

#[test]
fn a_copy_is_retried_only_if_its_receiver_lacks_memory_or_holds_values_back() {
    for (merge_outcome, expected_tries, cause) in [
        (Outcome::Swept { through: 1, is_full: true }, 5, "the leader accepts no writes: the memory"),
        (Outcome::Swept { through: 1, is_full: false }, 5, "the node that answered is not ready: it takes"),
        (Outcome::Done, 1, "the server's answer does not fit"),
    ] {
        let mut tries = 0;
        let regions = Scripted(Mutex::new(|at: ClusterIndex, request: Request| match request {
            Request::Fetch { to, after, .. } => Some(last_parcel(at, to, after)),
            Request::Deliver { .. } if at == 1 => {
                tries += 1;
                Some(Answer::Stepped { outcome: merge_outcome, view: None })
            }
            Request::Deliver { parcel, .. } => {
                Some(Answer::Stepped { outcome: Outcome::Merged(parcel.page.through), view: None })
            }
            request => {
                Some(told(request, reported(at, roster(), Peer { caught_up_at: Some(1), ..Peer::default() })))
            }
        }));
        let clusters = vec![("eu".to_owned(), Vec::new()), ("us".to_owned(), Vec::new())];
        let plan = Plan { clusters, copying: vec![1], ..Plan::default() };
        let error = block_on(plan.carry_out(&regions, &|_, _, _| {})).unwrap_err();
        assert!(error.to_string().contains(&format!("region eu to us: {cause}")), "{error}");
        assert_eq!(tries, expected_tries, "{error}");
    }
}

#[test]
fn the_replicator_of_a_region_that_the_others_have_removed_says_so() {
    let regions = Scripted(Mutex::new(|at, request| {
        let mut roster = roster();
        if at == 1 {
            roster.remove(occupant(0));
        }
        Some(told(request, reported(at, roster, Peer::default())))
    }));
    let error = block_on(replicate(&regions, (0, 1), Until::Dropped, &|_| {})).unwrap_err();
    assert!(error.to_string().contains("have removed this region"), "{error}");
}

#[test]
fn a_leaderless_write_gets_a_stamp_just_above_members_that_are_ahead() {
    const FLOOR: Micros = 1 << 40;
    let members = Scripted(Mutex::new(|at, request| {
        let view = View { id: 1, own: at as u8, turns: roster().turns() };
        Some(match request {
            Request::Get(_) => Answer::Found { version: None, floor: FLOOR, view },
            _ => Answer::Stepped { outcome: Outcome::Done, view: Some(view) },
        })
    }));
    let quorum = Quorum::new(3, (2, 2), Mode::TwoRounds, 99).unwrap();
    let [one, other] =
        [(); 2].map(|()| block_on(quorum.put(&members, (b"key", None), Duration::MAX)).unwrap().stamp);
    assert_eq!([one.time, other.time], [FLOOR + 1; 2]);
    assert!(one.writer < other.writer);
}

#[test]
fn a_member_that_has_missed_its_removal_counts_in_no_round_at_any_w_and_r() {
    // Member 0 answers first. Only the others know that it was removed, and have the latest version.
    let mut newer = roster();
    newer.remove(occupant(0));
    let latest = Version { key: b"key".into(), stamp: Stamp { time: 5, ..Stamp::default() }, content: None };
    let members = Scripted(Mutex::new(|at: ClusterIndex, request: Request| {
        let view =
            View { id: 1, own: at as u8, turns: if at == 0 { roster().turns() } else { newer.turns() } };
        match request {
            Request::Get(_) => {
                Some(Answer::Found { version: (at > 0).then(|| latest.clone()), floor: 0, view })
            }
            _ => Some(Answer::Stepped { outcome: Outcome::Done, view: Some(view) }),
        }
    }));
    for quorums in [(3, 1), (2, 2), (1, 3), (3, 2), (2, 3), (3, 3)] {
        let quorum = Quorum::new(3, quorums, Mode::TwoRounds, 99).unwrap();
        let found = block_on(quorum.get(&members, b"key", Duration::MAX))
            .map(|result| result.stamp.unwrap_or_default());
        let stored = block_on(quorum.put(&members, (b"key", None), Duration::MAX)).map(|result| result.stamp);
        let expected = if quorums == (2, 2) { [Ok(5), Ok(6)] } else { [Err(crate::ErrorKind::Refused); 2] };
        let times = [found, stored].map(|call| call.map(|stamp| stamp.time).map_err(|error| error.kind()));
        assert_eq!(times, expected, "{quorums:?}");
    }
}

#[test]
fn a_replaced_member_does_not_count_towards_a_write() {
    let mut newer = roster();
    newer.remove(occupant(0));
    newer.add(ClusterId([3; 16]), "name", &[]);
    // The addresses at index 0 lead to the successor first, and then to the old member.
    let members = Scripted(Mutex::new(|at: ClusterIndex, request: Request| match request {
        Request::Get(_) => {
            let view = View { id: 1, own: [3, 1, 2][at], turns: newer.turns() };
            Some(Answer::Found { version: None, floor: 0, view })
        }
        _ => {
            let view = Some(View { id: 1, own: 0, turns: roster().turns() });
            (at == 0).then_some(Answer::Stepped { outcome: Outcome::Done, view })
        }
    }));
    let quorum = Quorum::new(3, (1, 3), Mode::TwoRounds, 99).unwrap();
    assert!(block_on(poll_once(quorum.put(&members, (b"key", None), Duration::MAX))).is_none());
}

#[test]
fn clusters_whose_clocks_differ_are_refused_before_any_step() {
    let clusters = Scripted(Mutex::new(|at: ClusterIndex, request: Request| {
        let report = Report { cluster: ClusterId([at as u8; 16]), now: at as u64 * 3_600_000, state: None };
        Some(match request {
            Request::Report | Request::Survey | Request::Check(_) => told(request, report),
            other => panic!("{other:?}"),
        })
    }));
    let named = ["eu", "us"].map(|name| (name.to_owned(), vec![format!("{name}:1")]));
    let error =
        block_on(add(&clusters, &named, Some(Roster::new(1, Vec::new(), 0)), &|_, _, _| {})).unwrap_err();
    assert!(error.to_string().contains("the clocks of eu and us differ by 3600 s"), "{error}");
}

/// Two regions, of which the second is down. The first lags by a second.
struct OneDown(Mutex<Instant>);

impl Network for OneDown {
    fn ask(&self, to: ClusterIndex, request: Request, within: Duration) -> Boxed<'_, Result<Answer, Error>> {
        let mut roster = Roster::new(1, Vec::new(), 0);
        (0..2).for_each(|id| _ = roster.add(ClusterId([id; 16]), &id.to_string(), &[]));
        Box::pin(async move {
            match (to, request, reported(0, roster, Peer { caught_up_at: Some(7), ..Peer::default() })) {
                (0, Request::Survey, report) => {
                    Ok(Answer::Survey(Survey::new(Report { now: 1007, ..report })))
                }
                (0, _, report) => Ok(Answer::Report(report)),
                _ => {
                    self.pause(within).await;
                    Err(Error::Deadline)
                }
            }
        })
    }

    fn pause(&self, time: Duration) -> Boxed<'_, ()> {
        Box::pin(async move { *self.0.lock().unwrap() += time })
    }

    fn now(&self) -> Instant {
        *self.0.lock().unwrap()
    }

    fn wall_clock(&self) -> Micros {
        1
    }
}

#[test]
fn the_loss_includes_the_wait_for_the_region_that_is_down() {
    let (network, clusters) =
        (OneDown(Instant::now().into()), ["0", "1"].map(|name| (name.into(), Vec::new())));
    let loss = block_on(plan_removal(&network, &clusters, (1, true))).unwrap().loss.unwrap();
    assert_eq!((loss.since, loss.within), (Some(7), Some(PATIENCE + Duration::from_secs(1))));
}

#[test]
fn a_member_whose_clock_is_far_ahead_counts_only_if_too_few_others_answer() {
    let stamp = Stamp { time: 3_600_000_000, ..Stamp::default() };
    for (answering, expected) in [(3, None), (2, Some(stamp))] {
        let members = Scripted(Mutex::new(|at: ClusterIndex, request: Request| {
            let view = View { id: 1, own: at as u8, turns: roster().turns() };
            (at < answering).then(|| match request {
                Request::Get(key) => Answer::Found {
                    version: (at == 0).then_some(Version { key, stamp, content: None }),
                    floor: 0,
                    view,
                },
                Request::Step(Step::Put(version)) if at == 0 && version.stamp.time < stamp.time => {
                    Answer::Stepped { outcome: Outcome::Superseded, view: Some(view) }
                }
                _ => Answer::Stepped { outcome: Outcome::Done, view: Some(view) },
            })
        }));
        let quorum = Quorum::new(3, (2, 2), Mode::TwoRounds, 99).unwrap();
        assert_eq!(block_on(quorum.get(&members, b"key", Duration::MAX)).unwrap().stamp, expected);
        let stored = block_on(quorum.put(&members, (b"key", None), Duration::MAX)).unwrap();
        assert_eq!(stored.stamp.time, expected.unwrap_or_default().time + 1);
        assert!(!stored.is_superseded);
    }
}

#[test]
fn an_addition_advises_force_for_a_region_in_whose_place_another_cluster_answers() {
    let report = reported(0, roster(), Peer::default());
    let refusal = Plan::to_add(&[("name".into(), Vec::new())], &[report], None).unwrap_err().to_string();
    assert!(refusal.contains("regions remove name --force"), "{refusal}");
}
