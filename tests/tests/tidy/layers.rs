//! Checks the imports of crates against the layers in ARCHITECTURE.md.

use std::collections::BTreeMap;

use goat_tests::tree::sources;

use crate::imports::imports;
use crate::structure::module_of;

/// The files that use a crate's modules and belong to no layer.
const CRATE_ROOTS: [&str; 2] = ["lib", "main"];

/// The position of a module in a list such as `a ► b, c+d`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position<'a> {
    /// The number of arrows to its left.
    depth: usize,
    /// The entry of the list, such as `c+d`.
    entry: &'a str,
}

fn positions(layers: &str) -> BTreeMap<&str, Position<'_>> {
    let mut positions = BTreeMap::new();
    for (depth, layer) in layers.split('►').enumerate() {
        for entry in layer.split(',').map(str::trim) {
            positions.extend(entry.split('+').map(|module| (module, Position { depth, entry })));
        }
    }
    positions
}

/// Returns a sentence for each import against the layers, each module that they lack, and each name that is no module.
fn violations(layers: &str, modules: &BTreeMap<&str, &str>) -> Vec<String> {
    let positions = positions(layers);
    let position_of = |module: &str| positions.get(module).or_else(|| positions.get(module.split('/').next()?));
    let unknown = positions.keys().filter(|name| !modules.contains_key(*name));
    let mut found: Vec<_> = unknown.map(|name| format!("{name} is no module")).collect();
    for (from, targets) in imports(modules) {
        if CRATE_ROOTS.contains(&from) {
            continue;
        }
        let Some(own) = position_of(from) else {
            found.push(format!("{from} is in no layer"));
            continue;
        };
        for to in targets {
            if position_of(to).is_some_and(|other| other != own && other.depth <= own.depth) {
                found.push(format!("{from} uses {to}, which is not to its right"));
            }
        }
    }
    found
}

/// Returns the layers of each crate. An indented line continues the line before it.
fn documented_layers(page: &str) -> BTreeMap<String, String> {
    let (_, section) = page.split_once("## Layers").expect("the page has a section on layers");
    let block = section.split("```").nth(1).and_then(|block| block.strip_prefix("text\n")).expect("it has a list");
    let joined = block.replace("\n ", " ");
    let lines = joined.lines().filter_map(|line| line.split_once(' '));
    lines.map(|(name, layers)| (name.to_owned(), layers.to_owned())).collect()
}

#[test]
fn imports_follow_the_documented_layers() {
    let documented = documented_layers(&sources("ARCHITECTURE.md")[0].text);
    assert_eq!(documented.keys().collect::<Vec<_>>(), ["core", "ctl", "manager", "worker"]);
    let files = sources(".rs");
    for (name, layers) in documented {
        let mut modules = BTreeMap::new();
        for source in &files {
            if let Some((_, module)) = module_of(source).filter(|(dir, _)| *dir == name) {
                modules.insert(module, source.code());
            }
        }
        assert_eq!(violations(&layers, &modules), [""; 0], "in {name}; see ARCHITECTURE.md");
    }
}

#[test]
fn an_import_must_lead_to_the_right() {
    let modules = BTreeMap::from([("a", "use x::X;"), ("a/x", "use crate::b::B;"), ("b", "")]);
    assert_eq!(violations("a ► b", &modules), [""; 0]);
    assert_eq!(violations("a+b", &modules), [""; 0]);
    assert_eq!(violations("a, b", &modules), ["a/x uses b, which is not to its right"]);
    assert_eq!(violations("a ► b ► a/x", &modules), ["a/x uses b, which is not to its right"]);
    assert_eq!(violations("a ► c", &modules), ["c is no module", "b is in no layer"]);
}
