//! The program `quorate-server`. All of its code is in the library: see [`quorate_server::cli`].

#![deny(clippy::print_stderr, clippy::print_stdout)]

// A server without its tools could not be backed up or restored.
#[cfg(all(feature = "replica-only", not(feature = "tools")))]
compile_error!(
    "the program quorate-server cannot be built with the feature `replica-only`: add --features tools"
);

use std::process::ExitCode;

fn main() -> ExitCode {
    quorate_server::cli::run(std::env::args_os())
}
