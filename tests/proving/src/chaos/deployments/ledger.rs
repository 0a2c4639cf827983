//! A stack whose writer has a step of `pre_start`, and a companion in its network namespace. Its user updates and renames it, moves
//! and saves its volume, and restores that over the data in use.
//!
//! - **One writer, and no lost record**, also across a rename. Only a restore takes records away, and never the saved ones.
//! - **True verdicts.** After exit code 0 of `apply`, the step of that version has completed in the volume. After that of a restore,
//!   the records since the backup are gone.
//! - **Healthy afterwards.** After each change the writer writes, with its companion on the same node.

use anyhow::Context as _;
use goat_testcluster::cluster::{daemons, echo};
use rand::seq::SliceRandom;

use super::super::checks::data::{self, VolumeFiles};
use super::super::environment::Environment;
use super::owner::Owner;
use super::{Deployments, backups};

pub(super) const STACK: &str = "ledger";
const VOLUME: &str = "ledger_data";
const COMPANION: &str = "ledger-companion";
/// The writer's file. The checks of the other volumes would take a restore for a loss.
const FILE: &str = "entries";
const MONITOR: &str = "--monitor 500ms";

#[derive(Debug, Clone, Copy)]
enum Change {
    Update,
    Rename,
    Move,
    SaveAndRestore,
}

/// The numbers that change in the Compose file.
#[derive(Debug, Clone, Copy, Default)]
struct Project {
    name: u32,
    version: u32,
}

impl Project {
    fn writer(self) -> String {
        format!("{STACK}-db{}", self.name)
    }

    fn apply_command(self, deployments: &Deployments) -> anyhow::Result<String> {
        let Self { name, version } = self;
        let text = format!(
            "x-common: &common
  image: {image}
  pull_policy: never
  restart: always
  stop_grace_period: 2s
  deploy: {{update_config: {{monitor: 500ms, failure_action: continue}}}}
services:
  db{name}:
    <<: *common
    network_mode: bridge
    volumes: [data:/data]
    environment: {{VERSION: '{version}', ECHO_APPEND_TO: /data/{FILE}, ECHO_LINGER_MS: '700'}}
    pre_start:
      - environment: {{ECHO_APPEND_TO: /data/step-{version}, ECHO_COMPLETE_AFTER_MS: '500'}}
  companion:
    <<: *common
    network_mode: service:db{name}
    environment: {{ECHO_PORT: '9090'}}
volumes:
  data: {{}}
",
            image = echo::image()
        );
        let file = deployments.write_file("ledger.yaml", &text)?;
        Ok(format!("apply --stack {STACK} --prune --resolve-image never --file {file} {MONITOR}"))
    }
}

pub(super) async fn create(deployments: &Deployments) -> anyhow::Result<()> {
    deployments.require(&Project::default().apply_command(deployments)?).await
}

/// Makes the changes in a random order until the faults end, and removes the stack.
pub(super) async fn run(env: &Environment<'_>, seed: u64) {
    let mut user =
        User { owner: Owner::new(env, STACK, seed), project: Project::default(), node: 0, records: String::new() };
    let mut changes = [Change::Update, Change::Rename, Change::Move, Change::SaveAndRestore];
    changes.shuffle(&mut user.owner.rng);
    user.settle().await;
    for change in changes.into_iter().cycle() {
        if !user.owner.pause().await {
            break;
        }
        match user.make(change).await {
            Ok(kind) => *env.state().changes.entry(kind).or_default() += 1,
            Err(error) => env.record(format!("{STACK}: {change:?} was not completed: {error:#}")),
        }
        user.settle().await;
    }
    user.owner.goatctl(&format!("stack rm {STACK}")).await;
}

struct User<'a> {
    owner: Owner<'a>,
    project: Project,
    /// The number of the worker with the volume.
    node: u8,
    /// The records that the volume must have.
    records: String,
}

