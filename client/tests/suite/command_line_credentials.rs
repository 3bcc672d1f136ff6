//! Tests of `quorate` with wrong certificates and tokens: each gets one line that says what to change. To see
//! all lines, run the test with `--nocapture`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use crate::programs::users::quorate_as;
use crate::programs::{PATIENCE, Program, servers};
use quorate_server::testing::TestCluster;
use quorate_server::tools::certificates::{Authority, Validity, save};
use quorate_tls::{Files, Identity, OwnFiles};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// For how many days a certificate is valid. If it was less than two weeks, `quorate` would print a warning.
const VALID_DAYS: u32 = 30;

/// Writes the files of a client that trusts only `trusted`, each with another mistake. The files of `ann` have none.
fn write_certificates(directory: &Path, trusted: &Authority) {
    let ann = Identity::Client("ann".into());
    let issue = |authority: &Authority| authority.issue(&ann, Validity::days(VALID_DAYS)).unwrap();
    let valid_from = |from| trusted.issue(&ann, Validity { from, days: 10 }).unwrap();
    let [other, billing] = ["test", "billing"].map(|name| Authority::new(name, Validity::days(10)).unwrap());
    let good = issue(trusted);
    let own = good.own.clone().unwrap();
    let with = |own| Files { authority: good.authority.clone(), own: Some(own) };
    let with_certificate =
        |certificate: &[u8]| with(OwnFiles { certificate: certificate.into(), ..own.clone() });
    let both = [issue(&other).authority, good.authority.clone()].concat();
    for (name, files) in [
        ("ann", good.clone()),
        ("expired", valid_from(SystemTime::now() - 20 * DAY)),
        ("early", valid_from(SystemTime::now() + DAY)),
        ("mixed", with(issue(&other).own.unwrap())),
        ("billing", with(issue(&billing).own.unwrap())),
        ("other-key", with(OwnFiles { key: issue(trusted).own.unwrap().key, ..own.clone() })),
        ("cut", with_certificate(&own.certificate[..own.certificate.len() / 2])),
        ("empty", with_certificate(b"\n")),
        ("no-pem", Files { authority: b"orders".into(), ..good.clone() }),
        ("no-key", good.clone()),
        ("other", issue(&other)),
        ("unknown", Files { authority: both, ..issue(&other) }),
    ] {
        save(&files, &directory.join(name)).unwrap();
    }
    fs::remove_file(directory.join("no-key/key.pem")).unwrap();
}

/// Runs `quorate get a` with these options. Returns its exit code and what it has printed on standard error.
fn told(directory: &Path, server: &str, options: &str, words: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--servers", server]).args(options.split_whitespace());
    let output = command.args(["get", "a"]).current_dir(directory).stdin(Stdio::null()).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(text.contains(words), "{options:?}: {text:?}, and not {words:?}");
    (output.status.code(), text)
}

