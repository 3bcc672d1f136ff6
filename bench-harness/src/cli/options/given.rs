//! Finds command-line options that have no effect because of other options. The harness refuses options that
//! --plan or --resume would ignore, and warns about others.

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::load::LoadOptions;
use super::measure::{Measure, Tls};
use crate::model::plan::Scenario;
use crate::model::units::listed;

/// An option that determines everything that is measured, such as --plan. The harness refuses most other
/// options together with it, as they would have no effect.
struct OverridingOption {
    option: &'static str,
    /// What the option does, in words for error messages.
    says: &'static str,
    /// Options that can be combined with this option, besides [`ALWAYS_COMPATIBLE`].
    compatible: &'static [&'static str],
}

/// Options that do not change what is measured.
const ALWAYS_COMPATIBLE: [&str; 8] = [
    "--data-dir",
    "--format",
    "--live",
    "--fail-if",
    "--verbose",
    "--token-file",
    "--tls",
    "--change-quorum",
];

const PLAN: OverridingOption = OverridingOption {
    option: "--plan",
    says: "decides everything that is measured",
    compatible: &["--plan", "--dry-run", "--output"],
};

const RESUME: OverridingOption = OverridingOption {
    option: "--resume",
    says: "continues a report with the plan stored in it",
    compatible: &["--resume"],
};

/// The typed options that --resume takes, as words for a shell. A report stores none of them, so a command that
/// continues it has to repeat them.
pub(super) fn arguments_for_resume(command: &clap::Command, matches: &ArgMatches) -> Vec<String> {
    // `--tls on` is a part of the plan, unlike the directory with the certificates of a running cluster.
    let switches_tls = matches!(matches.try_get_one::<Tls>("tls"), Ok(Some(Tls::Switches(_))));
    let mut words = Vec::new();
    for argument in command.get_arguments() {
        let (id, option) =
            (argument.get_id().as_str(), format!("--{}", argument.get_long().unwrap_or_default()));
        let is_taken = ALWAYS_COMPATIBLE.contains(&option.as_str()) && !(option == "--tls" && switches_tls);
        if !is_taken || matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        if !argument.get_action().takes_values() {
            words.push(option);
            continue;
        }
        for value in matches.get_raw(id).into_iter().flatten() {
            words.push(with_value(&option, &value.to_string_lossy()));
        }
    }
    words
}

/// An option with its value, quoted for a shell if necessary.
pub(in crate::cli) fn with_value(option: &str, value: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:,@%+=".contains(character);
    // As a word of its own, a value that begins with a dash would be taken for an option.
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    if !value.is_empty() && value.chars().all(is_plain) {
        return format!("{option}{separator}{value}");
    }
    format!("{option}{separator}'{}'", value.replace('\'', r"'\''"))
}

impl Measure {
    /// Returns --resume or --plan if one of them was given. Each of them determines all that is measured.
    fn overriding_option(&self) -> Option<&'static OverridingOption> {
        match (&self.resume, &self.plan) {
            (Some(_), _) => Some(&RESUME),
            (None, Some(_)) => Some(&PLAN),
            (None, None) => None,
        }
    }

    /// Fails if an option was given that --plan or --resume would ignore.
    pub(super) fn check_given(&self) -> Result<(), String> {
        let Some(OverridingOption { option, says, compatible }) = self.overriding_option() else {
            return self.check_connect();
        };
        let compatible = [*compatible, &ALWAYS_COMPATIBLE].concat();
        let switches_tls = |given: &str| given == "--tls" && matches!(self.tls, Tls::Switches(_));
        let others = self.load.given(|given| !compatible.contains(&given) || switches_tls(given));
        if others.is_empty() {
            Ok(())
        } else {
            Err(format!("{option} {says}: leave out {}", listed(&others)))
        }
    }

    /// Fails if an option means something else, or nothing, with or without --connect.
    fn check_connect(&self) -> Result<(), String> {
        let wrong = match (self.connect.is_empty(), &self.tls) {
            (true, Tls::Certificates(_)) => {
                "--tls takes on, off, or off,on for both; a directory needs --connect"
            }
            (false, Tls::Switches(_)) if self.load.has("--tls") => {
                "with --connect, --tls takes the directory with the certificates"
            }
            (false, _) if self.quorum.is_some() && !self.change_quorum => {
                "--quorum would change the running cluster: leave it out, or allow that with --change-quorum"
            }
            _ => return Ok(()),
        };
        Err(wrong.to_owned())
    }

    /// Returns warnings about options that were given but have no effect.
    pub fn without_effect(&self) -> Vec<String> {
        let has_rate = self.load.rate.is_some() || self.overloads();
        let mut sentences = self.load.warnings(has_rate, self.target.is_some());
        let has_backlog = self.scenario == Some(Scenario::CatchUp);
        sentences.extend(self.load.pointless("--backlog", "--scenario catch-up", has_backlog));
        let may_connect = !self.connect.is_empty() || self.overriding_option().is_some();
        sentences.extend(self.load.pointless("--token-file", "--connect", may_connect));
        sentences.extend(self.load.pointless("--change-quorum", "--connect", may_connect));
        sentences
    }
}

