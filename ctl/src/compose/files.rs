//! The `secrets` and `configs` of a stack, their use by services, and the files of the project that are sent like them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;

use goat_core::model::{FileKind, MAX_FILE_BYTES};
use goat_proto::convert::WireEnum;
use goat_proto::v1;

use super::field::Field;
use super::path_label;
use crate::spec::files;

/// Maximum length of a name that is made from a path. It leaves room for a version.
const MAX_NAME_BYTES: usize = 56;
/// The length of the hash at the end of a shortened name, with its separator.
const HASH_BYTES: usize = 9;

/// A secret or config whose content the project provides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StackFile {
    pub kind: FileKind,
    /// The name of its first version.
    pub name: String,
    pub data: Vec<u8>,
    /// The mounted file or directory that it contains.
    pub path: Option<String>,
}

#[derive(Debug)]
pub struct Files<'a> {
    stack: &'a str,
    secrets: Option<Field<'a>>,
    configs: Option<Field<'a>>,
    contents: RefCell<Vec<StackFile>>,
    /// The keys of the declarations that services use.
    used: RefCell<BTreeSet<(FileKind, String)>>,
}

/// Whether a declaration has a content that can be read and stored.
fn has_content(declared: &Field<'_>) -> bool {
    let text = |option| declared.get(option)?.text();
    let content = |path: String| File::open(declared.resolve(&path)).and_then(files::read_content).ok();
    text("content").is_some()
        || text("environment").is_some_and(|name| declared.origin().variables.contains_key(&name))
        || text("file").and_then(content).is_some_and(|data| (1..=MAX_FILE_BYTES).contains(&data.len()))
}

impl<'a> Files<'a> {
    pub fn new(root: &Field<'a>, stack: &'a str) -> Self {
        let (secrets, configs) = (root.get("secrets"), root.get("configs"));
        Self { stack, secrets, configs, contents: RefCell::default(), used: RefCell::default() }
    }

    pub const fn declared_secrets(&self) -> Option<&Field<'a>> {
        self.secrets.as_ref()
    }

    /// Includes those that no service uses, since other stacks can. As in Compose, their content may be missing.
    pub fn into_contents(self) -> Vec<StackFile> {
        for (kind, declarations) in [(FileKind::Secret, &self.secrets), (FileKind::Config, &self.configs)] {
            for (key, declared) in declarations.iter().flat_map(Field::entries) {
                if has_content(&declared) && !self.used.borrow().contains(&(kind, key.to_owned())) {
                    self.read_declaration(kind, key, &declared);
                }
            }
        }
        self.contents.into_inner()
    }

    /// Adds a file or directory of the project as a secret, since it may contain one. Returns its entry without a target.
    pub fn add_path(&self, path: &str, data: Vec<u8>) -> v1::ServiceFile {
        let mut contents = self.contents.borrow_mut();
        // Services get different parts of a directory if they mount other things below it.
        let same_path: Vec<&StackFile> = contents.iter().filter(|file| file.path.as_deref() == Some(path)).collect();
        let name = same_path.iter().find(|file| file.data == data).map(|file| file.name.clone());
        let key = format!("{}/{path}{}", self.stack, "/".repeat(same_path.len()));
        let name = name.unwrap_or_else(|| {
            let mut name = path_label(&key, MAX_NAME_BYTES).trim_start_matches(['-', '_']).to_owned();
            // A shortened name has lost its beginning, by which the stack's deployers own the file.
            let start = format!("{}.", self.stack);
            if !name.starts_with(&start) && start.len() < MAX_NAME_BYTES - HASH_BYTES {
                name = start.clone() + &path_label(&key, MAX_NAME_BYTES - start.len());
            }
            contents.push(StackFile { kind: FileKind::Secret, name: name.clone(), data, path: Some(path.to_owned()) });
            name
        });
        v1::ServiceFile { kind: FileKind::Secret.wire_name().into(), name, ..Default::default() }
    }

    /// Reads the secrets or configs of a service.
    pub fn of_service(&self, kind: FileKind, field: &Field<'_>) -> Vec<v1::ServiceFile> {
        field.items().iter().filter_map(|item| self.one(kind, item)).collect()
    }

    fn one(&self, kind: FileKind, item: &Field<'_>) -> Option<v1::ServiceFile> {
        let key = item.get("source").as_ref().unwrap_or(item).text()?;
        let declared = if kind == FileKind::Secret { &self.secrets } else { &self.configs };
        let Some((_, declared)) = declared.iter().flat_map(Field::entries).find(|(other, _)| *other == key) else {
            return item.reject(format!("the {kind} {key:?} is not declared under `{kind}s` at the top level"));
        };
        let name = self.read_declaration(kind, &key, &declared);
        self.used.borrow_mut().insert((kind, key.clone()));
        let target = item.get("target").map_or(Some(key), |target| target.text())?;
        let mut file =
            files::parse(kind, &format!("source={name},target={target}")).map_err(|error| item.error(error)).ok()?;
        for (option, value) in if item.is_mapping() { item.options() } else { Vec::new() } {
            match option {
                "source" | "target" => {}
                "uid" => file.user_id = value.number()?,
                "gid" => file.group_id = value.number()?,
                "mode" => file.mode = value.mode()?,
                "x-archive" => file.is_archive = value.boolean()?,
                _ => value.error("expected source, target, uid, gid or mode"),
            }
        }
        Some(file)
    }

    /// Returns the name in the cluster, and keeps the content unless the file is external.
    fn read_declaration(&self, kind: FileKind, key: &str, declared: &Field<'_>) -> String {
        let (mut name, mut sources) = (None, Vec::new());
        for (option, field) in declared.options() {
            let variable = |name: &str| {
                let value = field.origin().variables.get(name).cloned();
                value.map(Vec::from).ok_or_else(|| format!("the variable {name} is not set; set it in .env"))
            };
            let file = |path: &str| {
                File::open(field.resolve(path))
                    .and_then(files::read_content)
                    .map_err(|error| format!("{path}: {error}"))
            };
            match option {
                "name" => name = field.text(),
                "external" => sources.extend(super::volumes::is_external(&field, &mut name).then_some(None)),
                "file" => sources.push(field.parsed(file)),
                "environment" => sources.push(field.parsed(variable)),
                "content" => sources.push(field.text().map(Vec::from)),
                "labels" => {}
                _ => field.error("expected file, environment, content, external or name"),
            }
        }
        if sources.len() != 1 {
            declared.error("needs exactly one of file, environment, content and external");
        }
        let Some(data) = sources.pop().flatten() else { return name.unwrap_or_else(|| key.to_owned()) };
        if data.len() > MAX_FILE_BYTES {
            declared.error(format!("has more than {} KiB; mount a volume for large files", MAX_FILE_BYTES >> 10));
        }
        let file = StackFile { kind, name: name.unwrap_or_else(|| format!("{}-{key}", self.stack)), data, path: None };
        let (mut contents, name) = (self.contents.borrow_mut(), file.name.clone());
        match contents.iter().find(|other| (other.kind, &other.name) == (kind, &name)) {
            Some(other) if *other != file => declared.error(format!("another {kind} has the name {name}; rename one")),
            Some(_) => {}
            None => contents.push(file),
        }
        name
    }
}
