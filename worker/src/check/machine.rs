//! Examines disks, the file system in memory, and the clock.

use std::path::Path;
use std::time::Instant;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::unistd::{AccessFlags, access, geteuid};

use super::Finding;
use crate::resources::disk::{DiskMonitor, DiskSpace};
use crate::runtime::host::Host;
use crate::task::files::MEMORY;

/// systemd's `RemoveIPC` spares users with lower ids.
const FIRST_PERSON_ID: u32 = 1_000;

pub(super) fn disk(directory: &Path, pressure_below: Option<u64>) -> Finding {
    // A data directory need not exist yet.
    let space = directory.ancestors().find_map(DiskSpace::measure).unwrap_or_default();
    let text =
        format!("{}: {} of {} MiB are free", directory.display(), space.free_bytes >> 20, space.total_bytes >> 20);
    if DiskMonitor::new(pressure_below).observe(&space, 0, Instant::now()) {
        return Finding::failure("disk", text, "free space and inodes, or lower `disk_pressure_below`");
    }
    Finding::ok("disk", text)
}

pub(super) fn memory_files() -> Finding {
    let is_memory = statfs(MEMORY).is_ok_and(|system| system.filesystem_type() == TMPFS_MAGIC);
    if !is_memory || access(MEMORY, AccessFlags::W_OK).is_err() {
        let text = format!("{MEMORY} is not a writable tmpfs: secrets fail, and ended tasks may be started again");
        return Finding::warning("secrets", text, "mount a tmpfs there, which the Docker daemon also sees");
    }
    let user =
        nix::unistd::User::from_uid(geteuid()).ok().flatten().filter(|user| user.uid.as_raw() >= FIRST_PERSON_ID);
    let is_at_risk = |name: &String| {
        Path::new("/run/systemd/system").exists() && !Path::new("/var/lib/systemd/linger").join(name).exists()
    };
    match user.map(|user| user.name).filter(is_at_risk) {
        Some(name) => {
            let text = format!("systemd may delete the files of {name} in {MEMORY} at the last logout (RemoveIPC)");
            Finding::warning("secrets", text, format!("loginctl enable-linger {name}"))
        }
        None => Finding::ok("secrets", format!("{MEMORY} is in memory")),
    }
}

pub(super) async fn clock() -> Finding {
    let answer = Host::OWN.run(&["timedatectl", "show", "--property=NTPSynchronized", "--value"], "").await;
    match answer.as_deref().map(str::trim) {
        Ok("yes") => Finding::ok("clock", "synchronized"),
        Ok("no") => {
            let text = "not synchronized: a wrong time can make certificates invalid";
            Finding::warning("clock", text, "timedatectl set-ntp true, or install chrony")
        }
        _ => Finding::ok("clock", "not examined, since timedatectl does not answer"),
    }
}
