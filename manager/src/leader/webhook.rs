//! Posts [notices](goat_core::model::notice) to the webhook, in their order, each until it is accepted. A notice is deleted only
//! afterwards, so a failover may repeat it.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use goat_core::model::FileKind;
use goat_core::model::notice::{Alert, Notice, NoticeKind, WEBHOOK_URL, WebhookChange};
use goat_core::problems::alerts::plan_alerts;
use goat_core::state::command::Action;
use goat_proto::convert::WireEnum;
use goat_system::backoff::Backoff;
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{Request, Uri};
use http_body_util::Full;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::raft::{Group, reads};
use crate::security::data_keys::content;

pub const MAX_URL_BYTES: usize = 2_048;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const ALERT_INTERVAL: Duration = Duration::from_secs(10);
const POST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Backoff = Backoff::new(1_000, 60_000);
/// Age at which a notice that is not accepted is given up, so that it does not hold up the others.
const MAX_AGE_MS: u64 = 24 * 3_600_000;
/// Time without a leader after which each manager reports that itself.
const NO_LEADER_AFTER: Duration = Duration::from_secs(15);

/// Returns a URL without its user and password, and the header for those. The error does not repeat the URL.
pub fn parse_url(text: &str) -> Result<(Uri, Option<String>), String> {
    let expected = || format!("expected https://HOST/PATH or http://HOST/PATH, of at most {MAX_URL_BYTES} bytes");
    let uri: Uri = text.parse().ok().filter(|_| text.len() <= MAX_URL_BYTES).ok_or_else(expected)?;
    let is_web = matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some_and(|host| !host.is_empty());
    let authority = uri.authority().filter(|_| is_web).ok_or_else(expected)?;
    let Some((login, _)) = authority.as_str().rsplit_once('@') else { return Ok((uri, None)) };
    let encoded = data_encoding::BASE64.encode(&percent_encoding::percent_decode_str(login).collect::<Vec<u8>>());
    let public = text.replacen(&format!("{login}@"), "", 1).parse().map_err(|_| expected())?;
    Ok((public, Some(format!("Basic {encoded}"))))
}

async fn post(group: &Group, notice: &Notice) -> Result<(), String> {
    let url = content(group, FileKind::TlsKey, WEBHOOK_URL).map_err(|status| status.message().to_owned())?;
    let (uri, login) = parse_url(&String::from_utf8_lossy(&url))?;
    let authorities = group.view().read().webhook().map(|webhook| webhook.authorities.clone()).unwrap_or_default();
    let connector = tokio::task::spawn_blocking(move || super::web_client::connector(&authorities)).await;
    let connector = connector.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let Alert { kind, subject, text } = &notice.alert;
    let body = json!({
        "id": notice.id,
        "type": kind.wire_name(),
        "time": humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + Duration::from_millis(notice.at_ms)).to_string(),
        "cluster": group.cluster_id().to_string(),
        "subject": subject,
        "text": text,
    });
    let request = Request::post(uri)
        .header(CONTENT_TYPE, "application/json")
        .header(USER_AGENT, concat!("goat/", env!("CARGO_PKG_VERSION")))
        .header("webhook-id", &notice.id);
    let request = login.into_iter().fold(request, |request, login| request.header(AUTHORIZATION, login));
    let request = request.body(Full::new(Bytes::from(body.to_string()))).map_err(|error| error.to_string())?;
    let client = Client::builder(TokioExecutor::new()).build(connector.https_or_http().enable_http1().build());
    match tokio::time::timeout(POST_TIMEOUT, client.request(request)).await {
        Ok(Ok(response)) if response.status().is_success() => Ok(()),
        Ok(Ok(response)) => Err(format!("it has answered {}", response.status())),
        Ok(Err(error)) => Err(goat_tls::connect::root_cause("the request has failed", &error)),
        Err(_) => Err(format!("no answer within {} s", POST_TIMEOUT.as_secs())),
    }
}

/// Returns whether the change was made.
async fn propose(group: &Group, change: WebhookChange) -> bool {
    let proposed = group.propose_locally(Action::ChangeWebhook(change)).await;
    proposed.inspect_err(|error| warn!(%error, "cannot change the record of the webhook, retrying")).is_ok()
}

