//! How members join: the first manager initializes the cluster, and all other managers and workers join it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::layout::{Member, Part};
use super::{Cluster, launch, programs};
use crate::Error;
use crate::patience::Patience;

/// The environment variable for the join token. Command lines are visible to all users.
const TOKEN: &str = "GOAT_JOIN_TOKEN";
/// Time limit of `goat-manager init` and `join`, which retry for 30 s.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(40);
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Starts the initial managers one after the other. Returns when all of them are voters.
    pub(super) async fn start_managers(&self) -> Result<(), Error> {
        for member in self.layout.first_managers() {
            self.enter(member, member == Member::Manager(1)).await?;
            self.start(&member.name()).await?;
        }
        let names: Vec<_> = self.layout.first_managers().map(Member::name).collect();
        self.wait_for_votes(&names).await
    }

    /// Joins all workers to the cluster and starts them.
    pub(super) async fn start_workers(&self) -> Result<(), Error> {
        for member in self.layout.all_workers() {
            self.enter(member, false).await?;
            self.start(&member.name()).await?;
        }
        Ok(())
    }

    /// Joins a stopped member with an empty directory, and starts it. Returns as soon as its process runs.
    pub async fn join(&self, name: &str) -> Result<(), Error> {
        let member = self.stopped_member(name).await?;
        empty(&self.layout.data_dir(member))?;
        self.enter(member, false).await?;
        self.start(name).await
    }

    /// Turns a stopped manager into a cluster with a single manager.
    pub async fn recover(&self, name: &str) -> Result<(), Error> {
        let member = self.stopped_manager(name).await?;
        let (program, args) = launch::recover(&self.layout, &self.options.binaries, member);
        finished(&program, &args, None, name).await
    }

    /// Restores the cluster from a snapshot file in the emptied directory of a stopped manager, and starts that
    /// manager.
    pub async fn restore(&self, name: &str, file: &Path) -> Result<(), Error> {
        let member = self.stopped_manager(name).await?;
        empty(&self.layout.data_dir(member))?;
        self.open_link(member).await?;
        let (program, args) = launch::restore(&self.layout, &self.options.binaries, member, file);
        finished(&program, &args, None, name).await?;
        self.start(name).await
    }

    async fn stopped_manager(&self, name: &str) -> Result<Member, Error> {
        match self.stopped_member(name).await? {
            manager @ Member::Manager(_) => Ok(manager),
            Member::Worker(_) => Err(Error::usage(format!("{name} is not a manager"))),
        }
    }

    async fn stopped_member(&self, name: &str) -> Result<Member, Error> {
        let Part::Member(member) = self.layout.part(name)? else {
            return Err(Error::usage(format!("{name} is neither a manager nor a worker")));
        };
        if self.members.lock().await.get_mut(name).is_some_and(|running| running.ended().is_none()) {
            return Err(Error::failed(format!("{name} is running; stop it first")));
        }
        Ok(member)
    }

    async fn enter(&self, member: Member, is_first: bool) -> Result<(), Error> {
        self.open_link(member).await?;
        let binaries = &self.options.binaries;
        let ((program, args), token) = match is_first {
            true => (launch::init(&self.layout, binaries, member), None),
            false => (launch::join(&self.layout, binaries, member), Some(self.token(member).await?)),
        };
        finished(&program, &args, token, &member.name()).await
    }

    async fn token(&self, member: Member) -> Result<String, Error> {
        let role = match member {
            Member::Manager(_) => "manager",
            Member::Worker(_) => "worker",
        };
        self.client()?.join_token(role).await
    }

    async fn wait_for_votes(&self, names: &[String]) -> Result<(), Error> {
        let client = self.client()?.with_limits(RESPONSE_TIMEOUT, RESPONSE_TIMEOUT);
        let patience = Patience::new(MEMBERS_TIMEOUT, POLL_INTERVAL);
        loop {
            let peers = client.peers().await.unwrap_or_default();
            let votes = |name: &String| {
                peers.iter().any(|peer| peer.name == *name && (peer.role == "leader" || peer.role == "follower"))
            };
            if names.iter().all(votes) {
                return Ok(());
            }
            let missing: Vec<_> = names.iter().filter(|name| !votes(name)).cloned().collect();
            let logs = self.layout.log_path(&missing[0]);
            patience.pause(format!("not voters yet: {}; see {}", missing.join(", "), logs.display())).await?;
        }
    }
}

/// Runs a command of goat-manager or goat-worker and waits until it exits.
async fn finished(program: &Path, args: &[String], token: Option<String>, name: &str) -> Result<(), Error> {
    let what = args.first().map_or("", String::as_str);
    let mut command = tokio::process::Command::new(program);
    command.envs(token.map(|token| (TOKEN, token)));
    let running = command.args(args).kill_on_drop(true).output();
    let output = tokio::time::timeout(JOIN_TIMEOUT, running)
        .await
        .map_err(|_| Error::failed(format!("`goat-manager {what}` for {name} did not exit in time")))?
        .map_err(Error::io("start", program))?;
    programs::stdout_of(&format!("`goat-manager {what}` for {name}"), &output).map(drop)
}

/// Deletes the content of a directory, but not the directory itself, since it may be a mount point.
pub(crate) fn empty(dir: &Path) -> Result<(), Error> {
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Error::io("list", dir)(error)),
    };
    for entry in entries {
        let path: PathBuf = entry.map_err(Error::io("list", dir))?.path();
        let removed = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        removed.map_err(Error::io("remove", &path))?;
    }
    Ok(())
}
