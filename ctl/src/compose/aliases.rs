//! Paths of a project that are the same data under Compose, although they are written differently.
//! Joins them where it can, and warns of the others. Must not change the data of a deployed mount.

use std::path::{Path, PathBuf};

use goat_compose_file::FILE_NAMES;

use super::field::Field;
use super::paths::{is_settings, is_writer, volume_names};
use super::service::PartialService;
use super::volumes::{ProjectPath, relative};
use super::{Context, path_label};

/// The limit of Linux.
const MAX_LINKS: u32 = 40;

/// Resolves the links in a path, which may be missing.
fn real(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let outermost = path.ancestors().filter_map(|link| Some((link, link.read_link().ok()?))).last();
        let Some((link, to)) = outermost else { break };
        let next = link.with_file_name("").join(to).join(path.strip_prefix(link).expect("it is an ancestor"));
        path = next.components().collect();
    }
    goat_compose_file::clean_path(&path)
}

/// Returns the place of `inner` in `outer`, with links resolved.
fn place_in(inner: &Path, outer: &Path) -> Option<PathBuf> {
    real(inner).strip_prefix(real(outer)).ok().map(Path::to_owned)
}

/// Whether one of two paths contains the other, and their spellings hide that.
fn are_aliases(a: &Path, b: &Path) -> bool {
    let is_hidden = |inner: &Path, outer: &Path| place_in(inner, outer).is_some_and(|rest| outer.join(rest) != inner);
    is_hidden(a, b) || is_hidden(b, a)
}

/// Returns `None` for a path that leads out of the project, where names differ between machines.
fn without_links(path: &Path, context: &Context<'_>) -> Option<PathBuf> {
    place_in(path, &context.project.dir).map(|rest| context.project.dir.join(rest).components().collect())
}

fn volumes_of(dir: &Path, context: &Context<'_>) -> [String; 2] {
    volume_names(&relative(dir, &context.project.dir), context)
}

fn has_volume(dir: &Path, context: &Context<'_>) -> bool {
    volumes_of(dir, context).iter().any(|name| context.target.data.contains(name))
}

/// Whether a mount has other data in the cluster than it would get as `direct`.
fn has_own_data(one: &ProjectPath<'_>, direct: &Path, service: &str, context: &Context<'_>) -> bool {
    let target = &one.mount.target;
    if let Some(spec) = context.target.current.iter().find(|spec| spec.name == service) {
        let is_joined = spec.mounts.iter().any(|mount| {
            let Ok(rest) = Path::new(&mount.target).strip_prefix(target) else { return false };
            let path = direct.join(rest);
            // A link may have led to another directory of the volume. `apply` compares the two mounts later.
            path.ancestors().any(|dir| {
                (dir == path || !mount.subpath.is_empty()) && volumes_of(dir, context).contains(&mount.source)
            })
        });
        let is_mounted =
            spec.mounts.iter().any(|it| it.target == *target) || spec.files.iter().any(|it| it.target == *target);
        if is_mounted && !is_joined {
            return true;
        }
    }
    one.path.ancestors().any(|dir| !direct.starts_with(dir) && has_volume(dir, context))
}

