//! Reads the options about the files of Redis from the command of a service, and from its config files.

use std::path::{Path, PathBuf};

use super::command_words::{option, words};
use super::image::ImageReference;
use super::{Mount, ServiceSpec, volume};

/// The directory of the official image.
const DEFAULT_DIR: &str = "/data";
const DEFAULT_DUMP: &str = "dump.rdb";
/// A file may include itself.
const MAX_CONFIG_FILES: usize = 16;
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

/// Returns the config files that the command gives the server, in the order in which it reads them.
fn config_files(spec: &ServiceSpec) -> Vec<PathBuf> {
    let words = server_words(spec).or_else(|| is_image_of_server(spec).then(|| words(spec))).unwrap_or_default();
    let first = words.first().filter(|word| !word.starts_with('-'));
    let included = words.array_windows().filter(|[name, _]| *name == "--include").map(|[_, file]| file);
    let workdir = Some(spec.container.workdir.as_str()).filter(|dir| !dir.is_empty());
    first.into_iter().chain(included).map(|file| Path::new(workdir.unwrap_or(DEFAULT_DIR)).join(file)).collect()
}

/// The settings about the append-only file in the config files of a server. Its caller reads the files that it asks for.
#[derive(Debug)]
pub struct Config {
    spec: ServiceSpec,
    /// The keys and values that are still to be applied, the next one last.
    pending: Vec<(String, String)>,
    options: Vec<String>,
    files_left: usize,
}

impl Config {
    pub fn of(spec: ServiceSpec) -> Self {
        let files = config_files(&spec).into_iter().rev();
        let pending = files.map(|file| ("include".to_owned(), file.display().to_string())).collect();
        Self { spec, pending, options: Vec::new(), files_left: MAX_CONFIG_FILES }
    }

    /// Returns the next file, whose text must be passed to [`Self::add`].
    pub fn next_file(&mut self) -> Option<PathBuf> {
        let usual =
            [("dir", "./"), ("dir", "."), ("appendfilename", "appendonly.aof"), ("appenddirname", "appendonlydir")];
        while let Some((key, value)) = self.pending.pop() {
            if key == "include" && self.files_left > 0 {
                self.files_left -= 1;
                // The server changes its directory as soon as it has read `dir`.
                let so_far = ServiceSpec { command: self.options.clone(), args: Vec::new(), ..self.spec.clone() };
                return Some(dir(&so_far).join(value));
            } else if key == "include" {
                self.add(None);
            } else if (key == "appendonly" || usual.iter().any(|(name, _)| *name == key))
                && !usual.contains(&(&key, &value))
            {
                self.options.extend([format!("--{key}"), value]);
            }
        }
        None
    }

    /// `None` stands for a file that cannot be read. It may turn the append-only file off.
    pub fn add(&mut self, text: Option<&str>) {
        let lines = text.unwrap_or("appendonly no").lines().rev();
        for (key, value) in lines.filter_map(|line| line.trim().split_once(char::is_whitespace)) {
            self.pending.push((key.to_ascii_lowercase(), value.trim().trim_matches(['"', '\'']).to_owned()));
        }
    }

    /// Returns a spec whose command begins with these settings. Its own options still win.
    pub fn into_spec(mut self) -> ServiceSpec {
        self.spec.command.splice(..0, self.options);
        self.spec
    }
}

fn is_image_of_server(spec: &ServiceSpec) -> bool {
    let name = ImageReference::split(&spec.image).name.rsplit('/').next();
    let is_argument = |first: &String| first.starts_with('-') || first.ends_with(".conf");
    spec.command.is_empty()
        && spec.args.first().is_none_or(is_argument)
        && name.is_some_and(|name| IMAGES.contains(&name))
}

/// Whether the command starts a server whose settings are all among its words.
pub fn has_all_settings(spec: &ServiceSpec) -> bool {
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

    fn with_files(script: &str, files: &[(&str, &str)]) -> ServiceSpec {
        let env = [("OFF".to_owned(), "--appendonly no".to_owned())].into();
        let spec = ServiceSpec { args: vec![script.into()], env, ..ServiceSpec::default() };
        let mut config = Config::of(spec);
        while let Some(path) = config.next_file() {
            config.add(files.iter().find(|(name, _)| *path == **name).map(|(_, text)| *text));
        }
        config.into_spec()
    }

    #[test]
    fn the_last_setting_among_config_files_and_options_counts() {
        let files = [
            (
                "/data/on.conf",
                "# appendonly no\nappendonly no\nAPPENDONLY \"yes\"\ndir ./\nappendfilename \"appendonly.aof\"\n",
            ),
            ("/off.conf", "appendonly no"),
            ("/port.conf", "port 1"),
            ("/then-off.conf", "appendonly yes\ninclude /off.conf"),
            ("/then-on.conf", "include /off.conf\ninclude on.conf\ninclude /port.conf"),
            ("/then-unknown.conf", "appendonly yes\ninclude /conf.d/*.conf"),
            ("/first-unknown.conf", "include /conf.d/*.conf\nappendonly yes"),
            ("/itself.conf", "include /itself.conf"),
        ];
        for (arguments, log) in [
            ("on.conf", true),
            ("--include /data/on.conf", true),
            ("on.conf --appendonly no", false),
            ("on.conf --include /off.conf", false),
            ("on.conf ${OFF}", false),
            ("/then-off.conf", false),
            ("/then-on.conf", true),
            ("/then-unknown.conf", false),
            ("/first-unknown.conf", true),
            ("/itself.conf", false),
        ] {
            let whole = with_files(&format!("redis-server {arguments}"), &files);
            assert_eq!(has_log(&whole), log, "{arguments}");
            assert!(!renames_log(&whole) && dir(&whole) == Path::new(DEFAULT_DIR));
        }
        let elsewhere = with_files("redis-server /a", &[("/a", "dir /keys\ninclude b"), ("/keys/b", "appendonly yes")]);
        assert_eq!((dir(&elsewhere), has_log(&elsewhere)), (Path::new("/keys"), true));
    }
}
