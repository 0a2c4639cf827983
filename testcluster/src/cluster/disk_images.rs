//! Disk images for members: file systems in files on loop devices, so that a power failure can be simulated. Requires
//! root.

use std::path::{Path, PathBuf};
use std::process::Command;

use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};

use super::layout::{Layout, Member};
use super::programs;
use crate::Error;

/// Enough for a journal, and the minimum size of XFS. The file is sparse.
const BYTES: u64 = 320 << 20;
/// A killed process closes its files with a short delay.
const UNMOUNT_TRIES: u32 = 500;
const UNMOUNT_RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_millis(2);

const MOUNT_TRIES: u32 = 20;
const MOUNT_RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

/// The file system of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum FileSystem {
    Ext4,
    Xfs,
}

impl FileSystem {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }

    /// Returns what this machine lacks to create and mount the file system.
    pub fn missing(self) -> Option<String> {
        if !nix::unistd::geteuid().is_root() {
            return Some("root".into());
        }
        if !Path::new("/dev/loop-control").exists() {
            return Some("loop devices".into());
        }
        let known = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
        let mkfs = format!("mkfs.{}", self.name());
        let is_known = known.lines().any(|line| line.trim_start_matches("nodev").trim() == self.name());
        match (is_known, programs::is_there(&mkfs)) {
            (false, _) => Some(format!("a kernel that supports {}", self.name())),
            (_, false) => Some(mkfs),
            _ => None,
        }
    }
}

/// The image file of a manager's data directory.
pub fn path(layout: &Layout, manager: Member) -> PathBuf {
    layout.dir.join(format!("{}.img", manager.name()))
}

/// Creates the file and its file system.
pub fn create(file: &Path, system: FileSystem) -> Result<(), Error> {
    let made = std::fs::File::create(file).and_then(|made| made.set_len(BYTES));
    made.map_err(Error::io("make", file))?;
    let quiet: &[&str] = match system {
        FileSystem::Ext4 => &["-q", "-F", "-m", "0"],
        FileSystem::Xfs => &["-q", "-f"],
    };
    run(programs::command(&format!("mkfs.{}", system.name())).args(quiet).arg(file))
}

/// Mounts the image. The loop device is released when it is unmounted.
pub fn mount(file: &Path, dir: &Path) -> Result<(), Error> {
    std::fs::create_dir_all(dir).map_err(Error::io("make", dir))?;
    let mut tries = 0;
    loop {
        let mounted = run(programs::command("mount").args(["-o", "loop,noatime"]).args([file, dir]));
        tries += 1;
        // The loop device of a previous mount is released in the background.
        if mounted.is_ok() || tries == MOUNT_TRIES {
            return mounted;
        }
        std::thread::sleep(MOUNT_RETRY_INTERVAL);
    }
}

/// Unmounts the image as soon as it is no longer in use.
pub fn unmount(dir: &Path) -> Result<(), Error> {
    for _ in 0..UNMOUNT_TRIES {
        match umount2(dir, MntFlags::empty()) {
            Ok(()) => return Ok(()),
            Err(Errno::EBUSY) => std::thread::sleep(UNMOUNT_RETRY_INTERVAL),
            Err(errno) => return Err(Error::io("unmount", dir)(errno.into())),
        }
    }
    Err(Error::failed(format!("cannot unmount {}: it is still in use", dir.display())))
}

fn run(command: &mut Command) -> Result<(), Error> {
    let program = command.get_program().to_owned();
    let output = command.output().map_err(Error::io("start", Path::new(&program)))?;
    programs::stdout_of(&format!("`{}`", program.display()), &output).map(drop)
}
