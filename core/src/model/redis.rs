//! Reads the options about the files of Redis from the command of a service.

use std::path::{Path, PathBuf};

use super::command_words::{option, words};
use super::image::ImageReference;
use super::{Mount, ServiceSpec, volume};

/// The directory of the official image.
const DEFAULT_DIR: &str = "/data";
const DEFAULT_DUMP: &str = "dump.rdb";
pub const PROGRAMS: [&str; 3] = ["redis-server", "valkey-server", "keydb-server"];
/// The entrypoints of these images start the server with arguments that name no program.
const IMAGES: [&str; 2] = ["redis", "valkey"];

/// Whether the command, or else the name of the image, shows that the tasks run a server.
pub fn is_server(spec: &ServiceSpec) -> bool {
    server_words(spec).is_some() || is_image_of_server(spec)
}

/// Whether the server reads an append-only file. `None` if the command starts none, or if a config file or a variable may decide.
pub fn reads_log(spec: &ServiceSpec) -> Option<bool> {
    match option(spec, "--appendonly") {
        Some(value) => (!value.contains('$')).then(|| value.eq_ignore_ascii_case("yes")),
        None => has_all_settings(spec).then_some(false),
    }
}

/// Returns the name of the dump that the server reads. `None` like [`reads_log`].
pub fn dump_name(spec: &ServiceSpec) -> Option<&str> {
    let name = option(spec, "--dbfilename").or_else(|| has_all_settings(spec).then_some(DEFAULT_DUMP));
    name.filter(|name| !name.contains('$'))
}

/// Returns the config file that the command gives the server.
pub fn config_file(spec: &ServiceSpec) -> Option<PathBuf> {
    let words = server_words(spec).or_else(|| is_image_of_server(spec).then(|| words(spec)))?;
    let file = words.first().copied().filter(|word| !word.starts_with('-')).or_else(|| option(spec, "--include"))?;
    let workdir = Some(spec.container.workdir.as_str()).filter(|dir| !dir.is_empty());
    Some(Path::new(workdir.unwrap_or(DEFAULT_DIR)).join(file))
}

/// Returns a spec whose command begins with the settings of a config file about the append-only file. Its own options still win.
pub fn with_config(spec: &ServiceSpec, config: &str) -> ServiceSpec {
    let usual = [("dir", "./"), ("dir", "."), ("appendfilename", "appendonly.aof"), ("appenddirname", "appendonlydir")];
    let mut command = Vec::new();
    for (key, value) in config.lines().filter_map(|line| line.trim().split_once(char::is_whitespace)) {
        let (key, value) = (key.to_ascii_lowercase(), value.trim().trim_matches(['"', '\'']));
        let is_wanted = key == "appendonly" || usual.iter().any(|(name, _)| *name == key);
        if is_wanted && !usual.contains(&(&key, value)) {
            command.extend([format!("--{key}"), value.to_owned()]);
        }
    }
    command.extend(spec.command.iter().cloned());
    ServiceSpec { command, ..spec.clone() }
}

fn is_image_of_server(spec: &ServiceSpec) -> bool {
    let name = ImageReference::split(&spec.image).name.rsplit('/').next();
    let is_argument = |first: &String| first.starts_with('-') || first.ends_with(".conf");
    spec.command.is_empty()
        && spec.args.first().is_none_or(is_argument)
        && name.is_some_and(|name| IMAGES.contains(&name))
}

/// Whether the command starts a server whose settings are all among its words.
fn has_all_settings(spec: &ServiceSpec) -> bool {
    server_words(spec).is_some_and(|words| {
        // Only the first argument can be a config file. A variable there, or after a value, may stand for options.
        let is_value = |at: usize| at > 0 && words[at - 1].starts_with("--");
        let may_be_options = |(at, word): (usize, &&str)| *word == "--include" || (word.contains('$') && !is_value(at));
        words.first().is_none_or(|first| first.starts_with("--")) && !words.iter().enumerate().any(may_be_options)
    })
}

/// Returns the words after the name of the server's program.
fn server_words(spec: &ServiceSpec) -> Option<Vec<&str>> {
    let mut words = words(spec);
    let at = words.iter().rposition(|word| PROGRAMS.iter().any(|name| Path::new(word).ends_with(name)))?;
    Some(words.split_off(at + 1)).filter(|rest| !rest.contains(&"--sentinel"))
}

/// Returns the directory that a Redis with this spec has in its container.
pub fn dir(spec: &ServiceSpec) -> &Path {
    let workdir = Path::new(&spec.container.workdir);
    // A mount at the usual directory suggests a config file that names it.
    let is_usual_mounted = spec.mounts.iter().any(|mount| Path::new(DEFAULT_DIR).starts_with(&mount.target));
    let is_in_workdir = workdir.is_absolute() && (workdir.starts_with(DEFAULT_DIR) || !is_usual_mounted);
    option(spec, "--dir").map_or(if is_in_workdir { workdir } else { Path::new(DEFAULT_DIR) }, Path::new)
}

/// Returns the dump that the command names, or else the usual one.
pub fn dump_path(spec: &ServiceSpec) -> PathBuf {
    dir(spec).join(option(spec, "--dbfilename").unwrap_or(DEFAULT_DUMP))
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
    let is_below = |mount: &Mount| Path::new(&mount.target).starts_with(dir) && Path::new(&mount.target) != dir;
    let is_split = spec.mounts.iter().any(|mount| is_below(mount) && !mount.read_only);
    volume::mount_with(spec, dir).filter(|_| !is_split)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_with_all_settings_shows_the_files_of_its_server() {
        for (script, log, dump) in [
            ("docker-entrypoint.sh redis-server", Some(false), Some("dump.rdb")),
            ("exec /bin/valkey-server --requirepass $WORD --dbfilename k.rdb", Some(false), Some("k.rdb")),
            ("redis-server /etc/redis.conf", None, None),
            ("redis-server /etc/redis.conf --appendonly yes", Some(true), None),
            ("redis-server --port 1 $MORE", None, None),
            ("redis-server --include more.conf", None, None),
            ("redis-server --appendonly $LOG", None, Some("dump.rdb")),
            ("redis-server --sentinel", None, None),
            ("run.sh", None, None),
        ] {
            let spec = ServiceSpec { args: vec![script.into()], ..ServiceSpec::default() };
            assert_eq!((reads_log(&spec), dump_name(&spec)), (log, dump), "{script}");
        }
    }

    #[test]
    fn a_config_file_counts_unless_the_command_says_otherwise() {
        let config = "# appendonly no\nappendonly no\nAPPENDONLY \"yes\"\ndir ./\nappendfilename \"appendonly.aof\"\n";
        for (script, file, log) in [
            ("redis-server own.conf", "/data/own.conf", true),
            ("redis-server --include /run/secrets/redis", "/run/secrets/redis", true),
            ("redis-server /redis.conf --appendonly no", "/redis.conf", false),
        ] {
            let spec = ServiceSpec { args: vec![script.into()], ..ServiceSpec::default() };
            let whole = with_config(&spec, config);
            assert_eq!((config_file(&spec), has_log(&whole)), (Some(file.into()), log), "{script}");
            assert!(!renames_log(&whole) && dir(&whole) == Path::new(DEFAULT_DIR));
        }
        assert_eq!(dir(&with_config(&ServiceSpec::default(), "dir /keys")), Path::new("/keys"));
    }
}
