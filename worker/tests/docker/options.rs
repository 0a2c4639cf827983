//! Tests of the settings of containers, compared with those that Docker's own client makes, and of private registries.

use std::os::unix::fs::DirBuilderExt;
use std::process::Command;

use goat_core::model::{
    ContainerOptions, Device, FileKind, Mount, NetworkAttachment, NodeId, PullPolicy, ServiceFile, ServiceSpec, Tmpfs,
    Ulimit, VolumeOptions,
};
use goat_worker::runtime::Runtime;
use goat_worker::runtime::docker::DockerRuntime;
use goat_worker::task::{StartRequest, TaskMeta, files, samples};
use goat_worker::task_files::TaskFiles;
use serde_json::Value;

use crate::daemon::{self, Daemon, IMAGE, Options};
use crate::registry::{Access, PASSWORD, Registry, USER};
use crate::worker::create;

fn request(spec: ServiceSpec) -> StartRequest {
    StartRequest { meta: TaskMeta { slot: 3, ..samples::meta(1) }, ..samples::request(1, spec) }
}

/// The settings of [`container`] and [`mounts`] as flags of `docker create`.
const FLAGS: &[&str] = &[
    "--user=1000:100",
    "--group-add=44",
    "--workdir=/bin",
    "--hostname=web-3",
    "--tty",
    "--interactive",
    "--network=none",
    "--read-only",
    "--stop-signal=SIGUSR1",
    "--shm-size=32m",
    "--cap-add=NET_ADMIN",
    "--cap-drop=CHOWN",
    "--security-opt=no-new-privileges",
    "--sysctl=kernel.shmmax=65536",
    "--ulimit=nofile=100:200",
    "--device=/dev/null:/dev/nil:r",
    "--oom-score-adj=7",
    "--cpuset-cpus=0",
    "--runtime=runc",
    "--ipc=shareable",
    "--memory-swappiness=10",
    "--cpu-shares=512",
    "--dns=192.0.2.7",
    "--dns-search=a.example",
    "--dns-option=ndots:2",
    "--add-host=db:192.0.2.8",
    "--log-driver=local",
    "--log-opt=max-size=1m",
    "--mount=type=tmpfs,target=/run,tmpfs-size=1m,tmpfs-mode=1770",
    "--mount=type=volume,source=data-3,target=/d,volume-opt=type=tmpfs,volume-opt=device=tmpfs,volume-label=a=b,\
     volume-label=io.goat.node=000000000001",
    "--mount=type=bind,source=/etc,target=/e,bind-propagation=private",
];

fn text(text: &str) -> String {
    text.to_owned()
}

fn container() -> ContainerOptions {
    let one = |item: &str| vec![text(item)];
    ContainerOptions {
        user: text("1000:100"),
        groups: one("44"),
        workdir: text("/bin"),
        hostname: text("{{.Service.Name}}-{{.Task.Slot}}"),
        tty: true,
        read_only: true,
        stop_signal: text("SIGUSR1"),
        shm_bytes: 32 << 20,
        cap_add: one("NET_ADMIN"),
        cap_drop: one("CHOWN"),
        security_opts: one("no-new-privileges"),
        sysctls: [(text("kernel.shmmax"), text("65536"))].into(),
        ulimits: vec![Ulimit { name: text("nofile"), soft: 100, hard: 200 }],
        devices: vec![Device { source: text("/dev/null"), target: text("/dev/nil"), permissions: text("r") }],
        oom_score_adj: 7,
        cpuset: text("0"),
        runtime: text("runc"),
        dns: one("192.0.2.7"),
        dns_search: one("a.example"),
        dns_options: one("ndots:2"),
        hosts: one("db:192.0.2.8"),
        log_driver: text("local"),
        log_options: [(text("max-size"), text("1m"))].into(),
        namespaces: [("ipc".into(), "shareable".into())].into(),
        memory_swappiness: Some(10),
        cpu_shares: 512,
        stdin_open: true,
        networks: vec![NetworkAttachment { name: text("none"), ..Default::default() }],
        ..Default::default()
    }
}

