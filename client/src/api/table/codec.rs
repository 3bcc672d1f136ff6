//! [`Codec`]: how the values of a table become bytes.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Reason;
use super::finite::Finite;
use super::unknown;

/// Converts the values of a [`Table`](super::Table) to bytes and back: see
/// [`Client::table_with`](crate::Client::table_with). The table decodes each value before it writes it, and
/// refuses the write if that fails.
pub trait Codec<V>: Send + Sync {
    /// Returns the bytes to store.
    fn encode(&self, value: &V) -> Result<Vec<u8>, Reason>;

    /// Returns the value that stored bytes stand for.
    fn decode(&self, bytes: &[u8]) -> Result<V, Reason>;

    /// Returns the bytes that an [update](super::Table::update) writes: `new`, with the parts of `stored` that `V` does
    /// not know. `known` is `stored`, decoded and encoded again. By default, this is just `new`.
    fn keep_unknown(&self, stored: &[u8], known: &[u8], new: Vec<u8>) -> Vec<u8> {
        _ = (stored, known);
        new
    }
}

/// Values as JSON, the default. Fields are stored with their names, so a type can gain fields that have
/// `#[serde(default)]`, and lose fields. JSON has no NaN and no infinity, so a value with one is refused. So is a map
/// whose keys are structs. `Some(None)` and `Some(())` are taken, and read as `None`.
///
/// [`Table::update`](super::Table::update) keeps the stored fields that the type does not know, at any depth. An item of
/// a list keeps its own if it is unchanged, if its first field is unchanged and unique, or if it has its old place and
/// an unchanged field. Any other item counts as new, and so does a value that has moved to another field or list.
#[derive(Clone, Copy, Debug)]
pub struct Json;

impl<V: Serialize + DeserializeOwned> Codec<V> for Json {
    fn encode(&self, value: &V) -> Result<Vec<u8>, Reason> {
        value.serialize(Finite)?;
        Ok(serde_json::to_vec(value)?)
    }

    fn decode(&self, bytes: &[u8]) -> Result<V, Reason> {
        Ok(serde_json::from_slice(bytes)?)
    }

    fn keep_unknown(&self, stored: &[u8], known: &[u8], new: Vec<u8>) -> Vec<u8> {
        if stored == known {
            return new;
        }
        let [stored, known, new] = [stored, known, &new].map(String::from_utf8_lossy);
        let reread = |text: &str| serde_json::to_string(&serde_json::from_str::<V>(text).ok()?).ok();
        unknown::merge([&stored, &known, &new], reread).into()
    }
}

/// Values as [postcard](https://postcard.jamesmunns.com/wire-format), which is smaller than JSON. It stores
/// neither names nor types, so **the type must not change**, except by new variants at the end of an enum.
/// It cannot read `serde_json::Value`, or types with the serde attributes `tag`, `untagged`, `flatten` or
/// `skip_serializing_if`.
#[derive(Clone, Copy, Debug)]
pub struct Postcard;

impl<V: Serialize + DeserializeOwned> Codec<V> for Postcard {
    fn encode(&self, value: &V) -> Result<Vec<u8>, Reason> {
        Ok(postcard::to_vec(value)?)
    }

    fn decode(&self, bytes: &[u8]) -> Result<V, Reason> {
        let mismatch = |error| format!("the bytes are not this type in postcard's format: {error:?}");
        match postcard::take_from_bytes(bytes).map_err(mismatch)? {
            (value, []) => Ok(value),
            (_, rest) => Err(format!("{} bytes are left over", rest.len()).into()),
        }
    }
}
