//! Tells the harness what it is built from: the commit, whether tracked files differ from it, the
//! compiler and the profile.
//!
//! Without git, or outside a checkout of this repository, the commit is "unknown" and the build continues.
//! Cargo runs this script again only when HEAD, a manifest or a crate's source changes. So a change to
//! another file may be missed.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const UNKNOWN: &str = "unknown";

fn main() {
    let package = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it for build scripts"));
    let workspace = package.parent().unwrap_or(&package);
    watch_sources(workspace);
    let commit = commit(workspace);
    let dirty = commit.as_ref().and_then(|_| dirty(workspace));
    if commit.is_some() {
        watch_checkout(workspace);
    }
    tell("QUORATE_COMMIT", commit.as_deref());
    tell("QUORATE_DIRTY", dirty.map(|dirty| if dirty { "true" } else { "false" }));
    tell("QUORATE_RUSTC", compiler().as_deref());
    tell("HARNESS_PROFILE", profile().as_deref());
    tell("HARNESS_OPT_LEVEL", env::var("OPT_LEVEL").ok().as_deref());
}

/// The name of the profile's directory. Cargo's variable `PROFILE` has only the profile that it inherits from.
fn profile() -> Option<String> {
    let out = PathBuf::from(env::var_os("OUT_DIR")?);
    let build = out.ancestors().find(|directory| directory.ends_with("build"))?;
    Some(build.parent()?.file_name()?.to_str()?.to_owned())
}

fn tell(name: &str, value: Option<&str>) {
    println!("cargo:rustc-env={name}={}", value.unwrap_or(UNKNOWN));
}

/// The full hash of the checked-out commit. None if the repository merely contains this directory, as when
/// the source was unpacked inside another project.
fn commit(workspace: &Path) -> Option<String> {
    let root = git(workspace, &["rev-parse", "--show-toplevel"])?;
    let is_own = fs::canonicalize(root).ok()? == fs::canonicalize(workspace).ok()?;
    is_own.then(|| git(workspace, &["rev-parse", "--verify", "HEAD"])).flatten()
}

/// Whether a tracked file differs from the commit.
fn dirty(workspace: &Path) -> Option<bool> {
    git(workspace, &["status", "--porcelain", "--untracked-files=no"]).map(|changes| !changes.is_empty())
}

fn compiler() -> Option<String> {
    let compiler = env::var_os("RUSTC").unwrap_or_else(|| OsString::from("rustc"));
    output(Command::new(compiler).arg("--version"))
}

/// Runs git without optional locks. So a build writes nothing to the repository, and cannot get in the way of
/// another git command.
fn git(workspace: &Path, arguments: &[&str]) -> Option<String> {
    output(Command::new("git").arg("--no-optional-locks").arg("-C").arg(workspace).args(arguments))
}

fn output(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

/// Watches the files that change with the checked-out commit. A commit changes the log of HEAD, but not HEAD
/// itself. The index is not watched, as `git status` writes to it.
fn watch_checkout(workspace: &Path) {
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(workspace, &["rev-parse", "--git-path", name]) {
            watch(&workspace.join(path));
        }
    }
}

fn watch_sources(workspace: &Path) {
    let inside = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_crate = |path: &PathBuf| path.join("Cargo.toml").is_file();
    let outer = inside(workspace.into()).filter(is_crate);
    for path in outer.flat_map(|path| inside(path.clone()).filter(is_crate).chain([path])) {
        watch(&path.join("Cargo.toml"));
        // The harness is not built from the programs of other crates.
        inside(path.join("src")).filter(|source| !source.ends_with("bin")).for_each(|source| watch(&source));
    }
    watch(&workspace.join("Cargo.toml"));
    watch(&workspace.join("Cargo.lock"));
}

/// Watches a path if it exists. Cargo would treat a missing path as changed.
fn watch(path: &Path) {
    if path.exists() {
        println!("cargo:rerun-if-changed={}", path.display());
    }
}
