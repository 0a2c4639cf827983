//! Tries each way by which a deployer's spec could reach the node or another stack.

use std::collections::BTreeSet;

use goat_core::model::container::CONTAINER_OPTIONS;
use goat_core::model::docker_names::STACK_LABEL;
use goat_core::model::network::{NetworkChange, NewNetwork};
use goat_core::model::pushed_image::spec_digest;
use goat_core::model::{FileKind, ImageChange, NodeId, Secret, ServiceId, ServiceSpec, StoredFile};
use goat_core::state::command::{Action, FileChange};
use serde_json::{Value, json};

use crate::access::{BANK, SHOP, by, denial, deployer, issue, of_stack, team};
use crate::support::{Leader, stored_file};
use crate::{files, images, networks};

const NEW: ServiceId = ServiceId::from_bits(9);

/// For each container option, the values that a deployer may use, and those that it may not. Docker itself limits `sysctls`
/// to the container's own namespaces.
const OPTIONS: &str = r#"{
    "user": [["root"], []],
    "groups": [[["docker"]], []],
    "workdir": [["/srv"], []],
    "hostname": [["web"], []],
    "domainname": [["example.org"], []],
    "tty": [[true], []],
    "stdin_open": [[true], []],
    "read_only": [[true], []],
    "stop_signal": [["SIGINT"], []],
    "stop_delay_ms": [[1000], []],
    "shm_bytes": [[1048576], []],
    "cap_add": [[], [["SYS_ADMIN"], ["CHOWN"]]],
    "cap_drop": [[["ALL"]], []],
    "security_opts": [[["no-new-privileges"]], [["seccomp=unconfined"], ["no-new-privileges", "apparmor:unconfined"],
        ["systempaths=unconfined"], ["label=disable"], ["writable-cgroups=true"]]],
    "sysctls": [[{"net.core.somaxconn": "1024"}], []],
    "ulimits": [[[{"name": "nofile", "soft": 9, "hard": 9}]], [[{"name": "rtprio", "soft": 9, "hard": 9}]]],
    "devices": [[], [[{"source": "/dev/sda", "target": "/dev/sda", "permissions": "r"}]]],
    "device_cgroup_rules": [[], [["b 8:* rmw"]]],
    "oom_score_adj": [[500], [-1]],
    "oom_kill_disable": [[], [true]],
    "cpuset": [["0"], []],
    "cpu_shares": [[512], []],
    "memory_swap_bytes": [[-1], []],
    "memory_swappiness": [[0], []],
    "runtime": [[], ["runsc"]],
    "dns": [[["192.0.2.1"]], [["127.0.0.53"], ["::1"], ["::ffff:127.0.0.1"], ["0.0.0.0"]]],
    "dns_search": [[["example.org"]], []],
    "dns_options": [[["ndots:1"]], []],
    "hosts": [[["db:192.0.2.1"]], []],
    "log_driver": [["local"], ["syslog", "journald", "fluentd"]],
    "log_options": [[{"max-size": "1m"}], [{"syslog-address": "unix:///run/docker.sock"}]],
    "privileged": [[], [true]],
    "namespaces": [[{"ipc": "private"}, {"pid": "service:shop-web"}],
        [{"pid": "host"}, {"ipc": "host"}, {"uts": "host"}, {"userns": "host"}, {"cgroupns": "host"},
         {"pid": "service:bank-db"}, {"net": "service:later"}, {"pid": "container:abc"}]],
    "nvidia_gpus": [[], [true]],
    "no_healthcheck": [[true], []],
    "networks": [[[{"name": "none"}], [{"name": "shop-default", "is_cluster_wide": true}]],
        [[{"name": "host"}], [{"name": "macvlan"}], [{"name": "container:abc"}], [{"name": "bank-default"}],
         [{"name": "bank-default", "is_cluster_wide": true}], [{"name": "bridge", "ip": "172.17.0.1"}]]],
    "storage_options": [[], [{"size": "1g"}]],
    "tmpfs_options": [[{"/run": "exec,size=1m"}], [{"/run": "bind"}, {"/run": "size=1m,dev"}, {"/run": "rshared"}]]
}"#;

fn file(kind: FileKind, name: &str, stack: Option<&str>) -> Action {
    let labels = stack.map(|stack| (STACK_LABEL.into(), stack.into())).into_iter().collect();
    files::add(StoredFile { labels, ..stored_file(kind, name) })
}

fn push(digit: char, tag: &str) -> Action {
    Action::ChangeImages(ImageChange::Add { image: Box::new(images::image(digit, &[tag])) })
}

fn merge(into: &mut Value, change: Value) {
    match (into, change) {
        (Value::Object(into), Value::Object(change)) => {
            change.into_iter().for_each(|(key, value)| merge(into.entry(key).or_insert(Value::Null), value));
        }
        (into, change) => *into = change,
    }
}

