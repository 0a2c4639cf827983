//! The managers' Docker Engine API on a real cluster, through the `docker` command.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use goat_tests::cluster::{Background, Cluster, Output, has_docker, until};
use serde_json::Value;

use crate::containers::Scratch;

/// `docker` with the environment for one manager.
struct Client(Vec<(String, String)>);

impl Client {
    fn from_exports(line: &str) -> Self {
        let variables = line.split_whitespace().filter_map(|word| word.split_once('='));
        Self(variables.map(|(name, value)| (name.into(), value.trim_matches('\'').into())).collect())
    }

    /// `line` is for a shell.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", line]).envs(self.0.clone()).env_remove("DOCKER_CONTEXT");
        command
    }

    fn run(&self, line: &str) -> Output {
        Output::of(&mut self.command(line)).trimmed()
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.run(line).ok()
    }
}

#[test]
fn docker_deploys_updates_and_removes_a_service_while_the_leader_is_killed() {
    if !has_docker() {
        return;
    }
    let image = Scratch::build(format!("goat-api-{}:1", std::process::id()), "");
    let cluster = &Cluster::up_with(3, 1, "--runtime docker");
    let follower = if cluster.leader() == "m1" { "m2" } else { "m1" };
    let docker = &Client::from_exports(&cluster.testcluster(&format!("env --docker {follower}")));
    docker.ok("printf canary | docker secret create key - && docker node update --label-add zone=a w1");
    let options =
        "--stop-grace-period 0s --update-monitor 500ms --rollback-monitor 500ms --no-resolve-image --secret key";
    let program = "sh -c 'echo out-$V; echo err >&2; exec sleep 600'";
    docker.ok(&format!(
        "docker service create --name My_web -e V=1 --constraint node.labels.zone==a {options} {} {program}",
        image.0
    ));
    assert_eq!(docker.ok("docker service ls --format '{{.Name}} {{.Replicas}}'"), "My_web 1/1");
    let logs = docker.run("docker service logs --raw My_web");
    assert_eq!((logs.code, &*logs.out, &*logs.err), (0, "out-1", "err"));
    let exec = "echo in | docker exec -i $(docker ps -q -f name=My_web) sh -c 'cat - /run/secrets/key; exit 3'";
    let exec = docker.run(exec);
    assert_eq!((exec.code, &*exec.out, &*exec.err), (3, "in\ncanary", ""));
    docker.run("docker secret rm key").refused("is used by service my-web");

    let mut update =
        docker.command("docker service update --env-add V=2 My_web").stdout(Stdio::piped()).spawn().expect("it starts");
    let mut progress = BufReader::new(update.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    assert!(progress.any(|line| line.contains("overall progress")));
    cluster.testcluster("kill leader");
    let progress: Vec<_> = progress.collect();
    assert!(update.wait().expect("it has started").success(), "{progress:?}");
    assert_eq!(docker.ok("docker exec My_web.1 sh -c 'echo $V'"), "2");
    docker.ok("docker service rollback My_web");
    assert_eq!(docker.ok("docker exec My_web.1 sh -c 'echo $V'"), "1");
    docker.ok("docker service scale My_web=2");
    assert_eq!(
        docker.ok("docker service ps -f desired-state=running --format '{{.Name}} {{.Node}}' My_web"),
        "My_web.1 w1\nMy_web.2 w1"
    );
    docker.ok("docker service rm My_web && docker secret rm key");
    check_events(docker);
}

fn check_events(docker: &Client) {
    let events =
        |filter: &str| docker.ok(&format!("docker events --since 1 --until 0s -f {filter} --format '{{{{.Action}}}}'"));
    // The event log follows the state with a delay, and docker rounds the time down to a second.
    until("the last change is an event", || events("secret=key") == "create\nremove");
    let of_service = events("service=My_web");
    assert!(of_service.starts_with("create\nupdate") && of_service.contains("remove"), "{of_service}");
}

const STACK: &str = "
services:
  web: { image: 'web:1', ports: ['8080:80'], configs: [site], deploy: { replicas: 0 } }
configs:
  site: { file: stack.yaml }
";

/// The stack has no tasks, because they would need networks on this machine.
fn deploy_stack(cluster: &Cluster, docker: &Client) {
    let deploy = format!("docker stack deploy -d --resolve-image never -c {} shop", cluster.write("stack.yaml", STACK));
    docker.ok(&deploy);
    cluster.ok("service update shop-web --on-disconnect keep");
    let before = cluster.json("service inspect shop-web");
    docker.ok(&deploy);
    assert_eq!(cluster.json("service inspect shop-web")["spec"], before["spec"]);
    assert_eq!(docker.ok("docker stack services shop --format '{{.Name}} {{.Ports}}'"), "shop_web *:8080->80/tcp");
    assert_eq!(
        docker.ok("docker network ls -f label=com.docker.stack.namespace=shop --format '{{.Name}}'"),
        "shop_default"
    );
    docker.ok("docker stack rm shop");
    assert_eq!(
        docker.ok("docker stack ls --format '{{.Name}}'; docker config ls -q; docker network ls -q -f name=shop"),
        ""
    );
}

fn check_roles(cluster: &Cluster, docker: &Client) {
    let host = &docker.0.iter().find(|(name, _)| name == "DOCKER_HOST").expect("a host").1;
    let client_with = |credentials: &str, dir: &str| {
        let [credentials, dir] = [credentials, dir].map(|name| cluster.path(name));
        let line = format!("context export-docker --credentials {credentials} --docker-address {host} --dir {dir}");
        Client::from_exports(&cluster.ok(&line))
    };
    let (worker, anonymous) = (client_with("w1/identity.pem", "worker"), client_with("client.pem", "anonymous"));
    anonymous.ok("rm $DOCKER_CERT_PATH/cert.pem $DOCKER_CERT_PATH/key.pem");
    cluster.ok(&format!("cluster issue-client guest --file {}", cluster.path("guest.pem")));
    let guest = client_with("guest.pem", "guest");
    guest.ok("docker node ls");
    cluster.ok("cluster client revoke guest");
    // The manager has applied the revocation after a read.
    docker.ok("docker node ls");
    for (client, why) in
        [(worker, "for a worker does not allow"), (anonymous, "has no certificate"), (guest, "was revoked")]
    {
        for line in ["docker node ls", "docker service rm web", "docker config ls", "docker events"] {
            client.run(line).refused(why);
        }
    }
}

/// Sends a request, and returns the connection after the header of the response, with its status.
fn request(cluster: &Cluster, line: &str, body: &str) -> (u16, BufReader<UnixStream>) {
    request_at(&cluster.path("m1.sock"), line, body)
}

fn request_at(socket: &str, line: &str, body: &str) -> (u16, BufReader<UnixStream>) {
    let mut stream = UnixStream::connect(socket).expect("the socket is open");
    let text = format!("{line} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(text.as_bytes()).expect("the body is taken, also if the request is refused");
    let mut response = BufReader::new(stream);
    let head: Vec<_> = response.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    (head.first().and_then(|line| line.split(' ').nth(1)?.parse().ok()).expect(line), response)
}

fn check_hostile_input(cluster: &Cluster) {
    let spec = r#"{"Name":"a","Colour":1,"Mode":{"Replicated":{"Replicas":0}},"TaskTemplate":{"ContainerSpec":{"Image":"a"}}}"#;
    for (line, body, code, text) in [
        ("POST /services/create", spec, 201, "Colour is ignored"),
        ("POST /services/create", spec, 409, "a"),
        ("POST /services/a/update?version=1", spec, 409, "update out of sequence"),
        ("POST /services/a/update?version=x", spec, 400, "not a valid number"),
        ("POST /services/create", r#"{"Name":"#, 400, "invalid JSON"),
        ("POST /services/create", r#"{"Name":7}"#, 400, "Name: invalid type"),
        ("POST /services/create", &"[".repeat(10_000), 400, "recursion limit"),
        ("POST /services/create", &"[0,".repeat(100_000), 413, "over the limit of 20000"),
        ("POST /secrets/create", &"x".repeat(2 << 20), 413, "over the limit of 1048576"),
        ("GET /v1.12/services", "", 400, "is too old"),
        ("GET /tasks?filters=%7B", "", 400, "invalid filter"),
        ("GET /events?since=99999999999999999999", "", 400, "not a Unix time"),
        ("POST /containers/create", "{}", 501, "not supported by GOAT"),
        ("POST /build", &"x".repeat(2 << 20), 501, "not supported by GOAT"),
        ("GET /nothing", "", 404, "page not found"),
    ] {
        let (status, response) = request(cluster, line, body);
        let reply =
            response.lines().next().and_then(|line| serde_json::from_str::<Value>(&line.ok()?).ok()).expect(line);
        let message = reply.get("message").unwrap_or(&reply["Warnings"]).to_string();
        assert!(status == code && message.contains(text), "{line}: {status} {reply}");
    }
    let followers: Vec<_> = (0..130).map(|_| request(cluster, "GET /events", "")).collect();
    assert_eq!(followers.iter().filter(|(status, _)| *status == 429).count(), 2);
    assert_eq!(request(cluster, "GET /services", "").0, 200);
    drop(followers);
    until("the streams are released", || request(cluster, "GET /events", "").0 == 200);
}

/// Starts `goatctl context serve-docker`, and returns a client for its socket.
fn serve_socket(cluster: &Cluster) -> (Background, Client) {
    let mut goatctl = cluster.goatctl(&format!("context serve-docker {}", cluster.path("docker.sock")));
    let mut socket = Background::start(goatctl.stdout(Stdio::piped()));
    let mut exports = String::new();
    BufReader::new(socket.0.stdout.as_mut().expect("a pipe")).read_line(&mut exports).expect("it prints a line");
    // Without it, docker would use this machine's daemon.
    assert!(exports.contains("DOCKER_HOST="), "{exports}");
    (socket, Client::from_exports(&exports))
}

#[test]
fn the_local_socket_outlasts_its_manager_which_is_then_unlocked_with_docker() {
    if !has_docker() {
        return;
    }
    let cluster = &Cluster::up(3, 1);
    let (_socket, docker) = serve_socket(cluster);
    docker.ok("docker node update --label-add goat.manager=m3 w1 && docker swarm update --autolock");
    assert_eq!(docker.ok("docker node ls -f role=manager --format '{{.Hostname}}'"), "m1\nm2\nw1");
    let (key, first) = (docker.ok("docker swarm unlock-key -q"), docker.ok("docker info -f '{{.Name}}'"));
    cluster.testcluster(&format!("kill {first}"));
    assert_ne!(docker.ok("docker info -f '{{.Name}}'"), first);
    docker.ok("docker node ls");

    cluster.testcluster(&format!("start {first}"));
    let restarted = Client::from_exports(&cluster.testcluster(&format!("env --docker {first}")));
    let state = || restarted.run("docker info -f '{{.Swarm.LocalNodeState}}'").out;
    until("the manager reports that it is locked", || state() == "locked");
    restarted.run("docker swarm unlock-key").refused("this manager is locked");
    restarted.run("echo wrong | docker swarm unlock").refused("the unlock key is wrong");
    restarted.ok(&format!("echo {key} | docker swarm unlock"));
    assert_eq!(state(), "active");
}

#[test]
fn refusals_of_the_local_socket_reach_a_client_that_still_sends() {
    let cluster = &Cluster::up(1, 1);
    let _socket = serve_socket(cluster);
    let status = || request_at(&cluster.path("docker.sock"), "POST /build", &"x".repeat(16 << 20)).0;
    assert_eq!(status(), 501);
    cluster.testcluster("kill m1");
    assert_eq!(status(), 503);
}

#[test]
fn stacks_are_deployed_roles_apply_and_hostile_input_is_refused() {
    if !has_docker() {
        return;
    }
    let cluster = &Cluster::up(1, 1);
    let docker = &Client::from_exports(&cluster.testcluster("env --docker"));
    let socket = std::fs::metadata(cluster.path("m1.sock")).expect("the socket exists");
    assert_eq!(socket.permissions().mode() & 0o777, 0o600);
    deploy_stack(cluster, docker);
    check_roles(cluster, docker);
    check_hostile_input(cluster);
}
