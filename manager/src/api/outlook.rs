//! The gRPC service for predictions of losses, and for the webhook that reports real ones, on any manager.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use goat_core::lease::LeasePolicy;
use goat_core::model::FileKind;
use goat_core::model::certificate::MAX_CHAIN_BYTES;
use goat_core::model::notice::{WEBHOOK_URL, WebhookChange};
use goat_core::state::State;
use goat_core::state::command::Action;
use goat_proto::v1;
use goat_proto::v1::outlook_server::Outlook as OutlookService;
use goat_tls::server_certificate::read_certificates;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, async_trait};

use super::{Control, Reply, ReplyStream, guarded, what_if};
use crate::leader::webhook::parse_url;
use crate::raft::Group;
use crate::rpc::check_size;
use crate::rpc::streams::until_stopped;
use crate::security::data_keys::new_file;

/// The shortest and the longest time between two messages about this manager's progress.
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const MAX_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The service.
#[derive(Debug, Clone)]
pub struct Outlook {
    control: Control,
    policy: LeasePolicy,
    /// One prediction runs at a time: each has copies of the state, and takes a processor.
    turn: Arc<Semaphore>,
}

impl Outlook {
    pub fn new(control: Control, policy: LeasePolicy) -> Self {
        Self { control, policy, turn: Arc::new(Semaphore::new(1)) }
    }
}

async fn set_webhook(group: &Group, url: &str, authorities: String) -> Result<WebhookChange, Status> {
    let (uri, _) = parse_url(url).map_err(|problem| Status::invalid_argument(format!("url: {problem}")))?;
    check_size("authorities", authorities.len(), MAX_CHAIN_BYTES)?;
    if !authorities.is_empty() {
        read_certificates(&authorities).map_err(|error| Status::invalid_argument(format!("authorities: {error}")))?;
    }
    let origin = format!("{}://{}", uri.scheme_str().unwrap_or_default(), uri.authority().map_or("", |it| it.as_str()));
    Ok(WebhookChange::Set {
        origin,
        authorities,
        url: new_file(group, FileKind::TlsKey, WEBHOOK_URL.into(), url.as_bytes()).await?,
    })
}

/// Returns the warning of `goatctl status` about notices that are not delivered.
pub(super) fn webhook_warning(state: &State) -> Option<String> {
    let webhook = state.webhook()?;
    Some(format!(
        "the webhook at {} fails, and {} notices wait: {}",
        webhook.origin,
        state.notices().len(),
        webhook.error.as_ref()?
    ))
}

fn watch_progress(group: Group) -> impl Stream<Item = Result<v1::ManagerProgress, Status>> {
    stream::unfold((group, None::<u64>), |(group, last_index)| async move {
        let mut applied = group.view().applied();
        if let Some(last_index) = last_index {
            let known = group.leader();
            tokio::time::sleep(MIN_PROGRESS_INTERVAL).await;
            tokio::select! {
                () = async { drop(applied.wait_for(|index| *index != last_index).await) } => {}
                _ = group.wait_for_leader(|leader| leader != known.as_ref()) => {}
                () = tokio::time::sleep(MAX_PROGRESS_INTERVAL - MIN_PROGRESS_INTERVAL) => {}
            }
        }
        let applied_index = *applied.borrow();
        let progress = v1::ManagerProgress {
            name: group.name(),
            leader: group.live_leader().map(|leader| leader.name).unwrap_or_default(),
            term: group.with_metrics(|metrics| metrics.current_term),
            applied_index,
        };
        Some((Ok(progress), (group, Some(applied_index))))
    })
}

#[async_trait]
impl OutlookService for Outlook {
    type WatchManagerStream = ReplyStream<v1::ManagerProgress>;

    async fn watch_manager(&self, _: Request<v1::WatchManagerRequest>) -> Reply<Self::WatchManagerStream> {
        guarded(until_stopped(watch_progress(self.control.group()?), self.control.stopping.clone()).boxed())
    }

    async fn what_if(&self, request: Request<v1::WhatIfRequest>) -> Reply<v1::WhatIfReply> {
        let permit = self.turn.clone().acquire_owned().await.map_err(|error| Status::internal(error.to_string()))?;
        what_if::predict(&self.control, self.policy, request.into_inner(), permit).await.map(Response::new)
    }

    async fn change_webhook(&self, request: Request<v1::WebhookRequest>) -> Reply<v1::WebhookStatus> {
        let v1::WebhookRequest { request_id, url, authorities, sends_test } = request.into_inner();
        let group = self.control.group()?;
        let change = match url.as_deref() {
            None => sends_test.then_some(WebhookChange::Test),
            Some("") => Some(WebhookChange::Remove),
            Some(url) => Some(set_webhook(&group, url, authorities).await?),
        };
        if let Some(change) = change {
            self.control.mutate(&group, &request_id, Action::ChangeWebhook(change)).await?;
        }
        let group = self.control.group_cell.linearized().await?;
        let state = group.view().read();
        let status = state.webhook().map(|webhook| v1::WebhookStatus {
            origin: webhook.origin.clone(),
            waiting: state.notices().len() as u32,
            dropped: webhook.dropped,
            error: webhook.error.clone().unwrap_or_default(),
        });
        Ok(Response::new(status.unwrap_or_default()))
    }
}
