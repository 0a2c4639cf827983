//! A thousand endpoints: each task of one service is in eight networks.

use futures::future::try_join_all;
use tokio::time::Instant;

use super::setup::{
    WORKERS, create_service, expect_no_failure, from_outside, from_task, goatctl, on_machine, wait_until,
};
use super::traffic::{Route, Traffic};
use crate::Error;
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;
use crate::drill::topology::OnDisconnect;

/// The most that a service can join.
const NETWORKS: u32 = 8;
const TASKS: u32 = 125;
/// Docker connects one network after the other, so the tasks are added in steps that fit into the time limit of a command.
const TASKS_PER_STEP: usize = 25;
/// Docker 28 takes longer to disconnect networks than to connect them.
const TASKS_PER_REMOVAL: usize = 10;
/// Requests per second to `web`.
const RATE: u32 = 20;

pub async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    // The daemons of all machines share the processors with the managers, and can delay them for longer than a lease.
    ctx.exemptions.may_stop.extend([OnDisconnect::Stop, OnDisconnect::Isolated]);
    let names = Vec::from_iter((1..=NETWORKS).map(|number| format!("n{number}")));
    for name in &names {
        goatctl(ctx, &format!("network create {name}")).await?;
    }
    let options = String::from_iter(names.iter().map(|name| format!(" --network {name},alias=in-{name}")));
    create_service(ctx, &format!("many --replicas 0 --on-disconnect keep {options}")).await?;
    for count in (0..=TASKS).step_by(TASKS_PER_STEP).skip(1) {
        goatctl(ctx, &format!("service scale many {count} --monitor 1s")).await?;
    }
    ctx.timeline.record(format!("{TASKS} tasks run in {NETWORKS} networks"));
    let by_name = from_task(ctx, "client", Some(1), "web").await?;
    let (began, mut traffic) =
        (Instant::now(), [by_name, from_outside(ctx, 2)].map(|route| Traffic::start(route, RATE)));
    for n in WORKERS {
        let client = from_task(ctx, "many", Some(n), "").await?;
        expect_each_endpoint(ctx, &client, &names).await?;
    }
    let changed_ms = remove_one_task(ctx).await?;
    expect_no_failure(ctx, &mut traffic, began).await?;
    for count in (0..TASKS).step_by(TASKS_PER_REMOVAL).rev() {
        goatctl(ctx, &format!("service scale many {count} --monitor 1s")).await?;
    }
    goatctl(ctx, "service rm many").await?;
    goatctl(ctx, &format!("network rm {}", names.join(" "))).await?;
    Ok(vec![("scaling begun to the rules right on all nodes", changed_ms)])
}

/// Adds a violation unless the name of each slot in each network leads to the task of that slot.
async fn expect_each_endpoint(ctx: &mut DrillContext, client: &Route, networks: &[String]) -> Result<(), Error> {
    let mut wrong = Vec::new();
    for (network, slot) in networks.iter().flat_map(|network| (1..=TASKS).map(move |slot| (network, slot))) {
        let route = Route { host: format!("{slot}.in-{network}"), ..client.clone() };
        let answer = route.send(1).await?.remove(0).answer;
        if !answer.as_ref().is_ok_and(|answer| answer["service"] == "many" && answer["slot"] == *slot.to_string()) {
            wrong.push(format!("{}: {answer:?}", route.host));
        }
    }
    let summary = format!("{} of {} endpoints did not answer, or with another task", wrong.len(), NETWORKS * TASKS);
    ctx.violations.extend(wrong.first().map(|first| format!("{summary}; the first: {first}")));
    ctx.timeline.record(summary);
    Ok(())
}

/// Returns the milliseconds until the rules of each node choose among one task less, in each network.
async fn remove_one_task(ctx: &DrillContext) -> Result<f64, Error> {
    let (began, choice) = (Instant::now(), format!("numgen random mod {} ", TASKS - 1));
    goatctl(ctx, &format!("service scale --detach many {}", TASKS - 1)).await?;
    let is_changed = async |n| {
        let rules = on_machine(ctx.control().layout(), n, "nft list ruleset ip").await?;
        Ok(rules.matches(&choice).count() == NETWORKS as usize)
    };
    let is_changed = &is_changed;
    let waits = WORKERS.map(|n| wait_until("the task has left the rules", began, async move || is_changed(n).await));
    Ok(try_join_all(waits).await?.into_iter().fold(0.0, f64::max))
}
