//! Checks the permitted dependencies between crates, and that every declared dependency is used.

use std::collections::BTreeSet;

use goat_tests::tree::{root, sources};
use toml::{Table, Value};

/// The crates of this workspace that each crate may depend on, also in its tests.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("core", &["goat-row-file"]),
    ("core/row-file", &[]),
    ("raft-store", &["goat-row-file", "goat-system"]),
    ("proto", &["goat-core"]),
    ("tls", &["goat-system"]),
    ("observe", &[]),
    ("system", &[]),
    ("manager", &["goat-core", "goat-observe", "goat-proto", "goat-raft-store", "goat-system", "goat-tls"]),
    ("worker", &["goat-core", "goat-observe", "goat-proto", "goat-proxy", "goat-system", "goat-tls", "goat-tree-copy"]),
    ("worker/tree-copy", &["goat-proto"]),
    ("worker/proxy", &["goat-system", "goat-tls"]),
    ("ctl", &["goat-compose-file", "goat-core", "goat-observe", "goat-proto", "goat-system", "goat-tls"]),
    ("ctl/compose-file", &[]),
    ("testcluster", &["goat-proto", "goat-system", "goat-tls"]),
];
/// The support for tests with real processes, which the tests of every crate but core may use.
const TEST_SUPPORT: &str = "goat-tests";
/// The crates in this directory may depend on every crate.
const UNRESTRICTED_DIR: &str = "tests";

/// Crates that core must not depend on: core performs no I/O and reads no clock.
const FORBIDDEN_IN_CORE: &[&str] =
    &["tokio", "tonic", "rocksdb", "bollard", "tracing", "rand", "openraft", TEST_SUPPORT];

/// Dependencies that only generated code uses.
const GENERATED: &[&str] = &["tonic-prost"];

fn manifest(dir: &str) -> Table {
    std::fs::read_to_string(root().join(dir).join("Cargo.toml")).unwrap().parse().unwrap()
}

fn members(manifest: &Table) -> BTreeSet<String> {
    manifest["workspace"]["members"].clone().try_into().unwrap()
}

/// Returns the crates in all dependency tables, also those for one platform. A renamed crate has both names.
fn dependencies(manifest: &Table) -> BTreeSet<String> {
    let platforms = manifest.get("target").and_then(Value::as_table).into_iter().flat_map(Table::values);
    let mut found: BTreeSet<_> = platforms.filter_map(Value::as_table).flat_map(dependencies).collect();
    for kind in ["dependencies", "dev-dependencies", "build-dependencies"] {
        for (name, source) in manifest.get(kind).and_then(Value::as_table).into_iter().flatten() {
            found.insert(name.clone());
            found.extend(source.get("package").and_then(Value::as_str).map(str::to_owned));
        }
    }
    found
}

#[test]
fn dependencies_are_found_in_every_notation() {
    let manifest = "[package]\nname = 'x'\n[dependencies]\na.workspace = true\nb = '1'\nc = { package = 'd' }\n\
                    [dev-dependencies]\ne = '1'\n[dependencies.f]\npackage = 'i'\n\
                    [target.'cfg(unix)'.dependencies]\ng = '1'\n[features]\nh = []\n";
    assert_eq!(Vec::from_iter(dependencies(&manifest.parse().unwrap())), ["a", "b", "c", "d", "e", "f", "g", "i"]);
}

#[test]
fn crates_use_only_permitted_dependencies() {
    let known: BTreeSet<_> = ALLOWED_DEPENDENCIES.iter().map(|(name, _)| (*name).to_owned()).collect();
    let mut found = members(&manifest(""));
    found.retain(|member| member.split('/').next() != Some(UNRESTRICTED_DIR));
    assert_eq!(found, known, "ALLOWED_DEPENDENCIES must list each member of the workspace");
    for (name, allowed) in ALLOWED_DEPENDENCIES {
        let mut manifest = manifest(name);
        if let Some(of_tests) = manifest.get_mut("dev-dependencies").and_then(Value::as_table_mut) {
            of_tests.remove(TEST_SUPPORT);
        }
        let used = dependencies(&manifest);
        let is_internal = |name: &str| name.starts_with("goat-") || name == "goatctl";
        let bad: Vec<_> = used.iter().filter(|name| is_internal(name) && !allowed.contains(&name.as_str())).collect();
        assert!(bad.is_empty(), "{name} may depend on {allowed:?}, but not on {bad:?}");
    }
    let core = dependencies(&manifest("core"));
    let impure: Vec<_> = FORBIDDEN_IN_CORE.iter().filter(|name| core.contains(**name)).collect();
    assert!(impure.is_empty(), "core must not depend on {impure:?}");
}

#[test]
fn every_declared_dependency_is_used() {
    let (members, files) = (members(&manifest("")), sources(".rs"));
    let mut unused = Vec::new();
    for member in &members {
        // The directory of a member may contain other members, as `tests/` does.
        let is_nested = |dir: &String| dir.starts_with(&format!("{member}/"));
        let nested: Vec<_> = members.iter().filter(|dir| is_nested(dir)).map(|dir| format!("{dir}/")).collect();
        let is_own =
            |path: &str| path.starts_with(&format!("{member}/")) && !nested.iter().any(|dir| path.starts_with(dir));
        for name in dependencies(&manifest(member)).into_iter().filter(|name| !GENERATED.contains(&name.as_str())) {
            let in_code = name.replace('-', "_");
            if !files.iter().any(|file| is_own(&file.path) && file.text.contains(&in_code)) {
                unused.push(format!("{member}/Cargo.toml: {name}"));
            }
        }
    }
    assert!(unused.is_empty(), "declared but not used: {unused:#?}");
}
