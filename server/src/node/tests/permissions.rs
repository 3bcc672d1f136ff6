//! A random test of permissions: no request reads, changes or reveals a key beyond the permissions of its user, and
//! none that has the permissions is refused for lack of them. The expected permissions come from a plain model.

use std::collections::BTreeMap;

use fastrand::Rng;
use quorate_protocol::ConfigurationChange;
use quorate_protocol::request::Expected;
use quorate_protocol::user::{self, ANONYMOUS, Right, USERS_RANGE, User};

use super::users::{connect, record, set_users, token};
use super::*;

const SEEDS: u64 = 20;
const STEPS: u64 = 200;

/// The id of the first random request.
const FIRST_ID: u64 = 100;

/// The number of kinds of operations: see [`kind`].
const KINDS: usize = 14;

/// The users. Client 0 is the first one, and so on.
const NAMES: [&str; 4] = ["root", "ann", "bob", ANONYMOUS];
const ROOT: ClientId = 0;

/// This client has a token that is not valid.
const STRANGER: ClientId = 4;

const ANN: &[u8] = b"\0quorate\0user\0ann";
const KEYS: [&[u8]; 9] = [b"a", b"a/1", b"a/2", b"a0", b"b/1", b"b", b"\0", ANN, b"\0quorate\0other"];
const PREFIXES: [&str; 6] = ["", "a", "a/", "a/1", "b", "b/"];
const STARTS: [&[u8]; 6] = [b"", b"a", b"a/", b"a/1", b"b", ANN];
const ENDS: [RangeEnd<'static>; 8] = [
    RangeEnd::Open,
    RangeEnd::Before(b"a/2"),
    RangeEnd::Before(b"a0"),
    RangeEnd::Before(b"b"),
    RangeEnd::Prefix(b""),
    RangeEnd::Prefix(b"a"),
    RangeEnd::Prefix(b"a/"),
    RangeEnd::Prefix(ANN),
];

/// What a client may do, according to the model.
#[derive(Debug)]
enum Model {
    Everything,
    Nothing,
    Only(Vec<Right>),
}

impl Model {
    fn of(world: &mut World, client: ClientId) -> Self {
        let name = NAMES.get(client as usize).copied();
        let store = world.machine(1).node.store();
        let record = name.and_then(|name| store.get(&user::key_of(name)));
        match record.map(|record| User::from_value(record.value).unwrap().rights) {
            None => Self::Nothing,
            Some(rights) if rights.contains(&Right::Administer) => Self::Everything,
            Some(rights) => Self::Only(rights),
        }
    }

    fn has(&self, key: &[u8], right: impl Fn(&[u8]) -> Right) -> bool {
        match self {
            Self::Everything => true,
            Self::Nothing => false,
            Self::Only(_) if key.starts_with(b"\0quorate\0") => false,
            Self::Only(rights) => (0..=key.len()).any(|end| rights.contains(&right(&key[..end]))),
        }
    }

    fn reads(&self, key: &[u8]) -> bool {
        self.has(key, |prefix| Right::Read(prefix.into()))
    }

    fn writes(&self, key: &[u8]) -> bool {
        self.has(key, |prefix| Right::Write(prefix.into()))
    }

    /// Whether one right covers all keys of a range; `None` if no key can be in the range.
    fn reads_range(&self, range: &Range<'_>, universe: &[Vec<u8>]) -> Option<bool> {
        let is_inside = |key: &&Vec<u8>| key.as_slice() >= range.start && range.end.includes(key);
        let inside = universe.iter().filter(is_inside);
        let lowest = inside.clone().min()?;
        Some(match self {
            Self::Everything => true,
            Self::Nothing => false,
            Self::Only(_) if lowest.starts_with(b"\0quorate\0") => false,
            Self::Only(rights) => rights.iter().any(|right| {
                let covers = |key: &Vec<u8>| matches!(right, Right::Read(prefix) if key.starts_with(prefix));
                inside.clone().all(covers)
            }),
        })
    }

