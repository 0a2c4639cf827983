//! Data that existed is found, and has one writer.

use crate::site::Site;

/// Creates a service with a mount at /data, writes a file there, and returns the name of its node.
fn database(site: &Site, name: &str, options: &str) -> String {
    site.ok(&format!(
        "create --name {name} --stop-grace 0s {options} bb:1 -- sleep 9999
         goatctl exec {name}.1 sh -c 'echo rows >/data/db'"
    ));
    site.node_of(name)
}

fn has_its_data(site: &Site, name: &str) -> bool {
    site.run(&format!("goatctl exec {name}.1 cat /data/db")).out == "rows"
}

#[test]
fn data_has_one_writer_and_is_missed_aloud() {
    let Some(site) = Site::up(1, 2) else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| start_first_needs_a_shared_mount(&site));
        scope.spawn(|| a_deleted_volume_fails_its_task(&site));
        scope.spawn(|| the_volumes_of_tasks_go_with_them(&site));
    });
    a_drain_names_the_data_at_stake(&site);
    an_empty_path_on_another_node_fails_its_task(&site);
    a_node_with_volumes_leaves_only_by_force(&site);
}

fn start_first_needs_a_shared_mount(site: &Site) {
    let refusal = "start-first would let two tasks write the volume \"first\"";
    site.fails("create --name first --mount first:/data --update-order start-first bb:1 -- sleep 9999", 2, refusal);
    let docker = "api service create -d --no-resolve-image --name first --replicas 1 --rollback-order start-first";
    site.fails(&format!("{docker} --mount source=first,target=/data bb:1 sleep 9999"), 1, refusal);
    let file = |option: &str| {
        let mount = format!("{{type: volume, source: v, target: /data{option}}}");
        format!(
            "mkdir -p my_app; cat >my_app/compose.yaml <<'END'
services: {{db: {{image: 'bb:1', volumes: [{mount}], deploy: {{update_config: {{order: start-first}}}}}}}}
volumes: {{v: }}
END
             goatctl apply -f my_app --dry-run"
        )
    };
    site.fails(&file(""), 2, "start-first would let two tasks write the volume \"my_app_v\"");
    assert!(site.ok(&file(", consistency: shared")).contains("+ my-app-db"));

    site.ok(&format!(
        "{docker} --stop-grace-period 0s --mount source=first,target=/data,consistency=shared bb:1 sleep 9999"
    ));
    assert!(site.ok("goatctl service inspect first").contains("first -> /data (several writers)"));
    site.fails("goatctl service update -d first --mount first:/data", 2, refusal);
    let scale = "goatctl service update -d first --mount first:/data --rollback-order stop-first; goatctl service scale -d first 2";
    site.fails(scale, 0, "several tasks of first can write the volume \"first\"");
    site.ok("goatctl service rm first");
}

fn a_deleted_volume_fails_its_task(site: &Site) {
    let node = database(site, "hand", "--mount hand:/data");
    site.ok("goatctl service scale hand 0");
    site.until("the volume is deleted", || site.run(&format!("daemon {} volume rm hand", &node[1..])).code == 0);
    site.fails("goatctl service scale hand 1 --monitor 0", 6, "goatctl volume rm --forget hand");
    assert_eq!(site.tasks("hand", "failed")[0]["reason"], "volume-missing");
    assert!(site.running("hand").is_empty());
    site.until("the record is deleted", || site.run("goatctl volume rm --forget hand").code == 0);
    site.until("the task starts empty", || site.running("hand").len() == 1);
    site.ok("goatctl service rm hand");
}

