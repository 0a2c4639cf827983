//! Compares the data that the services of a plan will find with the data that they have now. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use flate2::read::GzDecoder;
use goat_core::model::image::ImageReference;
use goat_core::model::text::list;
use goat_core::model::volume::{binding_mounts, may_be_named};
use goat_core::model::{Mode, Mount, Route, ServiceFile, ServiceSpec};
use goat_core::service_restore::CurrentService;

use super::findings::Findings;
use crate::cmd::changed_mounts::{
    self, KnownData, MountChange, device_of, has_service_id, is_built, mount_at, source_of,
};
use crate::cmd::file::version;
use crate::compose::plan::{Effect, PlannedService, current_spec};
use crate::compose::{STACK_LABEL, Stack, StackFile};

/// A plan, and the cluster for which it was made.
pub struct Comparison<'a> {
    pub stack: &'a Stack,
    pub planned: &'a [PlannedService],
    pub current: &'a [CurrentService],
    pub known: &'a KnownData,
}

impl Comparison<'_> {
    pub fn check(&self, findings: &mut Findings) {
        // The steps of `pre_start` repeat the mounts of their owner, which comes first.
        let mut reported = BTreeSet::new();
        for spec in self.planned.iter().filter_map(PlannedService::new_spec) {
            for target in spec.container.tmpfs_options.keys().filter(|target| mount_at(spec, target).is_some()) {
                findings.warn(format!(
                    "a tmpfs covers the mount at {target} of {}, so its files end with each task",
                    spec.name
                ));
            }
            let Some(before) = self.spec_before(spec) else { continue };
            if before.name != spec.name && before.replicas() != spec.replicas() && has_same_program(before, spec) {
                let (old, new) = (&before.name, &spec.name);
                findings.warn(format!(
                    "the replicas change from {} of {old} to {} of {new}",
                    count(before),
                    count(spec)
                ));
            }
            for change in changed_mounts::compare(before, spec, self.known) {
                if reported.insert((change.old.target.clone(), change.old.source.clone())) {
                    self.add_change(&change, findings);
                }
            }
            for file in before.files.iter().filter(|file| self.loses_sent_files(before, spec, file)) {
                if reported.insert((file.target.clone(), file.name.clone())) {
                    self.add_missing_source(spec, file, findings);
                }
            }
        }
        self.warn_about_new_volumes(findings);
        self.warn_about_missing_sources(findings);
        super::global_readers::warn(self.stack, findings);
    }

    /// Returns the present spec of a service, under this name or an earlier one.
    pub fn spec_before(&self, spec: &ServiceSpec) -> Option<&ServiceSpec> {
        current_spec(self.current, &spec.name).or_else(|| self.renamed_from(spec))
    }

    /// Returns the services that the file no longer contains.
    pub fn left(&self) -> impl Iterator<Item = &ServiceSpec> {
        let left = self.planned.iter().filter(|service| matches!(service.effect, Effect::Removed | Effect::NotInFile));
        left.filter_map(|it| current_spec(self.current, &it.name))
    }

    /// Whether a present service waits for this one to complete.
    pub fn is_step(&self, name: &String) -> bool {
        self.current.iter().any(|owner| owner.spec.placement.after.contains(name))
    }

    fn is_pruned(&self, name: &str) -> bool {
        self.planned.iter().any(|it| it.name == name && matches!(it.effect, Effect::Removed))
    }

    /// Returns the service that the file no longer contains, and that is most like a new one in its program, data and targets.
    fn renamed_from(&self, spec: &ServiceSpec) -> Option<&ServiceSpec> {
        let likeness = |old: &&ServiceSpec| {
            let has_source = |mount: &&Mount| {
                !mount.source.is_empty() && spec.mounts.iter().any(|new| source_of(new, spec) == source_of(mount, old))
            };
            let sources = old.mounts.iter().filter(has_source).count();
            let at_targets = || old.mounts.iter().filter(|mount| mount_at(spec, &mount.target).is_some());
            let is_same_program = has_same_program(old, spec);
            // Another program can take the place of one, as Valkey that of Redis.
            let leaves_data = (is_same_program || self.is_pruned(&old.name))
                && at_targets().any(|mount| !self.is_still_used(mount, old));
            let is_alike = has_same_image_and_command(old, spec) || (is_same_program && shares_address(old, spec));
            let drops_data = self.is_pruned(&old.name) && is_alike && self.lacks_heir(old);
            (leaves_data || drops_data || (is_same_program && sources > 0))
                .then(|| (is_same_program, sources, at_targets().count()))
        };
        // A step has the program and the mounts of its owner, so only their roles tell them apart.
        let is_step = self.planned.iter().any(|owner| owner.after.contains(&spec.name));
        self.left()
            .filter(|old| likeness(old).is_some())
            .max_by_key(|old| (likeness(old), self.is_step(&old.name) == is_step))
    }

    /// Whether some data of `old` gets no new service. A mount may be lost or mistyped in the edit of a rename.
    fn lacks_heir(&self, old: &ServiceSpec) -> bool {
        let is_heir = |spec: &ServiceSpec| current_spec(self.current, &spec.name).is_none();
        let is_taken =
            |own: &Mount| self.mounts().any(|(spec, new)| is_heir(spec) && source_of(new, spec) == source_of(own, old));
        !binding_mounts(old).all(is_taken)
    }

    /// Whether a service of the file goes on with some data of `old`. A reader does not, nor another program that had it before, such
    /// as a backup.
    fn is_still_used(&self, mount: &Mount, old: &ServiceSpec) -> bool {
        let source = source_of(mount, old);
        let continues = |(spec, new): (&ServiceSpec, &Mount)| {
            let is_heir = has_same_program(spec, old) || current_spec(self.current, &spec.name).is_none();
            source_of(new, spec) == source && (mount.read_only || (is_heir && !new.read_only))
        };
        source.is_empty() || self.mounts().any(continues)
    }

    fn mounts(&self) -> impl Iterator<Item = (&ServiceSpec, &Mount)> {
        self.stack.services.iter().flat_map(|service| service.spec.mounts.iter().map(|mount| (&service.spec, mount)))
    }

    fn add_change(&self, change: &MountChange, findings: &mut Findings) {
        if !change.needs_consent {
            return findings.warn(change.to_string());
        }
        let Mount { source, target, read_only, volume, subpath, .. } = &change.old;
        let mode = if *read_only { ":ro" } else { "" };
        let has_options = volume.as_ref().is_some_and(|volume| !volume.driver.is_empty() || !volume.options.is_empty());
        let options = if has_options { ", with its earlier driver and options" } else { "" };
        let is_memory = volume.as_ref().and_then(|it| it.options.get("type")).is_some_and(|kind| kind == "tmpfs");
        let remedy = if let Some(setting) = change.setting {
            setting.remedy().to_owned()
        } else if is_memory {
            "give the volume a new `name`".to_owned()
        } else if has_service_id(&change.old) {
            "to keep the data, give the volume the `name` that `goatctl volume ls` shows, and add --force".to_owned()
        } else if !subpath.is_empty() {
            format!("to keep the data, mount the subpath \"{subpath}\" of the volume {source} at {target}")
        } else if source.starts_with('/') {
            format!("to keep the data, mount \"{source}:{target}{mode}\"")
        } else {
            let declaration = format!("`kept: {{name: \"{source}\"}}` under `volumes`{options}");
            let consequence = if source.contains("__copy.") {
                "; that mount gets no files of the project, so if it must, give the directory its earlier name instead"
            } else {
                ""
            };
            format!("to keep the data, mount \"kept:{target}{mode}\", and declare {declaration}{consequence}")
        };
        findings.refuse(change.to_string(), remedy);
    }

    /// Whether the present revision has files of the project at a target, and the project has none for it now.
    fn loses_sent_files(&self, before: &ServiceSpec, spec: &ServiceSpec, file: &ServiceFile) -> bool {
        let (old_mount, new_mount) = (mount_at(before, &file.target), mount_at(spec, &file.target));
        let Some(sent) = spec.files.iter().find(|other| other.target == file.target) else {
            // A missing source becomes a volume that stands for its directory, or stays the volume that it was.
            let is_of_project = |mount: &Mount| mount.source.starts_with(&format!("{}__", self.stack.name));
            let is_filled_by_writer = new_mount.is_some_and(|mount| self.is_filled_by_other(spec, mount));
            return new_mount.is_some_and(is_of_project)
                && !is_filled_by_writer
                && (old_mount.is_none() || old_mount == new_mount);
        };
        // An empty source is sent as an archive without files.
        let is_emptied =
            |own: &StackFile| version(&sent.name, &own.name).is_some() && !has_content(&own.data, &sent.target, spec);
        sent.is_archive && sent.name != file.name && old_mount.is_none() && self.stack.files.iter().any(is_emptied)
    }

    /// Whether another service sends files of the project to the place that a mount shows.
    fn is_filled_by_other(&self, spec: &ServiceSpec, mount: &Mount) -> bool {
        let mut sent =
            self.stack.sent_directories.iter().filter(|it| it.volume == mount.source && it.service != spec.name);
        sent.any(|it| it.files.keys().any(|path| path.starts_with(&mount.subpath) && path != Path::new(&mount.subpath)))
    }

    fn add_missing_source(&self, spec: &ServiceSpec, file: &ServiceFile, findings: &mut Findings) {
        let (name, target, sent) = (&spec.name, &file.target, &file.name);
        let new = mount_at(spec, target)
            .map_or_else(|| "an empty directory".into(), |mount| format!("the volume {} without them", mount.source));
        findings.refuse(
            format!(
                "{target} of {name} changes from the sent files {sent} to {new}: its source is missing or empty here"
            ),
            "to keep the files, put them into the project; a fresh checkout lacks those that git ignores".into(),
        );
    }

    /// Nothing can ever fill such a volume.
    fn warn_about_missing_sources(&self, findings: &mut Findings) {
        for (name, path) in &self.stack.directories {
            if self.mounts().all(|(_, mount)| mount.source != *name || mount.read_only) {
                findings.warn(format!("{path} does not exist and no service writes it, so it is mounted empty"));
            }
        }
    }

    /// A new service has no mount to compare with. Names the volumes that it may be meant to have, as after `stack rm`, or
    /// after the stack has got another name.
    fn warn_about_new_volumes(&self, findings: &mut Findings) {
        let mut candidates: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        let specs = self.planned.iter().filter_map(PlannedService::new_spec);
        for spec in specs.filter(|spec| self.spec_before(spec).is_none()) {
            for mount in binding_mounts(spec).filter(|mount| has_service_id(mount)) {
                candidates.entry(source_of(mount, spec)).or_default().extend(self.left_by_earlier_ids(mount, spec));
            }
            for mount in binding_mounts(spec).filter(|mount| self.known.lacks(mount, spec)) {
                let earlier = candidates.entry(source_of(mount, spec)).or_default();
                earlier.extend(self.unused_volumes_like(mount).cloned());
                for twin in self.current.iter().map(|now| &now.spec).filter(|other| is_twin(other, spec)) {
                    let its = mount_at(twin, &mount.target)
                        .filter(|its| self.known.has(its, twin) && volume_key(its, twin) == volume_key(mount, spec));
                    earlier.extend(its.map(|its| source_of(its, twin)));
                }
            }
        }
        for (name, earlier) in candidates.into_iter().filter(|(_, earlier)| !earlier.is_empty()) {
            let sent = self.stack.sent_directories.iter().find(|it| it.volume == name && !it.files.is_empty());
            let mut own = self.mounts().filter(|(spec, mount)| source_of(mount, spec) == name);
            let directory = sent.map(|it| &it.path).or_else(|| own.find_map(|(_, mount)| device_of(mount)));
            let content = directory.map_or_else(|| "empty".to_owned(), |path| format!("with only the files of {path}"));
            findings.warn(format!(
                "the volume {name} is new and starts {content}; if it should have the data of {}, mount a volume with that `name`",
                list(earlier)
            ));
        }
    }

    /// Returns the volumes that a mount with the service's id in its name had for services that are gone.
    fn left_by_earlier_ids(&self, mount: &Mount, spec: &ServiceSpec) -> Vec<String> {
        let is_used = |name: &str| self.current.iter().any(|now| !now.removed && name.contains(&now.id.to_string()));
        let left = self
            .known
            .0
            .iter()
            .filter(|name| !name.starts_with('/') && may_be_named(mount, spec, name) && !is_used(name));
        left.cloned().collect()
    }

    /// Returns the volumes that nothing mounts, and that have the name of this stack or the key of this volume.
    fn unused_volumes_like(&self, mount: &Mount) -> impl Iterator<Item = &String> {
        let key = after_stack(&mount.source, &self.stack.name);
        let is_of_stack = |name: &str| after_stack(name, &self.stack.name).is_some();
        let is_mounted = |name: &str| {
            let present =
                self.current.iter().filter(|now| !now.removed && !self.is_pruned(&now.spec.name)).map(|now| &now.spec);
            let mut specs = present.chain(self.stack.services.iter().map(|service| &service.spec));
            specs.any(|spec| spec.mounts.iter().any(|mount| may_be_named(mount, spec, name)))
        };
        let is_alike = move |name: &str| is_of_stack(name) || key.is_some_and(|key| name.ends_with(key));
        self.known.0.iter().filter(move |name| !name.starts_with('/') && is_alike(name) && !is_mounted(name))
    }
}

