//! The values of container options that stay within the container, for options of which others reach the node.

use std::net::IpAddr;

use super::{ContainerOptions, JOINED_SERVICE, NetworkAttachment};

pub(super) fn has_only_restrictions(options: &ContainerOptions) -> bool {
    options.security_opts.iter().all(|option| option.split([':', '=']).next() == Some("no-new-privileges"))
}

/// These limits would let a task take the CPUs from the agent.
pub(super) fn has_no_priorities(options: &ContainerOptions) -> bool {
    options.ulimits.iter().all(|limit| !["nice", "rtprio", "rttime"].contains(&limit.name.as_str()))
}

pub(super) const fn has_no_oom_protection(options: &ContainerOptions) -> bool {
    options.oom_score_adj >= 0
}

/// A resolver on the node may forward the task's queries.
pub(super) fn has_no_local_dns(options: &ContainerOptions) -> bool {
    let is_remote = |address: IpAddr| !address.to_canonical().is_loopback() && !address.is_unspecified();
    options.dns.iter().all(|server| server.parse().is_ok_and(is_remote))
}

/// With other drivers, the daemon writes to sockets and addresses of the node.
pub(super) fn has_local_log_driver(options: &ContainerOptions) -> bool {
    ["json-file", "local", "none"].contains(&options.log_driver.as_str())
}

pub(super) fn has_local_log_options(options: &ContainerOptions) -> bool {
    let allowed = ["max-size", "max-file", "compress", "tag", "labels", "mode", "max-buffer-size"];
    options.log_options.keys().all(|key| allowed.contains(&key.as_str()))
}

/// The owner of a joined namespace is checked against the cluster's services.
pub(super) fn has_own_namespaces(options: &ContainerOptions) -> bool {
    let is_private = |mode: &String| ["private", "shareable", "none"].contains(&mode.as_str());
    options.namespaces.values().all(|mode| is_private(mode) || mode.starts_with(JOINED_SERVICE))
}

/// The owner of a cluster's network is checked against the cluster's networks.
pub(super) fn has_no_node_network(options: &ContainerOptions) -> bool {
    let is_default = |network: &NetworkAttachment| ["bridge", "none"].contains(&network.name.as_str());
    options.networks.iter().all(|network| network.is_cluster_wide || (is_default(network) && !network.has_options()))
}

/// Docker also accepts `bind`, `dev` and the propagation of mounts here.
pub(super) fn has_plain_tmpfs_options(options: &ContainerOptions) -> bool {
    let allowed =
        ["", "size", "mode", "uid", "gid", "nr_inodes", "exec", "noexec", "nosuid", "nodev", "noatime", "ro", "rw"];
    let mut items = options.tmpfs_options.values().flat_map(|text| text.split(','));
    items.all(|item| allowed.contains(&item.split_once('=').map_or(item, |(key, _)| key)))
}
