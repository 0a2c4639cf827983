//! Merges a later file into an earlier one, and a service into the one that it extends.

use std::collections::HashMap;

use crate::node::{Error, Node, Tag, Value};

/// The forms that a key can have, if it is not merged like any mapping or list.
#[derive(Clone, Copy)]
enum Form {
    /// The later value replaces the earlier one.
    Whole,
    /// A mapping, or a list of `KEY=VALUE`. A key without a value replaces one with a value.
    Pairs,
    /// A list, or one item.
    Items,
    /// A mapping of names to one or more addresses, or a list.
    Hosts,
    /// A mapping, or a list of its keys.
    Names,
    /// Like `Names`, where a listed service has the default condition.
    Dependencies,
    /// A mapping, or its `context`.
    Build,
}

fn form(path: &[&str]) -> Option<Form> {
    match path {
        ["networks" | "volumes", _, "labels"] => Some(Form::Pairs),
        ["networks", _, "ipam", "config"] | ["volumes", _, "x-goat", "backup", "dump" | "load"] => Some(Form::Whole),
        ["services", _, key @ ..] => match key {
            ["command" | "entrypoint"] | ["healthcheck", "test"] | ["ulimits", _] => Some(Form::Whole),
            ["environment" | "labels" | "annotations" | "sysctls"]
            | ["build", "args" | "labels" | "additional_contexts"]
            | ["deploy", "labels"] => Some(Form::Pairs),
            ["dns" | "dns_opt" | "dns_search" | "env_file" | "label_file" | "tmpfs"] => Some(Form::Items),
            ["extra_hosts"] | ["build", "extra_hosts"] => Some(Form::Hosts),
            ["networks"] => Some(Form::Names),
            ["depends_on"] => Some(Form::Dependencies),
            ["build"] => Some(Form::Build),
            _ => None,
        },
        _ => None,
    }
}

/// Converts a value to the form in which it is merged.
fn normalize(node: &mut Node, form: Form) {
    let text = |text: &str| Value::Text(text.to_owned());
    let entry = |item: &Node| {
        let key = item.text().unwrap_or_default();
        let (key, value) = match (form, key.split_once('=')) {
            (Form::Pairs, Some((key, value))) => (key, text(value)),
            (Form::Dependencies, _) => {
                (key, Value::Mapping(vec![("condition".into(), item.with(text("service_started")))]))
            }
            _ => (key, Value::Null),
        };
        (key.to_owned(), item.with(value))
    };
    let hosts = |(name, addresses): &(String, Node)| {
        let line = |item: &Node| item.with(Value::Text(format!("{name}={}", item.text().unwrap_or_default())));
        addresses.items().iter().map(line).collect::<Vec<_>>()
    };
    node.value = match (form, &node.value) {
        (Form::Pairs | Form::Names | Form::Dependencies, Value::List(items)) => {
            Value::Mapping(last_of_each(items.iter().map(entry), |(key, _)| Some(key.clone())))
        }
        (Form::Items, Value::Text(_)) => Value::List(vec![node.with(node.value.clone())]),
        (Form::Hosts, Value::Mapping(entries)) => Value::List(entries.iter().flat_map(hosts).collect()),
        (Form::Build, Value::Text(_)) => Value::Mapping(vec![("context".into(), node.with(node.value.clone()))]),
        _ => return,
    };
}

/// Merges two values of the key at `path`. Tags stay, since they also apply to files that came before both.
pub fn merge(base: &mut Node, mut later: Node, path: &[&str]) -> Result<(), Error> {
    let form = form(path);
    let driver = |logging: &Node| logging.get("driver").and_then(Node::text).map(str::to_owned);
    let is_replaced = match path.split_last() {
        Some((&"logging", ["services", _])) => driver(base).zip(driver(&later)).is_some_and(|(old, new)| old != new),
        Some((_, parent)) => matches!((self::form(parent), form), (Some(Form::Pairs), _) | (_, Some(Form::Whole))),
        None => false,
    };
    if is_replaced || later.tag != Tag::Merge || base.tag == Tag::Reset {
        *base = later;
        return Ok(());
    }
    if let Some(form) = form {
        normalize(base, form);
        normalize(&mut later, form);
    }
    match (&mut base.value, &mut later.value) {
        (_, Value::Null) => {}
        (Value::List(items), Value::List(more)) => items.append(more),
        (Value::Mapping(entries), Value::Mapping(more)) => {
            let known: HashMap<String, usize> = entries.iter().map(|(key, _)| key.clone()).zip(0..).collect();
            for (key, value) in more.drain(..) {
                match known.get(&key) {
                    Some(at) => merge(&mut entries[*at].1, value, &[path, &[&key]].concat())?,
                    None => entries.push((key, value)),
                }
            }
        }
        (Value::List(_) | Value::Mapping(_), _) if !path.iter().any(|key| key.starts_with("x-")) => {
            let problem =
                format!("{}: has another form at {}; use the same, or !override", path.join("."), base.position);
            return Err(later.error(problem));
        }
        _ => *base = later,
    }
    Ok(())
}

/// Removes tags, values that were reset, and items that a later one replaces.
pub fn finish(node: &mut Node, path: &[&str]) {
    node.tag = Tag::Merge;
    match &mut node.value {
        Value::Mapping(entries) => {
            entries.retain(|(_, value)| value.tag != Tag::Reset);
            entries.iter_mut().for_each(|(key, value)| finish(value, &[path, &[key]].concat()));
        }
        Value::List(items) => {
            items.retain(|item| item.tag != Tag::Reset);
            items.iter_mut().for_each(|item| finish(item, &[]));
            *items = last_of_each(items.drain(..), |item| identity(item, path));
        }
        Value::Null | Value::Text(_) => {}
    }
}

/// Keeps the last item with each key, at the place of the first.
fn last_of_each<T>(items: impl Iterator<Item = T>, key: impl Fn(&T) -> Option<String>) -> Vec<T> {
    let (mut kept, mut places) = (Vec::new(), HashMap::new());
    for item in items {
        match key(&item).map(|key| *places.entry(key).or_insert(kept.len())).and_then(|at| kept.get_mut(at)) {
            Some(earlier) => *earlier = item,
            None => kept.push(item),
        }
    }
    kept
}

/// Returns what two items of a list must not have in common.
fn identity(item: &Node, path: &[&str]) -> Option<String> {
    let field = |key: &str| item.get(key).and_then(Node::text);
    let ["services", _, key @ ..] = path else { return None };
    let identity = match key {
        ["volumes" | "devices"] => {
            field("target").or_else(|| item.text()?.split(':').take(2).last())?.trim_end_matches('/')
        }
        ["secrets"] => field("target").or(field("source")).or(item.text())?.trim_start_matches("/run/secrets/"),
        ["configs"] => field("target").or(field("source")).or(item.text())?.trim_start_matches('/'),
        ["env_file"] => {
            return Some(item.position.origin.dir.join(field("path").or(item.text())?).display().to_string());
        }
        ["tmpfs"] => item.text()?.split(':').next()?,
        ["cap_add" | "cap_drop" | "dns" | "dns_opt" | "dns_search" | "extra_hosts" | "links" | "security_opt"]
        | ["networks", _, "aliases"] => item.text()?,
        _ => return None,
    };
    Some(identity.to_owned())
}
