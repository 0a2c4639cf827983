//! Creates a task's container. There is no limit on the time while the daemon answers pings: it fills a new volume with
//! the files of the image first, which may take minutes on a slow disk.

use std::sync::Arc;

use bollard::models::ContainerCreateBody;
use bollard::query_parameters as query;
use goat_core::model::volume::local_mounts;
use goat_core::model::{HealthCheck, HealthProbe, ProbeRequest};
use tracing::warn;

use super::fill::Fill;
use super::{
    agent_mounts, followers, inspect, log_server, permit, ports, redis_log, resolver, resume, seeds, subpaths,
    trial_start, volume_owners,
};
use crate::runtime::docker::daemon::daemon_info::daemon_info;
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::timeouts;
use crate::runtime::docker::{DockerRuntime, container, local_networks, networks, volume_records, volumes};
use crate::runtime::{CreateOutcome, Error};
use crate::task::StartRequest;

/// Implements `Runtime::create`.
pub(crate) async fn create_container(runtime: &DockerRuntime, request: &StartRequest) -> Result<CreateOutcome, Error> {
    let name = container::name(request);
    volumes::check(runtime, request).await?;
    local_networks::check(runtime, request).await?;
    // Docker fills a volume for its first container. The next ones would find some files, and start before the rest is there.
    let names = local_mounts(&request.spec).map(|mount| request.source_of(mount)).collect();
    let fill_locks = runtime.fill_locks.lock_all(&names).await;
    let existing = volume_records::inspect_all(runtime, request).await?;
    runtime.disks.check(request, &existing).await?;
    volume_records::begin_lives(runtime, request, &existing).await;
    if request.is_trial() {
        ports::check_are_free(runtime, request).await?;
    }
    let has_new_volume = names.iter().any(|name| existing.iter().all(|volume| volume.name != *name));
    let mut fill = Fill::prepare(runtime, request, &existing, fill_locks).await?;
    let owners = volume_owners::read(existing).await?;
    if let Some(fill) = &fill {
        subpaths::fill_whole_volumes(runtime, request, fill).await?;
    }
    // Try again after removing a container that never ran and blocked the name.
    for _ in 0..2 {
        let created = create_named(runtime, &name, request, fill.as_ref()).await;
        volume_owners::put_back(&owners, &request.spec.container.user);
        if created.is_ok() && has_new_volume {
            for volume in volume_records::inspect_all(runtime, request).await.unwrap_or_default() {
                volume_records::sync_options(&volume).await;
            }
        }
        if created.is_ok() {
            runtime.unused_volumes.lock().retain(|volume| !names.contains(volume));
            fill = None;
            if request.is_for_transfer() {
                let volumes = resume::local_volumes(runtime, request).await?;
                resume::check_paths(runtime, request, &volumes).await?;
                trial_start::check_successor(runtime, request, &volumes).await?;
            }
            log_server::check_successor(runtime, request).await?;
            redis_log::check_successor(runtime, request, &name).await?;
        }
        let error = match created {
            Ok(handle) if request.is_trial() => return Ok(CreateOutcome::Created { handle }),
            Ok(handle) => {
                return seeds::check(runtime, request).await.map(|()| CreateOutcome::Created { handle });
            }
            Err(error) => error,
        };
        if error.status() != Some(409) {
            return Err(error.into_create_error());
        }
        let Some(observed) = inspect::inspect_by_name(runtime, &name).await? else { continue };
        if observed.meta.task != request.meta.task {
            return Err(error.into_create_error());
        }
        if let Some(outcome) = CreateOutcome::of_existing(observed) {
            return Ok(outcome);
        }
        runtime.free_name(&name).await?;
    }
    Err(Error::Unreachable { problem: format!("the name {name} is still in use") })
}

/// Returns the configuration of the container for this daemon, without its permit.
async fn configure(runtime: &DockerRuntime, request: &StartRequest) -> Result<ContainerCreateBody, Error> {
    let cpus = container::daemon_cpus_for(runtime, request).await?;
    let mut body = networks::with_first_network(container::body(request, runtime.node, cpus), request);
    followers::join_owners(runtime, request, &mut body).await?;
    let host = body.host_config.get_or_insert_default();
    subpaths::configure(runtime, request, host).await?;
    if let Some(socket) = request.cluster_api {
        agent_mounts::replace_docker_socket(host, &socket.path(request.node_id), &runtime.socket);
    }
    let mut has_files = !request.spec.files.is_empty();
    if let Some(server) = resolver::server_in_internal_network(request, host)
        && !daemon_info(runtime).await?.forwards_internal_queries
    {
        match resolver::mount(request, server, host) {
            Ok(()) => has_files = true,
            Err(error) => {
                warn!(task_id = %request.meta.task, %error, "a task may resolve no names; its resolv.conf was not written")
            }
        }
    }
    if has_files && daemon_info(runtime).await?.has_selinux {
        agent_mounts::relabel_files(host, request.node_id);
    }
    Ok(body)
}

