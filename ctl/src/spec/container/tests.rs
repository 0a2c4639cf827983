//! Each container option on its way through goatctl. The manager's tests send the same options through the Docker API.

use clap::Parser;
use goat_core::model::{Resources, ServiceSpec};
use serde_json::Value;

use super::*;
use crate::cli::{Cli, Command, ServiceCommand};
use crate::compose::export::export;
use crate::compose::tests::load_text;
use crate::describe::spec_page;
use crate::option_names::option_of;

fn every_option() -> ContainerOptions {
    let text = include_str!("../../../../core/tests/core/full_spec.json");
    serde_json::from_str::<ServiceSpec>(text).expect("the spec is valid").container
}

/// Returns a spec in which each single option is valid.
fn spec_with(container: ContainerOptions) -> ServiceSpec {
    let limits = Resources { memory_bytes: 1 << 30, ..Resources::default() };
    let name = "shop-web".into();
    ServiceSpec { name, image: "web:1".into(), limits, stop_grace_ms: 5_000, container, ..ServiceSpec::default() }
}

/// Returns the options after `goatctl service update` with these flags.
fn updated(options: &ContainerOptions, flags: &[impl AsRef<str>]) -> ContainerOptions {
    let words = ["goatctl", "service", "update", "web"].into_iter().chain(flags.iter().map(AsRef::as_ref));
    let cli = Cli::try_parse_from(words).expect("the flags are valid");
    let Command::Service(ServiceCommand::Update { lists, spec: flags, .. }) = cli.command else { panic!("{cli:?}") };
    let mut spec = v1::ServiceSpec::from(spec_with(options.clone()));
    lists.apply(&mut spec).expect("the entries exist");
    flags.apply(&mut spec).expect("the flags are valid");
    ServiceSpec::try_from(spec).expect("the spec is valid").container
}

/// Returns the flags with which a user sets an option.
fn flags_for(option: &ContainerOption, options: &ContainerOptions) -> Vec<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let values = match (option.field, &option.kind, (option.to_json)(options)) {
        ("namespaces", ..) => return vec!["--ipc=host".into()],
        ("nvidia_gpus", ..) => return vec!["--gpus=1".into()],
        ("no_healthcheck", ..) => return vec!["--no-health".into()],
        ("ulimits", ..) => vec!["nproc=1:2".into(), "nofile=3:4".into()],
        ("devices", ..) => vec!["/dev/fuse:/dev/f:r".into()],
        ("networks", ..) => vec!["lan,scope=local,alias=www,ip=192.0.2.9,mac-address=02:00:00:00:00:01".into()],
        (_, Kind::Milliseconds(_), value) => vec![format!("{value}ms")],
        (.., Value::Array(items)) => items.iter().map(text).collect(),
        (.., Value::Object(pairs)) => pairs.iter().map(|(key, value)| format!("{key}={}", text(value))).collect(),
        (.., value) => vec![text(&value)],
    };
    values.iter().map(|value| format!("--{}={value}", option.flag.name)).collect()
}

/// Returns the options after `goatctl stack export` and `goatctl apply`.
fn exported_and_applied(options: &ContainerOptions) -> ContainerOptions {
    let file = export("shop", &[spec_with(options.clone())], &Default::default()).0;
    let (mut stack, _) = load_text(&file).unwrap_or_else(|errors| panic!("{errors:?}\n{file}"));
    stack.services.remove(0).spec.container
}

#[test]
fn each_option_passes_the_wire_flags_resets_descriptions_and_compose_files() {
    let (all, none) = (every_option(), ContainerOptions::default());
    for option in CONTAINER_OPTIONS {
        let field = option.field;
        assert!((option.is_set)(&all), "set {field} in full_spec.json");
        let mut only = none.clone();
        (option.copy)(&mut only, &all);
        assert_eq!(only.set_options().count(), 1, "{field}");

        assert_eq!(updated(&none, &flags_for(option, &all)), only, "{field}");
        if let Some(name) = reset_name(option) {
            let mut others = all.clone();
            (option.copy)(&mut others, &none);
            assert_eq!(updated(&all, &["--reset", name]), others, "{field}");
        }

        let plain = spec_page(&spec_with(none.clone()));
        let page = spec_page(&spec_with(only.clone()));
        let added: Vec<_> = page.iter().filter(|entry| !plain.contains(entry)).map(|(label, _)| *label).collect();
        assert_eq!(added, [if field == "nvidia_gpus" { "Generic resources" } else { option.label }]);

        // The export warns that a file cannot contain GPUs, and aliases and addresses in a network of the node.
        let mut kept = only.clone();
        kept.nvidia_gpus = false;
        for network in &mut kept.networks {
            *network = goat_core::model::NetworkAttachment { name: network.name.clone(), ..Default::default() };
        }
        assert_eq!(exported_and_applied(&only), kept, "{field}");
    }
    for option in ContainerOption::with_flags() {
        assert_eq!(option_of(option.field), Some(format!("--{}", option.flag.name)));
    }
}

#[test]
fn an_update_replaces_lists_but_adds_capabilities_and_storage_options() {
    let flags = ["--dns=192.0.2.1", "--cap-add=KILL", "--cap-drop=NET_ADMIN", "--storage-opt=a=b", "--tty=false"];
    let mut expected = ContainerOptions { tty: false, nvidia_gpus: false, ..every_option() };
    expected.dns = vec!["192.0.2.1".into()];
    expected.cap_add = vec!["KILL".into()];
    expected.cap_drop.push("NET_ADMIN".into());
    expected.storage_options.insert("a".into(), "b".into());
    assert_eq!(updated(&ContainerOptions { nvidia_gpus: false, ..every_option() }, &flags), expected);
}

#[test]
fn limits_and_devices_are_read_as_docker_reads_them() {
    let limit = |soft, hard| Ok(v1::Ulimit { name: "nofile".into(), soft, hard });
    assert_eq!(ulimit("nofile=1024"), limit(1_024, 1_024));
    assert_eq!(ulimit("nofile=1024:-1"), limit(1_024, -1));
    assert!(ulimit("nofile").is_err() && ulimit("nofile=x").is_err());
    let found = |text| device(text).map(|device| (device.source, device.target, device.permissions));
    let expected = |target: &str, permissions: &str| Ok(("/dev/a".into(), target.into(), permissions.into()));
    assert_eq!(found("/dev/a"), expected("/dev/a", "rwm"));
    assert_eq!(found("/dev/a:r"), expected("/dev/a", "r"));
    assert_eq!(found("/dev/a:/dev/b"), expected("/dev/b", "rwm"));
    assert_eq!(found("/dev/a:/dev/b:rw"), expected("/dev/b", "rw"));
    assert!(device("/dev/a:/dev/b:x").is_err());
}
