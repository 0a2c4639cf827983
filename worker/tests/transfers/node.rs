//! The parts of a node that outlive its agents: its identity, and its volumes with their files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use goat_tls::Transport;
use goat_worker::lease::peers;
use goat_worker::persistence::identity::Identity;
use goat_worker::runtime::{Runtime, Runtimes};
use goat_worker::transfers::Transfers;

use crate::fake_runtime::FakeRuntime;

/// The texts of all files below a directory, by their relative paths.
pub type Files = BTreeMap<PathBuf, String>;

/// Returns one version of a volume's files. Any two versions differ in every file, and in the name of one.
pub fn files(volume: &str, version: &str) -> Files {
    let paths = ["table".to_owned(), "log/segment".to_owned(), format!("log/only-{version}")];
    paths.into_iter().map(|path| (PathBuf::from(&path), format!("{path} of {volume}, {version}"))).collect()
}

/// Replaces the contents of a directory.
pub fn write_files(dir: &Path, files: &Files) {
    for earlier in read_files(dir).keys() {
        fs::remove_file(dir.join(earlier)).expect("removed");
    }
    for (path, text) in files {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().expect("it is below the directory")).expect("created");
        fs::write(path, text).expect("written");
    }
}

fn read_files(root: &Path) -> Files {
    let mut files = Files::new();
    let mut dirs = vec![root.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).expect("listed") {
            let path = entry.expect("listed").path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                let relative = path.strip_prefix(root).expect("it is below the root").to_owned();
                files.insert(relative, fs::read_to_string(path).expect("read"));
            }
        }
    }
    files
}

pub struct Node {
    pub runtime: Arc<FakeRuntime>,
    pub identity: Arc<Identity>,
    pub dir: tempfile::TempDir,
}

impl Node {
    pub fn new() -> Self {
        // A transfer syncs its whole file system, which is slow on a disk that others write.
        let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let identity = Arc::new(Identity::open(&dir.path().join("agent")).expect("a data directory"));
        Self { runtime: Arc::new(FakeRuntime::new(dir.path().to_owned())), identity, dir }
    }

    /// Replaces the files of a volume, which is created if necessary.
    pub fn set_files(&self, name: &str, files: &Files) {
        let volume = self.runtime.add_volume(name, [("name".into(), name.into())].into(), None);
        write_files(&volume.dir.expect("it is a directory"), files);
    }

    /// `None` if the volume does not exist.
    pub fn files(&self, name: &str) -> Option<Files> {
        let dir = self.runtime.volumes.lock().get(name)?.dir.clone()?;
        Some(read_files(&dir))
    }

    /// Returns the variables that make the node's directory a store.
    pub fn store_environment(&self) -> Vec<String> {
        // The script `restic` next to this file comes first.
        let path = format!("PATH={}/tests/transfers:/usr/bin:/bin", env!("CARGO_MANIFEST_DIR"));
        let store = format!("RESTIC_REPOSITORY={}", self.dir.path().display());
        vec![path, store]
    }

    /// Carries out the orders of these transfers. Never returns.
    pub async fn run(&self, transfers: &Transfers) {
        let runtimes = Runtimes::new([self.runtime.clone() as Arc<dyn Runtime>]);
        transfers.clone().run(runtimes, self.identity.clone(), peers::connector(&Transport::plaintext(), None)).await;
    }
}
