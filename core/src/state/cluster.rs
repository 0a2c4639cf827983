//! Applying commands about the whole cluster: its id, the format in use, and freezes. A freeze announces an outage of
//! the managers; leases then last as long as the outage, so that no leased task is stopped.

use serde::{Deserialize, Serialize};

use super::apply::{Apply, ApplyResult, check_version};
use super::command::{Answer, Refusal};
use super::{State, nodes};
use crate::codec::{LIVES_FORMAT, SAFETY_FORMAT, SECOND_RELEASE_FORMAT, is_default};
use crate::model::route::RouteSettingsChange;
use crate::model::{ClusterId, Version};

const MAX_FREEZE_MS: u64 = 24 * 3_600_000;

/// An announced outage of the managers. Leases last longer during it (see `lease`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freeze {
    #[serde(rename = "for_ms")]
    pub duration_ms: u64,
    /// By the replicated clock (Unix ms), for display. Leaders measure the freeze with their own clocks.
    pub began_at_ms: u64,
    /// The version at which it began.
    pub version: Version,
    /// Whether new leases have their ordinary length again. Longer ones may still exist: the leader waits until their
    /// workers confirm shorter ones, or until the freeze would have ended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stopped: bool,
}

/// The policies that operators set for all services.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Applies to services that do not set [`auto_rebalance`](crate::model::Placement::auto_rebalance) themselves.
    pub auto_rebalance: bool,
    /// Whether new and changed services may be [privileged](crate::model::ContainerOptions::is_privileged).
    pub allow_privileged: bool,
    /// Whether tasks on the machines of managers get the cluster's Docker API through a mount of Docker's socket.
    #[serde(skip_serializing_if = "is_default")]
    pub share_docker_api: bool,
    /// Whether those tasks are viewers instead of administrators.
    #[serde(skip_serializing_if = "is_default")]
    pub is_docker_api_read_only: bool,
}

/// A change of [`Settings`]. `None` keeps a value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsChange {
    pub auto_rebalance: Option<bool>,
    pub allow_privileged: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share_docker_api: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_docker_api_read_only: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routes: Option<Box<RouteSettingsChange>>,
}

impl State {
    /// Whether a worker may use the Docker API as a client. Only an operator can give it the label of a manager's machine.
    pub fn shares_docker_api_with(&self, node: crate::model::NodeId) -> bool {
        let is_on_manager = |node: &crate::model::Node| node.labels.contains_key(crate::model::MANAGER_LABEL);
        self.settings().share_docker_api && self.node(node).is_some_and(is_on_manager)
    }
}

pub(super) fn change_settings(apply: &mut Apply<'_>, change: &SettingsChange) -> ApplyResult {
    if let Some(change) = &change.routes {
        super::routes::change_settings(apply, change)?;
        super::routes::certificates::drop_unused_account(apply);
    }
    let settings = &mut apply.state.meta.settings;
    settings.auto_rebalance = change.auto_rebalance.unwrap_or(settings.auto_rebalance);
    settings.allow_privileged = change.allow_privileged.unwrap_or(settings.allow_privileged);
    settings.share_docker_api = change.share_docker_api.unwrap_or(settings.share_docker_api);
    settings.is_docker_api_read_only = change.is_docker_api_read_only.unwrap_or(settings.is_docker_api_read_only);
    apply.changes.security |= change.share_docker_api.or(change.is_docker_api_read_only).is_some();
    apply.rows.push(State::meta_row(&apply.state.meta));
    Ok(Answer::Nothing)
}

pub(super) fn init_cluster(apply: &mut Apply<'_>, id: ClusterId) -> ApplyResult {
    if let Some(id) = apply.state.meta.cluster {
        return Err(Refusal::ClusterExists { id });
    }
    apply.state.meta.cluster = Some(id);
    apply.rows.push(State::meta_row(&apply.state.meta));
    Ok(Answer::Cluster { id })
}

pub(super) fn set_format(apply: &mut Apply<'_>, format: u8) -> ApplyResult {
    let found = apply.state.format();
    if format <= found {
        return Err(Refusal::Impossible { what: format!("the cluster uses format {found} already") });
    }
    apply.state.meta.format = Some(format);
    let reaches = |step: u8| found < step && step <= format;
    if reaches(SAFETY_FORMAT) && !apply.state.services.is_empty() {
        apply.state.meta.data_guarded_since_ms = apply.now_ms.saturating_add(1);
    }
    apply.rows.push(State::meta_row(&apply.state.meta));
    if reaches(SECOND_RELEASE_FORMAT) {
        nodes::number_nodes(apply);
        super::volumes::record_existing(apply.state, apply.rows);
    }
    if reaches(SAFETY_FORMAT) {
        super::task_leases::record_existing(apply);
        super::runs::fix_slots_of_active(apply);
    }
    if reaches(LIVES_FORMAT) {
        super::volumes::mark_copies_of_readers(apply.state, apply.rows);
    }
    apply.scale_leases();
    Ok(Answer::Nothing)
}

pub(super) fn freeze(apply: &mut Apply<'_>, duration_ms: u64) -> ApplyResult {
    if duration_ms == 0 || duration_ms > MAX_FREEZE_MS {
        let problem = format!("{duration_ms} ms is not between 1 ms and one day");
        return Err(Refusal::Invalid { field: "for".into(), problem });
    }
    // Leases of an earlier, longer freeze may already be granted and have to be waited for.
    let granted_ms = apply.state.meta.freeze.map_or(0, |freeze| freeze.duration_ms);
    let duration_ms = duration_ms.max(granted_ms);
    set_freeze(apply, Some(Freeze { duration_ms, began_at_ms: apply.now_ms, version: apply.version, stopped: false }))
}

pub(super) fn stop_freeze(apply: &mut Apply<'_>) -> ApplyResult {
    let freeze = current_freeze(apply.state)?;
    set_freeze(apply, Some(Freeze { stopped: true, ..freeze }))
}

pub(super) fn end_freeze(apply: &mut Apply<'_>, seen: Version) -> ApplyResult {
    check_version(seen, current_freeze(apply.state)?.version)?;
    set_freeze(apply, None)
}

fn current_freeze(state: &State) -> Result<Freeze, Refusal> {
    state.freeze().ok_or_else(|| Refusal::Impossible { what: "the cluster is not frozen".into() })
}

fn set_freeze(apply: &mut Apply<'_>, freeze: Option<Freeze>) -> ApplyResult {
    apply.state.meta.freeze = freeze;
    apply.rows.push(State::meta_row(&apply.state.meta));
    Ok(Answer::Nothing)
}

pub(super) fn settle_lease_scale(apply: &mut Apply<'_>, seen: Version) -> ApplyResult {
    let scale = &mut apply.state.meta.lease_scale;
    check_version(seen, scale.version)?;
    scale.awaited = scale.granted;
    apply.rows.push(State::meta_row(&apply.state.meta));
    Ok(Answer::Nothing)
}
