//! Services that combine features, each with a user who changes it with goatctl and docker while faults happen.
//!
//! | service | features |
//! | --- | --- |
//! | `db` | one replica with a volume that moves and is saved, stop-first |
//! | `shards` | a volume for each replica, scaled, with canaries |
//! | `pinned` | one replica that a constraint ties to `w1`, in a network; never replaced |
//! | `web` | start-first, secrets; healthy only after it has reached `pinned` through the network |
//! | `one` | one replica with `--on-disconnect stop` that often runs in slot 2 |
//! | `shop-api` | deployed with `apply` |
//! | `notes-db` | one replica with a writable directory of its project, whose files change, go back and move |
//! | `ledger-*` | a writer with a step and a shared namespace, which is renamed, moved and restored |
//! | `batch`, `sweep` | a job with replicas, and a global job with a schedule |
//!
//! In rounds with autolock, an operator unlocks the managers every few seconds.

mod backups;
mod changes;
mod jobs;
mod ledger;
mod owner;
mod sent_files;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Context as _;
use futures::future::{join_all, join3, try_join_all};
use goat_testcluster::cluster::layout::Layout;
use goat_testcluster::cluster::{daemons, echo, launch};

use super::checks::data::{self, VolumeFiles};
use super::environment::Environment;
use super::expectations::{Expectations, Mobility};
use changes::Change;
use owner::Owner;

pub use jobs::{BATCH, SWEEP};

pub const ONE: &str = "one";
const STACK: &str = "shop";
const STACK_SERVICE: &str = "shop-api";
const DB_VOLUME: &str = "db-data";
/// The file in each volume to which tasks append.
const RECORDS: &str = "records";
const MEMORY: &str = "64m";
/// Options of all services. Tasks also fail because of the faults, so a rollback continues after failures.
const COMMON_OPTIONS: &str = "--detach --no-resolve-image --pull never --stop-grace 2s --restart-max-delay 3s";
const UPDATE_OPTIONS: &str = "--env VERSION=0 --update-monitor 500ms --update-failure-action rollback \
    --update-progress-deadline 8s --rollback-monitor 500ms --rollback-failure-action continue";
/// Time limit of a request. It outlasts the faults, so that no command takes effect after goatctl has ended.
const REQUEST_TIMEOUT: &str = "150s";
const UNLOCK_KEY: &str = "unlock-key";
/// The operator's pause between two attempts to unlock all managers, and the time limit of each.
const UNLOCK_INTERVAL: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A service and the changes that its user makes.
#[derive(Debug)]
struct Deployment {
    name: &'static str,
    mobility: Mobility,
    replicas: usize,
    /// Number of tasks that start before others stop.
    surge: usize,
    options: &'static str,
    changes: &'static [Change],
}

const DEPLOYMENTS: [Deployment; 7] = [
    Deployment {
        name: "db",
        mobility: Mobility::Tied,
        replicas: 1,
        surge: 0,
        options: "--mount db-data:/data --env ECHO_APPEND_TO=/data/records --env ECHO_LINGER_MS=700",
        changes: &[
            Change::Update,
            Change::MoveVolume,
            Change::MoveVolume,
            Change::SaveVolume,
            Change::SaveVolume,
            Change::MissingImage,
            Change::FitsNowhere,
            Change::TwoMistakes,
            Change::Relabel,
            Change::Restore,
        ],
    },
    Deployment {
        name: "shards",
        mobility: Mobility::Tied,
        replicas: 2,
        surge: 0,
        options: "--mount shard-{{.Task.Slot}}:/data --env ECHO_APPEND_TO=/data/records --env ECHO_LINGER_MS=700",
        changes: &[Change::Canary, Change::Scale, Change::FitsNowhere, Change::RollBack, Change::Rebalance],
    },
    Deployment {
        name: "pinned",
        mobility: Mobility::Tied,
        replicas: 1,
        surge: 0,
        options: "--constraint node.name==w1 --network front --env ECHO_PORT=8080",
        changes: &[],
    },
    Deployment {
        name: "web",
        mobility: Mobility::Kept,
        replicas: 2,
        surge: 1,
        options: "--update-order start-first --rollback-order start-first --network front \
            --secret source=token-0,target=token --env-secret ECHO_PORT=port --env ECHO_WAIT_FOR=pinned:8080 \
            --health-http 8080/healthz --health-start-interval 250ms --health-start-period 30s",
        changes: &[
            Change::RotateSecret,
            Change::FailedRotation,
            Change::MissingImage,
            Change::RollBack,
            Change::Relabel,
            Change::Rebalance,
            Change::Restore,
        ],
    },
    Deployment {
        name: ONE,
        mobility: Mobility::Leased,
        replicas: 1,
        surge: 0,
        options: "--on-disconnect stop --env ECHO_LINGER_MS=1500",
        changes: &[Change::UpdateInSecondSlot, Change::TwoMistakes],
    },
    Deployment {
        name: STACK_SERVICE,
        mobility: Mobility::Kept,
        replicas: 1,
        surge: 0,
        options: "",
        changes: &[Change::Apply, Change::Relabel, Change::ApplyMissingImage],
    },
    Deployment {
        name: sent_files::SERVICE,
        mobility: Mobility::Tied,
        replicas: 1,
        surge: 0,
        options: "",
        changes: &[Change::SendFiles, Change::SendFilesAndRollBack, Change::MoveSentFiles],
    },
];

