//! Exported files are read again.

use goat_core::model::{
    Comparison, ContainerOptions, FailureAction, Mount, NetworkAttachment, Protocol, PullPolicy, ServiceFile, Strategy,
    Tmpfs, Ulimit, VolumeOptions,
};

use super::*;
use crate::compose::tests::load_text;

fn placement() -> Placement {
    let text = |text: &str| text.to_owned();
    let constraint = |label: &str, equal| Constraint::equality(text(label), equal, text("a b"));
    Placement {
        strategy: Strategy::Binpack,
        constraints: vec![constraint("operator/zone", true), constraint("disk", false), constraint("node.name", false)],
        max_per_node: 2,
        spread_over: vec![text("zone"), text("node.platform.arch")],
        auto_rebalance: Some(true),
        allow_empty_volumes: false,
        after: vec![text("migrate")],
        near_volumes: vec![text("uploads")],
        affinities: vec![Constraint { comparison: Comparison::Less, ..Constraint::equality("kernel", false, "6.1") }],
    }
}

fn full() -> ServiceSpec {
    serde_json::from_str(include_str!("../../../../core/tests/core/full_spec.json")).expect("the spec is valid")
}

/// Every option, except those that the rest of the spec contradicts or that a file cannot contain.
fn container() -> ContainerOptions {
    ContainerOptions {
        user: "1000:1000".into(),
        hostname: "web-{{.Task.Slot}}".into(),
        ulimits: vec![Ulimit { name: "nofile".into(), soft: -1, hard: -1 }],
        log_options: [("tag".into(), "$a".into())].into(),
        nvidia_gpus: false,
        no_healthcheck: false,
        networks: vec![NetworkAttachment { name: "lan".into(), ..Default::default() }],
        ..full().container
    }
}

fn files() -> Vec<ServiceFile> {
    let file = |kind, name: &str, target: &str, user_id, mode| ServiceFile {
        kind,
        name: name.to_owned(),
        target: target.to_owned(),
        user_id,
        group_id: 0,
        mode,
        is_template: false,
        is_archive: false,
        is_variable: false,
    };
    vec![
        file(FileKind::Secret, "db-2", "/run/secrets/db", 33, 0o400),
        ServiceFile { is_archive: true, ..file(FileKind::Secret, "pages", "/pages", 0, 0o755) },
        file(FileKind::Config, "site.conf", "/etc/site.conf", 0, 0o444),
    ]
}

fn mounts() -> Vec<Mount> {
    let text = |text: &str| text.to_owned();
    let tmpfs = Some(Tmpfs { size_bytes: 1 << 20, mode: 0o1770 });
    let volume =
        VolumeOptions { options: [(text("type"), text("nfs"))].into(), no_copy: true, ..VolumeOptions::default() };
    vec![
        Mount { source: text("shop_data"), target: text("/data"), read_only: true, ..Mount::default() },
        Mount { source: text("shop_data"), target: text("/part"), subpath: text("a/b"), ..Mount::default() },
        Mount { source: text("/srv"), target: text("/srv"), propagation: text("rslave"), ..Mount::default() },
        Mount { source: text("/log"), target: text("/log"), is_shared: true, ..Mount::default() },
        Mount { target: text("/run"), tmpfs, ..Mount::default() },
        Mount { source: text("shop_nfs"), target: text("/nfs"), volume: Some(volume), ..Mount::default() },
    ]
}

