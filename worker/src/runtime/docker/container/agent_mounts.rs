//! Adapts the mounts of a container whose sources belong to the agent.

use std::path::Path;

use bollard::models::{HostConfig, Mount};
use goat_core::model::NodeId;

use crate::task::files::{API_DIR, node_dir};

/// The paths of Docker's socket in other people's files.
const USUAL_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// Mounts the socket with the cluster's Docker API instead of the daemon's.
pub(super) fn replace_docker_socket(host: &mut HostConfig, api_socket: &Path, daemon_socket: &str) {
    for source in host.mounts.iter_mut().flatten().filter_map(|mount| mount.source.as_mut()) {
        if USUAL_SOCKETS.iter().chain([&daemon_socket]).any(|socket| Path::new(socket) == Path::new(source)) {
            *source = api_socket.display().to_string();
        }
    }
}

/// Lets the container read its secrets and configs under SELinux. Only `Binds` can ask for that, and its entries cannot
/// contain a colon.
pub(super) fn relabel_files(host: &mut HostConfig, node: NodeId) {
    let is_file = |source: &&str| {
        Path::new(source).starts_with(node_dir(node)) && !Path::new(source).starts_with(node_dir(node).join(API_DIR))
    };
    let bind = |mount: &Mount| {
        let target = mount.target.as_deref().filter(|target| !target.contains(':'))?;
        Some(format!("{}:{target}:ro,Z", mount.source.as_deref().filter(is_file)?))
    };
    host.binds = Some(host.mounts.iter().flatten().filter_map(bind).collect());
    host.mounts.iter_mut().for_each(|mounts| mounts.retain(|mount| bind(mount).is_none()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::files::ApiSocket;

    const NODE: NodeId = NodeId::from_bits(1);

    fn host(sources: &[&str]) -> HostConfig {
        let mount =
            |source: &&str| Mount { source: Some((*source).into()), target: Some("/t".into()), ..Mount::default() };
        HostConfig { mounts: Some(sources.iter().map(mount).collect()), ..HostConfig::default() }
    }

    #[test]
    fn only_the_files_of_the_agent_are_relabelled() {
        let secret = format!("/dev/shm/goat-{NODE}/task/0");
        let mut config = host(&[&secret, "/etc"]);
        relabel_files(&mut config, NODE);
        assert_eq!(config, HostConfig { binds: Some(vec![format!("{secret}:/t:ro,Z")]), ..host(&["/etc"]) });
    }

    #[test]
    fn the_socket_of_another_daemon_is_not_replaced() {
        let (mut config, own) =
            (host(&["/run/docker.sock", "/d/docker.sock", "/ci/docker.sock"]), ApiSocket::Admin.path(NODE));
        replace_docker_socket(&mut config, &own, "/d/docker.sock");
        let own = own.to_str().expect("text");
        assert_eq!(config, host(&[own, own, "/ci/docker.sock"]));
    }
}
