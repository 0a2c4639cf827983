//! A changed `PGDATA` lets PostgreSQL start empty, although its mounts stay the same.

use std::path::Path;

use goat_core::model::{Mount, ServiceSpec};

const VARIABLE: &str = "PGDATA";
/// The official images keep their data below this: in `data`, and from version 18 on in `VERSION/docker`.
const HOME: &str = "/var/lib/postgresql";

/// Describes the directory that the server gets in place of one in this mount; `None` if that stays, or may stay.
pub fn change(mount: &Mount, before: &ServiceSpec, after: &ServiceSpec) -> Option<String> {
    let [old, new] = [before, after].map(|spec| spec.env.get(VARIABLE).map(Path::new));
    let target = Path::new(&mount.target);
    let may_be_default = |path: &Path| path == target || is_official(path);
    let is_left = match (old, new) {
        (Some(old), Some(new)) => old.starts_with(target) && old != new,
        (Some(old), None) => old.starts_with(target) && !may_be_default(old),
        (None, Some(new)) => (target == Path::new(HOME) || is_official(target)) && !may_be_default(new),
        (None, None) => false,
    };
    let place = new.map_or_else(|| "the image's".to_owned(), |path| format!("{path:?}"));
    (is_left && !mount.read_only).then(|| format!("another {VARIABLE}, {place}, where PostgreSQL may start empty"))
}

fn is_official(path: &Path) -> bool {
    path == Path::new(HOME).join("data") || (path.starts_with(HOME) && path.ends_with("docker"))
}

/// Whether two specs give their program the same mounts, and the same directory in them.
pub fn is_same(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    one.mounts == other.mounts && one.env.get(VARIABLE) == other.env.get(VARIABLE)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        ] {
            assert_eq!(change(&mount, &spec(old), &spec(new)).is_some(), is_change, "{old:?} {new:?}");
        }
    }
}
