//! The released service `Outlook`. It passes each call to the service that has replaced it.

use goat_proto::outlook::WebhookCall;
use goat_proto::v1;
use goat_proto::v1::monitoring_server::Monitoring as _;
use goat_proto::v1::outlook_server::Outlook as OutlookService;
use goat_proto::v1::predictions_server::Predictions as _;
use goat_proto::v1::webhooks_server::Webhooks as _;
use tonic::{Request, async_trait};

use super::monitoring::Monitoring;
use super::webhooks::Webhooks;
use super::what_if::Predictions;
use super::{Reply, ReplyStream};

/// The service.
#[derive(Debug, Clone)]
pub struct Outlook {
    pub predictions: Predictions,
    pub webhooks: Webhooks,
    pub monitoring: Monitoring,
}

#[async_trait]
impl OutlookService for Outlook {
    type WatchManagerStream = ReplyStream<v1::ManagerProgress>;

    async fn watch_manager(&self, request: Request<v1::WatchManagerRequest>) -> Reply<Self::WatchManagerStream> {
        self.monitoring.watch_manager(request).await
    }

    async fn what_if(&self, request: Request<v1::WhatIfRequest>) -> Reply<v1::WhatIfReply> {
        self.predictions.what_if(request).await
    }

    async fn change_webhook(&self, request: Request<v1::WebhookRequest>) -> Reply<v1::WebhookStatus> {
        match WebhookCall::from(request.into_inner()) {
            WebhookCall::Get(request) => self.webhooks.get_webhook(Request::new(request)).await,
            WebhookCall::Set(request) => self.webhooks.set_webhook(Request::new(request)).await,
            WebhookCall::Remove(request) => self.webhooks.remove_webhook(Request::new(request)).await,
            WebhookCall::Test(request) => self.webhooks.test_webhook(Request::new(request)).await,
        }
    }
}