    /// Whether the client may carry out an operation; `None` if the model does not say.
    fn allows(&self, operation: &Operation<'_>, universe: &[Vec<u8>]) -> Option<bool> {
        Some(match operation {
            Operation::Ping | Operation::Cancel { .. } | Operation::Members => true,
            Operation::Get { key, .. } => self.reads(key),
            Operation::Scan { range, .. } | Operation::Watch { range, .. } => {
                return self.reads_range(range, universe);
            }
            Operation::Write { write, .. } => write.mutations().iter().all(|mutation| {
                let is_conditional = matches!(mutation, Mutation::CompareAndSet { .. });
                self.writes(mutation.key()) && (!is_conditional || self.reads(mutation.key()))
            }),
            Operation::Status { .. } | Operation::Warnings => !matches!(self, Self::Nothing),
            Operation::OpenSession | Operation::CloseSession { .. } => match self {
                Self::Everything => true,
                Self::Nothing => false,
                Self::Only(rights) => rights.iter().any(|right| matches!(right, Right::Write(_))),
            },
            Operation::Admit { .. } | Operation::HandOver { .. } | Operation::Configure(_) => {
                matches!(self, Self::Everything)
            }
        })
    }
}

/// All short keys of a few bytes, and some reserved ones, in which ranges with different keys differ.
fn universe() -> Vec<Vec<u8>> {
    let mut keys = vec![Vec::new()];
    for length in 1..=3 {
        let shorter: Vec<_> = keys.iter().filter(|key| key.len() == length - 1).cloned().collect();
        for byte in *b"/012ab\xff" {
            keys.extend(shorter.iter().map(|key| [&key[..], &[byte]].concat()));
        }
    }
    keys.extend([b"\0".to_vec(), ANN.to_vec(), [ANN, b"0"].concat()]);
    keys.retain(|key| !key.is_empty());
    keys
}

/// The number of an operation's kind. A new operation needs a number here, and must be drawn in [`draw`].
fn kind(operation: &Operation<'_>) -> usize {
    match operation {
        Operation::Get { .. } => 0,
        Operation::Scan { .. } => 1,
        Operation::Write { .. } => 2,
        Operation::Status { .. } => 3,
        Operation::Ping => 4,
        Operation::Admit { .. } => 5,
        Operation::HandOver { .. } => 6,
        Operation::OpenSession => 7,
        Operation::CloseSession { .. } => 8,
        Operation::Watch { .. } => 9,
        Operation::Cancel { .. } => 10,
        Operation::Members => 11,
        Operation::Configure(_) => 12,
        Operation::Warnings => 13,
    }
}

fn draw(random: &mut Rng, kind: usize) -> Operation<'static> {
    let consistency = if random.bool() { Consistency::Local } else { Consistency::Linearizable };
    let range = Range { start: pick(random, &STARTS), end: pick(random, &ENDS) };
    match kind {
        0 => Operation::Get { consistency, key: pick(random, &KEYS) },
        1 => Operation::Scan { consistency, range, items_max: random.u32(1..5) },
        2 => {
            let mutations = (0..random.usize(1..4)).map(|_| mutation(random)).collect();
            Operation::Write { options: WriteOptions::default(), write: Write::Batch(mutations) }
        }
        3 => Operation::Status { histograms: false },
        4 => Operation::Ping,
        5 => Operation::Admit { node: node_id(1) },
        6 => Operation::HandOver { to: None },
        7 => Operation::OpenSession,
        8 => Operation::CloseSession { session: random.u64(1..50) },
        9 => Operation::Watch { range, after: None },
        10 => Operation::Cancel { request: random.u64(FIRST_ID..FIRST_ID + STEPS) },
        11 => Operation::Members,
        12 => Operation::Configure(ConfigurationChange::SetQuorum(1)),
        13 => Operation::Warnings,
        _ => panic!("an operation of kind {kind} is not drawn"),
    }
}

fn mutation(random: &mut Rng) -> Mutation<'static> {
    let key = pick(random, &KEYS);
    let value: &[u8] = match key == ANN {
        true => record("ann", &rights(random)).to_value().leak(),
        false => b"value",
    };
    match random.u8(..4) {
        0 => Mutation::Delete { key },
        1 => Mutation::CompareAndSet { key, expected: Expected::Absent, value },
        2 => Mutation::CompareAndSet { key, expected: Expected::Revision(random.u64(1..20)), value },
        _ => Mutation::Set { key, value },
    }
}

fn rights(random: &mut Rng) -> Vec<Right> {
    let right = |random: &mut Rng| {
        let prefix = pick(random, &PREFIXES).as_bytes().to_vec();
        match random.u8(..12) {
            0 => Right::Administer,
            1..=6 => Right::Read(prefix),
            _ => Right::Write(prefix),
        }
    };
    (0..random.usize(..4)).map(|_| right(random)).collect()
}

