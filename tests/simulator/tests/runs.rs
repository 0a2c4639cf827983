//! A short campaign, and tests of the simulator itself.

use std::fs;
use std::path::Path;

use goat_simulator::coverage::Coverage;
use goat_simulator::predictions;
use goat_simulator::script::{Bug, Script};
use goat_simulator::shrink::shrink;
use goat_simulator::world::{RunResult, World};

fn run(seed: u64) -> RunResult {
    // Printed if the test fails.
    println!("goat-simulator --seed {seed}");
    World::new(Script::from_seed(seed)).run()
}

#[test]
fn no_invariant_is_violated_and_the_cluster_recovers() {
    let mut coverage = Coverage::default();
    for seed in 1..=150 {
        let result = run(seed);
        assert_eq!(result.failure, None, "seed {seed}");
        coverage.merge(&result.coverage);
    }
    assert_eq!(coverage.missing(), [""; 0], "never exercised:\n{coverage}");
}

#[test]
fn services_run_shrink_and_stop_as_what_if_predicts() {
    let mut remedies = 0;
    for seed in 1..=300 {
        let comparison = predictions::compare(seed, false);
        assert_eq!(comparison.errors, [""; 0], "goat-simulator --what-if --seed {seed}");
        remedies += comparison.remedies;
    }
    assert!(remedies > 0);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 1..=20 {
        let [first, second] = [run(seed), run(seed)];
        assert_eq!((first.simulated_ms, first.hash), (second.simulated_ms, second.hash), "seed {seed}");
        assert_eq!(first.coverage, second.coverage, "seed {seed}");
    }
}

#[test]
fn a_script_survives_a_round_trip_through_its_text() {
    for seed in 1..=50 {
        let script = Script::from_seed(seed);
        assert_eq!(Script::from_text(&script.to_text()).expect("a script parses its own output"), script);
    }
}

#[test]
fn planted_bugs_are_detected() {
    // The excluded bugs need more seeds than a test has time for; the campaign covers them.
    let is_detected_soon = |bug: &Bug| !matches!(bug, Bug::GapNotNoticed | Bug::NoQuorumCheck);
    for bug in Bug::ALL.into_iter().filter(is_detected_soon) {
        let fails = |seed: &u64| World::new(Script::with_bug(*seed, bug)).run().failure.is_some();
        let found = (1..=1_000).find(fails);
        println!("{bug:?}: detected by seed {found:?}");
        assert!(found.is_some(), "{bug:?}");
    }
}

#[test]
fn a_failing_script_is_shrunk_to_a_shorter_one_with_the_same_failure() {
    let failing = |seed: u64| Script::with_bug(seed, Bug::NoWatchdog);
    let script = (1..=400).map(failing).find(|script| World::new(script.clone()).run().failure.is_some());
    let script = script.expect("a seed detects the bug");
    let (short, failure) = shrink(&script, |_, _| {}).expect("the script fails");
    assert!(short.actions.len() * 2 <= script.actions.len(), "{} of {}", short.actions.len(), script.actions.len());
    assert_eq!(World::new(short).run().failure, Some(failure));
}

#[test]
fn scripts_of_fixed_failures_succeed() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions");
    let mut files: Vec<_> =
        fs::read_dir(dir).expect("the directory exists").map(|entry| entry.expect("readable").path()).collect();
    files.sort();
    for file in files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "script")) {
        let text = fs::read_to_string(file).expect("readable");
        let script = Script::from_text(&text).expect("a valid script");
        assert_eq!(World::new(script).run().failure, None, "{}", file.display());
    }
}

/// Their scripts do not shrink to a few actions with the same failure.
#[test]
fn the_seeds_of_a_misplaced_successor_and_of_a_removed_owner_pass() {
    for seed in [210_666, 215_651] {
        assert_eq!(run(seed).failure, None, "seed {seed}");
    }
}
