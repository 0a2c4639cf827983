//! `cluster webhook`.

use std::time::Duration;

use goat_proto::v1::{GetWebhookRequest, RemoveWebhookRequest, SetWebhookRequest, TestWebhookRequest, WebhookStatus};
use serde_json::json;

use crate::cli::WebhookCommand;
use crate::client::{Client, WebhooksClient, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure};
use crate::rows::non_empty;
use crate::wait::Polling;

/// Longer than the leader's limit for one delivery.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

async fn get(client: &Client) -> Result<WebhookStatus, Failure> {
    client.webhook(GetWebhookRequest {}, WebhooksClient::get_webhook).await
}

fn read_url(url: String) -> Result<String, Failure> {
    let read = || {
        goat_compose_file::text::read(std::io::stdin())
            .map_err(|error| Failure::usage(format!("standard input: {error}")))
    };
    let url = if url == "-" { read()? } else { url }.trim().to_owned();
    if url.is_empty() {
        Err(Failure::usage("the URL is empty").with_hint("`goatctl cluster webhook rm` removes the webhook"))
    } else {
        Ok(url)
    }
}

async fn test(client: &Client) -> Result<WebhookStatus, Failure> {
    let request = TestWebhookRequest { request_id: new_request_id() };
    let mut status = client.webhook(request, WebhooksClient::test_webhook).await?;
    let polling = Polling::new(TEST_TIMEOUT, POLL_INTERVAL);
    let hint = "the leader keeps trying; `goatctl cluster webhook set` changes the URL";
    while status.waiting > 0 {
        if !status.error.is_empty() {
            return Err(
                Failure::failed(format!("the webhook at {} fails: {}", status.origin, status.error)).with_hint(hint)
            );
        }
        if polling.has_timed_out() {
            return Err(
                Failure::new(Exit::TimedOut, format!("{} notices are still waiting", status.waiting)).with_hint(hint)
            );
        }
        polling.pause().await;
        status = get(client).await?;
    }
    Ok(status)
}

pub async fn run(context: &CommandContext, command: Option<WebhookCommand>) -> Result<(), Failure> {
    let client = &context.client;
    let WebhookStatus { origin, waiting, dropped, error } = match command {
        None => get(client).await?,
        Some(WebhookCommand::Test) => test(client).await?,
        Some(WebhookCommand::Rm) => {
            client
                .webhook(RemoveWebhookRequest { request_id: new_request_id() }, WebhooksClient::remove_webhook)
                .await?
        }
        Some(WebhookCommand::Set { url, ca }) => {
            let authorities = ca.as_deref().map(super::route::read_pem).transpose()?.unwrap_or_default();
            let request = SetWebhookRequest { request_id: new_request_id(), url: read_url(url)?, authorities };
            client.webhook(request, WebhooksClient::set_webhook).await?
        }
    };
    if context.out.is_json() {
        return context
            .out
            .json(&json!({ "origin": non_empty(&origin), "waiting": waiting, "dropped": dropped, "error": non_empty(&error) }));
    }
    if origin.is_empty() {
        return context.out.line("the cluster has no webhook");
    }
    context.out.page(&[
        ("Webhook", origin),
        ("Waiting", waiting.to_string()),
        ("Dropped", dropped.to_string()),
        ("Error", error),
    ])
}
