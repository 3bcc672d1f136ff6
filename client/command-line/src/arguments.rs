//! Parses command lines and environment variables.
//!
//! Environment variables often come from a file that was written by hand. Such a file may have quotes around
//! values, Windows line ends, misspelt names, or empty values. This module ignores an empty variable. It
//! refuses a value that has quotes around it or contains control characters. It also reports unknown names.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser};

/// The maximum width of help texts in columns. It fits practically every terminal.
const HELP_COLUMNS: usize = 80;

/// The names of all environment variables of Quorate begin with this prefix.
const PREFIX: &str = "QUORATE_";

/// The environment variables that any Quorate program or test reads. A program does not report them as
/// unknown, even if it does not read them itself.
const VARIABLES_OF_OTHERS: &[&str] = &[
    // Read by `quorate`:
    "QUORATE_CLIENTS_HAVE_CERTIFICATES",
    "QUORATE_CREDENTIALS",
    "QUORATE_REDIS_ALLOW_FLUSH",
    "QUORATE_REDIS_CERTIFICATE",
    "QUORATE_REDIS_HTTP",
    "QUORATE_REDIS_KEY",
    "QUORATE_REDIS_LISTEN",
    "QUORATE_REDIS_NO_SCRIPTS",
    "QUORATE_REDIS_TLS",
    "QUORATE_REDIS_TOKEN",
    "QUORATE_REDIS_TRUST_NETWORK",
    "QUORATE_SERVERS",
    "QUORATE_TOKEN",
    // Set by `quorate lock` for its command:
    "QUORATE_FENCING_TOKEN",
    // Read by `quorate` and `quorate-server`:
    "QUORATE_TLS",
    // Read by `quorate-server`:
    "QUORATE_ADMIT_REPLACED",
    "QUORATE_ADVERTISE",
    "QUORATE_BUSY_POLL_US",
    "QUORATE_CHECKPOINT_MIB",
    "QUORATE_CHECKPOINT_MIB_PER_SECOND",
    "QUORATE_CLUSTER",
    "QUORATE_CONFIG",
    "QUORATE_CONNECTIONS",
    "QUORATE_DATA",
    "QUORATE_DEFAULT_DATA",
    "QUORATE_DISK_STALL_MS",
    "QUORATE_DISK_TIMEOUT_MS",
    "QUORATE_DURABILITY",
    "QUORATE_ELECTION_TIMEOUT_MS",
    "QUORATE_HEARTBEAT_MS",
    "QUORATE_HTTP",
    "QUORATE_ID",
    "QUORATE_ID_FROM_HOSTNAME",
    "QUORATE_JOIN",
    "QUORATE_LEADER",
    "QUORATE_LEASE_MS",
    "QUORATE_LISTEN",
    "QUORATE_LISTEN_PEERS",
    "QUORATE_LOCAL_PID",
    "QUORATE_LOG_RETENTION_MIB",
    "QUORATE_MEMORY_MIB",
    "QUORATE_QUORUM",
    "QUORATE_REPLICAS",
    "QUORATE_SEGMENT_MIB",
    "QUORATE_SESSION_TIMEOUT_MS",
    "QUORATE_SHARD",
    "QUORATE_STAND_IN",
    "QUORATE_STARTED_FILE",
    "QUORATE_SLOW_MS",
    "QUORATE_TLS_OPTIONAL",
    "QUORATE_TRANSFER_MIB_PER_SECOND",
    "QUORATE_TRUST_NETWORK",
    "QUORATE_UNFINISHED_MIB",
    "QUORATE_WATCH_HISTORY_MIB",
    // Read by tests:
    "QUORATE_ENDURANCE_MEMORY_MIB",
    "QUORATE_ENDURANCE_PROGRAMS",
    "QUORATE_ENDURANCE_RELEASE",
    "QUORATE_ENDURANCE_SECONDS",
    "QUORATE_ENDURANCE_SEED",
    "QUORATE_ENDURANCE_SEEDS",
    "QUORATE_EXHAUSTIVE",
    "QUORATE_FAILOVERS",
    "QUORATE_FAILOVER_SECONDS",
    "QUORATE_GOLDEN",
    "QUORATE_KILLS",
    "QUORATE_KILLS_SEED",
    "QUORATE_MODEL",
    "QUORATE_NEMESIS_CHECKPOINT_MIB",
    "QUORATE_NEMESIS_CLIENTS",
    "QUORATE_NEMESIS_OPS",
    "QUORATE_NEMESIS_SECONDS",
    "QUORATE_NEMESIS_SEED",
    "QUORATE_OPERATOR_AT_ONCE",
    "QUORATE_OPERATOR_COMMANDS",
    "QUORATE_OPERATOR_SEED",
    "QUORATE_OPERATOR_SEEDS",
    "QUORATE_OVERLOAD_AT_ONCE",
    "QUORATE_OVERLOAD_ONLY",
    "QUORATE_OVERLOAD_PROGRAM",
    "QUORATE_OVERLOAD_SECONDS",
    "QUORATE_OVERLOAD_SEED",
    "QUORATE_OVERLOAD_SEEDS",
    "QUORATE_PARTITIONS",
    "QUORATE_PROMPT",
    "QUORATE_SEED",
    "QUORATE_SIM_FIRST",
    "QUORATE_SIM_MUTANTS",
    "QUORATE_SIM_SECONDS",
    "QUORATE_SIM_SEEDS",
];

