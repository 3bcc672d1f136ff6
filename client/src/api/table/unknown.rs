//! Keeps the fields of a JSON row that the type of an update does not know.
//!
//! | text | what it is | example |
//! |---|---|---|
//! | stored | the row in the cluster | `{"visits":1,"note":"a","credit":5}` |
//! | known | the stored row, decoded and encoded again | `{"visits":1,"note":"a"}` |
//! | new | what the update has made of it | `{"visits":2}` |
//! | merged | the row to write | `{"visits":2,"credit":5}` |
//!
//! A field that only the stored text has is unknown, and stays. One that the known text has, but the new one lacks, was
//! removed. Whatever stays is copied as text, so no number is rounded. The merged row must decode as the new one does.
//!
//! The recursion is as deep as the new text, which `serde_json` has decoded, and so limited.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use serde::Deserializer;
use serde::de::{MapAccess, Visitor};
use serde_json::value::{RawValue, Value};

/// An unknown field: how deeply it is nested, and its name. It stands for that field of all items of a list.
type Unknown = (usize, String);

/// How often the items of a list are compared with those at other places. That is enough for a set of 1,000.
const COMPARISONS_MAX: usize = 1 << 20;

/// Returns the merged row. `reread` decodes a text and encodes it again.
pub(super) fn merge([stored, known, new]: [&str; 3], reread: impl Fn(&str) -> Option<String>) -> String {
    let meaning = |text: &str| reread(text).map(|text| sorted(&text));
    let expected = meaning(new);
    // A type that never encodes alike, as with a random nonce, only has to decode the merged row.
    let is_repeatable = expected == meaning(new);
    let is_right = |text: &str| meaning(text).is_some_and(|found| !is_repeatable || Some(found) == expected);
    let merged = |keeps: &mut dyn FnMut(Unknown) -> bool| merge_part([stored, known, new], 0, keeps);

    let mut all = BTreeSet::new();
    let mut best = merged(&mut |field| {
        all.insert(field);
        true
    });
    if is_right(&best) {
        return best;
    }
    // The type reads some field under another name than it writes, as with `#[serde(alias)]`. That field would be there
    // twice, or bring back a removed value. Halving finds it.
    best = new.to_owned();
    let all = Vec::from_iter(all);
    let mut kept = BTreeSet::new();
    let mut groups = vec![&all[..]];
    while let Some(group) = groups.pop() {
        let text = merged(&mut |field| kept.contains(&field) || group.binary_search(&field).is_ok());
        if is_right(&text) {
            best = text;
            kept.extend(group.iter().cloned());
        } else if group.len() > 1 {
            groups.extend(<[_; 2]>::from(group.split_at(group.len() / 2)));
        }
    }
    best
}

fn merge_part(texts: [&str; 3], depth: usize, keeps: &mut dyn FnMut(Unknown) -> bool) -> String {
    let [stored, known, new] = texts;
    if known == new {
        return stored.into();
    }
    if known == stored {
        return new.into();
    }
    match texts.map(Part::of) {
        [Part::Object(stored), Part::Object(known), Part::Object(new)] => {
            let [in_stored, in_known, in_new] = [&stored, &known, &new].map(|fields| by_name(fields));
            let mut fields = Vec::new();
            for (name, new) in &new {
                let text = match (in_stored.get(&**name), in_known.get(&**name)) {
                    (Some(stored), Some(known)) => merge_part([stored, known, new], depth + 1, keeps),
                    _ => (*new).into(),
                };
                fields.push(field_text(name, &text));
            }
            for (name, stored) in &stored {
                let is_unknown = !in_known.contains_key(&**name) && !in_new.contains_key(&**name);
                if is_unknown && keeps((depth, name.clone())) {
                    fields.push(field_text(name, stored));
                }
            }
            format!("{{{}}}", fields.join(","))
        }
        [Part::List(stored), Part::List(known), Part::List(new)] => {
            let sources = stored_items(&stored, &known);
            let items = new.iter().zip(origins(&known, &new)).map(|(new, origin)| {
                match origin.and_then(|index| Some([sources[index]?, known[index], new])) {
                    Some(texts) => merge_part(texts, depth + 1, keeps),
                    None => (*new).into(),
                }
            });
            format!("[{}]", Vec::from_iter(items).join(","))
        }
        _ => new.into(),
    }
}

/// Returns the stored text of each known item. A set may encode its items in another order than they are stored in.
fn stored_items<'a>(stored: &[&'a str], known: &[&str]) -> Vec<Option<&'a str>> {
    let mut unused: Vec<_> = stored.iter().map(|text| Some((*text, Part::of(text)))).collect();
    let mut sources = Vec::new();
    let mut comparisons = 0..COMPARISONS_MAX;
    for (index, known) in known.iter().enumerate() {
        let known = Part::of(known);
        let (before, after) = unused.split_at_mut(index.min(stored.len()));
        let (own, after) = after.split_at_mut(after.len().min(1));
        let others = after.iter_mut().chain(before).zip(&mut comparisons).map(|(item, _)| item);
        let mut candidates = own.iter_mut().chain(others);
        sources.push(candidates.find_map(|item| item.take_if(|(_, stored)| stored.agrees_with(&known))));
    }
    // The type has changed the other items while it decoded them. Their places tell, if no item has left its own.
    let has_places = stored.len() == known.len()
        && sources.iter().zip(&unused).all(|(source, unused)| source.is_some() != unused.is_some());
    let text = |item: Option<(&'a str, Part<'a>)>| item.map(|(text, _)| text);
    match has_places {
        true => sources.into_iter().zip(unused).map(|(source, unused)| text(source.or(unused))).collect(),
        false => sources.into_iter().map(text).collect(),
    }
}

