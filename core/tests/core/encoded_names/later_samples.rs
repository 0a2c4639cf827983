//! Samples of the commands and rows from the ninth format on.

use goat_core::model::network::{NetworkChange, NewNetwork};
use goat_core::model::volume::FoundVolume;
use goat_core::model::{
    Comparison, Constraint, ContainerOptions, HealthCheck, HealthProbe, ImageChange, NetworkAttachment, Port,
    ProbeRequest, TaskId, Version,
};
use goat_core::state::SettingsChange;
use goat_core::state::command::{Action, LeaseConfirmation};

use super::samples::{SERVICE, spec, text};
use crate::support::{Leader, W1, W2, data_mount, plain_spec, rows_of, tcp};
use crate::{images, networks};

pub fn actions() -> Vec<Action> {
    vec![
        Action::ChangeSettings(SettingsChange::default()),
        Action::ReportVolumes {
            node: W1,
            found: vec![FoundVolume { name: text("data"), creator: Some(W2), ..Default::default() }],
        },
        Action::RestartTask { id: TaskId::from_bits(1) },
        crate::transfers::backups::hourly(goat_core::model::backup::BackupMethod::Pause),
        Action::ChangeWebhook(goat_core::model::notice::WebhookChange::Test),
        Action::RemoveVolume { name: "data".into(), node: W1 },
        Action::UpdateFreeDisk { node: W1, bytes: 2 },
        Action::ConfirmLeases {
            node: W1,
            confirmations: vec![LeaseConfirmation { task: TaskId::from_bits(2), seen_version: Version(3) }],
        },
        Action::SettleLeaseScale { seen_version: Version(1) },
        network_with_all_options(),
        Action::ChangeImages(ImageChange::Add { image: Box::new(images::image('a', &["app:1"])) }),
        Action::GiveUpUnleased { node: W1, seen_version: Version(2) },
        crate::routes::begin(Version(1)),
    ]
}

pub fn image_actions() -> [Action; 4] {
    let digest = "a".repeat(64);
    let node = W1;
    [
        ImageChange::SetKeepers { digest: digest.clone(), keepers: [node].into() },
        ImageChange::Report { node, gained: vec![digest.clone()], lost: Vec::new() },
        ImageChange::Remove { reference: text("app:1") },
        ImageChange::Collect { digest },
    ]
    .map(Action::ChangeImages)
}

pub fn image_rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    rows_of(&images::with_image(1).state).into_iter().filter(|(key, _)| key[0] == 0x11).collect()
}

fn network_with_all_options() -> Action {
    let (name, ipv6_subnet) = (text("all"), "fd00:9::/64".parse().ok());
    let new =
        NewNetwork { name, is_encrypted: true, is_attachable: true, has_ipv6: true, ipv6_subnet, ..Default::default() };
    Action::ChangeNetworks(NetworkChange::Create(new))
}

/// The rows of a running service with all options of this format.
pub fn rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut leader = Leader::of_the_second_release();
    leader.done(Action::ChangeSettings(SettingsChange {
        auto_rebalance: Some(true),
        allow_privileged: Some(true),
        ..Default::default()
    }));
    leader.nodes(1);
    leader.set_label(W1, "operator/resources.gpu", "1");
    let mut spec = plain_spec("db", 1);
    spec.mounts = vec![data_mount("data")];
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
    leader.start(1, spec);
    leader.rows.into_iter().collect()
}

pub fn specs_with_networks() -> [Action; 2] {
    [spec_with_network(), spec_with_local_traffic()]
}

/// A spec with a network of its node, affinities and further operators.
fn spec_with_network() -> Action {
    let mut spec = spec("a:1");
    let options = &mut spec.container;
    options.networks = vec![NetworkAttachment { name: text("lan"), ..Default::default() }];
    (options.stdin_open, options.stop_delay_ms) = (true, 1);
    options.storage_options.insert(text("size"), text("1g"));
    let affinity = |comparison| Constraint { comparison, ..Constraint::equality("a", true, "1") };
    spec.placement.affinities = [Comparison::Less, Comparison::Greater, Comparison::Matches].map(affinity).into();
    spec.mounts[0].propagation = text("rslave");
    spec.mounts[0].volume.get_or_insert_default().labels.insert(text("a"), text("b"));
    Action::create_service(SERVICE, spec)
}

/// A spec with external-traffic=local.
fn spec_with_local_traffic() -> Action {
    let mut spec = spec("a:1");
    (spec.routing.ingress_ports, spec.routing.is_traffic_local) = (vec![tcp(80)], true);
    Action::create_service(SERVICE, spec)
}

/// The rows of a running service with a network of the cluster and an ingress port.
pub fn network_rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut leader = Leader::of_the_second_release();
    leader.register(networks::worker(1));
    leader.done(networks::create("lan", "10.9.0.0/24"));
    leader.done(network_with_all_options());
    let mut spec = networks::attached("db", 1, &["lan"]);
    (spec.routing.endpoint_mode, spec.routing.ingress_ports) = (goat_core::model::EndpointMode::Dnsrr, vec![tcp(80)]);
    leader.start(1, spec);
    leader.rows.into_iter().collect()
}
