//! `goat-manager init --from-snapshot`: recreates the cluster from a saved file after all managers were lost with their
//! data. Its workers return by themselves, since the cluster keeps its id and certificates and continues with a higher
//! term.
//!
//! ```text
//! read and check the file ─► no manager runs any more? ─► mark the directory ─► one synced batch ─► install the rows
//!                                                         └─► credentials, which mark the directory as complete
//! ```
//! The command may be interrupted anywhere and repeated.

mod jobs;

use std::fmt;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use futures::future::join_all;
use goat_core::archive::{self, LoadedSnapshot, SnapshotHeader};
use goat_core::codec;
use goat_core::model::{ClusterId, Manager};
use goat_core::state::command::{Action, Command, Outcome};
use goat_core::state::{LogPosition, State};
use goat_raft_store::{EntryId, Member, StoreRestore};
use goat_system::clock;
use goat_tls::{Role, Transport};

use super::check::Report;
use super::recover::{INDEXES_SKIPPED, term_after};
use crate::cluster::bootstrap::{already_claimed, write_credentials};
use crate::cluster::join::NewManager;
use crate::raft::ManagerIdentity;
use crate::raft::machine::{Machine, View};
use crate::raft::transport::peers::{Peers, fetch_progress};
use crate::security;
use crate::security::issue::issue;
use jobs::AffectedJobs;

/// Manager ids start at a random offset, so that two clusters created from one file by mistake do not share an id.
const RANDOM_ID_RANGE: u64 = 1_000;
const READ_BYTES: usize = 256 << 10;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The result of a restore, for the user.
#[derive(Debug)]
pub struct RestoreSummary {
    file: PathBuf,
    head: SnapshotHeader,
    own: u64,
    name: String,
    cluster: ClusterId,
    removed: Vec<Manager>,
    jobs: AffectedJobs,
    merged_directories: Vec<String>,
}

/// Creates a cluster of one manager from the file. `client`: the file for the first user's credentials.
///
/// # Errors
/// If the file or the directory cannot be used. An unusable file changes nothing.
pub async fn restore(manager: &NewManager, file: &Path, client: &Path) -> anyhow::Result<RestoreSummary> {
    let (path, is_plaintext) = (file.to_path_buf(), manager.is_plaintext);
    let loaded = tokio::task::spawn_blocking(move || load(&path, is_plaintext)).await??;
    let cluster = loaded.state.cluster_id().context("its state has no cluster id")?;
    let own = target_identity(&manager.data_dir, cluster, &loaded.state)?;
    ensure_no_manager_runs(&loaded.state, cluster).await?;
    let removed = loaded.state.managers().filter(|manager| manager.is_member()).cloned().collect();
    let jobs = AffectedJobs::of(&loaded.state, clock::now_ms());
    let merged_directories = merged_directories(&loaded.state);
    let (state, head) = (loaded.state, loaded.header);
    let (dir, member) = (manager.data_dir.clone(), manager.clone());
    let (rows, applied) = (loaded.rows, EntryId { term: head.term, index: head.index });
    let state = tokio::task::spawn_blocking(move || -> anyhow::Result<State> {
        if !own.is_claimed {
            own.identity.claim(&dir)?;
        }
        if !goat_raft_store::has_log(&dir)? {
            write_store(&dir, &rows, applied, &own.identity, &member, &state)?;
        } else if member.is_plaintext {
            // In plaintext there are no credentials to mark the directory as complete; only the log shows it.
            return Err(already_claimed(&dir, own.identity));
        }
        install_rows(&dir, own.identity)?;
        Ok(state)
    });
    let state = state.await??;
    if let Some(security) = state.security() {
        write_credentials(security, own.identity, &manager.data_dir, client)?;
    }
    let (name, file) = (manager.name.clone(), file.to_path_buf());
    Ok(RestoreSummary { file, head, own: own.identity.id, name, cluster, removed, jobs, merged_directories })
}

/// Names the writable volumes that get files of a project. Their nodes take an earlier revision for a rollback.
fn merged_directories(state: &State) -> Vec<String> {
    let mut names = Vec::new();
    for spec in state.services().map(|service| &service.spec) {
        for mount in spec.mounts.iter().filter(|mount| !mount.read_only) {
            if spec.files.iter().any(|file| file.is_archive && file.target == mount.target) {
                names.push(format!("{:?} of {}", mount.target, spec.name));
            }
        }
    }
    names
}

fn load(path: &Path, is_plaintext: bool) -> anyhow::Result<LoadedSnapshot> {
    let shown = path.display();
    let file = File::open(path).with_context(|| format!("cannot open {shown}"))?;
    let loaded = archive::load(BufReader::with_capacity(READ_BYTES, file)).with_context(|| shown.to_string())?;
    match (loaded.state.security(), is_plaintext) {
        (None, false) => bail!("{shown} is from a cluster without encryption: use --plaintext here too"),
        (Some(_), true) => bail!("{shown} is from an encrypted cluster: leave out --plaintext"),
        _ => Ok(loaded),
    }
}

/// The identity for this manager: a new one, or that of an interrupted restore.
#[derive(Debug, Clone, Copy)]
struct TargetIdentity {
    identity: ManagerIdentity,
    is_claimed: bool,
}

