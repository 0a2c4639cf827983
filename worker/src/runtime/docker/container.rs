//! Converts a task into a container's configuration, and the daemon's answers back into an observed task.

mod agent_mounts;
pub(super) mod create;
mod dry_start;
pub(crate) mod fence;
pub(super) mod fill;
pub(super) mod followers;
pub(super) mod foreign;
pub(super) mod forgotten;
pub(super) mod inner_points;
pub(super) mod inspect;
pub(super) mod labels;
pub(super) mod log_server;
mod permit;
mod ports;
pub(super) mod redis_log;
mod resolver;
pub(super) mod resume;
pub(super) mod seeds;
pub(super) mod settings;
pub(super) mod stop;
pub(super) mod subpaths;
mod trial_start;
pub(super) mod volume_access;
mod volume_owners;

use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, ContainerState, ContainerStateStatusEnum, ContainerSummary,
    ContainerSummaryStateEnum, HealthConfig, HostConfig, Mount, PortBinding, PortMap,
};
use goat_core::model::{NodeId, Resources};
use goat_proto::convert::WireEnum;
use goat_system::clock;

use super::super::{Error, ObservedState, ObservedTask};
use super::daemon::clamp_end_ms;
use super::daemon::daemon_info;
use super::options::{self, non_empty, non_empty_list};
use super::{DockerRuntime, volumes};
use crate::task::{Exit, StartRequest, TaskMeta, files};
use labels::Limits;

/// Swarm's name if Docker's clients know the service by another name than GOAT, so that `docker ps -f name=shop_web` finds the
/// container. Otherwise [`own_name`], on which scripts for released versions rely.
pub(super) fn name(request: &StartRequest) -> String {
    if request.names().is_renamed() { request.swarm_name() } else { own_name(&request.meta) }
}

/// The name that released versions gave every container.
pub(super) fn own_name(meta: &TaskMeta) -> String {
    format!("goat-{}-{}-{}", meta.service, meta.slot, meta.task)
}

/// The configuration of the container. `cpus` is the number of the daemon's CPUs, if known: Docker rejects a higher
/// limit, which would not limit anything.
pub(super) fn body(request: &StartRequest, node: NodeId, cpus: Option<u64>) -> ContainerCreateBody {
    let spec = &request.spec;
    let ports =
        spec.ports.iter().map(|port| format!("{}/{}", port.container_port, port.protocol.wire_name())).collect();
    let host_config = host_config(request, cpus);
    let mut labels = labels::write(request, node);
    labels::write_limits(&mut labels, Limits::of(&host_config));
    labels.extend(volumes::paths_label(request));
    let options = &spec.container;
    ContainerCreateBody {
        user: non_empty(&options.user),
        working_dir: non_empty(&options.workdir),
        hostname: non_empty(&request.expand(&options.hostname)),
        domainname: non_empty(&options.domainname),
        tty: options.tty.then_some(true),
        open_stdin: options.stdin_open.then_some(true),
        networking_config: options::networking_config(options),
        stop_signal: non_empty(&options.stop_signal),
        image: Some(spec.image.clone()),
        entrypoint: non_empty_list(&spec.command),
        cmd: non_empty_list(&spec.args),
        env: Some(request.environment().iter().map(|(key, value)| format!("{key}={value}")).collect()),
        labels: Some(labels),
        exposed_ports: (!spec.ports.is_empty()).then_some(ports),
        // The agent runs the image's HEALTHCHECK, so Docker must not.
        healthcheck: Some(HealthConfig { test: Some(vec!["NONE".into()]), ..HealthConfig::default() }),
        // Used by `docker stop`.
        stop_timeout: Some(request.meta.stop_grace_ms.div_ceil(1_000) as i64),
        host_config: Some(host_config),
        ..ContainerCreateBody::default()
    }
}