fn changed(spec: &ServiceSpec, change: Value) -> ServiceSpec {
    let mut json = json!(spec);
    merge(&mut json, change.clone());
    serde_json::from_value(json).unwrap_or_else(|error| panic!("{change}: {error}"))
}

fn mount(source: &str) -> Value {
    json!({"mounts": [{"source": source, "target": "/data", "read_only": true}]})
}

fn volume_with(options: Value) -> Value {
    json!({"mounts": [{"source": "shop_data", "target": "/data", "read_only": false, "volume": options}]})
}

fn secret(name: &str) -> Value {
    json!({"files": [{"kind": "secret", "name": name, "target": "/run/a", "user_id": 0, "group_id": 0, "mode": 256}]})
}

fn port(number: u16) -> Value {
    json!({"host_port": number, "container_port": 80, "protocol": "tcp"})
}

/// The team's cluster, in which `bank` has one of everything, and a stack `shop-eu` has a deployer.
fn neighbours() -> Leader {
    let mut leader = team();
    leader.done(by("admin", issue("emil", deployer("shop-eu"))));
    leader.done(Action::ChangeFiles(FileChange::SetKey { key: Secret::new("key".into()) }));
    for (name, stack) in [("bank_key", None), ("shared", None), ("shop_key", None), ("shop_lent", Some("bank"))] {
        leader.done(file(FileKind::Secret, name, stack));
    }
    leader.done(file(FileKind::Registry, "private.example", Some("bank")));
    leader.done(networks::create("shop-default", "10.8.0.0/24"));
    leader.done(networks::create("bank-default", "10.9.0.0/24"));
    leader.done(by("admin", push('b', "bank-app:1")));
    let mounts = ["bank_data", "shop_taken"]
        .map(|name| json!({"source": name, "target": format!("/{name}"), "read_only": false}));
    leader.update(BANK, |spec| *spec = changed(spec, json!({"mounts": mounts, "ports": [port(5_432)]})));
    leader
}

/// Checks that a change is denied in a new service and in an update, and returns the reason.
fn denied(leader: &mut Leader, change: &Value) -> String {
    let current = leader.service_row(SHOP).spec.clone();
    denial(leader, by("dora", Action::update_service(SHOP, None, changed(&current, change.clone()))));
    denial(leader, by("dora", Action::create_service(NEW, changed(&of_stack("shop", "new"), change.clone()))))
}

fn allow(leader: &Leader, change: Value) {
    let mut leader = Leader::over(&leader.rows, 1_000, leader.now_ms);
    let base = changed(&of_stack("shop", "new"), json!({"limits": {"memory_bytes": 1 << 30}}));
    leader.done(by("dora", Action::create_service(NEW, changed(&base, change))));
}

#[test]
fn no_container_option_reaches_the_node_or_another_stack() {
    let mut leader = neighbours();
    let options: Value = serde_json::from_str(OPTIONS).unwrap();
    let fields: BTreeSet<_> = CONTAINER_OPTIONS.iter().map(|option| option.field).collect();
    assert_eq!(fields, options.as_object().unwrap().keys().map(String::as_str).collect(), "each option is tried");
    for field in fields {
        let values = |index: usize| options[field][index].as_array().unwrap().iter();
        values(0).for_each(|value| allow(&leader, json!({"container": {field: value}})));
        values(1).for_each(|value| drop(denied(&mut leader, &json!({"container": {field: value}}))));
    }
}

#[test]
fn no_other_field_reaches_the_node() {
    let mut leader = neighbours();
    let mut on_loopback = port(8_080);
    on_loopback["host_ip"] = json!("127.0.0.1");
    for (change, reason) in [
        (json!({"driver": "process"}), "the process driver"),
        (mount("/"), "the node's path /"),
        (mount("/var/run/docker.sock"), "the node's path /var/run/docker.sock"),
        (mount("shop_data/../.."), "the node's path"),
        (volume_with(json!({"options": {"type": "none", "o": "bind", "device": "/"}})), "driver or options"),
        (volume_with(json!({"driver": "sshfs"})), "driver or options"),
        (volume_with(json!({"labels": {"io.goat.cluster": "a"}})), "the label io.goat.cluster"),
        (json!({"mounts": [{"source": "shop_data", "target": "/d", "subpath": "a"}]}), "a subpath"),
        (json!({"labels": {"io.goat.task": "a"}}), "the label io.goat.task"),
        (json!({"generic_resources": {"gpu": 1}}), "devices of the node"),
        (json!({"pids_limit": 0}), "unlimited number of processes"),
        (json!({"ports": [port(22)]}), "reserved for the nodes"),
        (json!({"ports": [port(2_375)]}), "reserved for the nodes"),
        (json!({"ports": [on_loopback]}), "an address"),
    ] {
        let found = denied(&mut leader, &change);
        assert!(found.contains(reason), "{change}: {found}");
    }
}

