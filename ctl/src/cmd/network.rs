//! `network`: networks across nodes, also those of stacks.

mod trace;

use goat_core::endpoints::{EndpointTable, Entry};
use goat_core::model::Network;
use goat_core::model::network::NewNetwork;
use goat_proto::convert::{WireEnum, read_address_entry};
use goat_proto::v1::{
    self, CreateNetworkRequest, GetNetworkRequest, ListNetworksRequest, NetworkSummary, RemoveNetworkRequest,
};
use serde_json::{Value, json};

use super::file::report;
use super::update::{SpecPatch, update};
use crate::cli::{CreateNetworkArgs, NetworkCommand};
use crate::client::{NetworksClient, new_request_id};
use crate::command_context::CommandContext;
use crate::compose::STACK_LABEL;
use crate::exit::{Failure, print_stderr};
use crate::output::{age, rfc3339};
use crate::spec::container;

pub async fn run(context: &CommandContext, command: NetworkCommand) -> Result<(), Failure> {
    match command {
        NetworkCommand::Create(args) => {
            let request = request_of(args)?;
            create(context, &request).await?;
            report(context, &request.name, "created")
        }
        NetworkCommand::Ls { quiet } => ls(context, quiet).await,
        NetworkCommand::Inspect { name, endpoints } => inspect(context, &entries(context, &name).await?, endpoints),
        NetworkCommand::Connect { network, service, alias, wait } => {
            wait.check()?;
            let (mut patch, message) = (SpecPatch::default(), format!("connect to {network}"));
            let attachment = container::network(&network).map_err(Failure::usage)?;
            patch.lists.container.network_add.push(v1::NetworkAttachment { aliases: alias, ..attachment });
            update(context, service, patch, message, &wait).await
        }
        NetworkCommand::Disconnect { network, service, wait } => {
            wait.check()?;
            let (mut patch, message) = (SpecPatch::default(), format!("disconnect from {network}"));
            patch.lists.container.network_rm.push(network);
            update(context, service, patch, message, &wait).await
        }
        NetworkCommand::Trace { from, to } => trace::run(context, &from, &to).await,
        NetworkCommand::Rm { names } => {
            for name in names {
                remove(context, &name).await?;
                report(context, &name, "removed")?;
            }
            Ok(())
        }
    }
}

fn request_of(args: CreateNetworkArgs) -> Result<CreateNetworkRequest, Failure> {
    let options = args.opt.iter().map(|option| option.split_once('=').unwrap_or((option, "")));
    let mut request = CreateNetworkRequest {
        name: args.name,
        attachable: args.attachable,
        ipv6: args.ipv6,
        internal: args.internal,
        labels: args.label.into_iter().collect(),
        options: options.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        ..Default::default()
    };
    let added = args.subnet.into_iter().try_for_each(|subnet| request.add_subnet(subnet));
    added.map(|()| request).map_err(|error| Failure::usage(error.to_string()))
}

pub(super) async fn create(context: &CommandContext, request: &CreateNetworkRequest) -> Result<(), Failure> {
    let request = CreateNetworkRequest { request_id: new_request_id(), ..request.clone() };
    context.client.unary(request, NetworksClient::create_network).await.map(drop)
}

async fn remove(context: &CommandContext, name: &str) -> Result<(), Failure> {
    let request = RemoveNetworkRequest { request_id: new_request_id(), name: name.into() };
    context.client.unary(request, NetworksClient::remove_network).await.map(drop)
}

pub(super) async fn list(context: &CommandContext) -> Result<Vec<(v1::Network, NetworkSummary)>, Failure> {
    let networks = context.client.unary(ListNetworksRequest {}, NetworksClient::list_networks).await?.networks;
    Ok(networks.into_iter().filter_map(|mut summary| Some((summary.network.take()?, summary))).collect())
}

