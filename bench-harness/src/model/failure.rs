//! The ways in which the harness can fail, and their exit codes.

use std::fmt;
use std::process::ExitCode;

/// Why the harness stopped. Each message tells the user what to do.
#[derive(Debug)]
pub enum Failure {
    /// The harness cannot do what the command line asks for. The message says what the user has to change.
    WrongUse(String),
    /// A measurement failed. The results of earlier measurements are saved.
    Run(anyhow::Error),
    /// Acknowledged writes were lost, or replicas differ. This is a defect of the server. The nodes' data and
    /// logs are kept.
    Lost(String),
    /// `bench-harness compare` found that measured values got worse from one report to the other.
    Worse(String),
    /// A condition of --fail-if came true. All results are saved.
    Condition(String),
    /// The harness was asked to stop by Ctrl-C, SIGTERM or SIGHUP. Earlier measurements are saved.
    Interrupted,
}

impl Failure {
    /// The exit code: 1 for a failed run, lost writes or worse results, 2 for wrong use, 3 for a condition of
    /// --fail-if, 130 after an interrupt.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Run(_) | Self::Lost(_) | Self::Worse(_) => 1,
            Self::WrongUse(_) => 2,
            Self::Condition(_) => 3,
            Self::Interrupted => 130,
        })
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongUse(advice) => f.write_str(advice),
            Self::Run(error) => write!(f, "{error:#}"),
            Self::Lost(what) | Self::Worse(what) | Self::Condition(what) => f.write_str(what),
            Self::Interrupted => f.write_str("interrupted"),
        }
    }
}

impl std::error::Error for Failure {}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Run(error)
    }
}
