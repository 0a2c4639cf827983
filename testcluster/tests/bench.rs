//! Runs the benchmark with hollow workers on a small cluster. Checks what it counts, not how long anything takes.

use goat_tests::cluster::{Cluster, Output};
use serde_json::Value;

#[test]
fn hollow_workers_keep_their_tasks_through_a_failover_and_recover_from_churn() {
    let (cluster, plots) = (Cluster::stopped(), tempfile::tempdir().expect("a directory"));
    let line = "bench scale --workers 20 --tasks 200 --seconds 1 --runtime process -o json --plot";
    let output = Output::of(cluster.testcluster_command(line).arg(plots.path()));
    let figures: Vec<Value> =
        serde_json::from_str(&output.out).unwrap_or_else(|error| panic!("{error}: {}", output.err));
    let restarted = figures.iter().find(|figure| figure["what"] == "tasks started again").expect("it is measured");
    assert_eq!(restarted["value"], 0.0);
    assert!(plots.path().join("cost-by-size.svg").is_file());
}
