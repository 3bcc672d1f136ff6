//! Finds other stores, such as Redis, that are installed on this machine, and their versions.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::PeerKind;

/// The directory in which Debian installs PostgreSQL, with a subdirectory for each version.
const POSTGRES_VERSIONS: &str = "/usr/lib/postgresql";

/// Another store, such as Redis, that is installed on this machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct InstalledPeer {
    /// The server's executable.
    program: PathBuf,
    /// The product's name.
    title: &'static str,
    /// The version that the server reports: numbers separated by dots.
    version: String,
}

impl InstalledPeer {
    /// Searches this machine for a store of this kind.
    pub(super) fn find(kind: PeerKind) -> Option<Self> {
        let candidates = match kind {
            PeerKind::Redis | PeerKind::Etcd => on_path(kind.program()),
            PeerKind::Postgres => postgres_programs(),
            PeerKind::Proxy => proxy_programs(),
        };
        candidates.into_iter().find_map(|program| {
            let said = said_of_version(&program)?;
            Some(Self { program, title: title(kind, &said), version: first_version(&said)? })
        })
    }

    /// The server's executable.
    pub(super) fn program(&self) -> &Path {
        &self.program
    }

    /// The path of another program in the same directory as the server's executable.
    pub(super) fn beside(&self, name: &str) -> PathBuf {
        self.program.with_file_name(name)
    }

    /// The product's name, which may differ from the name of the executable.
    pub(super) fn title(&self) -> &'static str {
        self.title
    }

    /// The server's version.
    pub(super) fn version(&self) -> &str {
        &self.version
    }
}

/// The executables with this name in the directories of PATH. Symbolic links are not resolved: Redis has a
/// single executable for several programs. The name under which it is called decides which of them runs.
fn on_path(name: &str) -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|directory| directory.join(name)).filter(|path| path.is_file()).collect()
}

/// The executables `quorate` that list the command `redis`. The one beside the harness comes first, as it is
/// likely of the same build.
fn proxy_programs() -> Vec<PathBuf> {
    let beside = std::env::current_exe().map(|harness| harness.with_file_name("quorate"));
    let has_proxy = |program: &PathBuf| {
        let help = Command::new(program).arg("--help").output();
        help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("\n  redis "))
    };
    beside.into_iter().chain(on_path("quorate")).filter(has_proxy).collect()
}

/// The `postgres` executables that have `initdb` and `pg_basebackup` in the same directory. Those on PATH
/// come first, then the others, newest version first.
fn postgres_programs() -> Vec<PathBuf> {
    let versions = std::fs::read_dir(POSTGRES_VERSIONS).into_iter().flatten().flatten();
    let mut versions: Vec<_> = versions.map(|entry| entry.path()).collect();
    versions.sort_by_key(|path| {
        std::cmp::Reverse(path.file_name().and_then(|name| name.to_str()?.parse::<u32>().ok()))
    });
    let installed = versions.into_iter().map(|version| version.join("bin/postgres"));
    // Symbolic links are resolved, as the other programs are in the directory of the real file.
    let on_path = on_path("postgres").into_iter().filter_map(|program| program.canonicalize().ok());
    let mut programs: Vec<_> = on_path.chain(installed).collect();
    programs.retain(|program| {
        ["postgres", "initdb", "pg_basebackup"].iter().all(|name| program.with_file_name(name).is_file())
    });
    programs
}

fn said_of_version(program: &Path) -> Option<String> {
    let mut command = Command::new(program);
    command.arg("--version").envs(etcd_variable()).stdin(Stdio::null());
    Some(String::from_utf8_lossy(&command.output().ok()?.stdout).into_owned())
}

/// The product's name. Some distributions install Valkey under the names of Redis.
fn title(kind: PeerKind, said_of_version: &str) -> &'static str {
    match kind {
        PeerKind::Redis if said_of_version.to_lowercase().contains("valkey") => "Valkey",
        _ => kind.title(),
    }
}

/// An environment variable that etcd may need on this machine, with its value. On processors that etcd's
/// makers do not test, etcd before 3.5 runs only if this variable names the processor architecture.
pub(super) fn etcd_variable() -> Option<(&'static str, &'static str)> {
    go_name(std::env::consts::ARCH).map(|name| ("ETCD_UNSUPPORTED_ARCH", name))
}

/// The name that the language Go has for a processor architecture. None for x86-64, on which every etcd
/// version runs.
fn go_name(processors: &'static str) -> Option<&'static str> {
    match processors {
        "x86_64" => None,
        "x86" => Some("386"),
        "aarch64" => Some("arm64"),
        "powerpc64" => Some("ppc64le"),
        "loongarch64" => Some("loong64"),
        same => Some(same),
    }
}

/// The first version number in a text, such as `7.0.15` in `v=7.0.15`.
fn first_version(text: &str) -> Option<String> {
    text.split_whitespace().find_map(|word| {
        let start = word.find(|character: char| character.is_ascii_digit())?;
        let version = &word[start..];
        let is_version = version.contains('.') && version.chars().next().is_some_and(|c| c.is_ascii_digit());
        is_version.then(|| version.to_owned())
    })
}

/// Whether `version` is at least `major.minor`.
pub(super) fn version_at_least(version: &str, [major, minor]: [u32; 2]) -> bool {
    let mut numbers = version.split('.').map(|number| number.parse::<u32>().unwrap_or(0));
    let own = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    own >= (major, minor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_found_in_what_the_servers_say() {
        for (text, version) in [
            ("Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0 bits=64", "7.0.15"),
            ("etcd Version: 3.4.23\nGit SHA: Not provided\nGo Version: go1.19.8", "3.4.23"),
            ("postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)", "15.18"),
        ] {
            assert_eq!(first_version(text).as_deref(), Some(version));
        }
        assert_eq!(first_version("no version"), None);
    }

    #[test]
    fn valkey_is_not_called_redis() {
        let said = ["Redis server v=7.0.15 sha=0", "Valkey server v=8.0.1 sha=0"];
        assert_eq!(said.map(|said| title(PeerKind::Redis, said)), ["Redis", "Valkey"]);
    }

    #[test]
    fn etcd_is_told_that_it_may_run_on_arm() {
        assert_eq!(["x86_64", "aarch64", "arm"].map(go_name), [None, Some("arm64"), Some("arm")]);
    }

    #[test]
    fn versions_are_compared_as_numbers() {
        assert!(!version_at_least("7.0.15", [7, 2]));
        assert!(version_at_least("7.2", [7, 2]) && version_at_least("7.10.1", [7, 2]));
        assert!(version_at_least("8.0", [7, 2]));
        assert!(!version_at_least("6.9", [7, 2]));
    }
}
