//! Reports and plans that earlier releases have written still open, and their flags are still taken.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::{PROGRAM, text};

/// A line for each field of `then` that has another value `now`. Sentences are for people, and may change.
fn changes(path: &str, then: &Value, now: &Value) -> String {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            let of_field = |(name, then): (&String, &Value)| {
                let now = now.get(name).unwrap_or_else(|| panic!("{path}/{name} is gone"));
                if name == "sentence" { String::new() } else { changes(&format!("{path}/{name}"), then, now) }
            };
            then.iter().map(of_field).collect()
        }
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => (0..then.len())
            .map(|index| changes(&format!("{path}/{index}"), &then[index], &now[index]))
            .collect(),
        _ if then == now => String::new(),
        _ => format!("{path}: {then} -> {now}\n"),
    }
}

#[test]
fn reports_and_plans_of_each_release_open_whole() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored");
    let mut changed = String::new();
    for (release, shown) in [
        ("0.1.0", "caught up"),
        ("0.1.1", "caught up"),
        ("0.1.2", "n = 3"),
        ("0.1.3", "n = 3"),
        ("0.1.4", "n = 3"),
        ("0.1.5", "n = 3"),
        ("0.1.6", "n = 3"),
        ("0.1.7", "n = 3"),
    ] {
        let stored = releases.join(release);
        let output = tempfile::tempdir().unwrap();
        for (file, before, after) in [
            ("report.json", "report", &["--format", "json", "--output", output.path().to_str().unwrap()][..]),
            ("plan.json", "--plan", &["--dry-run"]),
        ] {
            let ended =
                Command::new(PROGRAM).arg(before).arg(stored.join(file)).args(after).output().unwrap();
            assert!(ended.status.success(), "{}", text(&ended.stderr));
            let [now, then] = [ended.stdout, std::fs::read(stored.join(file)).unwrap()]
                .map(|json| serde_json::from_slice::<Value>(&json).unwrap());
            changed += &changes(&format!("{release}/{file}"), &then, &now);
        }
        let page = std::fs::read_to_string(output.path().join("report.html")).unwrap();
        assert!(page.contains(shown), "{release}");
    }
    // This file lists the conclusions that the harness now draws more carefully from the same runs.
    let corrected = releases.join("corrected.txt");
    if std::env::var("QUORATE_GOLDEN").as_deref() == Ok("write") {
        std::fs::write(&corrected, &changed).unwrap();
    }
    assert_eq!(changed, std::fs::read_to_string(corrected).unwrap());
}

/// The flags of each command of release 0.1.7, by their main names.
const FLAGS: [(&str, &str); 10] = [
    (
        "",
        "arrivals backlog busy-poll capacity change-quorum clients connect data-dir dry-run \
         durability duration election-timeout fail-if fault format heartbeat in-flight in-order \
         key-distribution key-size keys leader lease link live output plan probes quorum rate read-from \
         reads repeats replicas resume scenario seed shards slo target timeout tls token-file value-size \
         verbose version volume warmup",
    ),
    (
        "quorums",
        "connect data-dir dry-run durability duration fail-if format key-distribution key-size keys link \
         live output quorum rate read-from reads repeats replicas slo tls token-file topology \
         value-size verbose volume",
    ),
    (
        "scale",
        "capacity data-dir dry-run duration fail-if format keys live output repeats replicas shards verbose",
    ),
    (
        "models",
        "clock-skew cut data-dir dry-run duration fail-if format keys link live output rate repeats verbose",
    ),
    ("predict", "data-dir format from leader link quorum replicas sync"),
    (
        "compare",
        "against all alpha arrivals clients connect data-dir durability duration format \
         in-flight key-distribution key-size keys metric output probes quorum rate read-from reads repeats \
         replicas seed timeout tolerance value-size volume warmup",
    ),
    (
        "versus",
        "arrivals clients connect data-dir dry-run durability duration fail-if fault format \
         in-flight key-distribution key-size keys live output probes quorum rate read-from reads repeats \
         replicas results seed target timeout update value-size verbose warmup",
    ),
    ("report", "format output update verbose"),
    ("completions", ""),
    ("man", ""),
];

#[test]
fn every_released_flag_is_still_taken() {
    for (command, flags) in FLAGS {
        let help = Command::new(PROGRAM).args(command.split_whitespace()).arg("--help").output().unwrap();
        assert!(help.status.success(), "{command}");
        let help = text(&help.stdout);
        let named: Vec<_> =
            help.split([' ', '\n', ',', '=', '[', ']']).filter_map(|word| word.strip_prefix("--")).collect();
        let gone: Vec<_> = flags.split_whitespace().filter(|flag| !named.contains(flag)).collect();
        assert!(gone.is_empty(), "{command}: {gone:?}");
    }
}
