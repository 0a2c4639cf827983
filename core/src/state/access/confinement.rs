//! Checks that a deployer's spec reaches neither its node nor another stack.
//!
//! The structs are taken apart without `..`, and each container option says who may set it, so a new field needs a decision.
//! A network, file, volume, image or port that an administrator has given to a service may stay. Access to the node may not,
//! since a change of the image or the command would take it over.

use std::collections::BTreeMap;

use super::Denial;
use super::ownership::{Scope, foreign};
use crate::model::container::Setter;
use crate::model::docker_names::STACK_LABEL;
use crate::model::file::login_names;
use crate::model::network::{PEER_PORT, Routing, WIREGUARD_PORT};
use crate::model::pushed_image::NODE_HOST;
use crate::model::{Driver, FileKind, Mount, Placement, Port, ServiceSpec, VolumeOptions};

/// Labels that agents and Docker's tools act on.
const RESERVED_LABELS: [&str; 3] = ["io.goat.", "com.docker.swarm.", "com.docker.volume."];
/// Lower ports are those of the node's own services, such as SSH.
const FIRST_FREE_PORT: u16 = 1_024;
const WEB_PORTS: [u16; 2] = [80, 443];
/// The ports of Docker's daemon, and of the tunnels between nodes.
const RESERVED_PORTS: [u16; 4] = [2_375, 2_376, WIREGUARD_PORT, PEER_PORT];

fn for_admins(field: &str, what: &str) -> Denial {
    format!("{field}: only an admin may use {what}; remove it")
}

/// `current` is the spec that the service has now.
pub(super) fn check(scope: &Scope<'_>, spec: &ServiceSpec, current: Option<&ServiceSpec>) -> Result<(), Denial> {
    check_isolation(spec)?;
    if !scope.has_spec(spec) {
        let label = format!("{STACK_LABEL}={}", scope.example());
        return Err(format!(
            "labels: the service is not in the client's stacks; use `goatctl apply`, or the label {label}"
        ));
    }
    if current.is_none() {
        scope.check_name("service", &spec.name, "-")?;
    }
    let empty = ServiceSpec::default();
    let current = current.unwrap_or(&empty);
    check_volumes(scope, spec, current)?;
    check_image(scope, spec, current)?;
    for file in &spec.files {
        if !current.files.iter().any(|kept| kept.kind == file.kind && kept.name == file.name) {
            scope.check_file(file.kind, &file.name)?;
        }
    }
    for attachment in spec.attachments().filter(|attachment| !current.container.networks.contains(attachment)) {
        scope.check_network(&attachment.name)?;
    }
    for port in spec.published_ports().filter(|port| !is_kept_port(port, spec, current)) {
        check_port(scope, port)?;
    }
    check_services(scope, spec)
}

/// Checks the fields that need no knowledge of the cluster. Those that are only named here stay within the container, or are
/// checked by [`check`].
fn check_isolation(spec: &ServiceSpec) -> Result<(), Denial> {
    let ServiceSpec {
        driver,
        labels,
        generic_resources,
        mounts,
        pids_limit,
        container,
        // The admission of every spec refuses a host of another stack.
        routing: Routing { routes: _, ingress_ports: _, endpoint_mode: _, is_traffic_local: _ },
        name: _,
        image: _,
        image_digest: _,
        pull: _,
        command: _,
        args: _,
        env: _,
        mode: _,
        job: _,
        reservations: _,
        limits: _,
        ports: _,
        restart: _,
        placement: _,
        on_disconnect: _,
        health: _,
        stop_grace_ms: _,
        init: _,
        files: _,
        update: _,
        rollback: _,
        annotations: _,
    } = spec;
    let refused = [
        (*driver != Driver::Docker, "driver", "the process driver, which has no isolation"),
        (!generic_resources.is_empty(), "generic_resources", "devices of the node"),
        (*pids_limit == Some(0), "pids_limit", "an unlimited number of processes"),
    ];
    if let Some((_, field, what)) = refused.into_iter().find(|(applies, ..)| *applies) {
        return Err(for_admins(field, what));
    }
    for option in container.set_options() {
        match option.setter {
            Setter::Deployer => {}
            Setter::Admin => return Err(for_admins(option.field, "this option")),
            Setter::DeployerIf(is_confined, _) if is_confined(container) => {}
            Setter::DeployerIf(_, allowed) => {
                return Err(format!("{}: a deployer may use only {allowed}", option.field));
            }
        }
    }
    check_labels(labels)?;
    mounts.iter().try_for_each(check_mount)
}

fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), Denial> {
    match labels.keys().find(|key| RESERVED_LABELS.iter().any(|start| key.starts_with(start))) {
        Some(key) => Err(for_admins("labels", &format!("the label {key:.80}"))),
        None => Ok(()),
    }
}

