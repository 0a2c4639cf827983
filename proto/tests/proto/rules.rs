//! The entries and the rights that the rules give.

use goat_core::model::access::{ClientRole, Grant};
use goat_core::model::audit::AuditRecord;
use goat_proto::rules::{Control, Files, Raft, Rule, TaskOperations};
use goat_proto::v1;
use prost::Message;

#[test]
fn a_request_that_is_cut_off_is_named_by_its_first_fields() {
    let kind = "config".into();
    let name = "site".into();
    let data = vec![7; 100].into();
    let request = v1::CreateFileRequest { kind, name, data, ..Default::default() }.encode_to_vec();
    assert_eq!(Files::CreateFile.describe(&request[..50]), AuditRecord::new("config create", "site"));
    assert_eq!(Files::CreateFile.describe(&[0xff; 9]), AuditRecord::new("invalid request", ""));
}

#[test]
fn a_deployer_may_change_only_the_services_of_its_stacks() {
    let deployer = Grant { role: ClientRole::Deployer, stacks: ["shop".into()].into(), ..Grant::default() };
    let allowed = |rule: Rule, stack| {
        [Grant::viewer(), deployer.clone(), Grant::default()].map(|grant| rule.allows(&grant, stack))
    };
    assert_eq!(allowed(Control::GetService, Some("bank")), [true, true, true]);
    assert_eq!(allowed(Control::ScaleService, Some("shop")), [false, true, true]);
    assert_eq!(allowed(Control::ScaleService, Some("bank")), [false, false, true]);
    assert_eq!(allowed(Control::ScaleService, None), [false, false, true]);
    assert_eq!(allowed(Control::SetNodeAvailability, Some("shop")), [false, false, true]);
    assert_eq!(allowed(TaskOperations::CopyFrom, Some("shop")), [false, false, true]);
    assert_eq!(allowed(Raft::Vote, None), [false, false, false]);
}
