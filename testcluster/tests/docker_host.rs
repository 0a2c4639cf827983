//! Clusters with a Docker daemon at a non-default socket, as with rootless Docker. A proxy in front of the machine's
//! daemon simulates it, and can delay the creation of containers. These tests are skipped with a message if there is no
//! Docker daemon.

mod common;

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bollard::{Docker, query_parameters as query};
use goat_testcluster::cli::control::ControlClient;
use goat_testcluster::cluster::layout::{Layout, RuntimeKind};
use goat_testcluster::cluster::{Options, echo, leftovers, runtime, subnet};
use goat_tests::cluster::{Cluster, Output, has_docker};
use goat_tests::wait::until;

use common::{echoes, free_port, kill_supervisor, left_over};

const MAX_HEAD_BYTES: usize = 64 << 10;

/// Returns the socket of the machine's daemon.
fn machine_socket() -> PathBuf {
    runtime::docker_socket().expect("DOCKER_HOST is unset, or a Unix socket")
}

/// A proxy that forwards connections to the machine's daemon.
#[derive(Default)]
struct Proxy {
    requests: Mutex<Vec<String>>,
    create_delay_ms: AtomicU64,
    late: AtomicUsize,
}

impl Proxy {
    fn start(socket: &Path) -> Arc<Self> {
        std::fs::create_dir_all(socket.parent().expect("a path in a directory")).expect("made");
        let listener = UnixListener::bind(socket).expect("nobody else has it");
        let proxy = Arc::new(Self::default());
        let shared = proxy.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let proxy = shared.clone();
                // An error is ignored, since the client may disconnect at any time.
                std::thread::spawn(move || serve(client, &proxy));
            }
        });
        proxy
    }

    fn has_seen(&self, part: &str) -> bool {
        self.requests.lock().expect("nobody panics with it").iter().any(|line| line.contains(part))
    }
}

/// Forwards one request and its response. A delayed request is forwarded even if its client has disconnected, since a
/// real daemon also completes requests that it has started.
fn serve(mut client: UnixStream, proxy: &Proxy) -> std::io::Result<()> {
    let (mut bytes, mut part) = (Vec::new(), [0; 4096]);
    let end = loop {
        if let Some(at) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            break at + 4;
        }
        let read = client.read(&mut part)?;
        if read == 0 || bytes.len() > MAX_HEAD_BYTES {
            return Ok(());
        }
        bytes.extend_from_slice(&part[..read]);
    };
    let head = String::from_utf8_lossy(&bytes[..end]).to_lowercase();
    let line = head.lines().next().unwrap_or_default().to_owned();
    proxy.requests.lock().expect("nobody panics with it").push(line.clone());
    let is_create = line.contains("/containers/create");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
    while is_create && bytes.len() < end + length.unwrap_or(0) {
        let read = client.read(&mut part)?;
        if read == 0 {
            return Ok(());
        }
        bytes.extend_from_slice(&part[..read]);
    }
    let delay = proxy.create_delay_ms.load(Ordering::SeqCst);
    if is_create && delay > 0 {
        proxy.late.fetch_add(1, Ordering::SeqCst);
        std::thread::sleep(Duration::from_millis(delay));
    }
    pass_on(client, &bytes, is_create)
}

/// If `is_kept` is set, the daemon does not notice that the client disconnects.
fn pass_on(mut client: UnixStream, request: &[u8], is_kept: bool) -> std::io::Result<()> {
    let mut daemon = UnixStream::connect(machine_socket())?;
    daemon.write_all(request)?;
    let (mut answers, mut asks) = (daemon.try_clone()?, client.try_clone()?);
    let back = std::thread::spawn(move || {
        let _ = std::io::copy(&mut answers, &mut client);
        let _ = client.shutdown(Shutdown::Both);
    });
    let _ = std::io::copy(&mut asks, &mut daemon);
    if !is_kept {
        let _ = daemon.shutdown(Shutdown::Write);
    }
    let _ = back.join();
    Ok(())
}

/// Starts a cluster with workers that use a daemon at a user's socket.
fn cluster(port: u16) -> Option<(Cluster, Arc<Proxy>)> {
    if UnixStream::connect(machine_socket()).is_err() {
        eprintln!("not run: no Docker daemon responds");
        return None;
    }
    let cluster = Cluster::stopped();
    let socket = cluster.dir.with_file_name("user").join("docker.sock");
    let proxy = Proxy::start(&socket);
    let host = format!("unix://{}", socket.display());
    let up = format!("up -d --managers 1 --workers 2 --port {port}");
    Output::of(cluster.testcluster_command(&up).env("DOCKER_HOST", host)).ok();
    Some((cluster, proxy))
}

