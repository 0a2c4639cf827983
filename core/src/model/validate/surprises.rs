//! Warnings about valid specs that would not work as they do with Docker alone.

use crate::model::{Comparison, Mode, ServiceSpec};

impl ServiceSpec {
    pub fn mounts_docker_socket(&self) -> bool {
        self.mounts.iter().any(|mount| mount.source.starts_with('/') && mount.source.ends_with("/docker.sock"))
    }
}

/// Returns the warnings about names in networks.
pub fn name_warnings(spec: &ServiceSpec) -> Vec<String> {
    let (name, options, mut warnings) = (&spec.name, &spec.container, Vec::new());
    if spec.attachments().next().is_none() {
        return warnings;
    }
    if options.dns_options.iter().any(|option| option.contains("ndots")) {
        warnings
            .push(format!("{name} does not get the DNS option ndots, with which no name of a service would resolve"));
    }
    let mut names = spec.attachments().flat_map(|attachment| &attachment.aliases).chain([name]);
    let has_several_tasks = spec.mode == Mode::Global || spec.replicas() > 1;
    if has_several_tasks && names.any(|own| own.eq_ignore_ascii_case(&options.hostname)) {
        warnings.push(format!(
            "the host name of {name} is also a name of the service: on a node with one of its tasks, {0} is that task, ready \
             or not; use the host name {0}-{{{{.Task.Slot}}}}",
            options.hostname
        ));
    }
    warnings
}

/// Returns the warning for a cluster that does not share its Docker API. A global service usually wants each node's own daemon.
pub fn docker_socket_warning(spec: &ServiceSpec) -> Option<String> {
    let wants_manager = spec.placement.constraints.iter().any(|constraint| {
        constraint.label == "node.role"
            && constraint.comparison == Comparison::Equal
            && constraint.equal == (constraint.value == "manager")
    });
    (spec.mounts_docker_socket() && (wants_manager || spec.mode != Mode::Global)).then(|| {
        format!(
            "{0} mounts the socket of its node's Docker daemon, which knows no services. For the cluster's API on the machines \
             of managers, run `goatctl cluster settings --share-docker-api`, and then `goatctl service update --force {0}`",
            spec.name
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Constraint, Mount};

    #[test]
    fn a_global_service_with_the_docker_socket_is_warned_only_if_it_runs_on_managers() {
        let cases =
            [(true, "manager", true), (false, "worker", true), (true, "worker", false), (false, "manager", false)];
        for (equal, role, is_warned) in cases {
            let mounts = vec![Mount { source: "/run/docker.sock".into(), ..Mount::default() }];
            let mut spec = ServiceSpec { mode: Mode::Global, mounts, ..ServiceSpec::default() };
            spec.placement.constraints.push(Constraint::equality("node.role", equal, role));
            assert_eq!(docker_socket_warning(&spec).is_some(), is_warned, "equal: {equal}, role: {role}");
        }
    }
}