impl LoadOptions {
    /// Whether this option is on the command line.
    pub(super) fn has(&self, option: &str) -> bool {
        self.given.iter().any(|given| given == option)
    }

    /// Returns those options on the command line for which `is_so` is true.
    pub(super) fn given(&self, is_so: impl Fn(&str) -> bool) -> Vec<&str> {
        self.given.iter().map(String::as_str).filter(|given| is_so(given)).collect()
    }

    /// Returns warnings about load options that were given but have no effect. `has_others` is true if a
    /// system other than Quorate is measured.
    pub fn without_effect(&self, has_others: bool) -> Vec<String> {
        self.warnings(self.rate.is_some(), has_others)
    }

    /// `has_rate` is true if the load has a rate, from --rate or from a scenario.
    fn warnings(&self, has_rate: bool, has_others: bool) -> Vec<String> {
        [
            self.pointless("--arrivals", "--rate", has_rate),
            self.pointless("--read-from", "--reads", self.reads > 0.0),
            self.pointless("--probes", "Quorate", !has_others),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    fn pointless(&self, option: &str, needs: &str, has_needed: bool) -> Option<String> {
        (self.has(option) && !has_needed)
            .then(|| format!("{option} has no effect: it works only with {needs}"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::options_of;

    fn told(line: &str) -> Vec<String> {
        options_of(line).unwrap().measure.without_effect()
    }

    #[test]
    fn options_without_effect_are_told() {
        assert_eq!(told("--arrivals constant --backlog 1MiB --read-from followers").len(), 3);
        assert_eq!(told("--arrivals constant --rate 5 --read-from followers --reads 5%"), [""; 0]);
        assert_eq!(told("--backlog 1MiB --scenario catch-up"), [""; 0]);
        assert_eq!(told("--probes 0 --target redis").len(), 1);
    }

    #[test]
    fn the_command_to_resume_repeats_every_option_that_the_report_does_not_store() {
        for (line, repeated) in [
            ("--quorum 1,2 --tls on --output o", ""),
            ("--fail-if p99>5ms --rate 5 --fail-if failed>1%", "--fail-if 'p99>5ms' --fail-if 'failed>1%'"),
            ("--connect h:1 --tls certs --token-file it's", r"--tls certs --token-file 'it'\''s'"),
            ("--connect h:1 --quorum 2 --change-quorum", "--change-quorum"),
            ("quorums --connect h:1 --tls certs --format json", "--tls certs --format json"),
            ("scale --data-dir a --data-dir=-b --verbose", "--data-dir a --data-dir=-b --verbose"),
            ("models --live", "--live"),
            ("versus --fail-if p50>1s", "--fail-if 'p50>1s'"),
            ("--resume r --fail-if p50>1s", "--fail-if 'p50>1s'"),
        ] {
            let mut options = options_of(line).unwrap();
            assert_eq!(options.output_options().unwrap().for_resume.join(" "), repeated);
            options_of(&format!("--resume r {}", repeated.replace('\'', ""))).unwrap();
        }
    }

    #[test]
    fn options_that_a_plan_or_a_report_decides_about_are_refused() {
        let refused = |line: &str| options_of(line).expect_err(line);
        assert_eq!(
            refused("--plan p --quorum 3"),
            "--plan decides everything that is measured: leave out --quorum"
        );
        assert_eq!(
            refused("--resume r --quorum 2 --duration 20s --arrivals constant"),
            "--resume continues a report with the plan stored in it: leave out --quorum, --arrivals and \
             --duration"
        );
        assert_eq!(told("--plan p --dry-run --output o --data-dir d --format json --live"), [""; 0]);
        assert_eq!(told("--resume r --data-dir d --format json --live --fail-if p99>5ms"), [""; 0]);
    }
}
