//! Specs on their way from one side to the other and back.

use goat_core::model::validate::validate_submitted;
use goat_core::model::{Device, HealthCheck, HealthProbe, OnDisconnect, Port, RestartCondition};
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
