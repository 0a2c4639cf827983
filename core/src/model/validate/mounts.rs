//! Validation of mounts, secrets and configs.

use std::collections::BTreeSet;
use std::path::Path;

use super::{Invalid, ensure, ensure_within};
use crate::model::file::is_file_name;
use crate::model::volume::PROPAGATIONS;
use crate::model::{Driver, FileKind, ServiceFile, ServiceSpec, template, volume};

pub(super) fn validate(spec: &ServiceSpec) -> Result<(), Invalid> {
    let mut seen = BTreeSet::new();
    for mount in &spec.mounts {
        ensure(mount.target.starts_with('/') && !mount.target.contains(['\0', ':']), "mounts", || {
            format!("the target {:?} must be an absolute path without colons", mount.target)
        })?;
        let has_source = !mount.source.is_empty() && !mount.source.contains(['\0', ':']);
        ensure(has_source || mount.tmpfs.is_some() || volume::is_anonymous(mount), "mounts", || {
            format!("the source {:?} must be an absolute path or a volume's name, without colons", mount.source)
        })?;
        let is_of_named_volume = !mount.source.is_empty() && !mount.source.starts_with('/');
        let is_inside = mount.subpath.split('/').all(|part| !matches!(part, "" | "." | "..") && !part.contains('\0'));
        ensure(mount.subpath.is_empty() || (is_of_named_volume && is_inside), "mounts", || {
            format!("the subpath \"{:.120}\" must be a directory in a named volume, as in media/films", mount.subpath)
        })?;
        ensure(template::placeholders(&mount.subpath).next().is_none(), "mounts", || {
            format!("the subpath \"{:.120}\" cannot have a placeholder; put that into the volume's name", mount.subpath)
        })?;
        ensure(seen.insert(&mount.target), "mounts", || format!("the target {:?} is mounted twice", mount.target))?;
    }
    ensure(spec.mounts.is_empty() || spec.driver == Driver::Docker, "mounts", || {
        "the process driver has no mounts, because its tasks see the node's file system; remove them".into()
    })
}

/// Refuses relative sources, because there is no directory that they could be relative to. Not part of [`validate`]:
/// see [`super::validate_submitted`].
pub(super) fn validate_sources(spec: &ServiceSpec) -> Result<(), Invalid> {
    let (count, most) = (volume::local_mounts(spec).count(), volume::MAX_PER_SERVICE);
    ensure_within("mounts", count, "local volumes", most, "; use directories of one volume")?;
    let mut targets = BTreeSet::new();
    for mount in &spec.mounts {
        // Stored services may have `/d` next to `/d/`, so `validate` compares only the texts.
        ensure(targets.insert(Path::new(&mount.target)), "mounts", || {
            format!("the target {:?} is mounted twice", mount.target)
        })?;
        let is_known = PROPAGATIONS.contains(&mount.propagation.as_str()) && mount.source.starts_with('/');
        ensure(mount.propagation.is_empty() || is_known, "mounts", || {
            format!(
                "the propagation \"{:.20}\" needs a path as source, and must be one of {PROPAGATIONS:?}",
                mount.propagation
            )
        })?;
        if mount.tmpfs.is_some() {
            ensure(mount.source.is_empty() && mount.volume.is_none(), "mounts", || {
                format!("the tmpfs at {:?} must have neither a source nor options of a volume", mount.target)
            })?;
            continue;
        }
        let is_path = mount.source.starts_with('/');
        ensure(!is_path || mount.volume.is_none(), "mounts", || {
            format!("the options of a volume do not apply to the path {:?}", mount.source)
        })?;
        // A placeholder becomes a word that volumes may have in their names.
        let name = template::expand(&mount.source, |_| "x".into());
        ensure(is_path || volume::is_volume_name(&name) || volume::is_anonymous(mount), "mounts", || {
            format!(
                "the source {:?} is neither an absolute path on the node nor a volume's name (a letter or digit, then letters, \
                 digits, _ . -; at least two characters); give the whole path, as in /srv/data",
                mount.source.chars().take(120).collect::<String>()
            )
        })?;
    }
    Ok(())
}

