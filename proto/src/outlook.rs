//! The adapter between the requests of `Webhooks` and their released form, `Outlook/ChangeWebhook`.

use crate::v1::{self, WebhookRequest};

/// The typed request that a [`WebhookRequest`] stands for.
#[derive(Debug, Clone, PartialEq)]
pub enum WebhookCall {
    Get(v1::GetWebhookRequest),
    Set(v1::SetWebhookRequest),
    Remove(v1::RemoveWebhookRequest),
    Test(v1::TestWebhookRequest),
}

impl From<WebhookRequest> for WebhookCall {
    fn from(WebhookRequest { request_id, url, authorities, sends_test }: WebhookRequest) -> Self {
        match url {
            Some(url) if url.is_empty() => Self::Remove(v1::RemoveWebhookRequest { request_id }),
            Some(url) => Self::Set(v1::SetWebhookRequest { request_id, url, authorities }),
            None if sends_test => Self::Test(v1::TestWebhookRequest { request_id }),
            None => Self::Get(v1::GetWebhookRequest {}),
        }
    }
}

impl From<v1::GetWebhookRequest> for WebhookRequest {
    fn from(_: v1::GetWebhookRequest) -> Self {
        Self::default()
    }
}

impl From<v1::SetWebhookRequest> for WebhookRequest {
    fn from(v1::SetWebhookRequest { request_id, url, authorities }: v1::SetWebhookRequest) -> Self {
        Self { request_id, url: Some(url), authorities, sends_test: false }
    }
}

impl From<v1::RemoveWebhookRequest> for WebhookRequest {
    fn from(request: v1::RemoveWebhookRequest) -> Self {
        Self { request_id: request.request_id, url: Some(String::new()), ..Self::default() }
    }
}

impl From<v1::TestWebhookRequest> for WebhookRequest {
    fn from(request: v1::TestWebhookRequest) -> Self {
        Self { request_id: request.request_id, sends_test: true, ..Self::default() }
    }
}
