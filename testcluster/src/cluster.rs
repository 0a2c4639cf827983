//! One cluster of real processes: starts, stops, kills, freezes and isolates its members by name.
//!
//! Everything that it starts is stopped by [`Cluster::down`], or by the next supervisor of the directory if the
//! previous one was killed (`pid_file`, `leftovers`).

pub mod daemons;
pub mod directory;
pub mod disk_images;
mod disturb;
pub mod echo;
pub mod launch;
pub mod layout;
pub mod leftovers;
pub mod load_balancer;
mod membership;
pub mod network_proxy;
pub mod options;
pub mod pid_file;
pub mod process;
pub mod programs;
pub mod registry;
pub mod runtime;
pub mod slow_disk;
pub mod subnet;
pub mod tracer;
pub mod volumes;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::fcntl::Flock;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::Error;
use crate::client::Client;
use crate::patience::Patience;
use launch::Launch;
use layout::{Layout, Member, Part};
use network_proxy::NetworkProxy;
use options::check;
use pid_file::PidFile;
use process::Running;
use subnet::{SubnetLock, take_subnet};

pub(crate) use membership::{JOIN_TIMEOUT, empty};
pub use options::Options;

/// A leader transfers leadership before it exits; a worker exits immediately.
pub(crate) const STOP_GRACE: Duration = Duration::from_secs(8);
/// Docker first stops its containers, which have 10 s by default, and allows itself 5 s more.
const DAEMON_STOP_GRACE: Duration = Duration::from_secs(20);

/// The state of a member's process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    Running,
    #[serde(rename = "paused")]
    Frozen,
    /// Stopped or killed on request.
    Stopped,
    /// The process exited by itself; the text has its exit status.
    Ended(String),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MemberStatus {
    pub name: String,
    pub condition: Condition,
    pub pid: Option<i32>,
    pub address: String,
}

/// A running cluster. All methods can be called concurrently; changes to members are serialized.
#[derive(Debug)]
pub struct Cluster {
    layout: Layout,
    options: Options,
    links: NetworkProxy,
    members: Mutex<BTreeMap<String, Running>>,
    pid_file: Mutex<PidFile>,
    is_ready: AtomicBool,
    _subnet: SubnetLock,
    _lock: Flock<File>,
}

impl Cluster {
    /// Clears the directory and starts all members except the spare managers. Returns when the managers have formed a
    /// group and the workers are started.
    pub async fn up(mut options: Options) -> Result<Self, Error> {
        check(&options)?;
        options.dir = directory::create(&options.dir)?;
        let lock = directory::lock(&options.dir)?;
        directory::clear(&options.dir).await?;
        let subnet = take_subnet()?;
        let layout = Layout {
            dir: options.dir.clone(),
            subnet: subnet.subnet,
            managers: options.managers + options.spares,
            spares: options.spares,
            workers: options.workers,
            runtime: options.runtime,
            front: options.front,
            is_direct: options.is_direct,
            has_daemons: options.daemons.is_some(),
            docker_host: options.docker_host.clone(),
        };
        directory::create_subdirectories(&layout, options.is_backed_up)?;
        layout.save()?;
        volumes::mount_all(&layout, &options)?;
        disturb::prepare_disks(&layout, &mut options)?;
        let cluster = Self {
            links: NetworkProxy::new(layout.clone()),
            members: Mutex::default(),
            pid_file: Mutex::new(PidFile::open(&options.dir)?),
            layout,
            options,
            is_ready: AtomicBool::new(false),
            _subnet: subnet,
            _lock: lock,
        };
        match cluster.start_all().await {
            Ok(()) => Ok(cluster),
            Err(error) => {
                cluster.down(true).await?;
                Err(error)
            }
        }
    }