/// Returns the definition of a program's command line. Its help text fits into any terminal.
pub fn command<C: CommandFactory>() -> clap::Command {
    C::command().max_term_width(HELP_COLUMNS)
}

/// Parses a command line, whose first argument is the program's name. Empty environment variables are
/// ignored.
///
/// # Errors
///
/// Fails like [`Parser::try_parse_from`]. Also fails if the value of an environment variable has quotes
/// around it or contains control characters.
pub fn parse<C: Parser>(arguments: impl IntoIterator<Item = OsString>) -> Result<C, clap::Error> {
    parse_as(command::<C>(), arguments)
}

/// Like [`parse`], but with a [`command`] that the caller has changed. For example, its defaults may come
/// from a file.
///
/// # Errors
///
/// Fails like [`parse`].
pub fn parse_as<C: Parser>(
    command: clap::Command,
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<C, clap::Error> {
    let mut command = without_empty_variables(command);
    let variable = |name: &String| dirt(&format!("the variable {name}"), &env::var_os(name)?);
    if let Some(dirt) = variables(&command).iter().find_map(variable) {
        return Err(command.error(ErrorKind::InvalidValue, dirt));
    }
    let parsed = command.try_get_matches_from_mut(arguments);
    let mut matches = parsed.map_err(|error| {
        // `naming_the_variable` searches the flags of all subcommands. Clap finishes their definitions only
        // in `build`.
        command.build();
        escaping_what_was_typed(naming_the_variable(error, &command))
    })?;
    C::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
}

/// Prints the `clap::Error` that [`parse`] has returned: the help, the version, or an error message.
///
/// # Errors
///
/// Fails if the help or the version cannot be written. It is no error if the reader ends early, as `head`
/// does. A failure of standard error is ignored, too, because there is no way to report it.
pub fn print(answer: &clap::Error) -> io::Result<()> {
    match answer.print().and_then(|()| io::stdout().flush()) {
        Err(error) if !answer.use_stderr() && error.kind() != io::ErrorKind::BrokenPipe => Err(error),
        _ => Ok(()),
    }
}

/// Returns a warning for each environment variable whose name begins with `QUORATE_`, but is no known
/// setting.
pub fn unknown_variables<C: CommandFactory>() -> Vec<String> {
    let known = variables(&C::command());
    let remark =
        |(name, value): (OsString, OsString)| unknown(name.to_str()?, &value.to_string_lossy(), &known);
    let mut remarks: Vec<String> = env::vars_os().filter_map(remark).collect();
    remarks.sort();
    remarks
}

fn unknown(name: &str, value: &str, known: &[String]) -> Option<String> {
    let is_known = known.iter().any(|known| known == name) || VARIABLES_OF_OTHERS.contains(&name);
    // A file of variables may begin with a byte-order mark, which then belongs to the first name.
    let meant = name.trim_start_matches('\u{feff}').to_uppercase();
    if !meant.starts_with(PREFIX) || is_known || is_of_kubernetes(name, value) {
        return None;
    }
    let near = |known: &&String| strsim::damerau_levenshtein(&meant, known);
    // Two names are similar if at most half of the letters after the prefix differ.
    let is_similar = |known: &&String| 2 * near(known) + PREFIX.len() <= meant.len().max(known.len());
    let advice = match known.iter().min_by_key(near).filter(is_similar) {
        _ if meant.ends_with("_PORT") => "give the port as part of an address, see --help".into(),
        Some(near) => format!("did you mean {near}?"),
        None => "see --help".into(),
    };
    Some(format!("the variable {} is not a setting, and has no effect: {advice}", name.escape_debug()))
}

/// Whether a variable was probably set by Kubernetes. For a service called `quorate`, Kubernetes gives every
/// container variables such as `QUORATE_SERVICE_HOST`. People set `QUORATE_PORT`, too, but only Kubernetes
/// gives it a value such as `tcp://10.0.0.1:7401`.
fn is_of_kubernetes(name: &str, value: &str) -> bool {
    name.contains("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.contains("_PORT_")
        || (name.ends_with("_PORT") && value.contains("://"))
}

/// If a wrong value came from an environment variable, makes the error name this variable. Clap always names
/// the flag, which the user may never have typed.
fn naming_the_variable(mut error: clap::Error, command: &clap::Command) -> clap::Error {
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.as_str()),
        _ => None,
    };
    let found = match (text(ContextKind::InvalidArg), text(ContextKind::InvalidValue)) {
        (Some(flag), Some(value)) => variable_with(command, flag, value),
        _ => None,
    };
    if let Some(variable) = found {
        error.insert(ContextKind::InvalidArg, ContextValue::String(variable));
    }
    error
}