#[test]
#[ignore = "slow: runs many real commands"]
fn each_wrong_certificate_or_token_gets_one_line_that_says_what_to_change() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let trusted = Authority::new("test", Validity::days(10)).unwrap();
    save(&trusted.issue(&Identity::Node(1), Validity::days(VALID_DAYS)).unwrap(), &path.join("node-1"))
        .unwrap();
    write_certificates(path, &trusted);
    let cluster = TestCluster::builder(1, 1).tls(path).patience(PATIENCE).start().unwrap();
    let server = &servers(&cluster);
    let run = |token: &str, arguments: &[&str]| {
        let mut command = quorate_as(token, server, arguments);
        command.env("QUORATE_TLS", path.join("ann"));
        command.printed().trim_end().to_owned()
    };
    let root = &run("", &["users", "add", "root", "--admin"]);
    run(root, &["set", "a", "1"]);
    let old = run(root, &["users", "add", "app", "--read", "a"]);
    let new = run(root, &["users", "new-token", "app"]);
    run(root, &["users", "new-token", "app", "--drop-old"]);
    for (name, token) in [
        ("old.token", &*old),
        ("unknown.token", &*new.replace("app.", "ape.")),
        ("cut.token", &new[..new.len() - 1]),
        ("quoted.token", &format!("\"{new}\"")),
        ("empty.token", "\n"),
    ] {
        fs::write(path.join(name), token).unwrap();
        fs::set_permissions(path.join(name), Permissions::from_mode(0o600)).unwrap();
    }

    let without_tls = TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap();
    let plain = &servers(&without_tls);
    for (server, options, code, words) in [
        (server, "--tls expired", 2, "certificate.pem has expired: make another with 'quorate-server cert"),
        (server, "--tls early", 2, "certificate.pem is not valid yet: check the clock of this machine"),
        (server, "--tls mixed", 2, "is of another CA than authority.pem: use files of one CA"),
        (server, "--tls billing", 2, "authority.pem is of the cluster \"test\": use files of one cluster"),
        (server, "--tls other-key", 2, "key.pem does not belong to certificate.pem: copy both files"),
        (server, "--tls cut", 2, "certificate.pem is damaged or incomplete: copy it again"),
        (server, "--tls empty", 2, "certificate.pem is empty: copy it again"),
        (server, "--tls no-pem", 2, "authority.pem has no certificate: it needs a line that begins with"),
        (server, "--tls no-key", 2, "key.pem is missing: 'quorate-server certificates issue' makes all"),
        (server, "--tls nowhere", 2, "authority.pem is missing: 'quorate-server certificates issue' makes"),
        (
            server,
            &format!("--tls {new}"),
            2,
            "an argument has the access token of a user, and others may see it",
        ),
        (server, "--tls other", 4, "that is not in authority.pem on this side: use files of one cluster"),
        (server, "--tls unknown", 4, "that is not in authority.pem on that side: use files of one cluster"),
        (server, "--tls node-1", 1, "takes only clients with a token or the certificate of a client"),
        (server, "--tls ann", 1, "can add it with 'quorate users add ann --no-token'"),
        (server, "", 1, "with TLS: the client or node that connects needs --tls DIR"),
        (plain, "--tls ann", 4, "the other side does not use TLS: use it on both sides, or on none"),
        (server, "--tls ann --token-file old.token", 1, "make a new one with 'quorate users new-token app'"),
        (server, "--tls ann --token-file unknown.token", 1, "with 'quorate users new-token ape'"),
        (server, "--tls ann --token-file cut.token", 2, "cut.token has no complete token: give NAME.SECRET"),
        (
            server,
            "--tls ann --token-file quoted.token",
            2,
            "quoted.token has more than a token, such as quotes",
        ),
        (server, "--tls ann --token-file empty.token", 2, "empty.token is empty: write your user's token"),
        (server, "--tls ann --token-file nowhere", 2, "the token in nowhere cannot be read: No such file"),
        (server, "--tls ann --token-file ann", 2, "the token in ann cannot be read: Is a directory"),
    ] {
        let (found, text) = told(path, server, options, words);
        print!("{options}\n    {text}");
        assert_eq!((found, text.lines().count()), (Some(code), 1), "{options}: {text}");
        assert!(!text.contains(&old[4..]) && !text.contains(&new[4..new.len() - 1]), "{options}: {text}");
    }

    let said = quorate_as("", server, &["status"]).output().unwrap().stderr;
    let said = String::from_utf8(said).unwrap();
    assert!(said.contains("needs --tls DIR") && said.matches(server.as_str()).count() == 1, "{said}");

    for change in ["add ", "remove ", "add ape --read ", "allow app --write orders/"] {
        let line = format!("users {change}{new}");
        let mut command = quorate_as(root, server, &line.split(' ').collect::<Vec<_>>());
        let output = command.env("QUORATE_TLS", path.join("ann")).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{said}");
        assert!(said.contains("a user's name is only the part") && !said.contains(&new[4..]), "{said}");
    }

    let like_a_token = "com.example.CustomerOrderFulfilmentNotificationSettings";
    assert!(run(root, &["users", "allow", "app", "--read", like_a_token]).contains(like_a_token));
    let help = quorate_as("", server, &["--help"]).env("QUORATE_TLS", &new).output().unwrap().stdout;
    let help = String::from_utf8(help).unwrap();
    assert!(help.contains("QUORATE_TLS") && !help.contains(&new), "{help}");

    let soon = trusted.issue(&Identity::Client("ann".into()), Validity::days(5)).unwrap();
    save(&soon, &path.join("soon")).unwrap();
    told(path, server, "--tls soon", "soon/certificate.pem expires in 4 days: make another with");

    let marked = format!("\u{feff}{new}\r\n");
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [marked.as_bytes(), &utf16] {
        fs::write(path.join("app.token"), saved).unwrap();
        let file = path.join("app.token").display().to_string();
        assert_eq!(run("", &["--token-file", &file, "get", "a"]), "1");
    }

    fs::set_permissions(path.join("app.token"), Permissions::from_mode(0o644)).unwrap();
    let (_, said) = told(path, server, "--tls ann --token-file app.token", "may read app.token");
    assert!(said.contains("'chmod 600'"), "{said}");
    let file = path.join("app.token").display().to_string();
    assert_eq!(run("", &["--token-file", &file, "get", "a"]), "1", "it is only a warning");
}
