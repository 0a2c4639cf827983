//! Runs the benchmark with hollow workers on a small cluster. Checks what it counts, not how long anything takes.

mod common;

use serde_json::Value;

use common::{TestCluster, text};

#[test]
fn hollow_workers_keep_their_tasks_through_a_failover_and_recover_from_churn() {
    let (cluster, plots) = (TestCluster::new(), tempfile::tempdir().expect("a directory"));
    let args: Vec<_> =
        "bench scale --workers 20 --tasks 200 --seconds 1 --runtime process -o json --plot".split(' ').collect();
    let output = cluster.command(&args).arg(plots.path()).output().expect("testcluster can be started");
    let figures: Vec<Value> =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {}", text(&output.stderr)));
    let restarted = figures.iter().find(|figure| figure["what"] == "tasks started again").expect("it is measured");
    assert_eq!(restarted["value"], 0.0);
    assert!(plots.path().join("cost-by-size.svg").is_file());
}
