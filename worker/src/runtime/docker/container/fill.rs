//! Docker fills an empty volume from the image while it creates a container, and never returns to a volume that has any file.
//! So nobody may use such a volume before the fill has ended, and one that has failed must leave a new volume empty.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bollard::Docker;
use bollard::models::{ContainerCreateBody, ContainerCreateResponse, Volume};
use bollard::query_parameters as query;
use goat_core::model::volume::local_mounts;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tracing::{info, warn};

use crate::runtime::docker::daemon::timeouts::{self, call_daemon};
use crate::runtime::docker::{DockerRuntime, volume_records, volumes};
use crate::runtime::{Error, mount_points};
use crate::task::StartRequest;

/// The states of a container that can write a volume at any moment.
const USING_STATES: [&str; 4] = ["created", "running", "paused", "restarting"];

/// The volumes that Docker may fill for a new container.
pub(super) struct Fill {
    _locks: Vec<OwnedMutexGuard<()>>,
    /// The directories of those that no container has had yet. Nobody else is expected to write there.
    unused_dirs: Vec<PathBuf>,
}

impl Fill {
    /// `locks` are the fill locks of the task's local volumes. `None` if all of those have files.
    pub(super) async fn prepare(
        runtime: &DockerRuntime,
        request: &StartRequest,
        existing: &[Volume],
        locks: Vec<OwnedMutexGuard<()>>,
    ) -> Result<Option<Arc<Self>>, Error> {
        let (mut may_fill, mut unused_dirs) = (false, Vec::new());
        for mount in local_mounts(&request.spec) {
            let name = &request.source_of(mount);
            let Some(volume) = existing.iter().find(|volume| volume.name == *name) else {
                may_fill = true;
                // Docker mounts a device at that directory, and its files are those of the user.
                if mount.volume.as_ref().is_none_or(|volume| volume.options.is_empty()) {
                    unused_dirs.extend(dir_of_new(runtime, name).await?);
                    runtime.unused_volumes.lock().insert(name.clone());
                }
                continue;
            };
            let Some(dir) = volume_records::plain_dir(volume) else { continue };
            if empty_among(vec![dir.to_owned()]).await.is_empty() {
                continue;
            }
            may_fill = true;
            // A volume that was in use may be empty, and get a file from a person or a program at any moment.
            let is_unused = runtime.unused_volumes.lock().contains(name);
            if is_unused && volumes::containers_with(runtime, name, &USING_STATES).await?.is_empty() {
                unused_dirs.push(dir.to_owned());
            }
        }
        Ok(may_fill.then(|| Arc::new(Self { _locks: locks, unused_dirs })))
    }

    /// Docker goes on filling a volume if the task is cancelled, so this request keeps the locks until it is answered.
    pub(super) async fn create_container(
        self: Arc<Self>,
        runtime: &DockerRuntime,
        client: Docker,
        options: query::CreateContainerOptions,
        body: ContainerCreateBody,
    ) -> Result<ContainerCreateResponse, bollard::errors::Error> {
        let (answer, answered) = oneshot::channel();
        runtime.fills.spawn("fill", async move {
            let empty_dirs = empty_among(self.unused_dirs.clone()).await;
            let created = client.create_container(Some(options), body).await;
            if created.is_err() {
                take_back(empty_dirs).await;
            }
            drop(self);
            // The task may have been cancelled.
            let _ = answer.send(created);
        });
        answered.await.map_err(io::Error::other)?
    }
}

/// Waits until Docker has ended its fill of a volume, if there is one.
pub(crate) async fn wait_for_end(runtime: &DockerRuntime, name: &str) {
    drop(runtime.fill_locks.lock_all(&[name.to_owned()].into()).await);
}

/// Returns the directory that Docker will give to a volume. It cannot be asked once it has ended during the fill.
async fn dir_of_new(runtime: &DockerRuntime, name: &str) -> Result<Option<PathBuf>, Error> {
    let root = call_daemon(timeouts::INSPECT, runtime.client()?.info()).await?.docker_root_dir;
    Ok(root.map(|root| Path::new(&root).join("volumes").join(name).join("_data")))
}

/// Returns the directories that are empty, or that are missing among the volumes which the agent can see.
async fn empty_among(mut dirs: Vec<PathBuf>) -> Vec<PathBuf> {
    let is_empty = |dir: &PathBuf| match dir.read_dir() {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == ErrorKind::NotFound && dir.ancestors().nth(2).is_some_and(Path::is_dir),
    };
    let keep_empty = move || {
        dirs.retain(is_empty);
        dirs
    };
    tokio::task::spawn_blocking(keep_empty).await.unwrap_or_default()
}

async fn take_back(dirs: Vec<PathBuf>) {
    for dir in dirs {
        let path = dir.display().to_string();
        let emptied = tokio::task::spawn_blocking(move || remove_entries(&dir)).await;
        match emptied.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
            Ok(0) => {}
            Ok(_) => info!(path, "removed the files of an image that Docker has not finished copying into a volume"),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => warn!(path, %error, "a volume may keep a part of the files of its image"),
        }
    }
}

