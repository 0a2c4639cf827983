//! Injects random faults into a cluster while clients write. The seed determines the order. After each fault everything
//! is healed, and a write must be accepted.

mod fault;
mod membership;

use std::time::Duration;

use anyhow::Context as _;
use goat_testcluster::cluster::{Condition, tracer};
use goat_testcluster::patience::Patience;
use goat_testcluster::{Client, Cluster};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::committed_log::CommittedLog;
use crate::history::HistoryRecorder;

pub use fault::{FAULTS, Fault, Target};

/// Time limit for the next accepted write after healing, and for a membership change.
const TIMEOUT: Duration = Duration::from_secs(20);
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The cluster under test with its random generator and the records so far.
#[derive(Debug)]
pub struct FaultInjector<'a> {
    pub cluster: &'a Cluster,
    pub client: Client,
    pub recorder: HistoryRecorder,
    pub rng: StdRng,
    /// Managers that are members of the cluster; the others are spare.
    pub members: Vec<String>,
    pub committed_log: CommittedLog,
    /// Time at which a log was last read. It must be read again before managers purge newer entries.
    pub log_read_at: Instant,
    /// All faults and observations.
    pub events: Vec<String>,
}

impl<'a> FaultInjector<'a> {
    pub fn new(cluster: &'a Cluster, client: Client, recorder: HistoryRecorder, seed: u64) -> Self {
        Self {
            cluster,
            client,
            recorder,
            rng: StdRng::seed_from_u64(seed),
            members: cluster.layout().first_managers().map(|member| member.name()).collect(),
            committed_log: CommittedLog::default(),
            log_read_at: Instant::now(),
            events: Vec::new(),
        }
    }

    pub fn record(&mut self, text: impl Into<String>) {
        self.events.push(format!("+{:.3} {}", self.recorder.now_us() as f64 / 1e6, text.into()));
    }

    /// Runs one random fault until the cluster accepts writes again.
    pub async fn run_random_fault(&mut self) -> anyhow::Result<()> {
        let fault = *FAULTS.choose(&mut self.rng).expect("the list of faults is not empty");
        let duration = Duration::from_millis(self.rng.random_range(150..2_500));
        if matches!(fault, Fault::Demote | Fault::Replace(_) | Fault::Resize) {
            self.wait_until_all_vote().await?;
        }
        self.inject(fault, duration).await.with_context(|| format!("{fault:?}"))?;
        let since_us = self.recorder.now_us();
        self.wait_for_write(since_us).await.with_context(|| format!("after {fault:?}"))?;
        let pause = Duration::from_millis(self.rng.random_range(100..1_500));
        tokio::time::sleep(pause).await;
        Ok(())
    }

    async fn inject(&mut self, fault: Fault, duration: Duration) -> anyhow::Result<()> {
        let names = match fault {
            Fault::Kill(target)
            | Fault::Freeze(target)
            | Fault::Isolate(target)
            | Fault::CutOutgoing(target)
            | Fault::CutIncoming(target)
            | Fault::CutClients(target)
            | Fault::FailFsync(target)
            | Fault::Replace(target) => self.select(target).await?,
            Fault::Demote => self.select(Target::Follower).await?,
            Fault::Partition => {
                let from = self.rng.random_range(1..self.members.len());
                self.shuffled()[from..].to_vec()
            }
            Fault::TransferLeader | Fault::Resize => Vec::new(),
        };
        self.record(format!("{fault:?} {} for {} ms", names.join(" "), duration.as_millis()));
        match fault {
            Fault::Kill(_) => self.kill(&names, duration).await,
            Fault::Freeze(_) => self.freeze(&names, duration).await,
            Fault::FailFsync(_) => self.fail_fsync(&names[0], duration).await,
            Fault::TransferLeader => self.transfer().await,
            Fault::Demote => self.demote(&names[0]).await,
            Fault::Replace(_) => self.replace(&names[0]).await,
            Fault::Resize => self.resize().await,
            _ => self.cut(fault, &names, duration).await,
        }
    }

    fn shuffled(&mut self) -> Vec<String> {
        let mut names = self.members.clone();
        names.shuffle(&mut self.rng);
        names
    }

    /// Returns the names of the managers that a fault affects.
    pub async fn select(&mut self, target: Target) -> anyhow::Result<Vec<String>> {
        let leader = self.leader().await?;
        let order = self.shuffled();
        Ok(match target {
            Target::Leader => vec![leader],
            Target::Follower => order.into_iter().filter(|name| *name != leader).take(1).collect(),
            Target::Majority => order.into_iter().take(self.members.len() / 2 + 1).collect(),
            Target::All => order,
        })
    }

