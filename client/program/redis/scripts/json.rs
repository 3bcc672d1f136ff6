//! The library `cjson` with its default settings. `serde_json` reads straight into the values of Lua, so the limits of a
//! script hold for it. The text that is written has the very bytes of Redis, as scripts compare and hash it.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;

use mlua::{Lua, LuaString, Table, Value};
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use super::budget::Budget;

const DEPTH_MAX: usize = 1000;

/// `cjson` allows any bytes in strings. Bytes that JSON forbids are parsed as code points from this one on.
const MAPPED_BYTES_START: u32 = 0x10_ff00;

enum Problem {
    /// An error that the script may catch.
    Invalid(String),
    Limit(mlua::Error),
}

impl From<mlua::Error> for Problem {
    fn from(error: mlua::Error) -> Self {
        Self::Limit(error)
    }
}

/// Returns the table of `cjson`. Its functions return a value, or nil and the text of an error.
pub(super) fn library(lua: &Lua, budget: &Rc<Budget>) -> mlua::Result<Table> {
    let returned = |result| match result {
        Ok(value) => Ok((value, None)),
        Err(Problem::Invalid(text)) => Ok((Value::Nil, Some(text))),
        Err(Problem::Limit(error)) => Err(error),
    };
    let (for_decode, for_encode) = (budget.clone(), budget.clone());
    let decode = lua
        .create_function(move |lua, text: LuaString| returned(decode(lua, &for_decode, &text.as_bytes())))?;
    let encode = lua.create_function(move |lua, value: Value| {
        let mut encoder = Encoder { budget: &for_encode, text: Vec::new() };
        returned(encoder.value(&value, 1).and_then(|()| Ok(Value::String(lua.create_string(encoder.text)?))))
    })?;
    lua.create_table_from([
        ("decode", Value::Function(decode)),
        ("encode", Value::Function(encode)),
        ("null", Value::NULL),
    ])
}

fn decode(lua: &Lua, budget: &Budget, text: &[u8]) -> Result<Value, Problem> {
    let parse = |text: &[u8], is_disguised| {
        let (mut parser, limit) = (serde_json::Deserializer::from_slice(text), &Cell::new(None));
        parser.disable_recursion_limit();
        let value = Decoder { lua, budget, limit, depth: 0, is_disguised }.deserialize(&mut parser);
        value.and_then(|value| parser.end().map(|()| value)).map_err(|error| {
            limit
                .take()
                .map_or_else(|| Problem::Invalid(format!("Cannot decode JSON: {error}")), Problem::Limit)
        })
    };
    match parse(text, false) {
        Err(Problem::Invalid(_)) => {
            budget.spend(size_of::<char>() * text.len())?;
            parse(map_forbidden_bytes(text).as_bytes(), true)
        }
        decoded => decoded,
    }
}

fn map_forbidden_bytes(text: &[u8]) -> String {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let character = |&byte: &u8| {
        is_in_string ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        let is_odd = is_in_string && !(b' '..=b'~').contains(&byte);
        char::from_u32(MAPPED_BYTES_START + u32::from(byte)).filter(|_| is_odd).unwrap_or(byte.into())
    };
    text.iter().map(character).collect()
}

fn restore_forbidden_bytes(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for character in text.chars() {
        match u32::from(character).checked_sub(MAPPED_BYTES_START) {
            Some(byte) => bytes.push(byte as u8),
            None => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    bytes
}

#[derive(Clone, Copy)]
struct Decoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    /// Keeps the error of an exceeded limit, because the parser passes on only the text of an error.
    limit: &'a Cell<Option<mlua::Error>>,
    depth: usize,
    is_disguised: bool,
}

impl Decoder<'_> {
    fn checked<T, E: de::Error>(self, result: mlua::Result<T>) -> Result<T, E> {
        result.map_err(|error| {
            self.limit.set(Some(error));
            E::custom("over a limit")
        })
    }

    /// Returns a new table, and the decoder for what is in it.
    fn nest<E: de::Error>(self) -> Result<(Table, Self), E> {
        if self.depth == DEPTH_MAX {
            return Err(E::custom("too many nested data structures"));
        }
        Ok((self.checked(self.lua.create_table())?, Self { depth: self.depth + 1, ..self }))
    }
}

impl<'de> DeserializeSeed<'de> for Decoder<'_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        self.checked(self.budget.spend(0)).and_then(|()| parser.deserialize_any(self))
    }
}

