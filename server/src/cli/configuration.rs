//! The configuration file: settings in TOML, under the names of their flags.
//!
//! The values of the file become the defaults of the flags. Flags and environment variables therefore take
//! precedence, and the flags alone define all names and formats.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, io};

use clap::Args;
use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use quorate_command_line::{arguments, text};
use toml::de::{DeTable, DeValue};

use super::usual_data;
use crate::serve::settings::{DATA, Settings, WrongSetting, wrong};
use crate::storage::directory::{IDENTITY, is_being_replaced};
use crate::storage::disk::{Disk, RealDisk};

/// The largest size of a configuration file in bytes. A file with all settings is far smaller.
const BYTES_MAX: u64 = 1 << 20;

/// The image names its volume in this variable. Unlike `QUORATE_DATA`, it gives way to the file.
const DEFAULT_DATA: &str = "QUORATE_DEFAULT_DATA";

/// A hint for error messages that says what a line of the configuration file must look like.
const FORM: &str = "each line is a name and a value, as in quorum = 2";

/// The settings in a file, by the names of their flags.
#[derive(Debug, Default)]
pub(super) struct Configuration {
    file: PathBuf,
    settings: BTreeMap<String, Setting>,
}

#[derive(Debug)]
struct Setting {
    /// The number of the setting's line, counted from 1.
    line: usize,
    values: Vec<String>,
}

/// An error in a file, with its byte offset.
type Wrong = (usize, String);

impl Configuration {
    pub(super) fn read(file: &Path) -> Result<Self, WrongSetting> {
        let text = text::read(file, BYTES_MAX)
            .or_else(|error| wrong(format!("cannot read the configuration {}: {error}", file.display())))?;
        let settings = Self::parse(&text).or_else(|(at, why)| {
            let line = line_of(&text, at);
            wrong(format!("the configuration {} is wrong at line {line}: {why}", file.display()))
        })?;
        Ok(Self { file: file.to_owned(), settings })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.settings.is_empty()
    }

    pub(super) fn value(&self, name: &str) -> Option<&str> {
        Some(self.settings.get(name)?.values.first()?)
    }

