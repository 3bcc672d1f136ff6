//! The messages and entries of shards.

use quorate_protocol::ClusterId;
use quorate_protocol::extension::{self, Item, Operation, Outcome, Payload, Response};
use quorate_protocol::request::{Consistency, Range, RangeEnd};
use quorate_protocol::shard::{
    self, Answer, Copied, Departure, Location, Map, Move, MoveId, Page, Report, Request, Slots, Stage,
    Standing, State, Step, Ticket,
};

use super::extensions::{RECORD, golden_entry};
use super::{Golden, TOKEN, all, golden};

const ID: MoveId = MoveId { from: 1, number: 300 };
const TICKET: Ticket = Ticket { id: ID, revision: 301, seal: [9; 16] };

pub(crate) fn goldens() -> Vec<Golden> {
    let slots = || "0-99,300".parse::<Slots>().unwrap();
    let location = |at| Location::new(ClusterId([at; 16]), vec!["a:1".into()]);
    let map = || Map::new(vec![location(1), location(2)]);
    let mut page = Page { id: ID, number: 2, bytes: Vec::new() };
    page.push(&Copied { key: b"key", record: Some(RECORD) });
    page.push(&Copied { key: b"a", record: None });
    let id = ID;
    let secret = [7; 16];
    let target = TOKEN;
    let steps = vec![
        ("Join", Step::Join { shard: 2, map: map(), replaces: false }),
        ("Learn", Step::Learn(map())),
        ("Begin", Step::Begin { slots: slots(), to: 2, secret, after: 200 }),
        ("Expect", Step::Expect { id, slots: slots(), secret }),
        ("Load", Step::Load(page.clone())),
        ("Release", Step::Release { id, pages: 3, target }),
        ("Take", Step::Take(TICKET)),
        ("Finish", Step::Finish(id)),
        ("Abort", Step::Abort(id)),
        ("Cancel", Step::Cancel(id)),
        ("Sweep", Step::Sweep),
        ("Resume", Step::Resume { slots: slots(), floor: 300, map: map() }),
        ("Add", Step::Add { shard: 2, location: location(2) }),
    ];
    let requests = vec![
        ("Report", Request::Report),
        ("Take", Request::Take(TICKET)),
        ("Step", Request::Step(Step::Sweep)),
        ("Secret", Request::Secret(id)),
        ("Read", Request::Read { id, pages: 2 }),
    ];
    let state = State {
        map: map(),
        owned: slots(),
        is_divided: true,
        is_restored: false,
        is_sweeping: true,
        last_move: 300,
        moving: Some(Move { id, to: 2, slots: slots(), pages: 3, ticket: Some(TICKET) }),
    };
    let report = Report {
        cluster: ClusterId([1; 16]),
        name: "quorate".into(),
        addresses: vec!["a:1".into()],
        shard: 1,
        token: TOKEN,
        keys: 5,
        batches_across_slots: 6,
        state: Some(state),
    };
    let answers = vec![
        ("Report", Answer::Report(report.into())),
        ("Page", Answer::Page { page, stage: Stage::Complete, revision: 300 }),
        ("Secret", Answer::Secret(secret)),
        ("Missing", Answer::Missing),
    ];
    let (consistency, range) = (Consistency::Linearizable, Range { start: b"a", end: RangeEnd::Open });
    let items_max = 300;
    let reverse = true;
    let values = false;
    let operations = [
        ("Shard", Operation::Shard(Request::Report)),
        (
            "ScanSlots",
            Operation::ScanSlots { consistency, range, items_max, reverse, values, slots: slots() },
        ),
        ("WatchShard", Operation::WatchShard { range, after: Some(TOKEN), owned: slots() }),
        (
            "WriteSlots",
            Operation::WriteSlots { options: Default::default(), write: extension::Write::Steps(Vec::new()) },
        ),
        ("HandOver", Operation::HandOver { to: None }),
    ];
    let items = vec![Item { key: b"key", record: RECORD }];
    let outcomes = [
        ("Shard", Outcome::Shard(Answer::Missing)),
        ("SlotsPage", Outcome::SlotsPage { token: TOKEN, items, last: Some(b"last") }),
    ];
    let standings = vec![("Leaving", Standing::Leaving), ("Removed", Standing::Removed)];
    let departure = Departure { id, slots: slots(), to: 2, location: location(2), after: TOKEN };
    let mut goldens = vec![
        golden_entry("Shard", Payload::Shard(Step::Abort(id).into())),
        golden("shard::Departure".into(), departure),
    ];
    goldens.extend(all(
        "extension::Request",
        operations.map(|(name, operation)| (name, extension::Request::new(operation))).into(),
    ));
    goldens.extend(all(
        "extension::Response",
        outcomes.map(|(name, outcome)| (name, Response::new(300, outcome))).into(),
    ));
    goldens.extend(all("shard::Step", steps));
    goldens.extend(all("shard::Request", requests));
    goldens.extend(all("shard::Answer", answers));
    goldens.extend(all("shard::Standing", standings));
    goldens
}

#[test]
fn programs_know_the_refusals_and_the_terms_of_a_shard_by_their_form() {
    assert!(shard::moved().to_string().starts_with("moved:"));
    assert!(shard::across_slots().to_string().starts_with("across slots:"));
    assert_eq!(shard::mark(7, 2), 7 + (2 << 40));
}
