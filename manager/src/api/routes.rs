//! The gRPC service for routes and their certificates, on any manager.

use goat_core::model::FileKind;
use goat_core::model::certificate::{Certificate, CertificateChange, MAX_CHAIN_BYTES, MAX_KEY_BYTES, certificate_key};
use goat_core::model::validate::routes::is_host;
use goat_core::problems::alerts::EXPIRY_WARNING_MS;
use goat_core::routes::sites::{CertificateIndex, routes_by_host, secure_hosts};
use goat_core::state::State;
use goat_core::state::command::Action;
use goat_proto::v1;
use goat_proto::v1::routes_server::Routes as RoutesService;
use goat_tls::server_certificate::ServerCertificate;
use tonic::{Request, Response, Status, async_trait};

use super::{Control, Reply, lookup, peers};
use crate::leader::acme::record_of;
use crate::problems::PROXY_PROBLEM;
use crate::rpc::{check_size, invalid_argument};
use crate::security::data_keys::new_file;

/// Hosts or certificates in one page. The largest has about 30 KiB.
const ROWS_PER_PAGE: usize = 32;
/// The hosts of a certificate that are listed.
const MAX_SHOWN_HOSTS: usize = 20;

/// The service.
#[derive(Debug, Clone)]
pub struct Routes(pub Control);

fn error_of(row: &Certificate, now_ms: u64) -> Option<String> {
    let Some(issued) = row.issued.as_ref().filter(|_| row.is_uploaded()) else {
        return row.failure.as_ref().map(|failure| failure.error.clone());
    };
    let left_ms = issued.not_after_ms.saturating_sub(now_ms);
    let state = if left_ms == 0 { "has expired" } else { "expires within 14 days" };
    (left_ms < EXPIRY_WARNING_MS).then(|| {
        format!(
            "the uploaded certificate {state}; add a new one, or run `goatctl route certificate rm {}` to order one",
            row.name
        )
    })
}

fn info(row: &Certificate, now_ms: u64) -> v1::CertificateInfo {
    let issued = row.issued.as_ref();
    v1::CertificateInfo {
        name: row.name.clone(),
        hosts: issued.into_iter().flat_map(|issued| &issued.hosts).take(MAX_SHOWN_HOSTS).cloned().collect(),
        issuer: issued.map(|issued| issued.issuer.clone()).unwrap_or_default(),
        uploaded: row.is_uploaded(),
        not_after_ms: issued.map_or(0, |issued| issued.not_after_ms),
        ordering: row.order.is_some(),
        error: error_of(row, now_ms).unwrap_or_default(),
        retry_at_ms: row.failure.as_ref().map_or(0, |failure| failure.retry_at_ms),
    }
}

/// Returns the warning of `goatctl status` about the certificates of routes.
pub(super) fn certificate_warning(state: &State, now_ms: u64) -> Option<String> {
    let index = CertificateIndex::new(state);
    let mut failing = secure_hosts(state).filter_map(|host| Some((host, error_of(index.of(host)?, now_ms)?)));
    let (host, error) = failing.next()?;
    let more = Some(failing.count())
        .filter(|count| *count > 0)
        .map(|count| format!(" (and {count} more: `goatctl route ls`)"));
    Some(format!("certificate of {host}: {error}{}", more.unwrap_or_default()))
}

fn check_name(name: &str) -> Result<(), Status> {
    let problem = || Status::invalid_argument(format!("name: \"{name:.80}\" is not a host, as in shop.example.org"));
    is_host(name.strip_prefix("*.").unwrap_or(name)).then_some(()).ok_or_else(problem)
}

fn parse_upload(upload: &v1::PemCertificate, now_ms: u64) -> Result<ServerCertificate, Status> {
    check_size("chain", upload.chain.len(), MAX_CHAIN_BYTES)?;
    check_size("key", upload.key.len(), MAX_KEY_BYTES)?;
    let certificate = ServerCertificate::parse(&upload.chain, &upload.key).map_err(invalid_argument)?;
    certificate.hosts.iter().try_for_each(|host| check_name(host))?;
    let problem = match now_ms {
        _ if now_ms >= certificate.not_after_ms => "has expired; get a new one",
        _ if now_ms < certificate.not_before_ms => "is not valid yet; add it when it is, or check the managers' clocks",
        _ => return Ok(certificate),
    };
    Err(Status::invalid_argument(format!("the certificate for {} {problem}", certificate.hosts[0])))
}

