//! The entries of the audit log, and its limits.

use goat_core::model::audit::{AuditOutcome, AuditRecord, MAX_AUDIT_TEXT_BYTES, MAX_DONE_ENTRIES, MAX_REFUSED_ENTRIES};
use goat_core::model::{RequestId, ServiceSpec};
use goat_core::state::State;
use goat_core::state::command::{AccessChange, Action, Command};

use crate::access::{BANK, SHOP, by, of_stack, team};

/// Returns the entries after those that `team` makes.
fn lines(state: &State) -> Vec<String> {
    let lines = state.audit().after(2).map(|entry| {
        let AuditRecord { action, target, stack, detail, outcome } = &entry.record;
        format!("{} {} {action} {target} [{stack}] {}: {detail}", entry.by.name, entry.by.address, outcome.as_str())
    });
    lines.collect()
}

fn record(client: &str, outcome: AuditOutcome) -> Action {
    by(client, Action::ChangeAccess(AccessChange::Record(AuditRecord { outcome, ..AuditRecord::new("exec", "a") })))
}

#[test]
fn changes_and_refusals_are_recorded_once_and_without_values() {
    let mut leader = team();
    let scale = by("dora", Action::ScaleService { id: SHOP, replicas: 3 });
    let repeated = Command { now_ms: leader.now_ms, request: Some(RequestId::from_bits(5)), action: scale };
    leader.command(&repeated);
    leader.command(&repeated);
    leader.apply(by("dora", Action::RemoveService { id: BANK }));
    let mut spec = leader.spec(SHOP);
    spec.env.insert("PASSWORD".into(), "hunter2".into());
    leader.done(by("dora", Action::update_service(SHOP, None, spec.clone())));
    spec.env.insert("TOKEN=hunter2".into(), String::new());
    leader.refused(by("dora", Action::update_service(SHOP, None, spec)));
    assert_eq!(
        lines(&leader.state),
        [
            "dora 192.0.2.7 service scale shop-web [shop] done: from 1 to 3",
            "dora 192.0.2.7 service rm bank-db [bank] denied: the service bank-db belongs to the stack bank",
            "dora 192.0.2.7 service update shop-web [shop] done: env",
            "dora 192.0.2.7 service update shop-web [shop] failed: invalid env",
        ]
    );
    assert_eq!(lines(&leader.reload()), lines(&leader.state));
}

#[test]
fn texts_are_cut() {
    let mut leader = team();
    let spec = ServiceSpec { name: "ä".repeat(5_000), ..of_stack("shop", "new") };
    leader.refused(by("vera", Action::create_service(SHOP, spec)));
    leader.refused(by("vera", Action::RevokeClient { name: "ä".repeat(5_000) }));
    let sizes: Vec<_> = leader.state.audit().after(2).map(|entry| entry.record.target.len()).collect();
    assert!(sizes.len() == 2 && sizes.iter().all(|size| *size <= MAX_AUDIT_TEXT_BYTES), "{sizes:?}");
}

#[test]
fn no_client_flushes_the_entries_of_others() {
    let mut leader = team();
    leader.done(record("vera", AuditOutcome::Denied));
    let count = |state: &State, client: &str| state.audit().after(0).filter(|entry| entry.by.name == client).count();
    for _ in 0..2 * MAX_REFUSED_ENTRIES {
        leader.done(record("mallory", AuditOutcome::Denied));
    }
    assert_eq!(count(&leader.state, "mallory"), MAX_REFUSED_ENTRIES - 1);
    for _ in 0..MAX_DONE_ENTRIES + 5 {
        leader.done(record("mallory", AuditOutcome::Done));
    }
    for state in [&leader.state, &leader.reload()] {
        assert_eq!([count(state, "admin"), count(state, "vera")], [2, 1]);
        assert_eq!(state.audit().after(0).count(), MAX_DONE_ENTRIES + MAX_REFUSED_ENTRIES);
    }
}
