//! The volumes of a stack, and `volumes` and `tmpfs` of a service.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use goat_compose_file::{Project, clean_path};
use goat_core::model::ContainerOptions;
use goat_core::model::volume::{PROPAGATIONS, SHARED_CONSISTENCY, SHARED_FILE_SYSTEMS, is_bind, split_path_record};
use goat_proto::v1;
use goat_system::size::parse_bytes;

use super::field::Field;
use super::{Rules, Target, dns_label, path_label};
use crate::spec::is_global_mode;

const RELABELING: &str = "z and Z have no effect: with SELinux, label the path on each node with chcon";

/// A bind mount whose source is on the machine of goatctl.
#[derive(Debug, Clone)]
pub struct ProjectPath<'a> {
    pub field: Field<'a>,
    pub path: PathBuf,
    /// Relative to the project, or to `~`. Names are made from it, so that they are the same on each machine.
    pub relative: String,
    /// `relative` before links were resolved. It names read-only files.
    pub spelling: String,
    /// Without a source.
    pub mount: v1::Mount,
    /// Whether the file says `rw`.
    pub is_written: bool,
}

/// Reads a declaration only if a service uses it.
#[derive(Debug)]
pub struct Volumes<'a> {
    declared: Option<Field<'a>>,
    project: &'a Project,
    target: &'a Target,
    external: RefCell<BTreeSet<String>>,
    pub backups: RefCell<BTreeMap<String, super::backups::DeclaredBackup>>,
    /// The keys in the file of the volumes that `backups` has by their names.
    pub keys_with_backup: RefCell<BTreeSet<String>>,
}

/// An entry of `volumes` in either form.
#[derive(Debug, Default)]
struct Entry {
    kind: String,
    mount: v1::Mount,
    no_copy: bool,
    is_written: bool,
    is_relabeled: bool,
}

impl<'a> Volumes<'a> {
    pub fn new(declared: Option<Field<'a>>, project: &'a Project, target: &'a Target) -> Self {
        Self {
            declared,
            project,
            target,
            external: RefCell::default(),
            backups: RefCell::default(),
            keys_with_backup: RefCell::default(),
        }
    }

    pub fn into_external(self) -> BTreeSet<String> {
        self.external.into_inner()
    }

    /// Reads one entry of a service's `volumes` into one of the lists.
    pub fn mount(
        &self,
        field: &Field<'a>,
        sends_paths: bool,
        mounts: &mut Vec<v1::Mount>,
        paths: &mut Vec<ProjectPath<'a>>,
    ) {
        let entry = if field.is_mapping() { long_entry(field) } else { short_entry(field) };
        let Some(Entry { kind, mut mount, no_copy, is_written, is_relabeled }) = entry else { return };
        let (source, follows_compose) = (std::mem::take(&mut mount.source), self.target.rules == Rules::Compose);
        if mount.target.starts_with('/') && (follows_compose || sends_paths) {
            mount.target = clean_path(Path::new(&mount.target)).display().to_string();
        }
        match kind.as_str() {
            "bind" if follows_compose && field.is_mapping() && field.get("source").is_none() => {
                return field.error("a bind mount needs a `source`; for the whole project, write `source: .`");
            }
            "bind" => {
                let path = field.get("source").as_ref().unwrap_or(field).resolve(&source);
                if sends_paths && self.is_of_project(field, &source, &path) {
                    let relative = if source.starts_with('~') { source } else { relative(&path, &self.project.dir) };
                    mount.propagation.clear();
                    return paths.push(ProjectPath {
                        field: field.clone(),
                        path,
                        spelling: relative.clone(),
                        relative,
                        mount,
                        is_written,
                    });
                }
                if is_relabeled {
                    field.warn(RELABELING);
                }
                mount.source = self.known_spelling(self.node_path(field, source, sends_paths));
            }
            "volume" if source.is_empty() => mount.volume = Some(Default::default()),
            "volume" => match self.declared.iter().flat_map(Field::entries).find(|(key, _)| *key == source) {
                Some((key, declared)) => (mount.source, mount.volume) = self.read_declaration(key, &declared),
                None => {
                    return field
                        .error(format!("the volume {source:?} is not declared under `volumes` at the top level"));
                }
            },
            "tmpfs" => drop(mount.tmpfs.get_or_insert_default()),
            _ => return field.error("this type is not supported; use bind, volume or tmpfs"),
        }
        // An older stack's volume is filled already, so the option would only replace its tasks.
        if no_copy && kind == "volume" && follows_compose {
            mount.volume.get_or_insert_default().no_copy = true;
        }
        mounts.push(mount);
    }

