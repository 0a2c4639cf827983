//! A task is stopped by its lease only if a rival could start elsewhere.

use crate::site::Site;

/// Ticks of a task that take longer than a lease, its extension and the watchdog's delay together.
const TICKS_BEYOND_A_LEASE: usize = 60;

/// Creates a service whose tasks print their node, and append a line to the file `NAME.NODE` ten times a second.
fn create_ticking(site: &Site, name: &str, options: &str) {
    site.ok(&format!(
        r#"create --name {name} --init --stop-grace 2s --mount "$W:/w" {options} bb:1 -- \
           sh -c 'echo "output on $GOAT_NODE"; while :; do echo >>/w/{name}.$GOAT_NODE; sleep 0.1; done'"#
    ));
}

/// Creates such a service on the first worker, and then allows all workers.
fn create_movable(site: &Site, name: &str, options: &str) {
    create_ticking(site, name, &format!("--constraint node.name==w1 {options}"));
    site.ok(&format!("goatctl service update {name} --constraint node.name!=w9"));
}

fn ticks(site: &Site, file: &str) -> usize {
    std::fs::read(site.path(file)).map_or(0, |lines| lines.len())
}

fn until_outlived_a_lease(site: &Site, file: &str) {
    let before = ticks(site, file);
    site.until(&format!("{file} outlives a lease"), || ticks(site, file) >= before + TICKS_BEYOND_A_LEASE);
}

fn containers(site: &Site, worker: u32, service: &str) -> usize {
    site.ok(&format!("daemon {worker} ps -q --filter label=io.goat.service={service}")).lines().count()
}

/// Waits until the first worker's watchdog knows this many leased tasks, and managers have had their confirmations.
fn until_leased(site: &Site, service: &str, tasks: usize) {
    let leased = || site.ok(r#"find "$GOAT_TESTCLUSTER_DIR" -path '*/w1/fence/*.json'"#).lines().count();
    site.until("the tasks are leased", || leased() == tasks);
    let before = ticks(site, &format!("{service}.w1"));
    site.until("a second has passed", || ticks(site, &format!("{service}.w1")) >= before + 10);
}

#[test]
fn one_machine_loses_no_task_and_no_result_while_its_manager_or_its_agent_is_away() {
    let Some(site) = Site::up(1, 1) else { return };
    create_ticking(&site, "solo", "");
    create_ticking(&site, "strict", "--on-disconnect stop");
    let solo = site.running("solo");
    assert_eq!(site.ok("daemon 1 ps -f name=solo --format '{{.Names}}'"), format!("goat-solo-1-{}", solo[0]));

    site.ok("testcluster stop m1");
    until_outlived_a_lease(&site, "solo.w1");
    assert_eq!(containers(&site, 1, "strict"), 0, "an explicit stop keeps its meaning");
    site.ok("testcluster restart w1");
    until_outlived_a_lease(&site, "solo.w1");
    site.ok("testcluster start m1");
    site.until("strict runs again", || containers(&site, 1, "strict") == 1);
    assert_eq!(site.running("solo"), solo);

    a_job_that_ends_without_its_agent_runs_once(&site);
    site.until("solo is the same task", || site.running("solo") == solo);
    a_node_returns_with_a_slow_daemon(&site);
}

fn a_node_returns_with_a_slow_daemon(site: &Site) {
    create_ticking(site, "kept", "--on-disconnect keep");
    let kept = site.running("kept");
    until_outlived_a_lease(site, "kept.w1");
    site.ok("testcluster isolate w1");
    site.cluster.until_node_is("w1", "down");
    site.ok("testcluster pause d1; testcluster heal");
    site.cluster.until_node_is("w1", "ready");
    site.ok("testcluster resume d1");
    until_outlived_a_lease(site, "kept.w1");
    assert_eq!(site.running("kept"), kept);
}

fn a_job_that_ends_without_its_agent_runs_once(site: &Site) {
    site.ok(r#"create --name migrate --detach --mode replicated-job --restart no --mount "$W:/w" bb:1 -- \
               sh -c 'while [ ! -e /w/go ]; do sleep 0.1; done; echo >>/w/migrated'"#);
    site.until("the job runs", || site.running("migrate").len() == 1);
    // A leader declares its only worker down only after five seconds of heartbeats from it.
    until_outlived_a_lease(site, "solo.w1");
    site.ok("testcluster stop w1; touch go");
    site.cluster.until_node_is("w1", "down");
    site.ok("testcluster start w1");
    let run = || site.cluster.json("job runs migrate")[0]["state"].clone();
    site.until("the run has ended", || run() != "running");
    assert_eq!((run(), ticks(site, "migrated")), ("complete".into(), 1));
}

#[test]
fn two_machines_fence_only_the_tasks_that_the_other_one_could_run() {
    let Some(site) = Site::up(1, 2) else { return };
    create_ticking(&site, "pinned", "--constraint node.name==w1");
    create_movable(&site, "data", "--mount data:/data");
    create_movable(&site, "free", "");
    create_movable(&site, "changed", "--on-disconnect keep");
    site.ok("goatctl service update changed --on-disconnect stop");
    until_leased(&site, "free", 2);
    let status = site.ok("goatctl -o json status");
    assert!(status.contains("with two, free would stop on the healthy one"), "{status}");
    let kept = || [site.running("pinned"), site.running("data")];
    let before = kept();

    a_cut_moves_leased_tasks_and_a_late_rival_waits(&site);
    site.until("the exempt tasks are back", || kept() == before);
    site.until("the lost task's output is back", || site.run("goatctl service logs free").out.contains("output on w1"));
    site.ok("goatctl service rm changed pinned");

    // The task of `free` is on the second worker now, and the first one tells it that the manager is gone.
    let free = site.running("free");
    site.ok("testcluster stop m1");
    until_outlived_a_lease(&site, "free.w2");
    site.ok("testcluster restart w2");
    until_outlived_a_lease(&site, "free.w2");
    assert_eq!(
        site.ok("daemon 2 ps --filter label=io.goat.service=free --format '{{.Names}}'").matches(&free[0]).count(),
        1
    );

    site.ok("testcluster kill w2 --with-tasks");
    until_outlived_a_lease(&site, "data.w1");
}

fn a_cut_moves_leased_tasks_and_a_late_rival_waits(site: &Site) {
    site.ok("testcluster isolate w1");
    site.cluster.until_node_is("w1", "down");
    assert_eq!(["free", "changed", "pinned", "data"].map(|service| containers(site, 1, service)), [0, 0, 1, 1]);
    site.until("the leased tasks have moved", || ticks(site, "free.w2") > 0 && ticks(site, "changed.w2") > 0);
    let logs = site.run("api service logs free");
    assert!(logs.code == 0 && logs.out.contains("output on w2") && logs.err.contains("is missing"), "{logs:?}");

    site.ok("goatctl service update pinned --detach --constraint node.name!=w9");
    let is_explained = || site.ok("goatctl -o json service ps pinned").contains("`goatctl node rm w1`");
    site.until("the rival says why it waits", is_explained);
    site.ok("testcluster restart m1");
    until_outlived_a_lease(site, "pinned.w1");
    assert!(is_explained() && ticks(site, "pinned.w2") == 0);
    site.ok("testcluster heal");
}
