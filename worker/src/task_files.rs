//! Secrets and configs of tasks. The agent gets their contents from a manager before it starts a task, and keeps them in
//! memory: never in its data directory, and only as long as the task lives.

mod api_proxy;
pub mod api_socket;
mod contents;

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use goat_core::model::{FailureReason, NodeId, ServiceFile, TaskId};
use goat_proto::v1::files_client::FilesClient;
use goat_proto::v1::{GetTaskFilesRequest, RegistryLogin};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use tokio::sync::{Semaphore, watch};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::manager_connector::{CurrentSession, ManagerConnector};
use crate::persistence::identity::Identity;
use crate::runtime::{Error, ObservedTask};
use crate::task::StartRequest;
use crate::task::files::{
    API_DIR, ApiSocket, MEMORY, NODE_DIR, PROXY_DIR, check_private, dir_of, node_dir, with_private_dir,
};

/// Tasks whose files are fetched at the same time.
const MAX_FETCHES: usize = 4;
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);
/// Exists in the directory of a task while all its files do.
const COMPLETE: &str = "complete";

/// Gets and removes the files of this node's tasks.
#[derive(Debug, Clone)]
pub struct TaskFiles {
    node: NodeId,
    source: Option<Source>,
    api: Arc<[api_socket::Demand; ApiSocket::ALL.len()]>,
}

#[derive(Debug, Clone)]
struct Source {
    /// Managers limit the connections of a worker.
    turns: Arc<Semaphore>,
    identity: Arc<Identity>,
    connector: ManagerConnector,
    session: watch::Receiver<Option<CurrentSession>>,
}

impl TaskFiles {
    /// Gets the files from the manager of the current session. If that one is locked, the others are asked.
    pub fn new(
        identity: &Arc<Identity>,
        connector: ManagerConnector,
        session: watch::Receiver<Option<CurrentSession>>,
    ) -> Self {
        Self {
            node: identity.node_id(),
            source: Some(Source {
                turns: Arc::new(Semaphore::new(MAX_FETCHES)),
                identity: identity.clone(),
                connector,
                session,
            }),
            api: Arc::default(),
        }
    }

    /// Gets no files, because there are no managers.
    pub fn without_managers(node: NodeId) -> Self {
        Self { node, source: None, api: Arc::default() }
    }

    /// Writes the files of a task that is about to start, and adds its secret variables to the request. If no manager can send
    /// them, the task keeps those that it has got before a restart of the agent.
    ///
    /// # Errors
    /// `Unreachable` if no manager answers or the files cannot be written: the task can be tried again.
    /// `secret-missing` if the cluster does not have one of the files.
    pub async fn write(&self, request: &mut StartRequest) -> Result<(), Error> {
        let retry = |problem: String| Error::Unreachable { problem };
        let fetched = self.call(request.meta.task, |mut client, request| async move {
            let contents = client.get_task_files(request).await?.into_inner();
            // The manager knows the task, so this status is about one of its files.
            match contents.map_ok(|file| Vec::from(file.data)).try_collect::<Vec<_>>().await {
                Err(status) if status.code() == Code::NotFound => Ok(Err(status.message().to_owned())),
                contents => contents.map(Ok),
            }
        });
        let fetched = fetched.await;
        if fetched.is_err() && self.reuse(request).is_ok() {
            return Ok(());
        }
        let contents = fetched
            .map_err(|error| retry(format!("the secrets and configs are not available: {error}")))?
            .map_err(|problem| Error::failed(FailureReason::SecretMissing, problem))?;
        // The runtime unpacks a seed itself.
        let as_written = |file: &ServiceFile| match request.is_seed(file) {
            true => ServiceFile { is_archive: false, user_id: 0, group_id: 0, mode: 0o600, ..file.clone() },
            false => file.clone(),
        };
        let files: Vec<_> = request.spec.files.iter().map(as_written).collect();
        let dir = dir_of(self.node, request.meta.task);
        if contents.len() != files.len() {
            return Err(retry(format!("received {} secrets and configs instead of {}", contents.len(), files.len())));
        }
        let contents = contents::prepare(request, &contents)
            .map_err(|problem| Error::failed(FailureReason::CreateFailed, problem))?;
        let written = tokio::task::spawn_blocking(move || write_all(&dir, &files, &contents)).await;
        let written = written.unwrap_or_else(|panic| Err(io::Error::other(panic.to_string())));
        written.map_err(|error| retry(format!("the secrets and configs cannot be written to {MEMORY}: {error}")))
    }