/// The number of the daemon's CPUs if the task has a CPU limit, since Docker rejects limits above it.
pub(super) async fn daemon_cpus_for(runtime: &DockerRuntime, request: &StartRequest) -> Result<Option<u64>, Error> {
    if request.spec.limits.cpu_millis == 0 {
        return Ok(None);
    }
    Ok(daemon_info::daemon_info(runtime).await?.cpus)
}

fn host_config(request: &StartRequest, cpus: Option<u64>) -> HostConfig {
    let spec = &request.spec;
    let Resources { memory_bytes, cpu_millis, .. } = spec.limits;
    let cpu_millis = cpus.map_or(cpu_millis, |cpus| cpu_millis.min(cpus.saturating_mul(1_000)));
    let memory = (memory_bytes > 0).then(|| i64::try_from(memory_bytes).unwrap_or(i64::MAX));
    let mounts = spec
        .mounts
        .iter()
        .filter(|mount| !request.arriving_volumes.contains(&request.source_of(mount)))
        .map(|mount| volumes::with_labels(options::mount(mount, request.source_of(mount)), mount, request))
        .chain(file_mounts(request));
    HostConfig {
        memory,
        // The same value disables swap; the memory limit would otherwise not be effective.
        memory_swap: Some(spec.container.memory_swap_bytes).filter(|bytes| *bytes != 0).or(memory),
        device_requests: spec.container.nvidia_gpus.then(|| vec![options::gpus(request.units_of("gpu"))]),
        nano_cpus: (cpu_millis > 0).then(|| i64::try_from(cpu_millis.saturating_mul(1_000_000)).unwrap_or(i64::MAX)),
        port_bindings: (!spec.ports.is_empty()).then(|| port_bindings(request)),
        mounts: Some(mounts.collect::<Vec<_>>()).filter(|mounts| !mounts.is_empty()),
        init: spec.init.then_some(true),
        pids_limit: (spec.pids_limit() > 0).then(|| spec.pids_limit().into()),
        restart_policy: Some(fence::NO_RESTARTS),
        ..options::host_config(&spec.container)
    }
}

/// The mounts of secrets, configs and sent files.
fn file_mounts(request: &StartRequest) -> impl Iterator<Item = Mount> {
    let files = files::dir_of(request.node_id, request.meta.task);
    let mounted = request.spec.files.iter().enumerate().filter(|(_, file)| !file.is_variable && !request.is_seed(file));
    mounted.map(move |(at, file)| options::runnable_file_mount(&files.join(at.to_string()), &file.target))
}

fn port_bindings(request: &StartRequest) -> PortMap {
    let mut bindings = PortMap::new();
    for port in &request.spec.ports {
        let inside = format!("{}/{}", port.container_port, port.protocol.wire_name());
        let outside = PortBinding {
            host_ip: Some(port.host_ip.unwrap_or(request.address).to_string()),
            host_port: Some(port.host_port.to_string()),
        };
        bindings.entry(inside).or_default().get_or_insert_default().push(outside);
    }
    bindings
}

/// `None` if the container does not belong to a task.
pub(super) fn from_summary(summary: ContainerSummary) -> Option<ObservedTask> {
    use ContainerSummaryStateEnum as Listed;
    let state = summary.state?;
    let state = match state {
        Listed::CREATED => ObservedState::Created,
        Listed::RUNNING | Listed::PAUSED | Listed::RESTARTING | Listed::STOPPING => ObservedState::Running {
            started_at_ms: summary.created.map_or(0, |seconds| seconds.max(0) as u64 * 1_000),
            is_paused: state == Listed::PAUSED,
        },
        Listed::EXITED | Listed::STOPPED | Listed::DEAD => ObservedState::Ended(None),
        // A container that is being removed counts as gone.
        Listed::REMOVING | Listed::EMPTY => return None,
    };
    Some(ObservedTask { meta: labels::read(&summary.labels?)?, container_id: summary.id?, state })
}

