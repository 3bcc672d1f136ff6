//! Imports go one way between the folders of each crate. Test code may import anything.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The modules directly in a folder, each with those of its neighbours that it names.
type Imports = BTreeMap<String, BTreeSet<String>>;

#[test]
fn no_circle_of_imports_spans_the_folders_of_the_server_or_the_client() {
    for folder in ["server/src/node", "server/src/storage", "client/src", "client/program/redis"] {
        let mut left = imports(folder);
        assert!(left.values().any(|imported| !imported.is_empty()), "{folder} has no imports");
        // A module is in no circle if it imports none of those that are left, or if none of them imports it.
        let is_outside = |module: &String, left: &Imports| {
            left[module].iter().all(|imported| !left.contains_key(imported))
                || left.values().all(|imported| !imported.contains(module))
        };
        while let Some(module) = left.keys().find(|module| is_outside(module, &left)).cloned() {
            left.remove(&module);
        }
        assert!(left.is_empty(), "{folder} has a circle among {left:?}");
    }
}

#[test]
fn each_folder_of_the_server_imports_only_those_after_it() {
    let order = ["cli embedded testing", "serve tools", "node", "storage", "replica", "support"];
    assert_order("server/src", &order);
    assert_order("server/src/serve", &["startup", "settings", "server", "http", "event_loop", "net"]);
}

#[test]
fn each_folder_of_the_harness_imports_only_those_after_it() {
    assert_order("bench-harness/src", &["cli", "views", "analysis", "run", "systems", "model"]);
}

/// The modules of one layer may not import each other.
fn assert_order(folder: &str, layers: &[&str]) {
    let layer = |module: &String| {
        layers.iter().position(|layer| layer.split(' ').any(|name| name == module)).expect(module)
    };
    let imports = imports(folder);
    assert!(imports.values().any(|imported| !imported.is_empty()), "{folder} has no imports");
    for (module, imported) in imports {
        let own = layer(&module);
        assert!(imported.iter().all(|other| layer(other) > own), "{module} imports {imported:?}");
    }
}

fn imports(folder: &str) -> Imports {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(folder);
    let own = module_of(&folder);
    let mut named: BTreeMap<String, Vec<Vec<String>>> = BTreeMap::new();
    // The module of each name that the folder's own file imports, and perhaps exports.
    let mut homes = BTreeMap::new();
    for file in sources(&folder) {
        let module = module_of(&file);
        let paths = paths_in(&file).into_iter().filter_map(|path| {
            Some(absolute(&path, &module).strip_prefix(own.as_slice())?.to_vec())
                .filter(|path| !path.is_empty())
        });
        match module.get(own.len()) {
            Some(inner) => named.entry(inner.clone()).or_default().extend(paths),
            None => homes.extend(paths.map(|path| (path[path.len() - 1].clone(), path[0].clone()))),
        }
    }
    homes.extend(named.keys().map(|module| (module.clone(), module.clone())));
    let neighbours = |module: &String, paths: &[Vec<String>]| {
        let homes = paths.iter().filter_map(|path| homes.get(&path[0]));
        homes.filter(|home| *home != module && named.contains_key(*home)).cloned().collect()
    };
    named.iter().map(|(module, paths)| (module.clone(), neighbours(module, paths))).collect()
}

fn sources(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| !path.file_stem().unwrap().to_string_lossy().ends_with("tests"));
    paths.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] }).collect()
}

/// The path of a file's module, without `crate`.
fn module_of(file: &Path) -> Vec<String> {
    let file = file.with_extension("");
    let names: Vec<_> = file.iter().map(|name| name.to_string_lossy().into_owned()).collect();
    let inside = names.rsplit(|name| name == "src" || name == "program").next().unwrap();
    inside.iter().filter(|name| !["mod", "lib", "main"].contains(&name.as_str())).cloned().collect()
}

fn absolute(path: &[String], module: &[String]) -> Vec<String> {
    match path.first().map(String::as_str) {
        Some("crate") => path[1..].to_vec(),
        Some("self") => absolute(&path[1..], module),
        Some("super") => absolute(&path[1..], &module[..module.len().saturating_sub(1)]),
        _ => [module, path].concat(),
    }
}

/// All paths in a file that follow `use`, or begin with `crate` or `super`.
fn paths_in(file: &Path) -> Vec<Vec<String>> {
    let text = fs::read_to_string(file).unwrap();
    let lines = text.split("mod tests {").next().unwrap().lines();
    let code: String = lines.flat_map(|line| [line.split("//").next().unwrap(), " "]).collect();
    let is_sign = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let words_and_signs = code.split(is_sign).zip(code.matches(is_sign));
    let tokens: Vec<&str> =
        words_and_signs.flat_map(<[_; 2]>::from).filter(|token| !token.trim().is_empty()).collect();
    let (mut rest, mut paths) = (tokens.as_slice(), Vec::new());
    loop {
        rest = match rest {
            ["use", tree @ ..] | tree @ ["crate" | "super", ":", ..] => expand(tree, Vec::new(), &mut paths),
            [_, rest @ ..] => rest,
            [] => return paths,
        };
    }
}

/// Adds the paths of a tree such as `a::{b, c::d}` to `paths`, and returns the tokens after it.
fn expand<'a>(tokens: &'a [&'a str], mut path: Vec<String>, paths: &mut Vec<Vec<String>>) -> &'a [&'a str] {
    let mut rest = tokens;
    while let ["{" | ",", branch @ ..] = rest {
        rest = if branch[0] == "}" { branch } else { expand(branch, path.clone(), paths) };
    }
    if rest[0] == "}" {
        return &rest[1..];
    }
    path.push(rest[0].to_owned());
    match &rest[1..] {
        [":", ":", rest @ ..] => expand(rest, path, paths),
        ["as", _, rest @ ..] | rest => {
            paths.push(path);
            rest
        }
    }
}
