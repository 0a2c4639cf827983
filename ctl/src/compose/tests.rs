//! Compose files, and what becomes of them.

mod aliases;
mod behaviour;
mod project_files;

use std::path::Path;

use goat_compose_file::Invocation;
use goat_core::model::{HealthProbe, Mode, OnDisconnect, ServiceId, Version};
use goat_core::service_restore::CurrentService;

use super::plan::{Effect, PlannedService, plan, split_by_dependencies};
use super::*;

/// Reads a project from its text, in a directory.
pub fn load_in(dir: &Path, text: &str, target: Target) -> Result<(Stack, Vec<String>), Vec<String>> {
    let invocation = Invocation {
        working_dir: dir.into(),
        files: vec!["-".into()],
        input: text.into(),
        environment: [("TAG".into(), "1.27".into()), ("TOKEN".into(), "t".into())].into(),
        ..Invocation::default()
    };
    let shown = |text: String| text.replace("standard input", "compose.yaml");
    let texts = |findings: Vec<Finding>| findings.iter().map(ToString::to_string).map(shown).collect::<Vec<_>>();
    let project = Project::load(&invocation).map_err(|error| vec![shown(error.0)])?;
    let stack = dns_label(&project.given_name);
    let target = Target { first_name: stack.clone(), stack, ..target };
    load(&project, &target, ImplicitNetwork::None).map(|(stack, warnings)| (stack, texts(warnings))).map_err(texts)
}

pub fn load_text(text: &str) -> Result<(Stack, Vec<String>), Vec<String>> {
    load_in(Path::new("/srv/My_Shop"), text, Target::default())
}

fn loaded(text: &str) -> (Stack, Vec<String>) {
    load_text(text).unwrap_or_else(|errors| panic!("{errors:?}"))
}

/// Returns the errors of a file with one service that has the given line.
fn errors(line: &str) -> Vec<String> {
    let file = format!("services:\n  web:\n    image: a:1\n    {line}\n");
    load_text(&file).err().unwrap_or_default()
}

const SHOP: &str = r#"
x-defaults: &defaults
  restart: on-failure:3
  environment: {LOG: info}
services:
  web:
    <<: *defaults
    image: "nginx:${TAG}"
    command: nginx -g 'daemon off;'
    environment:
      - TOKEN
      - NOT_SET
      - LIMIT=1.10
    ports: ["8080:80", "5000-5001:6000-6001/udp"]
    volumes:
      - data:/var/lib/data:ro
      - /etc/ssl:/ssl
    healthcheck: {test: curl -f localhost, interval: 2s}
    depends_on:
      my_db: {condition: service_healthy}
    deploy:
      replicas: 3
      resources: {limits: {cpus: "0.5", memory: 64M}, reservations: {memory: 32M}}
      placement: {constraints: [node.role == worker, node.labels.zone == eu], max_replicas_per_node: 1}
      update_config: {parallelism: 2, monitor: 10s, failure_action: rollback, max_failure_ratio: 0.1}
  my_db:
    <<: *defaults
    image: postgres:17
    stop_grace_period: 1m30s
    x-goat: {on_disconnect: stop}
volumes:
  data:
"#;

