//! Specs on their way through clients that know fewer fields.

use goat_core::model::ServiceSpec;
use v1::health_check::Probe;

use super::*;

fn full() -> v1::ServiceSpec {
    let spec: ServiceSpec =
        serde_json::from_str(include_str!("../../../core/tests/core/full_spec.json")).expect("the spec is valid");
    spec.into()
}

fn fields(text: &str) -> KnownFields {
    text.parse().expect("the declaration is valid")
}

/// Drops the fields that a client does not know, as its decoder does.
fn drop_unknown(known: &KnownFields, message: &str, bytes: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    for entry in entries(bytes).iter().filter(|entry| known.knows(message, entry.number)) {
        match fields_of(message).iter().find(|field| field.number == entry.number).and_then(|field| field.message) {
            Some(inner) => {
                prost::encoding::bytes::encode(entry.number, &drop_unknown(known, inner, entry.content), &mut kept)
            }
            None => kept.extend(entry.bytes),
        }
    }
    kept
}

fn seen_by(known: &KnownFields, spec: &v1::ServiceSpec) -> v1::ServiceSpec {
    v1::ServiceSpec::decode(&drop_unknown(known, ROOT, &spec.encode_to_vec())[..]).expect("the encoding is valid")
}

/// Returns the spec after a client without a declaration has read and changed it.
fn changed_by(known: &str, current: &v1::ServiceSpec, change: impl Fn(&mut v1::ServiceSpec)) -> v1::ServiceSpec {
    let mut submitted = seen_by(&fields(known), current);
    change(&mut submitted);
    let found = KnownFields::of_sender(&MetadataMap::new(), &submitted).expect("there is no declaration").into_owned();
    assert_eq!(found, fields(known));
    found.keep_unknown(current, &submitted)
}

fn without(message: &str, number: u32) -> KnownFields {
    let mut numbers = fields(&own_declaration()).numbers;
    let others = fields_of(message).iter().map(|field| field.number).filter(|other| *other != number);
    numbers.insert(message.into(), others.map(|other| other..=other).collect());
    KnownFields::new(numbers)
}

#[test]
fn the_full_spec_has_every_field() {
    let mut missing = Vec::new();
    // The probes are alternatives, and the full spec has an HTTP probe.
    let is_other_probe = |message: &str| message.ends_with("Probe") && message != "HttpProbe";
    for (message, fields) in MESSAGES.iter().filter(|(message, _)| !is_other_probe(message)) {
        let fields = fields.iter().filter(|field| !field.message.is_some_and(is_other_probe));
        let unset = fields.filter(|field| seen_by(&without(message, field.number), &full()) == full());
        missing.extend(unset.map(|field| format!("{message}.{}", field.number)));
    }
    assert_eq!(missing, [""; 0], "set these fields in full_spec.json");
}

#[test]
fn no_field_is_erased_by_a_client_that_lacks_it() {
    for (message, fields) in MESSAGES {
        let key = KEYS.iter().find(|(name, _)| name == message).map_or(&[][..], |(_, key)| key);
        for field in fields.iter().filter(|field| !key.contains(&field.number)) {
            let known = without(message, field.number);
            assert!(!known.is_complete());
            assert_eq!(known.keep_unknown(&full(), &seen_by(&known, &full())), full(), "{message}.{}", field.number);
        }
    }
}

#[test]
fn clients_without_a_declaration_change_only_what_they_know() {
    let changes: [fn(&mut v1::ServiceSpec); 5] = [
        |spec| drop(spec.env.insert("A".into(), "1".into())),
        |spec| drop(spec.mounts.remove(0)),
        |spec| spec.mounts.iter_mut().for_each(|mount| mount.read_only = !mount.read_only),
        |spec| spec.ports.reverse(),
        |spec| spec.health = None,
    ];
    for known in [FORMAT_1_FIELDS, FORMAT_12_FIELDS] {
        for change in changes {
            let mut expected = full();
            change(&mut expected);
            assert_eq!(changed_by(known, &full(), change), expected);
        }
    }
}

#[test]
fn a_client_erases_the_fields_that_it_knows() {
    let of_format_12 = seen_by(&fields(FORMAT_12_FIELDS), &full());
    assert_eq!(changed_by(FORMAT_12_FIELDS, &of_format_12, |spec| spec.container = None).container, None);
    let v1::ContainerOptions { domainname, device_cgroup_rules, oom_kill_disable, tmpfs_options, .. } =
        full().container.expect("every field is set");
    let later =
        v1::ContainerOptions { domainname, device_cgroup_rules, oom_kill_disable, tmpfs_options, ..Default::default() };
    assert_eq!(changed_by(FORMAT_12_FIELDS, &full(), |spec| spec.container = None).container, Some(later));
    let empty = v1::ServiceSpec::default();
    let known = KnownFields::of_sender(declare(Request::new(())).metadata(), &empty).expect("the declaration is valid");
    assert!(known.is_complete());
    assert_eq!(known.keep_unknown(&full(), &empty), empty);
}

#[test]
fn a_group_that_is_left_out_keeps_its_unknown_fields() {
    let submitted = v1::ServiceSpec { container: None, ..full() };
    let kept = without("ContainerOptions", 1).keep_unknown(&full(), &submitted).container;
    let user = full().container.expect("every field is set").user;
    assert_eq!(kept, Some(v1::ContainerOptions { user, ..Default::default() }));
}

#[test]
fn details_of_a_replaced_value_do_not_pass_to_its_replacement() {
    assert_eq!(changed_by(FORMAT_1_FIELDS, &full(), |spec| spec.image = "other:2".into()).image_digest, "");
    let mounts = changed_by(FORMAT_1_FIELDS, &full(), |spec| spec.mounts[0].source = "other".into()).mounts;
    let v1::Mount { target, read_only, .. } = full().mounts.remove(0);
    assert_eq!(mounts[0], v1::Mount { source: "other".into(), target, read_only, ..Default::default() });

    let with_probe = |probe| v1::HealthCheck { probe: Some(probe), ..Default::default() };
    let current = v1::ServiceSpec { health: Some(with_probe(Probe::Image(v1::ImageProbe {}))), ..full() };
    assert_eq!(changed_by(FORMAT_1_FIELDS, &current, |_| {}), current);
    let tcp = with_probe(Probe::Tcp(v1::TcpProbe { port: 80 }));
    assert_eq!(changed_by(FORMAT_1_FIELDS, &current, |spec| spec.health = Some(tcp.clone())).health, Some(tcp));
}

#[test]
fn an_invalid_declaration_is_refused() {
    for text in ["", "Mount:1", "ServiceSpec", "ServiceSpec:a", "ServiceSpec:1-99999999999"] {
        assert_eq!(text.parse::<KnownFields>().expect_err(text).field, SPEC_FIELDS);
    }
}
