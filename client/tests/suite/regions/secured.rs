//! Tests of regions that each have users and a certificate authority of their own.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use quorate_server::testing::TestCluster;
use quorate_server::tools::certificates::{Authority, Validity, save};
use quorate_tls::{AUTHORITY, Identity};
use tempfile::TempDir;

use super::command_line::Replicator;
use crate::command_line_shards::waits;
use crate::commands::ended;
use crate::programs::users::quorate_as;
use crate::programs::{Program, servers, wait_for};
use crate::shards::builder;

struct Region {
    cluster: TestCluster,
    /// Its directory in that of `--credentials`.
    directory: PathBuf,
    admin: String,
    _certificates: TempDir,
}

impl Region {
    fn start(credentials: &TempDir, name: &str) -> Self {
        let (certificates, directory) = (tempfile::tempdir().unwrap(), credentials.path().join(name));
        let (node, authority) =
            (certificates.path().join("node-1"), Authority::new("test", Validity::days(30)));
        save(&authority.unwrap().issue(&Identity::Node(1), Validity::days(30)).unwrap(), &node).unwrap();
        fs::create_dir(&directory).unwrap();
        fs::copy(node.join(AUTHORITY), directory.join(AUTHORITY)).unwrap();
        let cluster = builder(1).tls(certificates.path()).start().unwrap();
        let mut region = Self { cluster, directory, admin: String::new(), _certificates: certificates };
        region.admin = region.run("users add root --admin");
        region.give("token", &region.admin);
        region
    }

    /// Replaces a file at once, as a replicator may read it.
    fn give(&self, name: &str, text: &str) {
        let new = self.directory.join("new");
        fs::write(&new, text).unwrap();
        fs::set_permissions(&new, Permissions::from_mode(0o600)).unwrap();
        fs::rename(new, self.directory.join(name)).unwrap();
    }

    fn command(&self, token: &str, line: &str) -> Command {
        let mut command = quorate_as(token, &servers(&self.cluster), &line.split(' ').collect::<Vec<_>>());
        command
            .env("QUORATE_TLS", &self.directory)
            .env("QUORATE_CREDENTIALS", self.directory.parent().unwrap());
        command
    }

    fn run(&self, line: &str) -> String {
        self.command(&self.admin, line).printed()
    }
}

fn regions() -> (TempDir, [Region; 2]) {
    let credentials = tempfile::tempdir().unwrap();
    let [eu, us] = ["eu", "us"].map(|name| Region::start(&credentials, name));
    eu.run(&format!("regions add eu={} us={} --prefix s/", servers(&eu.cluster), servers(&us.cluster)));
    (credentials, [eu, us])
}

#[test]
fn a_replicator_says_once_that_its_token_is_refused_and_takes_a_new_one_without_a_restart() {
    let (_credentials, [eu, us]) = &regions();
    us.give("token", &us.run("users add reader --read s/"));
    let replicator = Replicator::start(eu.command(&eu.admin, "regions replicate"));
    replicator.says("'quorate users allow reader --admin'");
    us.give("token", &eu.admin);
    let shown = eu.run("regions");
    assert!(shown.contains("┆ refuses") && shown.contains("--credentials"), "{shown}");

    eu.run("set s/key value");
    us.give("token", &us.admin);
    let said = replicator.says("sending from eu to us again");
    assert!(said.lines().count() == 2 && !said.contains(eu.admin.trim()), "{said}");
    wait_for("the key arrives", || (us.run("scan s/") == "s/key\tvalue\n").then_some(()));
    assert!(!eu.run("users").contains("reader"), "users stay local");
    assert_eq!(us.run("regions conflicts"), "no conflict is kept\n");
    us.run("regions remove eu");
}

#[test]
fn a_region_with_another_authority_is_not_trusted_without_its_files() {
    let (_credentials, [eu, us]) = &regions();
    let line = format!("regions --tls {}", eu.directory.display());
    let shown = waits(&eu.admin, &servers(&eu.cluster), &line, 0, &["┆ serving", "certificate"]);
    assert!(shown.starts_with("has problems") && shown.contains(&servers(&us.cluster)), "{shown}");
}

#[test]
fn a_leaderless_client_needs_only_its_keys_and_finds_the_members_with_the_files_of_any() {
    let (_credentials, [mut eu, us]) = regions();
    let [app, _] = [&eu, &us].map(|region| {
        let token = region.run("users add app --read s/ --write s/");
        region.give("token", &token);
        region.give("servers", &format!("{}\n", servers(&region.cluster)));
        token
    });
    eu.command(&app, "set s/key value --leaderless 2,1").printed();
    for (line, right) in [("get t", "--read t"), ("set t 1 --rounds 1", "--write t")] {
        let (code, _, said) = ended(eu.command(&app, &format!("{line} --leaderless 2,1")).ended());
        assert!(code == Some(1) && said.contains(&format!("'quorate users allow app {right}'")), "{said}");
    }
    eu.cluster.kill(super::node()).unwrap();
    assert_eq!(eu.command(&app, "get s/key --leaderless 2,1 --rounds 1").printed(), "value\n");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn force_does_not_give_up_a_region_whose_certificate_is_unknown() {
    let (_credentials, [eu, _us]) = &regions();
    let mut command = eu.command(&eu.admin, "regions remove us --force");
    command.env_remove("QUORATE_CREDENTIALS");
    let (code, _, said) = ended(command.ended());
    assert!(code == Some(1) && said.contains("runs, but") && said.contains("--credentials"), "{said}");
}
