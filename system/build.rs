//! Finds the commit for `--version`. Debug builds name none: each commit would rebuild all programs and tests.

use std::env;
use std::process::Command;

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned()).filter(|text| !text.is_empty())
}

fn commit() -> Option<String> {
    // The sources may have been unpacked in another repository.
    git(&["ls-files", "build.rs"])?;
    for file in ["HEAD", "logs/HEAD"].into_iter().filter_map(|name| git(&["rev-parse", "--git-path", name])) {
        if std::path::Path::new(&file).exists() {
            println!("cargo:rerun-if-changed={file}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let origin = if is_release { commit().unwrap_or_else(|| "unknown commit".into()) } else { "debug build".into() };
    println!("cargo:rustc-env=GOAT_ORIGIN={origin}");
}