    fn is_of_project(&self, field: &Field<'_>, source: &str, path: &Path) -> bool {
        let has_data =
            |record: &String| split_path_record(record).is_some_and(|(other, _)| clean_path(Path::new(other)) == path);
        // `docker compose config` writes absolute paths, in the long form.
        let is_resolved = self.project.is_from_input && field.get("bind").is_some() && self.is_inside(path);
        (!source.starts_with('/') || is_resolved) && !self.target.data.iter().any(has_data)
    }

    fn is_inside(&self, path: &Path) -> bool {
        path.starts_with(&self.project.dir) && self.project.dir.parent().is_some()
    }

    /// Returns the absolute path. The same path must exist on each node that runs the service.
    fn node_path(&self, field: &Field<'_>, source: String, sends_paths: bool) -> String {
        if source.starts_with('/') {
            if sends_paths && self.is_inside(Path::new(&source)) {
                field
                    .warn("an absolute path must exist on the nodes; write it relative to the project to have it sent");
            }
            return source;
        }
        if sends_paths {
            field.warn("stays a path of the nodes, since one of them has data there");
        } else if self.target.rules == Rules::First {
            field.warn(
                "must exist on each node that runs the service; `x-goat: {paths: project}` at the top level sends it",
            );
        }
        let path = if source.starts_with('~') { field.resolve(&source) } else { field.origin().dir.join(source) };
        path.components().collect::<PathBuf>().display().to_string()
    }

    /// The cluster knows data by the text of its path, whereas Docker takes `/srv/db/` and `/srv/app/../db` for `/srv/db`.
    /// A path therefore keeps the spelling that the cluster has, and otherwise gets the shortest one.
    fn known_spelling(&self, written: String) -> String {
        let clean = clean_path(Path::new(&written));
        let mounted = self.target.current.iter().flat_map(|spec| &spec.mounts).map(|mount| mount.source.as_str());
        let recorded = self.target.data.iter().filter_map(|record| Some(split_path_record(record)?.0));
        let known = mounted.chain(recorded).filter(|other| clean_path(Path::new(other)) == clean);
        known.min_by_key(|other| *other != written).map_or_else(|| clean.display().to_string(), str::to_owned)
    }

    /// Returns the name on the nodes, and the options unless they are the defaults.
    fn read_declaration(&self, key: &str, volume: &Field<'_>) -> (String, Option<v1::VolumeOptions>) {
        let (mut name, mut exists, mut options) = (None, false, v1::VolumeOptions::default());
        for (option, field) in volume.options() {
            match option {
                "name" => name = field.text(),
                "external" => exists = is_external(&field, &mut name),
                "driver" if field.text().as_deref() == Some("local") => {}
                "driver" => options.driver = field.text().unwrap_or_default(),
                "driver_opts" => options.options = field.labels().collect(),
                "labels" => options.labels = field.labels().collect(),
                "x-goat" => {}
                _ => field.unsupported(),
            }
        }
        // As in Compose, a variable without a value leaves the default.
        name.take_if(|name| name.is_empty() && self.target.rules == Rules::Compose);
        let name = name.unwrap_or_else(|| if exists { key.to_owned() } else { self.default_name(key, volume) });
        self.check_device(volume, &name, &options);
        self.external.borrow_mut().extend(exists.then(|| name.clone()));
        let backup =
            volume.get("x-goat").and_then(|extension| super::backups::read(&extension, &name, &self.target.stack));
        self.keys_with_backup.borrow_mut().extend(backup.is_some().then(|| key.to_owned()));
        self.backups.borrow_mut().extend(backup.map(|settings| (name.clone(), settings)));
        (name, (options != v1::VolumeOptions::default()).then_some(options))
    }

