//! The cluster as a whole: `/_ping`, `/version`, `/info` and `/swarm`. The first three answer without a leader.

use std::ops::RangeInclusive;

use bollard_stubs::models as docker;
use goat_core::model::image::architecture;
use goat_core::model::network::VXLAN_PORT;
use goat_core::model::{Manager, Resources, TaskState};
use goat_core::state::{Rotation, State};
use goat_proto::v1;
use goat_proto::v1::identity_server::Identity as _;
use http::{HeaderValue, StatusCode};
use serde_json::json;
use tonic::Status;

use super::nodes::{host_of, manager_ids};
use super::request::Call;
use super::response::{self, Reply, time, value, version as object_version};
use super::{keys, new_request_id, out_of_sequence};

/// The minor versions of the API: from the first with services to the newest whose fields the routes fill.
pub(super) const API_VERSIONS: RangeInclusive<u32> = 24..=53;
const VERSION: &str = concat!("goat-", env!("CARGO_PKG_VERSION"));

pub(super) async fn ping(_: Call) -> Reply {
    let mut response = response::bytes(StatusCode::OK, "text/plain; charset=utf-8", "OK");
    response.headers_mut().insert("swarm", HeaderValue::from_static("active/manager"));
    response.headers_mut().insert("cache-control", HeaderValue::from_static("no-cache, no-store, must-revalidate"));
    Ok(response)
}

pub(super) async fn version(_: Call) -> Reply {
    let [min, max] = [API_VERSIONS.start(), API_VERSIONS.end()].map(|minor| format!("1.{minor}"));
    let (os, arch) = (std::env::consts::OS.to_owned(), architecture(std::env::consts::ARCH).to_owned());
    let details = [("ApiVersion", &max), ("MinAPIVersion", &min), ("Os", &os), ("Arch", &arch)];
    let details = Some(details.map(|(key, value)| (key.to_owned(), value.clone())).into());
    response::ok(&value(&docker::SystemVersion {
        platform: Some(docker::SystemVersionPlatform { name: "GOAT".into() }),
        components: Some(vec![docker::SystemVersionComponents {
            name: "Engine".into(),
            version: VERSION.into(),
            details,
        }]),
        version: Some(VERSION.into()),
        api_version: Some(max),
        min_api_version: Some(min),
        os: Some(os),
        arch: Some(arch),
        ..Default::default()
    }))
}

fn cluster_info(state: &State) -> docker::ClusterInfo {
    let (security, created_at_ms) = (state.security(), state.managers().map(|row| row.joined_at_ms).min());
    let auto_lock_managers = Some(state.key_ring().is_some_and(|keys| keys.autolock));
    docker::ClusterInfo {
        id: state.cluster_id().map(|id| id.to_string()),
        version: object_version(security.map_or(0, |security| security.version.0)),
        created_at: created_at_ms.map(time),
        updated_at: created_at_ms.map(time),
        spec: Some(docker::SwarmSpec {
            name: Some("default".into()),
            labels: Some(Default::default()),
            encryption_config: Some(docker::SwarmSpecEncryptionConfig { auto_lock_managers }),
            // GOAT has other settings.
            task_defaults: Some(Default::default()),
            raft: Some(Default::default()),
            orchestration: Some(Default::default()),
            dispatcher: Some(Default::default()),
            ca_config: Some(Default::default()),
        }),
        tls_info: Some(docker::TlsInfo {
            trust_root: security.map(|row| row.trusted_certificates()),
            ..Default::default()
        }),
        default_addr_pool: Some(vec!["10.0.0.0/8".into()]),
        subnet_size: Some(16),
        data_path_port: Some(VXLAN_PORT.into()),
        root_rotation_in_progress: Some(security.is_some_and(|security| security.rotation() != Rotation::None)),
    }
}

fn swarm_info(state: &State, own: u64, has_leader: bool, is_locked: bool) -> docker::SwarmInfo {
    let ids = manager_ids(state);
    let peer = |(row, id): &(&Manager, String)| docker::PeerNode {
        node_id: Some(id.clone()),
        addr: Some(row.address.clone()),
    };
    let without_worker = ids.iter().filter(|(_, id)| id.parse().ok().and_then(|id| state.node(id)).is_none());
    docker::SwarmInfo {
        node_id: ids.iter().find(|(row, _)| row.id == own).map(|(_, id)| id.clone()),
        node_addr: state.manager(own).map(|row| host_of(&row.address).into()),
        local_node_state: Some(if is_locked { docker::LocalNodeState::LOCKED } else { docker::LocalNodeState::ACTIVE }),
        control_available: Some(true),
        error: Some(if has_leader { "" } else { "no manager leads at present" }.into()),
        nodes: Some((state.nodes().len() + without_worker.count()) as i64),
        managers: Some(ids.len() as i64),
        remote_managers: Some(ids.iter().map(peer).collect()),
        cluster: Some(cluster_info(state)),
    }
}

