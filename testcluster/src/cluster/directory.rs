//! The directory of a cluster. It is locked by one supervisor, cleared of the leftovers of earlier ones, and removed at
//! the end.
//!
//! Only files that a cluster writes are removed. Directories of other users are refused, since their files decide which
//! processes are killed.

use std::fs::{DirBuilder, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::{Uid, User};

use super::layout::{self, CREDENTIALS, Layout};
use super::pid_file::PidFile;
use super::{daemons, echo, leftovers, volumes};
use crate::Error;

const LOCK: &str = "lock";
/// Write permissions of the group and of others.
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// Creates the directory, accessible only to this user, and returns its canonical path. An existing directory must
/// belong to this user.
pub fn create(dir: &Path) -> Result<PathBuf, Error> {
    if let Some(parent) = dir.parent() {
        std::fs::create_dir_all(parent).map_err(Error::io("make", parent))?;
    }
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => return Err(Error::io("make", dir)(error)),
        _ => check_owner(dir)?,
    }
    dir.canonicalize().map_err(Error::io("find", dir))
}

/// Refuses a directory that another user owns or can write to: anyone can create names in /tmp.
pub fn check_owner(dir: &Path) -> Result<(), Error> {
    let own = nix::unistd::geteuid();
    // The owner of a symbolic link can change its target, so it is checked as well.
    let link = std::fs::symlink_metadata(dir).map_err(Error::io("look at", dir))?;
    let found = std::fs::metadata(dir).map_err(Error::io("look at", dir))?;
    let shown = dir.display();
    if let Some(owner) = [link.uid(), found.uid()].into_iter().find(|owner| *owner != own.as_raw()) {
        let (owner, own) = (user_name(owner.into()), user_name(own));
        return Err(Error::failed(format!("{shown} belongs to {owner}, but you are {own}; choose another --dir")));
    }
    let mode = found.permissions().mode() & 0o7777;
    if mode & WRITABLE_BY_OTHERS != 0 {
        return Err(Error::failed(format!(
            "{shown} is writable by other users (mode {mode:o}); run `chmod go-w {shown}` or choose another --dir"
        )));
    }
    Ok(())
}

fn user_name(uid: Uid) -> String {
    User::from_uid(uid).ok().flatten().map_or_else(|| format!("user {uid}"), |user| user.name)
}

/// Locks the directory for this supervisor.
pub fn lock(dir: &Path) -> Result<Flock<File>, Error> {
    let taken = || {
        let dir = dir.display();
        Error::failed(format!(
            "a cluster is already running in {dir}; stop it with `testcluster --dir {dir} down`, or choose another --dir"
        ))
    };
    try_lock(dir)?.ok_or_else(taken)
}

/// `None` if a supervisor holds it.
fn try_lock(dir: &Path) -> Result<Option<Flock<File>>, Error> {
    let path = dir.join(LOCK);
    let open = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
    let file = open.map_err(Error::io("open", &path))?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(Some(lock)),
        Err((_, Errno::EWOULDBLOCK)) => Ok(None),
        Err((_, errno)) => Err(Error::io("lock", &path)(errno.into())),
    }
}

/// Whether a supervisor was killed before it could stop its cluster: the control socket exists, but nobody serves it.
pub fn is_abandoned(dir: &Path) -> bool {
    layout::control_socket(dir).exists() && matches!(Layout::load(dir), Ok(Some(_)))
}

/// Ends the processes that a killed supervisor left, and removes the directory unless `keep` is set.
pub async fn end_abandoned(dir: &Path, keep: bool) -> Result<(), Error> {
    check_owner(dir)?;
    let Some(_lock) = try_lock(dir)? else {
        return Err(Error::failed(format!(
            "the supervisor of the cluster in {} lives and does not answer; end it with SIGTERM, or with SIGKILL, and \
             repeat this",
            dir.display()
        )));
    };
    end_leftovers(dir).await?;
    if keep { close(dir) } else { remove(dir) }
}

/// Ends the processes that a killed supervisor left and removes its files. Refuses a directory that contains other
/// files.
pub async fn clear(dir: &Path) -> Result<(), Error> {
    if !end_leftovers(dir).await? {
        let mut entries = std::fs::read_dir(dir).map_err(Error::io("read", dir))?;
        if entries.any(|entry| entry.is_ok_and(|entry| entry.file_name() != LOCK)) {
            return Err(Error::usage(format!(
                "{} is not empty and does not belong to a test cluster; choose another --dir",
                dir.display()
            )));
        }
        return Ok(());
    }
    remove_files(dir)
}

