//! The options of `service update` that change single entries of a list.

use std::collections::HashMap;
use std::path::Path;

use clap::Args;
use goat_core::model::Route;
use goat_proto::v1;

use super::files::FileChanges;
use super::{container, mounts, ports};
use crate::exit::Failure;
use crate::values;

#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Changes of lists")]
pub struct ListChanges {
    /// Remove an environment variable; can be repeated
    #[arg(long, value_name = "KEY")]
    pub env_rm: Vec<String>,
    /// Remove a label; can be repeated
    #[arg(long, value_name = "KEY", alias = "container-label-rm")]
    pub label_rm: Vec<String>,
    /// Publish another port; can be repeated
    #[arg(long, value_name = "HOST:CONTAINER[/udp]", value_parser = ports::parse, conflicts_with = "publish")]
    pub publish_add: Vec<ports::Ports>,
    /// Stop publishing a port of the node; can be repeated
    #[arg(long, value_name = "HOST[/udp]", value_parser = ports::parse, conflicts_with = "publish")]
    pub publish_rm: Vec<ports::Ports>,
    /// Add a route, or replace the one with the same host and path; can be repeated
    #[arg(long, value_name = "HOST[/PATH]=PORT", value_parser = values::route, conflicts_with = "route")]
    pub route_add: Vec<v1::Route>,
    /// Remove a route; can be repeated
    #[arg(long, value_name = "HOST[/PATH]", conflicts_with = "route")]
    pub route_rm: Vec<String>,
    /// Add a mount, or replace the one with the same target; can be repeated
    #[arg(long, value_name = "SOURCE:TARGET[:ro]", value_parser = mounts::mount, conflicts_with = "mount")]
    pub mount_add: Vec<v1::Mount>,
    /// Remove the mount with this target; can be repeated
    #[arg(long, value_name = "TARGET", conflicts_with = "mount")]
    pub mount_rm: Vec<String>,
    /// Add a constraint; can be repeated
    #[arg(long, value_name = "LABEL==VALUE", value_parser = values::constraint, conflicts_with = "constraint")]
    pub constraint_add: Vec<v1::Constraint>,
    /// Remove a constraint; can be repeated
    #[arg(long, value_name = "LABEL==VALUE", value_parser = values::constraint, conflicts_with = "constraint")]
    pub constraint_rm: Vec<v1::Constraint>,
    /// Add an affinity; can be repeated
    #[arg(long, value_name = "LABEL==VALUE", value_parser = values::constraint, conflicts_with = "affinity")]
    pub affinity_add: Vec<v1::Constraint>,
    /// Remove an affinity; can be repeated
    #[arg(long, value_name = "LABEL==VALUE", value_parser = values::constraint, conflicts_with = "affinity")]
    pub affinity_rm: Vec<v1::Constraint>,
    /// Add a placement preference; can be repeated
    #[arg(long, value_name = "spread=LABEL", value_parser = values::placement_pref, conflicts_with = "placement_pref")]
    pub placement_pref_add: Vec<String>,
    /// Remove a placement preference; can be repeated
    #[arg(long, value_name = "spread=LABEL", value_parser = values::placement_pref, conflicts_with = "placement_pref")]
    pub placement_pref_rm: Vec<String>,
    /// Set an option of the containers back to its default, as in user or cap-add; can be repeated
    #[arg(long, value_name = "OPTION", value_parser = container::resettable)]
    pub reset: Vec<String>,
    #[command(flatten)]
    pub files: FileChanges,
    #[command(flatten)]
    pub container: ContainerChanges,
}

