//! Parses the command line, and the values of its options.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

use clap::error::ErrorKind;
use quorate_client::{Acks, Error, Expected, NodeId, internal, limits};
use quorate_protocol::user::has_token;

use super::{Arguments, Command, MemberAddress, familiar};
use crate::cli::token;

/// This byte is put before an `-h` or `--help` that is a key or a value, so that clap does not see an option.
/// A real argument never contains a zero byte.
const PUT_ASIDE: u8 = 0;

/// Parses the command line. Its first argument is the program's name.
pub(in crate::cli) fn parse(arguments: Vec<OsString>) -> Result<Arguments, clap::Error> {
    familiar::check(&arguments)?;
    let put = familiar::command_of_put(&arguments);
    let is_put = put.is_some();
    let command = put.unwrap_or_else(quorate_command_line::arguments::command::<Arguments>);
    match quorate_command_line::arguments::parse_as::<Arguments>(command, arguments.clone()) {
        Err(error) if error.kind() == ErrorKind::InvalidSubcommand && !has_token(&error.to_string()) => {
            familiar::with_lower_case_command(&arguments)
                .map_or_else(|| Err(familiar::advised(error, &arguments)), parse)
        }
        Err(error) if error.kind() == ErrorKind::DisplayHelp && !is_put => {
            with_help_as_data(arguments).ok_or(error)
        }
        // The user has given an access token where none belongs, for example to `--position`.
        // The error would print this secret, so replace the error.
        Err(error) if has_token(&error.to_string()) => {
            let mut command = quorate_command_line::arguments::command::<Arguments>();
            Err(command.error(ErrorKind::InvalidValue, token::MISPLACED))
        }
        Err(error) => Err(familiar::advised(error, &arguments)),
        Ok(mut parsed) => {
            let has = |flag: &[u8]| arguments.iter().any(|argument| argument.as_bytes().starts_with(flag));
            if let Command::Redis(redis) = &mut parsed.command
                && !has(b"--tls")
            {
                match std::env::var_os("QUORATE_REDIS_TLS").filter(|directory| !directory.is_empty()) {
                    Some(directory) => parsed.tls = Some(directory.into()),
                    None => redis.inherits_tls = true,
                }
            }
            Ok(Arguments {
                has_timeout: has(b"--timeout"),
                has_servers: has(b"--servers") || std::env::var_os("QUORATE_SERVERS").is_some(),
                ..parsed
            })
        }
    }
}

/// Parses a `set` or `cas` again after an `-h` or `--help` was taken for a request for help. It may be a key
/// or a value, for example because a script passes such data. Returns `None` if the command still lacks a key
/// or value, because the user then really asks for help.
fn with_help_as_data(mut arguments: Vec<OsString>) -> Option<Arguments> {
    let options = arguments.iter().position(|argument| argument == "--").unwrap_or(arguments.len());
    for argument in &mut arguments[..options] {
        if asks_for_help(argument.as_bytes()) {
            *argument = OsString::from_vec([&[PUT_ASIDE], argument.as_bytes()].concat());
        }
    }
    let mut parsed: Arguments = quorate_command_line::arguments::parse(arguments).ok()?;
    let (Command::Set { key, value, .. } | Command::Cas { key, value, .. }) = &mut parsed.command else {
        return None;
    };
    for data in [key, value] {
        if let Some(original) = data.as_bytes().strip_prefix(&[PUT_ASIDE]) {
            *data = OsString::from_vec(original.into());
        }
    }
    Some(parsed)
}

fn asks_for_help(argument: &[u8]) -> bool {
    let is_short = |letters: &[u8]| !letters.is_empty() && letters.iter().all(|letter| *letter == b'h');
    argument == b"--help" || argument.strip_prefix(b"-").is_some_and(is_short)
}

pub(super) fn server(text: &str) -> Result<String, Error> {
    internal::checked_address(text).map(str::to_owned)
}

pub(super) fn node_id(text: &str) -> Result<NodeId, String> {
    let node = text.parse::<u8>().ok().and_then(|id| NodeId::try_from(id).ok());
    node.ok_or_else(|| format!("the number of a node is from 1 to {}", NodeId::MAX))
}

pub(super) fn member_address(text: &str) -> Result<MemberAddress, String> {
    let form = "write ID=HOST:PORT, for example 4=10.0.0.4:7501";
    let (id, address) = text.split_once('=').ok_or(form)?;
    let node = node_id(id)?;
    let address = internal::checked_address(address).map_err(|_| form)?;
    if address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified()) {
        return Err(
            "other nodes cannot connect to this address: write the address of the node's machine".into()
        );
    }
    match address.len() > limits::ADDRESS_BYTES_MAX {
        true => Err(format!(
            "the address has more than {} bytes: choose a shorter host name",
            limits::ADDRESS_BYTES_MAX
        )),
        false => Ok(MemberAddress { node, address: address.into() }),
    }
}

