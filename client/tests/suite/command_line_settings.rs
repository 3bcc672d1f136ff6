//! Tests of how `quorate` is built, and of the settings that it shares with the server.

use crate::fake::store;
use assert_cmd::Command;

/// A container may have the settings of a server, too.
#[test]
fn no_setting_of_a_server_is_called_unknown() {
    let sources = [
        include_str!("../../../server/src/cli/mod.rs"),
        include_str!("../../../server/src/serve/settings/mod.rs"),
        include_str!("../../../server/src/serve/settings/monitoring.rs"),
        include_str!("../../../server/src/serve/settings/tls.rs"),
    ];
    let settings = sources.iter().flat_map(|source| source.split("env = \"").skip(1));
    let names = settings.map(|setting| setting.split('"').next().unwrap());
    // `quorate` has this setting, too, and would look for certificates.
    let names: Vec<&str> = names.filter(|name| *name != "QUORATE_TLS").collect();
    assert!(names.contains(&"QUORATE_ID") && names.contains(&"QUORATE_CONFIG"), "{names:?}");
    let server = store();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env("QUORATE_SERVERS", &server).envs(names.iter().map(|name| (name, "x")));
    command.args(["set", "a", "1"]).assert().success().stderr("");
}

#[test]
fn a_program_that_was_built_without_the_command_line_says_how_to_build_it() {
    let manifest = include_str!("../../Cargo.toml");
    assert!(!manifest.contains("required-features = [\"cli\"]"), "cargo would install nothing, and succeed");
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("quorate");
    let mut build = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    build.args(["--edition", "2024", "-o"]).arg(&program);
    build.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/program/main.rs")).assert().success();
    let failed = Command::new(program).assert().code(2);
    let said = String::from_utf8(failed.get_output().stderr.clone()).unwrap();
    assert!(said.contains("--features cli"), "{said}");
}