/// Runs on the leader of a term until it is cancelled.
pub(super) async fn run(group: Group, term: u64) {
    tokio::join!(deliver(&group), announce_leader(&group, term), announce_conditions(&group));
}

async fn deliver(group: &Group) {
    let mut backoff = RETRY;
    loop {
        let next = group.view().read().notices().next().cloned();
        let Some(notice @ Notice { number, .. }) = next else {
            sleep(CHECK_INTERVAL).await;
            continue;
        };
        let error = match post(group, &notice).await {
            Ok(()) if propose(group, WebhookChange::Delivered { number }).await => {
                backoff = RETRY;
                continue;
            }
            posted => posted.err(),
        };
        let recorded = || group.view().read().webhook().and_then(|webhook| webhook.error.clone());
        let is_given_up = notice.at_ms + MAX_AGE_MS <= group.view().now_ms();
        if let Some(error) = error.filter(|error| is_given_up || recorded().as_ref() != Some(error)) {
            propose(group, WebhookChange::Failed { number, error, is_given_up }).await;
        }
        // A new URL and a test delete the error, which ends the wait.
        let until = Instant::now() + backoff.next_delay();
        sleep(CHECK_INTERVAL).await;
        while Instant::now() < until && recorded().is_some() {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Records this leader. Its predecessor was lost, unless it has handed over.
async fn announce_leader(group: &Group, term: u64) {
    let is_handed_over = group.has_recent_handover();
    loop {
        sleep(CHECK_INTERVAL).await;
        if group.view().read().webhook().is_none() || reads::linearize(group).await.is_err() {
            continue;
        }
        let earlier = {
            let state = group.view().read();
            state.webhook().and_then(|webhook| Some(state.manager(webhook.leader)?.name.clone()))
        };
        let alert = earlier.filter(|_| !is_handed_over).map(|name| Alert {
            kind: NoticeKind::LeaderLost,
            text: format!("the leader {name} was lost; {} leads in term {term}", group.name()),
            subject: name,
        });
        let is_recorded = || group.view().read().webhook().is_some_and(|it| (it.leader, it.term) == (group.id(), term));
        propose(group, WebhookChange::SetLeader { manager: group.id(), term, alert }).await;
        while is_recorded() {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

async fn announce_conditions(group: &Group) {
    loop {
        let changes = plan_alerts(&group.view().read(), group.view().now_ms());
        for change in changes {
            propose(group, change).await;
        }
        sleep(ALERT_INTERVAL).await;
    }
}

/// Runs on each manager until it is cancelled. Without a quorum no notice can be replicated, so each manager posts one. Its id
/// comes from the last leader's term, and is the same on all of them.
pub async fn report_missing_leader(group: Group) {
    let has_leader = || group.staleness_ms().is_some_and(|age_ms| u128::from(age_ms) < NO_LEADER_AFTER.as_millis());
    sleep(NO_LEADER_AFTER).await;
    let mut reported = None;
    let mut backoff = RETRY;
    loop {
        sleep(CHECK_INTERVAL).await;
        let term = group.view().read().webhook().map(|webhook| webhook.term);
        let Some(term) = term.filter(|term| !has_leader() && reported != Some(*term)) else { continue };
        let text = format!(
            "manager {} has had no leader for {} s; nothing is replaced without one",
            group.name(),
            NO_LEADER_AFTER.as_secs()
        );
        let alert = Alert { kind: NoticeKind::NoLeader, subject: group.name(), text };
        let id = format!("{}-no-leader-{term}", group.cluster_id());
        match post(&group, &Notice { number: 0, id, at_ms: group.view().now_ms(), alert }).await {
            Ok(()) => {
                reported = Some(term);
                backoff = RETRY;
            }
            Err(error) => {
                warn!(error, "cannot report the missing leader to the webhook, retrying");
                backoff.wait().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_in_the_url_becomes_a_header() {
        let (uri, login) = parse_url("https://ops:a%40b@hooks.example.org:8443/x?token=1").expect("valid");
        assert_eq!(uri.to_string(), "https://hooks.example.org:8443/x?token=1");
        assert_eq!(login.as_deref(), Some("Basic b3BzOmFAYg=="));
        for text in ["hooks.example.org/x", "ftp://example.org", "/x", "http://", "http://a b"] {
            assert!(parse_url(text).is_err(), "{text}");
        }
    }
}