fn target_identity(dir: &Path, cluster: ClusterId, state: &State) -> anyhow::Result<TargetIdentity> {
    let first_free = state.next_free_manager_id();
    let Some(identity) = ManagerIdentity::of(dir)? else {
        goat_raft_store::check_uninitialized(dir)?;
        let id = first_free.saturating_add(rand::random::<u64>() % RANDOM_ID_RANGE);
        return Ok(TargetIdentity { identity: ManagerIdentity { id, cluster }, is_claimed: false });
    };
    let is_begun = identity.cluster == cluster && identity.id >= first_free && !security::path(dir).exists();
    if is_begun { Ok(TargetIdentity { identity, is_claimed: true }) } else { Err(already_claimed(dir, identity)) }
}

/// Fails if one of the cluster's managers still runs: there is a better way then, and two clusters with one id would
/// compete for the workers.
async fn ensure_no_manager_runs(state: &State, cluster: ClusterId) -> anyhow::Result<()> {
    let transport = match state.security() {
        None => Transport::plaintext(),
        // The certificate has the manager role, which is required to ask for the progress, but no valid id.
        Some(security) => Transport::new(issue(security, cluster, Role::Manager, "0")?)?,
    };
    let peers = Peers::new(transport, None);
    let members: Vec<&Manager> = state.managers().filter(|manager| manager.is_member()).collect();
    let replies = join_all(members.iter().map(|manager| fetch_progress(&peers, 0, &manager.address))).await;
    let own = cluster.to_string();
    let alive =
        members.iter().zip(replies).find(|(_, reply)| reply.as_ref().is_some_and(|reply| reply.cluster_id == own));
    if let Some((manager, _)) = alive {
        bail!(
            "a manager of cluster {own} runs at {}, and this command is only for the loss of all managers. Restore \
             services with `goatctl operator snapshot restore`; if a majority is lost permanently, see `goat-manager \
             recover`",
            manager.address
        );
    }
    Ok(())
}

fn write_store(
    dir: &Path,
    rows: &[archive::Row],
    applied: EntryId,
    identity: &ManagerIdentity,
    manager: &NewManager,
    state: &State,
) -> anyhow::Result<()> {
    let now_ms = clock::now_ms();
    // The term grows with the wall clock, so that a later restore from the same file gets a higher one.
    let term = term_after(applied.term, now_ms).max(now_ms);
    let skipped = now_ms.saturating_mul(1_000).saturating_sub(state.newest_version().0).max(INDEXES_SKIPPED);
    let (name, address) = (manager.name.clone(), manager.address.clone());
    let action = Action::BootstrapFromSnapshot {
        id: identity.id,
        name: name.clone(),
        address: address.clone(),
        skip_versions: skipped,
    };
    let command = Command { now_ms, request: None, action };
    // Applied to a copy first, since an entry in the log cannot be undone.
    let mut trial = State::from_rows(rows.iter().map(|(key, value)| (key, value)))?;
    if let (Outcome::Refused(refusal), _) =
        trial.apply(LogPosition { index: applied.index + 1, term }, &command, &mut Vec::new())
    {
        return Err(refusal.into());
    }
    let store_restore = StoreRestore {
        last: applied,
        term,
        member: Member { name, address },
        commands: vec![codec::encode(&command).into()],
    };
    goat_raft_store::restore(dir, rows.iter().map(|(key, value)| (&**key, &**value)), store_restore)?;
    Ok(())
}

/// Installs the rows, as the first start would, and reads everything back.
fn install_rows(dir: &Path, identity: ManagerIdentity) -> anyhow::Result<()> {
    let options = goat_raft_store::Options {
        dir: dir.to_path_buf(),
        identity: identity.identity(),
        ..goat_raft_store::Options::default()
    };
    drop(goat_raft_store::open(options, Machine::new(View::new()))?);
    let report = check_when_closed(dir)?;
    ensure!(report.is_healthy(), "{} is damaged: {}", dir.display(), report.problems.join("; "));
    Ok(())
}

/// Checks the directory. The store's own threads may keep it locked for a moment.
fn check_when_closed(dir: &Path) -> anyhow::Result<Report> {
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    loop {
        match super::check::check(dir) {
            Err(goat_raft_store::Error::Locked { .. }) if Instant::now() < deadline => {
                std::thread::sleep(POLL_INTERVAL)
            }
            check_when_closed => return Ok(check_when_closed?),
        }
    }
}

impl fmt::Display for RestoreSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { head, own, name, cluster, .. } = self;
        let made = UNIX_EPOCH + Duration::from_millis(head.created_at_ms);
        let made = humantime::format_rfc3339_seconds(made);
        writeln!(f, "cluster {cluster} restored from {}: manager {name}, number {own}", self.file.display())?;
        writeln!(
            f,
            "as of:        {made}, index {} of term {}, by manager {}",
            head.index, head.term, head.created_by
        )?;
        writeln!(f, "kept:         {} services, {} tasks, {} nodes;", head.services, head.tasks, head.nodes)?;
        writeln!(f, "              the cluster's id, certificate authorities, join tokens, responses to requests")?;
        for old in &self.removed {
            writeln!(f, "removed:      manager {} (number {}) at {}, permanently", old.name, old.id, old.address)?;
        }
        write!(f, "{}", self.jobs)?;
        for directory in &self.merged_directories {
            writeln!(
                f,
                "warning:      files that a later `apply` has sent to {directory} are rolled back. What the program has\n\
                 \x20             written into them goes to .goat-kept there; copy it back after you have repeated that `apply`"
            )?;
        }
        write!(
            f,
            "lost:         all later changes. Tasks that workers still run continue if a service needs them, and are stopped\n\
             \x20             otherwise; no task is started before every worker has reported its tasks"
        )
    }
}