    /// The directory of [`DEFAULT_DATA`], unless the file names another. Images before 0.1.4 overrode the file, so data
    /// that is in their directory stays in use.
    fn default_data(&self) -> Option<String> {
        let default = env::var(DEFAULT_DATA).ok().filter(|directory| !directory.is_empty())?;
        let has_data = match RealDisk.list(default.as_ref()) {
            Ok(names) => names.iter().any(|name| name == IDENTITY) || is_being_replaced(&names),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        (has_data || self.value("data").is_none()).then_some(default)
    }

    /// The data directory, unless a flag or `QUORATE_DATA` names another.
    pub(super) fn data(&self) -> PathBuf {
        match self.default_data().as_deref().or(self.value("data")) {
            Some(data) => data.into(),
            None if self.file.as_os_str().is_empty() => DATA.into(),
            None => usual_data::of_file(&self.file),
        }
    }

    /// Warns if the file names no data directory, and the usual one hides another.
    pub(super) fn hidden_data(&self) -> Option<String> {
        let is_named =
            self.value("data").is_some() || env::var_os("QUORATE_DATA").is_some_and(|data| !data.is_empty());
        if is_named { None } else { usual_data::warning(&self.data()) }
    }

    /// Names each setting of the file that the environment overrides, as that is easy to miss.
    pub(super) fn overridden(&self) -> Vec<String> {
        let remark = |flag: &clap::Arg| {
            let (name, variable) = (flag.get_long()?, flag.get_env()?);
            let own = self.settings.get(name)?.values.join(",");
            let (other, why) = match env::var(variable).ok().filter(|value| !value.is_empty()) {
                Some(other) => (other, format!("the variable {} is", variable.display())),
                None if name == "data" => (self.default_data()?, "this node already has data in".into()),
                None => return None,
            };
            (other != own).then(|| {
                format!(
                    "warning: {name} = {own:?} in {} has no effect, as {why} {other:?}",
                    self.file.display()
                )
            })
        };
        Settings::augment_args(clap::Command::new("settings")).get_arguments().filter_map(remark).collect()
    }

    /// Makes the values in the configuration file the defaults of the flags.
    pub(super) fn apply(&self, command: clap::Command) -> clap::Command {
        // clap needs defaults that live as long as the process, so this memory is never freed. There is only
        // one file, and its size is limited.
        let leak = |value: &String| &*value.clone().leak();
        let with_defaults =
            command.mut_args(|flag| match flag.get_long().and_then(|name| self.settings.get(name)) {
                _ if flag.get_env() == Some("QUORATE_DATA".as_ref()) => {
                    flag.default_value(&*Box::leak(self.data().into_os_string().into_boxed_os_str()))
                }
                Some(setting) => flag.default_values(setting.values.iter().map(leak)),
                None => flag,
            });
        with_defaults.mut_subcommands(|tool| self.apply(tool))
    }

    /// Says which lines of the configuration file have the settings that `error` mentions. The error itself
    /// names only flags, because a setting may also come from the command line. Returns `None` if the error
    /// contains no value from the file.
    pub(super) fn places(&self, error: &str) -> Option<String> {
        let is_meant = |name: &str, values: &[String]| {
            // The file has `2=HOST:PORT` for a replica, but an error may contain only the `HOST:PORT`.
            let mut values = values.iter().map(|value| value.rsplit('=').next().unwrap_or(value).trim());
            error.contains(&format!("--{name}")) && values.any(|value| error.contains(value))
        };
        let meant = self.settings.iter().filter(|(name, setting)| is_meant(name, &setting.values));
        let places: Vec<String> =
            meant.map(|(name, setting)| format!("{name} at line {}", setting.line)).collect();
        (!places.is_empty())
            .then(|| format!("the configuration {} has {}", self.file.display(), places.join(", ")))
    }

    fn parse(text: &str) -> Result<BTreeMap<String, Setting>, Wrong> {
        let table = DeTable::parse(text).map_err(|error| {
            let at = error.span().map_or(0, |span| span.start);
            let line = text.lines().nth(line_of(text, at) - 1).unwrap_or_default();
            let stray = text::stray(line).map_or_else(String::new, |stray| format!("; {stray}"));
            (at, format!("{}{stray}: {FORM}{}", error.message().replace('\n', ", "), of_backslashes(line)))
        })?;
        let mut entries: Vec<_> = table.into_inner().into_iter().collect();
        entries.sort_by_key(|(name, _)| name.span().start);
        let mut flags = flags();
        let mut settings = BTreeMap::new();
        for (key, value) in entries {
            let wrong = |why| (key.span().start, why);
            // `replicas` is accepted, too, because the environment variable is called `QUORATE_REPLICAS`.
            let name = if key.get_ref() == "replicas" { "replica" } else { key.get_ref() };
            let written = &text[value.span()];
            let values = values(name, value.get_ref()).map_err(|why| wrong(why + of_backslashes(written)))?;
            if values.is_empty() && name != "replica" {
                return Err(wrong(format!("{name} is empty: give a value, or leave it out")));
            }
            let arguments = values.iter().map(|value| format!("--{name}={value}"));
            flags
                .try_get_matches_from_mut(std::iter::once("settings".to_owned()).chain(arguments))
                .map_err(|error| wrong(explain_wrong_setting(name, &values, &error)))?;
            let line = line_of(text, key.span().start);
            if settings.insert(name.to_owned(), Setting { line, values }).is_some() {
                return Err(wrong("replica and replicas are the same setting: keep one of them".into()));
            }
        }
        Ok(settings)
    }
}

/// Returns the line of a byte, counted from 1.
fn line_of(text: &str, at: usize) -> usize {
    1 + text.bytes().take(at).filter(|byte| *byte == b'\n').count()
}

/// Advice about Windows paths, to add to an error about `text`. It is empty unless `text` has both a
/// backslash and a double quote.
fn of_backslashes(text: &str) -> &'static str {
    match text.contains('"') && text.contains('\\') {
        true => ". In double quotes, a backslash begins an escape such as \\n: use single quotes for a path",
        false => "",
    }
}

/// The flags with which the settings of a file are checked. They ignore the environment variables: a mistake
/// there must not be reported as a mistake in the file.
fn flags() -> clap::Command {
    let command = clap::Command::new("settings").disable_help_flag(true);
    Settings::augment_args(command).mut_args(|flag| flag.env(Resettable::Reset))
}

/// Returns the value of a setting as text, as it would be on a command line. An array gives one text for each
/// of its values.
fn values(name: &str, value: &DeValue<'_>) -> Result<Vec<String>, String> {
    let text = match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => match i64::from_str_radix(number.as_str(), number.radix()) {
            Ok(number) => number.to_string(),
            Err(_) => number.to_string(),
        },
        DeValue::Float(number) => number.to_string(),
        DeValue::Boolean(value) => value.to_string(),
        DeValue::Datetime(time) => time.to_string(),
        DeValue::Array(list) => {
            let values = list.iter().map(|value| values(name, value.get_ref()));
            return Ok(values.collect::<Result<Vec<_>, _>>()?.concat());
        }
        DeValue::Table(_) => {
            return Err(format!("{name} is a section, but sections are not supported: {FORM}"));
        }
    };
    if text.is_empty() {
        return Err(format!("{name} is empty: give a value, or leave it out"));
    }
    match arguments::dirt(name, text.as_ref()) {
        Some(dirt) => Err(dirt),
        None => Ok(vec![text]),
    }
}

