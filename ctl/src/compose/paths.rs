//! Bind mounts of a project's own files, which nodes do not have.
//!
//! | source | becomes |
//! | --- | --- |
//! | a file, or a directory that no service writes | a part of the revision, mounted read-only |
//! | a missing or empty directory | a volume on one node, `STACK__data.PATH` |
//! | another directory | a volume on one node, `STACK__copy.PATH`, into which each revision's files are copied |
//! | a directory inside one of those | a subpath of that volume; see [`classify_inner`] for the exceptions |
//!
//! A directory that has become a volume stays one, whatever happens to it in the project.

mod other_volumes;
mod views;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use goat_core::model::MAX_FILE_BYTES;
use goat_proto::v1;

use self::other_volumes::{
    warn_about_data_elsewhere, warn_about_hidden_part, warn_about_inner_volumes, warn_about_later_files,
    warn_about_unselected_parts, warn_about_unused_volume,
};
use self::views::{View, below, targets_of, views_of};
use super::archive::{self, Access, Covered, Selection};
use super::field::Field;
use super::ignored::Ignored;
use super::seeds::{DOCKER_DEFAULT, Destination, Seeds, SentDirectory, Writers, archive_at, import_hint};
use super::service::PartialService;
use super::volumes::ProjectPath;
use super::{Context, path_label};

/// Beginnings of targets that programs only read, unless the mount says `rw`.
const READ_ONLY_TARGETS: [&str; 4] = ["/etc/", "/usr/local/etc/", "/usr/share/", "/docker-entrypoint"];
/// The beginning of the only one of them that usually has no settings.
const CONTENT_TARGETS: &str = "/usr/share/";
const REMEDY: &str = "build it into the image, use a named volume, or give an absolute path that the nodes have";

#[derive(Debug, Clone, PartialEq, Eq)]
enum Kind {
    File,
    ReadOnly,
    /// With the name of the volume.
    Data(String),
    Copy(String),
    /// A directory in the volume of an outer path.
    Part {
        volume: String,
        subpath: String,
        /// Whether a service writes this directory by its own mount. Then it is data, and the outer path's files leave it out.
        is_data: bool,
    },
}

/// The kind of each path, with one of its mounts.
type Kinds<'a> = BTreeMap<PathBuf, (Kind, ProjectPath<'a>)>;

/// The kinds of all services' paths, and their views of volumes.
struct Layout<'a> {
    kinds: &'a Kinds<'a>,
    views: Vec<View>,
}

/// The results of [`resolve`] that are not a part of a service.
#[derive(Debug)]
pub struct Resolved {
    /// The directories by the names of their volumes.
    pub directories: BTreeMap<String, String>,
    pub sent: Vec<SentDirectory>,
}

pub fn is_settings(target: &str) -> bool {
    READ_ONLY_TARGETS.iter().any(|it| *it != CONTENT_TARGETS && target.starts_with(it))
}

pub fn is_writer(ProjectPath { mount, is_written, .. }: &ProjectPath<'_>) -> bool {
    !mount.read_only && (*is_written || !is_usually_read(&mount.target))
}

fn is_usually_read(target: &str) -> bool {
    READ_ONLY_TARGETS.iter().any(|start| target.starts_with(start))
}

/// Returns the names of a directory's own volume, without and with files.
pub fn volume_names(relative: &str, context: &Context<'_>) -> [String; 2] {
    ["data", "copy"].map(|kind| format!("{}__{kind}.{}", context.target.stack, path_label(relative, 80)))
}

