//! Reports and plans that earlier releases have written still open.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::{PROGRAM, text};

/// Whether `now` has every field of `then`, with the same value.
fn keeps(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => then
            .iter()
            .all(|(name, then)| name == "sentence" || now.get(name).is_some_and(|now| keeps(now, then))),
        (Value::Array(now), Value::Array(then)) => {
            now.len() == then.len() && now.iter().zip(then).all(|(now, then)| keeps(now, then))
        }
        _ => now == then,
    }
}

#[test]
fn reports_and_plans_of_each_release_open_whole() {
    for release in ["0.1.0", "0.1.1"] {
        let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored").join(release);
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
            assert!(keeps(&now, &then), "{file} of {release}");
        }
        let page = std::fs::read_to_string(output.path().join("report.html")).unwrap();
        assert!(page.contains("caught up"), "{release}");
    }
}