impl<'de> Visitor<'de> for Decoder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, is: bool) -> Result<Value, E> {
        Ok(Value::Boolean(is))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        let string = if self.is_disguised {
            self.lua.create_string(restore_forbidden_bytes(text))
        } else {
            self.lua.create_string(text)
        };
        self.checked(string).map(Value::String)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let (table, inner) = self.nest()?;
        while let Some(item) = items.next_element_seed(inner)? {
            self.checked(table.raw_push(item))?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let (table, inner) = self.nest()?;
        while let Some((name, value)) = fields.next_entry_seed(inner, inner)? {
            self.checked(table.raw_set(name, value))?;
        }
        Ok(Value::Table(table))
    }
}

struct Encoder<'a> {
    budget: &'a Budget,
    text: Vec<u8>,
}

fn encode_error<T>(what: &str, why: &str) -> Result<T, Problem> {
    Err(Problem::Invalid(format!("Cannot serialise {what}: {why}")))
}

impl Encoder<'_> {
    fn write(&mut self, bytes: impl AsRef<[u8]>) -> Result<(), Problem> {
        self.budget.spend(bytes.as_ref().len())?;
        self.text.extend_from_slice(bytes.as_ref());
        Ok(())
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<(), Problem> {
        match value {
            Value::Nil | Value::LightUserData(_) => self.write("null"),
            Value::Boolean(is) => self.write(if *is { "true" } else { "false" }),
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Table(_) if depth > DEPTH_MAX => {
                Err(Problem::Invalid(format!("Cannot serialise, excessive nesting ({depth})")))
            }
            Value::Table(table) => match array_length(table)? {
                0 => self.object(table, depth + 1),
                length => self.array(table, length, depth + 1),
            },
            other => self.write(number(other, "type not supported")?),
        }
    }

    fn array(&mut self, table: &Table, length: i64, depth: usize) -> Result<(), Problem> {
        for index in 1..=length {
            self.text.push(if index == 1 { b'[' } else { b',' });
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.write("]")
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<(), Problem> {
        self.text.push(b'{');
        for (at, pair) in table.pairs().enumerate() {
            let (name, value) = pair?;
            self.text.extend((at > 0).then_some(b','));
            match &name {
                Value::String(name) => self.string(&name.as_bytes())?,
                other => self.string(number(other, "table key must be a number or string")?.as_bytes())?,
            }
            self.text.push(b':');
            self.value(&value, depth)?;
        }
        self.write("}")
    }

    fn string(&mut self, mut rest: &[u8]) -> Result<(), Problem> {
        self.text.push(b'"');
        while let Some(at) = rest.iter().position(|byte| matches!(byte, ..b' ' | b'"' | b'\\' | b'/' | 0x7f))
        {
            self.write(&rest[..at])?;
            match b"\"\\/\x08\x0c\n\r\t".iter().position(|byte| *byte == rest[at]) {
                Some(short) => self.write([b'\\', b"\"\\/bfnrt"[short]])?,
                None => self.write(format!("\\u{:04x}", rest[at]))?,
            }
            rest = &rest[at + 1..];
        }
        self.write(rest).map(|()| self.text.push(b'"'))
    }
}

/// Returns 0 for a table that is written as an object.
fn array_length(table: &Table) -> Result<i64, Problem> {
    let (mut last, mut count) = (0, 0);
    for pair in table.pairs::<Value, Value>() {
        let (Value::Integer(index @ 1..), _) = pair? else { return Ok(0) };
        (last, count) = (last.max(index), count + 1);
    }
    if last > 10 && last > 2 * count { encode_error("table", "excessively sparse array") } else { Ok(last) }
}

/// Prints a number as C does with `%.14g`. `otherwise` says why any other value is refused.
fn number(value: &Value, otherwise: &str) -> Result<String, Problem> {
    let number = match *value {
        Value::Integer(whole) if whole.unsigned_abs() < 10_u64.pow(14) => return Ok(whole.to_string()),
        Value::Integer(whole) => whole as f64,
        Value::Number(number) => number,
        _ => return encode_error(value.type_name(), otherwise),
    };
    let scientific = format!("{number:.13e}");
    let trimmed = |digits: &str| digits.trim_end_matches('0').trim_end_matches('.').to_owned();
    match scientific
        .split_once('e')
        .and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?)))
    {
        Some((_, 13)) => Ok(format!("{number:.0}")),
        Some((_, exponent @ -4..13)) => Ok(trimmed(&format!("{number:.*}", (13 - exponent) as usize))),
        Some((digits, exponent)) => Ok(format!("{}e{exponent:+03}", trimmed(digits))),
        None => encode_error("number", "must not be NaN or Inf"),
    }
}
