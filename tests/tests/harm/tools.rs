//! The things that tools for Swarm rely on: names, labels, the socket on a manager's machine, and rollbacks.

use serde_json::Value;

use crate::site::Site;

const STACK: &str = r#"
services:
  web:
    image: bb:1
    command: [sh, -c, "echo up; exec sleep 9999"]
    labels: {team: a b}
    logging: {driver: json-file, options: {labels: "team,absent", tag: "{{ .Name }}"}}
    stop_grace_period: 0s
    environment: {SEEN: '{{.Service.Name}} {{index .Service.Labels "com.docker.stack.namespace"}}'}
    secrets: [key]
    volumes: ["$GOAT_TESTCLUSTER_DIR/d1/docker.sock:/var/run/docker.sock"]
    deploy: {placement: {constraints: [node.role==manager]}, update_config: {monitor: 100ms}}
secrets:
  key: {file: stack.yaml, labels: {version: "$VERSION"}}
"#;
const DEPLOY: &str = "api stack deploy --detach --resolve-image never -c stack.yaml shop";

/// Returns the body of the answer to a request from the task's mount of Docker's socket.
fn through_socket(site: &Site, path: &str) -> String {
    site.ok(&format!(
        "pid=$(daemon 1 inspect -f '{{{{.State.Pid}}}}' $(daemon 1 ps -q -f name=shop_web))
         curl -s -m 30 --unix-socket /proc/$pid/root/var/run/docker.sock http://docker{path}"
    ))
}

fn inspect(site: &Site, path: &str) -> Value {
    let answer = site.ok(&format!("curl -s --unix-socket $GOAT_TESTCLUSTER_DIR/m1.sock http://docker{path}"));
    serde_json::from_str(&answer).expect(&answer)
}

#[test]
fn a_stack_looks_and_behaves_as_in_swarm() {
    let Some(site) = Site::up(1, 1) else { return };
    site.write("stack.yaml", STACK);
    site.ok("api node update --label-add goat.manager=m1 w1");
    let options = "--replicas 0 --mount /var/run/docker.sock:/s bb:1";
    site.fails(&format!("create --name early {options}"), 0, "goatctl cluster settings --share-docker-api");
    site.ok(&format!("goatctl cluster settings --share-docker-api; VERSION=1 {DEPLOY}"));
    site.until("the task runs", || site.running("shop-web").len() == 1);
    the_container_has_the_names_of_swarm(&site);
    logs_have_the_details_that_docker_gives_them(&site);
    a_worker_checks_a_login(&site);
    the_socket_has_the_cluster_also_after_a_restart_of_the_agent(&site);
    site.ok(&format!("VERSION=2 {DEPLOY}"));
    assert_eq!(inspect(&site, "/secrets/shop_key")["Spec"]["Labels"]["version"], "2");
    site.ok("api network create -d overlay -o encrypted=true vault");
    assert_eq!(inspect(&site, "/networks/vault")["Options"]["encrypted"], "true");
    a_rollback_takes_back_only_the_last_change(&site);
    site.ok("goatctl cluster settings --share-docker-api=false");
    assert!(through_socket(&site, "/services").contains("for a worker does not allow"));
}

fn the_container_has_the_names_of_swarm(site: &Site) {
    let name = site.ok("daemon 1 ps -f label=com.docker.swarm.service.name=shop_web --format '{{.Names}}'");
    assert_eq!(name, format!("shop_web.1.{}", site.running("shop-web")[0]));
    assert_eq!(site.ok("goatctl exec shop-web.1 -- sh -c 'echo $SEEN'"), "shop_web shop");
    let address = &inspect(site, "/containers/json")[0]["NetworkSettings"]["Networks"]["shop_default"]["IPAddress"];
    assert_eq!(*address, site.ok("goatctl exec shop-web.1 -- hostname -i"));
}

fn logs_have_the_details_that_docker_gives_them(site: &Site) {
    let of_docker = site.ok("daemon 1 logs --details $(daemon 1 ps -q -f name=shop_web)");
    assert!(of_docker.ends_with(",team=a+b up"), "{of_docker}");
    let of_goat = site.ok("api service logs --details --raw shop_web");
    assert!(of_goat.starts_with("com.docker.swarm.node.id=") && of_goat.ends_with(&of_docker), "{of_goat}");
}

fn a_worker_checks_a_login(site: &Site) {
    // The password is `secret`.
    let user = "bob:$2b$04$Tp9D9kxlRPNbqFC9YrkajuuCi2fZMNp3geIFwsbJGZ/o3hwNwKtkS";
    let login = |password: &str| format!("DOCKER_CONFIG=$W api login -u bob -p {password} 127.0.0.1:5000");
    site.fails(&login("secret"), 1, "connection refused");
    let _registry = site.start_registry(Some(user));
    site.fails(&login("wrong"), 1, "401 Unauthorized");
    assert!(site.ok(&login("secret")).ends_with("Login Succeeded"));
}

fn the_socket_has_the_cluster_also_after_a_restart_of_the_agent(site: &Site) {
    let before = site.running("shop-web");
    let services = through_socket(site, "/v1.41/services");
    assert!(services.contains(r#""Name":"shop_web""#), "{services}");
    assert!(through_socket(site, "/v1.41/containers/json").contains("io.goat.task"), "the node's own daemon answers");
    let client =
        "docker -H unix://$(daemon 1 inspect -f '{{range .Mounts}}{{println .Source}}{{end}}' $id | grep sock$)";
    let commands = format!(
        "id=$(daemon 1 ps -q -f name=shop_web); echo in | {client} exec -i $id cat
         {client} service create -d --name inner --replicas 0 --no-resolve-image bb:1 >/dev/null"
    );
    assert_eq!(site.ok(&commands), "in");
    assert!(site.ok("goatctl service history inner").contains("node:w1"));
    site.ok("testcluster kill w1; testcluster start w1");
    assert!(through_socket(site, "/v1.41/nodes").contains(r#""Hostname":"w1""#));
    assert_eq!(site.running("shop-web"), before);
}

fn a_rollback_takes_back_only_the_last_change(site: &Site) {
    let update = |options: &str| site.ok(&format!("api service update -d --no-resolve-image {options} shop_web"));
    let variables =
        |spec: &str| inspect(site, "/services/shop_web")[spec]["TaskTemplate"]["ContainerSpec"]["Env"].to_string();
    update("--env-add RELEASE=2");
    assert!(!variables("PreviousSpec").contains("RELEASE=2"));
    let events = "api events --since 1 --until 0s -f type=service --format '{{.Actor.Attributes}}'";
    site.until("an event names the end of the update", || {
        site.ok(events).contains("name:shop_web updatestate.new:completed")
    });
    let tasks = site.running("shop-web");
    update("--label-add route=b");
    assert!(variables("PreviousSpec").contains("RELEASE=2"));
    site.ok("api service rollback -d shop_web");
    assert!(
        variables("Spec").contains("RELEASE=2")
            && inspect(site, "/services/shop_web")["Spec"]["Labels"]["route"].is_null()
    );
    assert_eq!(site.running("shop-web"), tasks);
}
