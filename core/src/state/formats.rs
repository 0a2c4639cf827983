//! The oldest format that can hold a row or a command.

use super::command::{Action, Command, FileChange, Outcome, Step};
use crate::codec::{
    BOUNDED_FORMAT, CONTAINERS_FORMAT, FIRST_FORMAT, IMAGES_FORMAT, JOBS_FORMAT, KEY_RING_FORMAT, MODES_FORMAT,
    NETWORKS_FORMAT, REVISIONS_FORMAT, SCALE_FORMAT, SETTINGS_FORMAT, STACKS_FORMAT, Versioned,
};
use crate::model::{
    Availability, ChangeNote, Comparison, ContainerOptions, Driver, FileKind, HealthCheck, Mode, Node, Placement,
    Protocol, PullPolicy, ServiceSpec, Task, UpdateOrder, UpdatePolicy, Volume, volume,
};

impl Versioned for ServiceSpec {
    /// Older builds would lose options that they do not know.
    fn format(&self) -> u8 {
        let policies = [self.update, self.rollback];
        let has_policy = policies.iter().any(|policy| *policy != UpdatePolicy::default());
        let has_order = policies.iter().any(|policy| policy.order != UpdateOrder::StopFirst || policy.canary > 0);
        let has_image_options = self.image_digest.is_some() || self.pull != PullPolicy::default();
        let Placement { constraints, spread_over, auto_rebalance, .. } = &self.placement;
        // Older builds look for a label with this name.
        let has_placement =
            auto_rebalance.is_some() || !spread_over.is_empty() || constraints.iter().any(|on| on.label == "node.id");
        let has_container_options = self.container != ContainerOptions::default()
            || !self.files.is_empty()
            || self.mounts.iter().any(|mount| mount.tmpfs.is_some() || mount.volume.is_some());
        match self {
            _ if self.uses_cluster_networks() || self.routing != Default::default() => NETWORKS_FORMAT,
            _ if needs_key_ring_format(self) => KEY_RING_FORMAT,
            _ if needs_settings_format(self) => SETTINGS_FORMAT,
            _ if has_container_options => CONTAINERS_FORMAT,
            _ if has_image_options || has_placement => IMAGES_FORMAT,
            _ if self.job.is_some() => JOBS_FORMAT,
            _ if self.mode == Mode::Global || has_order => MODES_FORMAT,
            _ if has_policy => REVISIONS_FORMAT,
            _ if self.init || self.pids_limit.is_some() => BOUNDED_FORMAT,
            _ => FIRST_FORMAT,
        }
    }
}

fn needs_key_ring_format(spec: &ServiceSpec) -> bool {
    let options = &spec.container;
    options.stdin_open
        || options.stop_delay_ms > 0
        || !options.networks.is_empty()
        || !options.storage_options.is_empty()
        || !spec.placement.affinities.is_empty()
        || !spec.annotations.is_empty()
        || spec.placement.constraints.iter().any(|on| on.comparison != Comparison::Equal)
        || spec.ports.iter().any(|port| port.protocol == Protocol::Sctp)
        || spec.mounts.iter().any(|mount| !mount.propagation.is_empty())
        || spec.mounts.iter().flat_map(|mount| &mount.volume).any(|volume| !volume.labels.is_empty())
        || (spec.driver == Driver::Process && spec.pids_limit.is_some())
}

fn needs_settings_format(spec: &ServiceSpec) -> bool {
    spec.placement.auto_rebalance == Some(false)
        || spec.placement.allow_empty_volumes
        || spec.placement.constraints.iter().any(|on| on.label == "node.role")
        || spec.allows_overlap()
        || spec.container.has_later_options()
        || spec.health.as_ref().is_some_and(HealthCheck::has_later_options)
        || !spec.generic_resources.is_empty()
        || spec.ports.iter().any(|port| port.host_ip.is_some())
        || spec.mounts.iter().any(volume::is_anonymous)
        || spec.files.iter().any(|file| file.is_variable || file.is_template)
}

