//! Tests of the rules for callers.

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message;

use super::*;

/// Every method in the `.proto` files, except those that agents serve.
fn methods() -> BTreeSet<String> {
    let set = prost_types::FileDescriptorSet::decode(goat_proto::DESCRIPTORS).expect("the descriptors are valid");
    let mut methods = BTreeSet::new();
    for file in set.file {
        for service in file.service.iter().filter(|service| !["ImageStore", "VolumeSource"].contains(&service.name())) {
            let path = |method: &prost_types::MethodDescriptorProto| {
                format!("/{}.{}/{}", file.package(), service.name(), method.name())
            };
            methods.extend(service.method.iter().map(path));
        }
    }
    methods
}

fn caller(role: Option<Role>) -> Caller {
    let subject = role.map(|role| Arc::new(Subject { role, id: "1".into(), cluster: "c".into() }));
    Caller { subject, ..Caller::default() }
}

#[test]
fn every_method_has_one_rule() {
    let ruled: Vec<String> = rules::RULES.iter().map(|rule| rule.path.to_owned()).collect();
    assert_eq!(ruled.len(), ruled.iter().collect::<BTreeSet<_>>().len(), "two rules for one method");
    assert_eq!(ruled.into_iter().collect::<BTreeSet<_>>(), methods());
}

#[test]
fn every_role_may_call_exactly_the_methods_of_its_services() {
    for method in methods() {
        let callers = [Some(Role::Manager), Some(Role::Worker), Some(Role::Client), None];
        let is_let_in = callers.map(|role| check(&method, &caller(role)).is_ok());
        let wanted = match method.split(['.', '/']).nth(3) {
            Some("Raft") => [true, false, false, false],
            Some("Dispatcher") => [true, true, false, false],
            Some("Presence") if method.ends_with("PingFor") => [true, false, false, false],
            Some("Presence") => [true, true, false, false],
            Some("Exec") if method.ends_with("/AttachCommand") => [true, true, false, false],
            Some("Files") if method.contains("/GetTask") => [true, true, false, false],
            Some("Images") if method.ends_with("/FindImage") => [true, true, false, false],
            Some("Identity") if method.contains("/Join") => [true; 4],
            Some("Identity") if method.ends_with("/Renew") => [true, true, true, false],
            Some(
                "Identity" | "Control" | "Files" | "Networks" | "Exec" | "Docker" | "Images" | "Routes" | "Stacks"
                | "Transfers" | "Outlook" | "Access" | "Predictions" | "Webhooks" | "Monitoring" | "TaskOperations"
                | "NodeOperations",
            ) => [true, false, true, false],
            other => panic!("a service that is not in this test: {other:?}"),
        };
        assert_eq!(is_let_in, wanted, "{method}: manager, worker, client, nobody");
    }
}

#[test]
fn an_expired_certificate_allows_only_its_renewal() {
    let expired = Caller { expired: caller(Some(Role::Worker)).subject, ..caller(None) };
    for method in methods() {
        let is_for_newcomers = method.contains("/Join");
        let is_let_in = check(&method, &expired).is_ok();
        assert_eq!(is_let_in, is_for_newcomers || method.ends_with("/Renew"), "{method}");
    }
}

#[test]
fn a_method_without_a_rule_is_refused() {
    let refused = check("/goat.v1.Control/DropEverything", &caller(Some(Role::Manager)));
    assert_eq!(refused.expect_err("the method does not exist").code(), Code::Unimplemented);
}
