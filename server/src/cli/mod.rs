//! The program `quorate-server`: reads the command line, runs a replica or an offline tool, and returns the
//! exit code.
//!
//! - `configuration`, `usual_data`: settings from a file, and its data directory if it names none.
//! - `serve`: runs a replica as a process.
//! - `local`: runs a cluster of such processes on this machine.
//! - `signals`: the signals that stop a replica, or backups by schedule.
//! - `notify`: tells systemd when a replica has started.
//! - `log_filter`, `log_output`: select log lines, and write them to standard error.
//! - `offline`, `report`: the offline tools, and the text of their results.
//! - `schedule`: backups by schedule.
//! - `certificates`: the tools that make certificates.
//!
//! No code here uses `println!` or `eprintln!`, because both panic if the program that reads the output has
//! ended, or if the disk is full.

mod allocator;
#[cfg(feature = "tls")]
mod certificates;
mod configuration;
#[cfg(any(feature = "tools", not(feature = "replica-only")))]
mod local;
mod log_filter;
mod log_output;
mod notify;
#[cfg(any(feature = "tools", not(feature = "replica-only")))]
mod offline;
#[cfg(any(feature = "tools", not(feature = "replica-only")))]
mod report;
#[cfg(any(feature = "tools", not(feature = "replica-only")))]
mod schedule;
mod serve;
mod signals;
mod started;
mod usual_data;

#[doc(hidden)]
pub use quorate_command_line::reference;

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use quorate_command_line::help::usual;
use quorate_command_line::{arguments, escapes, message};

use crate::serve::settings::{Settings, WrongSetting};
use crate::storage::disk::{Disk, RealDisk};
use configuration::Configuration;

const PROGRAM: &str = "quorate-server";

const EXIT_FAILURE: u8 = 1;
const EXIT_WRONG_SETTING: u8 = 2;
const EXIT_DISK: u8 = 5;

/// A node of Quorate, a replicated key-value store. Without options it is a cluster of one, which keeps its data in
/// ./quorate-data and serves clients on 127.0.0.1:7401
#[derive(Parser, Debug)]
#[command(
    name = PROGRAM,
    version,
    after_long_help = AFTER_HELP,
    mut_args = usual(&["config", "id", "data", "listen", "replica", "quorum", "tls"]),
    args_conflicts_with_subcommands = true,
    subcommand_help_heading = "Tools, instead of running a node"
)]
struct Command {
    /// A TOML file with settings, named like the flags: id = 1. Flags and environment variables override it
    ///
    /// Set `data` in the file. Otherwise the node and the tools use ./quorate-data, or the working directory itself if
    /// the data is only there. For /etc/quorate/NAME.toml they look in /var/lib/quorate/NAME instead, unless
    /// ./quorate-data exists. If both directories have data, they use quorate-data and warn.
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,

    #[command(flatten)]
    settings: Settings,

    #[cfg(any(feature = "tools", not(feature = "replica-only")))]
    #[command(subcommand)]
    tool: Option<offline::Tool>,
}

const AFTER_HELP: &str = "\
Three nodes on this machine; a write is acknowledged when two have stored it:

  quorate-server local --replicas 3 --quorum 2

The first of them by hand; the others differ in --id, --data and --listen:

  quorate-server --id 1 --data node-1 --listen 127.0.0.1:7401 --quorum 2 \\
      --replica 1=127.0.0.1:7501 --replica 2=127.0.0.1:7502 \\
      --replica 3=127.0.0.1:7503

RUST_LOG says what is logged: error, warn, info (the default), debug or trace.

Exit codes:
  0    stopped on request
  1    failed, or the address to listen at does not exist yet
  2    wrong setting
  3    the directory is in use, or belongs to another node
  4    damaged data, or data that a crash of the machine may have lost
  5    the disk failed while running or stopping
  101  stopped by a bug in the program: please report it
  130  ended at once by a second Ctrl-C; 143: by a second SIGTERM";

/// Runs a replica with a command line, whose first argument is the program's name, until it is told to stop.
///
/// The process should do nothing else: signals stop the replica, and a panic in any thread ends the process.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_with_disk(arguments, Arc::new(RealDisk))
}

