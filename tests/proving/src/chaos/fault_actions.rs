//! The actions of faults on single members: kill, freeze, fill the disk, disconnect, drain. Each action undoes its
//! fault when its time is over.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use goat_system::clock::now_ms;
use goat_testcluster::cluster::layout::{daemon_of, number_of};
use goat_testcluster::cluster::leftovers::containers_of;
use goat_testcluster::cluster::network_proxy::LinkRule;
use goat_testcluster::cluster::{daemons, tracer, volumes};
use goat_testcluster::patience::Patience;
use tokio::time::Instant;

use super::causes::CauseKind;
use super::environment::{Environment, UnexpectedExit};
use super::fault::{Direction, Fault};
use super::network_conditions::{LinkRules, both_ways, delay_rule, one_way};

/// Time in which a program may still exit because of a full disk, after the disk has space again.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Deadline of a graceful drain. Some drains end before it.
const GRACEFUL_DRAIN_MS: u64 = 8_000;
/// Time limit for making a worker active again.
const ACTIVATE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn kill_managers(env: &Environment<'_>, names: &[String], until: Instant) -> anyhow::Result<()> {
    let causes: Vec<_> = names.iter().map(|name| env.causes.begin(CauseKind::Manager, name)).collect();
    for name in names {
        if let Err(error) = env.cluster.kill(name, false).await {
            env.record(format!("{name}: {error}"));
        }
    }
    env.hold_until(until).await;
    for name in names.iter().filter(|name| env.state().members.contains(*name)) {
        if let Err(error) = env.cluster.start(name).await {
            env.record(format!("{name}: {error}"));
        }
    }
    causes.into_iter().for_each(|cause| env.causes.end(cause));
    Ok(())
}

pub(super) async fn freeze(env: &Environment<'_>, name: &str, kind: CauseKind, until: Instant) -> anyhow::Result<()> {
    let cause = env.causes.begin(kind, name);
    env.cluster.freeze(name).await?;
    env.hold_until(until).await;
    env.cluster.thaw(name).await?;
    env.causes.end(cause);
    Ok(())
}

pub(super) async fn fail_fsync(env: &Environment<'_>, name: &str, until: Instant) -> anyhow::Result<()> {
    let pid = env.cluster.pid(name).await;
    let cause = env.causes.begin(CauseKind::Disk, name);
    let mut strace = tracer::attach(pid.with_context(|| format!("{name} is not running"))?).await?;
    env.hold_until(until).await;
    tracer::detach(&mut strace).await?;
    restart_if_exited(env, name).await?;
    env.causes.end(cause);
    Ok(())
}

pub(super) async fn fill_manager_disk(env: &Environment<'_>, name: &str, until: Instant) -> anyhow::Result<()> {
    let dir = env.cluster.layout().data_dir_of(name)?;
    fill_disk(env, &dir, (CauseKind::Disk, name), until).await?;
    restart_if_exited(env, name).await
}

pub(super) async fn fill_agent_disk(env: &Environment<'_>, name: &str, until: Instant) -> anyhow::Result<()> {
    let dir = env.cluster.layout().data_dir_of(name)?;
    let cause = env.causes.begin(CauseKind::Disk, name);
    fill_disk(env, &dir, (CauseKind::Agent, name), until).await?;
    restart_if_exited(env, name).await?;
    env.causes.end(cause);
    Ok(())
}

pub(super) async fn fill_daemon_disk(env: &Environment<'_>, worker: &str, until: Instant) -> anyhow::Result<()> {
    let dir = daemons::data_root(env.cluster.layout(), number_of(worker)?);
    fill_disk(env, &dir, (CauseKind::DaemonOnly, worker), until).await
}

async fn fill_disk(
    env: &Environment<'_>,
    dir: &Path,
    (kind, member): (CauseKind, &str),
    until: Instant,
) -> anyhow::Result<()> {
    let cause = env.causes.begin(kind, member);
    volumes::fill(dir, 0)?;
    env.hold_until(until).await;
    volumes::empty(dir)?;
    env.causes.end(cause);
    Ok(())
}

/// Restarts a member that exited because its disk failed. A member may exit then, or keep running.
async fn restart_if_exited(env: &Environment<'_>, name: &str) -> anyhow::Result<()> {
    if let Some(status) = env.cluster.wait_for_exit(name, Patience::new(EXIT_TIMEOUT, POLL_INTERVAL)).await {
        env.record(format!("{name} exited by itself ({status}) and is restarted"));
        env.state().exits.push(UnexpectedExit { name: name.to_owned(), status, at_ms: now_ms() });
        env.cluster.start(name).await?;
    }
    Ok(())
}

