//! Tests of pulling images, the reasons of failed pulls, the removal of unused images, and the memory limit.

use std::time::Duration;

use bollard::query_parameters as query;
use goat_worker::runtime::Runtime;

use crate::daemon::{self, Daemon, IMAGE, Options};
use crate::registry::{Access, Registry};
use crate::worker::{Job, Worker, eventually, ready};

const BALLAST: usize = 4 << 20;

/// The digest with which an image was pulled.
async fn digest(daemon: &Daemon, reference: &str) -> String {
    let image =
        daemon.client().inspect_image(reference, None::<query::InspectImageOptions>).await.expect("the image exists");
    image.repo_digests.expect("it was pulled").pop().expect("it has a digest")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pull_failures_have_distinct_reasons() {
    let Some(daemon) = daemon::start(Options::default()) else { return };
    let (open, closed) = (Registry::start(&daemon, Access::Everybody), Registry::start(&daemon, Access::Nobody));
    daemon.build("built:1", BALLAST).await;
    daemon.push_to(&open, "built:1", "app", "1").await;
    let mut worker = Worker::start(&daemon).await;

    let image = open.image("app:1");
    let (by_tag, _) = worker.running(Job::endless(&image)).await;
    assert_eq!(worker.fails(Job::endless(&open.image("app:none"))).await, "image-not-found");
    assert_eq!(worker.fails(Job::endless(&open.image("denied/nothing:1"))).await, "image-not-found");
    assert_eq!(worker.fails(Job::endless(&closed.image("app:1"))).await, "pull-denied");
    let nowhere = format!("{}@sha256:{}", open.image("app"), "0".repeat(64));
    assert_eq!(worker.fails(Job::endless(&nowhere)).await, "image-not-found");

    // By digest only: the image and its tag are not present any more.
    let by_digest = digest(&daemon, &image).await;
    worker.drop_task(&by_tag).await;
    worker.until_gone(&by_tag).await;
    daemon.remove_image(&image).await;
    let tagged = by_digest.replace("app@", "app:1@");
    for reference in [&by_digest, &tagged] {
        worker.running(Job::endless(reference)).await;
    }
    let inventory =
        worker.inventory.wait_for(|inventory| inventory.images.iter().any(|image| image.reference == by_digest)).await;
    assert!(inventory.is_ok_and(|inventory| inventory.images.iter().all(|image| image.size_bytes > BALLAST as u64)));

    let gone = open.image("app:2");
    drop(open);
    assert_eq!(worker.fails(Job::endless(&gone)).await, "registry-unreachable");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tag_that_has_moved_is_pulled_again_only_with_the_policy_always() {
    let Some(daemon) = daemon::start(Options::default()) else { return };
    let registry = Registry::start(&daemon, Access::Everybody);
    let image = registry.image("app:1");
    let mut worker = Worker::start(&daemon).await;
    let pull = |policy: &str| Job { pull: policy.into(), ..Job::endless(&image) };
    let present = async || {
        daemon.client().inspect_image(&image, None::<query::InspectImageOptions>).await.expect("the image exists").id
    };
    daemon.build("built:1", BALLAST).await;
    daemon.push_to(&registry, "built:1", "app", "1").await;
    assert_eq!(worker.fails(pull("never")).await, "image-missing");
    let before = worker.runtime.resolve_image(&image, None).await.expect("the registry answers");
    worker.running(pull("missing")).await;
    assert!(digest(&daemon, &image).await.ends_with(&before));
    let first = present().await;

    daemon.build("built:2", BALLAST).await;
    daemon.push_to(&registry, "built:2", "app", "1").await;
    // Pushing has removed the tag from the first image.
    daemon.tag(first.as_ref().expect("it has an id"), &registry.image("app"), "1").await;
    assert_ne!(worker.runtime.resolve_image(&image, None).await, Ok(before));
    for (policy, is_first) in [("missing", true), ("always", false)] {
        worker.running(pull(policy)).await;
        assert_eq!(present().await == first, is_first, "{policy}");
    }

    // The registry has another image with the first name, and none with the second.
    for name in [image.clone(), registry.image("local:1")] {
        daemon.build(&name, 1).await;
        let error = worker.runtime.resolve_image(&name, None).await.expect_err("the registry does not have it");
        assert!(error.to_string().contains("built or loaded on a worker"), "{name}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_unused_images_that_were_pulled_for_tasks_are_pruned() {
    let Some(daemon) = daemon::start(Options::default()) else { return };
    let registry = Registry::start(&daemon, Access::Everybody);
    let (image, local) = (registry.image("app:1"), "somebodys:1");
    daemon.build("built:1", BALLAST).await;
    daemon.push_to(&registry, "built:1", "app", "1").await;
    daemon.build(local, 1).await;
    let mut worker = Worker::start(&daemon).await;
    let (pulled, present) = (worker.run(Job::endless(&image)).await, worker.run(Job::endless(local)).await);
    worker.until(&pulled, "running").await;
    worker.until(&present, "running").await;
    let prune = async |worker: &Worker, unused_for: Duration| {
        worker.runtime.prune_images(unused_for).await.expect("the daemon answers")
    };
    assert!(prune(&worker, Duration::ZERO).await.is_empty(), "both images are in use");

    // The next agent remembers the pulled images, and detects the used ones itself.
    let assigned = worker.stop().await;
    let mut worker = Worker::resume(&daemon, assigned).await;
    worker.until(&pulled, "running").await;
    assert!(prune(&worker, Duration::ZERO).await.is_empty());
    for id in [&pulled, &present] {
        worker.drop_task(id).await;
        worker.until_gone(id).await;
    }
    assert!(prune(&worker, Duration::from_secs(3_600)).await.is_empty(), "the image was used just now");
    let removed = eventually("the image is removed", async || {
        let removed = prune(&worker, Duration::ZERO).await;
        (!removed.is_empty()).then_some(removed)
    });
    assert_eq!(removed.await, std::slice::from_ref(&image));
    assert!(!daemon.has_image(&image).await && daemon.has_image(local).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_exceeds_its_memory_limit_is_oom_killed() {
    let Some((_daemon, mut worker)) = ready().await else { return };
    // The program runs for a while first. `child_processes` has the kills right after a start.
    let greedy = "until [ -e /go ]; do sleep 0.1; done; exec dd if=/dev/zero of=/dev/null bs=256M";
    let (id, _) = worker.running(Job { memory_bytes: 32 << 20, ..Job::new(IMAGE, &["sh", "-c", greedy]) }).await;
    let go = ["/bin/busybox", "sh", "-c", ": >/go"].map(str::to_owned);
    // The command may end with the container.
    let _ = goat_worker::runtime::Access::exec(&*worker.runtime, &worker.meta(&id), &go, Duration::from_secs(60)).await;
    assert_eq!(worker.until(&id, "failed").await.reason, "oom-killed");
    // With a memory limit, a SIGKILL is not necessarily the kernel's.
    let killed = Job { memory_bytes: 32 << 20, ..Job::new(IMAGE, &["sh", "-c", "sh -c 'kill -9 $PPID'; exit 137"]) };
    assert_eq!(worker.fails(killed).await, "exit");
}
