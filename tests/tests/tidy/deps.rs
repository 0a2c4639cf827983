//! Messages of `tests/tools/deps` if the Rust toolchain is missing or too old.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

/// Runs `tests/tools/deps build` with fake versions of cargo and rustc. Returns its error message, or `None` if it succeeds.
fn deps_error(dir: &Path, cargo: &str, rustc: &str) -> Option<String> {
    for (name, script) in [("cargo", cargo), ("rustc", rustc)] {
        let path = dir.join(name);
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("written");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("set");
    }
    let script = goat_tests::tree::root().join("tests/tools/deps");
    // PATH excludes the machine's own toolchain and the directories of system programs.
    let path = format!("{}:/usr/bin:/bin", dir.display());
    let output =
        Command::new(script).arg("build").env("PATH", path).env("HOME", dir).output().expect("the script starts");
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.success(), error.is_empty(), "{error}");
    (!error.is_empty()).then_some(error)
}

#[test]
fn an_outdated_toolchain_is_reported_before_the_build() {
    let dir = tempfile::tempdir().expect("a directory");
    let deps_error = |cargo: &str, rustc: &str| deps_error(dir.path(), cargo, rustc);
    let old = deps_error("echo cargo 1.65.0", "echo rustc 1.63.0").expect("too old");
    assert!(
        old.contains("cargo is version 1.65.0") && old.contains("1.100 or newer") && old.contains("rustup"),
        "{old}"
    );
    let mixed = deps_error("echo 'cargo 1.100.0 (840b83a10 2026-11-12)'", "echo rustc 1.99.0").expect("too old");
    assert!(mixed.contains("rustc is version 1.99.0"), "{mixed}");
    let none = deps_error("echo error: no default is configured >&2; exit 1", "true").expect("unusable");
    assert!(none.contains("`cargo --version` fails (error: no default is configured)"), "{none}");
    for version in ["1.100.0", "1.100.1", "1.101.0", "2.0.0", "1.102.0-nightly"] {
        let newer = deps_error(&format!("echo cargo {version}"), &format!("echo rustc {version}"));
        assert_eq!(newer, None, "{version}");
    }
}
