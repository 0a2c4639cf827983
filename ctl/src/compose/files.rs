//! The `secrets` and `configs` of a stack, and their use by services.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use goat_core::model::{FileKind, MAX_FILE_BYTES};
use goat_proto::v1;

use super::Variables;
use super::field::Field;
use crate::spec::files;

/// A secret or config whose content the Compose file provides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StackFile {
    pub kind: FileKind,
    pub name: String,
    pub data: Vec<u8>,
}

/// The sources of names and contents.
pub struct Origin<'a> {
    pub stack: &'a str,
    pub dir: &'a Path,
    pub variables: &'a Variables,
}

/// The secrets and configs that the file declares, with their names in the cluster.
#[derive(Debug, Default)]
pub struct Files {
    names: BTreeMap<(FileKind, String), String>,
    pub contents: Vec<StackFile>,
}

impl Files {
    pub fn read(secrets: Option<&Field<'_>>, configs: Option<&Field<'_>>, origin: &Origin<'_>) -> Self {
        let mut files = Self::default();
        for (kind, declared) in [(FileKind::Secret, secrets), (FileKind::Config, configs)] {
            for (key, field) in declared.map(Field::entries).unwrap_or_default() {
                let (name, content) = read_declaration(key, &field, origin);
                files.contents.extend(content.map(|data| StackFile { kind, name: name.clone(), data }));
                files.names.insert((kind, key.to_owned()), name);
            }
        }
        files
    }

    /// Reads the secrets or configs of a service.
    pub fn of_service(&self, kind: FileKind, field: &Field<'_>) -> Vec<v1::ServiceFile> {
        field.items().iter().filter_map(|item| self.one(kind, item)).collect()
    }

    fn one(&self, kind: FileKind, item: &Field<'_>) -> Option<v1::ServiceFile> {
        let (mut key, mut options) = (None, String::new());
        if item.is_mapping() {
            for (option, value) in item.entries() {
                match option {
                    "source" => key = value.text(),
                    "target" | "uid" | "gid" | "mode" => options.push_str(&format!(",{option}={}", value.text()?)),
                    _ => value.error("expected source, target, uid, gid or mode"),
                }
            }
        } else {
            key = item.text();
        }
        let key = key?;
        let Some(name) = self.names.get(&(kind, key.clone())) else {
            item.error(format!("the {kind} {key:?} is not declared under `{kind}s` at the top level"));
            return None;
        };
        let target = if options.contains(",target=") { String::new() } else { format!(",target={key}") };
        let parsed = files::parse(kind, &format!("source={name}{target}{options}"));
        parsed.map_err(|error| item.error(error)).ok()
    }
}

/// Returns the name in the cluster, and the content unless the file is external.
fn read_declaration(key: &str, declared: &Field<'_>, origin: &Origin<'_>) -> (String, Option<Vec<u8>>) {
    let (mut name, mut sources) = (None, Vec::new());
    let variable = |name: &str| origin.variables.get(name).map(Vec::from).ok_or("the variable is not set");
    for (option, field) in declared.entries() {
        match option {
            "name" => name = field.text(),
            "external" => sources.extend(field.boolean().unwrap_or_default().then_some(None)),
            "file" => {
                sources.push(field.parsed(|path| File::open(origin.dir.join(path)).and_then(files::read_content)))
            }
            "environment" => sources.push(field.parsed(variable)),
            "content" => sources.push(field.text().map(Vec::from)),
            _ => field.error("expected file, environment, content, external or name"),
        }
    }
    if sources.len() != 1 {
        declared.error("needs exactly one of file, environment, content and external");
    }
    let content = sources.pop().flatten();
    if content.as_ref().is_some_and(|data| data.len() > MAX_FILE_BYTES) {
        declared.error(format!("has more than {} KiB; mount a volume for large files", MAX_FILE_BYTES >> 10));
    }
    let default = || if content.is_some() { format!("{}-{key}", origin.stack) } else { key.to_owned() };
    (name.unwrap_or_else(default), content)
}