/// Explains what is wrong with a setting, for readers who see the file and not the flags.
fn explain_wrong_setting(name: &str, values: &[String], error: &clap::Error) -> String {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => vec![text.clone()],
        Some(ContextValue::Strings(texts)) => texts.clone(),
        _ => Vec::new(),
    };
    match error.kind() {
        ErrorKind::UnknownArgument => match context(ContextKind::SuggestedArg).first() {
            Some(near) => {
                format!("there is no setting {name:?}: did you mean {}?", near.trim_start_matches('-'))
            }
            None => format!("there is no setting {name:?}: --help lists them"),
        },
        ErrorKind::ArgumentConflict => format!("{name} has {} values: give one", values.len()),
        _ => {
            let value = context(ContextKind::InvalidValue).concat();
            let valid = context(ContextKind::ValidValue).join(" or ");
            match error.source() {
                Some(reason) => format!("{name} is {value:?}: {reason}"),
                None => format!("{name} is {value:?}: give {valid}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Vec<(String, String)> {
        let settings = Configuration::parse(text).unwrap().into_iter();
        settings.map(|(name, setting)| (name, setting.values.join(" "))).collect()
    }

    fn refusal(text: &str) -> String {
        Configuration::parse(text).unwrap_err().1
    }

    #[test]
    fn a_value_may_be_written_as_number_text_or_list() {
        let expected =
            [("quorum".to_owned(), "2".to_owned()), ("replica".to_owned(), "1=a:1 2=b:2".to_owned())];
        assert_eq!(parse("quorum = 2\nreplica = [\"1=a:1\", \"2=b:2\"]"), expected);
        assert_eq!(parse("quorum = \"2\"\nreplicas = [\"1=a:1\", \"2=b:2\"]"), expected);
        assert_eq!(parse("connections = 0x1_0"), [("connections".to_owned(), "16".to_owned())]);
    }

    #[test]
    fn an_error_about_settings_together_gets_their_lines() {
        let text = "# for all\nheartbeat-ms = 60\nreplica = [\"1=a:1\", \"2=b\"]\nlisten = \"c:1\"";
        let configuration =
            Configuration { file: "q.toml".into(), settings: Configuration::parse(text).unwrap() };
        for (error, places) in [
            ("--replica has the address \"b\"", Some("the configuration q.toml has replica at line 3")),
            (
                "--session-timeout-ms is 1, and --heartbeat-ms is 60",
                Some("the configuration q.toml has heartbeat-ms at line 2"),
            ),
            ("--heartbeat-ms is 70", None),
            ("--quorum is missing", None),
        ] {
            assert_eq!(configuration.places(error).as_deref(), places, "{error}");
        }
    }

    #[test]
    fn a_path_with_backslashes_is_told_to_take_single_quotes() {
        for text in [r#"data = "C:\temp\new""#, r#"data = "C:\Users\me""#] {
            let (_, why) = Configuration::parse(text).unwrap_err();
            assert!(why.ends_with("use single quotes for a path"), "{why}");
        }
    }

    #[test]
    fn a_refusal_says_what_to_write_instead() {
        for (text, expected) in [
            ("quroum = 2", "there is no setting \"quroum\": did you mean quorum?"),
            ("ssl = true", "there is no setting \"ssl\": --help lists them"),
            ("quorum = -1", "quorum is \"-1\": give a whole number, without a unit"),
            ("quorum = 2.0", "quorum is \"2.0\": give a whole number, without a unit"),
            ("heartbeat-ms = \"50ms\"", "heartbeat-ms is \"50ms\": give a whole number, without a unit"),
            ("heartbeat-ms = 5000000000", "heartbeat-ms is \"5000000000\": the number is too large"),
            ("quorum = [1, 2]", "quorum has 2 values: give one"),
            ("durability = \"disk\"", "durability is \"disk\": give fsync or os"),
            ("admit-replaced = \"yes\"", "admit-replaced is \"yes\": give true or false"),
            ("data = \"\"", "data is empty: give a value, or leave it out"),
            ("data = []", "data is empty: give a value, or leave it out"),
            ("[server]\nid = 1", "server is a section, but sections are not supported: each line is a name"),
            ("replica = [\"1=a:1\"]\nreplicas = []", "replica and replicas are the same setting"),
            ("data = '\"/srv/q\"'", "data has the value \"\\\"/srv/q\\\"\", with quotes around it"),
            ("quorum: 2", "as in quorum = 2"),
            (
                "quorum =\u{a0}2",
                r"character 9 is '\u{a0}', which is not allowed outside quotes: each line is",
            ),
        ] {
            let refusal = refusal(text);
            assert!(refusal.contains(expected), "{text}: {refusal}");
        }
    }
}