/// Escapes control characters in what the user has typed. They are probably the mistake, and a terminal does
/// not show them.
fn escaping_what_was_typed(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand] {
        if let Some(ContextValue::String(text)) = error.get(kind)
            && text.contains(char::is_control)
        {
            let escaped = text.escape_debug().to_string();
            error.insert(kind, ContextValue::String(escaped));
        }
    }
    error
}

/// If a flag got `value` from an environment variable, returns the name of the variable.
fn variable_with(command: &clap::Command, flag: &str, value: &str) -> Option<String> {
    let own = command.get_arguments().find_map(|argument| {
        let variable = argument.get_env()?;
        let is_source = argument.to_string() == flag && env::var_os(variable)? == value;
        is_source.then(|| variable.to_string_lossy().into_owned())
    });
    own.or_else(|| command.get_subcommands().find_map(|command| variable_with(command, flag, value)))
}

fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |name: &OsStr| env::var_os(name).is_some_and(|value| value.is_empty());
    command
        .mut_args(|argument| match argument.get_env().is_some_and(is_empty) {
            true => argument.env(clap::builder::Resettable::Reset),
            false => argument,
        })
        .mut_subcommands(without_empty_variables)
}

/// Returns the environment variables that a program reads, including those of its subcommands.
fn variables(command: &clap::Command) -> Vec<String> {
    let own = command.get_arguments().filter_map(|argument| argument.get_env()?.to_str().map(str::to_owned));
    own.chain(command.get_subcommands().flat_map(variables)).collect()
}

/// Checks the value of a setting. Returns an error message if the value has quotes around it or contains
/// control characters.
pub fn dirt(setting: &str, value: &OsStr) -> Option<String> {
    let text = value.to_string_lossy();
    let is_quoted = |quote: char| text.len() > 1 && text.starts_with(quote) && text.ends_with(quote);
    let what = if text.contains(char::is_control) {
        "a control character, such as the line end of a file from Windows"
    } else if is_quoted('"') || is_quoted('\'') {
        "quotes around it"
    } else {
        return None;
    };
    Some(format!("{setting} has the value {text:?}, with {what}: remove that"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_nearly_right_is_told_with_the_right_one() {
        let known = ["QUORATE_REPLICAS".to_owned(), "QUORATE_DATA".to_owned()];
        let told = unknown("QUORATE_REPLICA", "x", &known).unwrap();
        assert!(told.ends_with("did you mean QUORATE_REPLICAS?"), "{told}");
        assert!(unknown("QUORATE_FOO", "x", &known).unwrap().ends_with("see --help"));
        assert!(unknown("QUORATE_DATA_DIR", "x", &known).unwrap().ends_with("did you mean QUORATE_DATA?"));
        for name in ["quorate_data", "\u{feff}QUORATE_DATA"] {
            assert!(unknown(name, "x", &known).unwrap().ends_with("did you mean QUORATE_DATA?"));
        }
        for silent in
            ["QUORATE_DATA", "QUORATE_SERVICE_HOST", "QUORATE_PORT_7401_TCP", "QUORATE_SEED", "HOME"]
        {
            assert_eq!(unknown(silent, "x", &known), None);
        }
    }

    #[test]
    fn a_port_is_told_unless_kubernetes_has_set_it() {
        for name in ["QUORATE_PORT", "QUORATE_HTTP_PORT"] {
            assert!(unknown(name, "123", &[]).unwrap().contains("as part of an address"));
            assert_eq!(unknown(name, "tcp://10.0.0.1:7401", &[]), None);
        }
        for name in ["QUORATE_SERVICE_PORT", "QUORATE_PORT_7401_TCP_PORT"] {
            assert_eq!(unknown(name, "7401", &[]), None);
        }
    }

    /// A test that sets such a variable starts programs that see it, too.
    #[test]
    fn no_variable_of_a_test_is_called_unknown() {
        let page = include_str!("../../../docs/internals/contributing.md");
        let words = page.split(|letter: char| !letter.is_ascii_uppercase() && letter != '_');
        let names: Vec<_> = words.filter(|word| word.starts_with(PREFIX)).collect();
        assert!(names.contains(&"QUORATE_EXHAUSTIVE"), "{names:?}");
        assert_eq!(names.into_iter().find_map(|name| unknown(name, "x", &[])), None);
    }

    #[test]
    fn quotes_and_control_characters_are_shown() {
        assert!(dirt("QUORATE_DATA", OsStr::new("\"/srv/q\"")).unwrap().contains(r#""\"/srv/q\"""#));
        assert!(dirt("QUORATE_DATA", OsStr::new("d\r")).unwrap().contains(r#""d\r""#));
        assert_eq!(dirt("QUORATE_DATA", OsStr::new("/srv/it's \"mine\"/q")), None);
    }
}