/// Containers, CPUs and memory are those of all workers.
pub(super) async fn info(call: Call) -> Reply {
    let group = call.backend.local_group()?;
    let (name, has_leader, is_locked) = (group.name(), group.leader().is_some(), keys::is_locked(&group));
    let state = group.view().read();
    let swarm = swarm_info(&state, group.id(), has_leader, is_locked);
    let total = state.nodes().fold(Resources::ZERO, |sum, node| sum.plus(node.inventory.total));
    let running = state.tasks_by_state().get(&TaskState::Running).map_or(0, |count| *count as i64);
    response::ok(&value(&docker::SystemInfo {
        id: swarm.node_id.clone(),
        name: Some(name),
        server_version: Some(VERSION.into()),
        operating_system: Some("GOAT".into()),
        os_type: Some(std::env::consts::OS.into()),
        architecture: Some(std::env::consts::ARCH.into()),
        containers: Some(running),
        containers_running: Some(running),
        ncpu: (total.cpu_millis / 1_000).try_into().ok(),
        mem_total: total.memory_bytes.try_into().ok(),
        system_time: Some(time(goat_system::clock::now_ms())),
        index_server_address: Some("https://index.docker.io/v1/".into()),
        experimental_build: Some(false),
        containers_paused: Some(0),
        containers_stopped: Some(0),
        labels: Some(Vec::new()),
        plugins: Some(docker::PluginsInfo {
            volume: Some(vec!["local".into()]),
            network: Some(["bridge", "host", "null", "overlay"].map(str::to_owned).into()),
            ..Default::default()
        }),
        swarm: Some(swarm),
        ..Default::default()
    }))
}

async fn join_token(call: &Call, role: &str, rotate: bool) -> Result<String, Status> {
    let request = v1::GetJoinTokenRequest { request_id: new_request_id(), role: role.into(), rotate };
    Ok(call.rpc(request, |request| call.backend.identity.get_join_token(request)).await?.token)
}

pub(super) async fn inspect(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let mut swarm = value(&cluster_info(&group.view().read()));
    if call.context.grant()?.is_admin() && group.view().read().security().is_some() {
        let (worker, manager) = (join_token(&call, "worker", false).await?, join_token(&call, "manager", false).await?);
        swarm["JoinTokens"] = json!({ "Worker": worker, "Manager": manager });
    }
    response::ok(&swarm)
}

/// Refuses changes of a spec other than that of autolock. Parts that the client has left out stay as they are.
fn check_spec(wanted: &docker::SwarmSpec, current: &docker::SwarmSpec) -> Result<(), Status> {
    let (wanted, current) = (value(wanted), value(current));
    let is_changed = |(key, value): &(&String, &serde_json::Value)| {
        *key != "EncryptionConfig" && current[key] != **value && !super::json::is_zero(value)
    };
    let Some((field, _)) = wanted.as_object().into_iter().flatten().find(is_changed) else { return Ok(()) };
    let remedy = match field.as_str() {
        "CAConfig" => "use `goatctl cluster ca rotate`",
        _ => "see `goatctl cluster settings` and the options of goat-manager",
    };
    Err(Status::unimplemented(format!("{field} cannot be changed through this API: {remedy}")))
}

/// Returns the audit's words for a refusal of [`update`].
pub(super) fn update_words(call: &Call) -> String {
    let replaces_token = call.flag("rotateWorkerToken") || call.flag("rotateManagerToken");
    if replaces_token { "cluster join-token" } else { "cluster rotate-key" }.into()
}

/// Switches autolock, and replaces the unlock key and the join tokens.
pub(super) async fn update(call: Call) -> Reply {
    let (wanted, group) =
        (call.json::<Option<docker::SwarmSpec>>(&[])?.unwrap_or_default(), call.backend.group().await?);
    let current = cluster_info(&group.view().read());
    if current.version != object_version(call.number("version")?) {
        return Err(out_of_sequence());
    }
    let current = current.spec.unwrap_or_default();
    check_spec(&wanted, &current)?;
    let [wanted, is_on] = [wanted, current].map(|spec| spec.encryption_config?.auto_lock_managers);
    let wanted = wanted.or(is_on);
    if wanted != is_on || (wanted == Some(true) && call.flag("rotateManagerUnlockKey")) {
        keys::set_autolock(&call, wanted == Some(true)).await?;
    }
    for (_, role) in
        [("rotateWorkerToken", "worker"), ("rotateManagerToken", "manager")].iter().filter(|(flag, _)| call.flag(flag))
    {
        join_token(&call, role, true).await?;
    }
    response::empty(StatusCode::OK)
}
