//! Counts the rows, bytes and allocations of common writes, so that a slowdown fails a test without a clock.
//!
//! A write is counted from the encoding of its command to the decoding of its outcome, with `apply` and the encoding of its rows.
//! Raft, the store, gRPC and the planner are not counted, nor is work that neither allocates nor writes.
//! This is a program of its own, because `allocation_counter` replaces the allocator.

mod cluster;

use goat_core::model::{ServiceId, ServiceSpec, TaskState};
use goat_core::state::command::{Action, TaskReport};

use cluster::{Cluster, note, spec};

/// The number of writes whose mean is taken. Tables grow in steps, so single writes differ.
const WRITES: u32 = 100;
/// A count that is this far below its budget demands a lower budget.
const MAX_FALL_PERCENT: u64 = 10;
/// The tables of a large state are deeper and grow in larger steps, so a write may cost this much more than in a small one.
const MAX_RISE_WITH_STATE_PERCENT: u64 = 5;

/// The counts of a write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Cost {
    /// The size of the command in the log.
    entry_bytes: u64,
    /// Written and deleted rows.
    rows: u64,
    /// Their keys and values.
    row_bytes: u64,
    allocations: u64,
    allocated_bytes: u64,
}

impl Cost {
    /// Returns the mean, rounded up.
    fn mean(costs: &[Self]) -> Self {
        let mean = |count: fn(&Self) -> u64| costs.iter().map(count).sum::<u64>().div_ceil(costs.len() as u64);
        Self {
            entry_bytes: mean(|cost| cost.entry_bytes),
            rows: mean(|cost| cost.rows),
            row_bytes: mean(|cost| cost.row_bytes),
            allocations: mean(|cost| cost.allocations),
            allocated_bytes: mean(|cost| cost.allocated_bytes),
        }
    }