fn pick<T: Copy>(random: &mut Rng, from: &[T]) -> T {
    from[random.usize(..from.len())]
}

/// All keys of the store, reserved ones included, with their revisions.
fn content(world: &mut World) -> BTreeMap<Vec<u8>, Index> {
    let everything = Range { start: b"", end: RangeEnd::Open };
    let items = world.machine(1).node.store().scan(&everything);
    items.map(|item| (item.key.to_vec(), item.record.revision)).collect()
}

/// The keys about which an answer tells something that is in the store.
fn revealed(operation: &Operation<'_>, outcome: &Outcome<'_>) -> Vec<Vec<u8>> {
    match (outcome, operation) {
        (Outcome::Value { value: Some(_), .. }, Operation::Get { key, .. }) => vec![key.to_vec()],
        (Outcome::Page { items, .. }, _) => items.iter().map(|item| item.key.to_vec()).collect(),
        (
            Outcome::Written { result: WriteResult::ConditionFailed { mutation, .. }, .. },
            Operation::Write { write, .. },
        ) => vec![write.mutations()[*mutation as usize].key().to_vec()],
        _ => Vec::new(),
    }
}

fn is_refused_for_permissions(outcome: &Outcome<'_>) -> bool {
    matches!(outcome, Outcome::Refused(Refusal::BadRequest(why)) if why.contains("an administrator can "))
}

/// Sends one random request, and checks its answer, what it has changed, and what watches are told.
fn step(world: &mut World, random: &mut Rng, id: u64, universe: &[Vec<u8>]) {
    let client = random.u64(..=STRANGER);
    let drawn = random.usize(..KINDS);
    let operation = draw(random, drawn);
    assert_eq!(kind(&operation), drawn);
    let (may, before) = (Model::of(world, client), content(world));
    let context = format!("step {id}: client {client}, which may do {may:?}, asks for {operation:?}");

    world.request(1, client, id, operation.clone());
    world.settle();
    world.advance(HEARTBEAT);
    world.settle();

    let after = content(world);
    let keys = before.keys().chain(after.keys());
    for key in keys.filter(|key| before.get(*key) != after.get(*key)) {
        assert!(may.writes(key), "{context}: it has changed {key:?}");
    }
    let answers = &world.machine(1).answers;
    let answer = answers.iter().find(|answer| (answer.client, answer.id()) == (client, id));
    let outcome = answer.expect("an answer").outcome();
    for key in revealed(&operation, &outcome) {
        assert!(may.reads(&key), "{context}: it was told about {key:?}");
    }
    if let Some(is_allowed) = may.allows(&operation, universe) {
        assert_eq!(is_refused_for_permissions(&outcome), !is_allowed, "{context}: {outcome:?}");
    }
    check_watches(world);
}

/// Takes all answers, and checks that each watch was only told about keys that its client may read now.
fn check_watches(world: &mut World) {
    for answer in world.answers(1) {
        let Outcome::Changes { changes, .. } = answer.outcome() else { continue };
        let may = Model::of(world, answer.client);
        for key in changes.iter().map(|change| change.key) {
            assert!(may.reads(key), "client {}, which may do {may:?}, watches {key:?}", answer.client);
        }
    }
}

#[test]
fn no_request_of_any_kind_reaches_beyond_the_permissions_of_its_user() {
    let universe = universe();
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut random = Rng::with_seed(seed);
        let mut world = World::formed(1, 1);
        for (client, name) in (0..).zip(NAMES) {
            let shown = if name == ANONYMOUS { String::new() } else { token(name) };
            connect(&mut world, 1, client, &shown);
        }
        connect(&mut world, 1, STRANGER, &format!("root.{}", "Y".repeat(43)));
        set_users(&mut world, ROOT, &[("root", &[Right::Administer])]).receipt();
        for id in FIRST_ID..FIRST_ID + STEPS {
            if random.u8(..5) == 0 {
                let name = pick(&mut random, &NAMES[1..]);
                set_users(&mut world, ROOT, &[(name, &rights(&mut random))]).receipt();
                check_watches(&mut world);
            }
            step(&mut world, &mut random, id, &universe);
        }
        assert!(world.machine(1).node.store().scan(&USERS_RANGE).count() > 0);
    }
}