impl Routes {
    async fn change(&self, request_id: &str, change: CertificateChange) -> Reply<v1::CertificateReply> {
        self.0.mutate(&self.0.group()?, request_id, Action::ChangeCertificates(change)).await?;
        Ok(Response::new(v1::CertificateReply {}))
    }
}

#[async_trait]
impl RoutesService for Routes {
    async fn list_routes(&self, request: Request<v1::ListRoutesRequest>) -> Reply<v1::ListRoutesReply> {
        let page = request.into_inner().page;
        let group = self.0.group_cell.linearized().await?;
        lookup::check_length("page", &page)?;
        let managers = if page.is_empty() { peers::peers(&self.0, &group).await } else { Vec::new() };
        let problems = managers.into_iter().flat_map(|manager| manager.worker_problems);
        let problems: std::collections::BTreeSet<_> = problems.filter(|text| text.starts_with(PROXY_PROBLEM)).collect();
        let now_ms = group.view().now_ms();
        let state = group.view().read();
        let index = CertificateIndex::new(&state);
        let mut found = routes_by_host(&state).split_off(page.as_str()).into_iter();
        let hosts = found.by_ref().take(ROWS_PER_PAGE).map(|(host, routes)| v1::RoutedHost {
            host: host.to_owned(),
            routes: routes.into_iter().map(Into::into).collect(),
            certificate: index.of(host).map(|row| info(row, now_ms)),
        });
        Ok(Response::new(v1::ListRoutesReply {
            hosts: hosts.collect(),
            next: found.next().map(|(host, _)| host.to_owned()).unwrap_or_default(),
            settings: Some((&state.route_settings().proxy).into()),
            orders_certificates: state.route_settings().acme.is_enabled(),
            problems: problems.into_iter().collect(),
        }))
    }

    async fn list_certificates(&self, request: Request<v1::ListRoutesRequest>) -> Reply<v1::ListCertificatesReply> {
        let page = request.into_inner().page;
        let group = self.0.group_cell.linearized().await?;
        lookup::check_length("page", &page)?;
        let now_ms = group.view().now_ms();
        let state = group.view().read();
        let mut found = state.certificates().skip_while(|row| row.name < page);
        let certificates = found.by_ref().take(ROWS_PER_PAGE).map(|row| info(row, now_ms)).collect();
        let next = found.next().map(|row| row.name.clone()).unwrap_or_default();
        Ok(Response::new(v1::ListCertificatesReply { certificates, next }))
    }

    async fn add_certificate(&self, request: Request<v1::AddCertificateRequest>) -> Reply<v1::CertificateInfo> {
        let v1::AddCertificateRequest { request_id, certificate } = request.into_inner();
        let upload = certificate.unwrap_or_default();
        let group = self.0.group_cell.linearized().await?;
        let issued = record_of(parse_upload(&upload, group.view().now_ms())?, None);
        let row =
            Certificate { name: issued.hosts[0].clone(), issued: Some(*issued.clone()), ..Certificate::default() };
        let key = new_file(&group, FileKind::TlsKey, certificate_key(&row.name), upload.key.as_bytes()).await?;
        self.change(&request_id, CertificateChange::Upload { name: row.name.clone(), issued, key }).await?;
        Ok(Response::new(info(&row, group.view().now_ms())))
    }

    async fn remove_certificate(&self, request: Request<v1::CertificateRequest>) -> Reply<v1::CertificateReply> {
        let v1::CertificateRequest { request_id, name } = request.into_inner();
        check_name(&name)?;
        self.change(&request_id, CertificateChange::Remove { name, seen_version: None }).await
    }

    async fn retry_order(&self, request: Request<v1::CertificateRequest>) -> Reply<v1::CertificateReply> {
        let v1::CertificateRequest { request_id, name } = request.into_inner();
        check_name(&name)?;
        self.change(&request_id, CertificateChange::Retry { host: name }).await
    }
}
