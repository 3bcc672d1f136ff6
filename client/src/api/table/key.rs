//! [`Key`]: keys whose bytes sort as their values do.
//!
//! The bytes are a sequence of elements of [FoundationDB's tuples]. They are stored data, so they never change.
//! The page of [`Key`] draws them. Ranges rely on two facts:
//!
//! - Each element says where it ends, so the parts of a tuple simply follow each other.
//! - No element begins with [`END`] or [`ABOVE`].
//!
//! [FoundationDB's tuples]: https://github.com/apple/foundationdb/blob/main/design/tuple.md

use std::any::type_name;

use foundationdb_tuple::{PackResult, TupleDepth, TuplePack, TupleUnpack};

use super::Reason;

/// The first byte of a list.
const LIST: u8 = 0x05;
/// The last byte of a list or a text.
const END: u8 = 0x00;
/// A byte that sorts after the first byte of every element, and after every byte of UTF-8.
pub(super) const ABOVE: u8 = 0xff;

/// A type for the keys of a [`Table`](super::Table). Its bytes sort as its values do.
///
/// Integers, `bool` and `String` are keys, and so are `Vec`s, arrays, `Option`s and tuples of keys. Floats and
/// hash sets have no such order, so they do not compile:
///
/// ```compile_fail,E0277
/// # fn example(client: quorate_client::Client) {
/// client.table::<f64, String>("prices");
/// # }
/// ```
///
/// A type of your own passes its fields on to these types, in the order in which they sort:
///
/// ```
/// use quorate_client::table::{Key, Reason};
///
/// struct Day { year: u16, day: u16 }
///
/// impl Key for Day {
///     fn encode(&self, bytes: &mut Vec<u8>) {
///         (self.year, self.day).encode(bytes);
///     }
///
///     fn decode(bytes: &mut &[u8]) -> Result<Self, Reason> {
///         Key::decode(bytes).map(|(year, day)| Self { year, day })
///     }
/// }
/// ```
///
/// # The stored form
///
/// A stored key has at most 4 KiB. It begins with the table's name and `@`. In the name, `%`, `@` and the zero byte
/// are written as `%25`, `%40` and `%00`. Then come elements of
/// [FoundationDB's tuples](https://github.com/apple/foundationdb/blob/main/design/tuple.md), so its libraries for
/// other languages can read and write them. This form will not change.
///
/// | type | bytes, in hexadecimal | example |
/// |---|---|---|
/// | integer of n bytes, without leading zeros | `14` + n, then the number, big-endian | 0 is `14`, 256 is `16 01 00` |
/// | negative integer | `14` − n, then its absolute value with all bits inverted | −1 is `13 fe` |
/// | integer of more than 8 bytes | begins with `1d`, n; a negative one with `0b`, n inverted | 2⁶⁴ is `1d 09 01` and 8 zeros |
/// | `bool` | `26` or `27` | `true` is `27` |
/// | `String` | `02`, UTF-8 with `ff` after each `00`, `00` | `"ada"` is `02 61 64 61 00` |
/// | `Vec<u8>`, `[u8; N]` | `01`, the bytes with `ff` after each `00`, `00` | `[0, 7]` is `01 00 ff 07 00` |
/// | other `Vec`s and arrays | `05`, the items, `00` | `[0u16, 7]` is `05 14 15 07 00` |
/// | `Option` | as a `Vec` with no item or one | `Some(7u32)` is `05 15 07 00` |
/// | tuple, also inside another key | its parts, one after the other | `(7, true)` is `15 07 27` |
///
/// An integer may become another integer type: the bytes depend only on the number, and a number that does not fit
/// is an error. The exception is `u8` directly in a `Vec`, an array or an `Option`. Every other change of the key
/// type needs a new table.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the key of a table",
    note = "use integers, `bool`, `String`, or a `Vec`, array, `Option` or tuple of these, or implement `Key`"
)]
pub trait Key {
    /// Appends the key to `bytes`, by encoding one or more other keys.
    fn encode(&self, bytes: &mut Vec<u8>);

    /// Takes what [`encode`](Self::encode) has appended from the front of `bytes`.
    fn decode(bytes: &mut &[u8]) -> Result<Self, Reason>
    where
        Self: Sized;

    /// Only `u8` has its own form of lists, which takes half the space.
    #[doc(hidden)]
    fn encode_list(items: &[Self], bytes: &mut Vec<u8>)
    where
        Self: Sized,
    {
        bytes.push(LIST);
        items.iter().for_each(|item| item.encode(bytes));
        bytes.push(END);
    }

    #[doc(hidden)]
    fn decode_list(bytes: &mut &[u8]) -> Result<Vec<Self>, Reason>
    where
        Self: Sized,
    {
        *bytes = bytes.strip_prefix(&[LIST]).ok_or("expected a list")?;
        let mut items = Vec::new();
        while bytes.first() != Some(&END) {
            let left = bytes.len();
            items.push(Self::decode(bytes)?);
            if bytes.len() == left {
                return Err(
                    format!("`{}` takes no bytes, so its list has no end", type_name::<Self>()).into()
                );
            }
        }
        *bytes = &bytes[1..];
        Ok(items)
    }
}

/// Stands for a `K` in a [range](super::Table::range) or a [`Prefix`]: `K` itself, or `&str` for `String`.
pub trait AsKey<K> {
    /// Appends the bytes of the key that this stands for.
    fn encode_key(&self, bytes: &mut Vec<u8>);
}

impl<K: Key> AsKey<K> for K {
    fn encode_key(&self, bytes: &mut Vec<u8>) {
        self.encode(bytes);
    }
}

impl AsKey<String> for &str {
    fn encode_key(&self, bytes: &mut Vec<u8>) {
        self.encode(bytes);
    }
}