    async fn start_all(&self) -> Result<(), Error> {
        if self.layout.has_daemons {
            for n in 1..=self.layout.workers {
                daemons::prepare(&self.layout, self.options.daemons.unwrap_or_default(), n).await?;
                self.start(&Part::Daemon(n).name()).await?;
            }
            daemons::provide_images(&self.layout, &self.options.binaries).await?;
        }
        self.start_managers().await?;
        self.start_workers().await
    }

    pub const fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The directory of GOAT's programs.
    pub fn binaries(&self) -> &Path {
        &self.options.binaries
    }

    /// Marks the cluster as ready, for clients that wait for it.
    pub fn set_ready(&self) {
        self.is_ready.store(true, Ordering::SeqCst);
    }

    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::SeqCst)
    }

    pub const fn links(&self) -> &NetworkProxy {
        &self.links
    }

    pub fn client(&self) -> Result<Client, Error> {
        Client::new(&self.layout.addresses(), &self.layout.credentials())
    }

    /// Starts a stopped member.
    pub async fn start(&self, name: &str) -> Result<(), Error> {
        self.start_from(&self.options.binaries, name).await
    }

    /// Starts a stopped member with the programs of another directory.
    pub async fn start_from(&self, binaries: &Path, name: &str) -> Result<(), Error> {
        self.start_with(Launch { binaries, is_moved: false }, name).await
    }

    /// Starts a stopped worker at its second address.
    pub async fn start_moved(&self, name: &str) -> Result<(), Error> {
        self.start_with(Launch { binaries: &self.options.binaries, is_moved: true }, name).await
    }

    async fn start_with(&self, launch: Launch<'_>, name: &str) -> Result<(), Error> {
        let part = self.layout.part(name)?;
        if let Part::Daemon(n) = part {
            daemons::wait_for_containerd_exit(&self.layout, n).await;
        }
        let mut members = self.members.lock().await;
        if let Some(running) = members.get_mut(name)
            && running.ended().is_none()
        {
            return Err(Error::failed(format!("{name} is already running as process {}", running.id.pid)));
        }
        let (program, args) = match part {
            Part::Member(member) => launch::command(&self.layout, &self.options, launch, member),
            Part::Daemon(n) => daemons::command(&self.layout, self.options.daemons.unwrap_or_default(), n),
        };
        if let Some(member) = part.member() {
            self.open_link(member).await?;
        }
        let running = Running::start(&program, &args, self.options.env_of(name), &self.layout.log_path(name))?;
        self.pid_file.lock().await.add(running.id.clone())?;
        members.insert(name.to_owned(), running);
        Ok(())
    }

    async fn open_link(&self, member: Member) -> Result<(), Error> {
        if self.layout.is_direct { Ok(()) } else { self.links.open(member).await }
    }

    /// Kills a member with SIGKILL. With `with_tasks`, also kills a worker's containers or processes, as if its machine
    /// had failed.
    pub async fn kill(&self, name: &str, with_tasks: bool) -> Result<(), Error> {
        let part = self.layout.part(name)?;
        if with_tasks && !matches!(part, Part::Member(Member::Worker(_))) {
            return Err(Error::usage(format!("{name} is not a worker and has no tasks; omit --with-tasks")));
        }
        self.take(name).await?.kill().await?;
        if let Some(member) = part.member() {
            self.links.close(member).await;
            if with_tasks {
                leftovers::kill(&self.layout, member).await?;
            }
        }
        Ok(())
    }

    /// Stops a member with SIGTERM. A worker's tasks keep running.
    pub async fn stop(&self, name: &str) -> Result<(), Error> {
        let part = self.layout.part(name)?;
        let grace = if part.member().is_some() { STOP_GRACE } else { DAEMON_STOP_GRACE };
        let in_time = self.take(name).await?.stop(grace).await?;
        if let Some(member) = part.member() {
            self.links.close(member).await;
        }
        if in_time {
            return Ok(());
        }
        let log = self.layout.log_path(name);
        Err(Error::failed(format!(
            "{name} did not exit within {} s and was killed; see {}",
            grace.as_secs(),
            log.display()
        )))
    }

    /// Suspends a member's process.
    pub async fn freeze(&self, name: &str) -> Result<(), Error> {
        self.signal(name, Signal::SIGSTOP).await
    }

    /// Resumes a suspended member.
    pub async fn thaw(&self, name: &str) -> Result<(), Error> {
        self.signal(name, Signal::SIGCONT).await
    }

    async fn signal(&self, name: &str, signal: Signal) -> Result<(), Error> {
        self.layout.part(name)?;
        let mut members = self.members.lock().await;
        match members.get_mut(name).map(|running| (running.ended().is_none(), running)) {
            Some((true, running)) => running.signal(signal),
            _ => Err(not_running(name)),
        }
    }

    async fn take(&self, name: &str) -> Result<Running, Error> {
        let mut members = self.members.lock().await;
        let mut running = members.remove(name).ok_or_else(|| not_running(name))?;
        if running.ended().is_none() { Ok(running) } else { Err(not_running(name)) }
    }

    pub async fn status(&self) -> Vec<MemberStatus> {
        let mut members = self.members.lock().await;
        let statuses = self.layout.parts().map(|part| {
            let name = part.name();
            let (condition, pid) = match members.get_mut(&name) {
                None => (Condition::Stopped, None),
                Some(running) => match running.ended() {
                    Some(how) => (Condition::Ended(how), None),
                    None if running.is_frozen => (Condition::Frozen, Some(running.id.pid)),
                    None => (Condition::Running, Some(running.id.pid)),
                },
            };
            let address = match part {
                Part::Member(member @ Member::Manager(_)) => self.layout.advertised(member).to_string(),
                Part::Member(member @ Member::Worker(_)) => self.layout.member_ip(member).to_string(),
                Part::Daemon(n) => self.layout.daemon_dir(n).join("docker.sock").display().to_string(),
            };
            MemberStatus { name, condition, pid, address }
        });
        statuses.collect()
    }

    /// Returns the id of a member's process, or `None` if it is not running.
    pub async fn pid(&self, name: &str) -> Option<i32> {
        self.status().await.into_iter().find(|member| member.name == name)?.pid
    }

    /// Returns the exit status of a member that has exited by itself.
    pub async fn exit_status(&self, name: &str) -> Option<String> {
        self.members.lock().await.get_mut(name)?.ended()
    }

    /// Waits until a member has exited by itself, and returns its exit status. Returns `None` if it runs when the time is up.
    pub async fn wait_for_exit(&self, name: &str, patience: Patience) -> Option<String> {
        patience.retry(async || self.exit_status(name).await.ok_or(())).await.ok()
    }

    /// Stops everything that was started, and deletes the directory unless `keep`.
    pub async fn down(&self, keep: bool) -> Result<(), Error> {
        let members = std::mem::take(&mut *self.members.lock().await);
        let (daemons, mut members): (Vec<_>, Vec<_>) =
            members.into_iter().partition(|(name, _)| matches!(self.layout.part(name), Ok(Part::Daemon(_))));
        // A graceful stop is unnecessary here.
        for (_, running) in &mut members {
            running.kill().await?;
        }
        for member in self.layout.members() {
            self.links.close(member).await;
        }
        let removed = leftovers::remove_all(&self.layout).await;
        for (_, mut running) in daemons {
            running.stop(STOP_GRACE).await?;
        }
        daemons::kill_all_leftovers(&self.layout).await;
        // Containers and images of the cluster's own daemons are deleted together with the daemons.
        if !self.layout.has_daemons {
            removed?;
            echo::release_image(&self.layout).await?;
        }
        if keep { directory::close(&self.layout.dir) } else { directory::remove(&self.layout.dir) }
    }
}

fn not_running(name: &str) -> Error {
    Error::failed(format!("{name} is not running; start it with `testcluster start {name}`"))
}
