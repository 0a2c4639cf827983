//! The volumes of a stack, and `volumes` of a service.

use std::collections::BTreeMap;
use std::path::Path;

use goat_core::model::volume::{PROPAGATIONS, SHARED_CONSISTENCY};
use goat_proto::v1;
use goat_system::size::parse_bytes;

use super::field::Field;

/// The volumes that the file declares.
#[derive(Debug, Default)]
pub struct Volumes(BTreeMap<String, Volume>);

#[derive(Debug, Clone)]
struct Volume {
    /// The name on the nodes.
    name: String,
    /// `None` selects the defaults.
    options: Option<v1::VolumeOptions>,
}

impl Volumes {
    /// `project` is the name that Docker's tools use for the stack, and as the prefix of its volumes.
    pub fn read(volumes: Option<&Field<'_>>, stack: &str, project: &str) -> Self {
        let entries = volumes.map(Field::entries).unwrap_or_default().into_iter();
        Self(entries.map(|(key, field)| (key.to_owned(), read_volume(key, &field, stack, project))).collect())
    }

    /// Reads one entry of a service's `volumes`.
    pub fn mount(&self, field: &Field<'_>, dir: &Path) -> Option<v1::Mount> {
        if field.is_mapping() { self.long_mount(field, dir) } else { self.short_mount(field, dir) }
    }

    /// `SOURCE:TARGET[:MODE]`
    fn short_mount(&self, field: &Field<'_>, dir: &Path) -> Option<v1::Mount> {
        let text = field.text()?;
        let parts: Vec<&str> = text.split(':').collect();
        let (source, target, mode) = match parts[..] {
            [target] if target.starts_with('/') => {
                return Some(v1::Mount {
                    target: target.to_owned(),
                    volume: Some(Default::default()),
                    ..Default::default()
                });
            }
            [source, target] => (source, target, ""),
            [source, target, mode] => (source, target, mode),
            _ => {
                field.error(format!("{text:?}: expected SOURCE:TARGET[:ro], as in data:/var/lib/data"));
                return None;
            }
        };
        // The other options are about SELinux, and about how Docker copies and synchronizes.
        let read_only = mode.split(',').any(|option| option == "ro");
        let is_path = source.starts_with(['/', '.', '~']);
        let propagation = mode.split(',').find(|option| PROPAGATIONS.contains(option)).unwrap_or_default().into();
        let mount = v1::Mount { target: target.to_owned(), read_only, propagation, ..v1::Mount::default() };
        if is_path {
            return Some(v1::Mount { source: node_path(field, source, dir)?, ..mount });
        }
        let volume = self.volume(field, source)?;
        Some(v1::Mount { source: volume.name, volume: volume.options, ..mount })
    }

    fn long_mount(&self, field: &Field<'_>, dir: &Path) -> Option<v1::Mount> {
        let (mut kind, mut source, mut mount) = (None, None, v1::Mount::default());
        for (key, value) in field.entries() {
            match key {
                "type" => kind = value.text(),
                "source" => source = value.text(),
                "target" => mount.target = value.text()?,
                "read_only" => mount.read_only = value.boolean()?,
                "consistency" if value.text()? == SHARED_CONSISTENCY => mount.shared = true,
                "consistency" => value.warn(format!("has no effect, except with the value {SHARED_CONSISTENCY}")),
                "tmpfs" => mount.tmpfs = Some(read_tmpfs_options(&value)),
                "bind" => {
                    for (key, option) in value.entries() {
                        match key {
                            "propagation" => mount.propagation = option.text()?,
                            _ => option.warn("has no effect"),
                        }
                    }
                }
                "volume" => value.warn("has no effect"),
                _ => value.error("is unknown, or not supported yet"),
            }
        }
        let source = source.unwrap_or_default();
        match kind.as_deref() {
            Some("bind") => mount.source = node_path(field, &source, dir)?,
            Some("volume") if source.is_empty() => mount.volume = Some(Default::default()),
            Some("volume") => {
                let volume = self.volume(field, &source)?;
                (mount.source, mount.volume) = (volume.name, volume.options);
            }
            Some("tmpfs") => drop(mount.tmpfs.get_or_insert_default()),
            other => {
                let other = other.unwrap_or("none");
                field.error(format!("type: {other} is not supported yet; use bind, volume or tmpfs"));
                return None;
            }
        }
        Some(mount)
    }

