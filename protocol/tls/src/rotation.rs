//! The rule for credentials whose files may change while a program runs. Nodes and the Redis proxy share it.
//!
//! The program reloads the files at intervals. Wrong files never replace the credentials in use.

use std::fmt::Display;

use crate::Tls;

/// Certificates or a token that a program has loaded from files.
pub trait Credentials {
    /// The log line after a successful change of the files.
    const CHANGED: &str;

    /// What happens while the files are wrong.
    const KEPT: &str;

    /// Whether the credentials in use have expired, or are not valid yet.
    fn is_out_of_date(&self) -> bool {
        false
    }

    /// A warning about the credentials in use, such as that they expire soon.
    fn warning(&self) -> Option<String> {
        None
    }
}

impl Credentials for Tls {
    const CHANGED: &str = "the certificate files have changed: new connections use the new certificates";
    const KEPT: &str = "new connections use the certificates that were loaded before";

    fn is_out_of_date(&self) -> bool {
        self.is_out_of_date()
    }

    fn warning(&self) -> Option<String> {
        self.warning()
    }
}

/// Decides what to log about the reloads of some credentials.
#[derive(Debug)]
pub struct Rotation {
    /// The problem that the last reload has found.
    found: Option<String>,
    logged: Option<String>,
}

/// The lines to log after a reload.
#[derive(PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Notices {
    /// Says that new credentials are in use.
    pub change: Option<&'static str>,
    /// A problem that was not logged before.
    pub problem: Option<String>,
}

impl Rotation {
    /// Begins with credentials whose [warning](Credentials::warning) the program logs at its start.
    pub fn new(credentials: &impl Credentials) -> Self {
        let warning = credentials.warning();
        Self { found: warning.clone(), logged: warning }
    }

    /// The last logged problem, unless it has ended.
    pub fn problem(&self) -> Option<&String> {
        self.logged.as_ref()
    }

    /// Takes the result of a reload, which says whether the credentials have changed.
    pub fn note<C: Credentials>(&mut self, credentials: &C, reloaded: Result<bool, impl Display>) -> Notices {
        let change = matches!(reloaded, Ok(true)).then_some(C::CHANGED);
        let effect = match credentials.is_out_of_date() {
            true => "no new connection can use TLS, because the certificate in use is not valid now",
            false => C::KEPT,
        };
        let problem = match reloaded {
            Ok(_) => credentials.warning(),
            Err(error) => Some(format!("{error}; until this is fixed, {effect}")),
        };
        // While an operator replaces one file after the other, the files may not match. So a problem is logged only
        // once a second reload has found it.
        let is_news = problem == self.found && problem != self.logged;
        if is_news || problem.is_none() {
            self.logged.clone_from(&problem);
        }
        self.found.clone_from(&problem);
        Notices { change, problem: problem.filter(|_| is_news) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Certificate {
        has_expired: bool,
    }

    impl Credentials for Certificate {
        const CHANGED: &str = "changed";
        const KEPT: &str = "kept";

        fn is_out_of_date(&self) -> bool {
            self.has_expired
        }
    }

    #[test]
    fn a_problem_is_logged_once_when_a_second_reload_confirms_it() {
        let valid = &Certificate { has_expired: false };
        let mut rotation = Rotation::new(valid);
        for _ in 0..2 {
            let logged = [(); 3].map(|()| rotation.note(valid, Err("wrong")).problem);
            assert_eq!(logged, [None, Some("wrong; until this is fixed, kept".into()), None]);
            let notices = rotation.note(valid, Ok::<_, &str>(true));
            assert_eq!(notices, Notices { change: Some("changed"), problem: None });
            assert_eq!(rotation.problem(), None);
        }
    }

    #[test]
    fn an_expired_certificate_is_not_promised_to_stay_in_use() {
        let expired = &Certificate { has_expired: true };
        let mut rotation = Rotation::new(expired);
        rotation.note(expired, Err("wrong"));
        assert!(rotation.note(expired, Err("wrong")).problem.unwrap().ends_with("is not valid now"));
    }
}