/// Like [`run`], but stores the data on `disk`. This is for programs that run a replica in their own process.
pub fn run_with_disk(arguments: impl IntoIterator<Item = OsString>, disk: Arc<dyn Disk>) -> ExitCode {
    message::exit_on_panic(PROGRAM);
    #[cfg(any(feature = "tools", not(feature = "replica-only")))]
    quorate_command_line::parent::end_with_parent();
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let (command, configuration, mut remarks) = match read(&arguments) {
        Ok(read) => read,
        Err(Refusal::Usage(error)) => {
            return match arguments::print(&error) {
                Err(error) => fail(&format!("cannot print: {error}"), EXIT_FAILURE),
                Ok(()) if error.use_stderr() => EXIT_WRONG_SETTING.into(),
                Ok(()) => ExitCode::SUCCESS,
            };
        }
        Err(Refusal::Setting(error)) => return fail(&error, EXIT_WRONG_SETTING),
    };
    #[cfg(any(feature = "tools", not(feature = "replica-only")))]
    if let Some(tool) = command.tool {
        return offline::run(tool, &remarks, &configuration, &disk);
    }
    match command.settings.plan() {
        Ok(mut plan) => {
            plan.server.disk = disk;
            remarks.extend(odd_name(&plan.server.identity.cluster));
            serve::serve(plan, &remarks)
        }
        Err(error) => {
            // The warnings about settings are printed before the error, because one may name its cause.
            remarks.iter().for_each(|remark| message::say(PROGRAM, remark));
            refuse(&error, &configuration)
        }
    }
}

/// Reports a wrong setting, and its line if it comes from the configuration file.
fn refuse(error: &WrongSetting, configuration: &Configuration) -> ExitCode {
    match configuration.places(&error.to_string()) {
        Some(places) => fail(&format!("{error}; {places}"), EXIT_WRONG_SETTING),
        None => fail(error, EXIT_WRONG_SETTING),
    }
}

/// Why a command line is not carried out.
enum Refusal {
    /// The command line cannot be parsed, or asks for help.
    Usage(clap::Error),
    Setting(WrongSetting),
}

/// Reads the command line and its configuration file. Returns both, and remarks on settings that have no
/// effect.
fn read(arguments: &[OsString]) -> Result<(Command, Configuration, Vec<String>), Refusal> {
    let parse = |configuration: &Configuration| {
        let command = configuration.apply(arguments::command::<Command>());
        arguments::parse_as::<Command>(command, arguments.iter().cloned()).map_err(Refusal::Usage)
    };
    let none = Configuration::default();
    let command = parse(&none)?;
    let mut remarks = arguments::unknown_variables::<Command>();
    let Some(file) = command.configuration() else { return Ok((command, none, remarks)) };
    if let Some(dirt) = arguments::dirt("--config", file.as_os_str()) {
        return Err(Refusal::Setting(WrongSetting(dirt)));
    }
    let configuration = Configuration::read(file).map_err(Refusal::Setting)?;
    if configuration.is_empty() {
        remarks.push(format!("the configuration {} has no settings", file.display()));
    }
    remarks.extend(configuration.overridden());
    remarks.extend(configuration.hidden_data());
    Ok((parse(&configuration)?, configuration, remarks))
}

impl Command {
    /// The configuration file, if the command uses settings.
    fn configuration(&self) -> Option<&Path> {
        #[cfg(any(feature = "tools", not(feature = "replica-only")))]
        if let Some(tool) = &self.tool {
            return tool.configuration();
        }
        self.config.as_deref()
    }
}

/// Returns a warning if a cluster's name has characters that were probably pasted by mistake. The name is not
/// refused, because existing data directories may have it.
fn odd_name(name: &str) -> Option<String> {
    let what = if name.trim() != name {
        "a space at its beginning or end"
    } else if name.contains(|letter: char| ('\u{2018}'..='\u{201f}').contains(&letter)) {
        "curly quotes"
    } else if escapes::with_invisible_escaped(name).contains("\\u{") {
        "an invisible character"
    } else {
        return None;
    };
    Some(format!(
        "--cluster is \"{}\", with {what}. This is part of the name, so nodes and clients that give the name \
         without it are refused",
        name.escape_default()
    ))
}

fn fail(error: &dyn fmt::Display, code: u8) -> ExitCode {
    message::say(PROGRAM, error);
    code.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_characters_that_are_easy_to_miss_is_shown_with_escapes() {
        for (name, shown) in [
            ("prod ", r#""prod ", with a space"#),
            ("\u{a0}prod", r#""\u{a0}prod", with a space"#),
            ("\u{201c}prod\u{201d}", r#""\u{201c}prod\u{201d}", with curly quotes"#),
            ("pr\u{200b}od", r#""pr\u{200b}od", with an invisible"#),
            ("\u{feff}prod", r#""\u{feff}prod", with an invisible"#),
        ] {
            let warning = odd_name(name).unwrap();
            assert!(warning.contains(shown), "{warning}");
        }
        for name in ["quorate", "Ann's shop", "Zürich", "Zu\u{308}rich", "東京", "हिन्दी"] {
            assert_eq!(odd_name(name), None);
        }
    }
}
