//! The changes that a user makes to a service, one after the other, and the expectations that follow from each.

use goat_proto::v1;
use goat_system::clock::now_ms;
use goat_testcluster::client::{Control, is_transient, request_id};
use goat_testcluster::cluster::echo;
use rand::seq::SliceRandom;

use super::super::checks::specs::{self, VERSION};
use super::super::expectations::Success;
use super::owner::{Owner, SettledService};
use super::{DB_VOLUME, Deployment, MEMORY, backups, sent_files};

const WAIT: &str = "--monitor 500ms --wait-timeout 20s";
/// No daemon has this image, and the services never pull.
const MISSING_IMAGE: &str = "goat-missing:1";
const FITS_NOWHERE: &str = "--memory 900g";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Update,
    Canary,
    /// Scales up, and down while the first slot is being replaced, so that the second one stays. Then updates.
    UpdateInSecondSlot,
    RotateSecret,
    /// Starts an update and takes it back at once.
    RollBack,
    /// Saves a snapshot, starts an update, and restores the service from the snapshot.
    Restore,
    Scale,
    Rebalance,
    MoveVolume,
    /// Makes a backup, and restores it into another volume.
    SaveVolume,
    Apply,
    SendFiles,
    SendFilesAndRollBack,
    MoveSentFiles,
    /// Adds a label through the Docker API.
    Relabel,
    MissingImage,
    FitsNowhere,
    /// Corrects a spec that fits nowhere, with a missing image.
    TwoMistakes,
    /// Exchanges the secret for a program that crashes, and tries to remove the old secret through the Docker API.
    FailedRotation,
    ApplyMissingImage,
}

impl Change {
    /// Name of the kind of change, for totals.
    const fn kind(self) -> &'static str {
        match self {
            Self::Update | Self::UpdateInSecondSlot => "user: update",
            Self::Canary => "user: update with a canary",
            Self::RotateSecret => "user: rotate a secret",
            Self::RollBack => "user: roll back",
            Self::Restore => "user: restore from a snapshot",
            Self::Scale => "user: scale",
            Self::Rebalance => "user: rebalance",
            Self::MoveVolume | Self::MoveSentFiles => "user: move a volume",
            Self::SendFiles | Self::SendFilesAndRollBack => "user: send files",
            Self::SaveVolume => "user: save and restore a volume",
            Self::Apply => "user: apply",
            Self::Relabel => "user: docker service update",
            Self::MissingImage | Self::ApplyMissingImage => "user: update to a missing image",
            Self::FitsNowhere | Self::TwoMistakes => "user: update to a spec that fits nowhere",
            Self::FailedRotation => "user: update to a program that crashes",
        }
    }

    /// Whether the change may stop instances that serve.
    const fn may_replace(self) -> bool {
        !matches!(
            self,
            Self::Relabel
                | Self::MissingImage
                | Self::FitsNowhere
                | Self::TwoMistakes
                | Self::FailedRotation
                | Self::ApplyMissingImage
        )
    }
}

/// Makes the deployment's changes in a random order, repeatedly, until the faults end.
pub(super) async fn make_changes(mut owner: Owner<'_>, deployment: &Deployment) {
    let mut changes = deployment.changes.to_vec();
    changes.shuffle(&mut owner.rng);
    let settled = owner.settle().await;
    let mut user = ServiceUser { owner, deployment, settled, version: 0 };
    user.expect_settled();
    for change in changes.into_iter().cycle() {
        if !user.owner.pause().await {
            break;
        }
        user.make(change).await;
    }
}

struct ServiceUser<'a> {
    owner: Owner<'a>,
    deployment: &'a Deployment,
    /// The service before the current change.
    settled: SettledService,
    /// The last value that a change has given to [`VERSION`].
    version: u32,
}

