//! The settings whose change lets a server start empty, although its mounts stay the same.

use std::path::Path;

use goat_core::model::postgres::DIRECTORY_VARIABLE as VARIABLE;
use goat_core::model::{Mount, ServiceSpec, redis};

/// The official images keep their data below this: in `data`, and from version 18 on in `VERSION/docker`.
const HOME: &str = "/var/lib/postgresql";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    PostgresDirectory,
    /// With an append-only file, Redis ignores its dump, and later overwrites it.
    RedisLog,
    /// Without its append-only file, Redis reads a dump that it has never saved.
    RedisDump,
    /// Redis looks for its files in another directory, or for a dump with another name.
    RedisPath,
}

impl Setting {
    /// Says how the data can be kept, before the change.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::PostgresDirectory => "to keep the data, leave the variable as it was",
            Self::RedisPath => {
                "to keep the keys, leave the option as it was; or scale the service to 0, import its files at the new path, and \
                 add --force"
            }
            Self::RedisLog => {
                "to keep the keys of the running server, run `redis-cli config set appendonly yes` in the task, wait until \
                 `redis-cli info persistence` has aof_enabled:1 and aof_rewrite_in_progress:0, and add --force"
            }
            Self::RedisDump => "to keep the keys, stop its clients, run `redis-cli save` in the task, and add --force",
        }
    }
}

/// Returns the setting that leads a server away from its data in this mount, and describes what it gets instead.
pub fn change(mount: &Mount, before: &ServiceSpec, after: &ServiceSpec) -> Option<(Setting, String)> {
    let is_redis_dir = redis::dir(before).starts_with(&mount.target) && !mount.read_only;
    if is_redis_dir && redis::has_log(before) && redis::saves_no_dump(before) && !redis::has_log(after) {
        return Some((
            Setting::RedisDump,
            "no `--appendonly yes`, without which Redis reads only a dump that it has not saved, and may start empty"
                .into(),
        ));
    }
    if is_redis_dir && !redis::has_log(before) && redis::has_log(after) {
        return Some((
            Setting::RedisLog,
            "`--appendonly yes`, with which Redis ignores its dump.rdb, and may start empty".into(),
        ));
    }
    if is_redis_dir && redis::is_server(before) && redis::is_server(after) && has_other_path(before, after) {
        let text =
            format!("another path for the files of Redis, {:?}, where it may start empty", redis::dump_path(after));
        return Some((Setting::RedisPath, text));
    }
    Some((Setting::PostgresDirectory, other_directory(mount, before, after)?))
}

/// The name of its dump does not matter to a Redis that reads an append-only file.
fn has_other_path(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    redis::dir(before) != redis::dir(after)
        || (!redis::has_log(after) && redis::dump_path(before) != redis::dump_path(after))
}

/// Describes the directory that PostgreSQL gets in place of one in this mount; `None` if that stays, or may stay.
fn other_directory(mount: &Mount, before: &ServiceSpec, after: &ServiceSpec) -> Option<String> {
    let [old, new] = [before, after].map(|spec| spec.env.get(VARIABLE).map(Path::new));
    let target = Path::new(&mount.target);
    let is_left = match (old, new) {
        (Some(old), Some(new)) => old.starts_with(target) && old != new,
        (Some(old), None) => old.starts_with(target) && !is_official(old),
        (None, Some(new)) => {
            (target == Path::new(HOME) || is_official(target)) && !(is_official(new) && new.starts_with(target))
        }
        (None, None) => false,
    };
    let place = new.map_or_else(|| "the image's".to_owned(), |path| format!("{path:?}"));
    (is_left && !mount.read_only).then(|| format!("another {VARIABLE}, {place}, where PostgreSQL may start empty"))
}

fn is_official(path: &Path) -> bool {
    path == Path::new(HOME).join("data") || (path.starts_with(HOME) && path.ends_with("docker"))
}

/// Whether two specs give their program the same mounts, and the same files in them.
pub fn is_same(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    one.mounts == other.mounts
        && one.env.get(VARIABLE) == other.env.get(VARIABLE)
        && redis::has_log(one) == redis::has_log(other)
        && redis::dump_path(one) == redis::dump_path(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_switch_to_a_file_that_redis_has_not_written_is_a_change() {
        let mount = Mount { target: "/data".into(), ..Mount::default() };
        let spec = |script: &str| ServiceSpec { args: vec![script.into()], ..ServiceSpec::default() };
        for (old, new, is_change) in [
            ("redis-server", "redis-server --appendonly yes", true),
            ("--appendonly no", "exec redis-server --appendonly 'YES'", true),
            ("--appendonly yes", "--appendonly yes --port 1", false),
            ("--appendonly yes", "redis-server", false),
            ("--appendonly yes --save ''", "redis-server", true),
            ("--save --appendonly yes", "--save 60 1", true),
            ("--save 60 1 --appendonly yes", "--save ''", false),
            ("redis-server", "redis-server --dir /data/keys", true),
            ("redis-server", "redis-server --dir /data/", false),
            ("redis-server --dbfilename keys.rdb", "redis-server", true),
            ("redis-server --appendonly yes", "redis-server --appendonly yes --dbfilename keys.rdb", false),
            ("archiver --dir /data", "archiver --dir /data/new", false),
            ("--dir /other", "--dir /other --appendonly yes", false),
        ] {
            assert_eq!(change(&mount, &spec(old), &spec(new)).is_some(), is_change, "{old} {new}");
        }
    }

    #[test]
    fn redis_has_its_files_in_the_working_directory() {
        let mounts = vec![Mount { target: "/redis".into(), ..Mount::default() }];
        let [old, new] = ["redis-server", "redis-server --appendonly yes"].map(|script| {
            let mut spec = ServiceSpec { args: vec![script.into()], mounts: mounts.clone(), ..ServiceSpec::default() };
            spec.container.workdir = "/redis".into();
            spec
        });
        assert_eq!(change(&mounts[0], &old, &new).map(|(setting, _)| setting), Some(Setting::RedisLog));
    }

    #[test]
    fn only_another_directory_is_a_change() {
        let mount = Mount { target: HOME.into(), ..Mount::default() };
        let spec = |dir: Option<&str>| ServiceSpec {
            env: dir.into_iter().map(|dir| (VARIABLE.to_owned(), format!("{HOME}/{dir}"))).collect(),
            ..ServiceSpec::default()
        };
        for (old, new, is_change) in [
            (None, Some("data/pgdata"), true),
            (Some("data/pgdata"), None, true),
            (Some("17/docker"), Some("18/docker"), true),
            (Some("data"), Some("data/"), false),
            (None, Some("data"), false),
            (Some("18/docker"), None, false),
            (None, None, false),
            (Some(""), None, true),
            (None, Some(""), true),
        ] {
            assert_eq!(change(&mount, &spec(old), &spec(new)).is_some(), is_change, "{old:?} {new:?}");
        }
        let own = Mount { target: format!("{HOME}/own"), ..Mount::default() };
        assert!(change(&own, &spec(Some("own")), &spec(None)).is_some());
        let usual = Mount { target: format!("{HOME}/data"), ..Mount::default() };
        assert!(change(&usual, &spec(Some("data")), &spec(None)).is_none());
        assert!(change(&usual, &spec(None), &spec(Some("18/docker"))).is_some());
    }
}
