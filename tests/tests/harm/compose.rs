//! Projects of Docker Compose, deployed unchanged. The daemon of the first worker also stands for the user's.

use crate::site::Site;

const BUILDER: &str = "export DOCKER_HOST=unix://$GOAT_TESTCLUSTER_DIR/d1/docker.sock";
const APPLY: &str = "goatctl apply --monitor 0 --resolve-image never --wait-timeout 2m";

/// A proxy with a mounted file, an application that is built, and a database with a seeded and a missing directory.
const SHOP: &str = r#"
mkdir -p shop/app shop/conf shop/init; cd shop
echo 'TITLE=Corner Shop, pa$$word' > .env
echo 'FROM bb:1
COPY version /www/' > app/Dockerfile
echo one > app/version; echo first > proxy.conf; echo seed > init/rows; echo nested > conf/a; yes | head -c 2M > large
cat > compose.yaml <<'END'
x-common: &common {image: "bb:1", stop_grace_period: 0s}
services:
  proxy:
    <<: *common
    command: httpd -f -p 80 -h /www
    volumes: ["./proxy.conf:/www/conf", "./conf:/etc/shop", "./large:/etc/shop/large"]
    depends_on: [app]
  app:
    build: app
    stop_grace_period: 0s
    command: httpd -f -p 80 -h /www
    container_name: shop_app
    environment: [TITLE]
    depends_on: {db: {condition: service_healthy}}
  db:
    <<: *common
    command: sleep 9999
    healthcheck: {test: test -f /data/ready, interval: 1s}
    volumes: ["./data:/data", "./init:/init", /anonymous]
    pre_start: [{command: [sh, -c, "echo step >> /data/ready"]}]
END
echo '{x-goat: {ports: ingress}, services: {proxy: {ports: ["8080:80"]}}}' > compose.override.yaml
"#;

#[test]
fn a_project_runs_at_once_and_its_changes_roll_out_and_back() {
    let Some(site) = Site::up(1, 3) else { return };
    let apply = || site.ok(&format!("{BUILDER}; cd shop; {APPLY}"));
    let inside = |service: &str, script: &str| site.ok(&format!("goatctl exec shop-{service}.1 -- sh -c '{script}'"));
    site.ok(SHOP);
    let plan = apply();
    assert!(plan.contains("data is writable, so it is data on one node"), "{plan}");
    let addresses = plan.lines().find_map(|line| line.strip_prefix("shop-proxy  answers at ")).expect("it has a port");
    assert_eq!(addresses.split(", ").count(), 3, "{plan}");
    for address in addresses.split(", ") {
        site.until("the address answers", || {
            site.run(&format!("outside curl -sS -m 5 http://{address}/conf")).out == "first"
        });
    }
    assert_eq!(
        inside("proxy", "wget -qO- http://shop_app/version; cat /etc/shop/a; wc -c </etc/shop/large"),
        "one\nnested\n2097152"
    );
    assert_eq!(inside("app", "echo $TITLE"), "Corner Shop, pa$word");
    assert_eq!(site.ok("goatctl stack export shop | grep -c \"$W\" || true"), "0");
    assert!(apply().contains("nothing to do"));
    assert!(site.ok(&format!("goatctl stack export shop | {APPLY} -f -")).contains("nothing to do"));

    inside("db", "echo kept > /anonymous/a; echo written >> /init/rows");
    site.ok("cd shop; echo two > app/version; echo second > proxy.conf; echo added > init/more");
    apply();
    assert_eq!(inside("proxy", "wget -qO- http://app/version; cat /www/conf"), "two\nsecond");
    assert_eq!(
        inside("db", "cat /anonymous/a /init/rows /init/more /data/ready"),
        "kept\nseed\nwritten\nadded\nstep\nstep"
    );
    site.ok("goatctl service rollback --monitor 0 shop-proxy; goatctl service rollback --monitor 0 shop-app");
    assert_eq!(inside("proxy", "wget -qO- http://app/version; cat /www/conf"), "one\nfirst");

    let first = site.node_of("shop-app");
    site.ok(&format!("testcluster kill {first}"));
    site.until("the built image runs on another node", || {
        site.tasks("shop-app", "running").iter().any(|task| task["node"] != *first)
    });
    assert_eq!(inside("app", "cat /www/version"), "one");
}