fn count(spec: &ServiceSpec) -> String {
    if spec.mode == Mode::Global { "one on each node".into() } else { spec.replicas().to_string() }
}

/// Returns the part of a volume's name that stays when its stack gets another name.
fn volume_key<'a>(mount: &'a Mount, spec: &ServiceSpec) -> Option<&'a str> {
    let key = after_stack(&mount.source, spec.labels.get(STACK_LABEL)?)?;
    // A project directory has either kind of volume, depending on whether it has files.
    Some(key.trim_start_matches("__copy").trim_start_matches("__data"))
}

/// Returns the rest of a volume's name that begins with a stack, from its `_`.
/// A `-` in the name of a stack may be a `_` that Compose has kept, or a dot that it has dropped.
fn after_stack<'a>(volume: &'a str, stack: &str) -> Option<&'a str> {
    let mut rest = volume;
    for letter in stack.chars() {
        rest = if letter == '-' { rest.strip_prefix(['-', '_']).unwrap_or(rest) } else { rest.strip_prefix(letter)? };
    }
    rest.starts_with('_').then_some(rest)
}

/// Whether two services have versions of one image.
pub fn has_same_program(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    ImageReference::split(&a.image).short_name() == ImageReference::split(&b.image).short_name()
        || (is_built(a) && is_built(b))
}