#[test]
fn a_file_becomes_the_specs_of_an_older_stack() {
    let first = Target { rules: Rules::First, ..Target::default() };
    let (stack, warnings) = load_in(Path::new("/srv/My_Shop"), SHOP, first).expect("it is valid");
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(warning.contains("is named my-shop_data here, but my_shop_data by Docker Compose"), "{warning}");
    assert_eq!(stack.name, "my-shop");
    let [db, web] = &stack.services[..] else { panic!("two services") };
    assert_eq!((db.spec.name.as_str(), web.spec.name.as_str()), ("my-shop-my-db", "my-shop-web"));
    let spec = &web.spec;
    assert_eq!((spec.image.as_str(), spec.mode), ("nginx:1.27", Mode::Replicated { replicas: 3 }));
    assert_eq!(spec.args, ["nginx", "-g", "daemon off;"]);
    // `environment` replaces that of the merged mapping, as in Compose.
    assert_eq!(spec.env, BTreeMap::from([("LIMIT".into(), "1.10".into()), ("TOKEN".into(), "t".into())]));
    let ports: Vec<_> = spec.ports.iter().map(|port| (port.host_port, port.container_port)).collect();
    assert_eq!(ports, [(8080, 80), (5000, 6000), (5001, 6001)]);
    let mounts: Vec<_> = spec.mounts.iter().map(|mount| (mount.source.as_str(), mount.read_only)).collect();
    assert_eq!(mounts, [("my-shop_data", true), ("/etc/ssl", false)]);
    let probe = spec.health.as_ref().map(|health| (&health.probe, health.interval_ms, health.timeout_ms));
    let argv = ["/bin/sh", "-c", "curl -f localhost"].map(str::to_owned).to_vec();
    assert_eq!(probe, Some((&HealthProbe::Command { argv }, 2_000, 2_000)));
    assert_eq!((spec.limits.cpu_millis, spec.limits.memory_bytes), (500, 64 << 20));
    assert_eq!((spec.restart.max_attempts, spec.placement.max_per_node), (Some(3), 1));
    assert_eq!(
        spec.placement.constraints.iter().map(|it| it.label.as_str()).collect::<Vec<_>>(),
        ["node.role", "operator/zone"]
    );
    assert_eq!((spec.update.parallelism, spec.update.monitor_ms, spec.update.max_failure_permille), (2, 10_000, 100));
    assert_eq!(spec.labels.get(STACK_LABEL).map(String::as_str), Some("my-shop"));
    assert_eq!(web.dependencies, BTreeMap::from([("my-shop-my-db".into(), DependencyCondition::Running)]));
    assert_eq!((db.spec.on_disconnect, db.spec.stop_grace_ms), (Some(OnDisconnect::Stop), 90_000));
}

#[test]
fn what_is_not_supported_is_an_error_or_a_warning_with_its_position() {
    assert_eq!(
        errors("isolation: hyperv"),
        ["compose.yaml:4:5: services.web.isolation: is unknown, or not supported; check its spelling, or remove it"]
    );
    for (line, expected) in [
        ("imgae: b:1", "services.web.imgae"),
        ("ports: [\"localhost:80:80\"]", "services.web.ports[0]"),
        ("ports: [\"80-82:80-81\"]", "same length"),
        ("volumes: [data:/d]", "not declared"),
        ("deploy: {mode: sometimes}", "replicated-job"),
        ("deploy: {replicas: many}", "replicas: expected a number"),
        ("depends_on: [db]", "no service \"db\""),
        ("depends_on: [web]", "circular: my-shop-web -> my-shop-web"),
        ("restart: sometimes", "on-failure[:N]"),
        ("mem_limit: 1k", "limits.memory_bytes: 1024 is below"),
        ("command: \"echo 'a\"", "closing quote"),
        ("environment: {A: \"${REQUIRED:?not given}\"}", "4:19: the variable REQUIRED is required: not given"),
        ("environment: {A: 1, A: 2}", "compose.yaml:4:"),
        ("\tenvironment: {}", "indent with spaces"),
    ] {
        let found = errors(line);
        assert!(found.len() == 1 && found[0].contains(expected), "{line}: {found:?}");
    }
    let two = errors("isolation: hyperv\n    cpu_count: 1");
    assert_eq!(two.len(), 2, "all errors are reported at once: {two:?}");
    let (_, host) =
        loaded("services:\n  web:\n    image: a:1\n    environment: {DB_HOST: db, ROLE: web}\n  db: {image: b:1}\n");
    assert!(host.len() == 1 && host[0].contains("refers to the service db by name"), "{host:?}");
    let file = "services:\n  web:\n    image: a:$UNSET\n    annotations: [a]\n    environment: {DB: 'postgres://u@db:5432'}\n  db: {image: b:1}\n";
    let (_, warnings) = loaded(&file.replace("a:$UNSET", "a:1$UNSET"));
    for expected in ["are empty: UNSET", "services.web.annotations: has no effect", "refers to the service db by name"]
    {
        assert!(warnings.iter().any(|warning| warning.contains(expected)), "{expected}: {warnings:?}");
    }
}