impl ServiceUser<'_> {
    async fn make(&mut self, change: Change) {
        let env = self.owner.env;
        if change.may_replace() {
            env.deployments.findings().expectations.release(self.deployment.name);
        }
        self.version += 1;
        if let Err(error) = self.send(change).await {
            env.record(format!("{}: {change:?} was not completed: {error:#}", self.deployment.name));
        }
        let settled = self.owner.settle().await;
        let problem = specs::check(&self.settled.spec, &settled.spec, change.may_replace());
        let has_sent_files = self.deployment.name == sent_files::SERVICE;
        let problem =
            problem.or_else(|| has_sent_files.then(|| sent_files::check(&env.deployments, &settled.spec)).flatten());
        problem.into_iter().for_each(|text| self.owner.violation(format!("after {change:?}, {text}")));
        self.settled = settled;
        self.expect_settled();
        env.deployments.check_data();
        *env.state().changes.entry(change.kind()).or_default() += 1;
    }

    fn expect_settled(&self) {
        self.set_limit(self.settled.spec.replicas as usize);
        let Deployment { name, mobility, .. } = *self.deployment;
        self.owner.env.deployments.findings().expectations.protect(name, mobility, self.settled.tasks.clone());
    }

    fn set_limit(&self, replicas: usize) {
        let Deployment { name, mobility, surge, .. } = *self.deployment;
        self.owner.env.deployments.findings().expectations.set_limit(name, mobility, replicas + surge);
    }

    async fn send(&mut self, change: Change) -> anyhow::Result<()> {
        let name = self.deployment.name;
        let deployments = &self.owner.env.deployments;
        let replicas = self.settled.spec.replicas as usize;
        let missing_image = format!("--no-resolve-image --image {MISSING_IMAGE}");
        match change {
            Change::Update => self.deploy(&self.update(WAIT), replicas).await,
            Change::Canary => self.deploy(&self.update(&format!("{WAIT} --canary 1")), 1).await,
            Change::UpdateInSecondSlot => {
                self.keep_second_slot().await;
                self.deploy(&self.update(WAIT), 1).await;
            }
            Change::RotateSecret => {
                let exchange = self.next_secret().await?;
                self.deploy(&self.update(&format!("{WAIT} {exchange}")), replicas).await;
            }
            Change::RollBack => {
                self.owner.goatctl(&self.update("--detach")).await;
                self.roll_back().await;
            }
            Change::Restore => self.restore().await?,
            Change::Scale => self.scale(if replicas == 2 { 3 } else { 2 }).await,
            Change::Rebalance => self.rebalance().await?,
            // The command ends with the move, whose target the leader chooses.
            Change::MoveVolume => self.deploy(&format!("volume move {DB_VOLUME} --force --monitor 500ms"), 1).await,
            Change::SaveVolume => backups::save_and_restore(&self.owner, self.version).await?,
            Change::Apply => {
                let apply = deployments.apply_command(echo::image(), &self.version.to_string())?;
                self.deploy(&format!("{apply} {WAIT}"), replicas).await;
            }
            Change::SendFiles => {
                self.deploy(&format!("{} {WAIT}", sent_files::apply_command(deployments, self.version)?), 1).await;
            }
            Change::SendFilesAndRollBack => {
                self.owner.goatctl(&format!("{} {WAIT}", sent_files::apply_command(deployments, self.version)?)).await;
                self.roll_back().await;
            }
            Change::MoveSentFiles => {
                self.deploy(&format!("volume move {} --force --monitor 500ms", sent_files::VOLUME), 1).await
            }
            Change::Relabel => {
                self.owner.docker(&format!("service update --detach --label-add change={} {name}", self.version)).await;
            }
            Change::MissingImage => self.fail(&self.update(&format!("{WAIT} {missing_image}"))).await,
            Change::FitsNowhere => self.fail(&self.update(&format!("{WAIT} {FITS_NOWHERE}"))).await,
            Change::TwoMistakes => {
                self.owner.goatctl(&self.update(&format!("--detach {FITS_NOWHERE}"))).await;
                self.fail(&self.update(&format!("{WAIT} --memory {MEMORY} {missing_image}"))).await;
            }
            Change::FailedRotation => self.fail_rotation().await?,
            Change::ApplyMissingImage => {
                let apply = deployments.apply_command(MISSING_IMAGE, &self.version.to_string())?;
                // The second command changes nothing, and must still report the result.
                self.owner.goatctl(&format!("{apply} --detach")).await;
                self.fail(&format!("{apply} {WAIT}")).await;
            }
        }
        Ok(())
    }

    async fn roll_back(&self) {
        let name = self.deployment.name;
        self.owner.goatctl(&format!("service rollback {name} --to {} {WAIT}", self.settled.revision)).await;
    }

    /// Returns the command for an update to the next version.
    fn update(&self, options: &str) -> String {
        format!("service update {} --env {VERSION}={} {options}", self.deployment.name, self.version)
    }

    /// Runs a command that starts `instances` new instances if it succeeds.
    async fn deploy(&self, line: &str, instances: usize) {
        let from_ms = now_ms();
        if self.owner.goatctl(line).await {
            let success = Success { service: self.deployment.name, from_ms, until_ms: now_ms(), instances };
            self.owner.env.deployments.findings().expectations.successes.push(success);
        }
    }

    /// Runs a command whose tasks cannot start.
    async fn fail(&self, line: &str) {
        if self.owner.goatctl(line).await {
            self.owner.violation(format!("`goatctl {line}` ended with exit code 0, although its tasks cannot start"));
        }
    }

    async fn scale(&self, replicas: usize) {
        self.set_limit(replicas.max(self.settled.spec.replicas as usize));
        self.owner.goatctl(&format!("service scale {} {replicas} {WAIT}", self.deployment.name)).await;
    }

    async fn restore(&self) -> anyhow::Result<()> {
        let name = self.deployment.name;
        let file = self.owner.env.deployments.path(&format!("{name}-{}.snapshot", self.version))?;
        anyhow::ensure!(self.owner.goatctl(&format!("operator snapshot save {file}")).await, "no snapshot was saved");
        self.owner.goatctl(&self.update("--detach")).await;
        self.owner.goatctl(&format!("operator snapshot restore --yes {file} {name}")).await;
        Ok(())
    }

    async fn keep_second_slot(&self) {
        let name = self.deployment.name;
        self.scale(2).await;
        self.owner.goatctl(&format!("task stop {name}.1")).await;
        self.owner.goatctl(&format!("service scale {name} 1 --detach")).await;
        let settled = self.owner.settle().await;
        self.set_limit(settled.spec.replicas as usize);
    }

    /// Returns the name of the secret that is a file.
    fn secret(&self) -> String {
        let file = self.settled.spec.files.iter().find(|file| !file.is_variable);
        file.map(|file| file.name.clone()).unwrap_or_default()
    }

    /// Creates another secret. Returns the options that exchange the current one for it.
    async fn next_secret(&self) -> anyhow::Result<String> {
        let next = format!("token-{}", self.version);
        let create = self.owner.env.deployments.secret_command(&next, &next)?;
        anyhow::ensure!(self.owner.goatctl(&create).await, "the secret was not created");
        Ok(format!("--secret-rm {} --secret-add source={next},target=token", self.secret()))
    }

    async fn fail_rotation(&mut self) -> anyhow::Result<()> {
        let exchange = self.next_secret().await?;
        self.owner.goatctl(&self.update(&format!("--detach {exchange} --env ECHO_CRASH_AT_START=3"))).await;
        let secret = self.secret();
        if self.owner.docker(&format!("secret rm {secret}")).await {
            self.owner
                .violation(format!("the secret {secret} was removed, although the last working revision needs it"));
        }
        Ok(())
    }

    /// Moves a task as `goatctl rebalance` does. That command would also move the services that nobody may change.
    async fn rebalance(&self) -> anyhow::Result<()> {
        let client = &self.owner.env.client;
        let plan = client.call("plan moves", v1::PlanRebalanceRequest::default(), Control::plan_rebalance);
        let Some(next) = plan.await?.moves.into_iter().find(|next| next.service == self.deployment.name) else {
            return Ok(());
        };
        self.owner.env.record(format!("{}.{} moves from {} to {}", next.service, next.slot, next.from, next.to));
        let request = v1::StopTaskRequest {
            request_id: request_id(),
            reference: next.task_id,
            moved: true,
            ..Default::default()
        };
        let stop = async || {
            // Without an answer, the task might be stopped after the change is over.
            match client.call("move a task", request.clone(), Control::stop_task).await {
                Err(goat_testcluster::Error::Refused { status, .. }) if is_transient(&status) => Err((*status).into()),
                _ => Ok(()),
            }
        };
        self.owner.wait_for(stop).await;
        Ok(())
    }
}
