//! `/networks`: the networks of the cluster as those of the driver `overlay`, and the three that each node has.

use std::collections::HashMap;

use bollard_stubs::models as docker;
use goat_core::model::docker_names::NAME_LABEL;
use goat_core::model::network::{BUILT_IN_NETWORKS, INGRESS};
use goat_core::model::{Network, Task};
use goat_core::state::State;
use goat_proto::v1;
use goat_proto::v1::networks_server::Networks as _;
use http::StatusCode;
use serde_json::{Value, json};
use tonic::Status;

use super::request::Call;
use super::response::{self, Reply, time, value};
use super::spec::network::{find, id_of};
use super::spec::own_name;
use super::{new_request_id, wait_while};
use crate::api::networks::Networks;

const DRIVER: &str = "overlay";
/// The label with the value that a client gave the option `encrypted`. Ansible replaces a network that has another one.
const ENCRYPTED_LABEL: &str = "io.goat.docker-encrypted";

fn labels_of(network: &Network) -> HashMap<String, String> {
    network.labels.clone().into_iter().filter(|(key, _)| key != NAME_LABEL && key != ENCRYPTED_LABEL).collect()
}

fn describe(network: &Network) -> docker::Network {
    let subnets = [network.subnet.to_string()].into_iter().chain(network.ipv6_subnet.map(|subnet| subnet.to_string()));
    let config = subnets.map(|subnet| docker::IpamConfig { subnet: Some(subnet), ..Default::default() }).collect();
    let encrypted = network
        .is_encrypted
        .then(|| ("encrypted".to_owned(), network.labels.get(ENCRYPTED_LABEL).cloned().unwrap_or_default()));
    let mtu = (network.mtu > 0).then(|| ("com.docker.network.driver.mtu".to_owned(), network.mtu.to_string()));
    docker::Network {
        name: Some(network.docker_name().into()),
        id: Some(id_of(network)),
        created: Some(time(network.created_at_ms)),
        scope: Some("swarm".into()),
        driver: Some(DRIVER.into()),
        enable_ipv4: Some(true),
        enable_ipv6: Some(network.ipv6_subnet.is_some()),
        ipam: Some(docker::Ipam { driver: Some("default".into()), config: Some(config), options: None }),
        internal: Some(network.is_internal),
        attachable: Some(network.is_attachable),
        ingress: Some(network.is_ingress()),
        options: Some(mtu.into_iter().chain(encrypted).collect()),
        labels: Some(labels_of(network)),
        config_from: Some(docker::ConfigReference { network: Some(String::new()) }),
        config_only: Some(false),
        ..Default::default()
    }
}

/// The name is also the id.
fn describe_built_in(name: &str) -> Value {
    json!({
        "Name": name, "Id": name, "Created": time(0), "Scope": "local", "Driver": if name == "none" { "null" } else { name },
        "EnableIPv6": false, "IPAM": { "Driver": "default", "Options": null, "Config": [] }, "Internal": false,
        "Attachable": false, "Ingress": false, "ConfigFrom": { "Network": "" }, "ConfigOnly": false, "Containers": {},
        "Options": {}, "Labels": {},
    })
}

/// `Containers` are those on the daemon's own machine, and a manager has none.
fn describe_own(network: &Network) -> Value {
    let mut described = value(&describe(network));
    described["Containers"] = json!({});
    described["IPAM"]["Options"] = Value::Null;
    described
}

/// Returns `NetworkSettings.Networks` of a task's container.
pub(super) fn endpoints(state: &State, task: &Task) -> Value {
    let endpoint = |address: &std::net::Ipv4Addr| {
        let network = state.address_plan().network_of(*address)?;
        let (length, ipv6) = (network.subnet.prefix_len(), network.ipv6_of(*address));
        let gateway = state.address_plan().gateway(network, task.node?).unwrap_or(network.gateway_of(*address));
        let settings = json!({
            "IPAMConfig": { "IPv4Address": address }, "Links": null, "Aliases": null, "NetworkID": id_of(network),
            "EndpointID": "", "Gateway": gateway, "IPAddress": address, "IPPrefixLen": length,
            "IPv6Gateway": "", "GlobalIPv6Address": ipv6.map(|address| address.to_string()).unwrap_or_default(),
            "GlobalIPv6PrefixLen": ipv6.map_or(0, |_| length + 96), "MacAddress": "", "DriverOpts": null,
        });
        Some((network.docker_name().to_owned(), settings))
    };
    Value::Object(task.addresses.iter().filter_map(endpoint).collect())
}