/// Whether the service is one of these. Their checks assume that nobody changes their containers by hand.
pub fn contains(service: &str) -> bool {
    [BATCH, SWEEP].contains(&service)
        || service.starts_with(ledger::STACK)
        || DEPLOYMENTS.iter().any(|deployment| deployment.name == service)
}

/// The findings and the progress of all users.
#[derive(Debug, Default)]
pub struct Findings {
    pub expectations: Expectations,
    pub violations: Vec<String>,
    /// The state that each user is waiting to end, by service.
    pub waiting: BTreeMap<&'static str, String>,
    files: VolumeFiles,
    /// The records that the volume of `db` had before its last successful backup.
    saved_records: Option<String>,
}

/// The services of a round that combine features.
#[derive(Debug)]
pub struct Deployments {
    layout: Layout,
    findings: Mutex<Findings>,
}

impl Deployments {
    /// Creates all services except the jobs.
    pub async fn create(layout: &Layout, has_autolock: bool) -> anyhow::Result<Self> {
        let deployments = Self { layout: layout.clone(), findings: Mutex::default() };
        if has_autolock {
            deployments.require(&format!("cluster autolock on {}", deployments.path(UNLOCK_KEY)?)).await?;
        }
        deployments.require("network create front").await?;
        deployments.require(&deployments.secret_command("port", "8080")?).await?;
        deployments.require(&deployments.secret_command("token-0", "0")?).await?;
        backups::create_password(&deployments).await?;
        deployments.findings().expectations.dependencies.push(("web", "pinned"));
        let mut commands = Vec::new();
        for Deployment { name, mobility, replicas, surge, options, .. } in DEPLOYMENTS {
            deployments.findings().expectations.set_limit(name, mobility, replicas + surge);
            let common = format!("--replicas {replicas} --memory {MEMORY} {COMMON_OPTIONS} {UPDATE_OPTIONS}");
            commands.push(match name {
                STACK_SERVICE => format!("{} --detach", deployments.apply_command(echo::image(), "0")?),
                sent_files::SERVICE => format!("{} --detach", sent_files::apply_command(&deployments, 0)?),
                _ => format!("service create --name {name} {common} {options} {}", echo::image()),
            });
        }
        try_join_all(commands.iter().map(|command| deployments.require(command))).await?;
        Ok(deployments)
    }

    /// Creates the jobs, and the stack with a step. A cluster with those does not count as healthy, so this follows the first wait for that.
    pub async fn create_jobs(&self) -> anyhow::Result<()> {
        ledger::create(self).await?;
        jobs::create(self).await
    }

    /// Gives the unlock key to all managers that respond, again and again. Returns only if goatctl cannot be run.
    pub async fn keep_unlocked(&self) -> anyhow::Result<Infallible> {
        let key = self.path(UNLOCK_KEY)?;
        loop {
            tokio::time::sleep(UNLOCK_INTERVAL).await;
            let timeout = format!("--timeout={}s", UNLOCK_INTERVAL.as_secs());
            launch::goatctl_command(&self.layout)?.args([&timeout, "cluster", "unlock", &key]).output().await?;
        }
    }