#[test]
fn a_mistyped_option_of_a_mount_gets_a_warning() {
    let warnings_of = |options: &str| {
        loaded(&format!(
            "services: {{db: {{image: 'a:1', volumes: ['data:/d:{options}']}}}}\nvolumes: {{data: {{}}}}\n"
        ))
        .1
    };
    assert!(warnings_of("r0").concat().contains("the option \"r0\" has no effect"));
    assert_eq!(warnings_of("ro,cached"), warnings_of("ro"));
}

#[test]
fn a_bind_mount_without_a_source_does_not_send_the_project() {
    assert!(errors("volumes: [{type: bind, target: /data}]").concat().contains("a bind mount needs a `source`"));
}

#[test]
fn misplaced_settings_for_backups_get_a_warning() {
    for (volumes, expected) in [
        ("{data: {}, x-goat: {backup: false}}", "volumes.x-goat: has no effect here"),
        ("{data: {}}\nx-goat: {backup: false}", "x-goat.backup: has no effect here"),
        ("{data: {}}\nx-goat: {backups: {store: /srv}}", "x-goat.backups: has no effect; the keys here are"),
        ("{data: {}}\nx-goat: {send-ignored: [uploads]}", "x-goat.send-ignored: has no effect; the keys here are"),
        ("{data: {x-goat.backup: false}}", "volumes.data.x-goat.backup: has no effect; write `x-goat: {backup: ...}`"),
        ("{data: {x-goat-backup: false}}", "volumes.data.x-goat-backup: has no effect; write `x-goat: {backup: ...}`"),
        ("{data: {x-GOAT: {backup: false}}}", "volumes.data.x-GOAT: has no effect; write `x-goat`"),
    ] {
        let (_, warnings) =
            loaded(&format!("services: {{db: {{image: 'a:1', volumes: ['data:/d']}}}}\nvolumes: {volumes}\n"));
        assert!(warnings.iter().any(|warning| warning.contains(expected)), "{expected}: {warnings:?}");
    }
}

#[test]
fn backups_of_an_unmounted_volume_get_a_warning_next_to_a_similar_name() {
    let (_, warnings) = loaded(
        "services: {db: {image: 'a:1', volumes: ['db_data:/d']}}
volumes: {data: {x-goat: {backup: false}}, db_data: {x-goat: {backup: false}}}",
    );
    let unread = Vec::from_iter(warnings.iter().filter(|warning| warning.contains("no enabled service mounts")));
    assert!(matches!(unread[..], [only] if only.contains("volumes.data.x-goat.backup: ")), "{warnings:?}");
}

#[test]
fn options_of_an_included_file_get_a_warning() {
    let dir = tempfile::tempdir().expect("a directory");
    let included = "services: {db: {image: 'a:1', restart: always}}\nx-goat: {paths: node, anchor: {a: b}}\n";
    std::fs::write(dir.path().join("db.yaml"), included).expect("written");
    let warnings_of = |own: &str| {
        let (_, mut warnings) =
            load_in(dir.path(), &format!("name: shop\ninclude: [db.yaml]\n{own}"), Target::default()).expect("valid");
        warnings.retain(|warning| warning.contains("included file"));
        warnings
    };
    for own in ["", "x-goat: {paths: project}"] {
        let warnings = warnings_of(own);
        assert!(
            matches!(&warnings[..], [only] if only.contains("x-goat.paths at db.yaml:2:10 has no effect")),
            "{warnings:?}"
        );
    }
    assert_eq!(warnings_of("x-goat: {paths: node}"), [""; 0]);
}

#[test]
fn files_without_services_are_refused() {
    for (text, expected) in [
        ("", "empty"),
        ("services: {}", "no service is enabled"),
        ("version: '3'", "no services"),
        ("a: [", "compose.yaml:2:1: while parsing"),
        ("[1, 2]", "expected a mapping"),
    ] {
        let errors = load_text(text).expect_err(text);
        assert!(errors.iter().any(|error| error.contains(expected)), "{text}: {errors:?}");
    }
}