    /// Compose resolves a relative `device` against the project, but a node against its root.
    fn check_device(&self, volume: &Field<'_>, name: &str, options: &v1::VolumeOptions) {
        let Some(device) = options.options.get("device") else { return };
        let is_bind = options.options.get("o").is_some_and(|flags| is_bind(flags));
        if is_bind && options.options.get("type").is_some_and(|kind| SHARED_FILE_SYSTEMS.contains(&kind.as_str())) {
            volume.warn("with this `type`, tasks may start on any node; unless all nodes share that directory, use `type: none`");
        }
        if !is_bind || !options.driver.is_empty() || device.is_empty() || device.starts_with(['/', '{']) {
            return;
        }
        let text = format!(
            "the device {device} is {} of the node, not a path of the project; mount the project's directory in the \
             service's `volumes`, or give an absolute path that the nodes have",
            clean_path(&Path::new("/").join(device)).display()
        );
        // The check of a file without a manager has no first name, and cannot know what is deployed.
        let Target { rules, first_name, data, .. } = self.target;
        if *rules == Rules::First || first_name.is_empty() || data.contains(name) {
            volume.warn(format!("{text}; an existing volume needs a new `name` for another device"));
        } else {
            volume.error(text);
        }
    }

    /// A volume that exists under its name by the first rules keeps it, also after its stack was removed.
    fn default_name(&self, key: &str, volume: &Field<'_>) -> String {
        let Target { stack, first_name, rules, data, .. } = self.target;
        let [composed, own, first] = [&self.project.name, stack, first_name].map(|prefix| format!("{prefix}_{key}"));
        let name = match rules {
            Rules::First => &own,
            // The first name may be that of another stack in the same directory.
            Rules::Compose
                if self.target.current.is_empty()
                    && first != own
                    && !data.contains(&composed)
                    && data.contains(&first) =>
            {
                volume.warn(format!("starts empty; set `name: {first}` to use the data of that volume"));
                &composed
            }
            Rules::Compose => [&composed, &own].into_iter().find(|name| data.contains(*name)).unwrap_or(&composed),
        };
        if *name != own && data.contains(name) && data.contains(&own) && self.target.current.is_empty() {
            volume.warn(format!("is {name}, although a volume {own} exists, too; set `name: {own}` to use that one"));
        }
        if *name != composed && !data.contains(name) && dns_label(&self.project.given_name) == *stack {
            volume.warn(format!(
                "is named {name} here, but {composed} by Docker Compose; set `name: {composed}` to use the data of that volume, \
                 or `name: {name}` to confirm this one"
            ));
        }
        name.clone()
    }

    /// Gives each slot of a service named volumes in place of anonymous ones: Compose keeps those when it replaces a container.
    pub fn name_anonymous(&self, key: &str, spec: &mut v1::ServiceSpec) {
        let starts_first =
            [&spec.update, &spec.rollback].into_iter().flatten().any(|policy| policy.order == "start-first");
        if starts_first || spec.allow_empty_volumes || is_global_mode(&spec.mode) {
            return;
        }
        for mount in
            spec.mounts.iter_mut().filter(|mount| mount.source.is_empty() && mount.tmpfs.is_none() && !mount.read_only)
        {
            let label = path_label(mount.target.trim_start_matches('/'), 80);
            mount.source = format!("{}__{}.{label}.{{{{.Task.Slot}}}}", self.target.stack, dns_label(key));
            mount.volume.take_if(|options| *options == v1::VolumeOptions::default());
        }
    }
}

/// Reads `external`, whose older form contains the name.
pub fn is_external(field: &Field<'_>, name: &mut Option<String>) -> bool {
    *name = field.get("name").and_then(|inner| inner.text()).or(name.take());
    field.is_mapping() || field.boolean().unwrap_or_default()
}

pub fn relative(path: &Path, dir: &Path) -> String {
    let found = dir.ancestors().enumerate().find_map(|(steps, parent)| Some((steps, path.strip_prefix(parent).ok()?)));
    let (steps, rest) = found.unwrap_or((0, path));
    let text = format!("{}{}", "../".repeat(steps), rest.display());
    if text.is_empty() { ".".into() } else { text.trim_end_matches('/').into() }
}

/// The last three are about how Docker Desktop synchronizes.
const SHORT_OPTIONS: [&str; 8] = ["ro", "rw", "nocopy", "z", "Z", "cached", "delegated", "consistent"];

