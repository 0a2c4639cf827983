//! This worker's identity and the data directory, which is locked while the agent runs.
//!
//! | file | contents | written |
//! | --- | --- | --- |
//! | `lock` | locked by the running agent | never |
//! | `node.json` | node id, cluster id | once, and again when the worker first joins |
//! | `place.json` | where the directory was when managers accepted this worker | when that changes |
//! | `session.json` | highest accepted term with the authorities trusted then, addresses of managers and other workers, the leader that only a relay has reached | soon after each change, synced |
//! | `lease.json` | the lease's deadline and the machine's boot | with each grant, unsynced |
//! | `fence/ID.json` | running leased tasks, for the watchdog (`fence`) | before each start, unsynced |
//! | `watchdog.lock` | locked by the watchdog; its process and Docker's socket | by each watchdog |
//! | `tasks/ID.json` | the journal (`journal`) | when a task runs, and when it ends |
//! | `tasks/ID.gone` | tombstones of the journal | when a task is removed |
//! | `process/ID/` | tasks of the process runtime (`runtime::process`) | |
//! | `sites.json` | routes with their keys (`network::routes`) | on each change, synced |

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::{ClusterId, NodeId};
use goat_system::clock;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::warn;

use super::durable;

const NODE_FILE: &str = "node.json";
const SESSION_FILE: &str = "session.json";

/// Interval of attempts to save the session's file on a disk that refuses it.
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The watchdog locks the file for a moment when it checks whether an agent is running.
const LOCK_TRIES: u32 = 30;
const LOCK_WAIT: Duration = Duration::from_millis(10);

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    File(#[from] durable::Error),
    #[error("another goat-worker is running with the data directory {path}; stop it, or set another data_dir")]
    InUse { path: PathBuf },
    #[error("cannot lock {path}: {source}")]
    Lock { path: PathBuf, source: io::Error },
    #[error(
        "this worker belongs to cluster {own}, but the manager to cluster {other}; use the data_dir of that cluster"
    )]
    OtherCluster { own: ClusterId, other: ClusterId },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct NodeFile {
    node_id: NodeId,
    cluster_id: Option<ClusterId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SessionFile {
    term: u64,
    /// The authorities that were trusted when `term` was accepted.
    #[serde(default)]
    authorities: Vec<String>,
    managers: Vec<String>,
    #[serde(default)]
    workers: Vec<PeerWorker>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    relayed_to: Option<String>,
}

/// Another worker, to ask if no manager answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerWorker {
    pub node: NodeId,
    /// `HOST:PORT` on which its agent listens.
    pub address: String,
}

impl SessionFile {
    /// The highest term accepted while these authorities were trusted. Other terms do not count: after a rotation of
    /// the authority, a term may have been named by a manager whose certificate is not valid any more. That manager
    /// could otherwise exclude this worker from its cluster permanently.
    fn highest_term(&self, authorities: &[String]) -> u64 {
        if self.authorities == authorities { self.term } else { 0 }
    }
}

#[derive(Debug)]
struct State {
    node: NodeFile,
    session: SessionFile,
    /// The directory's place when managers last accepted this worker.
    accepted_place: Option<DirectoryLocation>,
}

/// Returns the cluster that the worker with this data directory has joined. Needs no lock.
pub(crate) fn read_cluster(root: &Path) -> Option<ClusterId> {
    durable::read::<NodeFile>(&root.join(NODE_FILE)).ok()??.cluster_id
}

/// The open data directory.
///
/// Terms and addresses change while a lease runs out, so they take effect in memory and are saved afterwards: a slow or full disk
/// must not end leased tasks. An agent that has lost its last term is still safe, since a leader needs a quorum to accept a worker
/// and to grant a lease. Other changes come before the first lease, and block until they are on disk.
#[derive(Debug)]
pub struct Identity {
    root: PathBuf,
    place: DirectoryLocation,
    state: Mutex<State>,
    /// The contents of the session's file. Locked while that is written.
    saved_session: Mutex<SessionFile>,
    session_changed: Notify,
    _lock: Flock<File>,
}

impl Identity {
    /// Opens or creates the data directory, and locks it until the result is dropped.
    pub fn open(root: &Path) -> Result<Self, Error> {
        durable::make_dir(root)?;
        durable::make_dir(&root.join("tasks"))?;
        let lock = lock(root)?;
        let node_path = root.join(NODE_FILE);
        let node = match durable::read(&node_path)? {
            Some(node) => node,
            None => {
                let node = NodeFile { node_id: NodeId::from_bits(rand::random()), cluster_id: None };
                durable::write(&node_path, &node)?;
                node
            }
        };
        let session: SessionFile = durable::read(&root.join(SESSION_FILE))?.unwrap_or_default();
        let accepted_place = durable::read(&root.join("place.json"))?;
        Ok(Self {
            root: root.to_owned(),
            place: DirectoryLocation::of(root)?,
            saved_session: Mutex::new(session.clone()),
            state: Mutex::new(State { node, session, accepted_place }),
            session_changed: Notify::new(),
            _lock: lock,
        })
    }

