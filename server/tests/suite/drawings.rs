//! Each format is drawn once, in its module. `docs/internals/formats.md` names the version of each, and links to the
//! drawing.

use std::fs;
use std::path::{Path, PathBuf};

/// The file that has a format's version, and the file whose comment draws the format's bytes.
const FORMATS: [(&str, &str); 15] = [
    ("protocol/src/lib.rs", "protocol/src/frame.rs"),
    ("server/src/storage/checkpoint/format.rs", "server/src/storage/checkpoint/mod.rs"),
    ("server/src/storage/directory/boot.rs", "server/src/storage/directory/boot.rs"),
    ("server/src/storage/directory/checksum.rs", "server/src/storage/directory/checksum.rs"),
    ("server/src/storage/directory/contact.rs", "server/src/storage/directory/contact.rs"),
    ("server/src/storage/directory/held.rs", "server/src/storage/directory/held.rs"),
    ("server/src/storage/directory/identity.rs", "server/src/storage/directory/identity.rs"),
    ("server/src/storage/directory/joined.rs", "server/src/storage/directory/joined.rs"),
    ("server/src/storage/directory/members.rs", "server/src/storage/directory/members.rs"),
    ("server/src/storage/directory/recovered.rs", "server/src/storage/directory/recovered.rs"),
    ("server/src/storage/directory/shard.rs", "server/src/storage/directory/shard.rs"),
    ("server/src/storage/directory/vote.rs", "server/src/storage/directory/vote.rs"),
    ("server/src/storage/log/format.rs", "server/src/storage/log/mod.rs"),
    ("server/src/tools/offline/archive/later.rs", "server/src/tools/offline/archive/later.rs"),
    ("server/src/tools/offline/manifest.rs", "server/src/tools/offline/manifest.rs"),
];

#[test]
fn the_page_on_files_has_the_version_of_each_format_and_a_link_to_its_drawing() {
    let page = read("docs/internals/formats.md");
    for (module, drawing) in FORMATS {
        let version = version(&read(module)).unwrap_or_else(|| panic!("{module} has no version"));
        assert!(read(drawing).contains("\n//! ```text\n"), "{drawing} draws nothing");
        let link = format!("](../../{drawing})");
        let row = page.lines().find(|line| line.starts_with('|') && line.contains(&link));
        let row = row.unwrap_or_else(|| panic!("no table of docs/internals/formats.md links to {drawing}"));
        assert!(row.contains(&format!("| {version} |")), "{module} has version {version}, the page: {row}");
    }
}

#[test]
fn no_format_of_protocol_and_server_is_missing_from_that_page() {
    let mut modules: Vec<_> = ["protocol/src", "server/src"].into_iter().flat_map(modules_below).collect();
    modules.retain(|module| version(&read(module)).is_some());
    modules.sort();
    assert_eq!(modules, FORMATS.map(|(module, _)| module));
}

/// The version of the format that a module's source has, if it has one.
fn version(source: &str) -> Option<u32> {
    source.lines().find_map(|line| {
        let number = match line.split_once("const VERSION: ") {
            Some((_, constant)) => constant.split_once(" = ")?.1.strip_suffix(';')?,
            None => line.trim_start().strip_prefix("version: ")?.strip_suffix(',')?,
        };
        number.parse().ok()
    })
}

fn modules_below(directory: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(directory)).unwrap() {
        let entry = entry.unwrap();
        let path = format!("{directory}/{}", entry.file_name().to_str().unwrap());
        match entry.file_type().unwrap().is_dir() {
            true => found.extend(modules_below(&path)),
            false => found.push(path),
        }
    }
    found
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}
