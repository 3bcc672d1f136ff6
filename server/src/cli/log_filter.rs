//! The log filter from the variable `RUST_LOG`, such as `info`, `quorate_server=debug` or
//! `warn,quorate_server::node=trace`.
//!
//! A filter only selects levels, for the whole program or for a part of it. Other programs can also select by
//! spans and fields. This program has no spans, and the library for that feature takes longer to build than
//! all other logging libraries.

use tracing_subscriber::filter::{LevelFilter, Targets};

/// The level if `RUST_LOG` is not set.
const DEFAULT: LevelFilter = LevelFilter::INFO;

const FORM: &str = "give error, warn, info, debug, trace or off, or one of them for a part of the program, as in \
                    warn,quorate_server::node=debug";

/// Reads the value of `RUST_LOG`. Returns the filter, and a warning if the value contains a mistake. A value
/// with a mistake is ignored, because it might hide all log lines. If the value sets levels only for some
/// modules, the other modules still log errors.
pub(super) fn parse(setting: &str) -> (Targets, Option<String>) {
    let default = || Targets::new().with_default(DEFAULT);
    let directives = setting.split(',').map(str::trim).filter(|text| !text.is_empty());
    match directives.map(directive).collect::<Result<Vec<_>, _>>() {
        Ok(directives) if directives.is_empty() => (default(), None),
        Ok(directives) if directives.iter().all(|(part, _)| part.is_some_and(is_of_another_program)) => {
            let remark = format!("RUST_LOG is {setting:?}, which names no part of this program: {FORM}");
            (default(), Some(format!("{remark}. This value is ignored, and the level is {DEFAULT}")))
        }
        Ok(directives) => {
            let errors = Targets::new().with_default(LevelFilter::ERROR);
            let filter = directives.into_iter().fold(errors, |filter, (part, level)| match part {
                Some(part) => filter.with_target(part, level),
                None => filter.with_default(level),
            });
            (filter, None)
        }
        Err(why) => (
            default(),
            Some(format!(
                "RUST_LOG is {setting:?}, {why}: {FORM}. This value is ignored, and the level is {DEFAULT}"
            )),
        ),
    }
}

/// Whether no module path of this crate begins with `part`, a module name from `RUST_LOG`. A filter for such
/// a name selects no log line.
fn is_of_another_program(part: &str) -> bool {
    const PROGRAM: &str = env!("CARGO_CRATE_NAME");
    const FOLDERS: [&str; 9] =
        ["cli", "embedded", "testing", "serve", "tools", "node", "storage", "replica", "support"];
    match part.strip_prefix(PROGRAM).and_then(|rest| rest.split("::").nth(1)) {
        Some(name) => !FOLDERS.iter().any(|folder| folder.starts_with(name)),
        None => !PROGRAM.starts_with(part.trim_end_matches(':')),
    }
}

/// Reads one item of the filter. Returns its level, and the part of the program to which the level applies;
/// `None` stands for the whole program.
fn directive(text: &str) -> Result<(Option<&str>, LevelFilter), String> {
    let unknown = |what: &str| Err(format!("and {what:?} is not known"));
    if text.contains(['[', ']', '{', '}']) {
        return Err("which selects by spans or fields, and this program cannot".to_owned());
    }
    let is_path = |part: &str| part.chars().all(|letter| letter.is_alphanumeric() || "_:".contains(letter));
    match text.split_once('=') {
        Some((part, _)) if part.is_empty() || !is_path(part) => unknown(part),
        Some((part, level)) => match level.parse() {
            // An empty level is a mistake, although the library accepts it.
            Ok(parsed) if !level.is_empty() => Ok((Some(part), parsed)),
            _ => unknown(level),
        },
        // `tracing-subscriber` would treat an unknown word as a module name, and hide the log lines of all
        // other modules.
        None => match text.parse() {
            Ok(level) => Ok((None, level)),
            Err(_) if text.starts_with("quorate") && is_path(text) => Ok((Some(text), LevelFilter::TRACE)),
            Err(_) => unknown(text),
        },
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn a_filter_for_other_programs_hides_no_warning() {
        for setting in ["myapp=debug", "quorate_sever=debug", "quorate_server::log=debug"] {
            let (filter, remark) = parse(setting);
            assert!(
                filter.would_enable("quorate_server::node", &Level::WARN) && remark.is_some(),
                "{setting}"
            );
        }
    }

    #[test]
    fn levels_are_for_everything_or_for_a_part_of_the_program() {
        const NODE: &str = "quorate_server::node::requests";
        for (setting, node, other) in [
            ("", LevelFilter::INFO, LevelFilter::INFO),
            (" ", LevelFilter::INFO, LevelFilter::INFO),
            ("warn", LevelFilter::WARN, LevelFilter::WARN),
            ("DEBUG", LevelFilter::DEBUG, LevelFilter::DEBUG),
            ("off", LevelFilter::OFF, LevelFilter::OFF),
            ("quorate_server=debug", LevelFilter::DEBUG, LevelFilter::ERROR),
            ("quorate_server", LevelFilter::TRACE, LevelFilter::ERROR),
            ("warn,quorate_server::node=trace", LevelFilter::TRACE, LevelFilter::WARN),
            ("quorate_server::node=off, info,", LevelFilter::OFF, LevelFilter::INFO),
        ] {
            let (filter, remark) = parse(setting);
            assert_eq!(remark, None, "{setting}");
            for level in [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE] {
                assert_eq!(
                    filter.would_enable(NODE, &level),
                    level <= node,
                    "{setting}: {level} of the node"
                );
                assert_eq!(
                    filter.would_enable("mio", &level),
                    level <= other,
                    "{setting}: {level} of others"
                );
            }
        }
    }

    #[test]
    fn a_setting_that_is_not_understood_is_told_and_hides_nothing() {
        for (setting, why) in [
            ("verbose", "\"verbose\" is not known"),
            ("info,warning", "\"warning\" is not known"),
            ("quorate-server=debug", "\"quorate-server\" is not known"),
            ("\"info\"", "is not known"),
            ("mio=loud", "\"loud\" is not known"),
            ("mio=", "\"\" is not known"),
            ("=info", "\"\" is not known"),
            ("info,[write{key=1}]=debug", "selects by spans or fields"),
        ] {
            let (filter, remark) = parse(setting);
            assert_eq!(filter, Targets::new().with_default(LevelFilter::INFO), "{setting}");
            let remark = remark.unwrap();
            assert!(
                remark.starts_with(&format!("RUST_LOG is {setting:?}, ")) && remark.contains(why),
                "{remark}"
            );
        }
    }
}
