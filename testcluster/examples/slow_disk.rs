//! A library for LD_PRELOAD that simulates a slow disk by delaying every sync. Programs that use the same file share
//! the disk.
//!
//! The file named by `SLOW_DISK` contains two native-endian numbers of eight bytes: the additional duration of a sync, and that
//! of a file's renaming or deletion, in microseconds. They can change while the program runs. Calls of several threads overlap;
//! each takes the full delay.
#![allow(unsafe_code, reason = "it replaces functions of the C library")]

use std::os::fd::AsRawFd as _;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use libc::{c_char, c_int, c_long, c_uint, off64_t};

/// The contents of the file.
#[repr(C)]
struct Delays {
    sync_us: AtomicU64,
    directory_us: AtomicU64,
}

fn delays() -> Option<&'static Delays> {
    static FILE: OnceLock<Option<&'static Delays>> = OnceLock::new();
    *FILE.get_or_init(|| {
        let file = std::fs::File::open(std::env::var_os("SLOW_DISK")?).ok()?;
        let bytes = size_of::<Delays>();
        // SAFETY: creates a new mapping of a file at an address chosen by the kernel.
        let at =
            unsafe { libc::mmap(std::ptr::null_mut(), bytes, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        if at == libc::MAP_FAILED {
            return None;
        }
        // SAFETY: the mapping is page-aligned, as long as the numbers, and never removed.
        Some(unsafe { &*at.cast::<Delays>() })
    })
}

fn wait() {
    sleep_for(|delays| &delays.sync_us);
}

fn sleep_for(delay: fn(&Delays) -> &AtomicU64) {
    let delay_us = delays().map_or(0, |delays| delay(delays).load(Ordering::Relaxed));
    if delay_us > 0 {
        std::thread::sleep(Duration::from_micros(delay_us));
    }
}

/// Converts the result of a system call, which has already set `errno`.
fn answer(result: c_long) -> c_int {
    c_int::try_from(result).unwrap_or(-1)
}

/// Replaces the function of the C library.
#[unsafe(no_mangle)]
pub extern "C" fn fsync(fd: c_int) -> c_int {
    wait();
    // SAFETY: the caller's descriptor is passed on unchanged.
    answer(unsafe { libc::syscall(libc::SYS_fsync, fd) })
}

/// Replaces the function of the C library.
#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(fd: c_int) -> c_int {
    wait();
    // SAFETY: the caller's descriptor is passed on unchanged.
    answer(unsafe { libc::syscall(libc::SYS_fdatasync, fd) })
}

/// Replaces the function of the C library. Only calls that wait until the data is written are delayed.
#[unsafe(no_mangle)]
pub extern "C" fn sync_file_range(fd: c_int, offset: off64_t, bytes: off64_t, flags: c_uint) -> c_int {
    if flags & libc::SYNC_FILE_RANGE_WAIT_AFTER != 0 {
        wait();
    }
    // SAFETY: the caller's arguments are passed on unchanged.
    answer(unsafe { libc::syscall(libc::SYS_sync_file_range, fd, offset, bytes, flags) })
}

/// Replaces the function of the C library.
///
/// # Safety
/// The paths are valid, as for that function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    sleep_for(|delays| &delays.directory_us);
    // SAFETY: the caller's paths are passed on unchanged, and only the kernel reads them.
    answer(unsafe { libc::syscall(libc::SYS_renameat2, libc::AT_FDCWD, from, libc::AT_FDCWD, to, 0) })
}

/// Replaces the function of the C library.
///
/// # Safety
/// The path is valid, as for that function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn unlink(path: *const c_char) -> c_int {
    sleep_for(|delays| &delays.directory_us);
    // SAFETY: the caller's path is passed on unchanged, and only the kernel reads it.
    answer(unsafe { libc::syscall(libc::SYS_unlinkat, libc::AT_FDCWD, path, 0) })
}
