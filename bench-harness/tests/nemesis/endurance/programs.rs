//! The programs under test, `quorate-server` and `quorate`. Their processes end with the test.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use bench_harness::systems::launcher;
use bench_harness::systems::quorate::cluster::Program;
use rustix::process::Signal;

use crate::support::{PROGRAM, text};

#[derive(Clone)]
pub(crate) struct Programs {
    pub(crate) directory: PathBuf,
}

impl Programs {
    /// Those in `QUORATE_ENDURANCE_PROGRAMS`, or else those beside the harness.
    pub(crate) fn find() -> Self {
        if let Some(programs) = Self::named_by("QUORATE_ENDURANCE_PROGRAMS") {
            return programs;
        }
        let built = Self { directory: Path::new(PROGRAM).parent().unwrap().to_owned() };
        let help = built.command("quorate").arg("--help").output().unwrap();
        let has_proxy = text(&help.stdout).contains("Redis clients");
        let has_server = built.directory.join("quorate-server").exists();
        assert!(has_proxy && has_server, "build the programs first: cargo test --workspace --no-run");
        built
    }

    pub(crate) fn named_by(variable: &str) -> Option<Self> {
        // Cargo runs a test in the directory of its package.
        let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        Some(Self { directory: workspace.join(std::env::var_os(variable)?) })
    }

    pub(crate) fn node(&self) -> Program {
        Program::server(self.directory.join("quorate-server")).with_launcher(PROGRAM)
    }

    /// A command that takes no settings from the environment of the test.
    pub(crate) fn command(&self, name: &str) -> Command {
        let mut command =
            launcher::command(Path::new(PROGRAM), Signal::KILL, None, &self.directory.join(name));
        command.env_clear().stdin(Stdio::null());
        command
    }
}

/// A process that prints to a file. Dropping this value kills it.
pub(crate) struct Process {
    pub(crate) child: Child,
    log: PathBuf,
}

impl Process {
    pub(crate) fn start(command: &mut Command, log: PathBuf) -> io::Result<Self> {
        let file = File::create(&log)?;
        Ok(Self { child: command.stdout(file.try_clone()?).stderr(file).spawn()?, log })
    }

    pub(crate) fn printed(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