/// Resolves the links to directories that services share. Other links keep their names, since their targets may change.
pub fn join(drafts: &mut [PartialService<'_>], context: &Context<'_>) {
    // A resolved path can become an alias of one that was written through the same link.
    for _ in 0..drafts.iter().map(|draft| draft.paths.len()).sum::<usize>() {
        let all: Vec<_> =
            drafts.iter().flat_map(|draft| &draft.paths).filter(|one| !one.path.is_file()).cloned().collect();
        let mut has_changed = false;
        for draft in drafts.iter_mut() {
            for one in draft.paths.iter_mut().filter(|one| !one.path.is_file() && !one.relative.starts_with('~')) {
                let Some(direct) = without_links(&one.path, context).filter(|it| *it != one.path) else { continue };
                let is_shared = direct.ancestors().any(|dir| has_volume(dir, context))
                    || all.iter().any(|other| (writes(one) || writes(other)) && are_aliases(&one.path, &other.path));
                if is_shared && !has_own_data(one, &direct, &draft.spec.name, context) {
                    one.relative = relative(&direct, &context.project.dir);
                    one.path = direct;
                    has_changed = true;
                }
            }
        }
        if !has_changed {
            return;
        }
    }
}

/// A missing or empty directory is writable at any target.
fn writes(one: &ProjectPath<'_>) -> bool {
    let is_new = !one.path.exists() || super::archive::is_empty(&one.path);
    !one.path.is_file() && (is_writer(one) || (is_new && !one.mount.read_only))
}

/// Warns of each mount, secret and config that misses what a service writes to its source.
pub fn warn_about_separate_data(drafts: &[PartialService<'_>], root: &Field<'_>, context: &Context<'_>) {
    for draft in drafts {
        for one in &draft.paths {
            warn_about_other_stacks(one, context);
            if writes(one) {
                warn_about_directories(one, drafts);
                warn_about_files(one, draft, drafts, root, context);
            }
        }
    }
}

fn warn_about_directories(written: &ProjectPath<'_>, drafts: &[PartialService<'_>]) {
    let effect = format!("does not show what services write into {}", written.relative);
    for draft in drafts {
        for one in draft.paths.iter().filter(|one| !one.path.is_file() && are_aliases(&one.path, &written.path)) {
            one.field.warn(format!(
                "{} {effect}, although a link joins them here; to share the data, mount both through the path that has it; \
                 if the mount that changes is deployed, first apply the file once without it",
                one.relative
            ));
        }
        for mount in &draft.spec.mounts {
            let source = mount.volume.as_ref().and_then(|it| it.options.get("device")).unwrap_or(&mount.source);
            if source.starts_with('/') && place_in(Path::new(source), &written.path).is_some() {
                draft.field.warn(format!(
                    "{source} is a path of the nodes, and {effect}; to share the data, mount it by a relative path"
                ));
            }
        }
    }
}

fn warn_about_files(
    written: &ProjectPath<'_>,
    writer: &PartialService<'_>,
    drafts: &[PartialService<'_>],
    root: &Field<'_>,
    context: &Context<'_>,
) {
    let check = |field: &Field<'_>, path: &Path| {
        let Some(rest) = place_in(path, &written.path) else { return };
        // The writer cannot change a file that another of its mounts covers.
        let seen = Path::new(&written.mount.target).join(rest);
        if writer.targets().all(|target| Path::new(target) != seen) {
            field.warn(format!(
                "{} is sent as a copy, and does not show what services write into {1}; if they change it, mount {1} instead",
                relative(path, &context.project.dir),
                written.relative
            ));
        }
    };
    // A mount of the whole project contains all settings, and rarely writes them.
    let is_whole_project = context.project.dir.starts_with(&written.path);
    for one in drafts.iter().flat_map(|draft| &draft.paths).filter(|one| one.path.is_file()) {
        if !is_whole_project || !is_settings(&one.mount.target) {
            check(&one.field, &one.path);
        }
    }
    if is_whole_project {
        return;
    }
    for kind in ["secrets", "configs"] {
        let items: Vec<_> = drafts
            .iter()
            .filter_map(|draft| draft.field.get(kind))
            .filter(Field::is_list)
            .flat_map(|list| list.items())
            .collect();
        for item in items {
            let source = item.get("source").unwrap_or(item);
            let Some(file) = source.node.text().and_then(|key| root.get(kind)?.get(key)?.get("file")) else { continue };
            check(&file, &file.resolve(file.node.text().unwrap_or_default()));
        }
    }
}

/// The cluster does not know the directory of a project, so only the names of volumes can be compared.
fn warn_about_other_stacks(one: &ProjectPath<'_>, context: &Context<'_>) {
    let (path, own) = (real(&one.path), real(&context.project.dir));
    let is_other_project = |dir: &&Path| *dir != own && FILE_NAMES.iter().any(|name| dir.join(name).is_file());
    let mut spellings = Vec::new();
    for project in path.ancestors().filter(is_other_project) {
        spellings.extend(path.ancestors().take_while(|dir| *dir != project).map(|dir| relative(dir, project)));
    }
    // Projects next to each other have the same spelling for what is outside of them.
    let outside = Path::new(&one.relative).ancestors().filter(|dir| dir.starts_with("..") || dir.starts_with("~"));
    spellings.extend(outside.map(|dir| dir.display().to_string()));
    for spelling in spellings {
        let ends = ["data", "copy"].map(|kind| format!("__{kind}.{}", path_label(&spelling, 80)));
        let is_foreign = |name: &&String| {
            ends.iter().any(|end| name.strip_suffix(end.as_str()).is_some_and(|stack| stack != context.target.stack))
        };
        for name in context.target.data.iter().filter(is_foreign) {
            one.field.warn(format!(
                "{} does not show what another stack writes into its {spelling}; if that is the same data, mount a volume \
                 with `{{external: true, name: {name}}}` instead",
                one.relative
            ));
        }
    }
}
