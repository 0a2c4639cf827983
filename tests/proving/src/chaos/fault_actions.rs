//! The actions of faults on single members: kill, freeze, fill the disk, disconnect, drain. Each action undoes its
//! fault when its time is over.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use goat_system::clock::now_ms;
use goat_testcluster::cluster::network_proxy::LinkRule;
use goat_testcluster::cluster::{Condition, daemons, tracer, volumes};
use tokio::time::Instant;

use super::causes::CauseKind;
use super::environment::{Environment, UnexpectedExit};
use super::fault::{Direction, Fault};
use super::network_conditions::{LinkRules, both_ways, delay_rule, one_way};

/// Time in which a program may still exit because of a full disk, after the disk has space again.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time limit for making a worker active again.
const ACTIVATE_TIMEOUT: Duration = Duration::from_secs(5);

impl Environment<'_> {
    pub(super) async fn kill_managers(&self, names: &[String], until: Instant) -> anyhow::Result<()> {
        let causes: Vec<_> = names.iter().map(|name| self.causes.begin(CauseKind::Manager, name)).collect();
        for name in names {
            if let Err(error) = self.cluster.kill(name, false).await {
                self.record(format!("{name}: {error}"));
            }
        }
        self.hold_until(until).await;
        for name in names.iter().filter(|name| self.state().members.contains(*name)) {
            if let Err(error) = self.cluster.start(name).await {
                self.record(format!("{name}: {error}"));
            }
        }
        causes.into_iter().for_each(|cause| self.causes.end(cause));
        Ok(())
    }

    pub(super) async fn freeze(&self, name: &str, kind: CauseKind, until: Instant) -> anyhow::Result<()> {
        let cause = self.causes.begin(kind, name);
        self.cluster.freeze(name).await?;
        self.hold_until(until).await;
        self.cluster.thaw(name).await?;
        self.causes.end(cause);
        Ok(())
    }

    pub(super) async fn fail_fsync(&self, name: &str, until: Instant) -> anyhow::Result<()> {
        let status = self.cluster.status().await;
        let pid = status.iter().find(|member| member.name == name).and_then(|member| member.pid);
        let cause = self.causes.begin(CauseKind::Disk, name);
        let mut strace = tracer::attach(pid.with_context(|| format!("{name} is not running"))?).await?;
        self.hold_until(until).await;
        tracer::detach(&mut strace).await?;
        self.restart_if_exited(name).await?;
        self.causes.end(cause);
        Ok(())
    }

    pub(super) async fn fill_manager_disk(&self, name: &str, until: Instant) -> anyhow::Result<()> {
        let layout = self.cluster.layout();
        let dir = layout.data_dir(layout.find(name)?);
        self.fill_disk(&dir, (CauseKind::Disk, name), until).await?;
        self.restart_if_exited(name).await
    }

    pub(super) async fn fill_agent_disk(&self, name: &str, until: Instant) -> anyhow::Result<()> {
        let layout = self.cluster.layout();
        let dir = layout.data_dir(layout.find(name)?);
        let cause = self.causes.begin(CauseKind::Disk, name);
        self.fill_disk(&dir, (CauseKind::Agent, name), until).await?;
        self.restart_if_exited(name).await?;
        self.causes.end(cause);
        Ok(())
    }

    pub(super) async fn fill_daemon_disk(&self, worker: &str, until: Instant) -> anyhow::Result<()> {
        let dir = daemons::data_root(self.cluster.layout(), number(worker)?);
        self.fill_disk(&dir, (CauseKind::DaemonOnly, worker), until).await
    }

    async fn fill_disk(&self, dir: &Path, (kind, member): (CauseKind, &str), until: Instant) -> anyhow::Result<()> {
        let cause = self.causes.begin(kind, member);
        volumes::fill(dir, 0)?;
        self.hold_until(until).await;
        volumes::empty(dir)?;
        self.causes.end(cause);
        Ok(())
    }

    /// Restarts a member that exited because its disk failed. A member may exit then, or keep running.
    async fn restart_if_exited(&self, name: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while Instant::now() < deadline {
            for member in self.cluster.status().await.into_iter().filter(|member| member.name == name) {
                if let Condition::Ended(status) = member.condition {
                    self.record(format!("{name} exited by itself ({status}) and is restarted"));
                    self.state().exits.push(UnexpectedExit { name: name.to_owned(), status, at_ms: now_ms() });
                    return Ok(self.cluster.start(name).await?);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) async fn kill_agent(&self, name: &str, until: Instant) -> anyhow::Result<()> {
        let cause = self.causes.begin(CauseKind::Agent, name);
        self.cluster.kill(name, false).await?;
        self.hold_until(until).await;
        self.cluster.start(name).await?;
        self.causes.end(cause);
        Ok(())
    }

    /// Kills the agent, its watchdog, every container and the daemon, like a power failure of the machine.
    pub(super) async fn kill_machine(&self, name: &str, until: Instant) -> anyhow::Result<()> {
        let daemon = daemon_of(name);
        let cause = self.causes.begin(CauseKind::Machine, name);
        let killed = self.cluster.kill(name, true).await;
        self.cluster.kill(&daemon, false).await?;
        daemons::power_off(self.cluster.layout(), number(name)?).await;
        killed?;
        self.hold_until(until).await;
        self.cluster.start(&daemon).await?;
        self.cluster.start(name).await?;
        self.causes.end(cause);
        Ok(())
    }

    pub(super) async fn end_daemon(&self, worker: &str, is_graceful: bool, until: Instant) -> anyhow::Result<()> {
        let daemon = daemon_of(worker);
        let kind = if self.is_live_restore { CauseKind::DaemonOnly } else { CauseKind::DaemonAndContainers };
        let cause = self.causes.begin(kind, worker);
        let result = match is_graceful {
            true => self.cluster.stop(&daemon).await,
            false => self.cluster.kill(&daemon, false).await,
        };
        if let Err(error) = result {
            self.record(format!("{daemon}: {error}"));
        }
        self.hold_until(until).await;
        self.cluster.start(&daemon).await?;
        // Without live-restore, the daemon ends the remaining containers while it starts.
        self.wait_for_daemon(worker).await?;
        self.causes.end(cause);
        Ok(())
    }

    pub(super) async fn freeze_daemon(&self, worker: &str, until: Instant) -> anyhow::Result<()> {
        let daemon = daemon_of(worker);
        let cause = self.causes.begin(CauseKind::DaemonOnly, worker);
        self.cluster.freeze(&daemon).await?;
        self.hold_until(until).await;
        self.cluster.thaw(&daemon).await?;
        self.wait_for_daemon(worker).await?;
        self.causes.end(cause);
        Ok(())
    }

    async fn wait_for_daemon(&self, worker: &str) -> anyhow::Result<()> {
        Ok(daemons::wait_until_ready(self.cluster.layout(), number(worker)?).await?)
    }

    pub(super) async fn disturb_links(&self, nth: usize, fault: &Fault, until: Instant) -> anyhow::Result<()> {
        let rules = link_rules(fault);
        let mut affected: Vec<&String> = rules.iter().flat_map(|((from, to), _)| [from, to]).collect();
        affected.sort();
        affected.dedup();
        let causes: Vec<_> = affected.into_iter().map(|name| self.causes.begin(CauseKind::Links, name)).collect();
        self.network.change(self.cluster.links(), nth, rules);
        self.hold_until(until).await;
        self.network.change(self.cluster.links(), nth, Vec::new());
        causes.into_iter().for_each(|cause| self.causes.end(cause));
        Ok(())
    }

    /// Sets a machine's clock wrong by several days. In this time, the machine and the others reject each other's
    /// certificates.
    pub(super) async fn set_far_clock(&self, name: &str, days: i64, until: Instant) -> anyhow::Result<()> {
        const DAY_MS: i64 = 24 * 3_600_000;
        let cause = self.causes.begin(CauseKind::Links, name);
        self.clocks.step(name, days * DAY_MS)?;
        self.hold_until(until).await;
        self.clocks.step(name, 0)?;
        self.causes.end(cause);
        Ok(())
    }

    pub(super) async fn drain(&self, worker: &str, until: Instant) -> anyhow::Result<()> {
        let cause = self.causes.begin(CauseKind::Drain, worker);
        if let Err(error) = self.client.set_availability(worker, "drain").await {
            // Whether the worker is drained is unknown. It is made active again in any case.
            self.record(format!("the drain of {worker} was not confirmed: {error}"));
        }
        self.hold_until(until).await;
        let deadline = Instant::now() + ACTIVATE_TIMEOUT;
        loop {
            match self.client.set_availability(worker, "active").await {
                Ok(_) => break,
                Err(error) if Instant::now() >= deadline => return Err(error.into()),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
        self.causes.end(cause);
        Ok(())
    }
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

pub(super) fn daemon_of(worker: &str) -> String {
    worker.replacen('w', "d", 1)
}

pub(super) fn number(worker: &str) -> anyhow::Result<u8> {
    worker[1..].parse().with_context(|| format!("the name {worker} contains no number"))
}
