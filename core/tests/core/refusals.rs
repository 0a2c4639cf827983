//! The complete texts that users read when something cannot be done.

use goat_core::model::{
    Availability, ClusterId, Constraint, Driver, ImageInfo, Inventory, NodeId, NodeState, Protocol, Resources,
    ServiceId, ServiceSpec, Version,
};
use goat_core::scheduler::{MAX_REASON_BYTES, describe, describe_reasons, explain};
use goat_core::state::command::Action;

use crate::support::{GIB, Leader, W1, WEB, needing, roomy, sized, spec, tcp, using_cpu};

/// Returns why the service's only task cannot be placed, with counts. The task's row contains the same text without
/// counts.
fn why(leader: &mut Leader, wanted: ServiceSpec) -> String {
    leader.service(1, wanted);
    leader.settle();
    let task = leader.newest(WEB, 1);
    let reason = task.error.clone().expect("the pending task has a reason");
    let counts = explain(&leader.state, task.id);
    assert_eq!(describe_reasons(&counts), reason, "`explain` gives the same reason");
    leader.assert_settled();
    describe(&counts)
}

#[test]
fn the_pending_reason_names_a_cluster_without_nodes() {
    assert_eq!(why(&mut Leader::new(), spec("web", 1)), "no node fits: the cluster has no nodes");
}

#[test]
fn each_filter_names_the_requirement_and_the_number_of_nodes() {
    let mut leader = Leader::new();
    let nodes = leader.nodes(3);
    leader.set_state(nodes[0], NodeState::Disconnected);
    leader.done(Action::SetAvailability { node: nodes[1], availability: Availability::Drain });
    leader.node(3, Inventory { conditions: ["disk-pressure".into()].into(), ..roomy() });
    leader.node(4, Inventory { drivers: [Driver::Process].into(), ..roomy() });
    leader.node(5, sized(1_500, 4 * GIB));
    leader.node(6, sized(4_000, GIB - 1));
    leader.node(7, sized(4_000, 0));
    assert_eq!(
        why(&mut leader, ServiceSpec { reservations: needing(2_250, GIB + GIB / 2), ..spec("web", 1) }),
        "no node fits: 1 not ready, 1 draining, 1 unhealthy (see `goatctl node ls`), \
         1 without the docker driver, 1 lack CPU (need 2.250), 2 lack memory (need 1.5 GiB)"
    );
}

#[test]
fn constraints_and_drivers_are_named() {
    let mut leader = Leader::new();
    leader.node(1, Inventory { drivers: [Driver::Docker].into(), ..roomy() });
    let mut process = spec("web", 1);
    (process.driver, process.image, process.command) = (Driver::Process, String::new(), vec!["true".into()]);
    assert_eq!(why(&mut leader, process), "no node fits: 1 without the process driver");

    let mut leader = Leader::with_nodes(2);
    let mut wanted = spec("web", 1);
    wanted.placement.constraints =
        vec![Constraint::equality("zone", true, "a"), Constraint::equality("node.name", false, "w1")];
    assert_eq!(why(&mut leader, wanted), "no node fits: 2 excluded by the constraint zone==a, node.name!=w1");
}

#[test]
fn used_ports_are_named_with_their_protocol() {
    let mut leader = Leader::with_nodes(2);
    let ports = vec![tcp(7777), goat_core::model::Port { protocol: Protocol::Udp, ..tcp(53) }];
    leader.service(9, ServiceSpec { ports: ports.clone(), ..spec("first", 2) });
    leader.settle();
    assert_eq!(
        why(&mut leader, ServiceSpec { ports, ..spec("web", 1) }),
        "no node fits: 2 have port 7777 or 53/udp taken"
    );
}

#[test]
fn the_size_of_a_missing_image_counts_as_disk() {
    let mut leader = Leader::new();
    let image = ImageInfo { reference: "registry.example/app:1".into(), size_bytes: 3 * GIB, volumes: Vec::new() };
    leader.node(1, Inventory { images: vec![image], disk_free_bytes: GIB, ..sized(10, GIB) });
    leader.node(2, Inventory { disk_free_bytes: GIB, ..roomy() });
    assert_eq!(
        why(&mut leader, using_cpu("web", 1, 20)),
        "no node fits: 1 lack CPU (need 0.020), 1 lack disk (need 0 B, and 3.0 GiB for the image if it is missing)"
    );

    let mut leader = Leader::with_nodes(1);
    let reservations = Resources { disk_bytes: 11 * GIB, ..Resources::ZERO };
    assert_eq!(
        why(&mut leader, ServiceSpec { reservations, ..spec("web", 1) }),
        "no node fits: 1 lack disk (need 11.0 GiB, and 0 B for the image if it is missing)"
    );
}

