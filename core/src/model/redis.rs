//! Reads the options about the files of Redis from the command of a service.

use std::path::Path;

use super::{Mount, ServiceSpec};

/// The directory of the official image.
const DEFAULT_DIR: &str = "/data";

/// Returns the directory that a Redis with this spec has in its container.
pub fn dir(spec: &ServiceSpec) -> &Path {
    let workdir = Path::new(&spec.container.workdir);
    // A mount at the usual directory suggests a config file that names it.
    let is_usual_mounted = spec.mounts.iter().any(|mount| Path::new(DEFAULT_DIR).starts_with(&mount.target));
    let is_in_workdir = workdir.is_absolute() && (workdir.starts_with(DEFAULT_DIR) || !is_usual_mounted);
    option(spec, "--dir").map_or(if is_in_workdir { workdir } else { Path::new(DEFAULT_DIR) }, Path::new)
}

/// Whether the command turns on the append-only file, which Redis then reads in place of its dump.
pub fn has_log(spec: &ServiceSpec) -> bool {
    option(spec, "--appendonly").is_some_and(|value| value.eq_ignore_ascii_case("yes"))
}

/// Whether the command turns off dumps, also the one at a stop. An empty value leaves no word.
pub fn saves_no_dump(spec: &ServiceSpec) -> bool {
    let words = words(spec);
    let last = words.iter().rposition(|word| *word == "--save");
    last.is_some_and(|at| words.get(at + 1).is_none_or(|value| value.is_empty() || value.starts_with("--")))
}

/// Whether the command gives the append-only file or its directory another name.
pub fn renames_log(spec: &ServiceSpec) -> bool {
    ["--appendfilename", "--appenddirname"].iter().any(|name| option(spec, name).is_some())
}

/// Returns the mount with all files of Redis, and their directory in it. `None` if another mount below may have the append-only file.
pub fn only_mount(spec: &ServiceSpec) -> Option<(&Mount, &Path)> {
    let dir = dir(spec);
    let above = spec.mounts.iter().filter_map(|mount| Some((mount, dir.strip_prefix(&mount.target).ok()?)));
    let is_below = |mount: &Mount| Path::new(&mount.target).starts_with(dir) && Path::new(&mount.target) != dir;
    let is_split = spec.mounts.iter().any(|mount| is_below(mount) && !mount.read_only);
    above.min_by_key(|(_, part)| part.as_os_str().len()).filter(|_| !is_split)
}

/// Returns the last value of an option in the command, which may be the script of a shell.
fn option<'a>(spec: &'a ServiceSpec, name: &str) -> Option<&'a str> {
    words(spec).windows(2).rfind(|pair| pair[0] == name).map(|pair| pair[1])
}

fn words(spec: &ServiceSpec) -> Vec<&str> {
    let parts = spec.command.iter().chain(&spec.args).flat_map(|word| word.split_whitespace());
    parts.map(|word| word.trim_matches(['"', '\'', ';'])).collect()
}