/// `uses` are the mounts of one path in all services. `has_mount_points`: a service has something else mounted inside it.
fn classify(uses: &[&ProjectPath<'_>], has_mount_points: bool, context: &Context<'_>) -> Kind {
    let (ProjectPath { path, relative, .. }, target) = (uses[0], context.target);
    let [data, copy] = volume_names(relative, context);
    let has_content = path.exists() && !archive::is_empty(path);
    let is_declared_read_only = has_content && uses.iter().all(|one| one.mount.read_only);
    match () {
        () if path.exists() && !path.is_dir() => Kind::File,
        () if is_declared_read_only => Kind::ReadOnly,
        () if target.data.contains(&data) && !is_mounted_instead(&copy, &data, context) => Kind::Data(data),
        () if target.data.contains(&copy) => Kind::Copy(copy),
        // Docker cannot create them in a read-only volume.
        () if has_mount_points && uses.iter().all(|one| one.mount.read_only) => Kind::ReadOnly,
        () if !has_content && !uses.iter().all(|one| one.mount.read_only && path.exists()) => Kind::Data(data),
        () if uses.iter().any(|one| is_writer(one)) => Kind::Copy(copy),
        () => Kind::ReadOnly,
    }
}

/// Classifies a directory inside `outer`, which is in a volume that services write. Returns `None` if the nesting does not matter.
fn classify_inner(
    uses: &[&ProjectPath<'_>],
    (outer_kind, outer): &(Kind, ProjectPath<'_>),
    drafts: &[PartialService<'_>],
    context: &Context<'_>,
    ignored: &Ignored<'_>,
) -> Option<Kind> {
    let (ProjectPath { field, path, relative, .. }, target) = (uses[0], context.target);
    let (Kind::Data(volume) | Kind::Copy(volume)) = outer_kind else { return None };
    let subpath = path.strip_prefix(&outer.path).ok()?.to_str()?;
    let [data, copy] = volume_names(relative, context);
    let is_written = uses.iter().any(|one| is_writer(one));
    let part = Kind::Part { volume: volume.clone(), subpath: subpath.to_owned(), is_data: is_written };
    let has_outer_volume = target.data.contains(volume);
    let has_files = archive::has_files(path, Some(ignored));
    let warn_unshared =
        |remedy: &str| field.warn(format!("does not show what services write into {}; {remedy}", outer.relative));

    if is_mounted_as_part(volume, subpath, drafts, context) {
        return Some(part);
    }
    if !is_written && uses.iter().any(|one| is_sent_read_only(one, drafts, context)) {
        if !has_files {
            warn_unshared("to share it, apply the file once without this mount");
        }
        return None;
    }
    let is_whole_project = context.project.dir.starts_with(&outer.path);
    // The files of an inner volume come with the mount of an outer writer.
    let has_content = path.exists() && !archive::is_empty(path);
    let is_only_read = !is_written && has_content && !has_outer_writer(path, drafts);
    if target.data.contains(&data) && !is_mounted_instead(&copy, &data, context) {
        if !is_written && !has_files && !is_only_read {
            warn_about_later_files(uses[0], &data);
        }
        if !is_whole_project {
            warn_about_hidden_part(field, &data, (volume, subpath), context);
        }
        return (!is_only_read).then_some(Kind::Data(data));
    }
    if target.data.contains(&copy) {
        return (!is_only_read).then_some(Kind::Copy(copy));
    }

    // Settings are needed at the first start, and a change of them replaces the task.
    if has_files && !is_written && uses.iter().all(|one| is_settings(&one.mount.target)) {
        return None;
    }

    // A service that writes sent files needs a volume into which they are merged. But a stack that was removed has left its data
    // in the outer volume, or the inner one would exist.
    let is_left = has_outer_volume && !is_mounted(volume, context);
    if has_files && is_written && matches!(outer_kind, Kind::Copy(_)) && !is_left {
        return None;
    }

    // The data of a database does not belong into the volume with the project's code.
    if target.has_subpaths && !is_whole_project {
        if is_written && !has_outer_volume && !has_files && archive::has_files(path, None) {
            field.warn(format!(
                "starts empty, since git ignores the files in {relative}; to bring them, use {}",
                import_hint(volume, &outer.relative)
            ));
        }
        return Some(part);
    }

    // A volume of its own is mounted into the outer services, too. It would hide what they have written there.
    if has_outer_volume && !is_written {
        warn_unshared("mount that whole directory");
        return None;
    }
    if !is_whole_project {
        warn_about_own_volume(field, &outer.relative, has_outer_volume.then_some(volume.as_str()));
    }
    match () {
        () if is_written || is_only_read => None,
        () if has_content => Some(Kind::Copy(copy)),
        () => Some(Kind::Data(data)),
    }
}

/// Whether a service can write a directory through its mount of an outer one.
fn has_outer_writer(dir: &Path, drafts: &[PartialService<'_>]) -> bool {
    drafts.iter().any(|draft| {
        let shows =
            |outer: &ProjectPath<'_>| target_inside(outer, dir).is_some_and(|it| !is_covered(draft, outer, &it));
        draft.paths.iter().any(|outer| is_writer(outer) && shows(outer))
    })
}

/// Whether another mount of a service hides what one of its directories has at a path of the container.
fn is_covered(draft: &PartialService<'_>, outer: &ProjectPath<'_>, target: &str) -> bool {
    let mut inner_targets = draft.targets().filter(|used| is_inside(Path::new(used), Path::new(&outer.mount.target)));
    inner_targets.any(|used| Path::new(target).starts_with(used))
}

/// Returns the path in the container at which a mount shows an inner directory.
fn target_inside(outer: &ProjectPath<'_>, inner: &Path) -> Option<String> {
    let rest = inner.strip_prefix(&outer.path).ok().filter(|_| inner != outer.path)?;
    Some(Path::new(&outer.mount.target).join(rest).display().to_string())
}

/// `existing` is the volume of the outer directory, in which the inner one may have been a subpath.
fn warn_about_own_volume(field: &Field<'_>, outer: &str, existing: Option<&str>) {
    let effect = match existing {
        Some(volume) => format!("starts with a new volume, although its data may be in {volume}"),
        None => format!("is a volume of its own, so hard links from the rest of {outer} fail"),
    };
    field.warn(format!("{effect}; one volume needs an admin, and `goatctl cluster upgrade`"));
}

/// Whether a running service has a path as a read-only archive. The service may have another name now.
fn is_sent_read_only(one: &ProjectPath<'_>, drafts: &[PartialService<'_>], context: &Context<'_>) -> bool {
    let target = &one.mount.target;
    let has_other_path = |name: &String| {
        drafts.iter().any(|draft| draft.spec.name == *name && draft.paths.iter().all(|it| it.path != one.path))
    };
    let mut specs = context.target.current.iter().filter(|spec| !has_other_path(&spec.name));
    specs.any(|spec| archive_at(spec, target).is_some() && spec.mounts.iter().all(|mount| mount.target != *target))
}

fn classify_all<'a>(drafts: &[PartialService<'a>], context: &Context<'_>, ignored: &Ignored<'_>) -> Kinds<'a> {
    let mut uses: BTreeMap<&PathBuf, Vec<&ProjectPath<'a>>> = BTreeMap::new();
    drafts.iter().flat_map(|draft| &draft.paths).for_each(|one| uses.entry(&one.path).or_default().push(one));
    let mut kinds = Kinds::new();
    // Outer paths come first.
    for (path, own) in &uses {
        let is_written_volume = |(kind, outer): &&(Kind, ProjectPath<'_>)| {
            matches!(kind, Kind::Data(_) | Kind::Copy(_)) && uses[&outer.path].iter().any(|one| !one.mount.read_only)
        };
        let outer = path.ancestors().filter_map(|parent| kinds.get(parent)).find(is_written_volume);
        let inner = outer
            .filter(|_| path.is_dir() || !path.exists())
            .and_then(|outer| classify_inner(own, outer, drafts, context, ignored));
        let kind = inner.unwrap_or_else(|| classify(own, needs_mount_points(path, drafts), context));
        kinds.insert((*path).clone(), (kind, own[0].clone()));
    }
    kinds
}

/// The mounts of the running stack stay as they are, and a subpath that the file names is the same directory.
fn is_mounted_as_part(volume: &str, subpath: &str, drafts: &[PartialService<'_>], context: &Context<'_>) -> bool {
    let mut running = context.target.current.iter().flat_map(|spec| &spec.mounts);
    let mut named = drafts.iter().flat_map(|draft| &draft.spec.mounts);
    running.any(|it| it.source == volume && it.subpath == subpath)
        || named.any(|it| it.source == volume && it.subpath == subpath)
}

fn is_mounted(volume: &str, context: &Context<'_>) -> bool {
    context.target.current.iter().flat_map(|spec| &spec.mounts).any(|mount| mount.source == volume)
}

/// A restore can bring the other name of a directory's volume. The stack keeps the one that it runs with.
fn is_mounted_instead(volume: &str, other: &str, context: &Context<'_>) -> bool {
    is_mounted(volume, context) && !is_mounted(other, context)
}

fn is_inside(inner: &Path, outer: &Path) -> bool {
    inner != outer && inner.starts_with(outer)
}

/// Whether a directory contains another mounted path, in the project or in a container.
fn needs_mount_points(dir: &Path, drafts: &[PartialService<'_>]) -> bool {
    drafts.iter().any(|draft| {
        let is_covered = |outer: &str| draft.targets().any(|target| is_inside(Path::new(target), Path::new(outer)));
        draft.paths.iter().any(|one| is_inside(&one.path, dir) || (one.path == dir && is_covered(&one.mount.target)))
    })
}

fn writers_of(drafts: &[PartialService<'_>]) -> Writers {
    let mut writers = Writers::new();
    for draft in drafts {
        for one in draft.paths.iter().filter(|one| is_writer(one)) {
            writers.entry(one.path.clone()).or_default().extend(draft.spec.container.clone());
        }
    }
    writers
}

/// Turns the paths of all services into mounts and files.
pub fn resolve(drafts: &mut [PartialService<'_>], root: &Field<'_>, context: &Context<'_>) -> Resolved {
    let ignored = Ignored::new(root, &context.project.dir);
    let seeds = Seeds::new(context, &ignored, writers_of(drafts));
    let kinds = classify_all(drafts, context, &ignored);
    let volumes = kinds.values().filter_map(|(kind, one)| match kind {
        Kind::Data(name) | Kind::Copy(name) => Some((name, one)),
        Kind::File | Kind::ReadOnly | Kind::Part { .. } => None,
    });
    let volumes: Vec<(&String, &ProjectPath<'_>)> = volumes.collect();
    volumes.iter().for_each(|(name, one)| warn_about_unused_volume(name, one, context));
    kinds.values().for_each(|(kind, one)| warn_about_data_elsewhere(kind, one, drafts, context));
    kinds.values().for_each(|(kind, one)| warn_about_unselected_parts(kind, one, context, &ignored));
    volumes.iter().for_each(|(name, one)| warn_about_inner_volumes(name, one, &volumes, context));
    drafts.iter_mut().for_each(|draft| add_inner_volumes(draft, &volumes, context));
    let layout = Layout { views: views_of(drafts, &kinds, &ignored), kinds: &kinds };
    for draft in drafts {
        let targets = targets_of(draft, &kinds);
        for one in std::mem::take(&mut draft.paths) {
            let added = add(&one, &layout, &below(&targets, &one.mount.target), context, &seeds, &mut draft.spec);
            added
                .unwrap_or_else(|error| one.field.error(format!("{} cannot be sent: {error}; {REMEDY}", one.relative)));
        }
    }
    let directories = volumes.into_iter().map(|(name, one)| (name.clone(), one.relative.clone())).collect();
    Resolved { directories, sent: seeds.into_sent() }
}

/// A service that mounts a directory also sees what others write into its subdirectories, unless it covers those.
fn add_inner_volumes<'a>(
    draft: &mut PartialService<'a>,
    volumes: &[(&String, &ProjectPath<'a>)],
    context: &Context<'_>,
) {
    let running = context.target.current.iter().find(|spec| spec.name == draft.spec.name);
    let mut added: Vec<ProjectPath<'a>> = Vec::new();
    for outer in &draft.paths {
        for (volume, inner) in volumes {
            let Some(target) = target_inside(outer, &inner.path) else { continue };
            // An earlier release has mounted covered ones, too, and a program may have come to rely on that.
            let is_kept =
                running.iter().flat_map(|spec| &spec.mounts).any(|it| it.source == **volume && it.target == target);
            let is_free =
                draft.targets().all(|used| used != target) && added.iter().all(|it| it.mount.target != target);
            if is_free && (is_kept || !is_covered(draft, outer, &target)) {
                added.push(ProjectPath { mount: v1::Mount { target, ..outer.mount.clone() }, ..(*inner).clone() });
            }
        }
    }
    draft.paths.extend(added);
}

fn add(
    one: &ProjectPath<'_>,
    Layout { kinds, views }: &Layout<'_>,
    covered: &Covered,
    context: &Context<'_>,
    seeds: &Seeds<'_>,
    spec: &mut v1::ServiceSpec,
) -> io::Result<()> {
    let ProjectPath { field, path, relative, spelling, mount, is_written } = one;
    let (kind, _) = &kinds[path];
    let file = |data: Vec<u8>| -> io::Result<v1::ServiceFile> {
        let Access(user_id, group_id, mode) =
            if path.exists() { Access::of(&path.metadata()?, false) } else { DOCKER_DEFAULT };
        Ok(v1::ServiceFile {
            target: mount.target.clone(),
            user_id,
            group_id,
            mode,
            is_archive: true,
            ..context.files.add_path(spelling, data)
        })
    };
    let (volume, subpath) = match kind {
        Kind::File if !path.is_file() => return Err(io::Error::other("it is neither a file nor a directory")),
        Kind::File => {
            let data = archive::read_file(path)?;
            if !mount.read_only && (*is_written || data.is_empty() || archive::is_sqlite(&data)) {
                field.warn("a single file is mounted read-only; if the program writes it, mount its directory");
            }
            let is_archive = data.len() > MAX_FILE_BYTES;
            let data = if is_archive { archive::pack_file(&data)? } else { data };
            spec.files.push(v1::ServiceFile { is_archive, ..file(data)? });
            return Ok(());
        }
        Kind::ReadOnly => {
            if !path.exists() {
                field.warn(format!("{relative} does not exist, so it has only what is mounted inside it"));
            }
            // Elasticsearch has its data below /usr/share, and Traefik its certificates below /etc.
            if !mount.read_only && (Path::new(&mount.target).ends_with("data") || path.join("acme.json").exists()) {
                field.warn("is mounted read-only at this target; add `rw` if the program writes there, or else `ro`");
            }
            let packed = archive::pack(path, &Selection::read_only(covered))?;
            packed.link_warning(relative).iter().for_each(|text| field.warn(text));
            spec.files.push(file(packed.compress("")?)?);
            return Ok(());
        }
        Kind::Data(name) | Kind::Copy(name) => (name, ""),
        Kind::Part { volume, subpath, .. } => (volume, subpath.as_str()),
    };
    check_may_create(one, volume, context);
    let options = Some(v1::VolumeOptions { no_copy: true, ..Default::default() });
    spec.mounts.push(v1::Mount { source: volume.clone(), subpath: subpath.into(), volume: options, ..mount.clone() });
    // The files of a part come with those of the outer path.
    if mount.read_only || matches!(kind, Kind::Part { is_data: false, .. }) {
        return Ok(());
    }
    let takes_files = matches!(kind, Kind::Copy(_));
    // A path that this service covers must still reach the volume if another mount shows it.
    let mut unseen = covered.clone();
    unseen.retain(|path, _| !views.iter().any(|view| view.shows(volume, path)));
    let hollow = data_parts(kinds, volume).chain(unselected_parts(volume, context)).collect();
    let destination = Destination { volume, subpath, takes_files, covered: &unseen, hollow };
    let seed = seeds.of(one, &destination, spec)?;
    spec.files.extend(seed);
    Ok(())
}

/// Refuses an empty volume in place of a missing path, if the mount has `create_host_path: false`.
fn check_may_create(one: &ProjectPath<'_>, volume: &str, context: &Context<'_>) {
    let option = one.field.get("bind").and_then(|bind| bind.get("create_host_path"));
    let must_exist = option.is_some_and(|option| option.boolean() == Some(false));
    // The check of a file without a manager has no first name, and cannot know the volumes.
    let is_new = !context.target.first_name.is_empty() && !context.target.data.contains(volume);
    if must_exist && is_new && !one.path.exists() {
        one.field.error(format!(
            "{} does not exist, and `create_host_path` is false; create it, or restore the volume {volume}",
            one.relative
        ));
    }
}

/// Returns the directories of a volume that are data of the services that mount them.
fn data_parts(kinds: &Kinds<'_>, of: &str) -> impl Iterator<Item = PathBuf> {
    kinds.values().filter_map(move |(kind, _)| match kind {
        Kind::Part { volume, subpath, is_data: true } if volume == of => Some(subpath.into()),
        _ => None,
    })
}

/// Like [`data_parts`], for the running services that the file omits, or whose profiles are not selected.
fn unselected_parts(of: &str, context: &Context<'_>) -> Vec<PathBuf> {
    let unselected = context.target.current.iter().filter(|spec| context.names.values().all(|name| *name != spec.name));
    let parts = unselected.flat_map(|spec| &spec.mounts).filter(|it| it.source == of && !it.subpath.is_empty());
    parts.filter(|it| !it.read_only && !is_usually_read(&it.target)).map(|it| it.subpath.clone().into()).collect()
}
