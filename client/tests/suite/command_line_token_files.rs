//! `users add` and `users new-token` with `--out`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use crate::command_line_shards::waits;
use crate::programs::users::{ended, quorate_as};
use crate::programs::{Program, servers};
use crate::proxy::{Network, Proxy};
use crate::shards::builder;

/// Runs a command in a directory. Returns its exit code, standard output and standard error.
fn run(directory: &Path, servers: &str, line: &str) -> (Option<i32>, String, String) {
    let mut command = quorate_as("", servers, &line.split(' ').collect::<Vec<_>>());
    command.current_dir(directory);
    ended(command)
}

#[test]
fn a_token_goes_only_into_a_new_file_of_its_owner() {
    let (shards, directory) = (builder(1).start_shards(2).unwrap(), tempfile::tempdir().unwrap());
    let (path, servers) = (directory.path(), &servers(&shards[0]));
    run(path, servers, "users add anonymous --admin");
    for (line, file) in [("users add root --admin", "first"), ("users new-token root", "second")] {
        let (code, output, _) = run(path, servers, &format!("{line} --out {file}"));
        assert_eq!((code, output), (Some(0), format!("the new token of user root is in {file}\n")));
        assert_eq!(path.join(file).metadata().unwrap().permissions().mode() & 0o777, 0o600);
        quorate_as(&fs::read_to_string(path.join(file)).unwrap(), servers, &["set", "a", "1"]).printed();
    }
    let (_, output, _) = run(path, servers, "users add app --out third --format json");
    assert_eq!(output, "{\"token_file\":\"third\",\"user\":\"app\"}\n");
}

#[test]
fn a_refused_command_changes_neither_the_users_nor_the_files() {
    let (cluster, directory) = (builder(1).start().unwrap(), tempfile::tempdir().unwrap());
    let (path, servers) = (directory.path(), &servers(&cluster));
    run(path, servers, "users add anonymous --admin");
    run(path, servers, "users add root --admin --out old");
    fs::write(path.join("empty"), "").unwrap();
    symlink("nowhere", path.join("link")).unwrap();
    let state = || {
        let files = fs::read_dir(path).unwrap().count();
        (run(path, servers, "users").1, fs::read(path.join("old")).unwrap(), files)
    };
    let before = state();
    for (line, expected) in [
        ("users new-token root --out old", 1),
        ("users new-token root --out old --dry-run", 1),
        ("users add app --out empty", 1),
        ("users add app --out link", 1),
        ("users add app --out missing/new", 1),
        ("users add root --out new", 1),
        ("users new-token nobody --out new", 1),
        ("users add app --out new --dry-run", 0),
        ("users add app --out -", 2),
        ("users add anonymous --out new", 2),
        ("users add app --no-token --out new", 2),
        ("users new-token root --drop-all --out new", 2),
    ] {
        let (code, _, errors) = run(path, servers, line);
        assert_eq!(code, Some(expected), "{line}: {errors}");
        assert_eq!(state(), before, "{line}");
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn the_file_of_a_change_whose_outcome_is_unknown_has_the_token() {
    let (cluster, directory) = (builder(1).start().unwrap(), tempfile::tempdir().unwrap());
    let (network, file) = (Proxy::to(&cluster), directory.path().join("token"));
    // Only the write of the user has this prefix.
    network.set(Network::Holding("orders/"));
    let line = format!("users add root --admin --read orders/ --out {}", file.display());
    waits("", &network.addresses().join(","), &line, 5, &["only if its token is refused"]);
    assert!(fs::read_to_string(&file).unwrap().starts_with("root."));
}
