//! Checks the source tree: sizes of files, file headers, forbidden constructions and links. Clippy limits the sizes of
//! functions (clippy.toml).

mod dependencies;
mod deps;
mod exceptions;
mod imports;
mod language;
mod layers;
mod pages;
mod structure;

use std::collections::{BTreeMap, BTreeSet};

use exceptions::{SLEEPS, SPAWNS};
use goat_tests::tree::{Source, paths, sources};

const MAX_FILE_LINES: usize = 600;

const TOP_LEVEL: &[&str] = &[
    ".ci",
    ".git",
    ".gitignore",
    "ARCHITECTURE.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "clippy.toml",
    "core",
    "ctl",
    "deploy",
    "docs",
    "examples",
    "justfile",
    "manager",
    "observe",
    "proto",
    "raft-store",
    "rustfmt.toml",
    "system",
    "target",
    "testcluster",
    "tests",
    "tls",
    "worker",
];

/// Directories that exist only on one machine. The strings are split because this file is searched as well.
const MACHINE_DIRS: &[&str] =
    &[concat!("/wo", "rk/"), concat!("/ro", "ot/"), concat!("/ho", "me/"), concat!("/Us", "ers/")];

fn assert_matches_list(rule: &str, measured: &BTreeMap<String, usize>, known: &[(&str, usize)]) {
    let measured: BTreeSet<_> = measured.iter().map(|(path, count)| (path.as_str(), *count)).collect();
    let known: BTreeSet<_> = known.iter().copied().collect();
    let found: Vec<_> = measured.difference(&known).collect();
    let listed: Vec<_> = known.difference(&measured).collect();
    assert!(measured == known, "{rule}: found {found:?}, but tests/tests/tidy/exceptions.rs lists {listed:?}");
}

/// Counts the occurrences of `words` in a part of each file. Files without any are omitted.
fn count_words(words: &[&str], part: fn(&Source) -> &str) -> BTreeMap<String, usize> {
    let count = |source: &Source| words.iter().map(|word| part(source).matches(word).count()).sum();
    let found = sources(".rs").into_iter().map(|source| (source.path.clone(), count(&source)));
    found.filter(|(_, count)| *count > 0).collect()
}

#[test]
fn files_are_short() {
    let lengths: BTreeMap<String, usize> =
        sources(".rs").into_iter().map(|source| (source.path, source.text.lines().count())).collect();
    let too_long: Vec<_> = lengths.iter().filter(|(_, lines)| **lines > MAX_FILE_LINES).collect();
    assert!(too_long.is_empty(), "over {MAX_FILE_LINES} lines: {too_long:?}");
}

#[test]
fn files_start_with_a_module_comment() {
    let bare: Vec<_> =
        sources(".rs").into_iter().filter(|file| !file.text.starts_with("//!")).map(|file| file.path).collect();
    assert!(bare.is_empty(), "no `//!` at the start: {bare:?}");
}

#[test]
fn the_top_level_contains_only_known_entries() {
    let names = paths().into_iter().map(|path| path.split('/').next().unwrap_or_default().to_owned());
    let mut unknown: Vec<_> = names.filter(|name| !TOP_LEVEL.contains(&name.as_str())).collect();
    unknown.dedup();
    assert!(unknown.is_empty(), "new top-level entries need a decision (docs/decisions): {unknown:?}");
}

#[test]
fn production_code_spawns_in_task_sets_and_does_not_unwrap() {
    let spawn = [concat!("tokio::", "spawn("), concat!("tokio::task::", "spawn("), concat!("use tokio::", "spawn")];
    let spawns = count_words(&spawn, Source::code);
    assert_matches_list("spawned outside of a TaskSet, SPAWNS", &spawns, SPAWNS);
    let unwraps = count_words(&[concat!(".unwr", "ap()")], Source::code);
    assert!(unwraps.is_empty(), "unwrap without a reason; use expect, or an error: {unwraps:#?}");
}

#[test]
fn no_test_is_ignored_or_depends_on_the_speed_of_the_machine() {
    let ignored = sources(".rs").into_iter().filter(|file| file.text.contains(concat!("#[", "ignore")));
    let ignored: Vec<_> = ignored.map(|file| file.path).collect();
    assert!(ignored.is_empty(), "ignored tests: {ignored:?}");
    let sleeps = count_words(&[concat!("sleep", "("), concat!("sleep_", "until(")], Source::tests);
    assert_matches_list("sleeps in tests instead of waiting for a condition with a deadline, SLEEPS", &sleeps, SLEEPS);
    // A minimum duration also holds on a busy machine; a maximum duration does not.
    let timed = count_words(&[concat!(".elapsed() ", "<")], Source::tests);
    assert!(timed.is_empty(), "these tests fail on a slow machine: {timed:#?}");
}

#[test]
fn no_file_contains_a_path_of_one_machine() {
    let mut found = Vec::new();
    for Source { path, text } in sources("") {
        for (number, line) in text.lines().enumerate() {
            for dir in MACHINE_DIRS {
                // The directory must be at the start of a path, not inside of a longer path or a URL.
                let is_start =
                    |at: usize| !line[..at].ends_with(|c: char| c.is_alphanumeric() || "./-_}>*~".contains(c));
                if line.match_indices(dir).any(|(at, _)| is_start(at)) {
                    found.push(format!("{path}:{}: {}", number + 1, line.trim()));
                }
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}