/// Returns the networks of a stack that do not exist. Fails if an existing one is not as the file describes it.
pub(super) async fn missing<'a>(
    context: &CommandContext,
    wanted: &'a [CreateNetworkRequest],
) -> Result<Vec<&'a CreateNetworkRequest>, Failure> {
    let (present, mut missing) = (if wanted.is_empty() { Vec::new() } else { list(context).await? }, Vec::new());
    for request in wanted {
        let Some((network, _)) = present.iter().find(|(network, _)| network.name == request.name) else {
            missing.push(request);
            continue;
        };
        let both = Network::try_from(network.clone()).ok().zip(NewNetwork::try_from(request.clone()).ok());
        if !both.is_some_and(|(network, new)| fulfils(&network, &new)) {
            let message =
                format!("the network {} exists with other settings, and a network cannot change", network.name);
            return Err(Failure::failed(message).with_hint("give it another name in the file"));
        }
    }
    Ok(missing)
}

/// Whether a network is as a request describes it. Labels do not count, nor do settings that the cluster may choose.
fn fulfils(network: &Network, new: &NewNetwork) -> bool {
    (new.is_internal, new.is_encrypted, new.is_attachable, new.has_ipv6)
        == (network.is_internal, network.is_encrypted, network.is_attachable, network.ipv6_subnet.is_some())
        && new.subnet.is_none_or(|subnet| subnet == network.subnet)
        && new.ipv6_subnet.is_none_or(|subnet| Some(subnet) == network.ipv6_subnet)
        && new.slice_prefix.is_none_or(|length| length == network.slice_prefix)
        && [0, network.mtu].contains(&new.mtu)
}

/// Removes the networks that `apply` has created for stacks. One that is still in use stays, with a warning.
pub(super) async fn remove_of_stacks(context: &CommandContext, stacks: &[String]) -> Result<(), Failure> {
    for (network, _) in list(context).await? {
        if network.labels.get(STACK_LABEL).is_some_and(|stack| stacks.contains(stack))
            && let Err(failure) = remove(context, &network.name).await
        {
            print_stderr(&format!("warning: {}; then run `goatctl network rm {}`", failure.message, network.name));
        }
    }
    Ok(())
}

fn network_json(network: &v1::Network) -> Value {
    json!({
        "name": network.name,
        "subnet": network.subnet,
        "slice_prefix": network.slice_prefix,
        "ipv6_subnet": Some(&network.ipv6_subnet).filter(|subnet| !subnet.is_empty()),
        "internal": network.internal,
        "encrypted": network.encrypted,
        "attachable": network.attachable,
        "mtu": (network.mtu > 0).then_some(network.mtu),
        "labels": network.labels,
        "created_at": rfc3339(network.created_at_ms),
    })
}

fn options(network: &v1::Network) -> String {
    let all = [
        ("internal", network.internal),
        ("encrypted", network.encrypted),
        ("attachable", network.attachable),
        ("ipv6", !network.ipv6_subnet.is_empty()),
    ];
    all.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect::<Vec<_>>().join(", ")
}

async fn ls(context: &CommandContext, is_quiet: bool) -> Result<(), Failure> {
    let networks = list(context).await?;
    if is_quiet {
        return context.out.names(networks.iter().map(|(network, _)| &network.name));
    }
    let row = |(network, summary): (v1::Network, NetworkSummary)| {
        let (services, nodes) = (summary.services.to_string(), format!("{}/{}", summary.nodes, summary.max_nodes));
        let options = options(&network);
        vec![network.name, network.subnet, options, services, nodes, age(network.created_at_ms)]
    };
    let header = ["NAME", "SUBNET", "OPTIONS", "SERVICES", "NODES", "CREATED"];
    context.out.list(networks, |(network, _)| network_json(&network), &header, row)
}

