//! A disk that becomes full: during a pull, during a start, and independently of tasks.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use goat_core::model::{ServiceSpec, TaskId};
use goat_proto::v1;
use goat_system::clock;
use goat_worker::resources::gc;
use goat_worker::runtime::{Runtime, VolumeData};
use goat_worker::task::{StartRequest, samples};

use crate::daemon::{self, Daemon, IMAGE, Options};
use crate::processes;
use crate::registry::{Access, Registry};
use crate::worker::{Job, Settings, Worker, create, eventually, ready_on, wait_until};

const MIB: u64 = 1 << 20;

fn filler_path(daemon: &Daemon) -> PathBuf {
    daemon.root().join("filler")
}

/// Fills the disk until only `leave` bytes are free.
fn fill(daemon: &Daemon, leave: u64) {
    let _ = std::fs::remove_file(filler_path(daemon));
    let mut file = std::fs::File::create(filler_path(daemon)).expect("made");
    let free = || goat_worker::resources::disk::DiskSpace::measure(&daemon.root()).expect("mounted").free_bytes;
    while let excess @ 1.. = free().saturating_sub(leave) {
        let chunk = vec![0; (excess / 2).clamp(64 << 10, 16 * MIB).min(free()) as usize];
        // The last blocks may be reserved by the file system.
        if file.write_all(&chunk).and_then(|()| file.sync_data()).is_err() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_is_reported_until_space_is_freed() {
    // With the containerd image store, the build keeps several copies of the image.
    let Some(daemon) = daemon::with_image(Options { disk_mib: Some(384), ..Options::default() }).await else { return };
    let registry = Registry::start(&daemon, Access::Everybody);
    daemon.build("big:1", 48 << 20).await;
    daemon.push_to(&registry, "big:1", "big", "1").await;
    let mut worker = Worker::start_with(&daemon, Settings { pressure_below: 20 * MIB, ..Settings::DEFAULT }).await;
    assert!(worker.inventory.borrow().conditions.is_empty());

    // A pull that needs more space than is free, although the free space is above the threshold before and after it.
    fill(&daemon, 40 * MIB);
    let big = Job::endless(&registry.image("big:1"));
    assert_eq!(worker.fails(big.clone()).await, "disk-full");
    worker.until_condition("disk-pressure", true).await;
    std::fs::remove_file(filler_path(&daemon)).expect("removed");
    worker.until_condition("disk-pressure", false).await;
    let (id, _) = worker.running(big).await;

    // A start without any free space.
    fill(&daemon, 0);
    assert_eq!(worker.fails(Job::endless(IMAGE)).await, "disk-full");
    worker.until_condition("disk-pressure", true).await;
    assert_eq!(worker.report(&id).await.expect("tracked").state, "running", "running tasks are left alone");
    std::fs::remove_file(filler_path(&daemon)).expect("removed");
    worker.until_condition("disk-pressure", false).await;

    // The free space shrinks independently of tasks.
    fill(&daemon, 10 * MIB);
    worker.until_condition("disk-pressure", true).await;
}

/// A task of the only slot of a service.
fn request(number: u64, script: &str) -> StartRequest {
    let args = ["sh", "-c", script].map(str::to_owned).into();
    let mut request = samples::request(number, ServiceSpec { image: IMAGE.into(), args, ..ServiceSpec::default() });
    request.meta.fencing_token = number;
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_last_ended_task_of_a_slot_keeps_its_container_on_a_full_disk() {
    let Some(daemon) = daemon::with_image(Options::default()).await else { return };
    let runtime = daemon.runtime();
    let requests = [request(1, "exit 1"), request(2, "exit 1"), request(3, "exit 1"), request(4, "sleep 1000")];
    for request in &requests {
        let handle = create(&runtime, request).await;
        runtime.start(request, &handle).await.expect("started");
    }
    let count_running =
        async || runtime.list().await.expect("listed").iter().filter(|found| found.is_running()).count();
    wait_until("three tasks have ended", async || count_running().await == 1).await;

    let removed = gc::remove_superseded(&runtime, Duration::from_secs(3_600)).await;
    assert_eq!(removed, Ok(Vec::new()), "their agent may still need them");
    let removed = gc::remove_superseded(&runtime, Duration::ZERO).await;
    assert_eq!(removed, Ok([1, 2].map(TaskId::from_bits).into()));
    let left: Vec<_> = runtime.list().await.expect("listed").into_iter().map(|found| found.meta.task).collect();
    assert_eq!(left, [3, 4].map(TaskId::from_bits));
}

/// A task ends while no agent runs and the daemon's disk is full: the daemon cannot store the new state and lists the
/// task as running from then on (Docker 20.10.24).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_ended_on_a_full_disk_is_not_mistaken_for_running() {
    let Some((daemon, mut worker)) = ready_on(Options { disk_mib: Some(192), ..Options::default() }).await else {
        return;
    };
    let ends = worker.run(Job::endless(IMAGE)).await;
    let stays = worker.run(Job::endless(IMAGE)).await;
    let container = worker.until(&ends, "running").await.container_id;
    worker.until(&stays, "running").await;
    let assigned = worker.stop().await;

    fill(&daemon, 0);
    let pid = daemon.pid_of(&container).await;
    processes::send(pid, nix::sys::signal::Signal::SIGKILL);
    // Long enough ago that the next agent does not request the event any more.
    eventually("the container ended a while ago", async || {
        let ended_ms = clock::parse_time_ms(&daemon.inspect(&container).await.state?.finished_at?)?;
        (ended_ms + 4_000 < clock::now_ms()).then_some(())
    })
    .await;
    std::fs::remove_file(filler_path(&daemon)).expect("removed");

    let worker = Worker::resume(&daemon, assigned).await;
    let report = worker.until(&ends, "failed").await;
    assert_eq!(report.exit_code, Some(137), "{report:?}");
    assert_eq!(worker.report(&stays).await.expect("tracked").state, "running");
}

/// The daemon's record of the container is put back to that before the start, as if its disk had been full.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_whose_start_the_daemon_has_forgotten_is_killed() {
    let Some(mut daemon) = daemon::with_image(Options { has_live_restore: true, ..Options::default() }).await else {
        return;
    };
    let runtime = daemon.runtime();
    let request = request(1, "sleep 1000");
    let handle = create(&runtime, &request).await;
    let record = daemon.root().join("containers").join(&handle).join("config.v2.json");
    let before_start = std::fs::read(&record).expect("the daemon has a record");
    runtime.start(&request, &handle).await.expect("started");
    let pid = daemon.pid_of(&handle).await;

    daemon.kill();
    std::fs::write(&record, before_start).expect("written");
    daemon.launch();
    assert!(processes::is_running(pid), "the daemon has ended the process itself");
    let listed = eventually("the daemon answers", async || runtime.list().await.ok()).await;
    assert!(!listed[0].is_running(), "{listed:?}");
    wait_until("the process has ended", async || !processes::is_running(pid)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_ended_on_a_full_disk_does_not_hold_up_the_move_of_its_volume() {
    let Some((daemon, mut worker)) = ready_on(Options { disk_mib: Some(192), ..Options::default() }).await else {
        return;
    };
    let mounts = vec![v1::Mount { source: "data".into(), target: "/data".into(), ..Default::default() }];
    let task = worker.run(Job { mounts, ..Job::endless(IMAGE) }).await;
    let container = worker.until(&task, "running").await.container_id;
    let runtime = worker.runtime.clone();
    assert_eq!(runtime.users_of("data").await.expect("the daemon answers").len(), 1);
    // An agent would remove the container to make room.
    worker.stop().await;
    fill(&daemon, 0);
    processes::send(daemon.pid_of(&container).await, nix::sys::signal::Signal::SIGKILL);
    eventually("the container has ended", async || {
        (daemon.inspect(&container).await.state?.running == Some(false)).then_some(())
    })
    .await;
    assert_eq!(runtime.users_of("data").await.expect("the daemon answers"), []);
    std::fs::remove_file(filler_path(&daemon)).expect("removed");
}
