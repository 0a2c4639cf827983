//! Recognizes the entrypoint of the official images of PostgreSQL, MySQL, MariaDB and MongoDB while it runs init scripts.
//! After a stop, the next task would skip the rest of them.
//!
//! The shell ends by becoming the real server. Its script is recognized by content, since others of that name never end.

use std::fs;
use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const MAX_SCRIPT_BYTES: u64 = 128 << 10;
const TEMPORARY_SERVERS: [&str; 2] = ["docker_temp_server_start", "docker-entrypoint-temp-mongod"];
/// `PF_FORKNOEXEC` in the flags of a process.
const FORK_FLAG: u32 = 0x40;

pub(crate) fn is_initializing(process: &Path) -> bool {
    let Some(script) = script_of(process) else { return false };
    // A subshell that an init script has left in the background never becomes the server.
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    let flags = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(6)?.parse::<u32>().ok());
    flags.is_some_and(|flags| flags & FORK_FLAG == 0)
        && TEMPORARY_SERVERS.iter().any(|name| script.contains(name))
        && script.lines().any(|line| line.trim() == r#"exec "$@""#)
}

/// Returns the script that bash runs, which it keeps open as descriptor 255.
fn script_of(process: &Path) -> Option<String> {
    let path = process.join("fd/255");
    // The task may swap the descriptor, so this reads only the file that it has checked.
    let handle = fs::File::options().read(true).custom_flags(nix::libc::O_PATH).open(path).ok()?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()));
    if !path.read_link().ok()?.to_str()?.ends_with("entrypoint.sh") || !path.is_file() {
        return None;
    }
    std::io::read_to_string(fs::File::open(path).ok()?.take(MAX_SCRIPT_BYTES)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shell_that_will_replace_a_temporary_server_delays_a_command() {
        let dir = tempfile::tempdir().expect("a directory");
        let process = dir.path();
        assert!(!is_initializing(process));
        fs::create_dir(process.join("fd")).expect("created");
        std::os::unix::fs::symlink("../docker-entrypoint.sh", process.join("fd/255")).expect("linked");
        for (script, flags, delays) in [
            ("docker_temp_server_start\n\texec \"$@\"", 0, true),
            ("docker_temp_server_start\n\texec \"$@\"", FORK_FLAG, false),
            ("docker_temp_server_start\n\"$@\" & wait", 0, false),
            ("server\nexec \"$@\"", 0, false),
        ] {
            fs::write(process.join("docker-entrypoint.sh"), script).expect("written");
            fs::write(process.join("stat"), format!("7 (bash) S 1 7 7 0 -1 {flags} 0")).expect("written");
            assert_eq!(is_initializing(process), delays, "{script}");
        }
    }
}