fn machine() -> Docker {
    runtime::docker().expect("a client")
}

/// Returns the number of containers of the nodes, including exited ones.
async fn containers(nodes: &[String]) -> usize {
    let mut count = 0;
    for node in nodes {
        let filters = HashMap::from([("label", vec![format!("io.goat.node={node}")])]);
        let options = query::ListContainersOptionsBuilder::default().all(true).filters(&filters).build();
        count += machine().list_containers(Some(options)).await.expect("listed").len();
    }
    count
}

fn nodes(dir: &Path) -> Vec<String> {
    ["w1", "w2"].iter().map(|name| leftovers::node_id(&dir.join(name)).expect("it has joined")).collect()
}

/// Returns the names of images that clusters with this binary use.
async fn images() -> Vec<String> {
    let images = machine().list_images(None::<query::ListImagesOptions>).await.expect("listed");
    let names = images.into_iter().flat_map(|image| image.repo_tags);
    names.filter(|name| name.starts_with(echo::image())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_use_the_daemon_of_docker_host_and_down_removes_all_containers() {
    let port = free_port();
    let Some((cluster, proxy)) = cluster(port) else { return };
    assert!(echoes(port, "hello"));
    let create = |version: &str| format!("post {version}/containers/create");
    assert!(proxy.has_seen(&create("/v1.41")) || proxy.has_seen(&create("")), "workers must use it too");
    let nodes = nodes(&cluster.dir);
    assert!(containers(&nodes).await > 0);
    assert!(images().await.len() >= 2, "the image, and the name that marks it as used by this cluster");

    // A killed supervisor leaves its containers running. `down` reads the address of the daemon from the cluster's
    // directory, without DOCKER_HOST.
    kill_supervisor(&cluster);
    assert!(containers(&nodes).await > 0);
    cluster.testcluster("down");
    assert_eq!(containers(&nodes).await, 0);
    let users = images().await.into_iter().filter(|name| name.contains("-s")).count();
    assert!(users > 0 || images().await.is_empty(), "the image must have no names unless another cluster uses it");
    assert_eq!(left_over(&cluster.dir), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_that_is_still_being_created_is_removed_as_well() {
    const DELAY_MS: u64 = 500;
    let Some((cluster, proxy)) = cluster(free_port()) else { return };
    let nodes = nodes(&cluster.dir);
    proxy.create_delay_ms.store(DELAY_MS, Ordering::SeqCst);
    let control = ControlClient::open(&cluster.dir).await.expect("it runs");
    let spec = echo::spec("late", RuntimeKind::Docker, 2, Path::new("/echo"));
    control.client().expect("a client").create_service(spec).await.expect("created");
    until("the creation of a container is requested", || proxy.late.load(Ordering::SeqCst) > 0);
    cluster.testcluster("down");
    let created = || proxy.late.load(Ordering::SeqCst);
    let before = created();
    // By then the daemon has completed all delayed requests.
    std::thread::sleep(Duration::from_millis(2 * DELAY_MS));
    assert_eq!(created(), before, "no further requests");
    assert_eq!(containers(&nodes).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_ends_leaves_the_image_to_one_that_starts() {
    if !has_docker() {
        return;
    }
    let binaries = Options::binaries().expect("a test has a path");
    let subnets = [(); 2].map(|()| subnet::take_subnet().expect("a subnet is free"));
    let layout =
        |lock: &subnet::SubnetLock| Layout { subnet: lock.subnet, runtime: RuntimeKind::Docker, ..Layout::default() };
    let [mut ending, mut starting] = subnets.each_ref().map(layout);
    echo::provide_image(&ending, &binaries).await.expect("the image is built");
    // The start meets another step of the end in each round.
    for requests in 0..10 {
        let start = async {
            for _ in 0..requests {
                images().await;
            }
            echo::provide_image(&starting, &binaries).await
        };
        let (released, provided) = tokio::join!(echo::release_image(&ending), start);
        released.and(provided).expect("both succeed");
        for name in [echo::image(), "goat-echo:1"] {
            assert!(
                machine().inspect_image(name, None::<query::InspectImageOptions>).await.is_ok(),
                "{name} is missing in round {requests}"
            );
        }
        std::mem::swap(&mut ending, &mut starting);
    }
    echo::release_image(&ending).await.expect("the names are removed");
}