fn planned(stack: &Stack, current: &[CurrentService], prune: bool) -> Vec<PlannedService> {
    plan(stack, current, prune, || ServiceId::from_bits(9)).expect("no service has another owner")
}

fn current(stack: &Stack) -> Vec<CurrentService> {
    let now = |(at, service): (usize, &StackService)| CurrentService {
        id: ServiceId::from_bits(at as u64 + 1),
        spec: service.spec.clone(),
        removed: false,
        version: Version(5),
    };
    stack.services.iter().enumerate().map(now).collect()
}

#[test]
fn only_services_that_differ_are_changed() {
    let (stack, _) = loaded(SHOP);
    assert!(planned(&stack, &[], false).iter().all(|service| service.effect == Effect::Created));
    let mut now = current(&stack);
    // A service without a number of replicas in the file keeps its own.
    now[0].spec.mode = Mode::Replicated { replicas: 2 };
    assert!(planned(&stack, &now, true).iter().all(|service| service.change.is_none()));
    now[1].spec.mode = Mode::Replicated { replicas: 1 };
    now[1].spec.image = "nginx:1.26".into();
    now[1].spec.env = BTreeMap::from([("LIMIT".into(), "secret".into()), ("OLD".into(), String::new())]);
    let shown: Vec<String> = planned(&stack, &now, false).iter().map(ToString::to_string).collect();
    let expected = "~ my-shop-web: image nginx:1.26 -> nginx:1.27, env ~LIMIT -OLD +TOKEN, replicas 1 -> 3";
    assert_eq!(shown, ["  my-shop-my-db: unchanged", expected]);
}

#[test]
fn services_that_the_file_does_not_contain_are_removed_only_on_request() {
    let (mut stack, _) = loaded(SHOP);
    let now = current(&stack);
    stack.services.remove(0);
    let effects = |prune| planned(&stack, &now, prune).into_iter().map(|service| service.effect).collect::<Vec<_>>();
    assert_eq!(effects(false), [Effect::Unchanged, Effect::NotInFile]);
    assert_eq!(effects(true), [Effect::Unchanged, Effect::Removed]);
    let mut other = now;
    other[1].spec.labels.clear();
    let refused = plan(&stack, &other, true, || ServiceId::from_bits(9)).expect_err("it was created by hand");
    assert!(refused.contains("my-shop-web exists already"), "{refused}");
}

#[test]
fn a_service_waits_for_the_changes_of_those_that_must_run_first() {
    let (stack, _) = loaded(SHOP);
    let names = |services: &[PlannedService]| services.iter().map(|service| service.name.clone()).collect::<Vec<_>>();
    let (ready, waiting) = split_by_dependencies(planned(&stack, &[], false), &BTreeSet::new());
    assert_eq!((names(&ready), names(&waiting)), (vec!["my-shop-my-db".into()], vec!["my-shop-web".into()]));
    assert_eq!(split_by_dependencies(waiting, &BTreeSet::new()).1, []);
    let endless = "services:\n  a: {image: a:1, restart: always}\n  b:\n    image: b:1\n    depends_on: {a: {condition: service_completed_successfully}}\n";
    let errors = load_text(endless).expect_err("a never completes");
    assert!(errors[0].contains("restarts always"), "{errors:?}");
}

#[test]
fn services_join_the_networks_of_a_file_that_mentions_networks() {
    assert_eq!(loaded("services: {web: {image: 'a:1'}}").0.networks, []);
    let (stack, warnings) = loaded(
        "networks: {back: {internal: true}, unused: {}, proxy: {external: true}}
services:
  db: {image: 'a:1', networks: {back: {aliases: [sql]}}}
  my_web: {image: 'a:1', environment: [DB_HOST=db], networks: [back, proxy]}
  other: {image: 'a:1'}",
    );
    let networks: Vec<_> = stack.networks.iter().map(|network| (network.name.as_str(), network.internal)).collect();
    assert_eq!((networks, warnings), (vec![("my-shop-back", true), ("my-shop-default", false)], vec![]));
    let attachments = stack.services.iter().flat_map(|service| service.spec.attachments());
    let attachments: Vec<_> = attachments.map(|one| format!("{} {}", one.name, one.aliases.join(" "))).collect();
    assert_eq!(attachments, ["my-shop-back db sql", "my-shop-back my_web", "proxy my_web", "my-shop-default other"]);
}