pub(super) async fn kill_agent(env: &Environment<'_>, name: &str, until: Instant) -> anyhow::Result<()> {
    let cause = env.causes.begin(CauseKind::Agent, name);
    env.cluster.kill(name, false).await?;
    env.hold_until(until).await;
    env.cluster.start(name).await?;
    env.causes.end(cause);
    Ok(())
}

/// Kills the agent, its watchdog, every container and the daemon, like a power failure of the machine.
pub(super) async fn kill_machine(env: &Environment<'_>, name: &str, until: Instant) -> anyhow::Result<()> {
    let daemon = daemon_of(name);
    let cause = env.causes.begin(CauseKind::Machine, name);
    let killed = env.cluster.kill(name, true).await;
    env.cluster.kill(&daemon, false).await?;
    daemons::power_off(env.cluster.layout(), number_of(name)?).await;
    killed?;
    env.hold_until(until).await;
    env.cluster.start(&daemon).await?;
    env.cluster.start(name).await?;
    env.causes.end(cause);
    Ok(())
}

pub(super) async fn end_daemon(
    env: &Environment<'_>,
    worker: &str,
    is_graceful: bool,
    until: Instant,
) -> anyhow::Result<()> {
    let daemon = daemon_of(worker);
    // In spite of live-restore, Docker's `Daemon.Shutdown` stops the containers that are starting if none runs yet.
    let layout = env.cluster.layout();
    let is_idle = is_graceful && containers_of(layout, layout.find(worker)?, false).await.is_ok_and(|it| it.is_empty());
    let kind = if env.is_live_restore && !is_idle { CauseKind::DaemonOnly } else { CauseKind::DaemonAndContainers };
    let cause = env.causes.begin(kind, worker);
    let result = match is_graceful {
        true => env.cluster.stop(&daemon).await,
        false => env.cluster.kill(&daemon, false).await,
    };
    if let Err(error) = result {
        env.record(format!("{daemon}: {error}"));
    }
    env.hold_until(until).await;
    env.cluster.start(&daemon).await?;
    // Without live-restore, the daemon ends the remaining containers while it starts.
    wait_for_daemon(env, worker).await?;
    env.causes.end(cause);
    Ok(())
}

pub(super) async fn freeze_daemon(env: &Environment<'_>, worker: &str, until: Instant) -> anyhow::Result<()> {
    let daemon = daemon_of(worker);
    let cause = env.causes.begin(CauseKind::DaemonOnly, worker);
    env.cluster.freeze(&daemon).await?;
    env.hold_until(until).await;
    env.cluster.thaw(&daemon).await?;
    wait_for_daemon(env, worker).await?;
    env.causes.end(cause);
    Ok(())
}

async fn wait_for_daemon(env: &Environment<'_>, worker: &str) -> anyhow::Result<()> {
    Ok(daemons::wait_until_ready(env.cluster.layout(), number_of(worker)?).await?)
}

/// Sets a machine's clock wrong by several days. In this time, the machine and the others reject each other's
/// certificates.
pub(super) async fn set_far_clock(env: &Environment<'_>, name: &str, days: i64, until: Instant) -> anyhow::Result<()> {
    const DAY_MS: i64 = 24 * 3_600_000;
    let cause = env.causes.begin(CauseKind::Links, name);
    env.clocks.step(name, days * DAY_MS)?;
    env.hold_until(until).await;
    env.clocks.step(name, 0)?;
    env.causes.end(cause);
    Ok(())
}

pub(super) async fn drain(
    env: &Environment<'_>,
    worker: &str,
    is_graceful: bool,
    until: Instant,
) -> anyhow::Result<()> {
    let cause = env.causes.begin(CauseKind::Drain, worker);
    let within_ms = is_graceful.then_some(GRACEFUL_DRAIN_MS);
    if let Err(error) = env.client.set_availability_within(worker, "drain", within_ms).await {
        // Whether the worker is drained is unknown. It is made active again in any case.
        env.record(format!("the drain of {worker} was not confirmed: {error}"));
    }
    env.hold_until(until).await;
    let activate = async || env.client.set_availability(worker, "active").await;
    Patience::new(ACTIVATE_TIMEOUT, POLL_INTERVAL).retry(activate).await?;
    env.causes.end(cause);
    Ok(())
}

pub(super) fn link_rules(fault: &Fault) -> LinkRules {
    match fault {
        Fault::Cut(partition, Direction::Both) | Fault::Bridge(partition) => {
            both_ways(&partition.left, &partition.right, LinkRule::Cut)
        }
        Fault::Cut(partition, Direction::LeftToRight) => one_way(&partition.left, &partition.right, LinkRule::Cut),
        Fault::Cut(partition, Direction::RightToLeft) => one_way(&partition.right, &partition.left, LinkRule::Cut),
        Fault::Delay(partition, ms) => both_ways(&partition.left, &partition.right, delay_rule(*ms)),
        _ => LinkRules::new(),
    }
}
