//! Takes from a process the right to open files, so that no program that it starts afterwards can load its libraries or connect.

use procfs::process::Process;
use rustix::io::Errno;
use rustix::process::{Gid, Pid, Resource, Rlimit, Uid, prlimit};
use rustix::thread::{set_thread_res_gid, set_thread_res_uid};

/// The files that are open stay usable, and children that run keep their own limit.
pub(super) fn deny_new_files(pid: i32) {
    let none = Rlimit { current: Some(0), maximum: Some(0) };
    let deny = || prlimit(Some(Pid::from_raw(pid).ok_or(Errno::SRCH)?), Resource::Nofile, none);
    if deny() != Err(Errno::PERM) {
        return;
    }
    // Root lacks CAP_SYS_RESOURCE in many containers. The real ids of the process suffice, and end with the thread.
    let Ok(status) = Process::new(pid).and_then(|it| it.status()) else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            set_thread_res_gid(Gid::from_raw(status.rgid), None, None)?;
            set_thread_res_uid(Uid::from_raw(status.ruid), None, None)?;
            deny()
        });
    });
}
