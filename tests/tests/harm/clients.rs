//! goatctl and the Docker API change only what they were asked to, and their exit codes describe the cluster.

use serde_json::json;

use crate::site::Site;

#[test]
fn commands_change_only_what_they_name_and_report_the_state_of_the_cluster() {
    let Some(site) = Site::up(1, 1) else { return };
    let scenarios: [&[fn(&Site)]; 4] = [
        &[a_repeated_apply_does_not_pass_a_failed_migration, a_repeated_command_fails_while_its_service_does],
        &[docker_changes_only_what_it_names, an_exported_stack_keeps_its_names_for_docker],
        &[force_keeps_the_secret_that_a_rollback_needs, control_characters_are_escaped],
        &[a_restore_brings_back_secrets_and_networks, a_restore_repeats_a_job_only_with_force],
    ];
    std::thread::scope(|scope| {
        for scenarios in scenarios {
            scope.spawn(|| scenarios.iter().for_each(|scenario| scenario(&site)));
        }
    });
    the_debug_bundle_has_no_private_value(&site);
    a_locked_snapshot_needs_its_key(&site);
}

fn a_repeated_apply_does_not_pass_a_failed_migration(site: &Site) {
    let file = r#"
x-common: &common {image: "bb:1", pull_policy: never, network_mode: bridge, stop_grace_period: 0s}
services:
  migrate:
    <<: *common
    command: [ls, /mnt/schema]
    volumes: ["${W}:/mnt:ro"]
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
  app:
    <<: *common
    command: [sleep, "9999"]
    depends_on: {migrate: {condition: service_completed_successfully}}
"#;
    site.write("shop.yaml", file);
    let apply = "goatctl apply -f shop.yaml --stack shop";
    for options in ["--monitor 0", "--monitor 0", "--detach"] {
        site.fails(&format!("{apply} {options}"), 6, "");
        assert_eq!(site.ok("goatctl stack services shop -o json | jq -r '.[].name'"), "shop-migrate");
    }
    site.ok(&format!("touch schema; goatctl job run shop-migrate; {apply} --monitor 0"));
    assert_eq!(site.running("shop-app").len(), 1);
    assert!(site.ok(&format!("{apply} --monitor 0")).contains("nothing to do"));
    assert_eq!(site.ok("goatctl job runs shop-migrate -o json | jq length"), "2");
}

fn a_repeated_command_fails_while_its_service_does(site: &Site) {
    let file = |app: &str| {
        let common = "image: 'bb:1', pull_policy: never, network_mode: bridge, stop_grace_period: 0s";
        let db = format!("db: {{{common}, command: ['false'], restart: 'no'}}");
        site.write("down.yaml", &format!("services:\n  {db}\n  {}\n", app.replace("COMMON", common)));
    };
    file("");
    site.ok("goatctl apply -f down.yaml --stack down --detach");
    site.until("the database has failed", || site.tasks("down-db", "failed").len() == 1);
    site.fails("goatctl apply -f down.yaml --stack down", 6, "down-db");
    site.fails("goatctl service update down-db --restart no", 6, "down-db");
    site.fails("goatctl service scale down-db 1", 6, "down-db");
    file("app: {COMMON, command: [sleep, '9999'], depends_on: {db: {condition: service_healthy}}}");
    site.fails(
        "goatctl apply -f down.yaml --stack down",
        6,
        "not applied, since they depend on these services: down-app",
    );
    site.fails("goatctl service inspect down-app", 1, "down-app");
}

