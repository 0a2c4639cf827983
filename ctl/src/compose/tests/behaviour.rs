//! Keys whose effect must be the one that they have with Compose.

use goat_core::model::RestartCondition;

use super::*;

fn web(lines: &str) -> ServiceSpec {
    loaded(&format!("services: {{web: {{image: 'a:1', {lines}}}}}")).0.services.remove(0).spec
}

#[test]
fn values_have_the_forms_and_defaults_of_compose() {
    let spec = web(
        "entrypoint: [], read_only: TRUE, init: yes, restart: '', pids_limit: -1, healthcheck: {test: a, retries: 0}",
    );
    assert_eq!((spec.command, spec.container.read_only, spec.init), (vec![String::new()], true, true));
    assert_eq!((spec.restart.condition, spec.pids_limit), (RestartCondition::OnFailure, Some(0)));
    assert_eq!(spec.health.map(|it| (it.interval_ms, it.timeout_ms, it.retries)), Some((30_000, 30_000, 3)));
    for (mode, expected) in [("511", 0o777), ("0440", 0o440), ("0o440", 0o440), ("'440'", 0o440)] {
        let spec = web(&format!("volumes: [{{type: tmpfs, target: /t, tmpfs: {{mode: {mode}}}}}]"));
        assert_eq!(spec.mounts[0].tmpfs.map(|tmpfs| tmpfs.mode), Some(expected), "{mode}");
    }
    let ports =
        web("ports: ['0:80', '53:53/UDP', '53:53/udp', '[::1]:81:81', {target: 82, published: 8000-8010}, 83]").ports;
    let ports: Vec<_> = ports.iter().map(|port| (port.host_port, port.container_port)).collect();
    assert_eq!(ports, [(0, 80), (53, 53), (81, 81), (8000, 82), (0, 83)]);
    assert_eq!(web("volumes: [/data/]").mounts[0].source, "my-shop__web.data.{{.Task.Slot}}");
}

#[test]
fn one_setting_makes_ports_without_a_mode_and_an_address_ingress_ports() {
    let file = "x-goat: {ports: ingress}\nservices: {web: {image: 'a:1', ports: ['1:1', '127.0.0.1:2:2', {target: 3, mode: host}]}}";
    let spec = loaded(file).0.services.remove(0).spec;
    assert_eq!(
        (spec.routing.ingress_ports.len(), spec.routing.ingress_ports[0].host_port, spec.ports.len()),
        (1, 1, 2)
    );
}

#[test]
fn the_options_of_dockers_network_drivers_are_translated_or_named() {
    let (stack, warnings) = loaded(
        "services: {web: {image: 'a:1'}}
networks:
  default:
    driver_opts:
      com.docker.network.enable_ipv6: 'true'
      com.docker.network.driver.mtu: 1400
      com.docker.network.container_iface_prefix: lan",
    );
    let network = &stack.networks[0];
    assert!(network.ipv6);
    assert_eq!(network.options, [("com.docker.network.driver.mtu".to_owned(), "1400".to_owned())].into());
    assert!(format!("{warnings:?}").contains("container_iface_prefix"), "{warnings:?}");
}

#[test]
fn an_older_stack_keeps_its_defaults_and_names() {
    let file = "networks: {}\nservices: {web: {image: 'a:1', container_name: www, volumes: [/a/, ./b:/b], healthcheck: {test: a}}}";
    let first = Target { rules: Rules::First, ..Target::default() };
    let spec = load_in(Path::new("/srv/shop"), file, first).expect("it is valid").0.services.remove(0).spec;
    let mounts: Vec<_> = spec.mounts.iter().map(|mount| (&*mount.source, &*mount.target)).collect();
    assert_eq!(mounts, [("", "/a/"), ("/srv/shop/b", "/b")]);
    assert_eq!(
        (spec.restart.condition, spec.health.map(|it| it.interval_ms)),
        (RestartCondition::Always, Some(10_000))
    );
    assert_eq!((&spec.container.networks[0].aliases[..], spec.annotations.len()), (&["web".to_owned()][..], 0));
}

#[test]
fn a_volume_has_the_name_of_compose_unless_it_exists_under_the_earlier_one() {
    let name = |data: &[&str]| {
        let target = Target { data: data.iter().map(|name| (*name).to_owned()).collect(), ..Target::default() };
        load_in(Path::new("/srv/My_Shop"), SHOP, target).expect("it is valid").0.services[1].spec.mounts[0]
            .source
            .clone()
    };
    assert_eq!([name(&[]), name(&["my-shop_data"])], ["my_shop_data", "my-shop_data"]);
}

