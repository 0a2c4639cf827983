//! Updates, rollbacks and drains stop no healthy task for a successor that cannot start.

use std::thread::scope;

use crate::site::Site;

/// A program that appends its task's id to `/w/NAME` until it is killed. It ignores the stop signal.
fn writer(name: &str) -> String {
    format!(r#"sh -c 'trap "" TERM; while :; do echo $GOAT_TASK_ID >>/w/{name}; sleep 0.1; done'"#)
}

#[test]
fn updates_on_one_machine_keep_what_works() {
    let Some(site) = &Site::up(1, 1) else { return };
    scope(|threads| {
        threads.spawn(|| a_single_replica_in_a_higher_slot_never_runs_twice(site));
        threads.spawn(|| a_spec_that_fits_nowhere_stops_nothing(site));
        threads.spawn(|| an_automatic_rollback_skips_a_revision_that_never_ran(site));
        threads.spawn(|| a_rollback_keeps_later_settings(site));
    });
    a_missing_or_unreachable_image_stops_nothing(site);
    locked_managers_delay_an_update(site);
}

fn a_single_replica_in_a_higher_slot_never_runs_twice(site: &Site) {
    let program = writer("one").replacen("trap", "[ $GOAT_SLOT = 2 ] || [ -e /w/well ] || exit 1; trap", 1);
    site.ok(&format!(
        "create -d --name one --replicas 2 --on-disconnect stop --stop-grace 3s --mount $W:/w bb:1 -- {program}"
    ));
    site.until("slot 2 runs, and slot 1 has failed", || {
        site.tasks("one", "running").iter().any(|task| task["slot"] == 2) && !site.tasks("one", "failed").is_empty()
    });
    site.ok("goatctl service scale one 1 -q --monitor 0");
    assert_eq!(site.tasks("one", "running")[0]["slot"], 2);
    site.ok("touch well; goatctl service update one -q --env V=2 --monitor 1s --update-monitor 0s");
    assert_eq!(site.ok("uniq one | wc -l"), "2", "each of the two tasks wrote without interruption");
}

fn a_spec_that_fits_nowhere_stops_nothing(site: &Site) {
    site.ok("create --name fit --replicas 2 --stop-grace 0s --update-failure-action rollback --update-monitor 0s \
             --update-progress-deadline 20s --mount type=bind,source=$W,target=/w,consistency=shared bb:1 -- \
             sh -c 'until [ -e /w/crash-$GOAT_TASK_ID ]; do sleep 0.2; done; exit 1'");
    let before = site.running("fit");
    site.fails("goatctl service update fit --memory 900g", 3, "lack memory");
    assert_eq!(site.running("fit"), before);
    site.ok(&format!("touch crash-{} crash-{}", before[0], before[1]));
    site.until("both tasks were restarted", || {
        let now = site.running("fit");
        now.len() == 2 && now.iter().all(|id| !before.contains(id))
    });
    site.until("the update was rolled back", || site.ok("goatctl service history fit").contains("rollback to 1"));
    assert_eq!(site.running("fit").len(), 2);
}

fn an_automatic_rollback_skips_a_revision_that_never_ran(site: &Site) {
    site.ok("create --name app --stop-grace 0s --update-failure-action rollback --update-monitor 30s --rollback-monitor 0s \
             --env MODE=good bb:1 -- sh -c '[ $MODE = good ] || exit 1; sleep 9999'
             goatctl service update app -q -d --memory 900g --env MODE=bad");
    site.until("the new task is pending", || !site.tasks("app", "pending").is_empty());
    site.fails("goatctl service update app --memory 16m", 6, "rolled back to revision 1");
    assert_eq!(site.ok("goatctl exec app.1 -- sh -c 'echo $MODE'"), "good");
}

fn a_rollback_keeps_later_settings(site: &Site) {
    site.ok("create --name pol --replicas 0 --on-disconnect keep bb:1 -- sleep 1
             goatctl service update pol -q -d --env V=2
             goatctl service update pol -q -d --on-disconnect stop --constraint node.name==w1
             goatctl service rollback pol -d
             create --name purge --mode replicated-job --schedule '0 3 1 1 *' bb:1 -- sleep 1
             goatctl service update purge -q -d --env V=2
             goatctl service update purge -q -d --schedule '0 4 2 2 *'
             goatctl service rollback purge -d");
    let page = site.ok("goatctl service inspect pol");
    assert!(page.contains("node.name") && !page.contains("V=2"), "{page}");
    assert_eq!(site.inspect("pol")["spec"]["on_disconnect"], "stop");
    assert!(site.ok("goatctl service inspect purge").contains("0 4 2 2 *"));
}

fn a_missing_or_unreachable_image_stops_nothing(site: &Site) {
    let registry = site.start_registry(None);
    site.ok("daemon 1 tag bb:1 127.0.0.1:5000/web:1; daemon 1 push 127.0.0.1:5000/web:1");
    site.ok(
        "goatctl service create -q --monitor 0 --name web --stop-grace 0s -p 80:80 127.0.0.1:5000/web:1 -- sleep 9999",
    );
    let before = site.running("web");
    site.fails("goatctl service update web --no-resolve-image --image 127.0.0.1:5000/web:typo", 6, "was paused");
    assert_eq!(site.running("web"), before);
    drop(registry);
    site.fails("goatctl service update web --image 127.0.0.1:5000/web:2", 6, "was paused");
    assert_eq!(site.running("web"), before);
    site.ok("goatctl service rollback web");
    assert_eq!(site.running("web"), before);
}

fn locked_managers_delay_an_update(site: &Site) {
    site.ok("echo x | goatctl secret create token -
             create --name locked --stop-grace 0s --update-monitor 0s --secret token bb:1 -- sleep 9999
             goatctl cluster autolock on key
             testcluster restart m1");
    let before = site.running("locked");
    site.ok("goatctl service update locked -d --env V=2");
    site.until("the successor has not got its secret", || !site.tasks("locked", "failed").is_empty());
    assert_eq!(site.running("locked"), before);
    site.ok("goatctl cluster unlock key");
    site.until("the new task runs", || site.run("goatctl exec locked.1 -- sh -c 'echo $V'").out == "2");
}

#[test]
fn new_tasks_start_first_and_find_a_free_port_on_three_machines() {
    let Some(site) = &Site::up(1, 3) else { return };
    scope(|threads| {
        threads.spawn(|| a_rollback_keeps_the_old_task_of_a_start_first_update(site));
        threads.spawn(|| a_port_of_another_program_leads_to_the_third_node(site));
    });
    for (name, placement) in [("agent", "--mode global"), ("spread", "--replicas 3 --max-per-node 1")] {
        site.ok(&format!(
            "create --name {name} {placement} {START_FIRST} --update-parallelism 0 bb:1 -- {}",
            writer(name)
        ));
        let before = site.running(name);
        site.ok(&format!("goatctl service update {name} -q --monitor 0 --env V=2"));
        assert_overlap(site, name, &before, &site.running(name));
        site.ok(&format!("goatctl service rm {name}"));
    }
    site.ok(&format!("create --name moved {START_FIRST} bb:1 -- {}", writer("moved")));
    let before = site.running("moved");
    let node = site.node_of("moved");
    site.ok(&format!("goatctl service rm front port; goatctl node drain {node}"));
    assert_overlap(site, "moved", &before, &site.running("moved"));
}

const START_FIRST: &str = "--update-order start-first --update-monitor 1s --stop-grace 0s --mount type=bind,source=$W,target=/w,consistency=shared";

/// Checks that all tasks were replaced, and that a new one had begun to write before each old one ended.
fn assert_overlap(site: &Site, name: &str, old: &[String], new: &[String]) {
    let text = std::fs::read_to_string(site.path(name)).expect("the tasks have written");
    let lines: Vec<&str> = text.lines().collect();
    let mut starts: Vec<usize> = new.iter().filter_map(|id| lines.iter().position(|line| line == id)).collect();
    let mut ends: Vec<usize> = old.iter().filter_map(|id| lines.iter().rposition(|line| line == id)).collect();
    starts.sort_unstable();
    ends.sort_unstable();
    assert!(new.iter().all(|id| !old.contains(id)) && starts.len() == old.len(), "{old:?} {new:?}");
    assert!(starts.iter().zip(&ends).all(|(start, end)| start < end), "{name}: {starts:?} {ends:?}");
}

fn a_rollback_keeps_the_old_task_of_a_start_first_update(site: &Site) {
    site.ok(
        "create --name front --stop-grace 0s --update-order start-first --update-monitor 10m --rollback-monitor 0s \
             bb:1 -- sleep 9999",
    );
    let before = site.running("front");
    site.ok("goatctl service update front -d --env V=bad");
    site.until("both tasks run", || site.running("front").len() == 2);
    site.ok("goatctl service rollback front --monitor 0");
    assert_eq!(site.running("front"), before);
}

fn a_port_of_another_program_leads_to_the_third_node(site: &Site) {
    site.ok("for n in 1 2; do daemon $n run -d --init -p 8099:80 bb:1 sleep 9999; done
             create --name port --stop-grace 0s -p 8099:80 bb:1 -- sleep 9999");
    assert_eq!(site.tasks("port", "running")[0]["node"], "w3");
}
