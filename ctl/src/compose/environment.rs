//! The keys of a service that `pre_start` has as well, or that name files with variables: commands, variables and labels.

use std::collections::{BTreeMap, HashMap};

use goat_compose_file::{dotenv, words};

use super::field::Field;
use super::{Context, Rules};

/// Returns the words of a command: a list, or a text that is split like a command line.
pub fn command(field: &Field<'_>, rules: Rules) -> Vec<String> {
    let Some(text) = field.node.text() else { return field.texts() };
    let found = words::split(text).map_err(|problem| field.error(problem)).unwrap_or_default();
    if found.is_cut && rules == Rules::First {
        return shlex::split(text).unwrap_or(found.words);
    }
    if found.is_cut {
        field.warn("no shell runs it, so it ends at the first of ; & | < >, as in Compose; write [sh, -c, 'COMMAND']");
    }
    found.words
}

/// An empty entrypoint replaces that of the image. Docker takes one empty word for that.
pub fn entrypoint(field: &Field<'_>, rules: Rules) -> Vec<String> {
    Some(command(field, rules)).filter(|words| !words.is_empty()).unwrap_or_else(|| vec![String::new()])
}

/// Returns `environment`. A variable without a value gets that of the project, if it is set there.
fn own_variables(service: &Field<'_>) -> BTreeMap<String, Option<String>> {
    let Some(field) = service.get("environment") else { return BTreeMap::new() };
    let resolve = |(key, value): (String, Option<String>)| {
        let value = value.or_else(|| field.origin().variables.get(&key).cloned());
        (key, value)
    };
    field.pairs().into_iter().map(resolve).collect()
}

/// Adds `env_file`, and then `environment`.
pub fn add_variables(service: &Field<'_>, context: &Context<'_>, variables: &mut HashMap<String, String>) {
    let own = own_variables(service);
    let lookup =
        |name: &str| context.project.variables.get(name).or_else(|| own.get(name)?.as_ref()).map(String::as_str);
    variables.extend(read_files(service.get("env_file"), dotenv::Reader::new(&lookup)));
    for (key, value) in own {
        match value {
            Some(value) => variables.insert(key, value),
            None => variables.remove(&key),
        };
    }
}

/// Returns `label_file`, and then `labels`.
pub fn labels(service: &Field<'_>) -> HashMap<String, String> {
    let from_files = read_files(service.get("label_file"), dotenv::Reader::new(&|_| None));
    from_files.into_iter().chain(service.get("labels").iter().flat_map(Field::labels)).collect()
}

fn read_files(listed: Option<Field<'_>>, mut reader: dotenv::Reader<'_>) -> BTreeMap<String, String> {
    for file in listed.iter().flat_map(Field::one_or_more) {
        let (mut is_required, mut is_raw) = (true, false);
        for (key, value) in if file.is_mapping() { file.options() } else { Vec::new() } {
            match key {
                "path" => {}
                "required" => is_required = value.boolean().unwrap_or(true),
                "format" if value.node.text() == Some("raw") => is_raw = true,
                _ => value.error("expected path, required or `format: raw`"),
            }
        }
        let Some(name) = file.get("path").as_ref().unwrap_or(&file).text() else { continue };
        let path = file.resolve(&name);
        if path.exists() {
            reader.read_file(&path, &name, is_raw).unwrap_or_else(|error| file.error(error));
        } else if is_required {
            file.error(format!("{name} does not exist; create it, or write {{path: {name}, required: false}}"));
        }
        // The name after a stray $ is a part of a value.
        if !std::mem::take(&mut reader.missing).is_empty() {
            file.warn(format!("{name} uses a variable that is not set; put a value with $ in single quotes"));
        }
    }
    reader.variables
}
