//! Tests of the codec in both directions. The random ones print their seed when they fail.

use fastrand::Rng;
use quorate_protocol::limits::VALUE_BYTES_MAX;

use super::*;

const SEEDS: u64 = 1000;
const NO_LIMIT: usize = usize::MAX / 2;

/// All that a decoder has found, the error that has stopped it, and the most bytes that it has left unread.
type Found<T, E> = (Vec<T>, Option<E>, usize);

/// Gives a decoder the bytes in pieces, as a connection does.
fn feed<T, E>(
    mut bytes: &[u8],
    mut piece: impl FnMut() -> usize,
    mut next: impl FnMut(&mut &[u8]) -> Result<Option<T>, E>,
) -> Found<T, E> {
    let mut buffer = Vec::new();
    let mut found = Vec::new();
    let mut left_max = 0;
    while !bytes.is_empty() {
        buffer.extend_from_slice(bytes.split_off(..piece().min(bytes.len())).unwrap());
        let mut input = &buffer[..];
        loop {
            match next(&mut input) {
                Ok(Some(one)) => found.push(one),
                Ok(None) => break,
                Err(error) => return (found, Some(error), left_max),
            }
        }
        left_max = left_max.max(input.len());
        buffer.drain(..buffer.len() - input.len());
    }
    (found, None, left_max)
}

fn requests(bytes: &[u8], bytes_max: usize, piece: impl FnMut() -> usize) -> Found<Request, String> {
    let mut parser = Parser::default();
    feed(bytes, piece, |input| {
        let request = parser.next(input, bytes_max);
        assert!(parser.bytes_held() <= bytes_max);
        request.map_err(|error| error.to_string())
    })
}

fn replies(bytes: &[u8], limits: [usize; 2], piece: impl FnMut() -> usize) -> Found<Reply, Malformed> {
    let mut answers = Answers::default();
    feed(bytes, piece, |input| answers.next(input, limits[0], limits[1]))
}

fn whole() -> usize {
    usize::MAX
}

fn asked(words: &[&[u8]]) -> Request {
    Request::Command(words.iter().map(|word| Bytes::copy_from_slice(word)).collect())
}

fn sent(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    command(words, &mut bytes);
    bytes
}

fn encoded(replies: &[Reply], version: Version) -> Vec<u8> {
    let mut bytes = Vec::new();
    replies.iter().for_each(|reply| reply.encode(version, &mut bytes));
    bytes
}

/// Bytes that mostly mean something in the protocol.
fn noise(random: &mut Rng, length_max: usize) -> Vec<u8> {
    (0..random.usize(..=length_max))
        .map(|_| *random.choice(b"\r\n\r\n*$+-:%019 \"'\\xa\0\xff").unwrap())
        .collect()
}

fn damage(random: &mut Rng, bytes: &mut Vec<u8>) {
    let start = random.usize(..=bytes.len());
    let end = random.usize(start..=bytes.len().min(start + 3));
    bytes.splice(start..end, noise(random, 3));
}

/// A reply that version 3 keeps as it is.
fn any_reply(random: &mut Rng, depth: u8) -> Reply {
    let items = 0..random.usize(..4);
    match random.u8(..if depth == 0 { 8 } else { 14 }) {
        0 => Reply::Status(["OK", "", "grün"][random.usize(..3)].into()),
        1 => Reply::error("ERR no"),
        2 => Reply::Integer(random.i64(..) >> random.u8(..64)),
        3 => Reply::bulk(noise(random, 40)),
        4 => Reply::Text(String::from_utf8_lossy(&noise(random, 10)).into()),
        5 => Reply::Null,
        6 => Reply::Double([0.0, -1.5, 1e300, f64::NEG_INFINITY, random.f64()][random.usize(..5)]),
        7 => Reply::Boolean(random.bool()),
        8 | 9 => Reply::Set(items.map(|_| any_reply(random, depth - 1)).collect()),
        10 | 11 => Reply::Map(items.map(|_| (any_reply(random, 0), any_reply(random, depth - 1))).collect()),
        _ => items.map(|_| any_reply(random, depth - 1)).collect(),
    }
}

#[test]
fn a_number_has_only_its_shortest_form() {
    for number in [0, 7, -7, i64::MAX, i64::MIN] {
        assert_eq!(integer(number.to_string().as_bytes()), Some(number));
    }
    for text in ["", "-", "-0", "+1", "01", " 1", "1 ", "1.0", "9223372036854775808"] {
        assert_eq!(integer(text.as_bytes()), None, "{text}");
    }
}