/// A new field comes from the full spec, so the export must keep it.
fn web() -> ServiceSpec {
    let text = |text: &str| text.to_owned();
    let pair = |key: &str, value: &str| (text(key), text(value));
    ServiceSpec {
        name: text("shop-web"),
        image: text("host:5000/web:1.10"),
        pull: PullPolicy::Always,
        command: vec![text("/bin/sh"), text("-c")],
        args: vec![text("echo $HOME; exit"), String::new()],
        env: [pair("EMPTY", ""), pair("NO", "no"), pair("PRICE", "${5}\n")].into(),
        labels: [pair(STACK_LABEL, "shop"), pair("tier", "front")].into(),
        mode: Mode::Replicated { replicas: 3 },
        reservations: Resources { cpu_millis: 250, memory_bytes: 64 << 20, disk_bytes: 7 },
        limits: Resources { cpu_millis: 1_500, memory_bytes: 65 << 20, disk_bytes: 0 },
        ports: vec![Port { host_port: 53, container_port: 5_353, protocol: Protocol::Udp, host_ip: None }],
        mounts: mounts(),
        container: container(),
        files: files(),
        restart: RestartPolicy { condition: RestartCondition::UnlessStopped, delay_ms: 1_500, ..Default::default() },
        placement: placement(),
        health: Some(HealthCheck {
            probe: HealthProbe::Command { argv: vec![text("curl"), text("$URL")] },
            interval_ms: 90_000,
            timeout_ms: 500,
            start_period_ms: 0,
            retries: 2,
            request: Default::default(),
            start_interval_ms: None,
        }),
        stop_grace_ms: 61_000,
        pids_limit: Some(0),
        update: UpdatePolicy { parallelism: 2, failure_action: FailureAction::Rollback, ..Default::default() },
        rollback: UpdatePolicy { parallelism: 3, progress_deadline_ms: Some(0), ..Default::default() },
        // These contradict the fields above, or have tests of their own.
        job: None,
        routing: Default::default(),
        driver: Default::default(),
        // A file has the digest as a part of the image, and cannot contain the others.
        image_digest: None,
        annotations: Default::default(),
        generic_resources: Default::default(),
        ..full()
    }
}

fn read_again(file: String) -> Vec<ServiceSpec> {
    let (stack, _) = load_text(&file).unwrap_or_else(|errors| panic!("{errors:?}\n{file}"));
    stack.services.into_iter().map(|service| ServiceSpec { annotations: Default::default(), ..service.spec }).collect()
}

#[test]
fn an_exported_file_describes_the_same_services() {
    let schedule = Schedule {
        cron: "0 3 * * *".into(),
        time_zone: "Europe/Berlin".into(),
        overlap: Default::default(),
        start_deadline_ms: 60_000,
    };
    let job = ServiceSpec {
        name: "shop-job".into(),
        image: "job:1".into(),
        labels: [(STACK_LABEL.to_owned(), "shop".to_owned())].into(),
        mode: Mode::Global,
        job: Some(Job { max_concurrent: 2, schedule: Some(schedule), time_limit_ms: 90_000 }),
        restart: RestartPolicy { condition: RestartCondition::No, ..Default::default() },
        stop_grace_ms: DEFAULT_STOP_GRACE_MS,
        ..ServiceSpec::default()
    };
    let specs = [job, web()];
    let (file, warnings) = export("shop", &specs, &StackResources::default());
    assert_eq!(warnings, [""; 0]);
    assert_eq!(read_again(file), specs);
}

#[test]
fn networks_and_ingress_ports_are_exported() {
    let mut spec = web();
    let attachment = |name: &str| NetworkAttachment {
        name: name.into(),
        aliases: vec!["web".into()],
        is_cluster_wide: true,
        ..Default::default()
    };
    spec.container.networks = vec![attachment("shop-front"), attachment("back")];
    spec.routing.ingress_ports = vec![Port { host_port: 80, ..spec.ports[0] }];
    spec.routing.is_traffic_local = true;
    spec.routing.endpoint_mode = goat_core::model::EndpointMode::Dnsrr;
    let (file, warnings) = export("shop", std::slice::from_ref(&spec), &StackResources::default());
    assert_eq!((read_again(file), warnings), (vec![spec], Vec::new()));
}

#[test]
fn options_without_a_key_are_named() {
    let spec = ServiceSpec { update: UpdatePolicy { canary: 1, ..Default::default() }, ..web() };
    assert_eq!(
        export("shop", &[spec], &StackResources::default()).1,
        ["shop-web: a Compose file cannot contain a canary"]
    );
}
