//! The comparison of specs, for all callers. It works on the serialized spec, so that a new field takes part without an entry
//! here. Only a list whose items have an identity needs one.

mod merge;

use serde::Serialize;
use serde_json::{Map, Value};

use crate::model::ServiceSpec;

pub use merge::merge;

/// A list whose items are added, changed and removed one by one. Any other list is a single value.
struct KeyedList {
    name: &'static str,
    /// The sets of fields that identify an item which has changed, the strictest first.
    keys: &'static [&'static [&'static str]],
    /// Whether another order of the same items is a change.
    is_ordered: bool,
}

const fn unordered(name: &'static str, keys: &'static [&'static [&'static str]]) -> KeyedList {
    KeyedList { name, keys, is_ordered: false }
}

/// A client that lets the cluster choose the host port does not repeat it.
const PORT_KEYS: &[&[&str]] = &[&["host_port", "container_port", "protocol"], &["container_port", "protocol"]];

const KEYED_LISTS: &[KeyedList] = &[
    unordered("mounts", &[&["source", "target"]]),
    unordered("files", &[&["kind", "target"]]),
    unordered("ports", PORT_KEYS),
    unordered("ingress_ports", PORT_KEYS),
    unordered("routes", &[&["host", "path"]]),
    unordered("ulimits", &[&["name"]]),
    unordered("constraints", &[]),
    unordered("security_opts", &[]),
    unordered("cap_add", &[]),
    unordered("cap_drop", &[]),
    unordered("groups", &[]),
    // A container gets its default route from the first network.
    KeyedList { name: "networks", keys: &[&["name"]], is_ordered: true },
];

/// The names under which users see fields, in the order in which they are listed. They are a part of the JSON output.
const FIELD_NAMES: &[(&[&str], &str)] = &[
    (&["name"], "name"),
    (&["driver"], "driver"),
    (&["image"], "image"),
    (&["image_digest"], "image"),
    (&["pull"], "pull"),
    (&["command"], "command"),
    (&["args"], "args"),
    (&["env"], "env"),
    (&["labels"], "labels"),
    (&["annotations"], "annotations"),
    (&["mode"], "replicas"),
    (&["job"], "job"),
    (&["reservations"], "reservations"),
    (&["limits"], "limits"),
    (&["ports"], "ports"),
    (&["routing", "ingress_ports"], "ports"),
    (&["routing", "routes"], "routes"),
    (&["routing", "is_traffic_local"], "external-traffic"),
    (&["routing", "endpoint_mode"], "endpoint-mode"),
    (&["mounts"], "mounts"),
    (&["restart"], "restart"),
    (&["placement"], "placement"),
    (&["on_disconnect"], "on-disconnect"),
    (&["health"], "health"),
    (&["stop_grace_ms"], "stop-grace"),
    (&["init"], "init"),
    (&["pids_limit"], "pids-limit"),
    (&["container"], "container"),
    (&["files"], "secrets and configs"),
    (&["generic_resources"], "generic resources"),
    (&["update"], "update"),
    (&["rollback"], "rollback"),
    (&[], "other settings"),
];

/// A field in which two specs differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldChange {
    /// The names down to the field, as in `container`, `user`. The last one may be the key of a map.
    pub path: Vec<String>,
    /// `Null` if the field is not set.
    pub after: Value,
}

impl FieldChange {
    /// Whether the field is this one, or a part of it.
    pub fn is_in(&self, path: &[impl AsRef<str>]) -> bool {
        self.path.len() >= path.len() && self.path.iter().zip(path).all(|(own, other)| own == other.as_ref())
    }
}

/// Returns the smallest fields in which two specs differ.
pub fn changes(before: &ServiceSpec, after: &ServiceSpec) -> Vec<FieldChange> {
    let mut found = Vec::new();
    if before != after {
        compare(&to_tree(before), &to_tree(after), &mut Vec::new(), &mut found);
    }
    found
}

/// Returns the names of the groups of fields in which two specs differ.
pub fn changed_fields(before: &ServiceSpec, after: &ServiceSpec) -> Vec<&'static str> {
    let position = |change: &FieldChange| FIELD_NAMES.iter().position(|(path, _)| change.is_in(path));
    let mut positions: Vec<usize> = changes(before, after).iter().filter_map(position).collect();
    positions.sort_unstable();
    let mut names: Vec<_> = positions.into_iter().map(|at| FIELD_NAMES[at].1).collect();
    names.dedup();
    names
}

/// Returns our changes of `base` that would overwrite one of theirs.
pub fn conflicts(base: &ServiceSpec, ours: &ServiceSpec, theirs: &ServiceSpec) -> Vec<FieldChange> {
    let theirs = changes(base, theirs);
    let overlaps = |a: &FieldChange, b: &FieldChange| a != b && (a.is_in(&b.path) || b.is_in(&a.path));
    let mut ours = changes(base, ours);
    ours.retain(|own| theirs.iter().any(|other| overlaps(own, other)));
    ours
}

/// Serializes a spec with the groups of fields that its encoding leaves out while they have their defaults. Without them,
/// the first option of a group would count as a change of the whole group.
fn to_tree(spec: &ServiceSpec) -> Value {
    fn value(part: &impl Serialize) -> Value {
        serde_json::to_value(part).expect("all maps of a spec have texts as keys")
    }
    let mut tree = value(spec);
    tree["container"] = value(&spec.container);
    tree["routing"] = value(&spec.routing);
    tree["update"] = value(&spec.update);
    tree["rollback"] = value(&spec.rollback);
    tree
}

fn compare(before: &Value, after: &Value, path: &mut Vec<String>, found: &mut Vec<FieldChange>) {
    if let (Value::Object(before), Value::Object(after)) = (before, after) {
        for name in before.keys().chain(after.keys().filter(|name| !before.contains_key(*name))) {
            path.push(name.clone());
            compare(field(before, name), field(after, name), path, found);
            path.pop();
        }
    } else if before != after && !is_reordered(path.last().map_or("", String::as_str), before, after) {
        found.push(FieldChange { path: path.clone(), after: after.clone() });
    }
}

fn field<'a>(fields: &'a Map<String, Value>, name: &str) -> &'a Value {
    fields.get(name).unwrap_or(&Value::Null)
}

fn keyed_list(name: &str) -> Option<&'static KeyedList> {
    KEYED_LISTS.iter().find(|list| list.name == name)
}

/// Whether two lists differ only in an order that has no meaning.
fn is_reordered(name: &str, before: &Value, after: &Value) -> bool {
    let sorted = |items: &[Value]| {
        let mut texts: Vec<String> = items.iter().map(Value::to_string).collect();
        texts.sort_unstable();
        texts
    };
    match (keyed_list(name), before, after) {
        (Some(list), Value::Array(before), Value::Array(after)) => !list.is_ordered && sorted(before) == sorted(after),
        _ => false,
    }
}
