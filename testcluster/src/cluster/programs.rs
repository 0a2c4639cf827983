//! Finds system programs regardless of the user's PATH. On Debian, the directories of system programs are not in the
//! PATH of normal users, nor in that of a root shell started by `su` without `-`.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::{Command, Output};

use crate::Error;

/// Debian's directories of system programs.
const SYSTEM_DIRS: [&str; 3] = ["/usr/local/sbin", "/usr/sbin", "/sbin"];

/// Returns PATH with the directories of system programs appended.
pub fn search_path() -> OsString {
    extended(&std::env::var_os("PATH").unwrap_or_default())
}

fn extended(path: &OsStr) -> OsString {
    let mut dirs: Vec<PathBuf> = std::env::split_paths(path).filter(|dir| !dir.as_os_str().is_empty()).collect();
    dirs.extend(
        SYSTEM_DIRS.map(PathBuf::from).into_iter().filter(|dir| !std::env::split_paths(path).any(|had| had == *dir)),
    );
    // Joining only fails for names with a colon, and these names were split at colons.
    std::env::join_paths(dirs).unwrap_or_else(|_| path.to_owned())
}

/// Whether the program exists.
pub fn is_there(name: &str) -> bool {
    std::env::split_paths(&search_path()).any(|dir| dir.join(name).is_file())
}

/// Creates a command for the program. The program itself also gets [`search_path`] as its PATH.
pub fn command(name: &str) -> Command {
    let mut command = Command::new(name);
    command.env("PATH", search_path());
    command
}

/// Returns the standard output of a command that has succeeded. `what` names the command in the error.
pub fn stdout_of(what: &str, output: &Output) -> Result<String, Error> {
    if !output.status.success() {
        return Err(Error::failed(format!("{what} failed: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_programs_are_found_without_their_directories_in_the_path() {
        let users = OsStr::new("/usr/local/bin:/usr/bin:/bin");
        assert_eq!(extended(users), "/usr/local/bin:/usr/bin:/bin:/usr/local/sbin:/usr/sbin:/sbin");
        let roots = OsStr::new("/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        assert_eq!(extended(roots), roots);
        assert_eq!(extended(OsStr::new("")), "/usr/local/sbin:/usr/sbin:/sbin");
    }
}
