//! A run is complete only if all of its work was done, and nothing that has completed runs again.

use std::thread;

use goat_tests::cluster::wait_for;
use serde_json::Value;

use crate::site::Site;

/// Waits until a run has this state, and returns its error.
fn await_run(site: &Site, job: &str, state: &str) -> String {
    let find = || site.cluster.list(&format!("job runs {job}")).into_iter().find(|run| run["state"] == state);
    let run = wait_for(&format!("a run of {job} is {state}"), find);
    run["error"].as_str().unwrap_or_default().to_owned()
}

fn await_warning(site: &Site, start: &str) {
    site.until(&format!("status warns: {start}"), || {
        let status = site.cluster.json("status");
        status["warnings"].as_array().expect("a list").iter().filter_map(Value::as_str).any(|it| it.starts_with(start))
    });
}

fn lines(site: &Site, file: &str) -> Vec<String> {
    std::fs::read_to_string(site.path(file)).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[test]
fn runs_of_jobs_get_true_verdicts() {
    let Some(site) = Site::up(1, 2) else { return };
    thread::scope(|scope| {
        scope.spawn(|| a_corrected_spec_ends_a_failing_run(&site));
        scope.spawn(|| the_default_attempts_are_finite(&site));
        scope.spawn(|| a_time_limit_ends_a_run(&site));
        scope.spawn(|| dockers_client_learns_of_a_failed_run(&site));
        scope.spawn(|| status_names_a_service_that_is_down(&site));
    });
    a_global_update_says_that_it_left_out_a_paused_node(&site);
    a_node_that_is_cut_off_fails_runs_and_repeats_nothing(&site);
}

fn a_corrected_spec_ends_a_failing_run(site: &Site) {
    site.ok(
        r#"create --name nightly --mode replicated-job --schedule '0 3 1 1 *' --restart on-failure:1000 --env V=bad \
                   bb:1 -- sh -c '[ $V = good ]'
               goatctl job run nightly -d"#,
    );
    await_warning(site, "job nightly is failing in run 1");
    site.ok("goatctl service update nightly --env V=good");
    assert!(await_run(site, "nightly", "failed").contains("the next run has the changed spec"));
    await_warning(site, "job nightly needs attention: run 1 failed");
    assert!(site.ok("goatctl job run nightly").contains("run 2 complete"));
}

fn the_default_attempts_are_finite(site: &Site) {
    site.ok("create -d --name broken --mode replicated-job --restart-delay 10ms --mount $W:/w bb:1 -- sh -c 'echo >>/w/broken; false'");
    await_run(site, "broken", "failed");
    assert_eq!(lines(site, "broken").len(), 6);
    site.fails("goatctl service update broken --label a=b", 6, "run 1 of broken failed");
}

fn a_time_limit_ends_a_run(site: &Site) {
    site.fails(
        "create --name slow --mode replicated-job --time-limit 3s --stop-grace 0s bb:1 sleep 999",
        6,
        "time limit of 3s",
    );
    site.until("its task is stopped", || site.running("slow").is_empty());
    site.ok("api service update -d --no-resolve-image --label-add a=b slow");
    site.fails("goatctl job run slow", 6, "run 2 of slow failed: it did not end within its time limit of 3s");
}

fn dockers_client_learns_of_a_failed_run(site: &Site) {
    let create = r#"timeout 60 docker -H "unix://$GOAT_TESTCLUSTER_DIR/m1.sock" service create --no-resolve-image \
                        --mode replicated-job --restart-condition none"#;
    site.fails(&format!("{create} --name fails bb:1 false"), 1, "run 1 failed");
    site.ok(&format!("{create} --name works bb:1 true"));
    site.ok(r#"timeout 60 docker -H "unix://$GOAT_TESTCLUSTER_DIR/m1.sock" service scale works=2"#);
}

fn status_names_a_service_that_is_down(site: &Site) {
    site.ok("create -d --name huge --memory 900g bb:1 sleep 999");
    await_warning(site, "service huge is down (0 of 1 running): huge.1 is pending: no node fits");
    assert!(site.ok("goatctl status").contains("warning: service huge is down"));
}

fn a_global_update_says_that_it_left_out_a_paused_node(site: &Site) {
    site.ok(
        "create --name agent --mode global --stop-grace 0s --update-monitor 0s bb:1 sleep 999; goatctl node pause w2",
    );
    let result = site.ok("goatctl service update agent --monitor 0 --env A=1");
    assert!(result.contains("converged  1/1 running, 1 more on paused or draining nodes"), "{result}");
    site.ok("goatctl service rm agent; goatctl node activate w2");
}

fn a_node_that_is_cut_off_fails_runs_and_repeats_nothing(site: &Site) {
    let options = "--mode replicated-job --replicas 2 --stop-grace 0s --mount $W:/w";
    let work = "until [ -e /w/end ]; do echo $GOAT_TASK_ID >>/w/$0$GOAT_SLOT; sleep 0.2; done";
    site.ok(&format!(
        "create -d --name pay --restart no {options} bb:1 -- sh -c '{work}' pay
         create -d --name import {options} bb:1 -- sh -c '{work}' import
         create --name backup --mode global-job --schedule '0 3 1 1 *' --constraint node.name==w2 bb:1 true"
    ));
    site.until("the jobs run", || site.running("pay").len() == 2 && site.running("import").len() == 2);
    let file_on_w2 = |job: &str| {
        let task = site.tasks(job, "running").into_iter().find(|task| task["node"] == "w2");
        format!("{job}{}", task.expect("tasks are spread")["slot"])
    };
    let [pay, import] = ["pay", "import"].map(file_on_w2);
    let writers = |file: &str| {
        let mut writers = lines(site, file);
        writers.dedup();
        writers.len()
    };
    site.ok("testcluster isolate w2");
    site.until("the task that may be repeated has moved", || writers(&import) > 1);
    site.fails("goatctl job run backup", 6, "did not complete on 1 of 1 nodes: w2 is down");
    site.ok("touch end");
    await_run(site, "import", "complete");
    assert!(await_run(site, "pay", "failed").contains("forbids a second execution"));
    assert_eq!([writers(&pay), writers(&import)], [1, 2], "once; and one after the other");
}

#[test]
fn a_restore_from_a_snapshot_repeats_no_scheduled_time() {
    let Some(site) = Site::up(1, 1) else { return };
    site.ok(r#"create --name billing --mode replicated-job --schedule "$(date -u -d '+65 seconds' '+%-M %-H * * *')" \
                   --mount $W:/w bb:1 -- sh -c 'echo ran >>/w/log'
               goatctl operator snapshot save snap
               timeout 120 sh -c 'until goatctl job runs billing | grep -q complete; do sleep 1; done'"#);
    let summary = site.ok(r#"testcluster kill m1; rm -rf "$GOAT_TESTCLUSTER_DIR/m1"
        goat-manager init --from-snapshot snap --data-dir "$GOAT_TESTCLUSTER_DIR/m1" --name m1 --advertise "$GOAT_ADDR" 2>&1
        testcluster start m1"#);
    assert!(summary.contains("billing: its schedule was due since"), "{summary}");
    assert!(await_run(&site, "billing", "missed").contains("unknown after the restore"));
    assert_eq!(lines(&site, "log"), ["ran"]);
}
