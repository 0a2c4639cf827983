//! The gRPC service for the webhook, on any manager.

use goat_core::model::FileKind;
use goat_core::model::certificate::MAX_CHAIN_BYTES;
use goat_core::model::notice::{WEBHOOK_URL, WebhookChange};
use goat_core::state::State;
use goat_core::state::command::Action;
use goat_proto::v1;
use goat_proto::v1::webhooks_server::Webhooks as WebhooksService;
use goat_tls::server_certificate::read_certificates;
use tonic::{Request, Response, Status, async_trait};

use super::{Control, Reply};
use crate::leader::webhook::parse_url;
use crate::raft::Group;
use crate::rpc::check_size;
use crate::security::data_keys::new_file;

/// The service.
#[derive(Debug, Clone)]
pub struct Webhooks(pub Control);

async fn new_webhook(group: &Group, url: &str, authorities: String) -> Result<WebhookChange, Status> {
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

impl Webhooks {
    async fn change(&self, request_id: &str, change: WebhookChange) -> Reply<v1::WebhookStatus> {
        self.0.mutate(&self.0.group()?, request_id, Action::ChangeWebhook(change)).await?;
        self.status().await
    }

    async fn status(&self) -> Reply<v1::WebhookStatus> {
        let group = self.0.group_cell.linearized().await?;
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

#[async_trait]
impl WebhooksService for Webhooks {
    async fn get_webhook(&self, _: Request<v1::GetWebhookRequest>) -> Reply<v1::WebhookStatus> {
        self.status().await
    }

    async fn set_webhook(&self, request: Request<v1::SetWebhookRequest>) -> Reply<v1::WebhookStatus> {
        let v1::SetWebhookRequest { request_id, url, authorities } = request.into_inner();
        let change = new_webhook(&self.0.group()?, &url, authorities).await?;
        self.change(&request_id, change).await
    }

    async fn remove_webhook(&self, request: Request<v1::RemoveWebhookRequest>) -> Reply<v1::WebhookStatus> {
        self.change(&request.into_inner().request_id, WebhookChange::Remove).await
    }

    async fn test_webhook(&self, request: Request<v1::TestWebhookRequest>) -> Reply<v1::WebhookStatus> {
        self.change(&request.into_inner().request_id, WebhookChange::Test).await
    }
}
