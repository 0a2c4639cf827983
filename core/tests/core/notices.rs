//! The queue of the webhook.

use goat_core::model::notice::{Alert, MAX_NOTICES, NoticeKind, WEBHOOK_URL, WebhookChange};
use goat_core::problems::alerts::{EXPIRY_WARNING_MS, plan_alerts};
use goat_core::state::command::Action;

use crate::support::Leader;

pub fn set_webhook() -> Action {
    let url = crate::routes::key(WEBHOOK_URL.into());
    Action::ChangeWebhook(WebhookChange::Set { origin: "https://a.example".into(), authorities: String::new(), url })
}

pub fn waiting(leader: &Leader) -> Vec<NoticeKind> {
    leader.reload().notices().map(|notice| notice.alert.kind).collect()
}

pub fn announce(leader: &mut Leader, now_ms: u64) {
    for change in plan_alerts(&leader.state, now_ms) {
        leader.done(Action::ChangeWebhook(change));
    }
}

fn with_webhook() -> Leader {
    let mut leader = Leader::new();
    leader.done(set_webhook());
    leader
}

#[test]
fn a_full_queue_drops_the_oldest_notices_and_counts_them() {
    let mut leader = with_webhook();
    for _ in 0..MAX_NOTICES + 2 {
        leader.done(Action::ChangeWebhook(WebhookChange::Test));
    }
    let state = leader.reload();
    let ids: std::collections::BTreeSet<_> = state.notices().map(|notice| &notice.id).collect();
    assert_eq!((ids.len(), state.webhook().map(|webhook| webhook.dropped)), (MAX_NOTICES, Some(2)));
    assert_eq!(state.notices().next().map(|notice| notice.number), Some(2));
    leader.done(Action::ChangeWebhook(WebhookChange::Remove));
    assert_eq!(waiting(&leader), []);
}

#[test]
fn a_repeated_proposal_adds_no_second_notice_and_deletes_no_other_one() {
    let mut leader = with_webhook();
    let alert = Some(Alert { kind: NoticeKind::LeaderLost, subject: "m1".into(), text: String::new() });
    let changes = [WebhookChange::Delivered { number: 0 }, WebhookChange::SetLeader { manager: 2, term: 3, alert }];
    leader.done(Action::ChangeWebhook(WebhookChange::Test));
    for change in changes.iter().chain(&changes) {
        leader.done(Action::ChangeWebhook(change.clone()));
    }
    assert_eq!(waiting(&leader), [NoticeKind::LeaderLost]);
}

#[test]
fn a_certificate_near_its_end_is_announced_once() {
    let mut leader = crate::routes::with_acme();
    leader.done(set_webhook());
    let issued = crate::routes::issued("a.example", leader.now_ms, None);
    let ends_ms = issued.not_after_ms;
    let key = crate::routes::key(goat_core::model::certificate::certificate_key("a.example"));
    let upload = goat_core::model::certificate::CertificateChange::Upload { name: "a.example".into(), issued, key };
    leader.done(Action::ChangeCertificates(upload));
    assert_eq!(plan_alerts(&leader.state, ends_ms - EXPIRY_WARNING_MS), []);
    for now_ms in [ends_ms - EXPIRY_WARNING_MS + 1, ends_ms - 1, ends_ms + 1] {
        announce(&mut leader, now_ms);
    }
    assert_eq!(waiting(&leader), [NoticeKind::CertificateExpiring]);
}
