//! Holds `docs/protocol.md` to the codec: the bytes of its `hex` blocks, the definitions of its `types` blocks, its
//! limits, and the texts of its reasons.

use std::fmt::Debug;

use quorate_protocol::handshake::{Hello, NodeAddress, Reply, Role};
use quorate_protocol::reason::Reason;
use quorate_protocol::request::{
    Consistency, Mutation, Operation, Request, SessionSequence, Token, Write, WriteOptions,
};
use quorate_protocol::response::{Outcome, Receipt, Refusal, Response, Versioned, WriteResult};
use quorate_protocol::{Durability, MessageError, NodeId, limits, parse};

const PAGE: &str = include_str!("../../docs/protocol.md");

#[test]
fn the_examples_are_the_bytes_that_the_codec_writes() {
    let node = |id: u8| NodeId::try_from(id).unwrap();
    let request = |id, operation| postcard::to_vec(&Request { id, deadline_ms: 2000, operation }).unwrap();
    let response = |id, outcome| postcard::to_vec(&Response { id, outcome }).unwrap();
    let write = |sequence, mutation| {
        let session = Some(SessionSequence { session: 2, sequence, lowest_open: sequence });
        let options = WriteOptions { session, ..WriteOptions::default() };
        Operation::Write { options, write: Write::One(mutation) }
    };
    let mut hello = Vec::new();
    Hello { cluster: "quorate", authentication: b"", role: Role::Client }.encode(&mut hello);
    let receipt = Receipt {
        term: 1,
        index: 3,
        holders: [node(1), node(3)].into_iter().collect(),
        durability: Durability::Fsync,
        survives_failover: true,
        survivable_losses: 1,
    };
    let value = Some(Versioned { revision: 3, value: b"v" });
    let leader = Some(NodeAddress { node: node(2), address: "b:7401".into() });
    let encoded = [
        hello,
        request(2, write(1, Mutation::Set { key: b"k", value: b"v" })),
        response(2, Outcome::Written { receipt, result: WriteResult::Applied { existed: 0 } }),
        request(4, write(2, Mutation::Delete { key: b"k" })),
        request(3, Operation::Get { consistency: Consistency::Linearizable, key: b"k" }),
        response(3, Outcome::Value { token: Token { term: 1, index: 3 }, value }),
        response(1, Outcome::Refused(Refusal::NotLeader { leader })),
    ];
    let shown: Vec<_> = blocks("hex").flat_map(|block| block.split("\n\n")).map(bytes_of_example).collect();
    assert_eq!(shown, encoded);
}

#[test]
fn the_codec_reads_every_message_that_the_types_describe() {
    for sample in samples("Reply") {
        sample.assert_is(&parse::<Reply>(&sample.bytes));
    }
    for sample in samples("Request") {
        sample.assert_is(&parse::<Request>(&sample.bytes));
    }
    for sample in samples("Response") {
        sample.assert_is(&parse::<Response>(&sample.bytes));
    }
}

#[test]
fn no_refusal_is_missing() {
    let count = u8::try_from(definition("Refusal").len()).unwrap();
    assert_eq!(parse::<Refusal>(&[count]), Err(MessageError::Unknown));
}

#[test]
fn the_limits_are_those_of_the_codec() {
    let frames = format!(
        "at most {} KiB in a hello, {} MiB in a request, and {} MiB in a response",
        limits::HELLO_BYTES_MAX >> 10,
        limits::REQUEST_BYTES_MAX >> 20,
        limits::RESPONSE_BYTES_MAX >> 20,
    );
    let window = format!("# {} or more above lowest_open", limits::SESSION_WINDOW);
    for phrase in [frames, window] {
        assert!(PAGE.contains(&phrase), "the page does not say: {phrase}");
    }
}

#[test]
fn each_text_in_the_table_of_reasons_has_its_reason() {
    for (name, reason) in [
        ("unauthenticated", Reason::Unauthenticated),
        ("not allowed", Reason::NotAllowed),
        ("too large", Reason::TooLarge),
        ("another shard owns the slot", Reason::Moved),
        ("a batch has several slots", Reason::AcrossSlots),
        ("too many watches", Reason::TooManyWatches),
        ("unknown operation", Reason::Unsupported),
    ] {
        let row = PAGE.lines().find(|line| line.starts_with(&format!("| {name} |"))).expect(name);
        let mut quoted = row.split('`').skip(1).step_by(2);
        let variant = quoted.next().unwrap();
        for pattern in quoted {
            let text = pattern.replace('*', "7") + " and more";
            let has_reason = match variant {
                "BadRequest" => Refusal::BadRequest(text).reason() == reason,
                "Overloaded" => Refusal::Overloaded(text).reason() == reason,
                "Unsupported" => Refusal::Unsupported(text).is_unknown_operation(),
                _ => false,
            };
            assert!(has_reason, "{variant} with `{pattern}` does not mean {reason:?}");
        }
    }
}

