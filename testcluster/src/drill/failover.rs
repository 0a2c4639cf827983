//! Drills of failover: the leader or a worker's machine is lost, leadership is transferred, or load only looks like a failure.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::process::Command;
use tokio::time::Instant;

use super::context::DrillContext;
use super::report::Measurements;
use super::topology::OnDisconnect;
use crate::Error;
use crate::cluster::programs;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Number of writes that must be accepted before the write gap is measured.
const WRITES_AFTERWARDS: usize = 5;
const LOADED_S: u64 = 60;

/// Kills the leader during writes, and measures the time until the next write is accepted.
pub(super) async fn kill_leader(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let status = ctx.client().status().await?;
    let (leader, term) = (status.leader, status.term);
    let killed = ctx.restart_clock();
    ctx.control().kill(&leader, false).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL {leader} (leader, term {term})"));
    let found = async { Ok((ctx.wait_for_new_leader(&leader, term).await?, killed.elapsed())) };
    let ((new_term, elected), accepted) = tokio::try_join!(found, ctx.wait_for_accepted_write(killed))?;
    ctx.control().start(&leader).await?;
    ctx.timeline.record(format!("{leader} restarted"));
    ctx.term = new_term;
    Ok(vec![("SIGKILL to next accepted write", accepted), ("SIGKILL to new leader seen", elected.as_secs_f64() * 1e3)])
}

/// Transfers leadership on request, and measures how long no write is accepted.
pub(super) async fn transfer_leadership(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let status = ctx.client().status().await?;
    let began = ctx.restart_clock();
    ctx.timeline.record(format!("requested a leadership transfer from {} (term {})", status.leader, status.term));
    let reply = ctx.client().transfer_leader("").await?;
    let answered = began.elapsed();
    ctx.timeline.record(format!("{} leads, term {}", reply.leader, reply.term));
    if reply.leader == status.leader {
        return Err(Error::failed(format!("{} is still the leader", status.leader)));
    }
    ctx.term = reply.term;
    for _ in 0..WRITES_AFTERWARDS {
        ctx.recorder()?.first_write_after(Instant::now(), TIMEOUT).await?;
    }
    let gap = ctx.recorder()?.longest_gap(began);
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    ctx.timeline.record(format!("longest time without an accepted write {:.0} ms", ms(gap)));
    Ok(vec![("write gap", ms(gap)), ("request to answer", ms(answered))])
}

/// Kills a worker with its tasks.
pub(super) async fn kill_worker(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = ctx.pick_worker()?;
    ctx.exemptions.lost_nodes.push(victim.clone());
    let killed = ctx.restart_clock();
    ctx.control().kill(&victim, true).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL {victim} and its tasks"));
    let measured = wait_for_replacements(ctx).await?;
    ctx.control().start(&victim).await?;
    ctx.timeline.record(format!("{victim} restarted"));
    Ok(measured)
}

/// Kills a worker with its tasks and the leader simultaneously.
pub(super) async fn kill_worker_and_leader(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = ctx.pick_worker()?;
    let status = ctx.client().status().await?;
    ctx.exemptions.lost_nodes.push(victim.clone());
    let killed = ctx.restart_clock();
    tokio::try_join!(ctx.control().kill(&status.leader, false), ctx.control().kill(&victim, true))?;
    ctx.timeline.record_at(killed, format!("SIGKILL {} (leader), {victim} and its tasks", status.leader));
    let (measured, accepted, term) = tokio::try_join!(
        wait_for_replacements(ctx),
        ctx.wait_for_accepted_write(killed),
        ctx.wait_for_new_leader(&status.leader, status.term)
    )?;
    ctx.term = term;
    tokio::try_join!(ctx.control().start(&status.leader), ctx.control().start(&victim))?;
    ctx.timeline.record(format!("{} and {victim} restarted", status.leader));
    Ok(measured.into_iter().chain([("SIGKILL to next accepted write", accepted)]).collect())
}

pub(super) async fn wait_for_replacements(ctx: &DrillContext) -> Result<Measurements, Error> {
    try_join_all(OnDisconnect::ALL.map(|on_disconnect| ctx.wait_until_replaced(on_disconnect))).await
}

/// Saturates the machine's CPU and disk for a while, which no member may mistake for a failure.
pub(super) async fn overload(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let length = ctx.failure_duration(LOADED_S);
    let dir = ctx.control().layout().dir.join("load");
    std::fs::create_dir_all(&dir).map_err(Error::io("make", &dir))?;
    let began = ctx.restart_clock();
    let stress = Command::from(programs::command("stress-ng"))
        // One process per CPU, and two that write and sync continuously.
        .args(["--cpu", "0", "--hdd", "2", "--hdd-opts", "fsync", "--hdd-bytes", "256m", "--timeout"])
        .arg(length.as_secs().to_string())
        .arg("--temp-path")
        .arg(&dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .kill_on_drop(true)
        .spawn();
    let mut stress = stress.map_err(Error::io("start", Path::new("stress-ng")))?;
    ctx.timeline.record(format!("full load on CPU and disk for {} s", length.as_secs()));
    let status = stress.wait().await.map_err(Error::io("wait for", Path::new("stress-ng")))?;
    let gap = ctx.recorder()?.longest_gap(began);
    ctx.timeline.record(format!("longest time without an accepted write {} ms", gap.as_millis()));
    if !status.success() || began.elapsed() < length {
        return Err(Error::failed(format!("stress-ng exited early ({status}); the machine was not under full load")));
    }
    Ok(vec![("write gap", gap.as_secs_f64() * 1e3)])
}
