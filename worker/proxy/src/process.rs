//! The life of a proxy.
//!
//! ```text
//! read the files ─► take the listeners and the control socket ─► serve ─ a successor ─► drain ─ the last connection ─► end
//!                                                                  └────── the table or the owner is gone ──────────► end
//! ```

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use crate::backend::POOL_IDLE_TIMEOUT;
use crate::connection::Server;
use crate::control::{self, ControlClient, ControlSocket};
use crate::listeners::Listeners;
use crate::router::Router;
use crate::shared::Shared;
use crate::status::Status;
use crate::table::{CERTIFICATES_FILE, TABLE_FILE};

/// Interval at which the files and the control socket are examined.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time for one request on the control socket.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a replaced proxy serves its last connections, such as WebSockets.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Runs a proxy for the files in `dir`. It also ends when the file `owner` is deleted or gets another content.
///
/// # Errors
/// The proxy cannot start. A predecessor then keeps serving.
pub fn run(dir: &Path, owner: &Path) -> io::Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    goat_tls::exclude_memory_from_core_dumps();
    let files = Files {
        shared: Arc::default(),
        table: WatchedFile::new(dir.join(TABLE_FILE)),
        certificates: WatchedFile::new(dir.join(CERTIFICATES_FILE)),
        owner: Owner::new(owner),
        table_problem: None,
        certificate_problems: Vec::new(),
        swept_at: Instant::now(),
    };
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(serve(dir, files))
}

async fn serve(dir: &Path, mut files: Files) -> io::Result<()> {
    let shared = files.shared.clone();
    if !files.follow() || files.table_problem.is_some() {
        return Err(io::Error::other(files.table_problem.unwrap_or_else(|| "it has no table".into())));
    }
    let tls = shared.certificates.clone().server_config().map_err(io::Error::other)?;
    let mut listeners = Listeners::new(shared.clone(), Server::new(tls));
    if let Ok(predecessor) = ControlClient::connect(dir).await {
        let inherited = timeout(CONTROL_TIMEOUT, predecessor.listeners()).await??;
        inherited.into_iter().try_for_each(|descriptor| listeners.inherit(descriptor))?;
    }
    listeners.follow(&shared.router().table);
    let control = ControlSocket::take_over(dir)?;
    while control.is_current() {
        let request = timeout(CHECK_INTERVAL, control.accept()).await;
        if !files.follow() {
            return Ok(());
        }
        let port_problems = listeners.follow(&shared.router().table);
        if let Ok(request) = request {
            let status = files.status(port_problems);
            let descriptors = listeners.descriptors();
            // The caller repeats a request that has failed.
            let _ = timeout(CONTROL_TIMEOUT, control::answer(request, &status, &descriptors)).await;
        }
    }
    drop((listeners, control));
    shared.draining.cancel();
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    loop {
        // The first pause lets a connection that was just accepted be counted.
        sleep(CHECK_INTERVAL).await;
        if !files.follow() || shared.connections.is_empty() || Instant::now() >= deadline {
            return Ok(());
        }
    }
}

struct Files {
    shared: Arc<Shared>,
    table: WatchedFile,
    certificates: WatchedFile,
    owner: Owner,
    table_problem: Option<String>,
    certificate_problems: Vec<String>,
    swept_at: Instant,
}

impl Files {
    /// Applies the changes of the files, and closes idle connections to tasks. Returns `false` if the proxy must end.
    fn follow(&mut self) -> bool {
        if self.table.path.try_exists().is_ok_and(|exists| !exists) || self.owner.is_gone() {
            return false;
        }
        // The agent writes the certificates first, so they are at least as new as the table.
        let table = self.table.read_if_changed();
        let shared = &self.shared;
        match self.certificates.read_if_changed() {
            Ok(Some(certificates)) => self.certificate_problems = shared.certificates.replace(certificates),
            Ok(None) => {}
            Err(problem) => self.certificate_problems = vec![problem],
        }
        self.table_problem = table.as_ref().err().cloned();
        if let Ok(Some(table)) = table {
            let router = Arc::new(Router::new(table, &shared.router(), &shared.meters));
            *shared.router.write() = router;
        }
        if self.swept_at.elapsed() >= POOL_IDLE_TIMEOUT {
            self.swept_at = Instant::now();
            shared.router().backends.values().for_each(|backend| backend.close_idle());
        }
        true
    }

    fn status(&self, mut problems: Vec<String>) -> Status {
        let router = self.shared.router();
        problems.extend(self.table_problem.iter().chain(&self.certificate_problems).cloned());
        Status {
            version: router.table.version,
            problems,
            connections: self.shared.connections.len(),
            meters: self.shared.meters.clone(),
            services: router.services.clone(),
        }
    }
}

/// The file that names the proxy's node. A new node may take its path between two checks.
struct Owner {
    path: PathBuf,
    /// At the proxy's start. `None` if it was unreadable.
    content: Option<Vec<u8>>,
}

impl Owner {
    fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), content: fs::read(path).ok() }
    }

    fn is_gone(&self) -> bool {
        match fs::read(&self.path) {
            Ok(now) => self.content.as_ref().is_some_and(|first| *first != now),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}

/// A file that is replaced as a whole.
struct WatchedFile {
    path: PathBuf,
    /// Of the last file that was read.
    identity: Option<(u64, std::time::SystemTime)>,
}

impl WatchedFile {
    const fn new(path: PathBuf) -> Self {
        Self { path, identity: None }
    }

    fn read_if_changed<T: DeserializeOwned>(&mut self) -> Result<Option<T>, String> {
        let mut read = || {
            let metadata = fs::metadata(&self.path)?;
            let identity = Some((metadata.ino(), metadata.modified()?));
            if identity == self.identity {
                return Ok(None);
            }
            let value = serde_json::from_slice(&fs::read(&self.path)?)?;
            self.identity = identity;
            io::Result::Ok(Some(value))
        };
        read().map_err(|error| format!("cannot read {}: {error}; restart the agent", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_is_gone_when_another_node_has_its_path() {
        let path = std::env::temp_dir().join(format!("goat-proxy-owner-{}", std::process::id()));
        fs::write(&path, "former").expect("written");
        let owner = Owner::new(&path);
        assert!(!owner.is_gone());
        fs::write(&path, "new").expect("written");
        assert!(owner.is_gone());
        fs::remove_file(&path).expect("removed");
        assert!(owner.is_gone());
    }
}
