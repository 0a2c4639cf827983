//! Requests to the Docker Engine API.

use goat_core::model::validate::validate_submitted;
use goat_core::state::State;
use goat_manager::docker_api::filters::Filters;
use goat_manager::docker_api::{json, routes, spec};

const SPECS: [&str; 3] = [
    r#"{"Name":"a","TaskTemplate":{"ContainerSpec":{"Image":"a"}},"Mode":{"ReplicatedJob":{"MaxConcurrent":2}}}"#,
    r#"{"Name":"shop_web","Labels":{"a":"1"},"Mode":{"Replicated":{"Replicas":3}},
        "UpdateConfig":{"Parallelism":2,"Delay":5,"Monitor":9000000,"MaxFailureRatio":0.25,"Order":"start-first"},
        "RollbackConfig":{"FailureAction":"continue"},"EndpointSpec":{"Ports":[{"TargetPort":80,"PublishMode":"host"}]},
        "TaskTemplate":{"ForceUpdate":1,"RestartPolicy":{"Condition":"on-failure","Delay":7000000,"MaxAttempts":2},
        "Resources":{"Limits":{"NanoCPUs":500000000,"MemoryBytes":99999999,"Pids":9},"SwapBytes":5},
        "Placement":{"Constraints":["node.labels.a != b"],"Platforms":[{"OS":"linux"}],"MaxReplicas":1},
        "ContainerSpec":{"Image":"host:1/web:1","Env":["B=2","A=1"],"Labels":{"b":"2"}}}}"#,
    r#"{"name":"g","mode":{"global":{}},"TaskTemplate":{"Networks":[{"Target":"host"}],"ContainerSpec":{"Image":"g",
        "Hosts":["::1 a b"],"Healthcheck":{"Test":["CMD-SHELL","true"],"Interval":2000000,"Retries":2},"StopGracePeriod":0,
        "Privileges":{"NoNewPrivileges":true,"SELinuxContext":{"User":"u"}},"Ulimits":[{"Name":"core","Soft":1,"Hard":2}],
        "Secrets":[{"SecretName":"s","File":{"Name":"t","UID":"1","Mode":256}}],"Configs":[{"ConfigName":"c"}],
        "Mounts":[{"Type":"tmpfs","Target":"/t","TmpfsOptions":{"SizeBytes":9}},{"Type":"volume","Target":"/v"}]}}}"#,
];

pub fn spec_samples() -> Vec<Vec<u8>> {
    SPECS.map(Vec::from).into()
}

/// A client that sends back the spec that it has read changes nothing.
pub fn spec(bytes: &[u8]) {
    let state = State::new();
    let Ok((submitted, _)) = json::parse(bytes) else { return };
    let Ok(created) = spec::read(&state, submitted, None) else { return };
    if validate_submitted(&created.spec).is_err() {
        return;
    }
    let written = spec::write(&state, &created.spec).to_string();
    let (returned, unknown) = json::parse(written.as_bytes()).expect("a written spec can be parsed");
    let updated = spec::read(&state, returned, Some(&created.spec)).expect("a written spec can be read");
    assert_eq!((updated.spec, updated.replaces_tasks, unknown), (created.spec, false, Vec::new()));
}

pub fn line_samples() -> Vec<Vec<u8>> {
    let lines = routes::ROUTES.iter().map(|route| route.0.replace(" /", " /v1.41/").replace('*', "a%2Fb"));
    lines.map(|line| format!(r#"{line} {{"name":["a"],"label":{{"a=b":true}}}}"#).into()).collect()
}

/// The method, the path and the filters of a request, separated by blanks.
pub fn line(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let [method, path, filters] = text.splitn(3, ' ').collect::<Vec<_>>()[..] else { return };
    let _ = routes::split_version(path).map(|(_, path)| routes::find(method, path));
    let _ = Filters::parse(filters, &["name", "label"]);
}
