//! Tests with daemons of other releases, and with the socket of a rootless daemon below /run/user.

use goat_worker::runtime::docker::DockerRuntime;
use goat_worker::runtime::{Access, Error, Runtime};

use crate::daemon::{self, Daemon, IMAGE, Options};
use crate::proxy::{DOCKER_20_10, DOCKER_29, Proxy, Release};
use crate::worker::{Job, Settings, Worker, wait_until};

async fn start_release(release: Release) -> Option<(Daemon, Proxy)> {
    let daemon = daemon::with_image(Options::default()).await?;
    let proxy = Proxy::start(&daemon, release);
    Some((daemon, proxy))
}

/// The requested paths that do not name the version.
fn without(paths: &[String], version: &str) -> Vec<String> {
    let is_bare = |path: &str| path == "/version" || path == "/_ping";
    paths.iter().filter(|path| !is_bare(path) && !path.starts_with(version)).cloned().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_runs_on_docker_29_with_the_socket_of_a_rootless_daemon() {
    let Some((daemon, proxy)) = start_release(DOCKER_29).await else { return };
    let mut worker =
        Worker::start_with(&daemon, Settings { socket: Some(proxy.socket()), ..Settings::patient() }).await;
    let watches = async || proxy.paths().iter().any(|path| path.starts_with("/v1.52/events"));
    wait_until("the worker has negotiated the version and watches the daemon", watches).await;
    proxy.forget_paths();
    let (id, _) = worker.running(Job::endless(IMAGE)).await;
    let observed = worker.runtime.list().await.expect("listed");
    let meta = &observed.first().expect("a running task").meta;
    let argv = ["/bin/busybox".to_owned(), "true".to_owned()];
    let ran = worker.runtime.exec(meta, &argv, std::time::Duration::from_secs(10)).await.expect("the daemon answers");
    assert_eq!(ran.code, Some(0), "{ran:?}");
    worker.drop_task(&id).await;
    worker.until_gone(&id).await;
    let paths = proxy.paths();
    for part in ["/containers/create", "/start", "/json", "/exec"] {
        assert!(paths.iter().any(|path| path.contains(part)), "{part} in {paths:?}");
    }
    assert_eq!(without(&paths, "/v1.52/"), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_survive_a_change_of_the_daemons_release() {
    let Some((daemon, proxy)) = start_release(DOCKER_20_10).await else { return };
    let mut worker =
        Worker::start_with(&daemon, Settings { socket: Some(proxy.socket()), ..Settings::patient() }).await;
    let first = worker.run(Job::endless(IMAGE)).await;
    let before = worker.until(&first, "running").await;
    assert!(proxy.paths().iter().any(|path| path.starts_with("/v1.41/")), "{:?}", proxy.paths());
    for (release, version) in [(DOCKER_29, "/v1.52/"), (DOCKER_20_10, "/v1.41/")] {
        proxy.become_release(release);
        // The first request still has the version of the previous release.
        worker.running(Job::endless(IMAGE)).await;
        assert!(proxy.paths().iter().any(|path| path.starts_with(version)), "{version} in {:?}", proxy.paths());
        assert_eq!(worker.report(&first).await, Some(before.clone()), "{}", release.name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_that_is_too_old_or_too_new_is_rejected_with_its_version() {
    let Some((daemon, proxy)) = start_release(DOCKER_20_10).await else { return };
    let runtime = DockerRuntime::new(goat_core::model::NodeId::from_bits(1), proxy.socket(), daemon.agent_dir.path());
    let cases = [
        (
            Release { name: "19.03", newest: (1, 40), oldest: (1, 12) },
            "has API 1.40; 1.41 or newer is needed (Docker 20.10)",
        ),
        (Release { name: "99", newest: (1, 120), oldest: (1, 110) }, "upgrade the worker"),
    ];
    for (release, expected) in cases {
        proxy.become_release(release);
        match runtime.ping().await {
            Err(Error::Unsupported { problem }) => {
                assert!(problem.contains(expected) && problem.contains("run/user/1000/docker.sock"), "{problem}");
            }
            other => panic!("{release:?}: {other:?}"),
        }
    }
}