    async fn leader(&self) -> anyhow::Result<String> {
        let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
        loop {
            // A manager that has just lost its leadership may not know the next leader.
            let leader = self.client.status().await?.leader;
            if !leader.is_empty() {
                return Ok(leader);
            }
            patience.pause("there is no leader").await?;
        }
    }

    async fn kill(&mut self, names: &[String], duration: Duration) -> anyhow::Result<()> {
        for name in names {
            self.cluster.kill(name, false).await?;
        }
        for name in names {
            self.read_log(name)?;
        }
        tokio::time::sleep(duration).await;
        for name in names {
            self.cluster.start(name).await?;
        }
        Ok(())
    }

    /// Reads the log of a stopped manager.
    pub fn read_log(&mut self, name: &str) -> anyhow::Result<()> {
        self.committed_log.add(name, &self.cluster.layout().data_dir_of(name)?)?;
        self.log_read_at = Instant::now();
        Ok(())
    }

    /// Restarts a manager to read its log.
    pub async fn restart_to_read_log(&mut self, name: &str) -> anyhow::Result<()> {
        self.cluster.kill(name, false).await?;
        self.read_log(name)?;
        Ok(self.cluster.start(name).await?)
    }

    async fn freeze(&mut self, names: &[String], duration: Duration) -> anyhow::Result<()> {
        for name in names {
            self.cluster.freeze(name).await?;
        }
        tokio::time::sleep(duration).await;
        for name in names {
            self.cluster.thaw(name).await?;
        }
        Ok(())
    }

    async fn cut(&mut self, fault: Fault, names: &[String], duration: Duration) -> anyhow::Result<()> {
        let one_way = self.rng.random_bool(0.5);
        for name in names {
            if matches!(fault, Fault::CutClients(_)) {
                self.cluster.cut(name, "client", one_way)?;
                continue;
            }
            for other in self.members.iter().filter(|other| !names.contains(other)) {
                match fault {
                    Fault::CutOutgoing(_) => self.cluster.cut(name, other, true)?,
                    Fault::CutIncoming(_) => self.cluster.cut(other, name, true)?,
                    _ => self.cluster.cut(name, other, false)?,
                }
            }
        }
        tokio::time::sleep(duration).await;
        self.cluster.heal()?;
        Ok(())
    }

    async fn fail_fsync(&mut self, name: &str, duration: Duration) -> anyhow::Result<()> {
        let pid = self.cluster.pid(name).await;
        let mut strace = match tracer::attach(pid.with_context(|| format!("{name} is not running"))?).await {
            Ok(strace) => strace,
            Err(error) => {
                self.record(format!("fsync could not be made to fail: {error}"));
                return Ok(());
            }
        };
        tokio::time::sleep(duration).await;
        tracer::detach(&mut strace).await?;
        // The manager exits if it had anything to write.
        if self.cluster.wait_for_exit(name, Patience::new(EXIT_TIMEOUT, POLL_INTERVAL)).await.is_some() {
            self.cluster.start(name).await?;
        }
        Ok(())
    }

    async fn transfer(&mut self) -> anyhow::Result<()> {
        // The transfer may be refused for good reasons, for example under load. Only its effect on clients matters.
        match self.client.transfer_leader("").await {
            Ok(reply) => self.record(format!("{} is the leader now, term {}", reply.leader, reply.term)),
            Err(error) => self.record(format!("the leadership was not transferred: {error}")),
        }
        Ok(())
    }

    /// Waits until a write that was sent after `since_us` is accepted, and checks that all managers are running.
    pub async fn wait_for_write(&mut self, since_us: u64) -> anyhow::Result<()> {
        let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
        while !self.recorder.has_acknowledged_since(since_us) {
            patience.pause(format!("no write was accepted within {} s", TIMEOUT.as_secs())).await?;
        }
        self.check_all_running().await
    }

    /// Checks that no member has exited by itself.
    pub async fn check_all_running(&self) -> anyhow::Result<()> {
        for member in self.cluster.status().await {
            let is_member = self.members.contains(&member.name);
            if let Condition::Ended(status) = member.condition
                && is_member
            {
                let log = self.cluster.layout().log_path(&member.name);
                anyhow::bail!("{} exited by itself ({status}); see {}", member.name, log.display());
            }
        }
        Ok(())
    }
}