#[test]
fn a_network_can_be_encrypted_attachable_and_dual_stack() {
    let (stack, _) = loaded(
        "services: {web: {image: 'a:1'}}
networks:
  default: {driver_opts: {encrypted: ''}, attachable: true, enable_ipv6: true, ipam: {config: [{subnet: 'fd00:9::/64'}]}}",
    );
    let new = goat_core::model::network::NewNetwork::try_from(stack.networks[0].clone()).expect("valid");
    assert!(new.is_encrypted && new.is_attachable && new.has_ipv6);
    assert_eq!((new.subnet, new.ipv6_subnet), (None, "fd00:9::/64".parse().ok()));
}

#[test]
fn unsupported_options_of_networks_are_errors() {
    assert!(errors("networks: [lan]")[0].contains("\"lan\" is not declared"));
    assert!(errors("networks: {default: {ipv4_address: 10.0.0.5}}")[0].contains("ipv4_address: is not supported"));
    for (option, expected) in [
        ("driver_opts: {encrypted: maybe}", "options.encrypted"),
        ("ipam: {config: [{subnet: 'fd00:9::/64'}]}", "IPv6, which the network does not enable"),
        ("ipam: {config: [{subnet: 10.8.0.0/16}, {subnet: 10.9.0.0/16}]}", "is one too many"),
    ] {
        let found = errors(&format!("init: true\nnetworks: {{default: {{{option}}}}}"));
        assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
    }
}

#[test]
fn annotations_and_the_order_of_mounts_stay_as_they_are() {
    let (stack, _) = loaded("services: {web: {image: 'a:1', volumes: ['/a:/a', '/b:/b'], deploy: {replicas: 2}}}");
    let mut now = current(&stack);
    now[0].spec.annotations.insert("docker.name".into(), "shop_web".into());
    now[0].spec.mounts.reverse();
    assert_eq!(planned(&stack, &now, false)[0].effect, Effect::Unchanged);
    now[0].spec.mode = Mode::Replicated { replicas: 1 };
    let scaled = planned(&stack, &now, false).remove(0).change.and_then(|change| change.spec).expect("it is changed");
    assert_eq!(scaled.annotations, now[0].spec.annotations);
    assert_eq!(scaled.mounts, now[0].spec.mounts);
}

#[test]
fn a_migration_is_marked_without_a_change_of_its_own() {
    let file = "services:\n  a: {image: a:1}\n  b:\n    image: b:1\n    depends_on: {a: {condition: service_completed_successfully}}\n";
    let (stack, _) = loaded(file);
    assert!(stack.services[0].spec.is_marked_as_awaited());
    let mut now = current(&stack);
    now[0].spec.labels.retain(|key, _| key == STACK_LABEL);
    assert_eq!(planned(&stack, &now, false)[0].effect, Effect::Unchanged);
    now[0].spec.image = "a:0".into();
    assert!(planned(&stack, &now, false)[0].new_spec().is_some_and(|spec| spec.is_marked_as_awaited()));
}

#[test]
fn a_volume_with_an_empty_name_or_a_misleading_type_is_not_lost_in_silence() {
    let load = |volume: &str| {
        loaded(&format!("name: s\nservices: {{a: {{image: 'a:1', volumes: ['d:/d']}}}}\nvolumes: {{d: {volume}}}"))
    };
    assert_eq!(load("{name: ''}").0.services[0].spec.mounts[0].source, "s_d");
    assert!(load("{driver_opts: {type: nfs, o: bind, device: /srv}}").1.concat().contains("`type: none`"));
}
