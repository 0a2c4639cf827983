//! The user of one service: runs commands, waits for their effects, and records both.

use std::ops::Range;
use std::time::Duration;

use goat_proto::v1;
use goat_testcluster::client::Control;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::process::Command;
use tokio::time::Instant;

use super::super::environment::Environment;
use super::POLL_INTERVAL;

/// Pause between two changes of one user.
const PAUSE_MS: Range<u64> = 500..5_000;
/// Time limit of a docker command, which asks only one manager.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(10);
/// Exit code of goatctl for a wrong command line.
const USAGE: i32 = 2;

pub(super) struct Owner<'a> {
    pub env: &'a Environment<'a>,
    pub service: &'static str,
    pub rng: StdRng,
}

impl<'a> Owner<'a> {
    pub fn new(env: &'a Environment<'a>, service: &'static str, seed: u64) -> Self {
        Self { env, service, rng: StdRng::seed_from_u64(seed) }
    }

    /// Waits before the next change. Returns `false` if the faults are ending, so that no change may follow.
    pub async fn pause(&mut self) -> bool {
        self.env.hold_until(Instant::now() + Duration::from_millis(self.rng.random_range(PAUSE_MS))).await;
        !self.env.stop.is_cancelled()
    }

    pub fn violation(&self, text: String) {
        self.env.record(format!("VIOLATION: {text}"));
        self.env.deployments.violation(text);
    }

    /// Runs a command line of goatctl. Returns whether it has succeeded.
    pub async fn goatctl(&self, line: &str) -> bool {
        self.env.record(format!("goatctl {line}"));
        let result = self.env.deployments.goatctl(line).await;
        let (code, errors) = result.unwrap_or_else(|error| (Some(USAGE), format!("{error:#}")));
        let error = errors.lines().find(|line| line.starts_with("error")).unwrap_or_default();
        self.env.record(format!("{}: goatctl ended with {code:?} {error}", self.service));
        if code == Some(USAGE) {
            self.violation(format!("`goatctl {line}` was refused: {errors}"));
        }
        code == Some(0)
    }

    /// Runs a command line of docker against the Docker API of a random manager. Returns whether it has succeeded.
    pub async fn docker(&mut self, line: &str) -> bool {
        let manager = self.env.members().choose(&mut self.rng).cloned().unwrap_or_default();
        let socket = self.env.cluster.layout().dir.join(format!("{manager}.sock"));
        let mut command = Command::new("docker");
        command.arg(format!("--host=unix://{}", socket.display())).args(line.split_whitespace()).kill_on_drop(true);
        let (has_succeeded, errors) = match tokio::time::timeout(DOCKER_TIMEOUT, command.output()).await {
            Ok(Ok(output)) => (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned()),
            Ok(Err(error)) => (false, error.to_string()),
            Err(_) => (false, "no answer".to_owned()),
        };
        self.env.record(format!("docker {line} at {manager}: {}", if has_succeeded { "done" } else { errors.trim() }));
        has_succeeded
    }

    /// Polls until `poll` succeeds. The round has a time limit for all users, and then reports the last error.
    pub async fn wait_for<T>(&self, poll: impl AsyncFn() -> anyhow::Result<T>) -> T {
        loop {
            let result = poll().await;
            match result {
                Ok(value) => {
                    self.env.deployments.findings().waiting.remove(self.service);
                    return value;
                }
                Err(error) => drop(self.env.deployments.findings().waiting.insert(self.service, format!("{error:#}"))),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the service's update has ended and all replicas run. Continues an update that is paused.
    pub async fn settle(&self) -> SettledService {
        self.wait_for(async || {
            let request = v1::GetServiceStatusRequest { reference: self.service.into(), since_index: 0 };
            let status = self.env.client.call("get the status", request, Control::get_service_status).await?;
            let service = status.service.clone().unwrap_or_default();
            let revision = service.revision.unwrap_or_default();
            if revision.state == "paused" {
                self.goatctl(&format!("service resume --detach {}", self.service)).await;
            }
            let tasks = status.slots.iter().filter_map(|slot| slot.task.as_ref());
            let states: Vec<_> = tasks.clone().map(|task| format!("{} {}", task.state, task.error)).collect();
            let is_settled = revision.state == "completed" && status.convergence() == v1::Convergence::Converged;
            anyhow::ensure!(is_settled, "revision {} is {}, with tasks {states:?}", revision.number, revision.state);
            let tasks = tasks.map(|task| task.id.clone()).collect();
            Ok(SettledService { spec: service.spec.unwrap_or_default(), revision: revision.number, tasks })
        })
        .await
    }
}

/// A service whose replicas all run its spec, according to the managers.
#[derive(Debug)]
pub(super) struct SettledService {
    pub spec: v1::ServiceSpec,
    pub revision: u32,
    pub tasks: Vec<String>,
}
