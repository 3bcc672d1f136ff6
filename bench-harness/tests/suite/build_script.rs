//! Tests of the build script: which changes make cargo build the harness again.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

/// Creates a command without the caller's git settings. In a git hook, they name the repository of the hook.
fn command(program: impl AsRef<OsStr>, directory: &Path) -> Command {
    let mut command = Command::new(program);
    for (variable, _) in env::vars_os() {
        if variable.as_encoded_bytes().starts_with(b"GIT_") {
            command.env_remove(variable);
        }
    }
    command.env("GIT_CONFIG_GLOBAL", "/dev/null").current_dir(directory);
    command
}

fn git(directory: &Path, arguments: &str) {
    let mut git = command("git", directory);
    git.args(["-c", "user.name=test", "-c", "user.email=test@example.org"]).args(arguments.split(' '));
    let output = git.output().unwrap();
    assert!(output.status.success(), "git {arguments}: {output:?}");
}

/// Runs the build script in a workspace. Returns the files that it watches, with their contents. Cargo builds
/// the harness again when one of them changes.
fn watched(script: &Path, workspace: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let output =
        command(script, workspace).env("CARGO_MANIFEST_DIR", workspace.join("harness")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let files = text.lines().filter_map(|line| line.strip_prefix("cargo:rerun-if-changed="));
    files.map(|file| (file.into(), fs::read(file).unwrap_or_default())).collect()
}

#[test]
#[ignore = "slow: runs rustc and git"]
fn a_commit_makes_cargo_build_the_harness_again_and_git_status_does_not() {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("build-script");
    let mut build = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    build
        .args(["--edition", "2024", "-o"])
        .arg(&script)
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/build.rs"));
    assert!(build.status().unwrap().success());

    let workspace = directory.path().join("workspace");
    let (page, index) = (workspace.join("README.md"), workspace.join(".git/index"));
    fs::create_dir_all(workspace.join("harness")).unwrap();
    fs::write(&page, "text").unwrap();
    for arguments in ["init --quiet", "add .", "commit --quiet --message first"] {
        git(&workspace, arguments);
    }
    let (first, first_index) = (watched(&script, &workspace), fs::read(&index).unwrap());
    // Git notes the new time of the unchanged file in its index.
    File::options().write(true).open(&page).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    git(&workspace, "status");
    assert_ne!(fs::read(&index).unwrap(), first_index, "git status has written the index");
    assert_eq!(watched(&script, &workspace), first);
    git(&workspace, "commit --quiet --allow-empty --message second");
    assert_ne!(watched(&script, &workspace), first);
}
