//! Each top-level module of the harness imports only those below it.

use std::fs;
use std::path::{Path, PathBuf};

const ROOMS: [&str; 6] = ["cli", "views", "analysis", "run", "systems", "model"];

fn sources(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] }).collect()
}

#[test]
fn no_module_imports_one_above_it() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    assert_eq!(
        fs::read_dir(&source).unwrap().count(),
        ROOMS.len() + 2,
        "besides them, only lib.rs and main.rs"
    );
    for (level, room) in ROOMS.iter().enumerate() {
        for file in sources(&source.join(room)).iter().filter(|file| !file.ends_with("tests.rs")) {
            let text = fs::read_to_string(file).unwrap();
            let code = text.split("mod tests {").next().unwrap();
            for above in &ROOMS[..level] {
                let is_named =
                    ["crate", "super"].iter().any(|root| code.contains(&format!("{root}::{above}::")));
                assert!(!is_named && !code.contains("use crate::{"), "{} imports {above}", file.display());
            }
        }
    }
}
