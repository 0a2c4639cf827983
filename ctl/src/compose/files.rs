//! `secrets` and `configs` of a service. Their contents are not part of a stack: `goatctl secret create` and `config
//! create` make them.

use std::collections::BTreeMap;

use goat_core::model::FileKind;
use goat_proto::v1;

use super::field::Field;
use crate::spec::files;

/// The secrets and configs that the file declares, with their names in the cluster.
#[derive(Debug, Default)]
pub struct Files(BTreeMap<(FileKind, String), String>);

impl Files {
    pub fn read(secrets: Option<&Field<'_>>, configs: Option<&Field<'_>>) -> Self {
        let mut names = BTreeMap::new();
        for (kind, declared) in [(FileKind::Secret, secrets), (FileKind::Config, configs)] {
            for (key, field) in declared.map(Field::entries).unwrap_or_default() {
                names.insert((kind, key.to_owned()), read_name(kind, key, &field));
            }
        }
        Self(names)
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
        let Some(name) = self.0.get(&(kind, key.clone())) else {
            item.error(format!("the {kind} {key:?} is not declared under `{kind}s` at the top level"));
            return None;
        };
        let target = if options.contains(",target=") { String::new() } else { format!(",target={key}") };
        let parsed = files::parse(kind, &format!("source={name}{target}{options}"));
        parsed.map_err(|error| item.error(error)).ok()
    }
}

fn read_name(kind: FileKind, key: &str, declared: &Field<'_>) -> String {
    let (mut name, mut is_external) = (None, false);
    for (option, field) in declared.entries() {
        match option {
            "name" => name = field.text(),
            "external" => is_external = field.boolean().unwrap_or_default(),
            "file" | "environment" | "content" => field.error(format!(
                "is not supported: create it with `goatctl {kind} create NAME FILE`, and declare it as external"
            )),
            _ => field.error("expected external or name"),
        }
    }
    if !is_external {
        declared.error(format!("must be external: create it with `goatctl {kind} create {key} FILE`"));
    }
    name.unwrap_or_else(|| key.to_owned())
}