/// Returns their number. Follows no link and no mount: what is behind those may have been there before.
fn remove_entries(dir: &Path) -> io::Result<usize> {
    if dir.is_symlink() || mount_points::is_mount_point(dir) || mount_points::check_has_none("", dir).is_err() {
        return Err(io::Error::other("a link or a mount leads to other files"));
    }
    let entries = dir.read_dir()?.collect::<io::Result<Vec<_>>>()?;
    for entry in &entries {
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(entries.len())
}

#[cfg(test)]
mod tests {
    use goat_core::model::{Mount, NodeId, ServiceSpec, VolumeOptions};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;
    use crate::task::samples::request;

    struct Machine {
        dir: tempfile::TempDir,
        daemon: UnixListener,
        runtime: DockerRuntime,
    }

    impl Machine {
        fn new() -> Self {
            let dir = tempfile::tempdir().expect("a directory");
            let socket = dir.path().join("docker.sock");
            let daemon = UnixListener::bind(&socket).expect("bound");
            let runtime = DockerRuntime::new(NodeId::from_bits(1), socket.to_str().expect("text"), dir.path());
            Self { dir, daemon, runtime }
        }

        fn files_of(&self, volume: &str) -> PathBuf {
            self.dir.path().join(volume).join("_data")
        }

        fn write(&self, volume: &str, file: &str) {
            let path = self.files_of(volume).join(file);
            std::fs::create_dir_all(path.parent().expect("a directory")).expect("created");
            std::fs::write(path, "text").expect("written");
        }

        async fn create_with(&self, volumes: &[&str]) -> bool {
            let names = volumes.iter().map(|name| (*name).to_owned()).collect();
            let unused_dirs = volumes.iter().map(|name| self.files_of(name)).collect();
            let fill = Arc::new(Fill { _locks: self.runtime.fill_locks.lock_all(&names).await, unused_dirs });
            let client = self.runtime.client().expect("a client");
            fill.create_container(&self.runtime, client, Default::default(), Default::default()).await.is_ok()
        }
    }

    #[tokio::test]
    async fn a_cancelled_creation_keeps_its_volume_locked_until_docker_has_answered() {
        let machine = Machine::new();
        let (stream, _) = tokio::select! {
            is_created = machine.create_with(&["www"]) => panic!("{is_created}"),
            accepted = machine.daemon.accept() => accepted.expect("a request"),
        };
        let mut end = std::pin::pin!(wait_for_end(&machine.runtime, "www"));
        assert!(futures::poll!(&mut end).is_pending());
        drop(stream);
        end.await;
    }

    #[tokio::test]
    async fn the_directory_of_a_new_volume_with_a_device_is_never_emptied() {
        let machine = Machine::new();
        let options = [("o", "bind"), ("device", "/srv/photos")].map(|(key, value)| (key.into(), value.into())).into();
        let volume = Some(VolumeOptions { options, ..VolumeOptions::default() });
        let mounts = vec![Mount { source: "photos".into(), target: "/photos".into(), volume, ..Mount::default() }];
        let request = request(5, ServiceSpec { mounts, ..ServiceSpec::default() });
        let fill = Fill::prepare(&machine.runtime, &request, &[], Vec::new()).await.expect("Docker is not asked");
        assert_eq!(fill.expect("Docker may fill it").unused_dirs, [] as [PathBuf; 0]);
    }

    #[tokio::test]
    async fn an_empty_volume_that_was_there_before_is_never_emptied() {
        let machine = Machine::new();
        std::fs::create_dir_all(machine.files_of("uploads")).expect("created");
        let mountpoint = machine.files_of("uploads").display().to_string();
        let existing = [Volume { name: "uploads".into(), driver: "local".into(), mountpoint, ..Volume::default() }];
        let mounts = vec![Mount { source: "uploads".into(), target: "/uploads".into(), ..Mount::default() }];
        let request = request(5, ServiceSpec { mounts, ..ServiceSpec::default() });
        let fill = Fill::prepare(&machine.runtime, &request, &existing, Vec::new()).await.expect("Docker is not asked");
        assert_eq!(fill.expect("Docker may fill it").unused_dirs, [] as [PathBuf; 0]);
    }

    #[tokio::test]
    async fn the_files_behind_a_link_are_not_removed() {
        let machine = Machine::new();
        machine.write("photos", "first");
        let link = machine.dir.path().join("link");
        std::os::unix::fs::symlink(machine.files_of("photos"), &link).expect("linked");
        assert!(remove_entries(&link).is_err());
        assert!(link.join("first").exists());
    }

    #[tokio::test]
    async fn only_a_failed_fill_is_taken_back() {
        let full = Some(("500 Internal Server Error", r#"{"message":"no space left on device"}"#));
        let created = Some(("201 Created", r#"{"Id":"c","Warnings":[]}"#));
        for answer in [full, None, created] {
            let machine = Machine::new();
            machine.write("db", "rows");
            let fill = async {
                let (mut stream, _) = machine.daemon.accept().await.expect("a request");
                stream.read_u8().await.expect("a request");
                machine.write("www", "index");
                machine.write("www", "theme/style");
                let (status, body) = answer?;
                let head = format!("HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length");
                stream.write_all(format!("{head}: {}\r\n\r\n{body}", body.len()).as_bytes()).await.expect("sent");
                // Closing it now could discard the response.
                Some(stream)
            };
            let (is_created, _stream) = tokio::join!(machine.create_with(&["db", "www"]), fill);
            assert_eq!(is_created, answer == created);
            let count = |volume| machine.files_of(volume).read_dir().expect("a directory").count();
            assert_eq!((count("db"), count("www")), (1, if is_created { 2 } else { 0 }), "{answer:?}");
        }
    }
}