pub(super) fn shares_address(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    let addresses = |spec: &ServiceSpec| -> BTreeSet<String> {
        let ports = spec.ports.iter().chain(&spec.routing.ingress_ports).map(|port| port.host_port.to_string());
        ports.chain(spec.routing.routes.iter().map(Route::location)).collect()
    };
    !addresses(a).is_disjoint(&addresses(b))
}

pub(super) fn has_same_command(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    old.command == new.command && old.args == new.args
}

fn has_same_image_and_command(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    // The images that two services build have different names, even from one source.
    let is_same_image = a.image == b.image || (has_same_program(a, b) && (!is_built(a) || !a.args.is_empty()));
    is_same_image && has_same_command(a, b)
}

/// Whether two services have the same key and program in different stacks.
pub fn is_twin(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    let key = |spec: &ServiceSpec| Some(spec.name.strip_prefix(spec.labels.get(STACK_LABEL)?)?.to_owned());
    a.name != b.name && key(a).is_some() && key(a) == key(b) && has_same_program(a, b)
}

/// Whether an archive for a target has more than directories, and the points on which the service mounts other things.
fn has_content(packed: &[u8], target: &str, spec: &ServiceSpec) -> bool {
    let targets = || spec.mounts.iter().map(|mount| &mount.target).chain(spec.files.iter().map(|file| &file.target));
    let is_mount_point =
        |path: &Path| targets().any(|other| Path::new(other).starts_with(Path::new(target).join(path)));
    let mut archive = tar::Archive::new(GzDecoder::new(packed));
    let Ok(mut entries) = archive.entries() else { return true };
    entries.any(|entry| {
        !entry.is_ok_and(|entry| {
            entry.header().entry_type().is_dir()
                || (entry.size() == 0 && entry.path().is_ok_and(|path| is_mount_point(&path)))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_has_its_stack_as_compose_writes_it() {
        for name in ["example-com_data", "example_com_data", "examplecom_data"] {
            assert_eq!(after_stack(name, "example-com"), Some("_data"), "{name}");
        }
        assert_eq!(after_stack("example-com__data.up", "example-com"), Some("__data.up"));
        for name in ["example-company_data", "example_data", "data"] {
            assert_eq!(after_stack(name, "example-com"), None, "{name}");
        }
    }
}
