//! Some seeds for CI, each in a process of its own. Seeds that have found a defect are added here.

use std::process::Command;

fn clustersim(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_clustersim")).args(arguments).output().expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.success(), text + &String::from_utf8_lossy(&output.stderr))
}

/// Runs the simulator, requires success, and returns its output.
#[track_caller]
fn passes(arguments: &[&str]) -> String {
    let (has_passed, output) = clustersim(arguments);
    assert!(has_passed, "{output}");
    output
}

#[test]
fn the_first_seeds_violate_no_invariant() {
    passes(&["--seeds=1..5", "--minutes=4"]);
}

#[test]
fn a_seed_gives_the_same_trace_in_every_run() {
    let output = passes(&["--seeds=100..102", "--minutes=1", "--twice"]);
    assert!(output.contains("2 of 2 seeds gave the same trace twice"), "{output}");
}

#[test]
fn failovers_and_writes_stay_within_their_limits_in_simulated_time() {
    let output = passes(&["--timings"]);
    assert!(output.contains("leader killed: next commit after"), "{output}");
}

/// Proves that the simulation can detect violations.
#[test]
fn disks_that_ignore_syncs_cause_violations() {
    let (has_passed, output) = clustersim(&["--seed=1", "--minutes=20", "--control"]);
    let problems = ["is not admitted again", "a request has no answer", "is not in the state"];
    assert!(!has_passed && problems.iter().any(|problem| output.contains(problem)), "{output}");
}

#[test]
fn a_manager_without_a_duty_exits_and_redirects_interrupt_nothing() {
    let output = passes(&["--seeds=1..4", "--minutes=4", "--duty-faults"]);
    assert!(output.contains("duty:planner") && !output.contains("redirects 0,"), "{output}");
}

#[test]
fn different_seeds_give_different_traces() {
    let digest = |seed: &str| {
        let output = passes(&[seed, "--minutes=1"]);
        let digest = output.split_whitespace().find(|word| word.starts_with("digest="));
        digest.expect("the output contains a digest").to_owned()
    };
    assert_ne!(digest("--seed=7"), digest("--seed=8"));
}
