//! [`Converter`]: between the values of Lua and the commands and replies of Redis, by Redis's rules.
//!
//! Lua shares strings and tables, so a small value can stand for a huge one. Every piece is charged to the budget.

use bytes::Bytes;
use mlua::{IntoLua, Lua, LuaString, Result, Table, Value};

use super::budget::{ANSWER_DEPTH_MAX, Budget, Limit};
use crate::redis::resp::Reply;

pub(super) struct Converter<'a> {
    pub(super) lua: &'a Lua,
    pub(super) budget: &'a Budget,
    /// What the script has chosen with `redis.setresp`.
    pub(super) is_resp3: bool,
}

impl Converter<'_> {
    /// Returns the words of a command, or the error that the script gets for them.
    pub(super) fn command(
        &self,
        words: &Table,
        count: usize,
    ) -> Result<std::result::Result<Vec<Bytes>, &'static str>> {
        if count == 0 {
            return Ok(Err("ERR Please specify at least one argument for this redis lib call"));
        }
        self.budget.spend(count * size_of::<Bytes>())?;
        let mut command = Vec::with_capacity(count);
        for index in 1..=count {
            command.push(match words.raw_get(index)? {
                Value::String(text) => self.bytes(&text)?,
                Value::Integer(number) => Reply::decimal(number as f64).into(),
                Value::Number(number) => Reply::decimal(number).into(),
                _ => return Ok(Err("ERR Lua redis lib command arguments must be strings or integers")),
            });
        }
        Ok(Ok(command))
    }

    /// Returns a command's reply as the script sees it.
    pub(super) fn value(&self, reply: Reply) -> Result<Value> {
        self.budget.spend(0)?;
        let lua = self.lua;
        let tagged = |tag: &str, value: Value| lua.create_table_from([(tag, value)]).map(Value::Table);
        match reply {
            Reply::Status(text) => tagged("ok", text.into_lua(lua)?),
            Reply::Error(text) => tagged("err", text.into_lua(lua)?),
            Reply::Integer(number) => Ok(Value::Number(number as f64)),
            Reply::Bulk(bytes) => lua.create_string(bytes).map(Value::String),
            Reply::Text(text) => text.into_lua(lua),
            Reply::Null | Reply::NullArray if self.is_resp3 => Ok(Value::Nil),
            Reply::Set(items) if self.is_resp3 => {
                tagged("set", self.table(items.into_iter().map(|item| (item, Reply::Boolean(true))))?)
            }
            Reply::Map(pairs) if self.is_resp3 => tagged("map", self.table(pairs.into_iter())?),
            Reply::Double(number) if self.is_resp3 => tagged("double", Value::Number(number)),
            Reply::Boolean(is) if self.is_resp3 => Ok(Value::Boolean(is)),
            Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
            Reply::Array(items) | Reply::Set(items) => self.list(items.into_iter()),
            Reply::Map(pairs) => self.list(pairs.into_iter().flat_map(|(name, value)| [name, value])),
            Reply::Double(number) => Reply::decimal(number).into_lua(lua),
            Reply::Boolean(is) => u8::from(is).into_lua(lua),
        }
    }

    pub(super) fn list(&self, items: impl Iterator<Item = Reply>) -> Result<Value> {
        self.table((1..).map(Reply::Integer).zip(items))
    }

    fn table(&self, mut pairs: impl Iterator<Item = (Reply, Reply)>) -> Result<Value> {
        let table = self.lua.create_table()?;
        pairs.try_for_each(|(name, value)| table.raw_set(self.value(name)?, self.value(value)?))?;
        Ok(Value::Table(table))
    }

    /// Returns a script's result as its client gets it.
    pub(super) fn reply(&self, value: &Value, depth: usize) -> Result<Reply> {
        self.budget.spend(size_of::<Reply>())?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.bytes(text)?),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::Boolean(is) if self.is_resp3 => Reply::Boolean(*is),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth == ANSWER_DEPTH_MAX => return self.budget.exceed(Limit::Depth),
            Value::Table(table) => self.table_reply(table, depth + 1)?,
            _ => Reply::Null,
        })
    }

    fn table_reply(&self, table: &Table, depth: usize) -> Result<Reply> {
        let reply = |value: Value| self.reply(&value, depth);
        let line = |text| self.bytes(&text).map(|bytes| String::from_utf8_lossy(&bytes).into_owned().into());
        for tag in ["err", "ok", "double", "map", "set"] {
            return match (tag, table.raw_get(tag)?) {
                ("err", Value::String(text)) => line(text).map(Reply::Error),
                ("ok", Value::String(text)) => line(text).map(Reply::Status),
                ("double", Value::Integer(number)) => Ok(Reply::Double(number as f64)),
                ("double", Value::Number(number)) => Ok(Reply::Double(number)),
                ("map", Value::Table(map)) => {
                    let pairs = map
                        .pairs()
                        .map(|pair| pair.and_then(|(name, value)| Ok((reply(name)?, reply(value)?))));
                    pairs.collect::<Result<_>>().map(Reply::Map)
                }
                ("set", Value::Table(set)) => {
                    set.pairs::<_, Value>().map(|pair| reply(pair?.0)).collect::<Result<_>>().map(Reply::Set)
                }
                _ => continue,
            };
        }
        table.sequence_values().map(|item| reply(item?)).collect()
    }

    fn bytes(&self, text: &LuaString) -> Result<Bytes> {
        let bytes = text.as_bytes();
        self.budget.spend(bytes.len())?;
        Ok(Bytes::copy_from_slice(&bytes))
    }
}
