//! `goatctl operator debug`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use goat_proto::v1::{DebugReport, ServiceSpec};
use tempfile::TempDir;

use crate::manager::Manager;

const SECRET: &str = "s3cret-of-the-database";

fn unpacked(archive: &Path, dir: &Path) -> Vec<String> {
    let output = Command::new("tar").arg("xzvf").arg(archive).arg("-C").arg(dir).output().expect("there is tar");
    assert!(output.status.success(), "{output:?}");
    let mut names: Vec<_> = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn the_debug_bundle_lists_missing_managers_and_contains_no_secrets() {
    let manager = Manager::start();
    manager.change(|state| {
        let env = [("DB".to_owned(), SECRET.to_owned())].into();
        state.create(ServiceSpec { name: "web".into(), image: "web:1".into(), replicas: 1, env, ..Default::default() });
        let log_lines = vec![format!("a task failed error=\"cannot log in with {SECRET}\"")];
        let one = DebugReport {
            id: 1,
            name: "m1".into(),
            metrics: "goat_raft_term 1\n".into(),
            log_lines,
            ..Default::default()
        };
        let two = DebugReport { id: 2, name: "m2".into(), error: "it does not answer".into(), ..Default::default() };
        state.reports = vec![two, one];
    });
    let dir = TempDir::new().expect("create a temporary directory");
    let path = dir.path().join("report.tar.gz");
    let words = format!("operator debug -f {}", path.display());
    let ended = manager.goatctl(&words).await;
    ended.assert_success().assert_stdout_has("1 of 2 managers");
    ended.assert_stderr_has("m2").assert_stderr_has("it does not answer");
    assert_eq!(fs::metadata(&path).expect("the file exists").permissions().mode() & 0o777, 0o600);

    let names = unpacked(&path, dir.path());
    for name in ["summary.txt", "cluster/services.json", "cluster/events.json", "managers/m1/log.txt"] {
        assert!(names.contains(&format!("goat-debug/{name}")), "{names:?}");
    }
    assert!(!names.iter().any(|name| name.contains("m2")), "{names:?}");
    let text = |name: &str| fs::read_to_string(dir.path().join("goat-debug").join(name)).expect("the file exists");
    assert!(text("summary.txt").contains("manager m2 (): missing: it does not answer"), "{}", text("summary.txt"));
    assert_eq!(text("managers/m1/log.txt"), "a task failed error=\"cannot log in with (redacted)\"\n");
    assert!(text("cluster/services.json").contains("\"DB\": \"(redacted)\""), "{}", text("cluster/services.json"));

    manager.goatctl(&words).await.assert_failure(1, "already exists");
}

/// Each value of the spec that may be a secret begins with `private-`.
#[tokio::test(flavor = "multi_thread")]
async fn no_file_of_the_bundle_contains_a_private_value_of_a_spec_with_every_field() {
    let text = include_str!("../../../core/tests/core/full_spec.json");
    let spec: goat_core::model::ServiceSpec = serde_json::from_str(text).expect("the spec is valid");
    let manager = Manager::start();
    manager.change(|state| {
        state.create(spec.into());
        let quoted = "mount with pass private-password, log to private-log-token, send private-header";
        state.tasks[0].error = quoted.into();
        state.tasks[1].reason = "unhealthy".into();
        state.tasks[1].error = "exit code 1: private-output".into();
        state.status.warnings = vec![quoted.into()];
        let log_lines = vec![quoted.into(), state.tasks[1].error.clone()];
        let options = "Config {\n    otlp_endpoint: Some(\n        \"http://a/?key=private-key\",\n    ),\n}\n".into();
        state.reports = vec![DebugReport { id: 1, name: "m1".into(), log_lines, options, ..Default::default() }];
    });
    let dir = TempDir::new().expect("create a temporary directory");
    let path = dir.path().join("report.tar.gz");
    manager.goatctl(&format!("operator debug -f {}", path.display())).await.assert_success();
    let read = |name: &String| fs::read_to_string(dir.path().join(name)).expect("the file exists");
    let all: String = unpacked(&path, dir.path()).iter().map(read).collect();
    assert_eq!(all.lines().filter(|line| line.contains("private-")).collect::<Vec<_>>(), [""; 0]);
    for shown in
        ["registry.example/full:1", "splunk-token", "NET_ADMIN", "/run/secrets/tls", "mount with pass (redacted)"]
    {
        assert!(all.contains(shown), "{shown} is missing: {all}");
    }
}