fn the_volumes_of_tasks_go_with_them(site: &Site) {
    site.ok("create --name scratch --mode replicated-job --constraint node.name==w1 --mount 'tmp-{{.Task.ID}}:/t' bb:1 -- touch /t/x
         goatctl job run scratch -q");
    let volumes = || site.ok("daemon 1 volume ls -q --filter name=tmp-").lines().count();
    assert_eq!(volumes(), 2);
    site.ok("goatctl service rm scratch");
    site.until("the volumes are deleted", || volumes() == 0);
}

fn a_drain_names_the_data_at_stake(site: &Site) {
    database(site, "named", "--constraint node.name==w1 --mount named:/data");
    database(site, "unnamed", "--constraint node.name==w1 --mount type=volume,target=/data");
    site.fails("goatctl node drain w1", 1, "unnamed loses its anonymous volume at \"/data\"");
    site.fails("api node update --availability drain w1", 1, "unnamed loses its anonymous volume");
    assert!(has_its_data(site, "unnamed"));
    site.fails("goatctl node drain w1 --force", 0, "named cannot move: its volume named is on w1");
    site.ok("goatctl node activate w1; goatctl service rm unnamed");
    site.until("the task has returned to its data", || has_its_data(site, "named"));
}

/// The workers share a file system, so the directory is emptied when its first node no longer looks at it.
fn an_empty_path_on_another_node_fails_its_task(site: &Site) {
    site.ok("mkdir -m 777 srv; echo rows >srv/db");
    let node = database(site, "bound", "--mount $W/srv:/data");
    let other = if node == "w1" { "w2" } else { "w1" };
    site.ok(&format!("goatctl node pause {other}"));
    site.until("the path is reported", || {
        let leave = site.run(&format!("goatctl cluster leave {node} --force --detach; goatctl node activate {node}"));
        leave.err.contains("has data of bound in the path")
    });
    site.ok(&format!("goatctl service scale bound 0; goatctl node pause {node}; goatctl node activate {other}"));
    site.until("the container is removed", || {
        site.ok(&format!("daemon {} ps -aq -f label=io.goat.service=bound", &node[1..])).is_empty()
    });
    site.ok(&format!("testcluster stop {node}; mv srv/db db"));
    site.fails(
        "goatctl service scale bound 1 --monitor 0",
        6,
        &format!("is empty on this node, but has data on {node}"),
    );
    site.ok(&format!("mv db srv/db; testcluster start {node}; goatctl node activate {node}"));
    site.until("the task finds the copied data", || has_its_data(site, "bound"));
    site.cluster.until_node_is(&node, "ready");
    site.ok("goatctl service rm bound");
}

fn a_node_with_volumes_leaves_only_by_force(site: &Site) {
    site.until("the service runs", || has_its_data(site, "named"));
    let before = site.running("named");
    site.fails("goatctl cluster leave w1", 1, "named (service named)");
    assert_eq!(site.running("named"), before);
    site.ok("goatctl node drain w1");
    site.fails("goatctl node rm w1", 1, "named (service named)");
    site.fails("api node rm w1", 1, "named (service named)");
    site.fails("goatctl cluster leave w1 --force", 0, "named (service named)");
    site.ok("testcluster stop w1 || true; testcluster join w1");
    site.until("the worker has its service back", || has_its_data(site, "named"));
}

#[test]
fn data_is_found_after_a_restore_and_after_a_worker_has_joined_again() {
    let Some(site) = Site::up(1, 2) else { return };
    site.ok("goatctl operator snapshot save snap");
    let node = database(&site, "late", "--mount late:/data");
    site.ok(r#"testcluster kill m1; rm -rf "$GOAT_TESTCLUSTER_DIR/m1"
         goat-manager init --from-snapshot snap --data-dir "$GOAT_TESTCLUSTER_DIR/m1" --name m1 --advertise "$GOAT_ADDR"
         testcluster start m1"#);
    site.until("the manager answers", || site.run("goatctl service ls").code == 0);
    // The scheduler would now prefer the other node.
    site.ok(&format!(
        "create -d --name load --stop-grace 0s --cpu 0.5 --constraint node.name=={node} bb:1 -- sleep 9999"
    ));
    site.until("tasks are placed again", || site.running("load").len() == 1);
    site.ok("create --name late --stop-grace 0s --mount late:/data bb:1 -- sleep 9999");
    assert!(has_its_data(&site, "late"));

    site.ok(&format!("testcluster stop {node}"));
    site.cluster.until_node_is(&node, "down");
    site.ok(&format!("testcluster join {node}"));
    site.until("the new worker has the service", || has_its_data(&site, "late"));
    assert_eq!(site.ok(&format!("daemon {} ps -q -f volume=late", &node[1..])).lines().count(), 1);
    assert_eq!(site.cluster.list("volume ls").len(), 1);
}