    /// Returns the file without which the directory is no longer this node's.
    pub fn file(&self) -> PathBuf {
        self.root().join(NODE_FILE)
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn node_id(&self) -> NodeId {
        self.state.lock().node.node_id
    }

    /// `None` until the worker has joined a cluster.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.state.lock().node.cluster_id
    }

    /// Joins the cluster on the first call; later calls check that it is the same.
    pub fn join(&self, cluster: ClusterId) -> Result<(), Error> {
        let mut state = self.state.lock();
        match state.node.cluster_id {
            Some(own) if own == cluster => Ok(()),
            Some(own) => Err(Error::OtherCluster { own, other: cluster }),
            None => {
                let node = NodeFile { cluster_id: Some(cluster), ..state.node.clone() };
                durable::write(&self.root.join("node.json"), &node)?;
                state.node = node;
                Ok(())
            }
        }
    }

    /// Whether the data directory may be a copy: managers have accepted this worker only while the directory was at
    /// another place, or before the machine's last boot.
    pub fn may_be_copy(&self) -> bool {
        self.state.lock().accepted_place.as_ref() != Some(&self.place)
    }

    /// Records that managers have accepted this worker with the directory at its present place.
    pub fn confirm_place(&self) -> Result<(), Error> {
        let mut state = self.state.lock();
        if state.accepted_place.as_ref() != Some(&self.place) {
            // The memory is updated first: a full disk affects only the next agent.
            state.accepted_place = Some(self.place.clone());
            durable::write(&self.root.join("place.json"), &self.place)?;
        }
        Ok(())
    }

    /// The highest term accepted so far while `authorities` were trusted.
    pub fn term(&self, authorities: &[String]) -> u64 {
        self.state.lock().session.highest_term(authorities)
    }

    /// Accepts a message of `term` on a connection that was opened while `authorities` were trusted. Returns `false` if
    /// a higher term was accepted before.
    pub fn accept_term(&self, term: u64, authorities: &[String]) -> bool {
        let session = &mut self.state.lock().session;
        if term > session.highest_term(authorities) {
            (session.term, session.authorities) = (term, authorities.to_vec());
            self.session_changed.notify_one();
        }
        term == session.highest_term(authorities)
    }

    /// The managers' addresses that were received from managers.
    pub fn managers(&self) -> Vec<String> {
        self.state.lock().session.managers.clone()
    }

    /// Replaces the managers' addresses, unless the list is empty.
    pub fn learn_managers(&self, mut managers: Vec<String>) {
        managers.sort();
        managers.dedup();
        if !managers.is_empty() {
            self.state.lock().session.managers = managers;
            self.session_changed.notify_one();
        }
    }

    /// The other workers that managers have named.
    pub fn workers(&self) -> Vec<PeerWorker> {
        self.state.lock().session.workers.clone()
    }

    /// Replaces the list of other workers.
    pub fn learn_workers(&self, workers: Vec<PeerWorker>) {
        self.state.lock().session.workers = workers;
        self.session_changed.notify_one();
    }

    /// The leader that the last session has reached only through a relay.
    pub fn relayed_to(&self) -> Option<String> {
        self.state.lock().session.relayed_to.clone()
    }

    /// `leader` is `None` for a direct session.
    pub fn set_relayed_to(&self, leader: Option<String>) {
        self.state.lock().session.relayed_to = leader;
        self.session_changed.notify_one();
    }

    /// Returns when the term or the addresses may have changed since the last call. For one caller.
    pub async fn session_changed(&self) {
        self.session_changed.notified().await;
    }

    /// Writes the term and the addresses if they have changed. Blocks.
    pub fn save_session(&self) -> Result<(), Error> {
        let mut saved = self.saved_session.lock();
        let session = self.state.lock().session.clone();
        if session != *saved {
            durable::write(&self.root.join(SESSION_FILE), &session)?;
            *saved = session;
        }
        Ok(())
    }

    /// Saves each change of the term and the addresses; never returns.
    pub async fn keep_session_saved(self: Arc<Self>) {
        let mut has_failed = false;
        loop {
            if has_failed {
                tokio::time::sleep(SAVE_RETRY_INTERVAL).await;
            } else {
                self.session_changed().await;
            }
            let identity = self.clone();
            let error = tokio::task::spawn_blocking(move || identity.save_session()).await.ok().and_then(Result::err);
            if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                warn!(%error, "the term and the addresses of members could not be saved; trying again");
            }
            has_failed = error.is_some();
        }
    }
}

