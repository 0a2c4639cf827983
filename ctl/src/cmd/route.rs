//! `route`: lists routes, and manages their certificates.

use std::path::Path;
use std::time::Duration;

use goat_proto::v1::{self, CertificateInfo, ListRoutesReply, RoutedHost, SiteRoute};
use serde_json::json;

use super::file::{read, report};
use crate::cli::{CertificateCommand, RouteCommand};
use crate::client::{Client, RoutesClient, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::output::{or_dash, rfc3339, time_until};
use crate::wait::Polling;

/// Time for which `apply` waits for the first certificates of its hosts.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub async fn run(context: &CommandContext, command: RouteCommand) -> Result<(), Failure> {
    let client = &context.client;
    let request = |name: &str| v1::CertificateRequest { request_id: new_request_id(), name: name.to_ascii_lowercase() };
    match command {
        RouteCommand::Ls { quiet } => ls(context, quiet).await,
        RouteCommand::Retry { host } => {
            client.unary(request(&host), RoutesClient::retry_order).await?;
            report(context, &host, "retried")
        }
        RouteCommand::Certificate(CertificateCommand::Add { chain, key }) => add(context, &chain, key.as_deref()).await,
        RouteCommand::Certificate(CertificateCommand::Ls) => list_certificates(context).await,
        RouteCommand::Certificate(CertificateCommand::Rm { name }) => {
            client.unary(request(&name), RoutesClient::remove_certificate).await?;
            report(context, &name, "removed")
        }
    }
}

pub(super) fn read_pem(file: &Path) -> Result<String, Failure> {
    let not_text = |_| Failure::usage(format!("{} is not PEM; convert it with openssl", file.display()));
    Ok(String::from_utf8(read(file)?).map_err(not_text)?.trim_start_matches('\u{feff}').to_owned())
}

async fn add(context: &CommandContext, chain: &Path, key: Option<&Path>) -> Result<(), Failure> {
    let chain = read_pem(chain)?;
    let key = key.map_or_else(|| Ok(chain.clone()), read_pem)?;
    let request = v1::AddCertificateRequest {
        request_id: new_request_id(),
        certificate: Some(v1::PemCertificate { chain, key }),
    };
    let added = context.client.unary(request, RoutesClient::add_certificate).await?;
    let line = format!("{}  added for {}, expires {}", added.name, added.hosts.join(", "), expiry(&added));
    context.out.json_or_line(&certificate_json(&added), line)
}

fn certificate_json(info: &CertificateInfo) -> serde_json::Value {
    json!({
        "name": info.name,
        "hosts": info.hosts,
        "issuer": info.issuer,
        "uploaded": info.uploaded,
        "ordering": info.ordering,
        "expires_at": rfc3339(info.not_after_ms),
        "error": Some(&info.error).filter(|error| !error.is_empty()),
        "retry_at": rfc3339(info.retry_at_ms),
    })
}

fn expiry(info: &CertificateInfo) -> String {
    rfc3339(info.not_after_ms).map_or_else(|| "-".into(), |time| format!("{time:.10}"))
}

fn origin(info: &CertificateInfo) -> &'static str {
    match info {
        CertificateInfo { uploaded: true, .. } => "uploaded",
        CertificateInfo { not_after_ms: 1.., .. } => "ACME",
        _ if info.error.is_empty() => "ordering",
        _ => "failed",
    }
}

/// Returns the error with the time of the next attempt.
fn error_text(host: &str, info: &CertificateInfo) -> Option<String> {
    let next =
        time_until(info.retry_at_ms).map(|wait| format!(". Next attempt {wait}, or with `goatctl route retry {host}`"));
    (!info.error.is_empty()).then(|| format!("{host}: {}{}", info.error, next.unwrap_or_default()))
}

async fn list_certificates(context: &CommandContext) -> Result<(), Failure> {
    let certificates = context.client.list_certificates().await?.certificates;
    let row = |info: &CertificateInfo| {
        let hosts = or_dash(&info.hosts.join(", "));
        vec![info.name.clone(), origin(info).into(), expiry(info), or_dash(&info.issuer), hosts]
    };
    context.out.list(&certificates, certificate_json, &["NAME", "ORIGIN", "EXPIRES", "ISSUER", "HOSTS"], row)
}

/// A route with its host, in a list.
#[derive(Clone, Copy)]
struct Listed<'a> {
    list: &'a ListRoutesReply,
    host: &'a RoutedHost,
    route: &'a SiteRoute,
}

