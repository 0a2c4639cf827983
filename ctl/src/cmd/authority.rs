//! `cluster join-token` and `cluster ca`.

use std::path::Path;
use std::time::Duration;

use goat_proto::v1::{GetAuthorityReply, GetAuthorityRequest, GetJoinTokenRequest, RotateAuthorityRequest};
use serde_json::json;

use super::context;
use crate::cli::{CaCommand, JoinRole, WaitFlags};
use crate::client::{Client, IdentityClient, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure, print_stderr};
use crate::wait::Polling;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `rotate`: replaces the token first.
pub async fn get_join_token(client: &Client, role: &str, rotate: bool) -> Result<String, Failure> {
    let request = GetJoinTokenRequest { request_id: new_request_id(), role: role.into(), rotate };
    Ok(client.unary(request, IdentityClient::get_join_token).await?.token)
}

pub async fn join_token(context: &CommandContext, role: JoinRole, rotate: bool, quiet: bool) -> Result<(), Failure> {
    let (client, out) = (&context.client, context.out);
    let role = role.as_str();
    let token = get_join_token(client, role, rotate).await?;
    if !quiet && !out.is_json() {
        let address = client.answered_by();
        print_stderr(&format!(
            "save this token as TOKEN on the new machine (with it, any machine can join as a {role}), then run:\n  \
             goat-{role} join --token-file TOKEN --data-dir DIR {address}"
        ));
    }
    out.json_or_line(&json!({ "role": role, "token": token }), token)
}

pub async fn ca(context: &CommandContext, command: Option<CaCommand>, file: Option<&Path>) -> Result<(), Failure> {
    match command {
        None => print(context, &get_authority(context).await?),
        Some(CaCommand::Rotate { wait }) => rotate(context, &wait, file).await,
    }
}

async fn get_authority(context: &CommandContext) -> Result<GetAuthorityReply, Failure> {
    context.client.unary(GetAuthorityRequest {}, IdentityClient::get_authority).await
}

fn print(context: &CommandContext, authority: &GetAuthorityReply) -> Result<(), Failure> {
    if context.out.is_json() {
        return context.out.json(&json!({
            "signer": authority.signer, "believed": authority.believed, "rotation": authority.rotation,
            "waiting_for": authority.waiting_for,
        }));
    }
    let rotation = match authority.rotation.as_str() {
        "none" => String::new(),
        "announced" => "the new authority is announced; waiting until all members trust it".to_owned(),
        _ => "the new authority signs; waiting until all members have renewed their certificates".to_owned(),
    };
    let mut page = vec![
        ("Signing", authority.signer.clone()),
        ("Trusted", authority.believed.join("\n")),
        ("Rotation", rotation),
        ("Waiting for", authority.waiting_for.join(", ")),
    ];
    page.retain(|(_, value)| !value.is_empty());
    context.out.page(&page)
}

pub async fn rotate(context: &CommandContext, wait: &WaitFlags, file: Option<&Path>) -> Result<(), Failure> {
    let client = &context.client;
    let request = RotateAuthorityRequest { request_id: new_request_id() };
    let begun = client.unary(request, IdentityClient::rotate_authority).await?;
    if wait.detach {
        return print(context, &begun);
    }
    print_stderr("rotation started; it continues if you press Ctrl-C");
    let new = begun.believed.last().cloned().unwrap_or_default();
    let polling = Polling::new(wait.wait_timeout, POLL_INTERVAL);
    let (mut last_status, mut is_renewed) = (String::new(), false);
    loop {
        let now = get_authority(context).await?;
        // Otherwise the user's certificate would become invalid together with the old authority.
        if !is_renewed
            && now.signer == new
            && let Some(file) = file
        {
            context::renew_certificate(context, file).await?;
            print_stderr(&format!("renewed {}", file.display()));
            is_renewed = true;
            // Existing connections use the old certificate.
            client.reconnect(file)?;
        }
        if now.rotation == "none" && now.signer == new {
            return context.out.line(format_args!("{new}  is now the only authority"));
        }
        let text = format!("{}, waiting for {}", now.rotation, now.waiting_for.join(", "));
        if text != last_status && !now.waiting_for.is_empty() {
            print_stderr(&text);
            last_status = text;
        }
        if polling.has_timed_out() {
            let message = format!("the rotation is still waiting for {}", now.waiting_for.join(", "));
            let hint = "it continues once they are back or removed; see `goatctl cluster ca`";
            return Err(Failure::new(Exit::TimedOut, message).with_hint(hint));
        }
        polling.pause().await;
    }
}
