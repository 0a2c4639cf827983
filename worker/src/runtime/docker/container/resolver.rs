//! A resolv.conf for a task whose networks are all internal. Docker's fix for CVE-2024-29018 stops its resolver from passing
//! the queries of such a container to any server, also to the agent's in the same network (moby/moby#47822).

use std::fs::{self, Permissions};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bollard::models::{ContainerCreateBody, HostConfig};

use crate::runtime::docker::options::file_mount;
use crate::task::StartRequest;
use crate::task::files::{dir_of, with_private_dir};

const TARGET: &str = "/etc/resolv.conf";
const DOCKER_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Returns the address of the agent's DNS server, if the task has only internal networks and no resolv.conf of its own.
pub(super) fn server_in_internal_network(request: &StartRequest, host: &HostConfig) -> Option<Ipv4Addr> {
    let mut targets = host.mounts.iter().flatten().filter_map(|mount| mount.target.as_deref());
    let has_own_file = targets.any(|target| Path::new(target) == Path::new(TARGET));
    let is_needed = request.outgoing_address.is_none() && !has_own_file;
    request.addresses.first().filter(|_| is_needed).map(|first| first.gateway)
}

pub(super) fn path(request: &StartRequest) -> PathBuf {
    dir_of(request.node_id, request.meta.task).join("resolv.conf")
}

/// Writes the file, and mounts it.
pub(super) fn mount(request: &StartRequest, server: Ipv4Addr, host: &mut HostConfig) -> io::Result<()> {
    let path = path(request);
    let text = contents(server, host, &fs::read_to_string(TARGET).unwrap_or_default());
    with_private_dir(&dir_of(request.node_id, request.meta.task), || {
        fs::write(&path, text)?;
        fs::set_permissions(&path, Permissions::from_mode(0o644))
    })?;
    host.mounts.get_or_insert_default().push(file_mount(&path, TARGET));
    Ok(())
}

/// Takes the mount back, for a daemon that does not see the agent's files.
pub(super) fn without_mount(mut body: ContainerCreateBody) -> ContainerCreateBody {
    if let Some(mounts) = body.host_config.as_mut().and_then(|host| host.mounts.as_mut()) {
        mounts.retain(|mount| mount.target.as_deref() != Some(TARGET));
    }
    body
}

/// The agent refuses a name that it does not know. Programs then ask Docker, which knows attached containers.
fn contents(server: Ipv4Addr, host: &HostConfig, of_machine: &str) -> String {
    let mut domains = host.dns_search.clone().unwrap_or_default();
    if domains.is_empty() {
        let last = of_machine.lines().rev().find_map(|line| line.strip_prefix("search"));
        domains.extend(last.unwrap_or_default().split_whitespace().map(str::to_owned));
    }
    domains.retain(|domain| domain != ".");
    let mut options = host.dns_options.clone().unwrap_or_default();
    // As in Docker's own file, a name without a dot is tried as it stands.
    options.push("ndots:0".into());
    let mut text = format!("nameserver {server}\nnameserver {DOCKER_RESOLVER}\noptions {}\n", options.join(" "));
    if !domains.is_empty() {
        text += &format!("search {}\n", domains.join(" "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_domains_of_the_service_replace_those_of_the_machine() {
        let servers = "nameserver 10.9.0.1\nnameserver 127.0.0.11\noptions rotate ndots:0\n";
        for (own, search) in [(None, "search b.test\n"), (Some("c.test"), "search c.test\n"), (Some("."), "")] {
            let host = HostConfig {
                dns_search: own.map(|domain| vec![domain.to_owned()]),
                dns_options: Some(vec!["rotate".into()]),
                ..HostConfig::default()
            };
            let text = contents(Ipv4Addr::new(10, 9, 0, 1), &host, "search a.test\nsearch b.test\n");
            assert_eq!(text, format!("{servers}{search}"));
        }
    }
}
