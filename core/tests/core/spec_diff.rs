//! Comparing and merging specs, with a spec in which every field is set. A test of `goat_proto` checks that it is.

use goat_core::model::ServiceSpec;
use goat_core::spec_diff::{changed_fields, changes, conflicts, merge};
use proptest::prelude::*;
use serde_json::Value;

fn full_tree() -> Value {
    serde_json::from_str(include_str!("full_spec.json")).expect("the file is JSON")
}

fn full() -> ServiceSpec {
    serde_json::from_value(full_tree()).expect("the spec is valid")
}

fn leaves(value: &Value, pointer: &str) -> Vec<String> {
    match value {
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(name, inner)| leaves(inner, &format!("{pointer}/{}", name.replace('/', "~1"))))
            .collect(),
        Value::Array(items) => {
            (0..).zip(items).flat_map(|(at, inner)| leaves(inner, &format!("{pointer}/{at}"))).collect()
        }
        _ => vec![pointer.to_owned()],
    }
}

/// Returns the full spec with another value in one place, for each place.
fn variants() -> Vec<(String, ServiceSpec)> {
    const WORDS: &str =
        "other docker always vip tcp keep spread pause stop-first forbid equal secret config 192.0.2.200";
    let variant = |pointer: String| {
        let others = match full_tree().pointer(&pointer).expect("it is a leaf") {
            Value::Bool(flag) => vec![Value::from(!flag)],
            Value::Number(number) => vec![Value::from(number.as_i64().expect("an integer") + 1)],
            _ => WORDS.split(' ').map(Value::from).collect(),
        };
        let with = |other| {
            let mut tree = full_tree();
            *tree.pointer_mut(&pointer)? = other;
            serde_json::from_value(tree).ok().filter(|spec| *spec != full())
        };
        let spec =
            others.into_iter().find_map(with).unwrap_or_else(|| panic!("{pointer} is unknown, or has one value"));
        (pointer, spec)
    };
    leaves(&full_tree(), "").into_iter().map(variant).collect()
}

#[test]
fn a_change_of_any_field_is_found_named_and_merged() {
    for (pointer, changed) in variants() {
        let found = changes(&full(), &changed);
        assert!(
            found.len() == 1 && pointer.replace("~1", "/").starts_with(&format!("/{}", found[0].path.join("/"))),
            "{pointer}: {found:?}"
        );
        let names = changed_fields(&full(), &changed);
        assert!(names.len() == 1 && names != ["other settings"], "{pointer}: {names:?}");
        assert_eq!(changes(&merge(&full(), &full(), &changed).expect("it fits"), &changed), [], "{pointer}");
        assert_eq!(merge(&changed, &full(), &full()), Ok(changed), "{pointer}");
    }
    assert_eq!(merge(&ServiceSpec::default(), &ServiceSpec::default(), &full()), Ok(full()));
    assert_eq!(merge(&full(), &full(), &ServiceSpec::default()), Ok(ServiceSpec::default()));
}

#[test]
fn only_different_values_of_one_field_conflict() {
    let with = |change: fn(&mut ServiceSpec)| {
        let mut spec = ServiceSpec::default();
        change(&mut spec);
        spec
    };
    let paths = |ours: &ServiceSpec, theirs: &ServiceSpec| {
        Vec::from_iter(conflicts(&ServiceSpec::default(), ours, theirs).iter().map(|change| change.path.join(".")))
    };
    let ours = with(|spec| spec.container.user = "a".into());
    assert_eq!(paths(&ours, &with(|spec| spec.container.user = "b".into())), ["container.user"]);
    assert_eq!(paths(&ours, &with(|spec| spec.container.workdir = "/".into())), [""; 0]);
    assert_eq!(paths(&ours, &ours), [""; 0]);
    assert_eq!(paths(&with(|spec| spec.update.canary = 1), &with(|spec| spec.update.parallelism = 2)), [""; 0]);
}

#[test]
fn an_order_is_a_change_only_if_it_has_a_meaning() {
    let mut spec = full();
    spec.mounts.reverse();
    spec.container.ulimits.reverse();
    assert_eq!(changes(&full(), &spec), []);
    assert_eq!(merge(&full(), &full(), &spec), Ok(full()));
    spec.container.dns.reverse();
    assert_eq!(changed_fields(&full(), &spec), ["container"]);
}

proptest! {
    /// The client sees the lists in any order, and without some details.
    #[test]
    fn a_removal_removes_exactly_that_item(
        files in Just(full().files).prop_shuffle(),
        seen_files in Just(full().files).prop_shuffle(),
        seen_ports in Just(full().ports).prop_shuffle(),
        file in 0..3_usize,
        port in 0..2_usize,
    ) {
        let current = ServiceSpec { files, ..full() };
        let mut base = ServiceSpec { files: seen_files, ports: seen_ports, ..full() };
        base.files.iter_mut().for_each(|file| file.is_template = false);
        base.ports.iter_mut().for_each(|port| port.host_ip = None);
        let mut wanted = base.clone();
        let file = wanted.files.remove(file);
        let port = wanted.ports.remove(port);
        wanted.files.reverse();
        let mut expected = current.clone();
        expected.files.retain(|other| other.name != file.name);
        expected.ports.retain(|other| other.host_port != port.host_port);
        prop_assert_eq!(merge(&current, &base, &wanted), Ok(expected));
    }
}