    const fn counts(self) -> [(&'static str, u64); 5] {
        let Self { entry_bytes, rows, row_bytes, allocations, allocated_bytes } = self;
        [
            ("entry_bytes", entry_bytes),
            ("rows", rows),
            ("row_bytes", row_bytes),
            ("allocations", allocations),
            ("allocated_bytes", allocated_bytes),
        ]
    }
}

/// A kind of write.
struct Write {
    name: &'static str,
    /// Makes [`WRITES`] of them.
    repeat: fn(&mut Cluster) -> Vec<Cost>,
    /// The highest counts that were measured. Only `allocated_bytes` has a margin, of about 2 %, since the sizes of types
    /// depend on the compiler. A commit that raises a budget says why.
    budget: Cost,
}

const BUDGETS: [Write; 5] = [
    Write {
        name: "update of a label",
        repeat: update_labels,
        budget: Cost { entry_bytes: 618, rows: 6, row_bytes: 1_296, allocations: 347, allocated_bytes: 41_250 },
    },
    Write {
        name: "update of an image",
        repeat: update_images,
        budget: Cost { entry_bytes: 608, rows: 9, row_bytes: 3_259, allocations: 344, allocated_bytes: 44_900 },
    },
    Write {
        name: "scale",
        repeat: scale,
        budget: Cost { entry_bytes: 160, rows: 6, row_bytes: 1_282, allocations: 36, allocated_bytes: 9_400 },
    },
    Write {
        name: "status report",
        repeat: report_tasks,
        budget: Cost { entry_bytes: 220, rows: 2, row_bytes: 563, allocations: 13, allocated_bytes: 3_100 },
    },
    Write {
        name: "create",
        repeat: create_services,
        budget: Cost { entry_bytes: 590, rows: 7, row_bytes: 1_066, allocations: 44, allocated_bytes: 10_850 },
    },
];

/// The write of `testcluster bench`.
fn update_labels(cluster: &mut Cluster) -> Vec<Cost> {
    let id = cluster.create(spec("labels", 0));
    let set_label = |spec: &mut ServiceSpec, number: u32| drop(spec.labels.insert("number".into(), number.to_string()));
    (0..WRITES).map(|number| update(cluster, id, |spec| set_label(spec, number))).collect()
}

/// Each of these writes starts a revision.
fn update_images(cluster: &mut Cluster) -> Vec<Cost> {
    let id = cluster.create(spec("images", 0));
    (0..WRITES).map(|number| update(cluster, id, |spec| spec.image = format!("app:{number}"))).collect()
}

fn update(cluster: &mut Cluster, id: ServiceId, change: impl FnOnce(&mut ServiceSpec)) -> Cost {
    let service = cluster.state.service(id).expect("it was created");
    let mut spec = Box::new((*service.spec).clone());
    change(&mut spec);
    cluster.request(Action::UpdateService { id, seen_version: Some(service.version), spec, force: false, note: note() })
}

fn scale(cluster: &mut Cluster) -> Vec<Cost> {
    let id = cluster.create(spec("scaled", 0));
    (1..=WRITES).map(|replicas| cluster.request(Action::ScaleService { id, replicas })).collect()
}

/// A worker reports that a task runs. That is no client's request, so it has no audit entry.
fn report_tasks(cluster: &mut Cluster) -> Vec<Cost> {
    let id = cluster.create(spec("reported", WRITES));
    cluster.plan();
    let tasks: Vec<_> = cluster.state.tasks_of_service(id).map(|task| (task.id, task.node)).collect();
    let mut costs = Vec::new();
    for (task, node) in tasks {
        let report = TaskReport {
            task,
            state: TaskState::Running,
            exit_code: None,
            reason: None,
            error: None,
            container_id: Some("c".repeat(64)),
            at_ms: cluster.now_ms(),
        };
        costs
            .push(cluster.propose(Action::ReportTasks { node: node.expect("it was assigned"), reports: vec![report] }));
    }
    assert_eq!(cluster.state.running(id), WRITES);
    costs
}

fn create_services(cluster: &mut Cluster) -> Vec<Cost> {
    let create = |number| {
        let spec = Box::new(spec(&format!("new-{number}"), 1));
        cluster.request(Action::CreateService { id: cluster.new_service_id(), spec, note: note() })
    };
    (0..WRITES).map(create).collect()
}

/// Returns the counts that are over their budgets, far below them, or higher in a large state.
fn problems(budget: Cost, small: Cost, large: Cost) -> Vec<String> {
    let mut found = Vec::new();
    for (at, (name, budget)) in budget.counts().into_iter().enumerate() {
        let [small, large] = [small, large].map(|cost| cost.counts()[at].1);
        let highest = small.max(large);
        if highest > budget {
            found.push(format!("{name} is {highest}, over the budget of {budget}"));
        } else if highest * 100 < budget * (100 - MAX_FALL_PERCENT) {
            found.push(format!("{name} has fallen to {highest}; lower the budget of {budget}"));
        }
        if large * 100 > small * (100 + MAX_RISE_WITH_STATE_PERCENT) {
            found.push(format!("{name} grows with the state, from {small} to {large}"));
        }
    }
    found
}

#[test]
fn common_writes_keep_their_budgets_in_a_small_and_in_a_large_state() {
    let mut small_cluster = Cluster::new(3, 3);
    let mut large_cluster = Cluster::new(200, 1_200);
    assert_eq!(large_cluster.state.tasks().count(), 6_000);
    let mut found = Vec::new();
    for Write { name, repeat, budget } in BUDGETS {
        let small = Cost::mean(&repeat(&mut small_cluster));
        let large = Cost::mean(&repeat(&mut large_cluster));
        println!("{name}\n  small:  {small:?}\n  large:  {large:?}\n  budget: {budget:?}");
        found.extend(problems(budget, small, large).into_iter().map(|problem| format!("{name}: {problem}")));
    }
    assert!(found.is_empty(), "see BUDGETS in {}:\n{}", file!(), found.join("\n"));
}

#[test]
fn growth_a_large_fall_and_growth_with_the_state_are_problems() {
    let cost = |allocations| Cost { allocations, ..Cost::default() };
    let problems = |small, large| problems(cost(100), cost(small), cost(large));
    assert_eq!(problems(100, 100), [""; 0]);
    assert_eq!(problems(90, 90), [""; 0]);
    assert_eq!(problems(101, 100), ["allocations is 101, over the budget of 100"]);
    assert_eq!(problems(89, 89), ["allocations has fallen to 89; lower the budget of 100"]);
    assert_eq!(problems(90, 100), ["allocations grows with the state, from 90 to 100"]);
}