    /// Reads the secret variables from the files of an earlier attempt. Fails unless it has written all. Blocks only on memory.
    fn reuse(&self, request: &mut StartRequest) -> io::Result<()> {
        let dir = dir_of(self.node, request.meta.task);
        let _guard = NODE_DIR.lock();
        check_private(&node_dir(self.node))?;
        fs::metadata(dir.join(COMPLETE))?;
        let mut variables = Vec::new();
        for (at, file) in request.spec.files.iter().enumerate().filter(|(_, file)| file.is_variable) {
            let content = fs::read(dir.join(at.to_string()))?;
            variables.push(contents::variable(file, &content).map_err(io::Error::other)?);
        }
        request.secret_env = variables;
        Ok(())
    }

    /// Returns the cluster's login for the image of a task, if it has one.
    pub async fn registry_login(&self, task: TaskId) -> Result<Option<RegistryLogin>, Error> {
        if self.source.is_none() {
            return Ok(None);
        }
        let fetched = self.call(task, |mut client, request| async move {
            match client.get_task_login(request).await {
                // Older managers store no logins.
                Err(status) if status.code() == Code::Unimplemented => Ok(None),
                reply => Ok(reply?.into_inner().login),
            }
        });
        fetched
            .await
            .map_err(|error| Error::Unreachable { problem: format!("the registry login is not available: {error}") })
    }

    async fn call<T, F: Future<Output = Result<T, Status>>>(
        &self,
        task: TaskId,
        call: impl Fn(FilesClient<Channel>, GetTaskFilesRequest) -> F,
    ) -> Result<T, String> {
        let source = self.source.as_ref().ok_or("this agent has no managers")?;
        let _turn = source.turns.acquire().await;
        let ask = |manager: String| {
            let call = &call;
            async move {
                let channel = source.connector.open(&manager).await.map_err(Status::unavailable)?;
                call(FilesClient::new(channel), GetTaskFilesRequest { task_id: task.to_string() }).await
            }
        };
        let answer = async {
            let session = source.session.clone().wait_for(Option::is_some).await.map(|session| session.clone());
            let manager = session.ok().flatten().ok_or("the agent is stopping")?.manager;
            let status = match ask(manager.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(status) => status,
            };
            let others = source.identity.managers().into_iter().filter(|other| *other != manager);
            for other in others.filter(|_| status.code() == Code::Unavailable) {
                if let Ok(answer) = ask(other).await {
                    return Ok(answer);
                }
            }
            Err(status.message().to_owned())
        };
        tokio::time::timeout(FETCH_TIMEOUT, answer)
            .await
            .unwrap_or_else(|_| Err("no manager has answered in time".into()))
    }

    /// Removes the files of a task that has ended. Blocks only on memory.
    pub fn remove(&self, task: TaskId) {
        let root = node_dir(self.node);
        let _guard = NODE_DIR.lock();
        if check_private(&root).is_ok() {
            remove_dir(&dir_of(self.node, task));
            // Fails while another task has files.
            let _ = fs::remove_dir(root);
        }
    }

    /// Removes the files that an earlier agent left, except those of the observed tasks. `None`: the tasks are not known.
    #[must_use]
    pub fn retain(self, observed: Option<&[ObservedTask]>) -> Self {
        let Some(observed) = observed else { return self };
        let tasks: BTreeSet<TaskId> = observed.iter().map(|task| task.meta.task).collect();
        let root = node_dir(self.node);
        for entry in check_private(&root).and_then(|()| fs::read_dir(&root)).into_iter().flatten().flatten() {
            let task = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if !task.is_some_and(|task| tasks.contains(&task))
                && ![API_DIR, PROXY_DIR].iter().any(|kept| entry.file_name() == *kept)
            {
                remove_dir(&entry.path());
            }
        }
        self
    }
}

fn remove_dir(dir: &Path) {
    if let Err(error) = fs::remove_dir_all(dir)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(dir = %dir.display(), %error, "the secrets and configs of a task could not be removed");
    }
}

fn write_all(dir: &Path, files: &[ServiceFile], contents: &[Vec<u8>]) -> io::Result<()> {
    if statfs(MEMORY)?.filesystem_type() != TMPFS_MAGIC {
        return Err(io::Error::other("it is not a file system in memory"));
    }
    with_private_dir(dir, || {
        let mark = dir.join(COMPLETE);
        if mark.exists() {
            fs::remove_file(&mark)?;
        }
        write_files(dir, files, contents)?;
        fs::write(mark, "")
    })
}