#[test]
fn a_command_is_an_array_of_its_words() {
    assert_eq!(sent(&[b"SET", b"key", b""]), b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$0\r\n\r\n");
}

#[test]
fn commands_are_found_as_they_were_sent_unless_they_are_too_large() {
    for seed in 0..SEEDS {
        let mut random = Rng::with_seed(seed);
        let mut bytes = Vec::new();
        let mut expected = Vec::new();
        let bytes_max = random.usize(..300);
        for _ in 0..5 {
            let words: Vec<_> = (0..random.usize(1..6)).map(|_| noise(&mut random, 40)).collect();
            let words: Vec<_> = words.iter().map(Vec::as_slice).collect();
            let size: usize = words.iter().map(|word| word.len() + ARGUMENT_OVERHEAD_BYTES).sum();
            let has_name = words.len() * ARGUMENT_OVERHEAD_BYTES + words[0].len() <= bytes_max;
            let name = has_name.then(|| words[0].to_vec().into());
            expected.push(if size <= bytes_max { asked(&words) } else { Request::TooLarge(name) });
            command(&words, &mut bytes);
        }
        let (found, error, _) = requests(&bytes, bytes_max, || random.usize(1..30));
        assert_eq!((found, error), (expected, None), "seed {seed}");
    }
}

#[test]
fn any_split_of_any_bytes_gives_the_same_requests() {
    for seed in 0..SEEDS {
        let mut random = Rng::with_seed(seed);
        let set = sent(&[b"SET", &noise(&mut random, 9), &noise(&mut random, 90)]);
        let mut bytes = [&set[..], b"GET \"a b\" 'c'\r\n", &set, b"PING\n"].concat();
        damage(&mut random, &mut bytes);
        let (expected, expected_error, _) = requests(&bytes, 160, whole);
        for piece_max in [1, 20] {
            let (found, error, _) = requests(&bytes, 160, || random.usize(1..=piece_max));
            assert_eq!((&found, &error), (&expected, &expected_error), "seed {seed}");
        }
    }
}

#[test]
fn inline_commands_have_the_quotes_and_escapes_of_redis() {
    let lines: [(&[u8], &[&[u8]]); 9] = [
        (b"\r\n \n*0\r\n*-1\r\n \tGET \t k \r\n", &[b"GET", b"k"]),
        (b"\"a b\" '' \"\"\n", &[b"a b", b"", b""]),
        (b"\"\\n\\r\\t\\b\\a\\\\\\\"\\q\"\n", &[b"\n\r\t\x08\x07\\\"q"]),
        (b"\"\\x00\\xfF\\xg1\\x1\"\n", &[b"\0\xffxg1x1"]),
        (b"'\\n\\'\"\\x41'\n", &[b"\\n'\"\\x41"]),
        (b"a\\n \\x41\n", &[b"a\\n", b"\\x41"]),
        (b"a\"b c\" d'e f'\n", &[b"ab c", b"de f"]),
        (b"\"it's\"\t\xff\n", &[b"it's", b"\xff"]),
        (b"$3 +x\n", &[b"$3", b"+x"]),
    ];
    for (line, words) in lines {
        let (found, error, _) = requests(line, NO_LIMIT, || 1);
        assert_eq!((found, error), (vec![asked(words)], None), "{}", line.escape_ascii());
    }
}

#[test]
fn what_is_no_request_is_refused_in_the_words_of_redis() {
    let (quotes, long) = ("unbalanced quotes in request", "1".repeat(70_000));
    for (bytes, why) in [
        ("GET \"k\r\n", quotes),
        ("GET 'k\r\n", quotes),
        ("GET \"k\"x\r\n", quotes),
        ("GET 'k''l'\r\n", quotes),
        ("GET \"k\\\"\r\n", quotes),
        ("*x\r\n", "invalid multibulk length"),
        ("*\r\n", "invalid multibulk length"),
        ("*2147483648\r\n", "invalid multibulk length"),
        ("*1\r\n*1\r\n", "expected '$', got '*'"),
        ("*1\r\n$-1\r\n", "invalid bulk length"),
        ("*1\r\n$536870913\r\n", "invalid bulk length"),
        ("*1\r\n$1\r\nab\r\n", "a bulk is longer than its length"),
        (&long, "too big inline request"),
        (&format!("*{long}"), "too big mbulk count string"),
        (&format!("*1\r\n${long}"), "too big bulk count string"),
    ] {
        let (found, error, _) = requests(bytes.as_bytes(), NO_LIMIT, || 1000);
        assert_eq!((found, error), (vec![], Some(format!("Protocol error: {why}"))), "{bytes:.20}");
    }
}

#[test]
fn a_command_over_a_limit_is_refused_before_its_bytes_come_and_none_is_kept() {
    for (start, name) in [("*2147483647\r\n", None), ("*2\r\n$1\r\na\r\n$536870912\r\n", Some("a".into()))] {
        assert_eq!(requests(start.as_bytes(), 4 << 20, whole), (vec![Request::TooLarge(name)], None, 0));
    }
    let (value, ping) = (vec![b'x'; VALUE_BYTES_MAX + 1], sent(&[b"PING"]));
    let bytes = [sent(&[b"SET", &value, &value]), sent(&[&b"k"[..]; 20_000]), ping].concat();
    let (found, error, left_max) = requests(&bytes, 100_000, || 1000);
    assert_eq!(
        (found, error),
        (vec![Request::TooLarge(Some("SET".into())), Request::TooLarge(None), asked(&[b"PING"])], None)
    );
    assert!(left_max < 32, "{left_max}");
    assert!(requests(&sent(&[&value[1..]]), NO_LIMIT, whole).0 == [asked(&[&value[1..]])]);
    assert_eq!(requests(&sent(&[&value]), NO_LIMIT, whole).0, [Request::TooLarge(None)]);
}

#[test]
fn each_reply_has_its_bytes_in_both_versions() {
    let one = || Reply::Integer(1);
    for (reply, two, three) in [
        (Reply::OK, "+OK\r\n", "+OK\r\n"),
        (Reply::error("ERR a\r\n+OK"), "-ERR a  +OK\r\n", "-ERR a  +OK\r\n"),
        (Reply::Integer(-3), ":-3\r\n", ":-3\r\n"),
        (Reply::bulk("a\r\n"), "$3\r\na\r\n\r\n", "$3\r\na\r\n\r\n"),
        (Reply::Text("a".into()), "$1\r\na\r\n", "=5\r\ntxt:a\r\n"),
        (Reply::Null, "$-1\r\n", "_\r\n"),
        (Reply::NullArray, "*-1\r\n", "_\r\n"),
        (Reply::Array(vec![]), "*0\r\n", "*0\r\n"),
        (Reply::Set(vec![one()]), "*1\r\n:1\r\n", "~1\r\n:1\r\n"),
        (Reply::Map(vec![(one(), Reply::Null)]), "*2\r\n:1\r\n$-1\r\n", "%1\r\n:1\r\n_\r\n"),
        (Reply::Double(2.0), "$1\r\n2\r\n", ",2\r\n"),
        (Reply::Double(f64::NAN), "$3\r\nnan\r\n", ",nan\r\n"),
        (Reply::Boolean(true), ":1\r\n", "#t\r\n"),
    ] {
        for (version, bytes) in [(Version::Two, two), (Version::Three, three)] {
            assert_eq!(encoded(std::slice::from_ref(&reply), version), bytes.as_bytes(), "{reply:?}");
            let (found, ..) = replies(bytes.as_bytes(), [NO_LIMIT; 2], || 1);
            assert_eq!(encoded(&found, version), bytes.as_bytes(), "{reply:?}");
        }
    }
}

#[test]
fn replies_are_found_as_they_were_sent_unless_they_weigh_too_much() {
    for seed in 0..SEEDS {
        let mut random = Rng::with_seed(seed);
        let all: Vec<_> = (0..5).map(|_| any_reply(&mut random, 3)).collect();
        let weight_max = all[0].weight() - random.usize(..2);
        let fitting =
            |reply: &Reply| if reply.weight() <= weight_max { reply.clone() } else { Answers::TOO_LARGE };
        let (three, two) = (encoded(&all, Version::Three), encoded(&all, Version::Two));
        let (found, error, _) = replies(&three, [NO_LIMIT, weight_max], || random.usize(1..30));
        assert_eq!((found, error), (all.iter().map(fitting).collect(), None), "seed {seed}");
        let (found, ..) = replies(&two, [NO_LIMIT; 2], || random.usize(1..30));
        assert_eq!(encoded(&found, Version::Two), two, "seed {seed}");
        assert!(two.len().max(three.len()) <= all.iter().map(Reply::weight).sum(), "seed {seed}");
    }
}

#[test]
fn any_split_of_any_bytes_gives_the_same_replies() {
    for seed in 0..SEEDS {
        let mut random = Rng::with_seed(seed);
        let mut bytes = encoded(&[any_reply(&mut random, 3), any_reply(&mut random, 3)], Version::Three);
        damage(&mut random, &mut bytes);
        let (expected, expected_error, _) = replies(&bytes, [20, 400], whole);
        for piece_max in [1, 20] {
            let (found, error, _) = replies(&bytes, [20, 400], || random.usize(1..=piece_max));
            assert_eq!((&found, error), (&expected, expected_error), "seed {seed}");
        }
    }
}

#[test]
fn a_long_string_is_cut_and_no_part_of_a_long_list_is_read_twice() {
    let list = |last: &[u8]| (0..10_000).map(Reply::Integer).chain([Reply::bulk(last.to_vec())]).collect();
    let bytes = encoded(&[list(&[b'x'; 100_000]), Reply::OK], Version::Two);
    let (found, error, left_max) = replies(&bytes, [5, NO_LIMIT], || 7);
    assert!(found == [list(b"xxxxx"), Reply::OK] && error.is_none());
    assert!(left_max < 16, "{left_max}");
}

#[test]
fn what_is_no_reply_is_refused() {
    let (deep, long) = ("*1\r\n".repeat(65), "+".repeat(70_000));
    for bytes in [
        "H",
        "\r\n",
        "+OK\n",
        "+\n",
        ":two\r\n",
        "$-2\r\n",
        "$1\r\nab\r\n",
        "*-2\r\n",
        "*4294967296\r\n",
        "#x\r\n",
        ",x\r\n",
        "_x\r\n",
        "=1\r\na\r\n",
        &deep,
        &long,
    ] {
        let (found, error, _) = replies(bytes.as_bytes(), [NO_LIMIT; 2], || 1);
        assert_eq!((found, error), (vec![], Some(Malformed)), "{bytes:.20}");
    }
}
