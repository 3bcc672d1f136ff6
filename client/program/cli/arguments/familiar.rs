//! Words that users know from `redis-cli` and `etcdctl`.
//!
//! A word with the same meaning here is an alias of its command. If the meaning differs, as for the patterns of `KEYS`,
//! the error names the right command instead.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use quorate_command_line::arguments;

use super::Arguments;

/// Commands of other programs, each with what to do instead.
const COMMANDS: &[(&[&str], &str)] = &[
    (&["keys", "scan"], "use `quorate scan PREFIX --keys-only`, which takes no pattern and no cursor"),
    (&["exists"], "use `quorate get KEY`, whose exit code is 3 if the key is absent"),
    (&["mget"], "use `quorate get KEY` for each key, or `quorate scan PREFIX`"),
    (&["mset"], "use `quorate set KEY VALUE` for each key, or `quorate import`"),
    (&["setex", "psetex"], "use `quorate set KEY VALUE --ttl 30s`"),
    (&["setnx"], "use `quorate set KEY VALUE --if-absent`"),
    (&["expire", "pexpire", "expireat"], "use `quorate ttl KEY 30s`"),
    (&["pttl"], "use `quorate ttl KEY`"),
    (&["persist"], "use `quorate ttl KEY none`"),
    (&["decr", "decrby"], "use `quorate increment KEY -1`"),
    (&["lease"], "keys have their own expiry: use `quorate set KEY VALUE --ttl 30s`"),
    (&["txn", "multi"], "use `quorate cas`, or the conditions of `quorate set`"),
    (&["flushall", "flushdb"], "use `quorate delete --prefix PREFIX`"),
    (&["select"], "give each command `--database N`"),
    (&["ping", "info", "dbsize", "role", "endpoint", "alarm"], "use `quorate status`"),
    (&["subscribe", "psubscribe", "monitor"], "use `quorate watch PREFIX`"),
    (&["elect"], "use `quorate lock`"),
    (&["member"], "use `quorate members`"),
    (&["user", "auth", "acl"], "use `quorate users`"),
    (&["move-leader", "failover"], "use `quorate transfer-leader`"),
    (&["backup", "snapshot", "save", "bgsave"], "use `quorate-server backup` on a node's machine"),
    (&["restore"], "use `quorate-server restore` on a node's machine"),
    (&["version"], "use `quorate --version`"),
    (&["hget", "hset", "hgetall", "hdel", "eval"], "use redis-cli with the proxy `quorate redis`"),
];

/// The same for options.
const OPTIONS: &[(&[&str], &str)] = &[
    (&["ex", "px", "--lease"], "for an expiry, use `quorate set KEY VALUE --ttl 30s`"),
    (&["nx"], "use `quorate set KEY VALUE --if-absent`"),
    (&["keepttl"], "use `quorate set KEY VALUE --keep-ttl`"),
    (&["count", "--count"], "to limit the keys, use `quorate scan PREFIX --limit N`"),
    (
        &["match", "--pattern", "--prefix", "--scan"],
        "`quorate scan PREFIX` and `quorate watch PREFIX` take a prefix",
    ),
    (&["--endpoints", "--host", "--port", "-p"], "use `--servers HOST:PORT`"),
    (&["--write-out", "-w", "--json"], "use `--format json`"),
];

/// Writes an unknown command in lower case. `None` if that changes nothing, or if the word means something else here.
pub(super) fn with_lower_case_command(words: &[OsString]) -> Option<Vec<OsString>> {
    let (at, word) = unknown_command(words)?;
    let lower = word.to_lowercase();
    (lower != word && advice(COMMANDS, &word).is_none()).then(|| {
        let mut words = words.to_vec();
        words[at] = lower.into();
        words
    })
}

/// Replaces clap's guess at a similar word, if the user has typed a familiar one.
pub(super) fn advised(mut error: clap::Error, words: &[OsString]) -> clap::Error {
    let advice = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(ContextValue::String(word))) => advice(OPTIONS, word),
        _ => unknown_command(words).and_then(|(_, word)| advice(COMMANDS, &word)),
    };
    if let Some(advice) = advice {
        // The usage has the guessed option, too.
        for guess in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Usage] {
            error.remove(guess);
        }
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice.into()]));
    }
    error
}

/// Refuses `-h HOST COMMAND`, which would print the help and end with exit code 0.
pub(super) fn check(words: &[OsString]) -> Result<(), clap::Error> {
    match words.split(|word| word == "--").next().unwrap_or_default() {
        [program, help, host, _, ..]
            if help == "-h" && unknown_command(&[program.clone(), host.clone()]).is_some() =>
        {
            let message = "-h prints the help: to name a node, use `--servers HOST:PORT`";
            Err(arguments::command::<Arguments>().error(ErrorKind::UnknownArgument, message))
        }
        _ => Ok(()),
    }
}