pub(super) fn validate_files(spec: &ServiceSpec) -> Result<(), Invalid> {
    ensure(spec.files.is_empty() || spec.driver == Driver::Docker, "files", || {
        "the process driver runs no containers, and tasks get secrets and configs only there; use the docker driver"
            .into()
    })?;
    let mut targets: BTreeSet<&str> = spec.mounts.iter().map(|mount| mount.target.as_str()).collect();
    let mut fillable: BTreeSet<&str> =
        volume::local_mounts(spec).filter(|mount| !mount.read_only).map(|mount| mount.target.as_str()).collect();
    for ServiceFile { kind, name, target, mode, is_variable, is_template, is_archive, .. } in &spec.files {
        ensure(!(*is_archive && (*is_variable || *is_template)), "files", || {
            format!("the archive {name} can be neither a variable nor a template")
        })?;
        ensure(is_file_name(name) && matches!(kind, FileKind::Secret | FileKind::Config), "files", || {
            format!("{name:?} is not the name of a {kind}")
        })?;
        let is_name = !target.is_empty() && !target.contains(['=', '\0']) && !target.starts_with("GOAT_");
        ensure(!is_variable || is_name, "files", || format!("{target:?} cannot be the name of a variable"))?;
        let is_path = target.starts_with('/') && !target.ends_with('/') && !target.contains(['\0', ':']);
        ensure(*is_variable || is_path, "files", || {
            format!("the target {target:?} of {kind} {name} must be an absolute path without colons")
        })?;
        let is_free = targets.insert(target) || (*is_archive && fillable.remove(target.as_str()));
        ensure(is_free, "files", || format!("the target {target:?} of {kind} {name} is used twice"))?;
        ensure(*mode <= 0o7777, "files", || format!("{mode:o} is not a file mode, as in 0444"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Mount, Tmpfs};

    #[test]
    fn a_subpath_stays_inside_a_named_volume() {
        let is_valid = |source: &str, subpath: &str| {
            let mount =
                Mount { source: source.into(), target: "/d".into(), subpath: subpath.into(), ..Mount::default() };
            validate(&ServiceSpec { mounts: vec![mount], ..ServiceSpec::default() }).is_ok()
        };
        assert!(is_valid("data", "media/films") && !is_valid("/srv", "media"));
        for subpath in ["/media", "..", "a/../..", "a//b", "a/", ".", "s{{.Task.Slot}}"] {
            assert!(!is_valid("data", subpath), "{subpath}");
        }
    }

    #[test]
    fn a_relative_mount_source_is_refused_when_submitted_but_valid_in_the_state() {
        let with = |source: &str| {
            let mount = Mount { source: source.into(), target: "/d".into(), ..Mount::default() };
            ServiceSpec { mounts: vec![mount], ..ServiceSpec::default() }
        };
        for source in ["./data", "data/sub", "~/x", "..", "a", "-x", ".hidden", "é1"] {
            let problem = validate_sources(&with(source)).expect_err(source).to_string();
            assert!(problem.starts_with("mounts: ") && problem.contains(source), "{problem}");
            assert_eq!(validate(&with(source)), Ok(()), "{source}");
        }
        for source in ["/srv/data", "data", "pg_data-1.2"] {
            assert_eq!(validate_sources(&with(source)), Ok(()), "{source}");
        }
    }

    #[test]
    fn two_spellings_of_a_target_are_refused_when_submitted() {
        for (target, is_accepted) in [("/d/", false), ("//d", false), ("/d/.", false), ("/d/tmp/", true)] {
            let data = Mount { source: "data".into(), target: "/d".into(), ..Mount::default() };
            let memory = Mount { target: target.into(), tmpfs: Some(Tmpfs::default()), ..Mount::default() };
            let spec = ServiceSpec { mounts: vec![data, memory], ..ServiceSpec::default() };
            assert_eq!(validate_sources(&spec).is_ok(), is_accepted, "{target}");
            assert_eq!(validate(&spec), Ok(()), "{target}");
        }
    }
}
