//! Two jobs and their users, who start one run after the other and check each against the files that its tasks wrote.

use futures::future::join_all;
use goat_proto::v1;
use goat_testcluster::cluster::echo;

use super::super::checks::data;
use super::super::checks::runs::{self, Work};
use super::super::environment::Environment;
use super::super::expectations::Mobility;
use super::owner::Owner;
use super::{COMMON_OPTIONS, Deployments};

pub const BATCH: &str = "batch";
pub const SWEEP: &str = "sweep";

/// Each slot has a volume on each node, so tasks move freely.
const JOB_OPTIONS: &str = "--on-disconnect stop --mount {{.Service.Name}}-{{.Task.Slot}}-{{.Node.ID}}:/data \
    --env ECHO_APPEND_TO=/data/records --env ECHO_COMPLETE_AFTER_MS=3000";

/// A job, the number of its tasks that may run at once, and its options.
const JOBS: [(Work, usize, &str); 2] = [
    (
        Work { job: BATCH, replicas: 3, may_restart: true },
        2,
        "--mode replicated-job --replicas 3 --max-concurrent 2 --restart on-failure:3",
    ),
    (
        Work { job: SWEEP, replicas: 1, may_restart: false },
        1,
        "--mode global-job --constraint node.name==w1 --restart no",
    ),
];

pub(super) async fn create(deployments: &Deployments) -> anyhow::Result<()> {
    for (Work { job, .. }, at_once, options) in JOBS {
        deployments.findings().expectations.set_limit(job, Mobility::Leased, at_once);
        let schedule = if job == SWEEP { "--schedule=*~*~*~*~*" } else { "" };
        let options = format!("{COMMON_OPTIONS} {JOB_OPTIONS} {options} {schedule}");
        deployments.require(&format!("service create --name {job} {options} {}", echo::image())).await?;
    }
    Ok(())
}

/// Runs the users of both jobs until the faults end, and removes the jobs.
pub(super) async fn run(env: &Environment<'_>, seed: u64) {
    join_all(JOBS.map(|(work, ..)| run_job(Owner::new(env, work.job, seed + work.replicas as u64), work))).await;
}

async fn run_job(mut owner: Owner<'_>, work: Work) {
    let mut runs = check_runs(&owner, work).await;
    while owner.pause().await {
        let last = runs.last().map_or(0, |run| run.number);
        let has_succeeded = owner.goatctl(&format!("job run {} --wait-timeout 20s", work.job)).await;
        runs = check_runs(&owner, work).await;
        if has_succeeded && !runs.iter().any(|run| run.number > last && run.state == "complete") {
            owner.violation(format!("`job run {}` ended with exit code 0, but no new run is complete", work.job));
        }
        *owner.env.state().changes.entry("user: run a job").or_default() += 1;
    }
    owner.goatctl(&format!("service rm {}", work.job)).await;
}

/// Waits until no run is in progress, and checks the runs.
async fn check_runs(owner: &Owner<'_>, work: Work) -> Vec<v1::Run> {
    let client = &owner.env.client;
    let ended = owner.wait_for(async || {
        let runs = client.runs(work.job).await?;
        anyhow::ensure!(runs.iter().all(|run| run.state != "running"), "a run is in progress");
        let request = v1::ListTasksRequest { service: work.job.into(), all: true, ..Default::default() };
        Ok((runs, client.list_tasks(request).await?))
    });
    let (runs, tasks) = ended.await;
    let files = owner.env.deployments.check_data();
    runs::check(work, &runs, &tasks, &data::writers(&files)).into_iter().for_each(|text| owner.violation(text));
    runs
}