/// Returns the networks of a task with its addresses. Proxies such as Traefik read them.
pub(super) fn attachments(state: &State, task: &Task) -> Vec<Value> {
    let attachment = |address: &std::net::Ipv4Addr| {
        let network = state.address_plan().network_of(*address)?;
        let spec = json!({
            "Name": network.docker_name(), "Labels": labels_of(network), "Ingress": network.is_ingress(),
            "DriverConfiguration": { "Name": DRIVER }, "Scope": "swarm",
        });
        let length = network.subnet.prefix_len();
        let ipv6 = network.ipv6_of(*address).map(|address| format!("{address}/{}", length + 96));
        let addresses: Vec<_> = [format!("{address}/{length}")].into_iter().chain(ipv6).collect();
        Some(json!({
            "Network": {
                "ID": id_of(network), "Version": { "Index": 1 }, "CreatedAt": time(network.created_at_ms),
                "UpdatedAt": time(network.created_at_ms), "Spec": spec, "DriverState": { "Name": DRIVER },
                "IPAMOptions": { "Driver": { "Name": "default" }, "Configs": [{ "Subnet": network.subnet }] },
            },
            "Addresses": addresses,
        }))
    };
    task.addresses.iter().filter_map(attachment).collect()
}

pub(super) async fn list(call: Call) -> Reply {
    let filters = call.filters(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    let group = call.backend.group().await?;
    let own: Vec<_> = {
        let state = group.view().read();
        let plan = state.address_plan();
        plan.networks().map(|network| (network.clone(), plan.services(network).next().is_none())).collect()
    };
    let is_selected = |network: &Value| {
        let text = |key| network[key].as_str().unwrap_or_default();
        filters.begins("id", text("Id"))
            && filters.any("name", |part| text("Name").contains(part))
            && filters.equals("driver", text("Driver"))
            && filters.equals("scope", text("Scope"))
            && filters.equals("type", if text("Driver") == DRIVER { "custom" } else { "builtin" })
            && filters.labels("label", |key| network["Labels"][key].as_str())
    };
    let networks = own.iter().map(|(network, is_unused)| (describe_own(network), *is_unused));
    let networks = networks.chain(BUILT_IN_NETWORKS.map(|name| (describe_built_in(name), false)));
    let networks =
        networks.filter(|(_, is_unused)| filters.any("dangling", |it| ["true", "1"].contains(&it) == *is_unused));
    response::ok(&networks.map(|(network, _)| network).filter(is_selected).collect())
}

pub(super) async fn inspect(call: Call) -> Reply {
    if BUILT_IN_NETWORKS.contains(&call.reference.as_str()) {
        return response::ok(&describe_built_in(&call.reference));
    }
    let group = call.backend.group().await?;
    response::ok(&describe_own(find(&group.view().read(), &call.reference)?))
}

/// Returns the subnets that are given.
fn check_options(wanted: &docker::NetworkCreateRequest) -> Result<Vec<String>, Status> {
    let is_other =
        |text: &Option<String>, usual: &str| text.as_ref().is_some_and(|text| !text.is_empty() && text != usual);
    let ipam = wanted.ipam.clone().unwrap_or_default();
    let ranges = ipam.config.unwrap_or_default();
    let has_addresses = ranges.iter().any(|range| {
        is_other(&range.ip_range, "") || range.auxiliary_addresses.as_ref().is_some_and(|all| !all.is_empty())
    });
    let has_template =
        wanted.config_only == Some(true) || wanted.config_from.as_ref().is_some_and(|from| is_other(&from.network, ""));
    let problems = [
        (
            is_other(&wanted.driver, DRIVER) || is_other(&wanted.scope, "swarm"),
            "Driver: networks span all nodes; use overlay",
        ),
        (wanted.enable_ipv4 == Some(false), "EnableIPv4: each network has IPv4, also if it has IPv6"),
        (has_template, "ConfigFrom: there are no templates of networks; set the options on the network itself"),
        (
            is_other(&ipam.driver, "default") || ipam.options.is_some_and(|all| !all.is_empty()),
            "IPAM: there are no drivers",
        ),
        (has_addresses, "IPAM: the cluster assigns all addresses; give only subnets"),
        (
            (wanted.ingress == Some(true)) != (wanted.name == INGRESS),
            "Ingress: only the ingress network is named ingress",
        ),
    ];
    match problems.into_iter().find(|(applies, _)| *applies) {
        Some((_, problem)) => Err(Status::invalid_argument(problem)),
        None => Ok(ranges.into_iter().filter_map(|range| range.subnet).collect()),
    }
}

pub(super) async fn create(call: Call) -> Reply {
    let wanted = call.json::<docker::NetworkCreateRequest>(&["CheckDuplicate"])?;
    let (subnets, name, group) = (check_options(&wanted)?, own_name(&wanted.name), call.backend.group().await?);
    let existing = group.view().read().address_plan().network(&name).cloned();
    if let Some(other) = existing {
        return Err(Status::already_exists(format!("network with name {} already exists", other.docker_name())));
    }
    let mut ranges = wanted.ipam.iter().flat_map(|ipam| ipam.config.iter().flatten());
    let has_gateway = ranges.any(|range| range.gateway.as_ref().is_some_and(|address| !address.is_empty()));
    let warning = if has_gateway { "the gateway is ignored: each node has its own" } else { "" }.to_owned();
    let mut labels = wanted.labels.unwrap_or_default();
    labels.extend((name != wanted.name).then(|| (NAME_LABEL.to_owned(), wanted.name.clone())));
    let encrypted =
        wanted.options.as_ref().and_then(|options| options.get("encrypted")).filter(|text| !text.is_empty());
    labels.extend(encrypted.map(|text| (ENCRYPTED_LABEL.to_owned(), text.clone())));
    let mut request = v1::CreateNetworkRequest {
        request_id: new_request_id(),
        name,
        internal: wanted.internal == Some(true),
        labels,
        options: wanted.options.unwrap_or_default(),
        attachable: wanted.attachable == Some(true),
        ipv6: wanted.enable_ipv6 == Some(true),
        ..Default::default()
    };
    subnets.into_iter().try_for_each(|subnet| request.add_subnet(subnet))?;
    let networks = Networks(call.backend.group_cell.clone());
    call.rpc(request, |request| networks.create_network(request)).await?;
    let group = call.backend.group().await?;
    let id = id_of(find(&group.view().read(), &wanted.name)?);
    response::created(&value(&docker::NetworkCreateResponse { id, warning }))
}

/// Whether only services that are being removed use the network.
fn is_being_released(state: &State, network: &Network) -> bool {
    let users = state.address_plan().services(network).filter_map(|(_, id)| state.service(id));
    let mut users = users.filter(|row| row.spec.cluster_networks().any(|name| name == network.name)).peekable();
    users.peek().is_some() && users.all(|row| row.removed)
}

pub(super) async fn remove(call: Call) -> Reply {
    if BUILT_IN_NETWORKS.contains(&call.reference.as_str()) {
        return Err(Status::permission_denied(format!(
            "{} is a pre-defined network and cannot be removed",
            call.reference
        )));
    }
    let group = call.backend.group().await?;
    let network = find(&group.view().read(), &call.reference)?.clone();
    wait_while(&group, |state| is_being_released(state, &network)).await;
    let networks = Networks(call.backend.group_cell.clone());
    let request = v1::RemoveNetworkRequest { request_id: new_request_id(), name: network.name };
    call.rpc(request, |request| networks.remove_network(request)).await?;
    response::empty(StatusCode::NO_CONTENT)
}
