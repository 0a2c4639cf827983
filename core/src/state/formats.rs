//! The oldest format that can hold a row or a part of a command. That of an action is in `actions.rs`.
//!
//! Every variant is named here. A default would send a new one to managers that cannot read it.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use super::SettingsChange;
use super::command::{AccessChange, Command, FileChange, Outcome, Step};
use crate::codec::{FIRST_FORMAT, LIVES_FORMAT, SAFETY_FORMAT, SECOND_RELEASE_FORMAT, Versioned, is_default};
use crate::model::audit::AuditEntry;
use crate::model::backup::{BackupSettings, CompletedBackup, VolumeBackups};
use crate::model::certificate::{Certificate, CertificateChange};
use crate::model::network::NetworkChange;
use crate::model::notice::{Notice, NoticeKind, Webhook, WebhookChange};
use crate::model::route::RouteSettings;
use crate::model::transfer::{Transfer, TransferChange, TransferWork};
use crate::model::{
    Availability, Cause, ChangeNote, Comparison, Constraint, ContainerOptions, HealthCheck, ImageChange, Inventory,
    KeyRing, Mode, Mount, Node, Placement, Protocol, PullPolicy, PushedImage, ServiceSpec, Task, UpdateOrder,
    UpdatePolicy, Volume, volume,
};

/// Implements [`Versioned`] for rows that need the same format whatever they contain.
macro_rules! fixed_format {
    ($format:ident: $($row:ty),+) => {$(
        impl Versioned for $row {
            fn format(&self) -> u8 {
                $format
            }
        }
    )+};
}

fixed_format!(SECOND_RELEASE_FORMAT: KeyRing);
fixed_format!(SAFETY_FORMAT: AuditEntry, Certificate, PushedImage, RouteSettings, Webhook);

/// Implements [`Versioned`] for enums whose variants need the same format whatever they contain.
macro_rules! format_by_variant {
    ($($type:ident { $($($variant:ident)|+ => $format:ident,)+ })+) => {$(
        impl Versioned for $type {
            fn format(&self) -> u8 {
                match self {
                    $($(Self::$variant { .. })|+ => $format,)+
                }
            }
        }
    )+};
}

format_by_variant! {
    AccessChange { IssueClient | SetGrant | Record => SAFETY_FORMAT, }
    Availability {
        Active | Drain => FIRST_FORMAT,
        Pause => SECOND_RELEASE_FORMAT,
    }
    CertificateChange { SetAccountKey | Upload | Remove | Retry | BeginOrder | CompleteOrder | Fail => SAFETY_FORMAT, }
    FileChange {
        SetKey | Create | Remove | RotateKey | Reencrypt => SECOND_RELEASE_FORMAT,
        SetLabels => SAFETY_FORMAT,
    }
    ImageChange { Add | Remove | SetKeepers | Report | Collect => SAFETY_FORMAT, }
    NetworkChange { Create | Remove => SECOND_RELEASE_FORMAT, }
    NoticeKind {
        NodeLost | LeaderLost | NoLeader | UpdateFailed | RunFailed => SAFETY_FORMAT,
        BackupFailed | BackupLate | CertificateExpiring | Test => SAFETY_FORMAT,
        BackupShrunk | BackupWarned => LIVES_FORMAT,
    }
    WebhookChange { Set | Remove | Test | SetLeader | Announce | Withdraw | Delivered | Failed => SAFETY_FORMAT, }
}

impl Versioned for Notice {
    fn format(&self) -> u8 {
        self.alert.kind.format()
    }
}

impl Versioned for BackupSettings {
    fn format(&self) -> u8 {
        if self.load_command.is_empty() { SAFETY_FORMAT } else { LIVES_FORMAT }
    }
}

impl Versioned for VolumeBackups {
    fn format(&self) -> u8 {
        let has_results = |last: &CompletedBackup| {
            last.earlier_bytes > 0 || !last.output.is_empty() || last.has_other_command || !last.warning.is_empty()
        };
        if self.life.is_some()
            || !self.dump_mounts.is_empty()
            || self.given_up_at_ms > 0
            || !self.incomplete.is_empty()
            || self.saved_copy.is_some()
            || self.former_store.is_some()
            || self.failure.as_ref().is_some_and(|failure| failure.has_other_method)
            || self.last.as_ref().is_some_and(has_results)
        {
            LIVES_FORMAT
        } else {
            self.settings.format()
        }
    }
}

