//! Exported files are read again.

use goat_core::model::{
    Comparison, ContainerOptions, Device, FailureAction, Mount, NetworkAttachment, Protocol, PullPolicy, ServiceFile,
    Strategy, Tmpfs, Ulimit, VolumeOptions,
};

use super::*;
use crate::compose::{ImplicitNetwork, Source, Variables, load};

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
        affinities: vec![Constraint { comparison: Comparison::Less, ..Constraint::equality("kernel", false, "6.1") }],
    }
}

fn container() -> ContainerOptions {
    let (text, texts) = (|text: &str| text.to_owned(), |one: &str| vec![one.to_owned(), "x".to_owned()]);
    ContainerOptions {
        user: text("1000:1000"),
        groups: texts("44"),
        workdir: text("/app"),
        hostname: text("web-{{.Task.Slot}}"),
        tty: true,
        read_only: true,
        stop_signal: text("SIGUSR1"),
        shm_bytes: 1 << 26,
        cap_add: vec![text("NET_ADMIN")],
        cap_drop: vec![text("ALL")],
        security_opts: vec![text("no-new-privileges")],
        sysctls: [(text("net.core.somaxconn"), text("1024"))].into(),
        ulimits: vec![Ulimit { name: text("nofile"), soft: -1, hard: -1 }],
        devices: vec![Device { source: text("/dev/a"), target: text("/dev/b"), permissions: text("r") }],
        oom_score_adj: -5,
        cpuset: text("0-3"),
        runtime: text("runsc"),
        dns: vec![text("10.0.0.1")],
        dns_search: texts("a.example"),
        dns_options: texts("ndots:2"),
        hosts: vec![text("db:10.0.0.5")],
        log_driver: text("journald"),
        log_options: [(text("tag"), text("$a"))].into(),
        privileged: false,
        namespaces: [("ipc".into(), "shareable".into())].into(),
        memory_swap_bytes: 0,
        memory_swappiness: Some(10),
        cpu_shares: 512,
        nvidia_gpus: false,
        no_healthcheck: false,
        stdin_open: true,
        networks: vec![NetworkAttachment { name: text("lan"), ..Default::default() }],
        storage_options: [(text("size"), text("1g"))].into(),
        stop_delay_ms: 2_000,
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
        is_variable: false,
    };
    vec![
        file(FileKind::Secret, "db-2", "/run/secrets/db", 33, 0o400),
        file(FileKind::Config, "site.conf", "/etc/site.conf", 0, 0o444),
    ]
}

fn mounts() -> Vec<Mount> {
    let text = |text: &str| text.to_owned();
    let tmpfs = Some(Tmpfs { size_bytes: 1 << 20, mode: 0o1770 });
    let volume = VolumeOptions { options: [(text("type"), text("nfs"))].into(), ..VolumeOptions::default() };
    vec![
        Mount { source: text("shop_data"), target: text("/data"), read_only: true, ..Mount::default() },
        Mount { source: text("/srv"), target: text("/srv"), propagation: text("rslave"), ..Mount::default() },
        Mount { target: text("/run"), tmpfs, ..Mount::default() },
        Mount { source: text("shop_nfs"), target: text("/nfs"), volume: Some(volume), ..Mount::default() },
    ]
}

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
        init: true,
        pids_limit: Some(0),
        update: UpdatePolicy { parallelism: 2, failure_action: FailureAction::Rollback, ..Default::default() },
        ..ServiceSpec::default()
    }
}

fn read_again(file: String) -> Vec<ServiceSpec> {
    let source = Source { name: "export".into(), text: file, dir: "/".into() };
    let variables = Variables::new(Default::default(), Default::default());
    let (stack, _) = load(&source, None, &variables, ImplicitNetwork::None)
        .unwrap_or_else(|errors| panic!("{errors:?}\n{}", source.text));
    stack.services.into_iter().map(|service| service.spec).collect()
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
        job: Some(Job { max_concurrent: 2, schedule: Some(schedule) }),
        restart: RestartPolicy { condition: RestartCondition::No, ..Default::default() },
        stop_grace_ms: DEFAULT_STOP_GRACE_MS,
        ..ServiceSpec::default()
    };
    let specs = [job, web()];
    let (file, warnings) = export("shop", &specs);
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
    let (file, warnings) = export("shop", std::slice::from_ref(&spec));
    assert_eq!((read_again(file), warnings), (vec![spec], Vec::new()));
}

#[test]
fn options_without_a_key_are_named() {
    let spec = ServiceSpec { update: UpdatePolicy { canary: 1, ..Default::default() }, ..web() };
    assert_eq!(export("shop", &[spec]).1, ["shop-web: a Compose file cannot contain a canary"]);
}
