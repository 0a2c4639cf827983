//! Writes what the cluster has for a stack outside of its services: its networks, and the settings of its backups.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::ServiceSpec;
use goat_proto::convert::{PAUSE_METHOD, STOP_METHOD};
use goat_proto::v1::{BackupSettings, Network};
use saphyr::Yaml;

use super::{entries, flag, list, mapping, nothing, number, pairs, text};
use crate::compose::STACK_LABEL;

/// The objects that belong to a stack, by their names.
#[derive(Debug, Default)]
pub struct StackResources {
    pub networks: BTreeMap<String, Network>,
    pub backups: BTreeMap<String, BackupSettings>,
}

/// Declares the networks of the services. Those that do not belong to the stack are external.
pub fn networks(specs: &[ServiceSpec], own: &BTreeMap<String, Network>) -> Yaml<'static> {
    let names: BTreeSet<_> =
        specs.iter().flat_map(ServiceSpec::attachments).map(|attachment| &attachment.name).collect();
    let declaration = |name: &String| own.get(name).map_or_else(|| mapping([("external", flag(true))]), network);
    entries(names.into_iter().map(|name| (name.clone(), declaration(name))))
}

/// The subnet is left out: the cluster may have chosen it, and a deployer must not.
fn network(network: &Network) -> Yaml<'static> {
    let labels: BTreeMap<_, _> = network.labels.iter().filter(|(key, _)| *key != STACK_LABEL).collect();
    let options =
        mapping([("mtu", unless_zero(network.mtu)), ("encrypted", text(if network.encrypted { "true" } else { "" }))]);
    mapping([
        ("name", text(&network.name)),
        ("internal", flag(network.internal)),
        ("attachable", flag(network.attachable)),
        ("enable_ipv6", flag(!network.ipv6_subnet.is_empty())),
        ("driver_opts", options),
        ("labels", pairs(labels)),
    ])
}

/// Returns `x-goat.backup` of a volume.
pub fn backup(settings: &BackupSettings) -> Yaml<'static> {
    let store = settings.store.clone().unwrap_or_default();
    let service = settings.dump_service.strip_prefix(&format!("{}-", settings.stack));
    mapping([
        ("store", text(store.repository)),
        ("password_secret", text(store.password_secret)),
        ("credentials_secret", text(store.credentials_secret)),
        (STOP_METHOD, flag(settings.method == STOP_METHOD)),
        (PAUSE_METHOD, flag(settings.method == PAUSE_METHOD)),
        ("dump", list(settings.dump_command.iter().map(text))),
        ("load", list(settings.load_command.iter().map(text))),
        ("service", text(service.unwrap_or(&settings.dump_service))),
        ("schedule", text(&settings.schedule)),
        ("time_zone", if settings.schedule.is_empty() { nothing() } else { text(&settings.time_zone) }),
        ("keep_last", unless_zero(settings.keep_last)),
        ("keep_daily", unless_zero(settings.keep_daily)),
        ("keep_weekly", unless_zero(settings.keep_weekly)),
        ("keep_monthly", unless_zero(settings.keep_monthly)),
    ])
}

fn unless_zero(value: u32) -> Yaml<'static> {
    if value == 0 { nothing() } else { number(value) }
}