fn mounts() -> Vec<Mount> {
    let tmpfs = Some(Tmpfs { size_bytes: 1 << 20, mode: 0o1770 });
    let options = [("type", "tmpfs"), ("device", "tmpfs")].map(|(key, value)| (text(key), text(value)));
    let volume = Some(VolumeOptions {
        options: options.into(),
        labels: [(text("a"), text("b"))].into(),
        ..VolumeOptions::default()
    });
    vec![
        Mount { target: text("/run"), tmpfs, ..Mount::default() },
        Mount { source: text("data-{{.Task.Slot}}"), target: text("/d"), volume, ..Mount::default() },
        Mount { source: text("/etc"), target: text("/e"), propagation: text("private"), ..Mount::default() },
    ]
}

fn docker(daemon: &Daemon, args: &[&str]) -> String {
    let host = format!("unix://{}", daemon.socket());
    let output = Command::new("docker").args(["--host", &host]).args(args).output().expect("docker can be started");
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text").trim().to_owned()
}

/// The settings that `docker inspect` shows, without those that GOAT sets itself.
fn settings(daemon: &Daemon, container: &str) -> Vec<String> {
    let inspected: Value = serde_json::from_str(&docker(daemon, &["inspect", container])).expect("it is JSON");
    let container = &inspected[0];
    let config = ["User", "WorkingDir", "Hostname", "Tty", "OpenStdin", "StopSignal"].map(|key| ("Config", key));
    let host = "GroupAdd ReadonlyRootfs ShmSize CapAdd CapDrop SecurityOpt Sysctls Ulimits Devices OomScoreAdj CpusetCpus \
                Runtime Dns DnsSearch DnsOptions ExtraHosts LogConfig IpcMode MemorySwappiness CpuShares NetworkMode";
    let host: Vec<_> = host.split(' ').map(|key| ("HostConfig", key)).collect();
    let mut mounts = container["HostConfig"]["Mounts"].clone();
    for mount in mounts.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        // The client leaves out a value that the API returns as it was sent.
        mount.retain(|_, value| *value != Value::Bool(false));
        if let Some(driver) = mount.get_mut("VolumeOptions").and_then(|options| options.get_mut("DriverConfig")) {
            driver.as_object_mut().expect("an object").remove("Name");
        }
    }
    let values = config.iter().chain(&host).map(|(part, key)| format!("{key}: {}", container[*part][*key]));
    // The client adds the prefix of capabilities, which the daemon does not need.
    values.chain([format!("Mounts: {mounts}")]).map(|value| value.replace("CAP_", "")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_get_the_settings_that_dockers_own_client_makes() {
    let Some(daemon) = daemon::with_image(Options::default()).await else { return };
    let runtime = daemon.runtime();
    let args = vec![text("sleep"), text("1000")];
    let spec =
        ServiceSpec { image: text(IMAGE), args, container: container(), mounts: mounts(), ..ServiceSpec::default() };
    let request = request(spec);
    let handle = create(&runtime, &request).await;
    let own = docker(&daemon, &[&["create"], FLAGS, &[IMAGE]].concat());
    assert_eq!(settings(&daemon, &handle), settings(&daemon, &own));
    // The kernel accepts them as well.
    runtime.start(&request, &handle).await.expect("started");
    assert_eq!(docker(&daemon, &["exec", &handle, "/bin/busybox", "id", "-u"]), "1000");
    assert_eq!(docker(&daemon, &["exec", &handle, "/bin/busybox", "hostname"]), "web-3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_private_image_is_pulled_with_the_credentials_of_docker_login() {
    let Some(daemon) = daemon::start(Options::default()) else { return };
    let registry = Registry::start(&daemon, Access::User);
    daemon.build("built:1", 1).await;
    daemon.push_to(&registry, "built:1", "app", "1").await;
    let image = registry.image("app:1");
    let config = daemon.agent_dir.path().join("config.json");
    let runtime = daemon.runtime().with_docker_config(Some(config.clone()));
    let spec = ServiceSpec { image: image.clone(), pull: PullPolicy::Always, ..ServiceSpec::default() };
    let problem = runtime.pull_image(&spec, None).await.expect_err("there are no credentials").to_string();
    assert!(runtime.resolve_image(&image, None).await.is_err(), "{problem}");
    let login = goat_proto::v1::RegistryLogin { username: USER.into(), password: PASSWORD.into() };
    assert_eq!(runtime.pull_image(&spec, Some(login)).await, Ok(()), "the login of the cluster");

    let host = format!("unix://{}", daemon.socket());
    let login = ["--host", &host, "login", "--username", USER, "--password", PASSWORD, registry.address()];
    let login =
        Command::new("docker").args(login).env("DOCKER_CONFIG", daemon.agent_dir.path()).output().expect("started");
    assert!(login.status.success(), "{}", String::from_utf8_lossy(&login.stderr));
    assert_eq!(runtime.pull_image(&spec, None).await, Ok(()));
    assert!(runtime.resolve_image(&image, None).await.expect("the registry answers").starts_with("sha256:"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_reads_its_secret_from_memory() {
    let Some(daemon) = daemon::with_image(Options::default()).await else { return };
    let node = NodeId::from_bits(rand::random());
    let runtime = DockerRuntime::new(node, daemon.socket(), daemon.agent_dir.path());
    let target = text("/run/secrets/db");
    let file = ServiceFile {
        kind: FileKind::Secret,
        name: text("db"),
        target,
        user_id: 0,
        group_id: 0,
        mode: 0o400,
        is_template: false,
        is_archive: false,
        is_variable: false,
    };
    let spec = ServiceSpec {
        image: text(IMAGE),
        args: vec![text("cat"), text("/run/secrets/db")],
        files: vec![file],
        ..ServiceSpec::default()
    };
    let request = StartRequest { node_id: node, ..request(spec) };
    // The agent writes the file before it creates the container.
    let dir = files::dir_of(node, request.meta.task);
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).expect("memory is writable");
    std::fs::write(dir.join("0"), "swordfish").expect("memory is writable");
    let handle = create(&runtime, &request).await;
    runtime.start(&request, &handle).await.expect("started");
    docker(&daemon, &["wait", &handle]);
    assert_eq!(docker(&daemon, &["logs", &handle]), "swordfish");
    assert!(!docker(&daemon, &["inspect", &handle]).contains("swordfish"));
    TaskFiles::without_managers(node).remove(request.meta.task);
    assert!(!dir.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_successor_of_a_transfer_keeps_its_image_and_needs_its_devices() {
    let Some(daemon) = daemon::with_image(Options::default()).await else { return };
    let runtime = DockerRuntime::new(NodeId::from_bits(1), daemon.socket(), daemon.agent_dir.path());
    docker(&daemon, &["tag", IMAGE, "moving:1"]);
    let incumbent = docker(&daemon, &["create", "moving:1", "true"]);
    let device = daemon.agent_dir.path().join("device").display().to_string();
    let mut spec = ServiceSpec { image: text("moving:1"), args: vec![text("true")], ..ServiceSpec::default() };
    spec.container.devices = vec![Device { source: device.clone(), target: text("/dev/x"), permissions: text("r") }];
    let successor = StartRequest { resumed_container: Some(incumbent.clone()), ..request(spec) };
    assert_eq!(runtime.resumed_image(&successor).await, Ok(Some(text("moving:1"))));

    docker(&daemon, &["commit", &incumbent, "moving:1"]);
    let id = docker(&daemon, &["inspect", "--format={{.Image}}", &incumbent]);
    assert_eq!(runtime.resumed_image(&successor).await, Ok(Some(id)));

    let error = runtime.create(&successor).await.expect_err("the device is missing");
    assert!(format!("{error:?}").contains("which does not exist on this node"), "{error:?}");
    std::os::unix::fs::symlink("/dev/null", device).expect("linked");
    create(&runtime, &successor).await;
}