/// `None` if the container does not belong to a task.
pub(super) fn from_inspect(response: ContainerInspectResponse) -> Option<ObservedTask> {
    use ContainerStateStatusEnum as Status;
    let inspected = response.state?;
    let state = match inspected.status? {
        Status::CREATED => ObservedState::Created,
        Status::EXITED | Status::STOPPED | Status::DEAD => ObservedState::Ended(Some(exit(&inspected))),
        status => ObservedState::Running {
            started_at_ms: time_ms(inspected.started_at.as_deref()).unwrap_or(0),
            is_paused: status == Status::PAUSED,
        },
    };
    Some(ObservedTask { meta: labels::read(&response.config?.labels?)?, container_id: response.id?, state })
}

fn exit(state: &ContainerState) -> Exit {
    Exit {
        code: state.exit_code.and_then(|code| i32::try_from(code).ok()),
        is_oom: state.oom_killed.unwrap_or(false),
        at_ms: clamp_end_ms(time_ms(state.finished_at.as_deref()).unwrap_or(u64::MAX)),
        ..Exit::default()
    }
}

fn time_ms(text: Option<&str>) -> Option<u64> {
    clock::parse_time_ms(text?)
}

#[cfg(test)]
mod tests {
    use bollard::models::RestartPolicyNameEnum;
    use goat_core::model::{Port, Protocol, ServiceSpec};

    use super::*;
    use crate::task::samples::request;

    #[test]
    fn only_a_service_with_a_name_of_docker_has_containers_with_the_names_of_swarm() {
        let mut request = request(5, ServiceSpec::default());
        request.meta.service = "shop-web".into();
        let own = format!("goat-shop-web-{}-{}", request.meta.slot, request.meta.task);
        let mut name_with = |docker_name: Option<&str>| {
            request.docker_name = docker_name.map(str::to_owned);
            name(&request)
        };
        assert_eq!(name_with(None), own);
        assert_eq!(name_with(Some("shop-web.node.id")), own);
        assert_eq!(name_with(Some("shop_web.1.id")), "shop_web.1.id");
    }

    #[test]
    fn a_container_is_configured_as_its_spec_says() {
        let spec = ServiceSpec {
            image: "echo:1".into(),
            args: vec!["-v".into()],
            limits: Resources { cpu_millis: 2_500, memory_bytes: 64 << 20, disk_bytes: 0 },
            ports: vec![Port { host_port: 8080, container_port: 80, protocol: Protocol::Udp, host_ip: None }],
            ..ServiceSpec::default()
        };
        let request = request(5, spec);
        let host_of = |cpus| body(&request, NodeId::from_bits(1), cpus).host_config.expect("set");
        assert_eq!(host_of(Some(4)).nano_cpus, Some(2_500_000_000));
        assert_eq!(host_of(Some(2)).nano_cpus, Some(2_000_000_000), "Docker rejects a limit above its CPUs");
        let body = body(&request, NodeId::from_bits(1), None);
        assert_eq!((body.entrypoint, body.cmd), (None, Some(vec!["-v".to_owned()])));
        let healthcheck = body.healthcheck.and_then(|healthcheck| healthcheck.test).expect("set");
        assert_eq!(healthcheck, ["NONE"], "the image's own health check is off");
        let host = body.host_config.expect("set");
        assert_eq!(
            (host.memory, host.memory_swap, host.nano_cpus),
            (Some(64 << 20), Some(64 << 20), Some(2_500_000_000))
        );
        let bindings = host.port_bindings.expect("set");
        let binding = &bindings["80/udp"].as_ref().expect("bound")[0];
        assert_eq!((binding.host_ip.as_deref(), binding.host_port.as_deref()), (Some("127.0.0.9"), Some("8080")));
        let log = host.log_config.and_then(|log| log.config).expect("set");
        assert_eq!(
            (log["max-size"].as_str(), log["max-file"].as_str()),
            ("10m", "3"),
            "earlier output is kept when a file is full"
        );
        assert_eq!(host.restart_policy.and_then(|policy| policy.name), Some(RestartPolicyNameEnum::NO));
    }
}
