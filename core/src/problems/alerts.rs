//! The lasting conditions about which the webhook gets one [notice](crate::model::notice) each. Time alone causes them, so no
//! command can add their notices.

use std::collections::BTreeMap;

use crate::model::notice::{Alert, NoticeKind, WebhookChange};
use crate::model::text::rough_duration;
use crate::routes::sites::{CertificateIndex, secure_hosts};
use crate::state::State;

/// Time before the end of a certificate at which users are warned.
pub const EXPIRY_WARNING_MS: u64 = 14 * 24 * 3_600_000;
/// A certificate with a short life is near its end only in the last of this many parts. ACME renews one earlier.
const LIFETIME_PARTS: u64 = 6;
/// Maximum number of conditions that are remembered. Further ones get their notices when others have ended.
const MAX_CONDITIONS: usize = 1_000;

/// Returns the alert about a certificate that is valid from one time to another (Unix ms), if it is near its end.
fn expiry(subject: String, valid_ms: std::ops::Range<u64>, now_ms: u64, remedy: &str) -> Option<(String, Alert)> {
    let left_ms = valid_ms.end.saturating_sub(now_ms);
    let is_near = left_ms < EXPIRY_WARNING_MS.min(valid_ms.end.saturating_sub(valid_ms.start) / LIFETIME_PARTS);
    is_near.then(|| {
        let when = if left_ms == 0 { "has expired".into() } else { format!("expires in {}", rough_duration(left_ms)) };
        let text = format!("the certificate of {subject} {when}; {remedy}");
        (format!("{subject} until {}", valid_ms.end), Alert { kind: NoticeKind::CertificateExpiring, subject, text })
    })
}

/// Returns the present conditions by their keys.
fn conditions(state: &State, now_ms: u64) -> BTreeMap<String, Alert> {
    let index = CertificateIndex::new(state);
    let of_routes = secure_hosts(state).filter_map(|host| index.of(host)).filter_map(|row| {
        let issued = row.issued.as_ref()?;
        expiry(row.name.clone(), issued.not_before_ms..issued.not_after_ms, now_ms, "see `goatctl route ls`")
    });
    let of_clients = state.clients().filter(|client| client.revoked_at_ms.is_none()).filter_map(|client| {
        let valid_ms = client.issued_at_ms?..client.expires_at_ms.filter(|until_ms| *until_ms > now_ms)?;
        expiry(format!("client {}", client.name), valid_ms, now_ms, "its user can run `goatctl context renew`")
    });
    let of_backups = state.all_backups().filter_map(|row| {
        let since_ms = row.late_since_ms(now_ms)?;
        let text = format!("the backup of {} is {} late", row.volume, rough_duration(now_ms - since_ms));
        let alert = Alert { kind: NoticeKind::BackupLate, subject: row.volume.clone(), text };
        Some((format!("backup {} since {since_ms}", row.volume), alert))
    });
    of_routes.chain(of_clients).chain(of_backups).collect()
}

/// Returns the changes that announce new conditions, and forget those that have ended.
pub fn plan_alerts(state: &State, now_ms: u64) -> Vec<WebhookChange> {
    let Some(webhook) = state.webhook() else { return Vec::new() };
    let present = conditions(state, now_ms);
    let ended = webhook.announced.iter().filter(|key| !present.contains_key(*key));
    let mut changes: Vec<_> = ended.map(|key| WebhookChange::Withdraw { key: key.clone() }).collect();
    let new = present.into_iter().filter(|(key, _)| !webhook.announced.contains(key));
    let room = MAX_CONDITIONS.saturating_sub(webhook.announced.len());
    changes.extend(new.take(room).map(|(key, alert)| WebhookChange::Announce { key, alert }));
    changes
}