fn check_mount(mount: &Mount) -> Result<(), Denial> {
    let Mount { source, volume, propagation, subpath, target: _, read_only: _, tmpfs: _, is_shared: _ } = mount;
    // Docker mounts the directory by its path on the node, and another task can replace it with a link.
    if !subpath.is_empty() {
        return Err(for_admins("mounts", "a subpath, which a link can lead out of its volume"));
    }
    if source.contains('/') || !propagation.is_empty() {
        return Err(format!("mounts: only an admin may mount the node's path {source:.80}; use a volume"));
    }
    let Some(VolumeOptions { driver, options, labels, no_copy: _ }) = volume else { return Ok(()) };
    if !matches!(driver.as_str(), "" | "local") || !options.is_empty() {
        return Err(for_admins("mounts", "a volume's driver or options, which can name a path of the node"));
    }
    check_labels(labels)
}

fn check_volumes(scope: &Scope<'_>, spec: &ServiceSpec, current: &ServiceSpec) -> Result<(), Denial> {
    for Mount { source, .. } in spec.mounts.iter().filter(|mount| !mount.source.is_empty()) {
        if !current.mounts.iter().any(|kept| kept.source == *source) {
            scope.check_volume(source)?;
        }
        // Docker keeps the options with which a volume was created.
        if let Some((user, _)) = scope.mounts_like(source).find(|(_, other)| check_mount(other).is_err()) {
            return Err(format!("mounts: the service {} gives the volume {source:.80} options for admins", user.name));
        }
    }
    Ok(())
}

fn check_image(scope: &Scope<'_>, spec: &ServiceSpec, current: &ServiceSpec) -> Result<(), Denial> {
    let image = &spec.image;
    let is_id = image.starts_with("sha256:") || image.bytes().all(|byte| byte.is_ascii_hexdigit());
    match spec.pushed_digest() {
        Some(digest) => return scope.check_pushed_image(digest),
        None if *image == current.image => return Ok(()),
        None if is_id || image.starts_with(NODE_HOST) => {
            return Err(format!("image: {image:.80} may be any image on the node; use a name with a tag"));
        }
        None => {}
    }
    let login = login_names(image).into_iter().find_map(|name| scope.state.file(FileKind::Registry, &name));
    match login.filter(|login| scope.check_label(&login.labels).is_err()) {
        Some(login) => Err(foreign("registry login", &login.name, login.labels.get(STACK_LABEL).map(String::as_str))),
        None => Ok(()),
    }
}

/// A host port that becomes an ingress port takes that port on all nodes, so it is a new one.
fn is_kept_port(port: &Port, spec: &ServiceSpec, current: &ServiceSpec) -> bool {
    let is_ingress = spec.routing.ingress_ports.contains(port);
    let kept = if is_ingress { &current.routing.ingress_ports } else { &current.ports };
    kept.iter().any(|kept| Port { container_port: port.container_port, ..*kept } == *port)
}

fn check_port(
    scope: &Scope<'_>,
    Port { host_port, host_ip, protocol, container_port: _ }: &Port,
) -> Result<(), Denial> {
    if host_ip.is_some_and(|address| !address.is_unspecified()) {
        return Err(for_admins("ports", "an address, at which the node's own programs would find the port"));
    }
    let state = scope.state;
    let managers = state.managers().map(|manager| &manager.address);
    let mut addresses = managers.chain(state.nodes().map(|node| &node.inventory.agent_address));
    let is_of_members =
        addresses.any(|address| address.rsplit_once(':').is_some_and(|(_, port)| port.parse() == Ok(*host_port)));
    let is_low = *host_port < FIRST_FREE_PORT && !WEB_PORTS.contains(host_port);
    if is_low || is_of_members || RESERVED_PORTS.contains(host_port) {
        return Err(format!(
            "ports: {host_port} is reserved for the nodes; use 80, 443, or another port from {FIRST_FREE_PORT} on"
        ));
    }
    let specs = state.services().flat_map(|row| state.active_specs(row)).map(|(_, spec)| spec);
    let has_port = |spec: &ServiceSpec| {
        let ports = [spec.host_ports(), spec.routing.ingress_ports.clone()].concat();
        ports.iter().any(|other| other.host_port == *host_port && other.protocol == *protocol)
    };
    match specs.filter(|spec| !scope.has_spec(spec)).find(|spec| has_port(spec)) {
        Some(owner) => Err(format!("ports: {host_port} is published by the service {}; choose another", owner.name)),
        None => Ok(()),
    }
}

/// Checks the services that the spec names. A shared namespace gives access to everything that its owner has.
fn check_services(scope: &Scope<'_>, spec: &ServiceSpec) -> Result<(), Denial> {
    let find = |name: &str| match scope.state.service_by_name(name) {
        Some(row) => scope.service(row.id),
        None => scope.check_name("service", name, "-").map(|()| None),
    };
    let Placement {
        after,
        strategy: _,
        constraints: _,
        max_per_node: _,
        spread_over: _,
        auto_rebalance: _,
        allow_empty_volumes: _,
        affinities: _,
        near_volumes: _,
    } = &spec.placement;
    after.iter().try_for_each(|name| find(name).map(drop))?;
    for (_, name) in spec.container.joined_services() {
        let mut specs = find(name)?.into_iter().flat_map(|row| scope.state.active_specs(row));
        if specs.any(|(_, owner)| check_isolation(owner).is_err() || owner.container.joined_services().next().is_some())
        {
            return Err(for_admins(
                "namespaces",
                &format!("a namespace of {name}, which reaches beyond its container"),
            ));
        }
    }
    Ok(())
}
