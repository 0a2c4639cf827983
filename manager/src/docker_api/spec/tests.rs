//! Specs on their way from one side to the other and back.

use goat_core::model::container::{CONTAINER_OPTIONS, DockerField};
use goat_core::model::validate::validate_submitted;
use goat_core::model::{
    Device, HealthCheck, HealthProbe, Mount, NetworkAttachment, OnDisconnect, Port, RestartCondition,
};
use serde_json::json;

use super::*;

fn submit(spec: &Value, current: Option<&ServiceSpec>) -> Result<Translation, String> {
    let (submitted, unknown) = json::from_value(spec.clone()).map_err(|status| status.message().to_owned())?;
    assert_eq!(unknown, [""; 0]);
    read(&State::new(), submitted, current).map_err(|status| status.message().to_owned())
}

fn accepted(spec: &Value, current: Option<&ServiceSpec>) -> Translation {
    let translation = submit(spec, current).expect("the spec can be translated");
    assert_eq!(validate_submitted(&translation.spec), Ok(()));
    translation
}

fn docker_spec() -> Value {
    json!({
        "Name": "Shop_web", "Labels": { "tier": "front" }, "Mode": { "Replicated": { "Replicas": 3 } },
        "UpdateConfig": { "Parallelism": 2, "Delay": 5, "MaxFailureRatio": 0.3333, "Order": "start-first" },
        "EndpointSpec": { "Mode": "vip", "Ports": [
            { "Name": "http", "Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host" },
        ] },
        "TaskTemplate": {
            "ForceUpdate": 4, "Runtime": "container", "LogDriver": { "Name": "local" },
            "RestartPolicy": { "Condition": "on-failure", "MaxAttempts": 2 },
            "Resources": { "Limits": { "NanoCPUs": 500_000_000, "Pids": 64 }, "Reservations": { "MemoryBytes": 1 << 24 } },
            "Placement": { "Constraints": ["node.labels.zone == a"], "Platforms": [{ "Architecture": "x86_64", "OS": "linux" }] },
            "ContainerSpec": {
                "Image": "web:1", "Labels": { "own": "1" }, "Env": ["A=1"], "Hosts": ["10.0.0.5 db cache"],
                "Healthcheck": { "Test": ["CMD-SHELL", "true"], "Interval": 2_000_000_000 },
                "Privileges": { "SELinuxContext": { "Type": "web_t" }, "NoNewPrivileges": true },
                "Mounts": [{ "Type": "volume", "Target": "/tmp" }, { "Type": "bind", "Source": "/srv", "Target": "/srv" }],
            },
        },
    })
}

fn with(path: &str, value: Value) -> Value {
    let (mut spec, (parent, key)) = (docker_spec(), path.rsplit_once('/').expect("a path"));
    spec.pointer_mut(parent).expect(parent)[key] = value;
    spec
}

#[test]
fn a_submitted_spec_takes_effect_and_is_returned_unchanged() {
    let Translation { spec, warnings, .. } = accepted(&docker_spec(), None);
    assert_eq!((write(&State::new(), &spec), warnings), (docker_spec(), vec![]));
    assert_eq!(
        (spec.name.as_str(), spec.replicas(), spec.limits.cpu_millis, spec.labels.len()),
        ("shop-web", 3, 500, 2)
    );
    assert_eq!(spec.container.hosts, ["db:10.0.0.5", "cache:10.0.0.5"]);
    assert_eq!(spec.container.security_opts, ["no-new-privileges", "label=type:web_t"]);
    let constraints = spec.placement.constraints.iter().map(|on| format!("{}{}{}", on.label, on.operator(), on.value));
    assert_eq!(
        Vec::from_iter(constraints),
        ["operator/zone==a", "node.platform.os~=linux", "node.platform.arch~=amd64"]
    );
    let again = accepted(&docker_spec(), Some(&spec));
    assert_eq!((again.spec, again.replaces_tasks), (spec, false));
}

#[test]
fn a_change_with_goatctl_replaces_the_submitted_value() {
    let mut spec = accepted(&docker_spec(), None).spec;
    spec.update.delay_ms = 7;
    let written = write(&State::new(), &spec);
    assert_eq!(written, with("/UpdateConfig/Delay", json!(7_000_000)));
}

#[test]
fn a_mount_keeps_its_subpath_when_a_client_changes_the_mounts() {
    let mount = Mount { source: "data".into(), target: "/db".into(), subpath: "db".into(), ..Mount::default() };
    let own = ServiceSpec { name: "db".into(), image: "db:1".into(), mounts: vec![mount], ..ServiceSpec::default() };
    let mut changed = write(&State::new(), &own);
    changed["TaskTemplate"]["ContainerSpec"]["Mounts"] = json!([
        { "Type": "volume", "Source": "data", "Target": "/all" },
        { "Type": "volume", "Source": "data", "Target": "/db", "ReadOnly": true },
    ]);
    let mounts = accepted(&changed, Some(&own)).spec.mounts;
    assert_eq!(Vec::from_iter(mounts.iter().map(|it| (&*it.subpath, it.read_only))), [("db", true), ("", false)]);
}

