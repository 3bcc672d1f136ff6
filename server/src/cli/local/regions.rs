//! Makes the groups of a local cluster regions. The program `quorate` does that and runs their replicators, so that
//! the server does not depend on the client.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::process::{Group, Process, child};
use super::supervisor::Cluster;
use crate::cli::EXIT_FAILURE;
use crate::cli::log_output::{Failure, LogOutput};

const PREFIX: &str = "shared/";

/// The commands that connect the regions. They do not run yet.
pub(super) struct Regions {
    add: Option<Command>,
    pub(super) replicators: Vec<Process>,
    /// What to try with them.
    advice: String,
}

impl Regions {
    /// Returns none unless these clusters are to be regions.
    pub(super) fn new(clusters: &[Cluster], data: &Path) -> Result<Option<Self>, Failure> {
        let [Cluster { group: Group::Region(_), .. }, second, ..] = clusters else { return Ok(None) };
        let program = client_program()?;
        let command = |cluster: &Cluster, name| {
            // The user may give the regions users.
            let mut command = child(&program, &["QUORATE_TOKEN", "QUORATE_CREDENTIALS"]);
            command.args(["--timeout=10s", "--servers", &cluster.servers(), "regions", name]);
            command
        };
        let mut add = command(&clusters[0], "add");
        add.args(["--prefix", PREFIX])
            .args((1..).zip(clusters).map(|(at, cluster)| format!("r{at}={}", cluster.servers())));
        let replicator = |cluster: &Cluster| {
            let log = cluster.group.path(data, "exchange.log");
            Process::new(format!("the replicator of {}", cluster.group), command(cluster, "replicate"), log)
        };
        let advice = format!(
            "The regions share the keys that begin with {PREFIX}. Try:\n  quorate set {PREFIX}greeting hello\n  \
             quorate --servers {} get {PREFIX}greeting\n  quorate regions\n\n",
            second.servers()
        );
        Ok(Some(Self { add: Some(add), replicators: clusters.iter().map(replicator).collect(), advice }))
    }

    /// Adds the regions, or tells them their present addresses, and starts the replicators. Returns what to try.
    ///
    /// Adding may fail if the user has removed a region or added users. The nodes run on, so that it can be mended.
    pub(super) async fn start(&mut self, log: &LogOutput) -> Result<String, Failure> {
        let mut add = self.add.take().expect("the regions start once");
        let words: Vec<_> = add.get_args().map(|word| word.to_string_lossy().into_owned()).collect();
        let added = smol::unblock(move || add.output()).await;
        let added = added.map_err(|error| (format!("cannot run 'quorate': {error}"), EXIT_FAILURE))?;
        if !added.status.success() {
            log.say(&format!(
                "'quorate regions add' has failed: {}",
                String::from_utf8_lossy(&added.stderr).trim()
            ));
            self.advice = format!("Fix what has failed, and run:\n  quorate {}\n\n", words.join(" "));
        }
        self.replicators.iter_mut().try_for_each(|replicator| replicator.start().map(drop))?;
        Ok(self.advice.clone())
    }
}

/// Finds `quorate` beside this program, or else in the path.
fn client_program() -> Result<PathBuf, Failure> {
    let beside = env::current_exe().ok().and_then(|own| Some(own.parent()?.to_owned()));
    let path = env::var_os("PATH").unwrap_or_default();
    let mut files =
        beside.into_iter().chain(env::split_paths(&path)).map(|directory| directory.join("quorate"));
    let missing = "regions need the program 'quorate': install it beside this one, or in the PATH";
    files.find(|file| file.is_file()).ok_or((missing.into(), EXIT_FAILURE))
}
