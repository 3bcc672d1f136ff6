//! [`Scripts`]: the scripts of one user, and the contained interpreter that runs them.
//!
//! The interpreter is Luau, which takes the scripts of Lua 5.1 and was made for the code of strangers.
//! - Only source text is loaded, and a script sees only what `environment.lua` lists.
//! - All of that is read-only, so nothing survives a run. The proxy may run a script again.
//! - A run that is over its [`Budget`](budget::Budget) ends, whatever the script catches.

mod budget;
mod interpreter;
mod json;
#[cfg(test)]
mod tests;
mod values;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

use bytes::Bytes;

use self::interpreter::Interpreter;
use super::errors::script_over_limit;
use super::resp::Reply;

/// A longer script is refused. Nothing can interrupt the compiler.
const SOURCE_BYTES_MAX: usize = 128 << 10;
/// The limits of the script cache. The least recently used scripts are dropped, and libraries load them again.
const KEPT_SCRIPTS_MAX: usize = 1000;
const KEPT_SOURCE_BYTES_MAX: usize = 2 << 20;

/// Runs one command for a script. The second argument says whether the command may write.
type Call<'a> = dyn FnMut(Vec<Bytes>, bool) -> Reply + 'a;

#[derive(Default)]
pub(super) struct Scripts {
    /// The cached scripts, by their SHA-1 in lower-case hex.
    kept: RefCell<HashMap<Vec<u8>, Script>>,
    uses: Cell<u64>,
    interpreter: OnceCell<mlua::Result<Interpreter>>,
}

#[derive(Clone)]
struct Script {
    function: mlua::Function,
    may_write: bool,
    source: Rc<Source>,
    last_use: u64,
}

/// The script of a command that was accepted. It can run even if it is flushed or dropped meanwhile.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) digest: String,
    text: Vec<u8>,
}

impl Scripts {
    /// Compiles and keeps a script, or finds it.
    pub(super) fn load(&self, source: &[u8]) -> Result<Rc<Source>, Reply> {
        if source.len() > SOURCE_BYTES_MAX {
            let excess = format!("is longer than {SOURCE_BYTES_MAX} bytes");
            return Err(script_over_limit(&excess, "Pass its data as arguments"));
        }
        let digest = sha1_hex(source);
        if let Some(known) = self.find(digest.as_bytes()) {
            return Ok(known.source);
        }
        let source = Rc::new(Source { digest, text: source.into() });
        let new = self.compile(&source)?;
        let mut kept = self.kept.borrow_mut();
        let mut bytes =
            source.text.len() + kept.values().map(|script| script.source.text.len()).sum::<usize>();
        while kept.len() >= KEPT_SCRIPTS_MAX || bytes > KEPT_SOURCE_BYTES_MAX {
            let Some((oldest, script)) = kept.iter().min_by_key(|(_, script)| script.last_use) else { break };
            bytes -= script.source.text.len();
            let oldest = oldest.clone();
            kept.remove(&oldest);
        }
        kept.insert(source.digest.clone().into(), new);
        Ok(source)
    }

    pub(super) fn source(&self, digest: &[u8]) -> Result<Rc<Source>, Reply> {
        Ok(self.find(digest).ok_or(Reply::error("NOSCRIPT No matching script. Please use EVAL."))?.source)
    }

    pub(super) fn exists(&self, digest: &[u8]) -> bool {
        self.find(digest).is_some()
    }

    pub(super) fn flush(&self) {
        self.kept.take();
    }

    /// Returns the script's answer, which may be an error: what it has written until then counts, as in Redis.
    /// `Err` says that it went over a limit, and that the caller must discard its writes.
    pub(super) fn run(
        &self,
        source: &Rc<Source>,
        keys_and_arguments: [&[Bytes]; 2],
        seed: i32,
        call: &mut Call<'_>,
    ) -> Result<Reply, Reply> {
        let digest = source.digest.as_bytes();
        let script = self.find(digest).map_or_else(|| self.compile(source), Ok)?;
        self.interpreter()?.run(&script, digest, keys_and_arguments, seed, call)
    }

    fn compile(&self, source: &Rc<Source>) -> Result<Script, Reply> {
        let (may_write, body) = shebang(&source.text).map_err(|text| Reply::error(format!("ERR {text}")))?;
        let function = self.interpreter()?.compile(body)?;
        Ok(Script { function, may_write, source: source.clone(), last_use: self.next_use() })
    }

    fn find(&self, digest: &[u8]) -> Option<Script> {
        let mut kept = self.kept.borrow_mut();
        let script = kept.get_mut(&digest.to_ascii_lowercase())?;
        script.last_use = self.next_use();
        Some(script.clone())
    }

    fn next_use(&self) -> u64 {
        self.uses.replace(self.uses.get() + 1)
    }

    fn interpreter(&self) -> Result<&Interpreter, Reply> {
        let interpreter = self.interpreter.get_or_init(Interpreter::new).as_ref();
        interpreter.map_err(|error| Reply::error(format!("ERR Lua could not be started: {error}")))
    }
}

fn sha1_hex(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

/// Reads a first line such as `#!lua flags=no-writes`. Returns whether the script may write, and the rest of it.
fn shebang(source: &[u8]) -> Result<(bool, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Ok((true, source));
    }
    // The line end stays, so that errors name the right line.
    let end = source.iter().position(|&byte| byte == b'\n').ok_or("Invalid script shebang")?;
    let line = String::from_utf8_lossy(&source[..end]);
    let mut words = line.split_ascii_whitespace();
    if let Some(engine) = words.next().filter(|&engine| engine != "#!lua") {
        return Err(format!("Unexpected engine in script shebang: {engine}"));
    }
    let mut may_write = true;
    for word in words {
        let flags =
            word.strip_prefix("flags=").ok_or_else(|| format!("Unknown lua shebang option: {word}"))?;
        for flag in flags.split_terminator(',') {
            match flag {
                "no-writes" => may_write = false,
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(format!("Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok((may_write, &source[end..]))
}