impl Versioned for Volume {
    fn format(&self) -> u8 {
        SETTINGS_FORMAT
    }
}

impl Versioned for Task {
    fn format(&self) -> u8 {
        match self {
            _ if !self.addresses.is_empty() => NETWORKS_FORMAT,
            _ if !self.units.is_empty() => SETTINGS_FORMAT,
            _ if self.run > 0 => JOBS_FORMAT,
            _ if self.running_since_ms.is_some() => REVISIONS_FORMAT,
            _ => FIRST_FORMAT,
        }
    }
}

impl Versioned for Node {
    fn format(&self) -> u8 {
        match self {
            _ if self.availability == Availability::Pause => IMAGES_FORMAT,
            _ if self.number > 0 => MODES_FORMAT,
            _ => FIRST_FORMAT,
        }
    }
}

impl Versioned for Outcome {}

#[cfg(feature = "next-format")]
use crate::codec::NEXT_FORMAT;

impl Versioned for Command {
    fn format(&self) -> u8 {
        match &self.action {
            #[cfg(feature = "next-format")]
            Action::ProbeFormat { .. } => NEXT_FORMAT,
            Action::ChangeNetworks(_) => NETWORKS_FORMAT,
            Action::SettleLeaseScale { .. } | Action::UpdateFreeDisk { .. } => SCALE_FORMAT,
            Action::ChangeSettings(_) | Action::RestartTask { .. } | Action::RemoveVolume { .. } => SETTINGS_FORMAT,
            Action::ChangeFiles(FileChange::Create { file }) => file.format(),
            Action::ChangeFiles(FileChange::Remove { kind: FileKind::Registry, .. }) => SETTINGS_FORMAT,
            Action::ChangeFiles(FileChange::RotateKey { .. } | FileChange::Reencrypt { .. }) => KEY_RING_FORMAT,
            Action::ChangeFiles(_) => CONTAINERS_FORMAT,
            Action::SetAvailability { availability: Availability::Pause, .. } => IMAGES_FORMAT,
            Action::StopTask { is_moved: true, .. } => IMAGES_FORMAT,
            Action::StartRun { .. } | Action::StopRun { .. } | Action::StopTask { .. } => JOBS_FORMAT,
            Action::RollBackService { .. } | Action::SetUpdatePaused { .. } => REVISIONS_FORMAT,
            Action::StopFreeze
            | Action::IssueClient { .. }
            | Action::RevokeClient { .. }
            | Action::RevokeNode { .. }
            | Action::SetNodeLabels { .. } => BOUNDED_FORMAT,
            Action::CreateService { spec, note, .. } => spec.format().max(note.format()),
            Action::UpdateService { force: true, spec, .. } => spec.format().max(REVISIONS_FORMAT),
            Action::UpdateService { spec, note, .. } => spec.format().max(note.format()),
            Action::RestoreServices { changes, note } => {
                let specs = changes.iter().filter_map(|change| change.spec.as_ref());
                specs
                    .map(|spec| spec.format())
                    .fold(if note.is_empty() { FIRST_FORMAT } else { STACKS_FORMAT }, u8::max)
            }
            Action::Plan { steps } => steps.iter().map(Versioned::format).max().unwrap_or(FIRST_FORMAT),
            _ => FIRST_FORMAT,
        }
    }
}

impl Versioned for Step {
    fn format(&self) -> u8 {
        match self {
            Self::CreateTask(new) if new.spec_version.is_some() => STACKS_FORMAT,
            Self::StartRun { .. } | Self::FinishRun { .. } => JOBS_FORMAT,
            Self::PauseUpdate { .. } => MODES_FORMAT,
            Self::CompleteUpdate { .. } | Self::FailUpdate { .. } => REVISIONS_FORMAT,
            _ => FIRST_FORMAT,
        }
    }
}

impl Versioned for ChangeNote {
    fn format(&self) -> u8 {
        if self.is_empty() { FIRST_FORMAT } else { REVISIONS_FORMAT }
    }
}