/// The contents of the code blocks in this language.
fn blocks(language: &str) -> impl Iterator<Item = &'static str> {
    PAGE.split("```").filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

/// In each line, two spaces separate the digits from their explanation.
fn bytes_of_example(example: &str) -> Vec<u8> {
    let digits: String =
        example.lines().flat_map(|line| line.split_once("  ").expect(line).0.split(' ')).collect();
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

/// The lines that define a type, without its name and comments: one for a struct, or one for each variant.
fn definition(name: &str) -> Vec<&'static str> {
    let mut lines = blocks("types").flat_map(str::lines);
    let first = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let first = first.unwrap_or_else(|| panic!("the page does not define {name}"));
    let others = lines.take_while(|line| line.starts_with(' '));
    std::iter::once(first).chain(others).map(|line| line.split('#').next().unwrap().trim()).collect()
}

/// A value that is encoded by the rules of the page, without the codec.
#[derive(Debug)]
struct Sample {
    bytes: Vec<u8>,
    /// The names of its variants and fields, and the values of the fields, in order.
    words: String,
}

impl Sample {
    fn new(bytes: &[u8], words: &str) -> Self {
        Self { bytes: bytes.to_vec(), words: words.to_owned() }
    }

    /// Returns this sample once with each of the endings.
    fn followed_by(&self, endings: &[Self]) -> Vec<Self> {
        let join = |ending: &Self| Self {
            bytes: [&self.bytes[..], &ending.bytes].concat(),
            words: format!("{} {}", self.words, ending.words),
        };
        endings.iter().map(join).collect()
    }

    /// `Debug` also prints names that are not on the wire, such as `NodeId`, so further words are allowed.
    fn assert_is(&self, parsed: &Result<impl Debug, MessageError>) {
        let printed = format!("{parsed:?}");
        let mut found = printed.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let has_words = self.words.split_whitespace().all(|word| found.any(|other| other == word));
        assert!(parsed.is_ok() && has_words, "the page describes {self:?}, but the codec reads {printed}");
    }
}

/// Values of a type, with every combination of its variants and options.
fn samples(name: &str) -> Vec<Sample> {
    if let Some(inner) = name.strip_suffix('?') {
        let mut options = Sample::new(&[1], "Some").followed_by(&samples(inner));
        options.extend(samples("absent"));
        return options;
    }
    if name.starts_with('[') {
        return Sample::new(&[1], "").followed_by(&samples(name.trim_matches(['[', ']'])));
    }
    // Each number is too large for the next smaller type.
    let sample = match name {
        "absent" => Sample::new(&[0], "None"),
        "bool" => Sample::new(&[1], "true"),
        "u8" => Sample::new(&[7], "7"),
        "u16" => Sample::new(&[0x80, 2], "256"),
        "u32" => Sample::new(&[0x80, 0x80, 4], "65536"),
        "u64" => Sample::new(&[0x80, 0x80, 0x80, 0x80, 16], ""), // `holders` is not printed as a number.
        "bytes" => Sample::new(&[1, 255], "255"),
        "bytes16" => Sample::new(&[255; 16], "255"),
        "string" => Sample::new(b"\x04text", "text"),
        _ => return definition(name).into_iter().flat_map(samples_of_line).collect(),
    };
    vec![sample]
}

/// Values of a struct such as `(a: T, b: U)`, or of a variant such as `2 Name(T)`.
fn samples_of_line(line: &str) -> Vec<Sample> {
    let (variant, fields) = line.trim_end_matches(')').split_once('(').unwrap_or((line, ""));
    let start = match variant.split_once(' ') {
        Some((number, name)) => Sample::new(&[number.parse().unwrap()], name),
        None => Sample::new(&[], ""),
    };
    fields.split_terminator(", ").fold(vec![start], |beginnings, field| {
        let (field_name, type_name) = field.split_once(": ").unwrap_or(("", field));
        let values = Sample::new(&[], field_name).followed_by(&samples(type_name));
        beginnings.iter().flat_map(|beginning| beginning.followed_by(&values)).collect()
    })
}
