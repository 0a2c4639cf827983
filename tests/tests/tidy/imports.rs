//! Finds import cycles between the modules of a crate, from the text of their files.
//!
//! A module may use its ancestors: a folder shares the types of its root file. All other imports must form no cycle. The
//! top-level modules form none either if each counts as one with all modules in its folder.

use std::collections::{BTreeMap, BTreeSet};

/// Returns all paths with at least two segments in the code, with the braces of imports expanded.
fn paths(code: &str) -> Vec<Vec<String>> {
    let lines: Vec<_> = code.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
    let text = lines.join(" ").replace("::", "/") + " ";
    let (mut found, mut prefixes) = (Vec::new(), Vec::<String>::new());
    let is_end = |c: char| !c.is_alphanumeric() && c != '_' && c != '/';
    for token in text.split_inclusive(is_end) {
        let word = token.trim_end_matches(is_end);
        let path = prefixes.concat() + word;
        if token.ends_with("/{") {
            prefixes.push(word.to_owned());
        } else if !word.is_empty() && path.contains('/') {
            found.push(path.split('/').map(str::to_owned).collect());
        }
        if token.ends_with('}') {
            prefixes.pop();
        }
    }
    found
}

/// Returns the innermost module that a path in the module `from` names, unless that is `from` or one of its ancestors.
fn target<'a>(modules: &BTreeMap<&'a str, &str>, from: &str, path: &[String]) -> Option<&'a str> {
    let mut segments: Vec<&str> = from.split('/').collect();
    for segment in path {
        match segment.as_str() {
            "crate" => segments.clear(),
            "super" => drop(segments.pop()),
            "self" => {}
            name => segments.push(name),
        }
    }
    let (name, _) =
        (1..=segments.len()).rev().find_map(|end| modules.get_key_value(segments[..end].join("/").as_str()))?;
    (!format!("{from}/").starts_with(&format!("{name}/"))).then_some(name)
}

/// The modules that each module imports.
pub type Imports<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

pub fn imports<'a>(modules: &BTreeMap<&'a str, &str>) -> Imports<'a> {
    let imports_of = |from, code| paths(code).iter().filter_map(|path| target(modules, from, path)).collect();
    modules.iter().map(|(from, code)| (*from, imports_of(from, code))).collect()
}

/// Returns the imports that are part of a cycle. `modules` maps names such as `raft/reads` to their code.
pub fn cyclic_imports<'a>(modules: &BTreeMap<&'a str, &str>) -> Vec<(&'a str, &'a str)> {
    cyclic(&imports(modules))
}

/// Returns the imports between top-level modules that are part of a cycle, if each module includes its folder.
pub fn cyclic_folder_imports<'a>(modules: &BTreeMap<&'a str, &str>) -> Vec<(&'a str, &'a str)> {
    let top = |module: &'a str| module.split_once('/').map_or(module, |(top, _)| top);
    let mut folders = Imports::new();
    for (from, all) in imports(modules) {
        folders.entry(top(from)).or_default().extend(all.into_iter().map(top).filter(|to| *to != top(from)));
    }
    cyclic(&folders)
}

fn cyclic<'a>(imports: &Imports<'a>) -> Vec<(&'a str, &'a str)> {
    let leads_back = |&(from, to): &(&str, &str)| {
        let (mut reached, mut next) = (BTreeSet::new(), vec![to]);
        while let Some(module) = next.pop() {
            if reached.insert(module) {
                next.extend(&imports[module]);
            }
        }
        reached.contains(from)
    };
    imports.iter().flat_map(|(from, all)| all.iter().map(|to| (*from, *to))).filter(leads_back).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cycles_are_found_through_braces_and_relative_paths_but_not_through_ancestors_or_comments() {
        let mut modules = BTreeMap::from([
            ("a", "fn f() { x::run() }"),
            ("a/x", "use super::{A, y::{self, Y}};"),
            ("a/y", "use crate::{b};"),
            ("b", "// crate::a::A"),
        ]);
        assert_eq!(cyclic_imports(&modules), []);
        modules.insert("b", "use crate::a::A;");
        assert_eq!(cyclic_imports(&modules), [("a", "a/x"), ("a/x", "a/y"), ("a/y", "b"), ("b", "a")]);
    }

    #[test]
    fn folders_can_form_a_cycle_although_their_files_do_not() {
        let mut modules = BTreeMap::from([("a", "use x::X;"), ("a/x", ""), ("a/y", "use crate::b::B;"), ("b", "")]);
        assert_eq!(cyclic_folder_imports(&modules), []);
        modules.insert("b", "use crate::a::x::X;");
        assert_eq!(cyclic_imports(&modules), []);
        assert_eq!(cyclic_folder_imports(&modules), [("a", "b"), ("b", "a")]);
    }
}
