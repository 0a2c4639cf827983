//! Samples of the commands and rows from the ninth format on.

use goat_core::model::{
    ContainerOptions, HealthCheck, HealthProbe, Mount, NodeId, Port, ProbeRequest, TaskId, Version,
};
use goat_core::state::SettingsChange;
use goat_core::state::command::Action;

use crate::support::{Leader, plain_spec, tcp};

pub fn actions() -> Vec<Action> {
    vec![
        Action::ChangeSettings(SettingsChange::default()),
        Action::RestartTask { id: TaskId::from_bits(1) },
        Action::RemoveVolume { name: "data".into(), node: NodeId::from_bits(1) },
        Action::UpdateFreeDisk { node: NodeId::from_bits(1), bytes: 2 },
        Action::SettleLeaseScale { seen_version: Version(1) },
    ]
}

/// The rows of a running service with all options of this format.
pub fn rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut leader = Leader::of_the_first_format(Default::default());
    leader.done(Action::SetFormat { format: goat_core::codec::SETTINGS_FORMAT });
    leader.done(Action::ChangeSettings(SettingsChange { auto_rebalance: Some(true), allow_privileged: Some(true) }));
    let (node, set) = (leader.nodes(1)[0], [("operator/resources.gpu".into(), "1".into())].into());
    leader.done(Action::SetNodeLabels { node, set, remove: vec![] });
    let mut spec = plain_spec("db", 1);
    spec.mounts = vec![Mount { source: "data".into(), target: "/data".into(), ..Mount::default() }];
    spec.generic_resources = [("gpu".into(), 1)].into();
    spec.placement.allow_empty_volumes = true;
    spec.ports = vec![Port { host_ip: Some([127, 0, 0, 1].into()), ..tcp(80) }];
    spec.container = ContainerOptions {
        privileged: true,
        namespaces: [("pid".into(), "host".into())].into(),
        memory_swap_bytes: -1,
        memory_swappiness: Some(1),
        cpu_shares: 2,
        nvidia_gpus: true,
        no_healthcheck: true,
        ..ContainerOptions::default()
    };
    spec.health = Some(HealthCheck {
        probe: HealthProbe::Grpc { port: 1, service: String::new() },
        interval_ms: 1,
        timeout_ms: 1,
        start_period_ms: 0,
        retries: 1,
        start_interval_ms: Some(1),
        request: ProbeRequest { tls: true, ..ProbeRequest::default() },
    });
    leader.service(1, spec);
    leader.run_workers();
    leader.rows.into_iter().collect()
}