/// Returns for each new item which known one it was. It is recognised by the first of these that holds:
///
/// 1. It is unchanged.
/// 2. Its first field is unchanged, and no other item has the same. That field is usually an id or a name.
/// 3. It has its old place in a list that is no shorter, and [resembles](Part::resembles) what was there.
fn origins(known: &[&str], new: &[&str]) -> Vec<Option<usize>> {
    let mut equals = BTreeMap::<_, VecDeque<_>>::new();
    known.iter().enumerate().for_each(|(index, text)| equals.entry(text).or_default().push_back(index));
    // Of equal items, one that has kept its place has the first claim, unless the list has lost items.
    let has_places = new.len() >= known.len();
    let has_stayed = |index: usize| has_places && known.get(index) == new.get(index);
    equals.values_mut().for_each(|indexes| indexes.retain(|index| !has_stayed(*index)));
    let mut origins: Vec<_> = (0..new.len())
        .map(|index| if has_stayed(index) { Some(index) } else { equals.get_mut(&new[index])?.pop_front() })
        .collect();
    let mut unused: BTreeSet<_> = equals.into_values().flatten().collect();

    let known_by_first = by_first_field(known);
    for (first, index) in by_first_field(new) {
        if let (Some(index), Some(Some(origin))) = (index, known_by_first.get(&first))
            && origins[index].is_none()
        {
            origins[index] = unused.take(origin);
        }
    }
    for index in unused {
        if has_places && origins[index].is_none() && Part::of(known[index]).resembles(&Part::of(new[index])) {
            origins[index] = Some(index);
        }
    }
    origins
}

/// Returns the index of the item with each first field; none if several items have it.
fn by_first_field<'a>(items: &[&'a str]) -> BTreeMap<Field<'a>, Option<usize>> {
    let mut indexes = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        if let Part::Object(fields) = Part::of(item)
            && let Some(first) = fields.into_iter().next()
        {
            indexes.entry(first).and_modify(|index| *index = None).or_insert(Some(index));
        }
    }
    indexes
}

/// A name, and the text of its value.
type Field<'a> = (String, &'a str);

/// The outermost level of a JSON text.
enum Part<'a> {
    Object(Vec<Field<'a>>),
    List(Vec<&'a str>),
    Plain(&'a str),
}

impl<'a> Part<'a> {
    fn of(text: &'a str) -> Self {
        let part = match text.trim_start().as_bytes().first() {
            Some(b'{') => serde_json::Deserializer::from_str(text).deserialize_map(Fields).map(Self::Object),
            Some(b'[') => serde_json::from_str(text)
                .map(|items: Vec<&RawValue>| Self::List(items.into_iter().map(RawValue::get).collect())),
            _ => return Self::Plain(text),
        };
        part.unwrap_or(Self::Plain(text))
    }

    /// Whether this stored part has the same plain values as a known one, wherever both have one.
    fn agrees_with(&self, known: &Part<'_>) -> bool {
        let agree = |stored, known| Part::of(stored).agrees_with(&Part::of(known));
        match (self, known) {
            (Self::Object(stored), Part::Object(known)) => {
                let known = by_name(known);
                stored
                    .iter()
                    .all(|(name, stored)| known.get(&**name).is_none_or(|known| agree(stored, known)))
            }
            (Self::List(stored), Part::List(known)) => {
                stored.len() == known.len()
                    && stored.iter().zip(known).all(|(stored, known)| agree(stored, known))
            }
            (Self::Plain(stored), Part::Plain(known)) => stored == known || is_same_value(stored, known),
            _ => false,
        }
    }

    /// Whether a new item may be this one after a change. An object needs an unchanged field, unless it has only one.
    fn resembles(&self, new: &Part<'_>) -> bool {
        let (Self::Object(known), Part::Object(new)) = (self, new) else { return true };
        let new = by_name(new);
        known.len() <= 1 || known.iter().any(|(name, known)| new.get(&**name) == Some(known))
    }
}

/// Whether two texts spell one value, as `1` and `1.0` do. The type may have rounded a fraction to an `f32`.
fn is_same_value(stored: &str, known: &str) -> bool {
    let rounded = |number: &Value| number.as_f64().map(|number| number as f32);
    match [stored, known].map(serde_json::from_str::<Value>) {
        [Ok(stored), Ok(known)] if known.is_f64() => rounded(&stored) == rounded(&known),
        [Ok(stored), Ok(known)] => stored == known,
        _ => false,
    }
}

/// Reads the fields of an object in their order.
struct Fields;

impl<'a> Visitor<'a> for Fields {
    type Value = Vec<Field<'a>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::new();
        while let Some((name, value)) = map.next_entry::<_, &RawValue>()? {
            fields.push((name, value.get()));
        }
        Ok(fields)
    }
}

fn by_name<'f, 'a>(fields: &'f [Field<'a>]) -> BTreeMap<&'f str, &'a str> {
    fields.iter().map(|(name, text)| (&**name, *text)).collect()
}

fn field_text(name: &str, value: &str) -> String {
    format!("{}:{value}", Value::from(name))
}

/// Returns a text with all fields and items sorted, as hash maps and hash sets have no fixed order.
fn sorted(text: &str) -> String {
    let (open, mut parts, close): (_, Vec<_>, _) = match Part::of(text) {
        Part::Object(fields) => {
            ('{', fields.iter().map(|(name, text)| field_text(name, &sorted(text))).collect(), '}')
        }
        Part::List(items) => ('[', items.into_iter().map(sorted).collect(), ']'),
        Part::Plain(text) => return text.into(),
    };
    parts.sort_unstable();
    format!("{open}{}{close}", parts.join(","))
}
