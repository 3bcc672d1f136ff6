//! The program `quorate`. See `quorate --help`.

#[cfg(feature = "cli")]
mod cli;
#[cfg(feature = "redis")]
mod redis;

#[cfg(feature = "cli")]
fn main() -> std::process::ExitCode {
    cli::main()
}

/// Tells the user to build with the feature `cli`. A `required-features` entry in `Cargo.toml` would not do
/// that: `cargo install` would install no program, but report success.
#[cfg(not(feature = "cli"))]
fn main() {
    use std::io::Write;

    let message =
        b"quorate: this program was built without its command line: build it again with `--features cli`\n";
    // `eprintln!` would panic if nothing reads standard error, and change the exit code.
    let _ = std::io::stderr().write_all(message);
    std::process::exit(2);
}
