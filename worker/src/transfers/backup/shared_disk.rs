//! Ends a backup before its store fills a disk that the volume or the agent needs too.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use goat_tree_copy::Tree;

use crate::transfers::job::{Error, Job, blocking, mebibytes};
use crate::transfers::restic::Restic;
use crate::transfers::restic::process::NEARLY_FULL;
use crate::transfers::space;

/// Drops `saving` if that disk is about to be full.
pub(super) async fn within_space<T>(
    job: &Job<'_>,
    restic: &Restic<'_>,
    name: &str,
    saving: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let store = restic.store();
    let watch = async { space::run_out(shared_disk(job, store, name).await).await };
    tokio::select! {
        saved = saving => saved,
        free_bytes = watch => Err(Error::permanent(format!("the store {store} {NEARLY_FULL}, with {} left", mebibytes(free_bytes)))),
    }
}

async fn shared_disk(job: &Job<'_>, store: &str, name: &str) -> Option<Tree> {
    let store = store.starts_with('/').then(|| PathBuf::from(store))?;
    let files = job.machine.files_of(name).await.ok().flatten();
    let needed = [files, Some(job.machine.identity.root().to_owned())];
    let find = move || {
        let device = |dir: &Path| dir.metadata().ok().map(|found| found.dev());
        let shared = needed.into_iter().flatten().find(|dir| device(dir) == device(&store));
        Ok(shared.map(|dir| Tree::open(&dir)).transpose()?)
    };
    // The store may be a share that hangs.
    blocking(find).await.ok().flatten()
}