/// The command line for `put`, if that is the command. Its value may begin with a dash only after `--`, as in etcdctl.
/// Without a value, that program reads standard input, so an option would otherwise overwrite the key.
pub(super) fn command_of_put(words: &[OsString]) -> Option<clap::Command> {
    if !words.iter().any(|word| word == "put") {
        return None;
    }
    let with_set =
        |change: fn(clap::Command) -> _| arguments::command::<Arguments>().mut_subcommand("set", change);
    let without_alias = with_set(|set| set.alias(None)).try_get_matches_from(words);
    let is_put = without_alias.is_err_and(|error| {
        error.get(ContextKind::InvalidSubcommand) == Some(&ContextValue::String("put".into()))
    });
    // `mut_arg` would move the value behind the other arguments.
    is_put.then(|| {
        with_set(|set| {
            set.mut_args(|arg| if arg.is_positional() { arg.allow_hyphen_values(false) } else { arg })
        })
    })
}

fn advice(table: &[(&[&str], &'static str)], word: &str) -> Option<&'static str> {
    let word = word.to_lowercase();
    table.iter().find(|(words, _)| words.contains(&word.as_str())).map(|(_, advice)| *advice)
}

/// The position and the text of the word that should be a command, but is none.
fn unknown_command(words: &[OsString]) -> Option<(usize, String)> {
    let ends_unknown = |words: &[OsString]| {
        let parsed = arguments::command::<Arguments>().try_get_matches_from(words);
        parsed.is_err_and(|error| error.kind() == ErrorKind::InvalidSubcommand)
    };
    if !ends_unknown(words) {
        return None;
    }
    // The same word may also be the value of an earlier option.
    let at = (1..words.len()).find(|at| ends_unknown(&words[..=*at]))?;
    Some((at, words[at].to_str()?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::super::parse;

    fn parsed(line: &str) -> Result<String, String> {
        let words = ["quorate"].into_iter().chain(line.split(' ')).map(Into::into).collect();
        parse(words).map(|arguments| format!("{arguments:?}")).map_err(|error| error.to_string())
    }

    #[test]
    fn a_familiar_word_in_either_case_is_its_command_and_data_keeps_its_case() {
        for (familiar, own) in [
            ("SET SET Value", "set SET Value"),
            ("put a 1", "set a 1"),
            ("PUT a -- -h", "set a -h"),
            ("put a - --ttl 1s", "set a - --ttl 1s"),
            ("SET put -h", "set -- put -h"),
            ("--token-file put set a --lease=7", "--token-file put set a -- --lease=7"),
            ("--token-file GET GET GET", "--token-file GET get GET"),
            ("DEL a", "delete a"),
            ("del --prefix a", "delete --prefix a"),
            ("rm a", "delete a"),
            ("ls a", "scan a"),
            ("INCR a", "increment a"),
            ("IncrBy a 5", "increment a 5"),
            ("MEMBERS REMOVE 3", "members remove 3"),
        ] {
            assert_eq!(parsed(familiar).unwrap(), parsed(own).unwrap());
        }
    }

    #[test]
    fn a_word_with_another_meaning_names_the_right_command_and_no_other() {
        for (line, expected) in [
            ("KEYS user:*", "quorate scan PREFIX"),
            ("SCAN 0", "no cursor"),
            ("exists a", "quorate get KEY"),
            ("expire a 10", "quorate ttl KEY"),
            ("SELECT 1", "--database N"),
            ("put a --endpoints=http://a:1", "--servers"),
            ("backup", "quorate-server backup"),
            ("member list", "`quorate members`"),
            ("scan --count 5", "--limit N"),
            ("SET a 1 EX 10", "--ttl 30s"),
            ("get a --prefix", "quorate scan PREFIX"),
            ("--endpoints=a:1 get a", "--servers"),
        ] {
            let said = parsed(line).unwrap_err();
            assert!(said.contains(expected) && said.matches("tip:").count() == 1, "{said}");
        }
        assert!(parsed("-h db1 SET a 1").unwrap_err().contains("to name a node"));
        assert!(parsed("stauts").unwrap_err().contains("'status'"));
    }

    #[test]
    fn put_stores_no_option_as_the_value_and_set_stores_each() {
        for option in ["--lease=7", "--user=root:SECRET", "--prev-kv", "-wjson", "-5", "-h"] {
            for line in ["put a #", "PUT a #", "--timeout 1s put --ttl 1s a # --acks 1"] {
                let said = parsed(&line.replace('#', option)).unwrap_err();
                assert!(!said.contains("SECRET"), "{said}");
            }
            assert_eq!(
                parsed(&format!("put a -- {option}")).unwrap(),
                parsed(&format!("set a {option}")).unwrap()
            );
        }
    }
}