#[test]
fn a_dry_run_is_refused_like_the_real_one_and_existing_volumes_are_found() {
    let Some(site) = Site::up(1, 2) else { return };
    let apply = |options: &str, file: &str| format!("echo '{file}' | {APPLY} --stack s -f - {options}");
    let privileged = "services: {a: {image: bb:1, privileged: true}}";
    let external = "{volumes: {old: {external: true}}, services: {
        a: {image: bb:1, command: httpd -f -p 80 -h /www, volumes: [old:/www], stop_grace_period: 0s},
        b: {image: bb:1, command: sleep 9999, network_mode: service:a, stop_grace_period: 0s}}}";
    for options in ["--dry-run", ""] {
        site.fails(&apply(options, privileged), 2, "--allow-privileged");
        site.fails(&apply(options, external), 1, "the external volume old exists on no node");
    }
    assert_eq!(site.ok("goatctl network ls -q"), "");
    site.ok("daemon 2 run --rm --network none -v old:/old bb:1 sh -c 'echo data > /old/index.html'");
    assert!(site.ok(&apply("", external)).contains("volume old: its data on w2 is used"));
    let is_served = || site.run("goatctl exec s-b.1 -- wget -qO- http://127.0.0.1").out == "data";
    site.until("b shares the network of a", is_served);
    site.ok("goatctl service restart --monitor 0 s-a");
    site.until("b follows the new task of a", is_served);

    let failing = "services: {c: {image: bb:1, command: sleep 9999, pre_start: [{command: \"false\"}]}}";
    for _ in 0..2 {
        site.fails(&apply("", failing), 6, "s-c-pre-start-1.1 has not completed");
    }
    assert_eq!(site.running("s-c").len(), 0);
}

#[test]
fn a_push_sends_only_what_has_changed() {
    let Some(site) = Site::up(1, 2) else { return };
    let push = |change: &str| {
        let script = format!("{BUILDER}; {change}; docker build -q -t big:1 big >&2; goatctl -o json image push big:1");
        serde_json::from_str::<serde_json::Value>(&site.ok(&script)).expect("it is JSON")
    };
    let first = push(
        "mkdir big; head -c 20M /dev/urandom > big/a; : > big/b; printf 'FROM bb:1\\nCOPY a /\\nCOPY b /' > big/Dockerfile",
    );
    assert!(
        first["sent_bytes"].as_u64() > Some(20 << 20) && first["nodes"].as_array().map(Vec::len) == Some(2),
        "{first}"
    );
    let second = push("head -c 1M /dev/urandom > big/b");
    assert!(second["sent_bytes"].as_u64() < Some(2_000_000) && second["digest"] != first["digest"], "{second}");
    site.ok("goatctl service create -q --monitor 0 --name big --constraint node.name==w2 --stop-grace 0s big:1 -- sleep 9999");
    assert_eq!(site.ok("goatctl exec big.1 -- md5sum /b | cut -c-32"), site.ok("md5sum big/b | cut -c-32"));
    site.fails("goatctl image rm big:1", 1, "service big runs the image");
    let foreign = r#"echo '{"architecture": "s390x", "os": "linux", "rootfs": {"type": "layers"}}' > config.json
        echo '[{"Config": "config.json", "RepoTags": ["other:1"], "Layers": []}]' > manifest.json
        tar -c config.json manifest.json | docker load; goatctl image push other:1"#;
    site.fails(&format!("{BUILDER}; {foreign}"), 1, "is for s390x");
}

#[test]
fn a_project_survives_a_failover_a_drain_and_dockers_tools() {
    let Some(site) = Site::up(3, 2) else { return };
    let served = || site.ok("goatctl exec site-web.1 -- sh -c 'cat /version /etc/site/page /etc/one'");
    site.ok(&format!(
        r#"mkdir -p site/conf gate; cd site; echo built > version; echo page > conf/page; echo one > one
printf 'FROM bb:1\nCOPY version /' > Dockerfile
cat > compose.yaml <<END
services:
  web:
    build: .
    command: sleep 9999
    stop_grace_period: 0s
    volumes: ["./conf:/etc/site", "./one:/etc/one", "$W/gate:/gate:ro"]
    pre_start: [{{command: [sh, -c, "until [ -e /gate/open ]; do sleep 1; done"]}}]
END
{BUILDER}; {APPLY} --detach"#
    ));
    site.until("the step runs", || site.running("site-web-pre-start-1").len() == 1);
    let leader = site.cluster.leader();
    site.ok(&format!("testcluster kill {leader}"));
    assert_eq!(site.running("site-web").len(), 0);
    site.ok("touch gate/open");
    site.until("the new leader starts the service", || site.running("site-web").len() == 1);
    assert_eq!(served(), "built\npage\none");
    site.ok(&format!("testcluster start {leader}"));

    let first = site.node_of("site-web");
    let other = if first == "w1" { 2 } else { 1 };
    site.ok(&format!("daemon {other} container prune -f; daemon {other} image prune -af; goatctl node drain {first}"));
    site.until("the task has moved", || site.tasks("site-web", "running").iter().any(|task| task["node"] != *first));
    assert_eq!(served(), "built\npage\none");

    let before = site.running("site-web");
    site.until("the Docker API answers", || site.run("api service ls").code == 0);
    site.ok("api service update -d --env-add A=1 site-web");
    site.until("the task is replaced", || site.running("site-web").iter().any(|task| !before.contains(task)));
    assert_eq!(served(), "built\npage\none");
    assert_eq!(site.tasks("site-web-pre-start-1", "complete").len(), 1);
}
