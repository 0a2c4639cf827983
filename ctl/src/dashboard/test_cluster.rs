//! Breaks and repairs a test cluster, by running the commands of `testcluster` that a user would.

use std::path::PathBuf;
use std::process::Stdio;

use serde::Deserialize;

use crate::exit::Failure;

#[derive(Debug, Clone)]
pub struct TestCluster {
    pub program: PathBuf,
    pub dir: PathBuf,
}

/// A part of `testcluster status --json`.
#[derive(Debug, Deserialize)]
pub struct TestStatus {
    members: Vec<TestMember>,
    /// As in `m1 -> m2: cut`.
    pub links: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct TestMember {
    name: String,
    pid: Option<i32>,
}

impl TestStatus {
    /// Returns whether a member's process exists; `None` if the test cluster has no such member.
    pub fn is_running(&self, name: &str) -> Option<bool> {
        self.members.iter().find(|member| member.name == name).map(|member| member.pid.is_some())
    }

    /// Whether the member's links to all others are cut.
    pub fn is_cut_off(&self, name: &str) -> bool {
        let mut managers =
            self.members.iter().filter(|other| other.name != name && other.name.starts_with('m')).peekable();
        managers.peek().is_some()
            && managers.all(|other| self.links.contains(&format!("{name} -> {}: cut", other.name)))
    }
}

impl TestCluster {
    /// Returns the command's output.
    pub async fn run(&self, arguments: &[String]) -> Result<String, Failure> {
        let mut command = tokio::process::Command::new(&self.program);
        command.arg("--dir").arg(&self.dir).args(arguments).env_remove("GOAT_TESTCLUSTER_TAG");
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
        let output =
            output.map_err(|error| Failure::failed(format!("cannot run {}: {error}", self.program.display())))?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(Failure::failed(String::from_utf8_lossy(&output.stderr).trim().trim_start_matches("error: "))),
        }
    }

    pub async fn status(&self) -> Result<TestStatus, Failure> {
        let output = self.run(&["status".into(), "--json".into()]).await?;
        serde_json::from_str(&output)
            .map_err(|error| Failure::failed(format!("cannot read the status of testcluster: {error}")))
    }
}