/// The beginning of keys of the type `K`: the first parts of a tuple, or the first characters of a `String`.
///
/// ```compile_fail,E0277
/// # fn example(client: quorate_client::Client) {
/// client.table::<(u64, String), String>("orders").prefix(&("ada",));
/// # }
/// ```
#[diagnostic::on_unimplemented(
    message = "keys of the type `{K}` do not begin with `{Self}`",
    note = "give the first parts of a tuple as a tuple, such as `&(customer,)`"
)]
pub trait Prefix<K> {
    /// Appends the bytes with which such keys begin.
    fn encode_prefix(&self, bytes: &mut Vec<u8>);
}

impl Prefix<String> for str {
    fn encode_prefix(&self, bytes: &mut Vec<u8>) {
        self.encode(bytes);
        bytes.pop(); // Without its `END`, the text may go on.
    }
}

impl Prefix<String> for String {
    fn encode_prefix(&self, bytes: &mut Vec<u8>) {
        self.as_str().encode_prefix(bytes);
    }
}

/// Takes one element from the front of `bytes`.
fn take<'a, T: TupleUnpack<'a>>(bytes: &mut &'a [u8]) -> Result<T, Reason> {
    /// An element and the bytes after it. The library starts to unpack only what uses up all bytes.
    struct Front<'a, T>(&'a [u8], T);

    impl<'a, T: TupleUnpack<'a>> TupleUnpack<'a> for Front<'a, T> {
        fn unpack(bytes: &'a [u8], depth: TupleDepth) -> PackResult<(&'a [u8], Self)> {
            T::unpack(bytes, depth).map(|(rest, element)| (&[][..], Self(rest, element)))
        }
    }

    let Front(rest, element) = Front::unpack_root(bytes)?;
    *bytes = rest;
    Ok(element)
}

/// Implements [`Key`] for types that are one element, which is packed as the type after `as`.
macro_rules! elements {
    ($($type:ty as $packed:ty $({ $($more:item)* })?),*) => {$(
        impl Key for $type {
            fn encode(&self, bytes: &mut Vec<u8>) {
                (*self as $packed).pack_into_vec(bytes);
            }

            fn decode(bytes: &mut &[u8]) -> Result<Self, Reason> {
                Ok(take::<$packed>(bytes)?.try_into()?)
            }

            $($($more)*)?
        }
    )*};
}

elements! {
    bool as bool,
    i8 as i128, i16 as i128, i32 as i128, i64 as i128, i128 as i128, isize as i128,
    u16 as u128, u32 as u128, u64 as u128, u128 as u128, usize as u128,
    u8 as u128 {
        fn encode_list(items: &[Self], bytes: &mut Vec<u8>) {
            items.pack_into_vec(bytes);
        }

        fn decode_list(bytes: &mut &[u8]) -> Result<Vec<Self>, Reason> {
            take(bytes)
        }
    }
}

impl Key for str {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.pack_into_vec(bytes);
    }
}

impl<T: Key> Key for [T] {
    fn encode(&self, bytes: &mut Vec<u8>) {
        T::encode_list(self, bytes);
    }
}

impl Key for String {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.as_str().encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Result<Self, Reason> {
        take(bytes)
    }
}

impl<T: Key> Key for Vec<T> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.as_slice().encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Result<Self, Reason> {
        T::decode_list(bytes)
    }
}

impl<T: Key, const N: usize> Key for [T; N] {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.as_slice().encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Result<Self, Reason> {
        T::decode_list(bytes)?.try_into().map_err(|_| format!("expected a list of {N} items").into())
    }
}

/// A list of at most one item. The format's own null could not tell `None` from `Some(None)`.
impl<T: Key> Key for Option<T> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.as_slice().encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Result<Self, Reason> {
        let mut items = T::decode_list(bytes)?;
        if items.len() > 1 { Err("expected a list of at most 1 item".into()) } else { Ok(items.pop()) }
    }
}

/// Implements [`Key`] for a tuple, and [`Prefix`] for each of its beginnings. A part is given by its index, its
/// type, and the type that stands for it in a prefix.
macro_rules! tuple {
    ($($index:tt $Part:ident $Given:ident),+) => {
        impl<$($Part: Key),+> Key for ($($Part,)+) {
            fn encode(&self, bytes: &mut Vec<u8>) {
                $(self.$index.encode(bytes);)+
            }

            fn decode(bytes: &mut &[u8]) -> Result<Self, Reason> {
                Ok(($($Part::decode(bytes)?,)+))
            }
        }

        tuple!([] $($index $Part $Given)+);
    };
    ([$($index:tt $Part:ident $Given:ident)*]) => {};
    ([$($index:tt $Part:ident $Given:ident)*] $i:tt $P:ident $G:ident $($j:tt $Rest:ident $R:ident)*) => {
        impl<$($Part, $Given: AsKey<$Part>,)* $P, $G: AsKey<$P>, $($Rest),*>
            Prefix<($($Part,)* $P, $($Rest),*)> for ($($Given,)* $G,)
        {
            fn encode_prefix(&self, bytes: &mut Vec<u8>) {
                $(self.$index.encode_key(bytes);)*
                self.$i.encode_key(bytes);
            }
        }

        tuple!([$($index $Part $Given)* $i $P $G] $($j $Rest $R)*);
    };
}

tuple!(0 A U);
tuple!(0 A U, 1 B V);
tuple!(0 A U, 1 B V, 2 C W);
tuple!(0 A U, 1 B V, 2 C W, 3 D X);
tuple!(0 A U, 1 B V, 2 C W, 3 D X, 4 E Y);
tuple!(0 A U, 1 B V, 2 C W, 3 D X, 4 E Y, 5 F Z);
