//! The program `bench-harness`.

fn main() -> std::process::ExitCode {
    bench_harness::cli::main()
}
