//! Compares the new files of a restore or an import with the subpaths that services mount. Changes no file.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use goat_proto::v1::TransferOrder;

use super::file_search::has_entries;
use super::job::{Error, Job};

/// Refuses new files with which a task could not mount its subpath, or would lose all data there. Warns of other missing
/// subpaths, which the next task creates. `remedy` says how to accept the loss; it is `None` if the user has done so.
pub(super) async fn check(
    job: &Job<'_>,
    order: &TransferOrder,
    name: &str,
    dir: &Path,
    remedy: Option<&str>,
) -> Result<(), Error> {
    for subpath in &order.subpaths {
        if has_subpath(dir, subpath)? {
            continue;
        }
        let lack = format!("the new files of {name} lack the subpath {subpath}");
        let present = job.machine.volumes().find_volume(name).await?.and_then(|volume| volume.dir);
        if let Some(remedy) = remedy
            && present.is_some_and(|root| has_entries(&root.join(subpath)))
        {
            return Err(Error::permanent(format!("{lack}, in which a service has data now; {remedy}")));
        }
        job.warn(&format!("{lack}, so a task that mounts it finds it empty"));
    }
    Ok(())
}

/// Fails if a file or a link is in the way.
fn has_subpath(root: &Path, subpath: &str) -> Result<bool, Error> {
    let mut path = PathBuf::new();
    for part in Path::new(subpath) {
        path.push(part);
        let found = match root.join(&path).symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            found => found?,
        };
        if !found.is_dir() {
            return Err(Error::permanent(format!(
                "{} is a file or a link in the new files, so no task could mount the subpath {subpath}; change the mount first",
                path.display()
            )));
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subpath_may_be_missing_but_not_behind_a_file_or_a_link() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("a")).expect("created");
        std::fs::write(dir.path().join("file"), "").expect("written");
        std::os::unix::fs::symlink(".", dir.path().join("link")).expect("linked");
        let found = ["a", "a/b", "pg/data", "file", "link/a"].map(|subpath| has_subpath(dir.path(), subpath).ok());
        assert_eq!(found, [Some(true), Some(false), Some(false), None, None]);
    }
}
