//! Leaves out a test that lacks something. Under `CI=true`, only the listed reasons pass.

/// A runner may refuse mounts, namespaces and IPv6, and the searches that judge times run at night.
const MAY_LACK_IN_CI: [&str; 3] = ["root privileges", "IPv6", "QUORATE_EXHAUSTIVE=1"];

/// Reports that a test, or a part of it, does not run without `lacking`.
#[track_caller]
#[allow(clippy::print_stderr, reason = "people who run the tests read this")]
pub(crate) fn skip(lacking: &str) {
    let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    assert!(!is_ci || MAY_LACK_IN_CI.contains(&lacking), "CI must run this test, which needs {lacking}");
    eprintln!("skipped: this needs {lacking}");
}
