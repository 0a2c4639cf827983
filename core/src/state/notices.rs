//! The webhook, and the queue of its [notices](crate::model::notice). A notice is added by the command that causes it, so that
//! no failover can lose it.

use std::collections::BTreeMap;

use super::apply::{Apply, ApplyResult};
use super::command::{Answer, Refusal};
use super::keys::Key;
use super::{State, files};
use crate::model::notice::{
    Alert, MAX_NOTICE_TEXT_BYTES, MAX_NOTICES, Notice, NoticeKind, WEBHOOK_URL, Webhook, WebhookChange,
};
use crate::model::text::truncated;

/// The tables.
#[derive(Debug, Clone, Default)]
pub(super) struct Notices {
    pub webhook: Option<Webhook>,
    pub queue: BTreeMap<u64, Notice>,
}

impl State {
    pub const fn webhook(&self) -> Option<&Webhook> {
        self.notices.webhook.as_ref()
    }

    /// Returns the notices that wait for their delivery, oldest first.
    pub fn notices(&self) -> impl ExactSizeIterator<Item = &Notice> {
        self.notices.queue.values()
    }
}

/// Adds a notice if the cluster has a webhook.
pub(super) fn notify(apply: &mut Apply<'_>, kind: NoticeKind, subject: &str, text: String) {
    if let Some(mut webhook) = apply.state.notices.webhook.clone() {
        enqueue(apply, &mut webhook, Alert { kind, subject: subject.to_owned(), text });
        put(apply, webhook);
    }
}

fn enqueue(apply: &mut Apply<'_>, webhook: &mut Webhook, alert: Alert) {
    if apply.state.notices.queue.len() >= MAX_NOTICES
        && let Some(oldest) = apply.state.notices.queue.keys().next().copied()
    {
        dequeue(apply, oldest);
        webhook.dropped += 1;
    }
    let number = webhook.next_number;
    webhook.next_number += 1;
    let cluster = apply.state.cluster_id().map(|id| id.to_string()).unwrap_or_default();
    let notice = Notice {
        number,
        id: format!("{cluster}-{}-{number}", apply.version),
        at_ms: apply.now_ms,
        alert: Alert { text: truncated(alert.text, MAX_NOTICE_TEXT_BYTES), ..alert },
    };
    apply.write(Key::Notice(number), &notice);
    apply.state.notices.queue.insert(number, notice);
}

/// Returns whether the notice was waiting.
fn dequeue(apply: &mut Apply<'_>, number: u64) -> bool {
    apply.delete(Key::Notice(number));
    apply.state.notices.queue.remove(&number).is_some()
}

fn put(apply: &mut Apply<'_>, webhook: Webhook) {
    apply.write(Key::Webhook, &webhook);
    apply.state.notices.webhook = Some(webhook);
}

fn remove(apply: &mut Apply<'_>) {
    for number in apply.state.notices.queue.keys().copied().collect::<Vec<_>>() {
        dequeue(apply, number);
    }
    files::delete_tls_key(apply, WEBHOOK_URL);
    apply.delete(Key::Webhook);
    apply.state.notices.webhook = None;
}

pub(super) fn change_webhook(apply: &mut Apply<'_>, change: &WebhookChange) -> ApplyResult {
    let mut webhook = match (apply.state.notices.webhook.clone(), change) {
        (Some(webhook), _) => webhook,
        (None, WebhookChange::Set { .. } | WebhookChange::Remove) => Webhook::default(),
        (None, _) => {
            let what = "the cluster has no webhook; set one with `goatctl cluster webhook set URL`".into();
            return Err(Refusal::Impossible { what });
        }
    };
    match change {
        WebhookChange::Remove => {
            remove(apply);
            return Ok(Answer::Nothing);
        }
        WebhookChange::Set { origin, authorities, url } => {
            files::put_tls_key(apply, WEBHOOK_URL, url)?;
            webhook = Webhook { origin: origin.clone(), authorities: authorities.clone(), error: None, ..webhook };
        }
        WebhookChange::Test => {
            let alert = Alert { kind: NoticeKind::Test, subject: "webhook".into(), text: "the webhook works".into() };
            enqueue(apply, &mut webhook, alert);
            webhook.error = None;
        }
        WebhookChange::SetLeader { manager, term, alert } => {
            if (webhook.leader, webhook.term) != (*manager, *term) {
                alert.iter().for_each(|alert| enqueue(apply, &mut webhook, alert.clone()));
                webhook = Webhook { leader: *manager, term: *term, ..webhook };
            }
        }
        WebhookChange::Announce { key, alert } => {
            if webhook.announced.insert(key.clone()) {
                enqueue(apply, &mut webhook, alert.clone());
            }
        }
        WebhookChange::Withdraw { key } => drop(webhook.announced.remove(key)),
        WebhookChange::Delivered { number } => {
            dequeue(apply, *number);
            webhook.error = None;
        }
        WebhookChange::Failed { number, error, is_given_up } => {
            webhook.dropped += u64::from(*is_given_up && dequeue(apply, *number));
            webhook.error = Some(truncated(error.clone(), MAX_NOTICE_TEXT_BYTES));
        }
    }
    put(apply, webhook);
    Ok(Answer::Nothing)
}
