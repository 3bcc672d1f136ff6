//! Runs a transcript: commands for bash, and what they print. The client's tests use this file, too.
//!
//! A transcript is a [goldenscript] in `tests/transcripts`. Each line that begins with `>` runs in a new
//! shell. Standard output appears as it is. Each line of the program's standard error begins with the exit
//! code, such as `[2]`. A failure without a message appears as the code alone.
//!
//! `QUORATE_GOLDEN=write` writes the output into the transcript, instead of comparing it.

use std::error::Error;
use std::path::Path;
use std::process::Stdio;
use std::{env, fs, process};

use goldenscript::{Block, Command, Context, Runner};

/// The surroundings of a transcript's commands.
pub(crate) struct Shell<'a> {
    /// The program. Commands call it by its file name.
    pub(crate) program: &'a str,
    /// The shell's words that start `$PROGRAM`, with what all calls have in common.
    pub(crate) start: &'a str,
    pub(crate) directory: &'a Path,
    /// Values that differ from run to run, such as addresses. The output has `$NAME` in their place.
    pub(crate) variables: &'a [(&'a str, &'a str)],
    /// Carries out a line that begins with `world:`. After each block, it is called without words, and may add
    /// to the output.
    pub(crate) world: &'a dyn Fn(&[&str]) -> String,
}

impl Shell<'_> {
    pub(crate) fn check(mut self, transcript: &str) {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/transcripts").join(transcript);
        let expected = fs::read_to_string(&path).unwrap();
        let found = goldenscript::generate(&mut self, &expected).unwrap();
        if env::var("QUORATE_GOLDEN").as_deref() == Ok("write") {
            return fs::write(path, found).unwrap();
        }
        for (expected, found) in expected.split("\n\n").zip(found.split("\n\n")) {
            assert!(expected == found, "{transcript} has:\n{expected}\n\nbut now it is:\n{found}");
        }
        assert_eq!(expected, found);
    }
}

impl Runner for Shell<'_> {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        if context.prefix.as_deref() == Some("world") {
            return Ok((self.world)(&command.to_string().split(' ').collect::<Vec<_>>()));
        }
        let name = self.program.rsplit('/').next().unwrap();
        let start = self.start;
        let line = &command.name;
        let script = format!(
            r#"exec 2>&1; umask 077
            {name}() {{
                {{ said=$({start} "$@" 2>&1 >&3); code=$?; }} 3>&1
                [ "$code$said" = 0 ] || sed "s/^/[$code] /; s/ $//" <<<"$said" >&2
                return $code
            }}
            {line}"#
        );
        let mut bash = process::Command::new("bash");
        bash.args(["-c", &script]).current_dir(self.directory).stdin(Stdio::null());
        bash.env_clear().env("PATH", env::var("PATH")?).env("PROGRAM", self.program);
        let output = String::from_utf8(bash.envs(self.variables.iter().copied()).output()?.stdout)?;
        Ok(self.variables.iter().fold(output, |text, (name, value)| text.replace(value, &format!("${name}"))))
    }

    fn end_block(&mut self, _: &Block) -> Result<String, Box<dyn Error>> {
        Ok((self.world)(&[]))
    }
}