impl User<'_> {
    /// Returns the name of the change, for totals.
    async fn make(&mut self, change: Change) -> anyhow::Result<&'static str> {
        match change {
            Change::Update => self.apply().await.map(|()| "user: update with a step"),
            Change::Rename => {
                self.project.name += 1;
                self.apply().await.map(|()| "user: rename a writer")
            }
            Change::Move => {
                let has_moved = self.owner.goatctl(&format!("volume move {VOLUME} --all --force {MONITOR}")).await;
                has_moved.then_some("user: move a shared namespace").context("the move has failed")
            }
            Change::SaveAndRestore => self.save_and_restore().await.map(|()| "user: restore over data in use"),
        }
    }

    /// Deploys the next version. A step that a fault has ended runs again only at the user's word.
    async fn apply(&mut self) -> anyhow::Result<()> {
        self.project.version += 1;
        let apply = format!("{} --wait-timeout 20s", self.project.apply_command(&self.owner.env.deployments)?);
        let step = format!("{}-pre-start-1", self.project.writer());
        let attempt = async || {
            if self.owner.goatctl(&apply).await {
                return Ok(());
            }
            let tasks = self.owner.env.client.tasks(true).await?;
            let last = tasks.iter().filter(|task| task.service == step).max_by_key(|task| task.attempt);
            if last.is_some_and(|task| ["failed", "rejected", "lost"].contains(&task.state.as_str())) {
                self.owner.goatctl(&format!("service restart --detach {step}")).await;
            }
            anyhow::bail!("`apply` fails")
        };
        self.owner.wait_for(attempt).await;
        if !self.read(self.node, &format!("step-{}", self.project.version)).contains(" ok\n") {
            self.owner.violation(format!("`apply` ended with exit code 0, but {step} has not completed"));
        }
        Ok(())
    }

    async fn save_and_restore(&mut self) -> anyhow::Result<()> {
        let saved = self.records.clone();
        let store = backups::store_options(&self.owner.env.deployments)?;
        let backup = format!("volume backup {VOLUME} --stop {store} {MONITOR}");
        anyhow::ensure!(self.owner.goatctl(&backup).await, "the backup has failed");
        self.settle().await;
        // A restore that has failed may have replaced the files, too.
        let unsaved = std::mem::replace(&mut self.records, saved);
        let restore = format!("volume restore {VOLUME} --force --to w{} {MONITOR}", self.node);
        anyhow::ensure!(self.owner.goatctl(&restore).await, "the restore has failed");
        if self.read(self.node, FILE).starts_with(&unsaved) {
            self.owner.violation(format!("the restore of {VOLUME} ended with exit code 0, but has replaced nothing"));
        }
        Ok(())
    }

    fn read(&self, node: u8, file: &str) -> String {
        let volume = daemons::data_root(self.owner.env.cluster.layout(), node).join("volumes").join(VOLUME);
        std::fs::read_to_string(volume.join("_data").join(file)).unwrap_or_default()
    }

    /// Waits until the writer writes next to its companion, and checks its records.
    async fn settle(&mut self) {
        let observe = async || {
            let tasks = self.owner.env.client.tasks(false).await?;
            let running = |name: &str| {
                let task = tasks.iter().find(|task| task.service == name && task.state == "running");
                task.with_context(|| format!("{name} does not run"))
            };
            let writer = running(&self.project.writer())?;
            anyhow::ensure!(running(COMPANION)?.node == writer.node, "the companion runs on another node");
            let node: u8 = writer.node.trim_start_matches('w').parse()?;
            let records = self.read(node, FILE);
            anyhow::ensure!(records.contains(&writer.id), "{} has written nothing", writer.id);
            Ok((node, records))
        };
        let (node, records) = self.owner.wait_for(observe).await;
        let file = |text: &str| VolumeFiles::from([((VOLUME.into(), format!("w{node}")), text.into())]);
        data::check(&file(&self.records), &file(&records)).into_iter().for_each(|text| self.owner.violation(text));
        self.node = node;
        self.records = records;
    }
}
