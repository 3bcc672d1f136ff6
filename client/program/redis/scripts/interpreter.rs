//! [`Interpreter`]: one Lua state, which compiles scripts and runs them within a budget.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use mlua::chunk::{ChunkMode, Compiler};
use mlua::{Function, Lua, LuaString, Table, Value, VmState};

use super::budget::{Budget, Limit, MEMORY_BYTES_MAX};
use super::values::Converter;
use super::{Call, Script, json, sha1_hex};
use crate::redis::resp::Reply;

/// Luau does not collect when memory runs out, so a script must not find much garbage of others.
const GARBAGE_BYTES_MAX: usize = 4 << 20;

pub(super) struct Interpreter {
    globals: Table,
    /// The function `run` of `environment.lua`.
    run: Function,
    budget: Rc<Budget>,
    live_bytes: Cell<usize>,
    lua: Lua,
}

impl Interpreter {
    pub(super) fn new() -> mlua::Result<Self> {
        let lua = Lua::new();
        let budget = Rc::<Budget>::default();
        let (for_search, for_steps) = (budget.clone(), budget.clone());
        let sha1_hex = lua.create_function(|_, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?;
        let refuse_search = lua.create_function(move |_, ()| for_search.exceed::<()>(Limit::Search))?;
        let json = json::library(&lua, &budget)?;
        let environment = lua.load(include_str!("environment.lua")).set_name("=redis");
        let (globals, run) = environment.call((json, sha1_hex, refuse_search))?;
        // Luau asks at each call, return, turn of a loop and step of a pattern.
        lua.set_interrupt(move |_| for_steps.spend(0).map(|()| VmState::Continue));
        Ok(Self { globals, run, budget, live_bytes: Cell::new(0), lua })
    }

    pub(super) fn compile(&self, source: &[u8]) -> Result<Function, Reply> {
        self.collect_garbage();
        // Optimising is work without a limit. After a first statement, no comment can ask for it.
        let compiled = Compiler::new().set_optimization_level(0).compile([b"do end ", source].concat());
        let function = compiled.and_then(|bytecode| {
            let chunk = self.lua.load(bytecode).set_mode(ChunkMode::Binary).set_name("=user_script");
            chunk.set_environment(self.globals.clone()).into_function()
        });
        function.map_err(|error| {
            let text = if let mlua::Error::SyntaxError { message, .. } = error {
                message
            } else {
                error.to_string()
            };
            Reply::error(format!("ERR Error compiling script (new function): user_script:{text}"))
        })
    }

    pub(super) fn run(
        &self,
        script: &Script,
        digest: &[u8],
        inputs: [&[Bytes]; 2],
        seed: i32,
        call: &mut Call<'_>,
    ) -> Result<Reply, Reply> {
        let lua = &self.lua;
        let converter = |is_resp3| Converter { lua, budget: &self.budget, is_resp3 };
        self.budget.renew();
        // Only a scope can lend `call` to Lua.
        let answer = lua.scope(|scope| {
            let command =
                scope.create_function_mut(|_, (words, count, is_resp3): (Table, usize, bool)| {
                    let converter = converter(is_resp3);
                    let reply = match converter.command(&words, count)? {
                        Ok(words) => call(words, script.may_write),
                        Err(text) => Reply::error(text),
                    };
                    Ok((matches!(reply, Reply::Error(_)), converter.value(reply)?))
                })?;
            lua.set_memory_limit(MEMORY_BYTES_MAX)?;
            let list = |words: &[Bytes]| converter(false).list(words.iter().cloned().map(Reply::Bulk));
            self.set_inputs(list(inputs[0])?, list(inputs[1])?)?;
            let start = (&script.function, lua.create_string(digest)?, command, seed);
            let (value, is_resp3) = self.run.call(start)?;
            converter(is_resp3).reply(&value, 0)
        });
        let cleared = lua.set_memory_limit(0).and_then(|_| self.set_inputs(Value::Nil, Value::Nil));
        self.collect_garbage();
        // An ordinary error is a value by now, and Lua's allocator does not tell the budget when it refuses.
        cleared.and(answer).map_err(|_| self.budget.exceeded.get().unwrap_or(Limit::Memory).into())
    }

    fn set_inputs(&self, keys: Value, arguments: Value) -> mlua::Result<()> {
        self.globals.set_readonly(false);
        let outcome =
            self.globals.raw_set("KEYS", keys).and_then(|()| self.globals.raw_set("ARGV", arguments));
        self.globals.set_readonly(true);
        outcome
    }

    fn collect_garbage(&self) {
        if self.lua.used_memory() > self.live_bytes.get() + GARBAGE_BYTES_MAX && self.lua.gc_collect().is_ok()
        {
            self.live_bytes.set(self.lua.used_memory());
        }
    }
}