/// Reads a time limit.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    quorate_command_line::duration::parse(text, 24)
}

pub(super) fn acks(text: &str) -> Result<Acks, String> {
    match text {
        "quorum" => Ok(Acks::Quorum),
        "all" => Ok(Acks::All),
        copies => match copies.parse() {
            Ok(copies @ 1..=quorate_protocol::limits::REPLICAS_MAX) => Ok(Acks::Copies(copies)),
            _ => Err("expected `quorum`, `all`, or a number of nodes from 1 to 15".into()),
        },
    }
}

pub(super) fn expected(text: &str) -> Result<Expected, String> {
    match text {
        "absent" => Ok(Expected::Absent),
        revision => match revision.parse() {
            Ok(revision) => Ok(Expected::Revision(revision)),
            Err(_) => Err("expected a revision, as `get --format json` prints it, or `absent`".into()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        <Arguments as clap::CommandFactory>::command().debug_assert();
    }

    /// Returns the key and value of a `set`, or the kind of clap's error.
    fn set(arguments: &[&str]) -> Result<(OsString, OsString), ErrorKind> {
        let arguments = ["quorate", "set"].iter().chain(arguments).map(OsString::from).collect();
        match parse(arguments).map_err(|error| error.kind())?.command {
            Command::Set { key, value, .. } => Ok((key, value)),
            other => panic!("{other:?} is no set"),
        }
    }

    #[test]
    fn a_key_and_a_value_that_look_like_a_request_for_help_are_data() {
        for data in ["-h", "-hh", "--help", "-V", "--version", "-5", "-", "-help", "--none"] {
            assert_eq!(set(&["k", data]), Ok(("k".into(), data.into())));
            assert_eq!(set(&["--timeout", "1s", "k", data, "--acks", "1"]), Ok(("k".into(), data.into())));
            assert_eq!(set(&["--", data, data]), Ok((data.into(), data.into())));
        }
        assert_eq!(set(&["-h", "--help"]), Ok(("-h".into(), "--help".into())));
        assert_eq!(set(&["-h", "--", "-h"]), Ok(("-h".into(), "-h".into())));
        for help in [&["-h"][..], &["--help"], &["--acks", "1", "-h"], &["k", "v", "--help"]] {
            assert_eq!(set(help), Err(ErrorKind::DisplayHelp));
        }
        for wrong in [&["k", "--"][..], &["k", "--acks"], &["k", "--progress"], &["-k", "v"]] {
            assert!(!matches!(set(wrong), Ok(_) | Err(ErrorKind::DisplayHelp)), "{wrong:?}");
        }
    }

    #[test]
    fn no_error_shows_the_token_of_a_user() {
        let token = &*format!("app.{}z", "Z".repeat(42));
        for wrong in
            [&["get", "k", "--position", token][..], &["get", "k", token], &["status", "--servers", token]]
        {
            let arguments = ["quorate"].iter().chain(wrong).map(OsString::from).collect();
            let said = parse(arguments).unwrap_err().to_string();
            assert!(said.contains("--token-file FILE") && !said.contains(&token[4..]), "{said}");
        }
    }

    #[test]
    fn a_secret_after_the_unknown_flag_token_is_neither_taken_nor_shown() {
        for command in ["get k", "get", "get k --read session", "scan", "export", "set k v", "set", ""] {
            for flag in ["--token SECRET", "--token=SECRET"] {
                let line = format!("quorate {command} {flag}");
                let error = parse(line.split_whitespace().map(OsString::from).collect()).unwrap_err();
                let said = error.to_string();
                assert_eq!(error.kind(), ErrorKind::UnknownArgument, "{line}: {said}");
                assert!(said.contains("'--token'") && !said.contains("SECRET"), "{line}: {said}");
            }
        }
    }

    #[test]
    fn a_member_has_a_number_and_an_address_with_a_port() {
        let node = NodeId::try_from(4).unwrap();
        assert_eq!(member_address("4=a:1"), Ok(MemberAddress { node, address: "a:1".into() }));
        for wrong in
            ["", "4", "4=", "4=a", "4=a:0", "=a:1", "0=a:1", "64=a:1", "four=a:1", "a:1", "4=5=a:1:2"]
        {
            assert!(member_address(wrong).is_err(), "{wrong}");
        }
        for wrong in ["4=0.0.0.0:1", "4=[::]:1"] {
            assert!(member_address(wrong).unwrap_err().contains("cannot connect"), "{wrong}");
        }
        assert!(member_address(&format!("4={}:1", "a".repeat(limits::ADDRESS_BYTES_MAX))).is_err());
    }
}