fn write_files(dir: &Path, files: &[ServiceFile], contents: &[Vec<u8>]) -> io::Result<()> {
    for (at, (file, content)) in files.iter().zip(contents).enumerate() {
        let path = dir.join(at.to_string());
        // Left by an earlier attempt.
        if path.exists() {
            if path.is_dir() { fs::remove_dir_all(&path)? } else { fs::remove_file(&path)? }
        }
        let unpacked = if file.is_archive { crate::task::archive::root_file(content)? } else { None };
        if file.is_archive && unpacked.is_none() {
            fs::create_dir(&path)?;
            let mut archive = tar::Archive::new(&content[..]);
            archive.set_preserve_permissions(true);
            archive.set_preserve_ownerships(nix::unistd::geteuid().is_root());
            archive.unpack(&path)?;
        } else {
            OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&path)?
                .write_all(unpacked.as_ref().unwrap_or(content))?;
        }
        let (user, group) = (file.user_id, file.group_id);
        // An agent without root keeps its own files: they belong to root in its containers.
        if (user, group) != (0, 0) || nix::unistd::geteuid().is_root() {
            chown(&path, Some(user), Some(group))?;
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(file.mode))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use goat_core::model::{FileKind, ServiceSpec};

    use super::*;
    use crate::runtime::ObservedState;
    use crate::task::samples::{meta, request};

    #[test]
    fn a_link_or_an_open_directory_in_place_of_the_nodes_directory_is_not_used() {
        let (node, task) = (NodeId::from_bits(rand::random()), TaskId::from_bits(7));
        let (root, victim) = (node_dir(node), tempfile::tempdir().expect("a directory"));
        let data = victim.path().join(task.to_string());
        fs::create_dir(&data).expect("created");
        std::os::unix::fs::symlink(victim.path(), &root).expect("linked");
        let through_link = write_all(&dir_of(node, task), &[], &[]);
        TaskFiles::without_managers(node).retain(Some(&[])).remove(task);
        fs::remove_file(&root).expect("the link exists");
        assert!(through_link.is_err() && data.exists());

        fs::create_dir(&root)
            .and_then(|()| fs::set_permissions(&root, fs::Permissions::from_mode(0o777)))
            .expect("created");
        let in_open = write_all(&dir_of(node, task), &[], &[]);
        fs::remove_dir_all(&root).expect("removed");
        assert!(in_open.expect_err("others can use it").to_string().contains("not a private directory"));
    }

    #[tokio::test]
    async fn without_a_manager_a_task_keeps_only_complete_files() {
        let node = NodeId::from_bits(rand::random());
        let variable = ServiceFile {
            kind: FileKind::Secret,
            name: "db".into(),
            target: "PASSWORD".into(),
            user_id: 0,
            group_id: 0,
            mode: 0o400,
            is_template: false,
            is_variable: true,
            is_archive: false,
        };
        let broken = ServiceFile { is_archive: true, ..variable.clone() };
        let mut request = request(7, ServiceSpec { files: vec![variable], ..ServiceSpec::default() });
        let (files, dir) = (TaskFiles::without_managers(node), dir_of(node, request.meta.task));
        assert!(files.write(&mut request).await.is_err());
        write_all(&dir, &request.spec.files, &[b"one\n".into()]).expect("written");
        files.write(&mut request).await.expect("the files are there");
        assert_eq!(request.environment().get("PASSWORD").map(String::as_str), Some("one"));
        assert!(write_all(&dir, &[broken], &[b"no archive".into()]).is_err());
        assert!(files.write(&mut request).await.is_err());
        files.remove(request.meta.task);
    }

    #[test]
    fn files_are_written_in_memory_with_their_mode_and_removed() {
        let (node, task) = (NodeId::from_bits(rand::random()), TaskId::from_bits(7));
        let dir = dir_of(node, task);
        let file = |mode| ServiceFile {
            kind: FileKind::Secret,
            name: "db".into(),
            target: "/run/secrets/db".into(),
            user_id: 0,
            group_id: 0,
            mode,
            is_template: false,
            is_variable: false,
            is_archive: false,
        };
        for _ in 0..2 {
            write_all(&dir, &[file(0o400), file(0o444)], &[b"one".into(), b"two".into()]).expect("written");
        }
        let read = |name: &str| {
            let mode = fs::metadata(dir.join(name)).expect("it exists").permissions().mode() & 0o777;
            (fs::read(dir.join(name)).expect("readable"), mode)
        };
        assert_eq!([read("0"), read("1")], [(b"one".to_vec(), 0o400), (b"two".to_vec(), 0o444)]);
        let running = ObservedState::Running { started_at_ms: 0, is_paused: false };
        let observed = ObservedTask { meta: meta(7), container_id: "c".into(), state: running };
        let files = TaskFiles::without_managers(node).retain(None).retain(Some(&[observed]));
        assert!(dir.exists());
        let files = files.retain(Some(&[]));
        assert!(!dir.exists());
        files.remove(task);
        assert!(!dir.parent().expect("the node's directory").exists());
    }
}