impl Versioned for TransferWork {
    fn format(&self) -> u8 {
        match self {
            Self::Move { .. } | Self::Restore { .. } | Self::Load { .. } => SAFETY_FORMAT,
            Self::Backup(settings) => settings.format(),
            Self::Import { .. } => LIVES_FORMAT,
        }
    }
}

impl Versioned for Transfer {
    fn format(&self) -> u8 {
        let has_later_field = !self.successors.is_empty()
            || self.is_confirmed
            || self.is_extra
            || self.creates_volume
            || self.has_outdated_settings
            || self.earlier_backups.is_some()
            || !self.live_homes.is_empty()
            || self.progress.has_results();
        if has_later_field { LIVES_FORMAT } else { self.work.format() }
    }
}

impl Versioned for TransferChange {
    fn format(&self) -> u8 {
        match self {
            Self::Start { is_confirmed: true, .. } | Self::Proceed { .. } => LIVES_FORMAT,
            Self::Start { work, .. } => work.format(),
            Self::Report { progress, .. } | Self::Complete { progress, .. } if progress.has_results() => LIVES_FORMAT,
            Self::SetBackups { settings: Some(settings), .. } => settings.format(),
            Self::StartScheduled { .. }
            | Self::Report { .. }
            | Self::Complete { .. }
            | Self::Fail { .. }
            | Self::Cancel { .. }
            | Self::SetBackups { settings: None, .. } => SAFETY_FORMAT,
        }
    }
}

impl Versioned for SettingsChange {
    fn format(&self) -> u8 {
        let Self { auto_rebalance: _, allow_privileged: _, share_docker_api, is_docker_api_read_only, routes } = self;
        let has_later_setting = share_docker_api.is_some() || is_docker_api_read_only.is_some() || routes.is_some();
        if has_later_setting { SAFETY_FORMAT } else { SECOND_RELEASE_FORMAT }
    }
}

impl Versioned for ServiceSpec {
    /// Older builds would lose options that they do not know.
    fn format(&self) -> u8 {
        match self {
            _ if self.mounts.iter().any(|mount| !mount.subpath.is_empty()) => LIVES_FORMAT,
            _ if self.container.format() >= SAFETY_FORMAT => self.container.format(),
            _ if self.needs_current_agent() => SAFETY_FORMAT,
            _ if !self.placement.after.is_empty() || !self.placement.near_volumes.is_empty() => SAFETY_FORMAT,
            _ if self.health.as_ref().is_some_and(|health| health.timeout_ms > health.interval_ms) => SAFETY_FORMAT,
            _ if self.mounts.iter().any(|mount| mount.is_shared) => SAFETY_FORMAT,
            _ if [self.update, self.rollback].iter().any(|policy| needs_handovers(self, policy)) => SAFETY_FORMAT,
            _ if self.job.as_ref().is_some_and(|job| job.time_limit_ms > 0) => SAFETY_FORMAT,
            _ if exceeds_first_format(self) => SECOND_RELEASE_FORMAT,
            _ => FIRST_FORMAT,
        }
    }
}

fn needs_handovers(spec: &ServiceSpec, policy: &UpdatePolicy) -> bool {
    policy.progress_deadline_ms.is_some() || (spec.mode == Mode::Global && policy.order == UpdateOrder::StartFirst)
}