fn docker_changes_only_what_it_names(site: &Site) {
    site.ok("for name in pw1 pw2; do echo $name | goatctl secret create $name -; done
         echo site | goatctl config create site -
         create --name files --replicas 0 --secret source=pw1,target=pw --config site --health-http 80/ready bb:1
         goatctl service update files -d --secret-rm pw1 --secret-add source=pw2,target=pw
         api service update -d --secret-rm pw2 --health-interval 20s files");
    let files = &site.inspect("files")["spec"];
    assert_eq!(Vec::from_iter(files["files"].as_array().expect("a list").iter().map(|file| &file["name"])), ["site"]);
    assert_eq!(files["health"]["probe"], json!({ "http": { "port": 80, "path": "/ready" } }));
    assert_eq!(files["health"]["interval_ms"], 20_000);

    site.ok("create --name mounts --stop-grace 0s --mount zz:/z --mount aa:/a bb:1 -- sleep 9999");
    let version = || site.inspect("mounts")["spec_version"].clone();
    let before = version();
    site.ok("api service update -d --label-add team=a mounts");
    assert_eq!(site.inspect("mounts")["spec"]["labels"]["team"], "a");
    assert_eq!(version(), before, "the tasks are not replaced");
}

fn an_exported_stack_keeps_its_names_for_docker(site: &Site) {
    site.write("mix.yaml", "services:\n  web: {image: 'bb:1', deploy: {replicas: 0}, ports: ['8089:80']}\n");
    let deploy = "api stack deploy -d --resolve-image never -c mix.yaml mix";
    let applied =
        site.ok(&format!("{deploy}; goatctl stack export mix >exported.yaml; goatctl apply -d -f exported.yaml"));
    assert!(applied.contains("nothing to do"), "{applied}");
    let applied = site.ok("goatctl apply -d -f mix.yaml --stack mix");
    assert!(applied.contains("ports 8089 ingress -> host"), "{applied}");
    assert_eq!(site.ok("api stack services --format '{{.Name}}' mix"), "mix_web");
    site.ok(deploy);
}

fn force_keeps_the_secret_that_a_rollback_needs(site: &Site) {
    site.ok("echo old | api secret create key1 -; echo new | api secret create key2 -
         create --name rotated --stop-grace 0s --update-failure-action rollback --update-monitor 5m --rollback-monitor 0s \
             --mount $W:/mnt:ro --secret source=key1,target=key bb:1 -- \
             sh -c 'until grep -q new /run/secrets/key && [ -e /mnt/fail ]; do sleep 0.2; done; exit 1'");
    let old = site.running("rotated");
    site.ok("api service update -d --no-resolve-image --secret-rm key1 --secret-add source=key2,target=key rotated");
    site.fails("api secret rm key1", 1, "still needed by service rotated");
    site.until("the new task runs", || site.running("rotated").iter().any(|id| !old.contains(id)));
    site.fails("goatctl secret rm --force key1", 1, "still needed by service rotated");
    site.ok("touch fail");
    site.until("the rollback has completed", || {
        let service = site.inspect("rotated");
        service["revision"] == 3 && service["update_state"] == "completed" && service["replicas_running"] == 1
    });
    site.fails("goatctl secret rm key2", 1, "rotated (revision 2)");
    site.ok("goatctl secret rm --force key2");
    site.fails("goatctl service rollback rotated --to 2", 2, "no secret named key2");
}

fn control_characters_are_escaped(site: &Site) {
    let output = site.run(
        r#"text=$(printf 'x\033[2J\302\233')
         create --name escaped --replicas 0 --label "a=$text" --label com.docker.stack.namespace=escaped bb:1
         goatctl service update escaped -d --env "B=$text" --message "$text"
         printf %s "$text" | goatctl config create escaped -
         for command in "service history" "service inspect" "config inspect"; do
             goatctl $command escaped; goatctl $command escaped -o json
         done
         goatctl stack export escaped
         goatctl service inspect "$text" || true"#,
    );
    assert_eq!(output.code, 0, "{output:#?}");
    assert!(output.out.contains(r"x\u001b[2J\u009b"), "{output:#?}");
    assert!(![&output.out, &output.err].iter().any(|text| text.contains(['\x1b', '\u{9b}'])), "{output:#?}");
}

fn a_restore_brings_back_secrets_and_networks(site: &Site) {
    site.ok("echo content | goatctl secret create token -; goatctl network create back
         create --name api --stop-grace 0s --secret token --network back bb:1 -- sleep 9999
         goatctl operator snapshot save api.goat
         goatctl service rm api; goatctl secret rm token; goatctl network rm back; goatctl cluster rotate-key
         goatctl operator snapshot restore api.goat api --yes");
    site.until("the service runs again", || site.running("api").len() == 1);
    assert_eq!(site.ok("goatctl exec api.1 cat /run/secrets/token"), "content");
}

fn a_restore_repeats_a_job_only_with_force(site: &Site) {
    site.ok("create --name once --mode replicated-job bb:1 -- true
         goatctl operator snapshot save once.goat; goatctl service rm once");
    let restore = "goatctl operator snapshot restore once.goat once --yes";
    site.fails(restore, 1, "once runs to completion, and would run again");
    site.fails("goatctl service inspect once", 1, "once");
    site.ok(&format!("{restore} --force; goatctl service inspect once"));
}

fn the_debug_bundle_has_no_private_value(site: &Site) {
    let bundle = site.ok(
        "create --name logged --replicas 0 --label a=private-1 --log-driver splunk --log-opt splunk-token=private-2 \
             --mount type=volume,source=share,target=/s,volume-opt=type=cifs,volume-opt=o=password=private-3 bb:1 >&2
         goatctl service update logged -d --env A=private-4 --message private-5 >&2
         goatctl node update w1 --label-add a=private-6 >&2
         goatctl operator debug -f bundle.tar.gz >&2; tar xzOf bundle.tar.gz",
    );
    assert!(bundle.contains("splunk-token"), "{bundle}");
    assert_eq!(Vec::from_iter(bundle.lines().filter(|line| line.contains("private-"))), [""; 0]);
}

fn a_locked_snapshot_needs_its_key(site: &Site) {
    site.ok("goatctl cluster autolock on unlock.key; goatctl operator snapshot save locked.goat
         goatctl service rm api; goatctl secret rm token");
    let restore = "goatctl operator snapshot restore locked.goat api --yes";
    site.fails(restore, 2, "--unlock-key-file");
    site.ok(&format!("{restore} --unlock-key-file unlock.key"));
    site.until("the service runs again", || site.running("api").len() == 1);
    assert_eq!(site.ok("goatctl exec api.1 cat /run/secrets/token"), "content");
}

const IMAGE: &str = "127.0.0.1:5000/app:1";

#[test]
fn a_mistyped_tag_or_a_registry_outage_replaces_no_task() {
    let Some(site) = Site::up(1, 1) else { return };
    let registry = site.start_registry(None);
    site.ok(&format!("daemon 1 tag bb:1 {IMAGE}; daemon 1 push {IMAGE}; daemon 1 rmi {IMAGE} bb:1"));
    let file = |image: &str| format!("services:\n  web: {{image: '{image}', init: true, command: [sleep, '9999']}}\n");
    site.write("stack.yaml", &file(IMAGE));
    site.write("typo.yaml", &file(&format!("{IMAGE}x")));
    let create = format!("goatctl service create --monitor 0 --init {IMAGE}");
    let deploy = "api stack deploy -d -c stack.yaml docker";
    site.ok(&format!(
        "{create} --name app -- sleep 9999; {deploy}; goatctl apply -f stack.yaml --stack own --monitor 0"
    ));
    let state = || {
        ["app", "docker-web", "own-web"].map(|name| {
            let service = site.inspect(name);
            assert!(service["spec"]["image_digest"].is_string(), "{service}");
            (service["spec_version"].clone(), site.running(name))
        })
    };
    site.until("all services run", || site.running("docker-web").len() == 1);
    let before = state();

    site.fails(&format!("goatctl service update app --image {IMAGE}x"), 1, "does not exist");
    site.fails("goatctl apply -f typo.yaml --stack own", 1, "does not exist");
    let exported = site.ok("goatctl stack export own | tee exported.yaml");
    assert!(exported.contains(&format!("{IMAGE}@sha256:")), "{exported}");
    site.ok("goatctl apply -f exported.yaml --monitor 0");
    assert_eq!(state(), before);

    drop(registry);
    site.ok(&format!(
        "goatctl service update app --monitor 0 --image {IMAGE}; {deploy}; api service update -d --image {IMAGE} app
         goatctl apply -f stack.yaml --stack own --monitor 0 --resolve-image always"
    ));
    assert_eq!(state(), before);
    site.ok(&format!("{create} --name later -- sleep 9999"));
    assert_eq!(site.running("later").len(), 1, "the worker finds the image by its tag");
}