    fn volume(&self, field: &Field<'_>, name: &str) -> Option<Volume> {
        let found = self.0.get(name).cloned();
        if found.is_none() {
            field.error(format!("the volume {name:?} is not declared under `volumes` at the top level"));
        }
        found
    }
}

/// Reads `tmpfs` of a service: one or more targets, each with options as in `/run:size=64m`.
pub fn read_tmpfs(field: &Field<'_>) -> Vec<v1::Mount> {
    let items = if field.is_list() { field.items() } else { vec![field.clone()] };
    let read = |item: Field<'_>| {
        let text = item.text()?;
        let (target, options) = text.split_once(':').unwrap_or((&text, ""));
        let mut tmpfs = v1::Tmpfs::default();
        for option in options.split(',').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("size", size)) => tmpfs.size_bytes = parse_bytes(size).map_err(|error| item.error(error)).ok()?,
                Some(("mode", mode)) => tmpfs.mode = parse_mode(mode).map_err(|error| item.error(error)).ok()?,
                _ => item.warn(format!("{option} has no effect")),
            }
        }
        Some(v1::Mount { target: target.to_owned(), tmpfs: Some(tmpfs), ..v1::Mount::default() })
    };
    items.into_iter().filter_map(read).collect()
}

fn read_tmpfs_options(options: &Field<'_>) -> v1::Tmpfs {
    let mut tmpfs = v1::Tmpfs::default();
    for (key, field) in options.entries() {
        match key {
            "size" => tmpfs.size_bytes = field.parsed(parse_bytes).unwrap_or_default(),
            "mode" => tmpfs.mode = field.parsed(parse_mode).unwrap_or_default(),
            _ => field.error("expected size or mode"),
        }
    }
    tmpfs
}

fn parse_mode(text: &str) -> Result<u32, &'static str> {
    u32::from_str_radix(text, 8).map_err(|_| "expected permission bits, as in 1777")
}

fn read_volume(key: &str, volume: &Field<'_>, stack: &str, project: &str) -> Volume {
    let (mut name, mut is_external, mut options) = (None, false, v1::VolumeOptions::default());
    for (option, field) in volume.entries() {
        match option {
            "name" => name = field.text(),
            "external" => is_external = field.boolean().unwrap_or_default(),
            "driver" if field.text().as_deref() == Some("local") => {}
            "driver" => options.driver = field.text().unwrap_or_default(),
            "driver_opts" => options.options = field.labels().collect(),
            "labels" => options.labels = field.labels().collect(),
            _ => field.error("is unknown, or not supported yet"),
        }
    }
    if name.is_none() && !is_external && project != stack {
        volume.warn(format!(
            "is named {stack}_{key} here, but {project}_{key} by Docker Compose; set `name: {project}_{key}` to use the data \
             of that volume, or `name: {stack}_{key}` to confirm this one"
        ));
    }
    let name = name.unwrap_or_else(|| if is_external { key.to_owned() } else { format!("{stack}_{key}") });
    Volume { name, options: (options != v1::VolumeOptions::default()).then_some(options) }
}

/// Returns the absolute path. The same path must exist on each node that runs the service.
fn node_path(field: &Field<'_>, source: &str, dir: &Path) -> Option<String> {
    if source.starts_with('/') {
        return Some(source.to_owned());
    }
    if source.starts_with('~') {
        field.error("a home directory depends on the machine; use an absolute path");
        return None;
    }
    let path = std::path::absolute(dir.join(source)).ok()?.components().collect::<std::path::PathBuf>();
    let path = path.to_str()?.to_owned();
    field.warn(format!("{source} is {path}, which must exist on each node that runs the service"));
    Some(path)
}