    pub fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().expect("no panic holds it")
    }

    /// Runs all users until the faults must end. Returns when each service has settled and the jobs are removed.
    pub async fn run(&self, env: &Environment<'_>, seed: u64) {
        let services = DEPLOYMENTS.iter().enumerate().map(|(nth, deployment)| {
            changes::make_changes(Owner::new(env, deployment.name, seed * 100 + nth as u64), deployment)
        });
        join3(join_all(services), jobs::run(env, seed), ledger::run(env, seed)).await;
        if !self.check_data().keys().any(|(volume, _)| volume == DB_VOLUME) {
            self.violation(format!("no task has written to the volume {DB_VOLUME}"));
        }
        if let Err(error) = backups::check_store(self).await {
            self.violation(format!("{error:#}"));
        }
    }

    fn violation(&self, text: String) {
        let mut findings = self.findings();
        if !findings.violations.contains(&text) {
            findings.violations.push(text);
        }
    }

    /// Reads the files in all volumes from the disks of the Docker daemons, checks them, and returns them.
    pub fn check_data(&self) -> VolumeFiles {
        let mut files = VolumeFiles::new();
        for (key, path) in self.record_files() {
            let text = std::fs::read_to_string(path).unwrap_or_default();
            files.extend((!text.is_empty()).then_some((key, text)));
        }
        let earlier = std::mem::replace(&mut self.findings().files, files.clone());
        data::check(&earlier, &files).into_iter().for_each(|text| self.violation(text));
        files
    }

    /// Returns the path of the records in each volume, with the names of the volume and its node.
    pub(super) fn record_files(&self) -> Vec<((String, String), PathBuf)> {
        let mut found = Vec::new();
        for n in 1..=self.layout.workers {
            let volumes = std::fs::read_dir(daemons::data_root(&self.layout, n).join("volumes"));
            for volume in volumes.into_iter().flatten().flatten() {
                let key = (volume.file_name().to_string_lossy().into_owned(), format!("w{n}"));
                found.push((key, volume.path().join("_data").join(RECORDS)));
            }
        }
        found
    }

    /// Runs a command line of goatctl, in which `~` is a blank within a word. Returns its exit code and its error output.
    async fn goatctl(&self, line: &str) -> anyhow::Result<(Option<i32>, String)> {
        let mut command = launch::goatctl_command(&self.layout)?;
        let words = line.split_whitespace().map(|word| word.replace('~', " "));
        let output = command.args(["--timeout", REQUEST_TIMEOUT]).args(words).output().await?;
        Ok((output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned()))
    }

    /// Runs a command line of goatctl that must succeed.
    async fn require(&self, line: &str) -> anyhow::Result<()> {
        let (code, errors) = self.goatctl(line).await?;
        anyhow::ensure!(code == Some(0), "`goatctl {line}` ended with {code:?}: {errors}");
        Ok(())
    }

    /// Returns the path of a user's file.
    fn path(&self, name: &str) -> anyhow::Result<String> {
        // The cluster removes this directory when it ends.
        let dir = self.layout.dir.join("load");
        std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(dir.join(name).display().to_string())
    }

    fn write_file(&self, name: &str, text: &str) -> anyhow::Result<String> {
        let path = self.path(name)?;
        std::fs::write(&path, text).with_context(|| format!("cannot write {path}"))?;
        Ok(path)
    }

    /// Returns the command that creates a secret.
    fn secret_command(&self, name: &str, content: &str) -> anyhow::Result<String> {
        Ok(format!("secret create {name} {}", self.write_file("secret", content)?))
    }

    /// Returns the command that deploys the stack. Its service has settings that Docker's clients cannot see.
    fn apply_command(&self, image: &str, version: &str) -> anyhow::Result<String> {
        let text = format!(
            "services:
  api:
    image: {image}
    pull_policy: never
    network_mode: bridge
    user: '1000'
    cap_drop: [ALL]
    stop_grace_period: 2s
    environment: {{VERSION: '{version}'}}
    x-goat: {{on_disconnect: keep, strategy: binpack}}
    deploy:
      update_config: {{monitor: 500ms, failure_action: rollback, x-progress_deadline: 8s}}
      rollback_config: {{monitor: 500ms, failure_action: continue}}
"
        );
        Ok(format!("apply --stack {STACK} --resolve-image never --file {}", self.write_file("shop.yaml", &text)?))
    }
}
