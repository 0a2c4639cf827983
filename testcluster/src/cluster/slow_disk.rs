//! Simulates slow disks: a preloaded library delays every sync of a member.
//!
//! Each member has a file with the current delays of syncs and of directories, so that they can be changed while the member runs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::layout::{Layout, Member};
use crate::Error;

const LIBRARY: &str = "examples/libslow_disk.so";
/// Name of the directory below the cluster's directory.
pub const DIR: &str = "disks";
/// Longer delays would make members appear dead with any settings.
pub const MAX_DELAY: Duration = Duration::from_secs(10);

fn delay_file(layout: &Layout, member: Member) -> PathBuf {
    layout.dir.join(DIR).join(member.name())
}

/// Returns the path of the library, which cargo builds next to the other programs.
pub fn library(binaries: &Path) -> Result<PathBuf, Error> {
    let path = binaries.join(LIBRARY);
    if path.is_file() {
        return Ok(path);
    }
    Err(Error::failed(format!(
        "{} is missing; build it with `cargo build -p goat-testcluster --example slow_disk`",
        path.display()
    )))
}

/// Creates the delay file of a member, without a delay. Returns the environment variables that load the library.
/// `preloaded` is loaded before it.
pub fn prepare(
    layout: &Layout,
    binaries: &Path,
    member: Member,
    preloaded: Option<&str>,
) -> Result<Vec<(String, String)>, Error> {
    let library = library(binaries)?.display().to_string();
    let dir = layout.dir.join(DIR);
    std::fs::create_dir_all(&dir).map_err(Error::io("make", &dir))?;
    set(layout, member, Duration::ZERO, false)?;
    let preload = preloaded.map_or_else(|| library.clone(), |others| format!("{others}:{library}"));
    let file = delay_file(layout, member).display().to_string();
    Ok(vec![("LD_PRELOAD".to_owned(), preload), ("SLOW_DISK".to_owned(), file)])
}

/// Sets the delay of each sync of the member; zero removes it.
/// With `has_slow_directories`, the renaming and the deletion of a file get the delay, too.
pub fn set(layout: &Layout, member: Member, delay: Duration, has_slow_directories: bool) -> Result<(), Error> {
    if delay > MAX_DELAY {
        return Err(Error::usage(format!(
            "a disk delay of {} ms exceeds the maximum of {} ms",
            delay.as_millis(),
            MAX_DELAY.as_millis()
        )));
    }
    let us = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
    let directory_us = if has_slow_directories { us } else { 0 };
    let path = delay_file(layout, member);
    // Written in place: the member has it mapped.
    let write = || {
        use std::os::unix::fs::FileExt as _;
        let file = std::fs::OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
        file.write_all_at([us.to_ne_bytes(), directory_us.to_ne_bytes()].as_flattened(), 0)
    };
    write().map_err(Error::io("write", &path))
}

/// Sets the same delay for all members.
pub fn set_all(layout: &Layout, delay: Duration) -> Result<(), Error> {
    layout.members().try_for_each(|member| set(layout, member, delay, false))
}

/// Returns the delay of each sync of the member, or `None` if the cluster was started without the library.
pub fn get(layout: &Layout, member: Member) -> Option<Duration> {
    let bytes = std::fs::read(delay_file(layout, member)).ok()?;
    Some(Duration::from_micros(u64::from_ne_bytes(*bytes.first_chunk()?)))
}
