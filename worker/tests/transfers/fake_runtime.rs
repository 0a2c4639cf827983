//! A runtime without tasks, whose volumes are directories. Like Docker, it outlives agents.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::{ClusterId, Driver, LifeId, TaskId, TransferId};
use goat_worker::runtime::relay::TaskAddress;
use goat_worker::runtime::{
    Access, CreateOutcome, Error, Event, ExecOutput, LocalVolume, LogOptions, LogStream, ObservedTask, Runtime,
    Started, VolumeData, VolumeUser,
};
use goat_worker::task::{Exit, StartRequest, TaskMeta};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

#[derive(Debug, Default)]
pub struct FakeRuntime {
    root: PathBuf,
    pub volumes: Mutex<BTreeMap<String, LocalVolume>>,
    /// The directories of the staging volumes.
    pub staging: watch::Sender<BTreeMap<TransferId, PathBuf>>,
    /// The containers that mount every volume.
    pub users: Mutex<Vec<VolumeUser>>,
    /// Whether `set_life` has an effect. A transfer that begins a life then waits for an order with that life.
    pub records_lives: Mutex<bool>,
}

impl FakeRuntime {
    pub fn new(root: PathBuf) -> Self {
        Self { root, ..Self::default() }
    }

    /// Creates an empty volume, or returns the one that exists.
    pub fn add_volume(&self, name: &str, labels: HashMap<String, String>, transfer: Option<TransferId>) -> LocalVolume {
        let create = || {
            let dir = self.root.join("volumes").join(name).join("_data");
            fs::create_dir_all(&dir).expect("created");
            LocalVolume {
                mount_point: Some(dir.clone()),
                dir: Some(dir),
                bound_dir: None,
                labels,
                transfer,
                is_unmarked: false,
                life: None,
            }
        };
        self.volumes.lock().entry(name.to_owned()).or_insert_with(create).clone()
    }

    pub fn delete_volume(&self, name: &str) {
        let removed = self.volumes.lock().remove(name);
        if let Some(dir) = removed.and_then(|volume| volume.dir) {
            fs::remove_dir_all(dir).expect("removed");
        }
    }
}

#[async_trait::async_trait]
impl VolumeData for FakeRuntime {
    async fn find_volume(&self, name: &str) -> Result<Option<LocalVolume>, Error> {
        Ok(self.volumes.lock().get(name).cloned())
    }

    async fn create_volume(
        &self,
        name: &str,
        labels: HashMap<String, String>,
        _: Option<ClusterId>,
        _: Option<LifeId>,
        transfer: TransferId,
    ) -> Result<LocalVolume, Error> {
        Ok(self.add_volume(name, labels, Some(transfer)))
    }

    async fn set_life(&self, name: &str, life: LifeId, _: Option<TransferId>) -> Result<(), Error> {
        if *self.records_lives.lock() {
            self.volumes.lock().get_mut(name).expect("it exists").life = Some(life);
        }
        Ok(())
    }

    async fn staging_dir(&self, transfer: TransferId) -> Result<PathBuf, Error> {
        let dir = self.root.join("staging").join(transfer.to_string());
        fs::create_dir_all(&dir).expect("created");
        self.staging.send_modify(|staging| drop(staging.insert(transfer, dir.clone())));
        Ok(dir)
    }

    async fn staged_transfers(&self) -> Result<Vec<TransferId>, Error> {
        Ok(self.staging.borrow().keys().copied().collect())
    }

    async fn remove_staging(&self, transfer: TransferId) -> Result<(), Error> {
        self.staging.send_modify(|staging| {
            fs::remove_dir_all(staging.remove(&transfer).expect("it was listed")).expect("removed");
        });
        Ok(())
    }

    // Nothing prunes these volumes.
    async fn pin(&self, _: &str, _: TransferId) -> Result<(), Error> {
        Ok(())
    }

    async fn pin_staging(&self, _: TransferId) -> Result<(), Error> {
        Ok(())
    }

    async fn pin_images(&self, _: &[&str], _: TransferId) -> Result<(), Error> {
        Ok(())
    }

    async fn pinning_transfers(&self) -> Result<Vec<TransferId>, Error> {
        Ok(Vec::new())
    }

    async fn unpin(&self, _: TransferId) -> Result<(), Error> {
        Ok(())
    }

    async fn users_of(&self, _: &str) -> Result<Vec<VolumeUser>, Error> {
        Ok(self.users.lock().clone())
    }

    async fn task_containers(&self) -> Result<Vec<VolumeUser>, Error> {
        Ok(Vec::new())
    }

    async fn mounts_of(
        &self,
        _: &str,
        _: &str,
        _: &std::path::Path,
    ) -> Result<Vec<goat_worker::runtime::ContainerMount>, Error> {
        Ok(Vec::new())
    }

    async fn image_defaults(&self, _: &str) -> Result<Option<goat_worker::runtime::ImageDefaults>, Error> {
        Ok(None)
    }

    async fn redis_config(&self, _container_id: &str, _: &std::path::Path) -> Option<String> {
        None
    }

    async fn added_paths(&self, _container_id: &str) -> Result<Vec<PathBuf>, Error> {
        Ok(Vec::new())
    }

    async fn set_paused(&self, _: TaskId, _: &str, _: bool) -> Result<(), Error> {
        no_tasks()
    }

    fn mark_loading(&self, task: TaskId) -> Arc<TaskId> {
        Arc::new(task)
    }

    fn is_loading(&self, _: TaskId) -> bool {
        false
    }

    fn has_paused(&self, _: TaskId) -> bool {
        false
    }
}

fn no_tasks<T>() -> Result<T, Error> {
    Err(Error::Unsupported { problem: "the fake runtime has no tasks".into() })
}

#[async_trait::async_trait]
impl Access for FakeRuntime {
    async fn address_of(&self, _: &TaskMeta) -> Result<TaskAddress, Error> {
        no_tasks()
    }

    async fn exec(&self, _: &TaskMeta, _: &[String], _: Duration) -> Result<ExecOutput, Error> {
        no_tasks()
    }

    async fn remove_volume(&self, name: &str) -> Result<(), Error> {
        self.delete_volume(name);
        Ok(())
    }

    fn volume_data(&self) -> Option<&dyn VolumeData> {
        Some(self)
    }
}

#[async_trait::async_trait]
impl Runtime for FakeRuntime {
    fn driver(&self) -> Driver {
        Driver::Docker
    }

    async fn create(&self, _: &StartRequest) -> Result<CreateOutcome, Error> {
        no_tasks()
    }

    async fn start(&self, _: &StartRequest, _: &str) -> Result<Started, Error> {
        no_tasks()
    }

    async fn stop(&self, _: &TaskMeta, _: Duration) -> Result<Option<Exit>, Error> {
        no_tasks()
    }

    async fn remove(&self, _: &TaskMeta) -> Result<(), Error> {
        no_tasks()
    }

    async fn inspect(&self, _: &TaskMeta) -> Result<Option<ObservedTask>, Error> {
        no_tasks()
    }

    async fn list(&self) -> Result<Vec<ObservedTask>, Error> {
        no_tasks()
    }

    async fn logs(&self, _: &TaskMeta, _: LogOptions) -> Result<LogStream, Error> {
        no_tasks()
    }

    async fn watch(&self, _: mpsc::Sender<(Driver, Event)>) {}
}
