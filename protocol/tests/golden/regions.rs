//! The messages and entries of regions.

use quorate_protocol::ClusterId;
use quorate_protocol::extension::ValueKind;
use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::region::{
    Answer, Conditions, Content, End, Outcome, Page, Parcel, Peer, Report, Request, Roster, Size, Stage,
    Stamp, State, Step, Survey, Version, View,
};

use super::{Golden, all};

pub(crate) fn goldens() -> Vec<Golden> {
    let mut roster = Roster::new(7, b"s/".into(), 300);
    let [from, to] = [1, 2].map(|id| roster.add(ClusterId([id; 16]), "eu", &["a:1".into()]).unwrap());
    let stamp = Stamp { time: 300, writer: 1, seen: [2; 8] };
    let content = Some(Content { kind: ValueKind::STRING, deadline: Some(301), value: b"value".into() });
    let version = Version { key: b"s/a".into(), stamp: stamp.renewed(3, 302), content };
    let end = Some(End { merged: 5, floor: stamp });
    let page = Page { roster: None, from, to, after: 3, through: 4, versions: vec![version.clone()], end };
    let mut parcel = Parcel::new(page.clone(), 303);
    parcel.turns = roster.turns();
    parcel.swept = [6; 8];
    parcel.acknowledged = 7;
    parcel.digest = vec![8; 4];
    let view = View { id: 7, own: 1, turns: roster.turns() };
    let (stage, peers) = (Stage::Serving, [Peer { merged: 1, caught_up_at: Some(2), confirmed: 3 }; 8]);
    let state = State { roster: roster.clone(), own: to, stage, last: 4, tombstones: 5, conflicts: 6, peers };
    let report = |state| Report { cluster: ClusterId([1; 16]), now: 304, state };
    let mut survey = Survey::new(report(None));
    (survey.is_upgraded, survey.stamps_ahead_ms) = (true, 305);
    survey.problems.push(Problem::new(ProblemKind::RegionLags, None, "why"));
    let steps = vec![
        ("Join", Step::Join { roster: roster.clone(), own: 1, is_first: false }),
        ("Learn", Step::Learn(roster)),
        ("Close", Step::Close),
        ("Merge", Step::Merge(page.clone())),
        ("Put", Step::Put(version.clone())),
        ("Tidy", Step::Tidy(300)),
        ("Upgrade", Step::Upgrade),
        ("Deliver", Step::Deliver(parcel.clone().into())),
        ("Purge", Step::Purge(300)),
        ("Dismiss", Step::Dismiss(from)),
        ("SetConditions", Step::SetConditions(Conditions::Local)),
    ];
    let requests = vec![
        ("Report", Request::Report),
        ("Read", Request::Read { to, after: 300, waits: true }),
        ("Get", Request::Get(b"s/a".into())),
        ("Step", Request::Step(Step::Close)),
        ("Check", Request::Check(Step::Close)),
        ("Survey", Request::Survey),
        ("Fetch", Request::Fetch { to, after: 300, waits: true, compares: false }),
        ("Measure", Request::Measure { prefix: b"s/".into(), from: b"s/a".into() }),
        ("Room", Request::Room(Size::new(1, 2))),
        ("Time", Request::Time),
        ("Deliver", Request::Deliver { parcel: parcel.clone().into(), read_at: 300 }),
    ];
    let answers = vec![
        ("Report", Answer::Report(report(Some(state)))),
        ("Page", Answer::Page(page)),
        ("Found", Answer::Found { version: Some(version), floor: 300, view }),
        ("Stepped", Answer::Stepped { outcome: Outcome::Done, view: Some(view) }),
        ("Survey", Answer::Survey(survey)),
        ("Parcel", Answer::Parcel(parcel)),
        (
            "Measured",
            Answer::Measured { copy: Size::new(1, 2), stamps: Size::new(3, 4), next: Some(b"s/a".into()) },
        ),
        ("Room", Answer::Room { bytes: 300, bytes_max: 301 }),
        ("Time", Answer::Time(300)),
    ];
    let outcomes = vec![
        ("Done", Outcome::Done),
        ("Unfit", Outcome::Unfit),
        ("Merged", Outcome::Merged(300)),
        ("Superseded", Outcome::Superseded),
        ("BelowFloor", Outcome::BelowFloor),
        ("Swept", Outcome::Swept { through: 300, is_full: true }),
        ("ClockAhead", Outcome::ClockAhead),
        ("EarlierCopy", Outcome::EarlierCopy),
    ];
    let mut goldens = all("region::Step", steps);
    goldens.extend(all("region::Request", requests));
    goldens.extend(all("region::Answer", answers));
    goldens.extend(all("region::Outcome", outcomes));
    goldens
}