fn all_routes(list: &ListRoutesReply) -> impl Iterator<Item = Listed<'_>> + Clone {
    list.hosts.iter().flat_map(move |host| host.routes.iter().rev().map(move |route| Listed { list, host, route }))
}

impl<'a> Listed<'a> {
    fn certificate(self) -> Option<&'a CertificateInfo> {
        self.host.certificate.as_ref().filter(|_| !self.route.plain_http)
    }

    fn is_issued(self) -> bool {
        self.certificate().is_some_and(|info| info.not_after_ms > 0)
    }

    fn is_https(self) -> bool {
        self.is_issued() || (self.list.orders_certificates && !self.route.plain_http)
    }

    fn error(self) -> Option<String> {
        error_text(&self.host.host, self.certificate().filter(|_| self.is_https())?)
    }

    fn is_awaited(self) -> bool {
        self.is_https() && !self.is_issued() && self.error().is_none()
    }

    fn port(self) -> u32 {
        self.route.ports.last().map_or(0, |target| target.port)
    }

    fn url(self) -> String {
        let ports = self.list.settings.as_ref().map_or((0, 0), |settings| (settings.http_port, settings.https_port));
        let (scheme, port, usual) = if self.is_https() { ("https", ports.1, 443) } else { ("http", ports.0, 80) };
        let port = if port == usual { String::new() } else { format!(":{port}") };
        format!("{scheme}://{}{port}{}", self.host.host, self.route.path)
    }
}

/// Returns the problems of certificates and proxies, and the advice for routes that cannot have HTTPS.
fn notes<'a>(list: &ListRoutesReply, mut routes: impl Iterator<Item = Listed<'a>> + Clone) -> Vec<String> {
    let mut notes: Vec<_> = routes.clone().filter_map(Listed::error).chain(list.problems.iter().cloned()).collect();
    notes.dedup();
    if routes.any(|listed| !listed.is_https() && !listed.route.plain_http) {
        notes.push(
            "routes without a certificate use plain HTTP; run `goatctl cluster settings --acme-email ADDRESS`".into(),
        );
    }
    notes
}

async fn ls(context: &CommandContext, is_quiet: bool) -> Result<(), Failure> {
    let list = context.client.list_routes().await?;
    let out = context.out;
    if is_quiet {
        return out.names(all_routes(&list).map(|listed| format!("{}{}", listed.host.host, listed.route.path)));
    }
    if out.is_json() {
        let row = |listed: Listed<'_>| {
            json!({
                "host": listed.host.host,
                "path": listed.route.path,
                "url": listed.url(),
                "service": listed.route.service,
                "port": listed.port(),
                "certificate": listed.certificate().map(certificate_json),
                "proxy_problems": list.problems,
            })
        };
        return out.json(&all_routes(&list).map(row).collect::<Vec<_>>());
    }
    let row = |listed: Listed<'_>| {
        let state = if listed.is_https() { listed.certificate().map_or("ordering", origin) } else { "-" };
        let expires = listed.certificate().map_or_else(|| "-".into(), expiry);
        vec![listed.url(), listed.route.service.clone(), listed.port().to_string(), state.into(), expires]
    };
    out.table(&["ROUTE", "SERVICE", "PORT", "CERTIFICATE", "EXPIRES"], all_routes(&list).map(row).collect())?;
    // A cell would be cut before the remedy.
    notes(&list, all_routes(&list)).iter().try_for_each(|note| out.line(format_args!("\n{note}")))
}

/// Returns the URLs of some services, each with its service. Waits for their first certificates, and warns of problems.
pub(super) async fn await_urls(client: &Client, services: &[&str]) -> Result<Vec<(String, String)>, Failure> {
    let polling = Polling::new(CERTIFICATE_TIMEOUT, POLL_INTERVAL);
    loop {
        let list = client.list_routes().await?;
        let own = all_routes(&list).filter(|listed| services.contains(&listed.route.service.as_str()));
        let is_waiting = own.clone().any(Listed::is_awaited);
        if !is_waiting || polling.has_timed_out() {
            let late = is_waiting.then(|| "a certificate is not issued yet; see `goatctl route ls`".to_owned());
            notes(&list, own.clone()).iter().chain(&late).for_each(|note| print_stderr(&format!("warning: {note}")));
            return Ok(own.map(|listed| (listed.route.service.clone(), listed.url())).collect());
        }
        polling.pause().await;
    }
}
