//! Checks the modules of each crate: their style and their imports.

use std::collections::BTreeMap;

use goat_tests::tree::{Source, paths, sources};

use crate::exceptions::FOLDER_CYCLES;
use crate::imports::{cyclic_folder_imports, cyclic_imports};

/// Returns the directory of a source file's crate and the name of its module; `None` for tests and examples of the crate.
pub fn module_of(source: &Source) -> Option<(&str, &str)> {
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
        if !FOLDER_CYCLES.contains(&dir) {
            assert_eq!(cyclic_folder_imports(&modules), [], "between the folders of {dir}: imports must lead one way");
        }
    }
}
