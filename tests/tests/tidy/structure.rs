//! Checks the modules of each crate: their style, their imports, and how far the methods of a type are spread.

use std::collections::{BTreeMap, BTreeSet};

use goat_tests::imports::cyclic_imports;
use goat_tests::tree::{Source, paths, sources};

use crate::assert_matches_list;
use crate::exceptions::SHORT_FILES;

const MIN_FILE_LINES: usize = 60;
const MAX_FILES_PER_TYPE: usize = 3;

/// Returns the directory of a source file's crate and the name of its module; `None` for tests and examples of the crate.
fn module_of(source: &Source) -> Option<(&str, &str)> {
    source.path.strip_suffix(".rs")?.split_once("/src/").filter(|(_, module)| !module.contains("/tests"))
}

#[test]
fn the_root_file_of_a_module_is_next_to_its_folder() {
    let other: Vec<_> =
        paths().into_iter().filter(|path| path.contains("/src/") && path.ends_with("/mod.rs")).collect();
    assert!(other.is_empty(), "use NAME.rs instead of NAME/mod.rs: {other:?}");
}

#[test]
fn imports_form_no_cycle() {
    let (files, mut crates) = (sources(".rs"), BTreeMap::<_, BTreeMap<_, _>>::new());
    for source in &files {
        let Some((dir, module)) = module_of(source) else { continue };
        crates.entry(dir).or_default().insert(module, source.code());
    }
    for (dir, modules) in crates {
        assert_eq!(cyclic_imports(&modules), [], "in {dir}: move what both modules need into one that uses neither");
    }
}

#[test]
fn the_methods_of_a_type_are_in_few_files() {
    let (files, mut types) = (sources(".rs"), BTreeMap::<_, BTreeSet<_>>::new());
    for source in &files {
        let Some((dir, module)) = module_of(source) else { continue };
        let headers = source.text.lines().filter(|line| line.starts_with("impl") && !line.contains(" for "));
        for header in headers {
            let after_generics = header.split_once(if header.starts_with("impl<") { "> " } else { " " });
            let name = after_generics.and_then(|(_, rest)| rest.split(['<', ' ']).next());
            // Each module has an `Error` of its own.
            if let Some(name) = name.filter(|name| *name != "Error") {
                types.entry((dir, name)).or_default().insert(module);
            }
        }
    }
    types.retain(|_, modules| modules.len() > MAX_FILES_PER_TYPE);
    assert!(types.is_empty(), "use free functions, or one type per concept: {types:#?}");
}

/// Without this rule, the target for long files is met by cutting fragments off them.
#[test]
fn few_files_are_very_short() {
    let mut short = BTreeMap::new();
    for source in sources(".rs").iter().filter(|file| !file.is_test() && file.text.lines().count() < MIN_FILE_LINES) {
        let Some((dir, _)) = module_of(source) else { continue };
        *short.entry(dir.to_owned()).or_default() += 1;
    }
    assert_matches_list("files under 60 lines, SHORT_FILES", &short, SHORT_FILES);
}