/// Ends the processes and containers of the cluster in this directory. Returns `false` if the directory does not belong
/// to a cluster.
async fn end_leftovers(dir: &Path) -> Result<bool, Error> {
    let Some(left) = Layout::load(dir)? else { return Ok(false) };
    PidFile::open(dir)?.sweep();
    // The directory may have been moved, which makes the stored path wrong.
    let left = Layout { dir: dir.to_owned(), ..left };
    if left.has_daemons {
        // The daemons were killed above; their containers are ended the same way.
        daemons::kill_all_leftovers(&left).await;
    } else {
        leftovers::remove_all(&left).await?;
        echo::release_image(&left).await?;
    }
    Ok(true)
}

/// Creates the subdirectories that members do not create themselves.
pub fn create_subdirectories(layout: &Layout, is_backed_up: bool) -> Result<(), Error> {
    let backups = is_backed_up.then(|| layout.backups());
    for dir in [Some(layout.dir.join("logs")), backups].into_iter().flatten() {
        std::fs::create_dir_all(&dir).map_err(Error::io("make", &dir))?;
    }
    Ok(())
}

/// Marks the cluster as stopped and keeps its files for inspection.
pub fn close(dir: &Path) -> Result<(), Error> {
    let socket = layout::control_socket(dir);
    match std::fs::remove_file(&socket) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::io("remove", &socket)(error)),
        _ => Ok(()),
    }
}

/// Removes the files of a cluster, and the directory if it is then empty.
pub fn remove(dir: &Path) -> Result<(), Error> {
    remove_files(dir)?;
    let _ = std::fs::remove_file(dir.join(LOCK));
    // Fails if the directory contains other files.
    let _ = std::fs::remove_dir(dir);
    Ok(())
}

/// Removes the files that a cluster writes, and no others.
fn remove_files(dir: &Path) -> Result<(), Error> {
    volumes::unmount_all(dir)?;
    for entry in std::fs::read_dir(dir).map_err(Error::io("read", dir))? {
        let entry = entry.map_err(Error::io("read", dir))?;
        let (path, name) = (entry.path(), entry.file_name());
        let name = name.to_string_lossy();
        let is_member = name.starts_with(['m', 'w', 'd']) && name[1..].parse::<u8>().is_ok();
        let is_of_manager = name.starts_with('m') && (name.ends_with(".img") || name.ends_with(".sock"));
        let removed = match &*name {
            "logs" | "upgrade" | "load" | "backups" | "registry" | "docker" | super::slow_disk::DIR => {
                std::fs::remove_dir_all(&path)
            }
            _ if is_member => std::fs::remove_dir_all(&path),
            _ if is_of_manager => std::fs::remove_file(&path),
            "cluster.json" | "processes.json" | "processes.new" | "control.sock" | CREDENTIALS => {
                std::fs::remove_file(&path)
            }
            _ => Ok(()),
        };
        removed.map_err(Error::io("remove", &path))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;

    use super::*;

    #[test]
    fn only_a_directory_that_nobody_else_writes_to_is_used() {
        let parent = tempfile::tempdir().expect("a directory");
        let dir = parent.path().join("a/cluster");
        create(&dir).expect("made");
        assert_eq!(std::fs::metadata(&dir).expect("it is there").permissions().mode() & 0o777, 0o700);
        std::fs::set_permissions(&dir, Permissions::from_mode(0o755)).expect("set");
        create(&dir).expect("there already");
        std::fs::set_permissions(&dir, Permissions::from_mode(0o777)).expect("set");
        let refused = create(&dir).expect_err("others can write").to_string();
        assert!(refused.contains("mode 777") && refused.contains("chmod go-w"), "{refused}");
    }

    #[test]
    fn a_directory_of_another_user_is_left_alone() {
        if !nix::unistd::geteuid().is_root() {
            let _ = std::io::Write::write_all(
                &mut std::io::stderr(),
                b"SKIPPED: changing the owner of a directory requires root\n",
            );
            return;
        }
        let parent = tempfile::tempdir().expect("a directory");
        let nobody = Uid::from_raw(65534);
        let theirs = parent.path().join("theirs");
        create(&theirs).expect("made");
        nix::unistd::chown(&theirs, Some(nobody), None).expect("given away");
        let link = parent.path().join("link");
        std::os::unix::fs::symlink(parent.path(), &link).expect("linked");
        std::os::unix::fs::lchown(&link, Some(nobody.as_raw()), None).expect("given away");
        for dir in [theirs, link] {
            let refused = create(&dir).expect_err("another's").to_string();
            assert!(refused.contains("belongs to nobody") && refused.contains("--dir"), "{refused}");
        }
    }
}
