//! Checks that the modules of the engines and of the service import only downwards: in the order of ARCHITECTURE.md, and in that of
//! the list in their `lib.rs`. Tests may import anything.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use walkdir::WalkDir;

use crate::{page, root};

/// The row of each listed module, counted from the top.
type Rows = BTreeMap<String, usize>;
/// For each top-level module of a crate, those that it imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

#[test]
fn the_engines_follow_the_order_of_the_architecture() {
    let text = page("ARCHITECTURE.md");
    let table = text.split_once("## Inside an engine").unwrap().1.split("\n## ").next().unwrap();
    let rows = rows(table, "| `", '|');
    assert!(rows["engine"] < rows["queue"] && rows["queue"] < rows["config"], "{rows:?}");
    // The service shares the module `wire` of `remote`, which is therefore that crate's lowest.
    let engines = engines().filter(|engine| engine != "engines/remote");
    let found: Vec<_> = engines.flat_map(|engine| upwards(&engine, &imports(&engine), &rows)).collect();
    assert!(found.is_empty(), "move what these modules share to a lower row: {found:#?}");
}

#[test]
fn a_crate_follows_the_order_that_it_lists() {
    let mut found = Vec::new();
    for name in engines().chain(["server".to_owned()]) {
        let (rows, imports) = (rows(&page(&format!("{name}/src/lib.rs")), "// - `", ':'), imports(&name));
        // The three engines on `kit::record` need no list.
        if !rows.is_empty() || !imports.contains_key("store") {
            assert_eq!(Vec::from_iter(rows.keys()), Vec::from_iter(imports.keys()), "the list in {name}");
        }
        found.extend(upwards(&name, &imports, &rows));
    }
    assert!(found.is_empty(), "move what these modules share to a lower row: {found:#?}");
}

#[test]
fn every_form_of_an_import_is_seen() {
    let code = "use crate::a::x; use crate::{b::{y, z}, c}; super::super::d::f(); super::e::f(); // crate::g";
    assert_eq!(named(code, 2), ["a", "b", "c", "d"]);

    let imports = [("low", "unlisted"), ("unlisted", "high"), ("high", "low")];
    let imports = imports.map(|(from, to)| (from.to_owned(), [to.to_owned()].into())).into();
    let rows = rows("- `high`: above `low`\n- `low`: below", "- `", ':');
    assert_eq!(upwards("x", &imports, &rows), ["x: `low` imports `high`"]);
}

fn engines() -> impl Iterator<Item = String> {
    let names = fs::read_dir(root().join("engines")).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name != "aws").map(|name| format!("engines/{}", name.display()))
}

/// Reads the lines that begin with `start`. Each names its modules in backticks, before `end`.
fn rows(text: &str, start: &str, end: char) -> Rows {
    let lines = text.lines().filter_map(|line| line.strip_prefix(start)?.split(end).next());
    let rows = lines.map(|line| line.split('`').step_by(2)).enumerate();
    rows.flat_map(|(row, names)| names.map(move |name| (name.to_owned(), row))).collect()
}

/// Describes each import of a higher row, also if it passes through modules that have no row.
fn upwards(name: &str, imports: &Imports, rows: &Rows) -> Vec<String> {
    let mut found = Vec::new();
    for (module, row) in rows.iter().filter(|(module, _)| imports.contains_key(*module)) {
        let (mut seen, mut next) = (BTreeSet::new(), Vec::from_iter(&imports[module]));
        while let Some(other) = next.pop() {
            match rows.get(other) {
                _ if !seen.insert(other) => {}
                Some(above) if above < row => found.push(format!("{name}: `{module}` imports `{other}`")),
                Some(_) => {}
                None => next.extend(&imports[other]),
            }
        }
    }
    found
}

fn imports(name: &str) -> Imports {
    let (source, lib) = (root().join(name).join("src"), page(&format!("{name}/src/lib.rs")));
    let mut names = BTreeMap::<String, Vec<String>>::new();
    for file in WalkDir::new(&source).into_iter().map(|entry| entry.unwrap().into_path()) {
        let path = file.strip_prefix(&source).unwrap().with_extension("");
        let parts: Vec<_> =
            path.iter().map(|part| part.to_str().unwrap()).filter(|it| *it != "mod").collect();
        if file.extension().is_some_and(|it| it == "rs") && parts != ["lib"] && !parts.contains(&"tests") {
            let text = fs::read_to_string(&file).unwrap();
            let code = text.split("\nmod tests {").next().unwrap();
            names.entry(parts[0].to_owned()).or_default().extend(named(code, parts.len()));
        }
    }
    // An item of the crate's root counts for the module from which `lib.rs` exports it.
    let module_of = |item: &String| {
        let exports = lib.split("\npub use ").skip(1).filter_map(|it| it.split(';').next()?.split_once("::"));
        let mut exports = exports.filter(|(_, items)| items.split(is_separator).any(|it| it == item));
        let module = if names.contains_key(item) { item } else { exports.next()?.0 };
        names.contains_key(module).then(|| module.to_owned())
    };
    names
        .iter()
        .map(|(module, items)| (module.clone(), items.iter().filter_map(module_of).collect()))
        .collect()
}

/// The items of the crate's root that this code names, in a module that is `depth` levels below the root.
fn named(code: &str, depth: usize) -> Vec<String> {
    let code: Vec<_> = code.lines().filter_map(|line| line.split("//").next()).collect();
    let code = code.join(" ").replace(&"super::".repeat(depth), "crate::");
    let mut names = Vec::new();
    for path in code.split("crate::").skip(1) {
        let (mut level, mut is_first) = (0, true);
        for piece in path.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            if is_first && !word.is_empty() {
                names.push(word.to_owned());
                is_first = false;
            }
            match piece.chars().last() {
                Some('{') => level += 1,
                Some('}') => level -= 1,
                Some(',') => is_first = level == 1,
                _ => {}
            }
            if level <= 0 {
                break;
            }
        }
    }
    names
}

fn is_separator(character: char) -> bool {
    !character.is_alphanumeric() && character != '_'
}
