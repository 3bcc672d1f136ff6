//! The bytes of the keys of tables: their order, and their form, which is stored and must never change.

use std::fmt::Debug;

use fastrand::Rng;
use quorate_client::Client;
use quorate_client::table::{Key, Prefix};
use quorate_protocol::user;

fn bytes(key: &(impl Key + ?Sized)) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    bytes
}

/// Random values from a small stock of hard cases, so that many of them are equal or begin alike.
trait Sample: Key + Ord + Debug + Sized {
    fn sample(rng: &mut Rng) -> Self;
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Sample for $type {
            fn sample(rng: &mut Rng) -> Self {
                // The length of the bytes changes at each power of 256.
                let power: Self = 1 << (8 * rng.usize(..size_of::<Self>()));
                let near = [0, Self::MIN, Self::MAX, power, power.wrapping_neg(), rng.u128(..) as Self];
                near[rng.usize(..near.len())].wrapping_add(rng.i8(-1..=1) as Self)
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize);

impl Sample for bool {
    fn sample(rng: &mut Rng) -> Self {
        rng.bool()
    }
}

impl Sample for String {
    fn sample(rng: &mut Rng) -> Self {
        (0..rng.usize(..4)).map(|_| rng.choice(['\0', '\x01', 'a', 'ÿ', char::MAX]).unwrap()).collect()
    }
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(rng: &mut Rng) -> Self {
        (0..rng.usize(..4)).map(|_| T::sample(rng)).collect()
    }
}

impl<T: Sample, const N: usize> Sample for [T; N] {
    fn sample(rng: &mut Rng) -> Self {
        std::array::from_fn(|_| T::sample(rng))
    }
}

impl<T: Sample> Sample for Option<T> {
    fn sample(rng: &mut Rng) -> Self {
        rng.bool().then(|| T::sample(rng))
    }
}

impl<A: Sample, B: Sample> Sample for (A, B) {
    fn sample(rng: &mut Rng) -> Self {
        (A::sample(rng), B::sample(rng))
    }
}

fn samples<K: Sample>() -> Vec<K> {
    let mut rng = Rng::with_seed(43);
    (0..500).map(|_| K::sample(&mut rng)).collect()
}

/// Neighbours are enough: if they compare alike, all pairs do.
fn check_order<K: Sample>() {
    let mut keys = samples::<K>();
    keys.sort();
    for pair in keys.windows(2) {
        assert_eq!(bytes(&pair[0]).cmp(&bytes(&pair[1])), pair[0].cmp(&pair[1]), "{pair:?}");
    }
    for key in keys {
        let bytes = bytes(&key);
        let mut rest = &bytes[..];
        assert_eq!((K::decode(&mut rest).unwrap(), rest), (key, &[][..]));
    }
}

#[test]
fn bytes_of_keys_compare_as_their_values_do_and_are_read_back() {
    macro_rules! check {
        ($($type:ty),*) => {$(
            check_order::<$type>();
            check_order::<($type, $type)>();
            check_order::<(Vec<$type>, u8)>();
        )*};
    }
    check!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize, bool, String);
    check!(Vec<u8>, [u8; 2], [i16; 3], [u8; 0], Option<u8>, Option<Option<String>>, (String, i64));
}

/// Whether `key` is in the range of a prefix, which ends where `0xff` follows the prefix.
fn has_prefix<K: Key>(key: &K, prefix: &(impl Prefix<K> + ?Sized)) -> bool {
    let mut start = Vec::new();
    prefix.encode_prefix(&mut start);
    bytes(key).strip_prefix(&start[..]).is_some_and(|rest| rest.first() != Some(&0xff))
}

fn check_prefixes<A: Sample, B: Sample>() {
    let keys = samples::<(A, B)>();
    for (first, _) in samples::<(A, B)>().into_iter().take(20) {
        let prefix = (first,);
        for key in &keys {
            assert_eq!(has_prefix(key, &prefix), key.0 == prefix.0, "{prefix:?} of {key:?}");
        }
    }
}

#[test]
fn a_prefix_is_a_prefix_of_the_bytes_of_exactly_its_keys() {
    check_prefixes::<i64, u8>();
    check_prefixes::<String, String>();
    check_prefixes::<Vec<u8>, Vec<u8>>();
    check_prefixes::<Vec<String>, i128>();
    let texts = samples::<String>();
    for prefix in &texts[..20] {
        for text in &texts {
            assert_eq!(has_prefix(text, prefix), text.starts_with(prefix), "{prefix:?} of {text:?}");
        }
    }
    let key = (1u8, "a".to_owned(), -1i64, true, 5u16, 6u32);
    assert!(has_prefix(&key, &(1, "a", -1, true, 5)) && !has_prefix(&key, &(1, "a", -1, false)));
}

#[test]
fn the_bytes_of_keys_are_what_they_were() {
    let pinned: [(Vec<u8>, &[u8]); 17] = [
        (bytes(&0u8), b"\x14"),
        (bytes(&7u64), b"\x15\x07"),
        (bytes(&7i8), b"\x15\x07"),
        (bytes(&256u16), b"\x16\x01\x00"),
        (bytes(&-1i32), b"\x13\xfe"),
        (bytes(&i64::MIN), b"\x0c\x7f\xff\xff\xff\xff\xff\xff\xff"),
        (bytes(&u64::MAX), b"\x1c\xff\xff\xff\xff\xff\xff\xff\xff"),
        (bytes(&(1u128 << 64)), b"\x1d\x09\x01\0\0\0\0\0\0\0\0"),
        (bytes(&-(1i128 << 64)), b"\x0b\xf6\xfe\xff\xff\xff\xff\xff\xff\xff\xff"),
        (bytes(&(false, true)), b"\x26\x27"),
        (bytes(""), b"\x02\x00"),
        (bytes("a\0é"), b"\x02a\x00\xff\xc3\xa9\x00"),
        (bytes(&[0u8, 0xff]), b"\x01\x00\xff\xff\x00"),
        (bytes(&vec![0u16, 7]), b"\x05\x14\x15\x07\x00"),
        (bytes(&(None::<u32>, Some(7u32))), b"\x05\x00\x05\x15\x07\x00"),
        (bytes(&Some(7u8)), b"\x01\x07\x00"),
        (bytes(&(7u8, ("ada".to_owned(), 1u8))), b"\x15\x07\x02ada\x00\x15\x01"),
    ];
    for (bytes, pinned) in pinned {
        assert_eq!(bytes, pinned);
    }
}

#[test]
fn bytes_of_another_type_are_an_error_and_never_another_key() {
    fn refused<K: Key + Debug>(bytes: &[u8]) {
        K::decode(&mut &bytes[..]).unwrap_err();
    }
    refused::<u8>(&bytes(&256u16));
    refused::<u64>(&bytes(&-1i64));
    refused::<i128>(&bytes(&u128::MAX));
    refused::<u64>(&bytes("7"));
    refused::<String>(&bytes(b"text"));
    refused::<[u8; 2]>(&bytes(b"abc"));
    refused::<Option<u16>>(&bytes(&[1u16, 2]));
    type Nested = (Vec<(String, i64)>, Vec<u8>);
    for key in samples::<Nested>() {
        let bytes = bytes(&key);
        // A cut after a zero of the last text leaves a shorter text, so that text is not cut.
        (0..=bytes.len() - self::bytes(&key.1).len()).for_each(|cut| refused::<Nested>(&bytes[..cut]));
    }
}

#[test]
fn no_table_begins_like_another_or_like_the_reserved_keys() {
    let (client, _driver) = Client::builder().servers(["127.0.0.1:1"]).build().unwrap();
    let key = |name| client.table::<u8, ()>(name).key(&0);
    assert_eq!(key("app/jobs"), b"app/jobs@\x14");
    assert_eq!(key("é@%\0"), "é%40%25%00@\x14".as_bytes());
    let names = ["", "user", "user-by-age", "a", "a/b", "a@", "a@b", "a%40", "\0", "\0quorate\0", "%00"];
    for name in names {
        let start = key(name).strip_suffix(b"\x14").unwrap().to_vec();
        assert!(!user::is_reserved(&start), "{name:?}");
        for other in names {
            assert_eq!(key(other).starts_with(&start), name == other, "{name:?} and {other:?}");
        }
    }
}
