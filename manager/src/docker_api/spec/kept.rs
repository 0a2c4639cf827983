//! Keeps the parts of a submitted spec that a translation to GOAT's spec and back would change.
//!
//! Each difference records a digest of the translated value that it replaces. After `goatctl` has changed that value, the
//! difference no longer applies, and clients see the new value.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::docker_api::derived_id;

/// The keys down to a value, the digest of its translation, and the submitted value. `null` stands for a missing value.
#[derive(Debug, Serialize, Deserialize)]
struct Difference(Vec<String>, String, Value);

/// Returns the encoded differences; `None` if there are none.
pub(super) fn differences(submitted: &Value, translated: &Value) -> Option<String> {
    let mut found = Vec::new();
    compare(submitted, translated, &mut Vec::new(), &mut found);
    (!found.is_empty()).then(|| serde_json::to_string(&found).expect("JSON values can be encoded"))
}

fn compare(submitted: &Value, translated: &Value, path: &mut Vec<String>, found: &mut Vec<Difference>) {
    // Variables may be secret. A copy of them would outlive their removal with goatctl.
    if submitted == translated || *path == ["TaskTemplate", "ContainerSpec", "Env"] {
        return;
    }
    let (Value::Object(own), Value::Object(other)) = (submitted, translated) else {
        return found.push(Difference(path.clone(), digest(translated), submitted.clone()));
    };
    for key in own.keys().chain(other.keys().filter(|key| !own.contains_key(*key))) {
        path.push(key.clone());
        compare(&submitted[key], &translated[key], path, found);
        path.pop();
    }
}

fn digest(value: &Value) -> String {
    if value.is_null() { String::new() } else { derived_id(&value.to_string()) }
}

/// Applies the differences that still hold. Any client can write annotations, so invalid ones are ignored.
pub(super) fn restore(translated: &mut Value, differences: &str) {
    for Difference(path, expected, submitted) in serde_json::from_str::<Vec<_>>(differences).unwrap_or_default() {
        let Some((key, parents)) = path.split_last() else { continue };
        let parent = parents.iter().try_fold(&mut *translated, |value, key| value.get_mut(key));
        let Some(Value::Object(fields)) = parent else { continue };
        if digest(fields.get(key).unwrap_or(&Value::Null)) != expected {
            continue;
        }
        match submitted {
            Value::Null => fields.remove(key),
            submitted => fields.insert(key.clone(), submitted),
        };
    }
}

/// Copies the value at a path from `defaults` if it is missing. Of an object, copies the missing fields.
pub(super) fn fill(spec: &mut Value, defaults: &Value, path: &str) {
    let (Some((parent, key)), Some(default)) = (path.rsplit_once('/'), defaults.pointer(path)) else { return };
    let Some(Value::Object(parent)) = spec.pointer_mut(parent) else { return };
    if let (Value::Object(own), Value::Object(default)) = (parent.entry(key).or_insert(default.clone()), default) {
        for (key, value) in default {
            own.entry(key).or_insert(value.clone());
        }
    }
}
