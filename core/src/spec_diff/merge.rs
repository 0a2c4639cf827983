//! Applies the changes of a client that sees only a part of a spec: `current + (wanted − base)`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::Value;

use super::{KeyedList, field, keyed_list, to_tree};
use crate::model::ServiceSpec;

/// Returns `current` with the changes from `base` to `wanted`. `base` is `current` as the client has seen it. Items of lists
/// keep their place, and the details that the client has not changed.
///
/// # Errors
/// The changes do not fit `current`, for example because they are for another kind of probe.
pub fn merge(current: &ServiceSpec, base: &ServiceSpec, wanted: &ServiceSpec) -> Result<ServiceSpec, String> {
    let merged = merge_value("", &to_tree(current), &to_tree(base), &to_tree(wanted));
    serde_json::from_value(merged).map_err(|error| format!("the changes do not fit the current spec: {error}"))
}

fn merge_value(name: &str, current: &Value, base: &Value, wanted: &Value) -> Value {
    if wanted == base {
        return current.clone();
    }
    if let (Value::Object(current), Value::Object(base), Value::Object(wanted)) = (current, base, wanted) {
        let names = current.keys().chain(wanted.keys().filter(|name| !current.contains_key(*name)));
        let merged = |name: &String| merge_value(name, field(current, name), field(base, name), field(wanted, name));
        let fields = names.map(|name| (name.clone(), merged(name)));
        return Value::Object(fields.filter(|(_, value)| !value.is_null()).collect());
    }
    match keyed_list(name).filter(|_| base.is_array() || wanted.is_array()) {
        Some(list) => Value::Array(merge_list(list, items(current), items(base), items(wanted))),
        None => wanted.clone(),
    }
}

/// An empty list may be left out of the encoding.
fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn merge_list(list: &KeyedList, current: &[Value], base: &[Value], wanted: &[Value]) -> Vec<Value> {
    let in_base = pair_with_view(list, current, base);
    let in_wanted = pair(list, base, wanted);
    // Each item with its position in `wanted`; `None` if the client cannot see it.
    let mut merged: Vec<(Option<usize>, Value)> = Vec::new();
    for (item, seen) in current.iter().zip(in_base) {
        match seen.map(|seen| (seen, in_wanted[seen])) {
            None if wanted.contains(item) => {}
            None => merged.push((None, item.clone())),
            Some((seen, Some(at))) => merged.push((Some(at), merge_value("", item, &base[seen], &wanted[at]))),
            Some((_, None)) => {}
        }
    }
    merged.extend(unpaired(&in_wanted, wanted.len()).into_iter().map(|at| (Some(at), wanted[at].clone())));
    if list.is_ordered {
        merged.sort_by_key(|(at, _)| at.unwrap_or(usize::MAX));
    }
    merged.into_iter().map(|(_, item)| item).collect()
}

/// Like [`pair`]. The view may spell an item differently, so equally many remaining items on both sides are paired in order.
fn pair_with_view(list: &KeyedList, current: &[Value], view: &[Value]) -> Vec<Option<usize>> {
    let mut partners = pair(list, current, view);
    if current.len() == view.len() {
        let remaining = unpaired(&partners, view.len());
        partners.iter_mut().filter(|partner| partner.is_none()).zip(remaining).for_each(|(own, at)| *own = Some(at));
    }
    partners
}

/// Returns the position in `others` of each item: of an equal item, or else of one with the same key.
fn pair(list: &KeyedList, items: &[Value], others: &[Value]) -> Vec<Option<usize>> {
    let mut partners = vec![None; items.len()];
    for key in std::iter::once(None).chain(list.keys.iter().map(Some)) {
        let identity = |item: &Value| match key {
            None => item.to_string(),
            Some(names) => names.iter().map(|name| format!("{},", item[name])).collect(),
        };
        let mut free: BTreeMap<String, VecDeque<usize>> = BTreeMap::new();
        for at in unpaired(&partners, others.len()) {
            free.entry(identity(&others[at])).or_default().push_back(at);
        }
        for (partner, item) in partners.iter_mut().zip(items).filter(|(partner, _)| partner.is_none()) {
            *partner = free.get_mut(&identity(item)).and_then(VecDeque::pop_front);
        }
    }
    partners
}

/// Returns the positions below `count` that are nobody's partner.
fn unpaired(partners: &[Option<usize>], count: usize) -> Vec<usize> {
    let taken: BTreeSet<usize> = partners.iter().flatten().copied().collect();
    (0..count).filter(|at| !taken.contains(at)).collect()
}