#[test]
fn the_limit_per_node_is_named() {
    let mut wanted = spec("web", 3);
    wanted.placement.max_per_node = 2;
    let leader = Leader::assigned(1, wanted);
    let pending = leader.state.pending().next().and_then(|id| leader.state.task(id));
    assert_eq!(
        pending.and_then(|task| task.error.as_deref()),
        Some("no node fits: at the limit of 2 tasks of the service")
    );
}

#[test]
fn refusals_contain_a_remedy() {
    let mut leader = Leader::running(1, spec("web", 1));
    let create = |id, spec| Action::create_service(ServiceId::from_bits(id), spec);
    let update = |seen_version, spec| Action::update_service(WEB, seen_version, spec);
    let version = leader.service_row(WEB).version;
    let applied = leader.state.applied_index();
    let (nobody, nothing) = (NodeId::from_bits(77), ServiceId::from_bits(77));
    let cluster = ClusterId::from_bits(2);
    let before = leader.state.rows();
    let cases = [
        (Action::InitCluster { id: cluster }, "the cluster already has the id 000000000001".to_owned()),
        (
            create(2, spec("web", 1)),
            "a service named \"web\" exists already; choose another name, or change it with `goatctl service update`"
                .into(),
        ),
        (create(1, spec("other", 1)), "the id 000000000001 is taken; repeat the request with a new one".into()),
        (
            create(2, spec("Web", 1)),
            "name: \"Web\" is not a valid name: use 1 to 63 of a-z, 0-9 and -, and do not start or end with -".into(),
        ),
        (create(2, spec("b", 100_001)), "replicas: 100001 is over the limit of 100000".into()),
        (
            update(Some(Version(applied + 9)), spec("web", 1)),
            format!(
                "the object has changed (expected version {}, found {version}); read it again and repeat the request",
                applied + 9
            ),
        ),
        (update(None, spec("b", 1)), "name: a service cannot be renamed (it is \"web\"); create another".into()),
        (Action::ScaleService { id: nothing, replicas: 1 }, "no service 00000000002d".into()),
        (
            Action::ScaleService { id: WEB, replicas: u32::MAX },
            "replicas: 4294967295 is over the limit of 100000".into(),
        ),
        (Action::RemoveService { id: nothing }, "no service 00000000002d".into()),
        (Action::RemoveNode { node: nobody }, "no node 00000000002d".into()),
        (
            Action::RemoveNode { node: W1 },
            "node \"w1\" is ready; only a node that is down, or drained and empty, can be removed".into(),
        ),
        (Action::SetAvailability { node: nobody, availability: Availability::Drain }, "no node 00000000002d".into()),
    ];
    for (action, text) in cases {
        assert_eq!(leader.refused(action).to_string(), text);
    }
    let after = leader.state.rows();
    assert_eq!(before[1..], after[1..], "only the meta row, which counts commands, has changed");

    leader.done(Action::RemoveService { id: WEB });
    assert_eq!(leader.refused(update(None, spec("web", 2))).to_string(), "service \"web\" is being removed");
    assert_eq!(
        leader.refused(Action::ScaleService { id: WEB, replicas: 2 }).to_string(),
        "service \"web\" is being removed"
    );
}

#[test]
fn a_node_at_its_task_limit_gets_no_more_tasks() {
    let mut leader = Leader::new();
    leader.node(1, Inventory { max_tasks: 2, ..roomy() });
    let web = leader.service(1, spec("web", 3));
    leader.settle();
    assert_eq!(leader.state.node_use(NodeId::from_bits(1)).tasks, 2);
    let waits = (1..=3).map(|slot| leader.newest(web, slot)).find(|task| task.node.is_none()).expect("one waits");
    assert_eq!(describe(&explain(&leader.state, waits.id)), "no node fits: 1 at their limit of tasks (max_tasks)");
}

/// Every pending task's row contains a reason, and a command up to 500.
#[test]
fn a_reason_truncates_long_texts_of_users() {
    let mut wanted = spec("web", 1);
    wanted.placement.constraints = vec![Constraint::equality("x", true, "ä".repeat(10_000))];
    let text = why(&mut Leader::with_nodes(2), wanted.clone());
    let expected = format!("no node fits: 2 excluded by the constraint x=={}…", "ä".repeat(30));
    assert_eq!(text, expected);
    wanted.placement.constraints = vec![Constraint::equality("l".repeat(100), true, "v".repeat(100)); 50];
    wanted.ports = (1..=500).map(tcp).collect();
    let text = why(&mut Leader::with_nodes(2), wanted);
    assert!(text.len() <= MAX_REASON_BYTES && text.ends_with('…'), "{} bytes: {text}", text.len());
}