fn exceeds_first_format(spec: &ServiceSpec) -> bool {
    let Placement { constraints, spread_over, auto_rebalance, affinities, allow_empty_volumes, .. } = &spec.placement;
    // The first release looks for labels with these names.
    let is_later_constraint =
        |on: &Constraint| on.comparison != Comparison::Equal || matches!(on.label.as_str(), "node.id" | "node.role");
    let is_later_mount =
        |mount: &Mount| mount.tmpfs.is_some() || mount.volume.is_some() || !mount.propagation.is_empty();
    spec.mode == Mode::Global
        || spec.job.is_some()
        || spec.update != UpdatePolicy::default()
        || spec.rollback != UpdatePolicy::default()
        || spec.image_digest.is_some()
        || spec.pull != PullPolicy::default()
        || spec.init
        || spec.pids_limit.is_some()
        || spec.container != ContainerOptions::default()
        || spec.health.as_ref().is_some_and(HealthCheck::has_later_options)
        || !spec.files.is_empty()
        || !spec.annotations.is_empty()
        || !spec.generic_resources.is_empty()
        || spec.mounts.iter().any(is_later_mount)
        || spec.ports.iter().any(|port| port.host_ip.is_some() || port.protocol == Protocol::Sctp)
        || spec.uses_cluster_networks()
        || spec.routing != Default::default()
        || constraints.iter().any(is_later_constraint)
        || !spread_over.is_empty()
        || !affinities.is_empty()
        || auto_rebalance.is_some()
        || *allow_empty_volumes
}

impl Versioned for Volume {
    fn format(&self) -> u8 {
        let names_use = self.is_untied || self.is_only_read || self.last_use.0 > 0 || self.has_unknown_user;
        if self.life.is_some() || self.is_diverged || names_use || self.is_marked || !self.stack.is_empty() {
            return LIVES_FORMAT;
        }
        let is_path = volume::split_path_record(&self.name).is_some();
        if self.is_unconfirmed || self.is_spare || is_path { SAFETY_FORMAT } else { SECOND_RELEASE_FORMAT }
    }
}

impl Versioned for Task {
    fn format(&self) -> u8 {
        match self {
            _ if self.lease != Default::default() || self.handover.is_some() => SAFETY_FORMAT,
            _ if self.cause == Cause::Transfer || self.stop_cause == Some(Cause::Transfer) => SAFETY_FORMAT,
            _ if !self.addresses.is_empty() || !self.units.is_empty() => SECOND_RELEASE_FORMAT,
            _ if self.run > 0 || self.running_since_ms.is_some() => SECOND_RELEASE_FORMAT,
            _ => FIRST_FORMAT,
        }
    }
}

impl Versioned for Inventory {
    fn format(&self) -> u8 {
        if self.images.iter().any(|image| !image.volumes.is_empty()) { LIVES_FORMAT } else { FIRST_FORMAT }
    }
}

impl Versioned for Node {
    fn format(&self) -> u8 {
        match self {
            _ if self.inventory.format() > FIRST_FORMAT => self.inventory.format(),
            _ if self.given_up_at_ms.is_some() => SAFETY_FORMAT,
            _ if self.availability == Availability::Pause || self.number > 0 => SECOND_RELEASE_FORMAT,
            _ => FIRST_FORMAT,
        }
    }
}

impl Versioned for Outcome {}

impl Versioned for Command {
    fn format(&self) -> u8 {
        self.action.format()
    }
}

pub(super) fn of_found_volumes(found: &[volume::FoundVolume]) -> u8 {
    if found.iter().any(volume::FoundVolume::has_records) { LIVES_FORMAT } else { SAFETY_FORMAT }
}

impl Versioned for Step {
    fn format(&self) -> u8 {
        match self {
            Self::CreateTask(new) if new.handover.is_some() => SAFETY_FORMAT,
            Self::FollowSchedule { .. } | Self::RewindSchedule { .. } => SAFETY_FORMAT,
            Self::SetLease { .. } | Self::StopIncumbent { .. } => SAFETY_FORMAT,
            Self::CreateTask(new) if new.spec_version.is_some() => SECOND_RELEASE_FORMAT,
            Self::StartRun { .. } | Self::FinishRun { .. } => SECOND_RELEASE_FORMAT,
            Self::PauseUpdate { .. } | Self::CompleteUpdate { .. } | Self::FailUpdate { .. } => SECOND_RELEASE_FORMAT,
            Self::CreateTask(..)
            | Self::Assign { .. }
            | Self::SetPendingReason { .. }
            | Self::SetDesired { .. }
            | Self::DeleteTask { .. }
            | Self::DeleteService { .. } => FIRST_FORMAT,
        }
    }
}

impl Versioned for ChangeNote {
    fn format(&self) -> u8 {
        if is_default(self) { FIRST_FORMAT } else { SECOND_RELEASE_FORMAT }
    }
}