/// `[SOURCE:]TARGET[:OPTIONS]`
fn short_entry(field: &Field<'_>) -> Option<Entry> {
    let text = field.text()?;
    let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
        [target] if target.starts_with('/') => ("", target, ""),
        [source, target] if !source.is_empty() => (source, target, ""),
        [source, target, options] if !source.is_empty() => (source, target, options),
        _ => return field.reject("expected SOURCE:TARGET[:ro], as in data:/var/lib/data"),
    };
    let is_known = |option: &&str| option.is_empty() || SHORT_OPTIONS.contains(option) || PROPAGATIONS.contains(option);
    for option in options.split(',').filter(|option| !is_known(option)) {
        field.warn(format!("the option {option:?} has no effect; a read-only mount has `ro`"));
    }
    let has = |wanted: &str| options.split(',').any(|option| option == wanted);
    let propagation = PROPAGATIONS.into_iter().find(|option| has(option)).unwrap_or_default().into();
    Some(Entry {
        kind: if source.starts_with(['/', '.', '~']) { "bind" } else { "volume" }.into(),
        mount: v1::Mount {
            source: source.into(),
            target: target.into(),
            read_only: has("ro"),
            propagation,
            ..Default::default()
        },
        no_copy: has("nocopy"),
        is_written: has("rw"),
        is_relabeled: has("z") || has("Z"),
    })
}

fn long_entry(field: &Field<'_>) -> Option<Entry> {
    let mut entry = Entry::default();
    for (key, value) in field.options() {
        match key {
            "type" => entry.kind = value.text()?,
            "source" => entry.mount.source = value.text()?,
            "target" => entry.mount.target = value.text()?,
            "read_only" => {
                entry.mount.read_only = value.boolean()?;
                entry.is_written = !entry.mount.read_only;
            }
            "consistency" => entry.mount.shared = value.text()? == SHARED_CONSISTENCY,
            "tmpfs" | "bind" | "volume" => {
                value.options().iter().try_for_each(|(option, inner)| read_option((key, option), inner, &mut entry))?;
            }
            _ => value.unsupported(),
        }
    }
    Some(entry)
}

fn read_option(key: (&str, &str), field: &Field<'_>, entry: &mut Entry) -> Option<()> {
    match key {
        ("tmpfs", "size") => entry.mount.tmpfs.get_or_insert_default().size_bytes = field.parsed(parse_bytes)?,
        ("tmpfs", "mode") => entry.mount.tmpfs.get_or_insert_default().mode = field.mode()?,
        ("bind", "propagation") => entry.mount.propagation = field.text()?,
        ("bind", "selinux") => entry.is_relabeled = true,
        ("bind", "create_host_path") => {}
        ("volume", "nocopy") => entry.no_copy = field.boolean()?,
        ("volume", "subpath") => {
            entry.mount.subpath = field.text()?.trim_start_matches("./").trim_end_matches('/').into();
        }
        _ => field.warn("has no effect"),
    }
    Some(())
}

/// Reads `tmpfs` of a service: one or more targets, each with options as in `/run:size=64m`.
pub fn read_tmpfs(field: &Field<'_>, rules: Rules, container: &mut ContainerOptions) -> Vec<v1::Mount> {
    let read = |item: Field<'_>| {
        let text = item.text()?;
        let (target, options) = text.split_once(':').unwrap_or((&text, ""));
        let mut tmpfs = v1::Tmpfs::default();
        for option in options.split(',').filter(|option| !option.is_empty()) {
            let octal = |mode| u32::from_str_radix(mode, 8).ok();
            match option.split_once('=').map(|(key, value)| (key, parse_bytes(value).ok(), octal(value))) {
                Some(("size", Some(size), _)) => tmpfs.size_bytes = size,
                Some(("mode", _, Some(mode))) => tmpfs.mode = mode,
                _ if rules == Rules::First => item.warn("only size and mode have an effect; use x-goat.tmpfs_options"),
                _ => {
                    container.tmpfs_options.insert(target.into(), options.into());
                    return None;
                }
            }
        }
        Some(v1::Mount { target: target.to_owned(), tmpfs: Some(tmpfs), ..v1::Mount::default() })
    };
    field.one_or_more().into_iter().filter_map(read).collect()
}