fn lock(root: &Path) -> Result<Flock<File>, Error> {
    let path = root.join("lock");
    let failed = |source| Error::Lock { path: path.clone(), source };
    let mut file = OpenOptions::new().write(true).create(true).truncate(false).open(&path).map_err(failed)?;
    for _ in 0..LOCK_TRIES {
        file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((file, Errno::EWOULDBLOCK)) => file,
            Err((_, errno)) => return Err(failed(errno.into())),
        };
        std::thread::sleep(LOCK_WAIT);
    }
    Err(Error::InUse { path: root.to_owned() })
}

/// Whether an agent may be running with the data directory that has this lock file; also if that cannot be determined.
/// Takes the lock for a moment.
pub fn may_be_in_use(lock: &Path) -> bool {
    File::open(lock).map_or(true, |file| Flock::lock(file, FlockArg::LockExclusiveNonblock).is_err())
}

/// The machine's name in lower case, up to its first dot; `None` if the kernel does not tell.
pub fn host_name() -> Option<String> {
    let text = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    let name = text.trim().split('.').next()?.to_lowercase();
    (!name.is_empty()).then_some(name)
}

/// The place of the data directory. An agent at another place may be a copy, whose original still runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct DirectoryLocation {
    /// Differs between machines, and changes with each reboot.
    boot_id: String,
    device: u64,
    inode: u64,
}

impl DirectoryLocation {
    pub fn of(root: &Path) -> Result<Self, Error> {
        let io_error = |source| durable::Error::Io { path: root.to_owned(), source };
        let found = std::fs::metadata(root).map_err(io_error)?;
        Ok(Self { boot_id: clock::boot_id(), device: found.dev(), inode: found.ino() })
    }
}

#[cfg(test)]
mod tests {
    use super::Identity;
    use super::*;

    #[test]
    fn a_node_keeps_its_id_its_cluster_and_its_term() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = Identity::open(dir.path()).expect("opened");
        let (node, cluster) = (first.node_id(), ClusterId::from_bits(7));
        first.join(cluster).expect("joined");
        assert!(first.accept_term(5, &[]));
        first.learn_managers(vec!["b:1".into(), "a:1".into(), "a:1".into()]);
        first.save_session().expect("written");
        drop(first);
        let again = Identity::open(dir.path()).expect("opened again");
        assert_eq!((again.node_id(), again.cluster_id(), again.term(&[])), (node, Some(cluster), 5));
        assert_eq!(again.managers(), ["a:1", "b:1"]);
        assert!(!again.accept_term(4, &[]));
    }

    #[test]
    fn a_relay_is_remembered_until_a_direct_session() {
        let dir = tempfile::tempdir().expect("a directory");
        for leader in [None, Some("10.0.0.1:7700"), None] {
            let identity = Identity::open(dir.path()).expect("opened");
            identity.set_relayed_to(leader.map(str::to_owned));
            identity.save_session().expect("written");
            drop(identity);
            assert_eq!(Identity::open(dir.path()).expect("opened again").relayed_to().as_deref(), leader);
        }
    }

    #[test]
    fn a_term_counts_only_while_the_same_authorities_are_trusted() {
        let dir = tempfile::tempdir().expect("a directory");
        let identity = Identity::open(dir.path()).expect("opened");
        let (old, new) = (["old".to_owned()], ["new".to_owned()]);
        assert!(identity.accept_term(u64::MAX, &old));
        assert!(!identity.accept_term(7, &old));
        assert_eq!(identity.term(&new), 0);
        assert!(identity.accept_term(7, &new));
        assert!(!identity.accept_term(6, &new));
    }

    #[test]
    fn a_second_agent_and_another_cluster_are_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = Identity::open(dir.path()).expect("opened");
        assert!(matches!(Identity::open(dir.path()), Err(Error::InUse { .. })));
        first.join(ClusterId::from_bits(1)).expect("joined");
        assert!(matches!(first.join(ClusterId::from_bits(2)), Err(Error::OtherCluster { .. })));
    }

    #[test]
    fn a_copied_directory_is_noticed_until_managers_accept_its_worker() {
        let parent = tempfile::tempdir().expect("a directory");
        let (original, copy) = (parent.path().join("original"), parent.path().join("copy"));
        let first = Identity::open(&original).expect("opened");
        assert!(first.may_be_copy(), "no manager has accepted the worker yet");
        first.confirm_place().expect("written");
        drop(first);
        assert!(!Identity::open(&original).expect("opened again").may_be_copy());

        std::fs::create_dir(&copy).expect("created");
        for file in ["node.json", "place.json"] {
            std::fs::copy(original.join(file), copy.join(file)).expect("copied");
        }
        let second = Identity::open(&copy).expect("opened");
        assert!(second.may_be_copy());
        second.confirm_place().expect("written");
        assert!(!second.may_be_copy());
        drop(second);
        assert!(!Identity::open(&copy).expect("opened again").may_be_copy());
    }
}
