//! The proxy lends its clients only the token or certificate that was given to the proxy.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_server::testing::TestCluster;
use quorate_server::tools::certificates::{Authority, Validity, save};
use quorate_tls::{CERTIFICATE, Identity, KEY};

use super::{Proxy, kinds};
use crate::programs::users::{add, ended, quorate_as};
use crate::programs::{Program, quorate, servers};
use crate::shards::builder;

fn proxy(cluster: &TestCluster) -> Command {
    quorate(&servers(cluster), &["redis", "--listen", "127.0.0.1:0"])
}

#[test]
fn the_token_of_the_shell_stops_a_proxy_unless_that_has_its_own() {
    let cluster = builder(1).start().unwrap();
    let root = add("", &servers(&cluster), &["root", "--admin"]);
    let app = add(&root, &servers(&cluster), &["app", "--read", "app:"]);
    let in_shell = || {
        let mut command = proxy(&cluster);
        command.env("QUORATE_TOKEN", &root);
        command
    };
    let (code, printed, said) = ended(in_shell());
    assert_eq!((code, &*printed), (Some(2), ""), "{said}");
    assert!(said.contains("QUORATE_REDIS_TOKEN") && !said.contains(&root), "{said}");

    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, &app).unwrap();
    let mut with_file = in_shell();
    with_file.arg("--token-file").arg(file.path());
    let mut with_variable = in_shell();
    with_variable.env("QUORATE_REDIS_TOKEN", &app);
    for command in [with_file, with_variable] {
        assert_eq!(kinds(&Proxy::of(command).connect().ask("GET app:a ; GET other")), ["$-1", "-NOPERM"]);
    }
}

/// Starts a node with TLS, whose administrator `root` has a certificate. There is one for `anonymous`, too.
fn with_administrator(path: &Path) -> TestCluster {
    let authority = Authority::new("test", Validity::days(30)).unwrap();
    let clients = ["root", "anonymous"].map(|name| (name, Identity::Client(name.into())));
    for (name, identity) in clients.into_iter().chain([("node-1", Identity::Node(1))]) {
        save(&authority.issue(&identity, Validity::days(30)).unwrap(), &path.join(name)).unwrap();
    }
    let cluster = builder(1).tls(path).start().unwrap();
    let administer = |token: &str, words: &[&str]| {
        let mut command = quorate_as(token, &servers(&cluster), words);
        command.env("QUORATE_TLS", path.join("root"));
        command.printed()
    };
    administer("", &["users", "add", "root", "--admin"]);
    cluster
}

#[test]
fn the_certificate_of_a_user_is_lent_only_if_it_was_given_to_the_proxy() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = with_administrator(directory.path());
    let in_shell = |name: &str| {
        let mut command = proxy(&cluster);
        command.env("QUORATE_TLS", directory.path().join(name));
        command
    };
    let (code, _, said) = ended(in_shell("root"));
    assert!(code == Some(2) && said.contains(r#""root""#) && said.contains("QUORATE_REDIS_TLS"), "{said}");
    assert_eq!(kinds(&Proxy::of(in_shell("anonymous")).connect().ask("GET a")), ["-NOAUTH"]);

    let mut with_option = in_shell("anonymous");
    with_option.arg("--tls").arg(directory.path().join("root"));
    let mut with_variable = in_shell("anonymous");
    with_variable.env("QUORATE_REDIS_TLS", directory.path().join("root"));
    for command in [with_option, with_variable] {
        assert_eq!(Proxy::of(command).connect().ask("GET a"), "$-1");
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn the_certificate_of_a_user_is_not_lent_if_it_comes_into_the_directory_of_the_shell_later() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = with_administrator(directory.path());
    let shell = directory.path().join("anonymous");
    let mut command = proxy(&cluster);
    command.env("QUORATE_TLS", &shell).stderr(Stdio::piped());
    let mut proxy = Proxy::of(command);
    for file in [CERTIFICATE, KEY] {
        fs::rename(directory.path().join("root").join(file), shell.join(file)).unwrap();
    }
    proxy.wait_logged(r#"names the user "root""#);
    // The proxy has to connect again, and then reads the directory.
    let node = cluster.kill_leader().unwrap();
    cluster.restart(node).unwrap();
    cluster.leader().unwrap();
    // The first command makes the proxy ask the cluster again, and the login waits for a leader.
    let replies = proxy.connect().ask(&format!("GET a ; AUTH {} ; GET a", "x".repeat(43)));
    assert_eq!(kinds(&replies), ["-NOAUTH", "-WRONGPASS", "-NOAUTH"]);
}
