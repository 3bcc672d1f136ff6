//! Turns each Rust block of the user pages into a module, which `pages.rs` compiles and never runs.
//!
//! The user pages are `README.md`, the README of each crate, and `docs/*.md`. As for rustdoc, a block is Rust unless
//! it names another language. One with `fn main` is a whole program. Any other is the body of a function that has
//! [`VARIABLES`], and the items of `pages.rs`.
//!
//! A module's file is named after its page, and has the block on the same lines, so the compiler's errors lead there.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// The variables that the text of a page introduces, and its blocks then use.
const VARIABLES: &str = "client: Client, guard: LockGuard, members: Vec<Client>, order: Order, \
                         rows: Vec<(String, String)>, task: tokio::task::JoinHandle<()>, text: String";

/// The depth of the directories in which crates are sought, as in `protocol/tls`.
const CRATE_DEPTH_MAX: usize = 2;

struct Block {
    /// The line of the opening fence, from 1.
    line: usize,
    code: String,
}

fn main() {
    let package = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap());
    let root = package.ancestors().nth(3).unwrap();
    let output = PathBuf::from(env::var_os("OUT_DIR").unwrap());
    // A new crate changes the manifest, and a new page the directory.
    watch(&root.join("Cargo.toml"));
    watch(&root.join("docs"));
    let manual = entries(&root.join("docs")).filter(|path| path.extension().is_some_and(|end| end == "md"));
    let mut modules = String::new();
    let mut names = Vec::new();
    for page in readmes(root, CRATE_DEPTH_MAX).into_iter().chain(manual) {
        watch(&page);
        let name = page.strip_prefix(root).unwrap().display().to_string();
        for block in rust_blocks(&fs::read_to_string(&page).unwrap()) {
            let file = output.join(format!("{}-{}.rs", name.replace('/', "-"), block.line));
            fs::write(&file, module(&block)).unwrap();
            modules += &format!("#[path = {file:?}]\nmod block_{};\n", names.len());
            names.push(name.clone());
        }
    }
    modules += &format!("pub(crate) const PAGES: &[&str] = &{names:?};\n");
    fs::write(output.join("blocks.rs"), modules).unwrap();
}

/// The README of a crate or the workspace, and those of the crates up to `depth` directories below it.
fn readmes(directory: &Path, depth: usize) -> Vec<PathBuf> {
    if !directory.join("Cargo.toml").is_file() {
        return Vec::new();
    }
    let mut found = Vec::from_iter(Some(directory.join("README.md")).filter(|readme| readme.is_file()));
    if depth > 0 {
        found.extend(entries(directory).flat_map(|inner| readmes(&inner, depth - 1)));
    }
    found
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path())
}

fn rust_blocks(page: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = (1..).zip(page.lines().map(str::trim_start));
    while let Some((line, text)) = lines.next() {
        if !text.starts_with("```") && !text.starts_with("~~~") {
            continue;
        }
        let label = text.trim_start_matches(['`', '~']);
        let fence = &text[..text.len() - label.len()];
        let inside = lines.by_ref().map(|(_, text)| text).take_while(|text| !text.starts_with(fence));
        let code = Vec::from_iter(inside).join("\n");
        let language = label.trim().split([',', ' ']).next().unwrap_or_default();
        if ["", "rs", "rust"].contains(&language.to_lowercase().as_str()) {
            blocks.push(Block { line, code });
        }
    }
    blocks
}

fn module(Block { line, code }: &Block) -> String {
    let blank = "\n".repeat(*line);
    // The runtime with several threads would be built only for this.
    let code = code.replace("#[tokio::main]", r#"#[tokio::main(flavor = "current_thread")]"#);
    if code.contains("fn main(") {
        return format!("{blank}{code}\n");
    }
    let function = format!("async fn block({VARIABLES}) -> Result<(), Box<dyn std::error::Error>>");
    format!("use crate::given::*; {function} {{{blank}{code}\nOk(()) }}\n")
}

fn watch(path: &Path) {
    println!("cargo:rerun-if-changed={}", path.display());
}