#[test]
fn an_update_keeps_the_settings_that_docker_does_not_have() {
    let mut own = ServiceSpec { name: "db".into(), image: "db:1".into(), ..ServiceSpec::default() };
    (own.on_disconnect, own.update.canary, own.update.monitor_ms) = (Some(OnDisconnect::Stop), 1, 0);
    own.restart.condition = RestartCondition::UnlessStopped;
    own.container.devices =
        vec![Device { source: "/dev/fuse".into(), target: "/dev/fuse".into(), permissions: "r".into() }];
    own.ports = vec![Port {
        host_port: 1,
        container_port: 1,
        protocol: Default::default(),
        host_ip: Some([10, 0, 0, 1].into()),
    }];
    let (probe, request) = (HealthProbe::Tcp { port: 1 }, Default::default());
    let check = HealthCheck {
        probe,
        interval_ms: 9,
        timeout_ms: 9,
        start_period_ms: 0,
        retries: 1,
        start_interval_ms: None,
        request,
    };
    own.health = Some(check);
    let mut changed = write(&State::new(), &own);
    changed["TaskTemplate"]["ContainerSpec"]["Image"] = json!("db:2");
    changed["TaskTemplate"]["ContainerSpec"]["User"] = json!("db");
    let updated = accepted(&changed, Some(&own)).spec;
    (own.image, own.container.user) = ("db:2".into(), "db".into());
    assert_eq!(updated, own);
}

#[test]
fn tasks_are_replaced_for_the_reasons_that_only_docker_has() {
    let current = accepted(&docker_spec(), None).spec;
    let replaces = |path, value| accepted(&with(path, value), Some(&current)).replaces_tasks;
    assert!(replaces("/TaskTemplate/ForceUpdate", json!(5)));
    assert!(replaces("/TaskTemplate/ContainerSpec/Labels/own", json!("2")));
    assert!(!replaces("/Labels/tier", json!("back")));
}

#[test]
fn a_value_without_its_effect_is_refused_or_causes_a_warning() {
    for (path, value, problem) in [
        ("/Mode/Global", json!({}), "Mode: must specify only one"),
        ("/Mode/Replicated/Replicas", json!(-1), "Mode.Replicated.Replicas: -1 is out of range"),
        ("/TaskTemplate/ContainerSpec/OomScoreAdj", json!(1_i64 << 32), "OomScoreAdj: 4294967296 is out of range"),
        ("/TaskTemplate/Runtime", json!("plugin"), "only containers"),
        ("/TaskTemplate/ContainerSpec/Mounts/0/VolumeOptions", json!({ "Subpath": "a" }), "subpaths"),
    ] {
        let refused = submit(&with(path, value), None).expect_err(path);
        assert!(refused.contains(problem), "{refused}");
    }
    for (path, value, problem) in [
        ("/TaskTemplate/RestartPolicy/Condition", json!("any"), "restarted without a limit"),
        (
            "/TaskTemplate/ContainerSpec/Healthcheck/Timeout",
            json!(3_000_000_000_u64),
            "raised to its timeout of 3000 ms",
        ),
        ("/TaskTemplate/Placement/Constraints", json!(["node.role==manager"]), "--label-add goat.manager="),
        ("/TaskTemplate/ContainerSpec/Env", json!(["A"]), "the variable A has no value"),
    ] {
        let warnings = accepted(&with(path, value), None).warnings;
        assert!(warnings.concat().contains(problem), "{warnings:?}");
    }
}

fn every_field() -> ServiceSpec {
    serde_json::from_str(include_str!("../../../../core/tests/core/full_spec.json")).expect("the spec is valid")
}

/// Returns a spec with every field, except the one that contradicts its health check.
fn full() -> ServiceSpec {
    let mut spec = every_field();
    spec.container.no_healthcheck = false;
    spec
}

