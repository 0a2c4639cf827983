//! Exit codes of goatctl for concurrent deployments of programs that end after different times, or never.
//!
//! `GOAT_DEPLOYS` sets the number of deployments (default: 12).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use goat_tests::cluster::{Cluster, Output};

/// Number of concurrent deployments.
const CONCURRENCY: usize = 6;
/// Run times of the deployed programs in seconds; `None` for a program that does not end.
const RUN_TIMES_S: [Option<&str>; 6] = [Some("0"), None, Some("4.9"), Some("0.3"), Some("1"), Some("3")];
const SUCCEEDED: i32 = 0;
const TASKS_FAIL: i32 = 6;

fn deployments() -> usize {
    std::env::var("GOAT_DEPLOYS").map_or(12, |count| count.parse().expect("GOAT_DEPLOYS is a number"))
}

/// Returns a shell script that prints its run time and fails after it.
fn program(run_time: Option<&str>) -> String {
    match run_time {
        Some(run_time) => format!("echo fails after {run_time}; sleep {run_time}; exit 7"),
        None => "exec sleep 100000".to_owned(),
    }
}

/// Deploys one service. Fails if goatctl reports a wrong result.
fn deploy(cluster: &Cluster, number: usize) -> Result<(), String> {
    let (name, run_time) = (format!("d{number}"), RUN_TIMES_S[number % RUN_TIMES_S.len()]);
    let is_update = number / RUN_TIMES_S.len() % 2 == 1;
    let program = program(run_time);
    let Output { code, out, err, .. } = if is_update {
        cluster.ok(&format!("run --name {name} --driver process /bin/sh -c 'exec sleep 100000'"));
        cluster.run(&format!("service update {name} -- -c '{program}'"))
    } else {
        cluster.run(&format!("run --name {name} --driver process /bin/sh -c '{program}'"))
    };
    cluster.ok(&format!("service rm -d {name}"));
    let expected = if run_time.is_some() { TASKS_FAIL } else { SUCCEEDED };
    if code != expected {
        return Err(format!("{name} (run time {run_time:?}, update {is_update}): exit code {code}: {out}{err}"));
    }
    let is_reported =
        |run_time: &str| err.contains("exit code 7") && err.contains(&format!("| fails after {run_time}"));
    match run_time {
        Some(run_time) if !is_reported(run_time) => {
            Err(format!("{name}: the failure is not reported with its output: {err}"))
        }
        _ => Ok(()),
    }
}

#[test]
fn every_deployment_gets_the_right_exit_code() {
    let cluster = Cluster::up(3, 2);
    let (next, wrong, took) = (AtomicUsize::new(0), Mutex::new(Vec::new()), Mutex::new(BTreeMap::new()));
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENCY {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= deployments() {
                        return;
                    }
                    let started = Instant::now();
                    if let Err(problem) = deploy(&cluster, number) {
                        wrong.lock().expect("no test thread panics").push(problem);
                    }
                    let mut took = took.lock().expect("no test thread panics");
                    let longest = took.entry(RUN_TIMES_S[number % RUN_TIMES_S.len()]).or_insert(0.0_f64);
                    *longest = longest.max(started.elapsed().as_secs_f64());
                }
            });
        }
    });
    let (wrong, took) = (wrong.into_inner().expect("no test thread panics"), took.into_inner());
    eprintln!("{} deployments; longest duration by run time: {took:?}", deployments());
    assert!(wrong.is_empty(), "{} of {} results are wrong:\n{}", wrong.len(), deployments(), wrong.join("\n"));
}