impl ListChanges {
    /// Applies the changes to a spec. Entries are removed first, so that an entry can be replaced.
    pub fn apply(&self, spec: &mut v1::ServiceSpec) -> Result<(), Failure> {
        remove_keys(&mut spec.env, &self.env_rm, "--env-rm")?;
        remove_keys(&mut spec.labels, &self.label_rm, "--label-rm")?;
        let is_same_port = |a: &v1::Port, b: &v1::Port| (a.host_port, &a.protocol) == (b.host_port, &b.protocol);
        remove(
            &mut spec.ports,
            &ports::flatten(&self.publish_rm),
            is_same_port,
            "--publish-rm: the service does not publish such a port",
        )?;
        let is_same_route = |a: &v1::Route, b: &v1::Route| (&a.host, &a.path) == (&b.host, &b.path);
        let parse = |text: &String| values::route(text).unwrap_or_else(|_| Route::at(text, 0).into());
        let removed: Vec<_> = self.route_rm.iter().map(parse).collect();
        remove(&mut spec.routes, &removed, is_same_route, "--route-rm: the service has no such route")?;
        spec.routes.retain(|route| !self.route_add.iter().any(|added| is_same_route(route, added)));
        spec.routes.extend(self.route_add.iter().cloned());
        let is_target = |mount: &v1::Mount, target: &String| Path::new(&mount.target) == Path::new(target);
        remove(&mut spec.mounts, &self.mount_rm, is_target, "--mount-rm: the service has no mount with such a target")?;
        let no_constraint = "--constraint-rm: the service has no such constraint";
        remove(&mut spec.constraints, &self.constraint_rm, v1::Constraint::eq, no_constraint)?;
        let no_preference = "--placement-pref-rm: the service has no such preference";
        remove(&mut spec.spread_over, &self.placement_pref_rm, String::eq, no_preference)?;
        spec.mounts.retain(|mount| self.mount_add.iter().all(|added| !is_target(mount, &added.target)));
        spec.ports.extend(ports::flatten(&self.publish_add));
        spec.mounts.extend(self.mount_add.iter().cloned());
        remove(
            &mut spec.affinities,
            &self.affinity_rm,
            v1::Constraint::eq,
            "--affinity-rm: there is no such affinity",
        )?;
        add_missing(&mut spec.affinities, &self.affinity_add);
        add_missing(&mut spec.constraints, &self.constraint_add);
        add_missing(&mut spec.spread_over, &self.placement_pref_add);
        self.files.apply(spec)?;
        if self.container != ContainerChanges::default() {
            self.container.apply(spec.container.get_or_insert_default())?;
        }
        for option in &self.reset {
            container::reset(spec, option);
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Changes of lists")]
pub struct ContainerChanges {
    /// Add a supplementary group; can be repeated
    #[arg(long, value_name = "GROUP", conflicts_with = "group")]
    group_add: Vec<String>,
    /// Remove a supplementary group; can be repeated
    #[arg(long, value_name = "GROUP", conflicts_with = "group")]
    group_rm: Vec<String>,
    /// Add a DNS server; can be repeated
    #[arg(long, value_name = "IP", conflicts_with = "dns")]
    dns_add: Vec<String>,
    /// Remove a DNS server; can be repeated
    #[arg(long, value_name = "IP", conflicts_with = "dns")]
    dns_rm: Vec<String>,
    /// Add a DNS search domain; can be repeated
    #[arg(long, value_name = "DOMAIN", conflicts_with = "dns-search")]
    dns_search_add: Vec<String>,
    /// Remove a DNS search domain; can be repeated
    #[arg(long, value_name = "DOMAIN", conflicts_with = "dns-search")]
    dns_search_rm: Vec<String>,
    /// Add a DNS resolver option; can be repeated
    #[arg(long, value_name = "OPTION", conflicts_with = "dns-option")]
    dns_option_add: Vec<String>,
    /// Remove a DNS resolver option; can be repeated
    #[arg(long, value_name = "OPTION", conflicts_with = "dns-option")]
    dns_option_rm: Vec<String>,
    /// Add a line of /etc/hosts; can be repeated
    #[arg(long, value_name = "NAME:IP", conflicts_with = "host")]
    host_add: Vec<String>,
    /// Remove a line of /etc/hosts; can be repeated
    #[arg(long, value_name = "NAME:IP", conflicts_with = "host")]
    host_rm: Vec<String>,
    /// Add a security option; can be repeated
    #[arg(long, value_name = "OPTION", conflicts_with = "security-opt")]
    security_opt_add: Vec<String>,
    /// Remove a security option; can be repeated
    #[arg(long, value_name = "OPTION", conflicts_with = "security-opt")]
    security_opt_rm: Vec<String>,
    /// Add a kernel parameter; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = values::key_value, conflicts_with = "sysctl")]
    sysctl_add: Vec<(String, String)>,
    /// Remove a kernel parameter; can be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "sysctl")]
    sysctl_rm: Vec<String>,
    /// Add an option of the logging driver; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = values::key_value, conflicts_with = "log-opt")]
    log_opt_add: Vec<(String, String)>,
    /// Remove an option of the logging driver; can be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "log-opt")]
    log_opt_rm: Vec<String>,
    /// Add a limit of each process; can be repeated
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = container::ulimit, conflicts_with = "ulimit")]
    ulimit_add: Vec<v1::Ulimit>,
    /// Remove a limit of each process; can be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "ulimit")]
    ulimit_rm: Vec<String>,
    /// Add a device; can be repeated
    #[arg(long, value_name = "PATH[:TARGET[:rwm]]", value_parser = container::device, conflicts_with = "device")]
    device_add: Vec<v1::Device>,
    /// Remove a device; can be repeated
    #[arg(long, value_name = "PATH", conflicts_with = "device")]
    device_rm: Vec<String>,
    /// Join a network
    #[arg(long, value_name = "NETWORK", value_parser = container::network, conflicts_with = "network")]
    pub network_add: Vec<v1::NetworkAttachment>,
    /// Leave a network
    #[arg(long, value_name = "NAME", conflicts_with = "network")]
    pub network_rm: Vec<String>,
}

impl ContainerChanges {
    fn apply(&self, options: &mut v1::ContainerOptions) -> Result<(), Failure> {
        let missing =
            |flag: &str| format!("--{flag}-rm: the service has no such entry; `goatctl service inspect` lists them");
        for (flag, entries, added, removed) in [
            ("group", &mut options.groups, &self.group_add, &self.group_rm),
            ("dns", &mut options.dns, &self.dns_add, &self.dns_rm),
            ("dns-search", &mut options.dns_search, &self.dns_search_add, &self.dns_search_rm),
            ("dns-option", &mut options.dns_options, &self.dns_option_add, &self.dns_option_rm),
            ("host", &mut options.hosts, &self.host_add, &self.host_rm),
            ("security-opt", &mut options.security_opts, &self.security_opt_add, &self.security_opt_rm),
        ] {
            remove(entries, removed, String::eq, &missing(flag))?;
            add_missing(entries, added);
        }
        remove_keys(&mut options.sysctls, &self.sysctl_rm, "--sysctl-rm")?;
        options.sysctls.extend(self.sysctl_add.iter().cloned());
        remove_keys(&mut options.log_options, &self.log_opt_rm, "--log-opt-rm")?;
        options.log_options.extend(self.log_opt_add.iter().cloned());
        remove(&mut options.ulimits, &self.ulimit_rm, |limit, name| limit.name == *name, &missing("ulimit"))?;
        options.ulimits.retain(|limit| self.ulimit_add.iter().all(|added| added.name != limit.name));
        add_missing(&mut options.ulimits, &self.ulimit_add);
        remove(&mut options.devices, &self.device_rm, |device, path| device.source == *path, &missing("device"))?;
        add_missing(&mut options.devices, &self.device_add);
        remove(&mut options.networks, &self.network_rm, |network, name| network.name == *name, &missing("network"))?;
        add_missing(&mut options.networks, &self.network_add);
        Ok(())
    }
}

fn add_missing<T: Clone + PartialEq>(entries: &mut Vec<T>, added: &[T]) {
    for added in added {
        if !entries.contains(added) {
            entries.push(added.clone());
        }
    }
}

/// Removes the entries that match one of `removed`. Fails if one of those matches none.
fn remove<T, R>(
    entries: &mut Vec<T>,
    removed: &[R],
    matches: impl Fn(&T, &R) -> bool,
    missing: &str,
) -> Result<(), Failure> {
    for removed in removed {
        let before = entries.len();
        entries.retain(|entry| !matches(entry, removed));
        if entries.len() == before {
            return Err(Failure::usage(missing));
        }
    }
    Ok(())
}

/// Removes keys from a map. Fails if one does not exist.
fn remove_keys(map: &mut HashMap<String, String>, keys: &[String], flag: &str) -> Result<(), Failure> {
    for key in keys {
        if map.remove(key).is_none() {
            return Err(Failure::usage(format!("{flag}: the service has no {key:?} to remove")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_found_in_another_spelling() {
        let mount = |text| mounts::mount(text).expect("the mount is valid");
        let mut spec = v1::ServiceSpec { mounts: vec![mount("a:/data"), mount("b:/old/")], ..Default::default() };
        let changes =
            ListChanges { mount_add: vec![mount("c:/data/")], mount_rm: vec!["/old".into()], ..ListChanges::default() };
        changes.apply(&mut spec).expect("the mount exists");
        assert_eq!(spec.mounts, [mount("c:/data/")]);
    }

    #[test]
    fn entries_are_removed_added_and_replaced() {
        let port = |text| ports::parse(text).expect("the port is valid");
        let mount = |text| mounts::mount(text).expect("the mount is valid");
        let constraint = |text| values::constraint(text).expect("the constraint is valid");
        let mut spec = v1::ServiceSpec {
            env: [("A".to_owned(), "1".to_owned())].into(),
            ports: ports::flatten(&[port("80:80"), port("53:53/udp")]),
            mounts: vec![mount("/a:/data"), mount("/b:/etc")],
            constraints: vec![constraint("zone==a")],
            ..Default::default()
        };
        let changes = ListChanges {
            env_rm: vec!["A".into()],
            publish_rm: vec![port("80")],
            publish_add: vec![port("80:8080")],
            mount_add: vec![mount("/c:/data:ro")],
            mount_rm: vec!["/etc".into()],
            constraint_add: vec![constraint("zone==a"), constraint("disk==ssd")],
            ..ListChanges::default()
        };
        changes.apply(&mut spec).expect("all entries exist");
        assert!(spec.env.is_empty());
        assert_eq!(spec.ports, ports::flatten(&[port("53:53/udp"), port("80:8080")]));
        assert_eq!(spec.mounts, [mount("/c:/data:ro")]);
        assert_eq!(spec.constraints, [constraint("zone==a"), constraint("disk==ssd")]);
        for missing in [
            ListChanges { env_rm: vec!["A".into()], ..ListChanges::default() },
            ListChanges { publish_rm: vec![port("53")], ..ListChanges::default() },
            ListChanges { mount_rm: vec!["/etc".into()], ..ListChanges::default() },
            ListChanges { constraint_rm: vec![constraint("zone!=a")], ..ListChanges::default() },
        ] {
            assert!(missing.apply(&mut spec).is_err(), "{missing:?}");
        }
    }
}