#[test]
fn each_container_option_is_in_its_declared_field_and_survives_an_update() {
    let mut all = every_field().container;
    // Docker's clients see neither a label of SELinux that goatctl has set, nor the details of a network of the node.
    all.security_opts.retain(|option| !option.starts_with("label="));
    all.networks = vec![NetworkAttachment { name: "host".into(), ..Default::default() }];
    let plain = ServiceSpec { name: "web".into(), image: "web:1".into(), ..ServiceSpec::default() };
    for option in CONTAINER_OPTIONS {
        let mut spec = plain.clone();
        (option.copy)(&mut spec.container, &all);
        assert!((option.is_set)(&spec.container), "set {} in full_spec.json", option.field);
        let written = write(&State::new(), &spec);
        let read = |current| submit(&written, current).expect(option.field).spec.container;
        assert_eq!(read(Some(&spec)), spec.container, "{}", option.field);
        match option.docker {
            DockerField::Absent => assert_eq!(written, write(&State::new(), &plain), "{}", option.field),
            DockerField::Same(path) | DockerField::Converted(path) => {
                let pointer = format!("/TaskTemplate/{}", path.replace('.', "/"));
                assert!(written.pointer(&pointer).is_some(), "{pointer} is missing: {written}");
                assert_eq!(read(None), spec.container, "{}", option.field);
            }
        }
    }
}

#[test]
fn a_copy_by_dockers_clients_lacks_only_the_fields_that_docker_does_not_have() {
    // The state has no files and networks, and container options have their own test.
    let spec = ServiceSpec { files: Vec::new(), container: Default::default(), ..full() };
    let mut copy = submit(&write(&State::new(), &spec), None).expect("the spec can be translated").spec;
    copy.annotations.remove(DIFFERENCES);
    let lost: Vec<_> = goat_core::spec_diff::changes(&spec, &copy).iter().map(|change| change.path.join(".")).collect();
    let expected = "annotations driver health job.schedule job.time_limit_ms limits.disk_bytes mounts on_disconnect \
        placement.affinities placement.after placement.allow_empty_volumes placement.auto_rebalance \
        placement.near_volumes placement.strategy ports pull \
        reservations.disk_bytes restart.condition restart.max_delay_ms rollback.canary rollback.progress_deadline_ms \
        routing.endpoint_mode routing.is_traffic_local routing.routes update.canary update.progress_deadline_ms";
    assert_eq!(lost.join(" "), expected);
}

/// Returns the spec after a client has changed its container. Leaves out the notes about the submitted spec.
fn changed_by_docker(current: &ServiceSpec, change: impl FnOnce(&mut Value)) -> ServiceSpec {
    let mut submitted = write(&State::new(), current);
    change(&mut submitted["TaskTemplate"]["ContainerSpec"]);
    let mut spec = submit(&submitted, Some(current)).expect("the spec can be translated").spec;
    spec.annotations.remove(DIFFERENCES);
    spec
}

#[test]
fn a_client_that_sorts_lists_changes_nothing() {
    let reverse = |container: &mut Value| {
        for list in ["Mounts", "Ulimits", "Secrets", "Groups"] {
            container[list].as_array_mut().expect(list).reverse();
        }
    };
    assert_eq!(changed_by_docker(&full(), reverse), full());
}

#[test]
fn the_removal_of_a_file_removes_only_that_one_in_each_order() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let current = ServiceSpec { files: order.map(|at| full().files.remove(at)).into(), ..full() };
        for name in ["site", "db", "tls"] {
            let remove = |container: &mut Value| {
                for (list, field) in [("Secrets", "SecretName"), ("Configs", "ConfigName")] {
                    container[list].as_array_mut().expect(list).retain(|file| file[field] != name);
                }
            };
            let mut expected = current.clone();
            expected.files.retain(|file| file.name != name);
            assert_eq!(changed_by_docker(&current, remove), expected, "{name} of {order:?}");
        }
    }
}

#[test]
fn a_rotated_secret_stays_a_variable() {
    let mut expected = full();
    expected.files[1].name = "db2".into();
    assert_eq!(changed_by_docker(&full(), |container| container["Secrets"][0]["SecretName"] = json!("db2")), expected);
}

#[test]
fn the_times_of_a_check_change_apart_from_its_probe() {
    let health = |check: Value| changed_by_docker(&full(), |container| container["Healthcheck"] = check).health;
    let check = full().health.expect("every field is set");
    assert_eq!(health(json!({ "Interval": 20_000_000_000_u64 })), Some(HealthCheck { interval_ms: 20_000, ..check }));
    let command = health(json!({ "Test": ["CMD", "true"] })).expect("there is a check");
    assert_eq!(command.probe, HealthProbe::Command { argv: vec!["true".into()] });
    assert_eq!(command.request, Default::default());
    assert_eq!(health(json!({ "Test": ["NONE"] })), None);
}

#[test]
fn another_image_does_not_keep_the_digest_of_one_without_a_tag() {
    let current = ServiceSpec { image: "full".into(), ..full() };
    let spec = changed_by_docker(&current, |container| container["Image"] = json!("other"));
    assert_eq!(spec, ServiceSpec { image: "other".into(), image_digest: None, ..full() });
}