#[test]
fn no_namespace_is_shared_with_a_service_that_reaches_the_node() {
    let mut leader = neighbours();
    let tools = ServiceId::from_bits(8);
    leader.service(tools.bits(), of_stack("shop", "tools"));
    let joining = json!({"container": {"namespaces": {"pid": "service:shop-tools"}}});
    allow(&leader, joining.clone());
    leader.update(tools, |spec| *spec = changed(spec, mount("/etc")));
    let found = denied(&mut leader, &joining);
    assert!(found.contains("a namespace of shop-tools"), "{found}");
}

#[test]
fn no_other_field_reaches_another_stack() {
    let mut leader = neighbours();
    let digest = "b".repeat(64);
    for (change, reason) in [
        (json!({"labels": {STACK_LABEL: "bank"}}), "not in the client's stacks"),
        (secret("bank_key"), "outside the client's stacks"),
        (secret("shared"), "outside the client's stacks"),
        (secret("shop_lent"), "belongs to the stack bank"),
        (mount("bank_data"), "outside the client's stacks"),
        (mount("shop_taken"), "belongs to the stack bank"),
        (mount("shop_{{.Service.Name}}"), "belongs to the stack bank"),
        (mount("{{.Service.Name}}"), "outside the client's stacks"),
        (json!({"image_digest": spec_digest(&digest)}), "was pushed for others"),
        (json!({"image": format!("goat.invalid/bank-app:{digest}")}), "any image on the node"),
        (json!({"image": format!("sha256:{digest}")}), "any image on the node"),
        (json!({"image": "bbbbbbbbbbbb"}), "any image on the node"),
        (json!({"image": "private.example/app:1"}), "belongs to the stack bank"),
        (json!({"ports": [port(5_432)]}), "published by the service bank-db"),
        (json!({"routing": {"ingress_ports": [port(5_432)]}}), "published by the service bank-db"),
        (json!({"placement": {"after": ["bank-db"]}}), "belongs to the stack bank"),
    ] {
        let found = denied(&mut leader, &change);
        assert!(found.contains(reason), "{change}: {found}");
    }
    for name in ["bank-web", "web", "shopping", "shop-eu-web"] {
        let spec = ServiceSpec { name: name.into(), ..of_stack("shop", "new") };
        denial(&mut leader, by("dora", Action::create_service(NEW, spec)));
    }
    for change in [secret("shop_key"), mount("shop_data"), json!({"ports": [port(443)]})] {
        allow(&leader, change);
    }
}

#[test]
fn the_objects_of_other_stacks_cannot_be_changed() {
    let mut leader = neighbours();
    let removal =
        |name: &str| Action::ChangeFiles(FileChange::Remove { kind: FileKind::Secret, name: name.into(), force: true });
    let network = |name: &str| {
        Action::ChangeNetworks(NetworkChange::Create(NewNetwork { name: name.into(), ..Default::default() }))
    };
    let labels = [(STACK_LABEL.into(), "shop".into())].into();
    for action in [
        removal("bank_key"),
        removal("shop_lent"),
        file(FileKind::Secret, "bank_next", Some("shop")),
        file(FileKind::Secret, "shop_next", Some("bank")),
        file(FileKind::Registry, "shop.example", Some("shop")),
        Action::ChangeFiles(FileChange::SetLabels { kind: FileKind::Secret, name: "bank_key".into(), labels }),
        network("bank-other"),
        networks::create("shop-routed", "192.168.1.0/24"),
        Action::ChangeNetworks(NetworkChange::Remove { name: "bank-default".into() }),
        Action::RemoveVolume { name: "bank_data".into(), node: NodeId::from_bits(1) },
        push('c', "bank-app:1"),
        push('c', "postgres:16"),
        push('b', "shop-copy:1"),
        Action::ChangeImages(ImageChange::Remove { reference: "bank-app:1".into() }),
        Action::ChangeImages(ImageChange::Remove { reference: "b".repeat(12) }),
    ] {
        denial(&mut leader, by("dora", action));
    }
    for action in [removal("shop_key"), network("shop-other"), push('c', "shop-app:1")] {
        leader.done(by("dora", action));
    }
}

#[test]
fn what_an_admin_has_lent_to_a_service_may_stay() {
    let mut leader = neighbours();
    leader.update(SHOP, |spec| *spec = changed(spec, secret("shared")));
    let next = changed(&leader.service_row(SHOP).spec, json!({"image": "app:2"}));
    leader.done(by("dora", Action::update_service(SHOP, None, next)));
    denial(&mut leader, by("dora", Action::create_service(NEW, changed(&of_stack("shop", "new"), secret("shared")))));
}