async fn entries(context: &CommandContext, name: &str) -> Result<EndpointTable, Failure> {
    let (mut table, mut page) = (EndpointTable::new(), String::new());
    loop {
        let request = GetNetworkRequest { name: name.into(), page };
        let reply = context.client.unary(request, NetworksClient::get_network).await?;
        for entry in reply.entries {
            let (address, entry) = read_address_entry(entry).map_err(|error| Failure::failed(error.to_string()))?;
            table.extend(entry.map(|entry| (address, entry)));
        }
        if reply.next.is_empty() {
            return Ok(table);
        }
        page = reply.next;
    }
}

/// The services, nodes and endpoints of a network, each as JSON and as a line of text.
fn describe(table: &EndpointTable, network: &Network) -> [Vec<(Value, String)>; 3] {
    let [mut services, mut nodes, mut endpoints] = Default::default();
    for (address, entry) in table {
        match entry {
            Entry::Network(_) => {}
            Entry::Service(service) => {
                let (name, aliases, mode) = (&service.name, &service.aliases, service.mode.wire_name());
                let json = json!({ "name": name, "aliases": aliases, "endpoint_mode": mode, "virtual_ip": address, "virtual_ipv6": network.ipv6_of(*address) });
                let target = if mode == "vip" { address.to_string() } else { mode.into() };
                Vec::push(&mut services, (json, format!("{name}  {target}  {}", aliases.join(", ")).trim_end().into()));
            }
            Entry::Slice(slice) => {
                let (name, addresses, at) = (&slice.node_name, network.slice_of(*address), slice.tunnel_address);
                let json = json!({ "name": name, "slice": addresses, "gateway": address, "address": at, "connected": slice.is_connected });
                let note = if slice.is_connected { "" } else { ", not connected" };
                Vec::push(&mut nodes, (json, format!("{name}  {addresses} at {at}{note}")));
            }
            Entry::Endpoint(endpoint) => {
                let Some(Entry::Slice(slice)) = table.get(&network.gateway_of(*address)) else { continue };
                let (service, slot, task, node) =
                    (&endpoint.service, endpoint.slot, endpoint.task.to_string(), &slice.node_name);
                let is_ready = endpoint.is_ready && slice.is_connected;
                let json = json!({ "address": address, "ipv6_address": network.ipv6_of(*address), "service": service, "slot": slot, "task": task, "node": node, "ready": is_ready });
                let state = if is_ready { "ready" } else { "not ready" };
                Vec::push(&mut endpoints, (json, format!("{address}  {service}.{slot} on {node}, {state}")));
            }
        }
    }
    [services, nodes, endpoints]
}

fn inspect(context: &CommandContext, table: &EndpointTable, with_endpoints: bool) -> Result<(), Failure> {
    let Some(Entry::Network(network)) = table.values().next() else {
        return Err(Failure::failed("the manager's answer does not contain the network"));
    };
    let sections = [("services", "Services"), ("nodes", "Nodes"), ("endpoints", "Endpoints")];
    let sections = sections.into_iter().zip(describe(table, network)).take(if with_endpoints { 3 } else { 2 });
    if context.out.is_json() {
        let mut json = network_json(&network.clone().into());
        sections.for_each(|((key, _), rows)| json[key] = rows.into_iter().map(|(json, _)| json).collect());
        return context.out.json(&json);
    }
    let (nodes, tasks) = (network.gateways().len(), network.tasks_per_slice());
    let labels: Vec<_> = network.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let ipv6 = network.ipv6_subnet.map(|subnet| format!("{subnet}; each address ends with the IPv4 address"));
    let mut page = vec![
        ("Name", network.name.clone()),
        ("Subnet", format!("{}, for {nodes} nodes with {tasks} tasks each", network.subnet)),
        ("IPv6", ipv6.unwrap_or_default()),
        ("Options", options(&network.clone().into())),
        ("MTU", if network.mtu == 0 { "found by each node".into() } else { network.mtu.to_string() }),
        ("Labels", labels.join("\n")),
        ("Created", age(network.created_at_ms)),
    ];
    page.extend(sections.map(|((_, title), rows)| (title, rows.into_iter().map(|(_, line)| line + "\n").collect())));
    context.out.page(&page)
}