async fn create_named(
    runtime: &DockerRuntime,
    name: &str,
    request: &StartRequest,
    fill: Option<&Arc<Fill>>,
) -> Result<String, DockerError> {
    let body = configure(runtime, request).await.map_err(DockerError::Classified)?;
    let client = runtime.client().map_err(DockerError::Classified)?.with_timeout(timeouts::UNLIMITED);
    let create_as_given = async |body| {
        let options = query::CreateContainerOptionsBuilder::default().name(name).build();
        let create = async {
            match fill.cloned() {
                Some(fill) => fill.create_container(runtime, client.clone(), options, body).await,
                None => client.create_container(Some(options), body).await,
            }
        };
        let created = runtime.outage.unless_down(timeouts::PATIENCE, create).await.map_err(DockerError::Classified)?;
        created.map_err(DockerError::from)
    };
    let create = async |body: ContainerCreateBody| match create_as_given(body.clone()).await {
        Err(DockerError::Response { message, .. }) if message.contains(&*resolver::path(request).to_string_lossy()) => {
            warn!(task_id = %request.meta.task, error = message, "a task may resolve no names; Docker must see the agent's /dev/shm");
            create_as_given(resolver::without_mount(body)).await
        }
        created => created,
    };
    let without_permit = |error: &dyn std::fmt::Display| {
        warn!(task_id = %request.meta.task, %error, "a leased task gets no permit; Docker must see the agent's /dev/shm");
    };
    let permit = request.meta.on_disconnect.is_leased().then(|| permit::issue(runtime.node, request.meta.task));
    let created = match permit.and_then(|issued| issued.inspect_err(|error| without_permit(error)).ok()) {
        None => create(body).await,
        Some(permit) => {
            let (mut permitted, source) = (body.clone(), permit.source.clone().unwrap_or_default());
            permitted.host_config.get_or_insert_default().mounts.get_or_insert_default().push(permit);
            match create(permitted).await {
                Err(DockerError::Response { message, .. }) if message.contains(&source) => {
                    without_permit(&message);
                    permit::revoke(runtime.node, request.meta.task);
                    create(body).await
                }
                created => created,
            }
        }
    };
    if !request.spec.mounts.is_empty() {
        runtime.volumes.is_outdated.notify_one();
    }
    let id = created?.id;
    runtime.outage.container_created(&id);
    let replaced = runtime.container_ids.lock().insert(request.meta.task, id.clone());
    if let Some(replaced) = replaced {
        runtime.outage.start_settled(&replaced);
    }
    networks::connect_others(&client, request, &id).await?;
    Ok(id)
}

/// Implements `Runtime::health_check`. The agent runs the image's check itself, with Docker's defaults.
pub(crate) async fn health_check(
    runtime: &DockerRuntime,
    request: &StartRequest,
) -> Result<Option<HealthCheck>, Error> {
    let own = request.meta.health.clone();
    if own.as_ref().map_or(request.spec.container.no_healthcheck, |own| own.probe != HealthProbe::Image) {
        return Ok(own);
    }
    let image = match timeouts::with_timeout(
        timeouts::INSPECT,
        runtime.client()?.inspect_image(&request.spec.image, None::<query::InspectImageOptions>),
    )
    .await
    {
        Err(error) if error.is_not_found() => return Err(Error::ImageMissing),
        found => found.map_err(DockerError::into_create_error)?.config.unwrap_or_default(),
    };
    let check = image.healthcheck.unwrap_or_default();
    let argv = match check.test.as_deref().unwrap_or_default() {
        [form, words @ ..] if form == "CMD" => words.to_vec(),
        [form, words @ ..] if form == "CMD-SHELL" => {
            [&image.shell.unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]), words].concat()
        }
        _ => return Ok(None),
    };
    let positive = |value: Option<i64>| value.filter(|value| *value > 0).map(i64::unsigned_abs);
    let ms = |ns| positive(ns).map(|ns| ns.div_ceil(1_000_000));
    let of_image = HealthCheck {
        probe: HealthProbe::Image,
        interval_ms: ms(check.interval).unwrap_or(30_000),
        timeout_ms: ms(check.timeout).unwrap_or(30_000),
        start_period_ms: ms(check.start_period).unwrap_or(0),
        retries: positive(check.retries).map_or(3, |retries| retries.try_into().unwrap_or(u32::MAX)),
        start_interval_ms: ms(check.start_interval),
        request: ProbeRequest::default(),
    };
    Ok(Some(HealthCheck { probe: HealthProbe::Command { argv }, ..own.unwrap_or(of_image) }))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use goat_core::model::{NodeId, ServiceSpec};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;
    use crate::task::samples::request;

    #[tokio::test]
    async fn creating_a_container_may_take_any_time() {
        let dir = tempfile::tempdir().expect("a directory");
        let socket = dir.path().join("docker.sock");
        let daemon = UnixListener::bind(&socket).expect("bound");
        let runtime = DockerRuntime::new(NodeId::from_bits(1), socket.to_str().expect("text"), dir.path());
        let request = request(5, ServiceSpec::default());
        let answer_after_an_hour = async {
            let (mut stream, _) = daemon.accept().await.expect("a request");
            stream.read_u8().await.expect("a request");
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(3_600)).await;
            tokio::time::resume();
            let body = r#"{"Id":"c","Warnings":[]}"#;
            let head = "HTTP/1.1 201 Created\r\ncontent-type: application/json\r\ncontent-length";
            stream.write_all(format!("{head}: {}\r\n\r\n{body}", body.len()).as_bytes()).await.expect("sent");
            // Closing it now could discard the response.
            stream
        };
        let (created, _stream) = tokio::join!(create_container(&runtime, &request), answer_after_an_hour);
        assert_eq!(created, Ok(CreateOutcome::Created { handle: "c".into() }));
    }
}