#[test]
fn volumes_that_only_an_image_may_declare_are_not_left_out_in_silence() {
    for (volumes, is_warned) in [("[]", true), ("['/etc/hosts:/etc/hosts:ro']", true), ("[/data]", false)] {
        let (_, warnings) = loaded(&format!(
            "services: {{a: {{image: 'a:1', volumes: {volumes}}}, b: {{image: 'b:1', volumes_from: [a]}}}}"
        ));
        assert_eq!(warnings.concat().contains("add its path to the `volumes` of a"), is_warned, "{volumes}");
    }
}

#[test]
fn services_refer_to_each_other() {
    let (stack, warnings) = loaded(
        "networks: {}
volumes: {a: {}, b: {}}
services:
  a: {image: 'a:1', hostname: pg, container_name: shop_db, volumes: ['a:/a'], expose: [80]}
  b: {image: 'a:1', links: ['a:sql'], volumes: ['b:/b'], depends_on: {off: {condition: service_started, required: false}}}
  c: {image: 'a:1', volumes_from: ['a:ro', b], network_mode: 'container:shop_db'}
  off: {image: 'a:1', profiles: [debug], unknown: 1}",
    );
    let [a, b, c] = &stack.services[..] else { panic!("three services") };
    assert_eq!((warnings, &stack.inactive), (vec![], &["my-shop-off".to_owned()].into()));
    assert_eq!(a.spec.container.networks[0].aliases, ["a", "shop_db", "pg", "sql"]);
    assert_eq!([&a.spec.placement.near_volumes[..], &b.spec.placement.near_volumes], [["my_shop_b"], ["my_shop_a"]]);
    assert_eq!(
        c.spec.mounts.iter().map(|it| (&*it.target, it.read_only)).collect::<Vec<_>>(),
        [("/a", true), ("/b", false)]
    );
    assert_eq!(c.spec.container.joined_services().collect::<Vec<_>>(), [("net", "my-shop-a")]);
}

#[test]
fn new_services_prefer_the_constraints_of_those_that_must_share_their_node() {
    let file = "volumes: {a: {}, b: {}}
services:
  alone: {image: 'a:1'}
  db: {image: 'a:1', volumes: ['b:/b'], deploy: {placement: {constraints: [node.labels.disk == ssd]}}}
  sync: {image: 'a:1', volumes: ['a:/a', 'b:/b']}
  vpn: {image: 'a:1'}
  web: {image: 'a:1', volumes: ['a:/a'], network_mode: 'service:vpn'}";
    let specs = |current: &[ServiceSpec]| {
        let target = Target { current: current.into(), ..Target::default() };
        let (stack, _) = load_in(Path::new("/srv/shop"), file, target).expect("a valid file");
        stack.services.into_iter().map(|service| service.spec).collect::<Vec<_>>()
    };
    let mut first = specs(&[]);
    let preferring = first.iter().filter(|spec| !spec.placement.affinities.is_empty());
    assert_eq!(preferring.map(|spec| &*spec.name).collect::<Vec<_>>(), ["shop-sync", "shop-vpn", "shop-web"]);
    assert_eq!(first[4].placement.affinities, first[1].placement.constraints);
    assert_eq!(specs(&first), first);
    // So it is with the services of an earlier release.
    first.iter_mut().for_each(|spec| spec.placement.affinities.clear());
    assert_eq!(specs(&first), first);
}

#[test]
fn a_plain_dependency_waits_with_the_service_that_it_names() {
    let (stack, _) = loaded(
        "services:
  app: {image: 'a:1', depends_on: {db: {condition: service_healthy}}, pre_start: [{command: migrate}], ports: [80]}
  db: {image: 'a:1'}
  proxy: {image: 'a:1', depends_on: [app]}",
    );
    let (app, step) = (&stack.services[0].spec, &stack.services[1].spec);
    assert_eq!(app.placement.after, ["my-shop-app-pre-start-1"]);
    assert_eq!((&*step.args[0], step.restart.condition, step.ports.len()), ("migrate", RestartCondition::No, 0));
    let (ready, waiting) = split_by_dependencies(planned(&stack, &[], false), &BTreeSet::new());
    assert_eq!((ready.len(), &*ready[0].name, waiting.len()), (1, "my-shop-db", 3));
}

#[test]
fn equal_warnings_are_one() {
    let (_, warnings) = loaded("services: {a: {image: 'a:1', annotations: [a]}, b: {image: 'a:1', annotations: [b]}}");
    assert_eq!(
        warnings,
        ["compose.yaml:1:30: services.a.annotations, and 1 more: has no effect: containers have labels only"]
    );
}
