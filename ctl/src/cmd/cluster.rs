//! `cluster upgrade` and `cluster freeze`.
//!
//! `cluster leave`: removes a worker or a manager permanently.

use std::path::Path;
use std::time::Duration;

use goat_core::model::ManagerRole;
use goat_proto::v1::{self, FreezeRequest, UpgradeClusterRequest};
use serde_json::json;

use super::manager;
use super::{node, node_removal, volume};
use crate::cli::{DrainFlags, JoinRole, SettingsFlags, WaitFlags};
use crate::client::{Control, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::Failure;
use crate::output::{local_time, rfc3339};
use crate::values::duration_ms;

pub async fn upgrade(context: &CommandContext) -> Result<(), Failure> {
    let (client, out) = (&context.client, context.out);
    let request = UpgradeClusterRequest { request_id: new_request_id() };
    let v1::UpgradeClusterReply { before, format } = client.unary(request, Control::upgrade_cluster).await?;
    let line = match before == format {
        true => format!("format {format} is already in use, the newest that all managers support"),
        false => format!("format {format} is now in use; managers that only support format {before} are refused"),
    };
    out.json_or_line(&json!({ "before": before, "format": format }), line)
}

/// Announces an outage of this length; `None` ends the current freeze.
pub async fn freeze(context: &CommandContext, length: Option<Duration>) -> Result<(), Failure> {
    let (client, out) = (&context.client, context.out);
    let for_ms = length.map_or(0, duration_ms);
    let stop = length.is_none();
    let request = FreezeRequest { request_id: new_request_id(), for_ms, stop };
    let reply = client.unary(request, Control::freeze).await?;
    if !stop {
        volume::transfer::warn_before_outage(context).await;
    }
    let until = local_time(reply.until_ms);
    let line = match stop {
        true => format!(
            "freeze ended: workers return to short leases within two seconds; workers that are not connected keep their \
             long leases until {until}"
        ),
        // Workers get the longer lease with the answer to their next heartbeat.
        false => format!(
            "frozen until {until}; wait two seconds before you stop managers, so that all ready workers receive longer leases"
        ),
    };
    out.json_or_line(&json!({ "until": rfc3339(reply.until_ms) }), line)
}

/// Drains a worker and removes it when it is empty. If the user does not wait, the worker stays in the cluster,
/// draining.
pub async fn leave(
    context: &CommandContext,
    name: String,
    role: Option<JoinRole>,
    drain: node::Drain,
    options: DrainFlags,
    wait: &WaitFlags,
) -> Result<(), Failure> {
    match role_of(context, &name, role).await? {
        JoinRole::Manager if drain.deadline.is_some() => {
            Err(Failure::usage(format!("{name} is a manager and has no tasks: omit --deadline")))
        }
        JoinRole::Manager => {
            let change = v1::WhatIfRequest { removed_manager: name.clone(), ..Default::default() };
            if !node::preview(context, change, options.dry_run, wait).await? {
                return Ok(());
            }
            manager::set_role(context, name, ManagerRole::Removed, false, wait).await
        }
        JoinRole::Worker if !node::prepare_drain(context, &name, options, drain.force, wait).await? => Ok(()),
        JoinRole::Worker => {
            let is_empty = node::drain_until_empty(context, &name, drain, wait).await?;
            if is_empty {
                let options = node_removal::RemovalOptions { abandons_volumes: drain.force, ..Default::default() };
                node_removal::rm(context, vec![name], options).await
            } else {
                node::print_still_draining(context, &name)
            }
        }
    }
}

async fn role_of(context: &CommandContext, name: &str, role: Option<JoinRole>) -> Result<JoinRole, Failure> {
    let nodes = context.client.list_nodes(None).await?.nodes;
    let is_worker = nodes.iter().any(|node| node.name == name || node.id == name);
    let is_manager = context.client.list_peers().await?.iter().any(|peer| peer.name == name);
    match (is_worker, is_manager, role) {
        (true, _, Some(JoinRole::Worker)) | (true, false, None) => Ok(JoinRole::Worker),
        (_, true, Some(JoinRole::Manager)) | (false, true, None) => Ok(JoinRole::Manager),
        (true, true, None) => {
            let text = format!("{name:?} is the name of a worker and of a manager");
            Err(Failure::usage(text)
                .with_hint("add --as worker or --as manager; to remove both, run the command twice"))
        }
        (_, _, role) => {
            let what = role.map_or("worker or manager", JoinRole::as_str);
            Err(Failure::failed(format!("no {what} {name:?}"))
                .with_hint("`goatctl node ls` and `goatctl manager ls` list the members"))
        }
    }
}

fn given_settings(
    SettingsFlags { auto_rebalance, allow_privileged, share_docker_api, docker_api_role, routes }: SettingsFlags,
) -> Result<v1::Settings, Failure> {
    let read = |file: String| if file.is_empty() { Ok(file) } else { super::route::read_pem(Path::new(&file)) };
    Ok(v1::Settings {
        auto_rebalance,
        allow_privileged,
        share_docker_api,
        docker_api_role,
        acme_email: routes.acme_email,
        acme_directory: routes.acme_directory,
        acme_ca: routes.acme_ca.map(read).transpose()?,
        http_port: routes.http_port.map(u32::from),
        https_port: routes.https_port.map(u32::from),
        trusted_proxies: routes.trusted_proxies,
        access_log: routes.access_log,
    })
}

/// Changes the given settings, and prints all of them.
pub async fn settings(context: &CommandContext, flags: SettingsFlags) -> Result<(), Failure> {
    let given = given_settings(flags)?;
    let request = v1::ChangeSettingsRequest { request_id: new_request_id(), settings: Some(given.clone()) };
    let now = context.client.unary(request, Control::change_settings).await?;
    if (given.share_docker_api.is_some() || given.docker_api_role.is_some()) && now.docker_api_role.is_none() {
        return Err(Failure::failed("this manager does not know --share-docker-api").with_hint("upgrade the managers"));
    }
    let of_routes = v1::Settings {
        auto_rebalance: None,
        allow_privileged: None,
        share_docker_api: None,
        docker_api_role: None,
        ..given
    };
    if of_routes != v1::Settings::default() && now.http_port.is_none() {
        return Err(
            Failure::failed("this manager does not know the settings of routes").with_hint("upgrade the managers")
        );
    }
    if context.out.is_json() {
        return context.out.json(&json!({
            "auto_rebalance": now.auto_rebalance(),
            "allow_privileged": now.allow_privileged(),
            "share_docker_api": now.share_docker_api(),
            "docker_api_role": now.docker_api_role,
            "acme_email": now.acme_email,
            "acme_directory": now.acme_directory,
            "acme_ca": now.acme_ca,
            "http_port": now.http_port,
            "https_port": now.https_port,
            "trusted_proxies": now.trusted_proxies().split_terminator(',').collect::<Vec<_>>(),
            "access_log": now.access_log(),
        }));
    }
    let port = |port: Option<u32>| port.map(|port| port.to_string()).unwrap_or_default();
    context.out.page(&[
        ("auto-rebalance", now.auto_rebalance().to_string()),
        ("allow-privileged", now.allow_privileged().to_string()),
        ("share-docker-api", now.share_docker_api().to_string()),
        ("docker-api-role", now.docker_api_role().into()),
        ("acme-email", now.acme_email().into()),
        ("acme-directory", now.acme_directory().into()),
        ("acme-ca", if now.acme_ca().is_empty() { "" } else { "set" }.into()),
        ("http-port", port(now.http_port)),
        ("https-port", port(now.https_port)),
        ("trusted-proxies", now.trusted_proxies().into()),
        ("access-log", now.access_log().to_string()),
    ])
}
