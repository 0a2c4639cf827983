//! Drills that kill or pause one, two or all managers. Tasks must be unaffected, and the API must report the reason for
//! refused requests.

use std::time::Duration;

use goat_proto::v1;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::context::DrillContext;
use super::report::Measurements;
use super::topology::OnDisconnect;
use crate::Error;
use crate::client::{Control, request_id};

const FROZEN_S: u64 = 10;
const DOWN_S: u64 = 20;
/// Extra freeze time after the outage, until the cluster is healthy again.
const FREEZE_MARGIN: Duration = Duration::from_secs(60);
/// Several heartbeat intervals.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(3);
/// Exceeds the time after which a manager without a quorum refuses a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Pauses the leader, and resumes it when there is a new one.
pub(super) async fn leader_freeze(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let status = ctx.client().status().await?;
    let frozen = ctx.restart_clock();
    let thaw_at = frozen + ctx.failure_duration(FROZEN_S);
    ctx.control().freeze(&status.leader).await?;
    ctx.timeline.record_at(frozen, format!("SIGSTOP {} (leader, term {})", status.leader, status.term));
    let accepted = ctx.wait_for_failover(&status, frozen).await;
    tokio::time::sleep_until(thaw_at).await;
    ctx.control().thaw(&status.leader).await?;
    ctx.timeline.record(format!("SIGCONT {}", status.leader));
    Ok(vec![("SIGSTOP to next accepted write", accepted?)])
}

/// Kills the leader and a follower. The third manager must notice that it has no quorum.
pub(super) async fn kill_two(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let leader = ctx.client().status().await?.leader;
    let follower = ctx.managers().into_iter().find(|name| *name != leader);
    let victims: Vec<_> = [Some(leader), follower].into_iter().flatten().collect();
    without_quorum(ctx, &victims).await
}

/// Kills all managers simultaneously.
pub(super) async fn kill_all(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victims = ctx.managers();
    without_quorum(ctx, &victims).await
}

/// Kills the managers one after the other, and then all at once. Tasks must be unaffected.
pub(super) async fn kill_one_by_one(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let mut longest_ms: f64 = 0.0;
    for name in ctx.managers() {
        let killed = Instant::now();
        ctx.control().kill(&name, false).await?;
        ctx.timeline.record_at(killed, format!("SIGKILL {name}"));
        longest_ms = longest_ms.max(ctx.wait_for_accepted_write(killed).await?);
        ctx.control().start(&name).await?;
        ctx.wait_until_healthy().await?;
        ctx.timeline.record(format!("{name} is back"));
    }
    ctx.term = ctx.client().status().await?.term;
    ctx.checkpoint()?;
    let victims = ctx.managers();
    let mut measured = vec![("SIGKILL to next accepted write, one by one", longest_ms)];
    measured.extend(without_quorum(ctx, &victims).await?);
    Ok(measured)
}

/// Kills all managers after `goatctl cluster freeze`. No task may stop, whatever its `on_disconnect` option is.
pub(super) async fn planned_outage(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let length = ctx.failure_duration(DOWN_S);
    ctx.client().freeze(length + FREEZE_MARGIN).await?;
    ctx.timeline.record(format!("the cluster is frozen for {} s", (length + FREEZE_MARGIN).as_secs()));
    // Workers learn about the freeze with their next heartbeat.
    tokio::time::sleep(HEARTBEAT_WAIT).await;
    let victims = ctx.managers();
    outage(ctx, &victims, length).await
}

async fn without_quorum(ctx: &mut DrillContext, victims: &[String]) -> Result<Measurements, Error> {
    // The outage exceeds every lease, so tasks with `stop` must stop.
    ctx.exemptions.may_stop.push(OnDisconnect::Stop);
    outage(ctx, victims, ctx.failure_duration(DOWN_S)).await
}

async fn outage(ctx: &mut DrillContext, victims: &[String], length: Duration) -> Result<Measurements, Error> {
    let survivors: Vec<_> = ctx.managers().into_iter().filter(|name| !victims.contains(name)).collect();
    ctx.exemptions.may_fail_requests = true;
    let killed = ctx.restart_clock();
    futures::future::try_join_all(victims.iter().map(|name| ctx.control().kill(name, false))).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL {} for {} s", victims.join(", "), length.as_secs()));
    let mut measured = Vec::new();
    for name in survivors {
        measured.push(("API reports missing quorum", check_refusals(ctx, &name, victims).await?));
    }
    tokio::time::sleep_until(killed + length).await;
    let started = Instant::now();
    futures::future::try_join_all(victims.iter().map(|name| ctx.control().start(name))).await?;
    ctx.timeline.record(format!("restarted {}", victims.join(", ")));
    let accepted = ctx.wait_for_accepted_write(started).await?;
    ctx.wait_until_healthy().await?;
    ctx.term = ctx.client().status().await?.term;
    measured.insert(0, ("start to next accepted write", accepted));
    measured.push(("start to healthy", started.elapsed().as_secs_f64() * 1e3));
    Ok(measured)
}

/// Returns the longest time until the manager refuses a read and a write. Both errors must name the missing managers.
async fn check_refusals(ctx: &mut DrillContext, name: &str, missing: &[String]) -> Result<f64, Error> {
    let client = ctx.client().with_limits(REQUEST_TIMEOUT, REQUEST_TIMEOUT);
    let at = ctx.managers().iter().position(|manager| manager == name).unwrap_or_default();
    let began = Instant::now();
    let read = async {
        (client.once(at, v1::GetStatusRequest::default(), Control::get_status).await.map(drop), began.elapsed())
    };
    // The service does not exist. A manager with a quorum would report that.
    let request = v1::RemoveServiceRequest { request_id: request_id(), reference: "drill-missing".into() };
    let write = async { (client.once(at, request, Control::remove_service).await.map(drop), began.elapsed()) };
    let ((read, read_took), (write, write_took)) = tokio::join!(read, write);
    let responder = ctx.control().layout().addresses().into_iter().nth(at).unwrap_or_default();
    let mut violations = Vec::new();
    for (what, answer) in [("a read", read), ("a write", write)] {
        violations.extend(find_unclear_error(what, &answer, missing, &responder));
        if let Err(status) = answer {
            ctx.timeline.record(format!("{name} refuses {what}: {}", status.message()));
        }
    }
    ctx.violations.extend(violations);
    Ok(read_took.max(write_took).as_secs_f64() * 1e3)
}

/// Returns the problem of an error message, if any. `responder` is the address of the responding manager, which must
/// not be named as missing.
fn find_unclear_error(what: &str, answer: &Result<(), Status>, missing: &[String], responder: &str) -> Option<String> {
    let status = match answer {
        Ok(()) => return Some(format!("{what} was answered without a quorum")),
        Err(status) => status,
    };
    let text = status.message();
    let unnamed = missing.iter().find(|name| !text.contains(name.as_str()));
    match unnamed {
        _ if status.code() != Code::Unavailable => {
            Some(format!("{what} without a quorum failed with {:?}: {text}", status.code()))
        }
        Some(name) => Some(format!("the error of {what} without a quorum does not name {name} as missing: {text}")),
        None if text.contains(responder) => {
            Some(format!("the error of {what} without a quorum names managers that are not missing: {text}"))
        }
        None => None,
    }
}
