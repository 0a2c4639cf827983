//! Obtains this worker's certificate and renews it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use goat_core::model::ClusterId;
use goat_proto::convert;
use goat_proto::v1::identity_client::IdentityClient;
use goat_proto::v1::{JoinWorkerReply, JoinWorkerRequest, RenewRequest};
use goat_tls::credentials::CertificateRequest;
use goat_tls::{Connector, Credentials, JoinToken, Role, Transport};
use tokio::sync::watch;
use tonic::transport::Endpoint;
use tonic::{Code, Status};
use tracing::{info, warn};

use crate::persistence::identity::{self, Identity};

/// The file in the data directory with this worker's key, its certificate and the trusted authorities.
const FILE: &str = "identity.pem";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Certificates are valid for months, but a clock that was months off may be corrected at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Tls(#[from] goat_tls::Error),
    #[error(transparent)]
    Identity(#[from] identity::Error),
    #[error(
        "{0} is missing, so this worker has no certificate: run `goat-worker join`; or use --plaintext if the cluster \
         was created with --plaintext"
    )]
    Missing(PathBuf),
    #[error("{0} exists, so the cluster is encrypted: remove --plaintext")]
    NotPlaintext(PathBuf),
    #[error("the data directory {dir} already belongs to node {id}: run `goat-worker run`, or use an empty directory")]
    Joined { dir: PathBuf, id: String },
    #[error("this join token is for a {0}; get the right one with `goatctl cluster join-token worker`")]
    OtherRole(Role),
    #[error("{0:?} is not an address: expected HOST:PORT")]
    Address(String),
    #[error("{0}")]
    Refused(String),
}

/// Returns the transport of the worker with that data directory.
pub fn transport(data_dir: &Path, is_plaintext: bool) -> Result<Transport, Error> {
    let path = data_dir.join(FILE);
    match (Credentials::load(&path)?, is_plaintext) {
        (Some(_), true) => Err(Error::NotPlaintext(path)),
        (Some(credentials), false) => Ok(Transport::new(credentials)?),
        (None, true) => Ok(Transport::plaintext()),
        (None, false) => Err(Error::Missing(path)),
    }
}

/// Joins the cluster that one of `managers` belongs to. After a failure the directory can be used for another attempt.
pub async fn join(
    data_dir: &Path,
    managers: &[String],
    token: &JoinToken,
    bind_source: Option<IpAddr>,
) -> Result<(ClusterId, String), Error> {
    let identity = Identity::open(data_dir)?;
    let (id, path) = (identity.node_id().to_string(), data_dir.join(FILE));
    if Credentials::load(&path)?.is_some() {
        return Err(Error::Joined { dir: data_dir.to_owned(), id });
    }
    if token.role != Role::Worker {
        return Err(Error::OtherRole(token.role));
    }
    let connector = Connector::for_joining(token, bind_source, CONNECT_TIMEOUT)?;
    let own = CertificateRequest::new()?;
    let request = JoinWorkerRequest {
        secret: token.secret().to_owned(),
        node_id: id.clone(),
        certificate_request: own.as_bytes().to_vec().into(),
    };
    let reply = request_join(&connector, managers, &request).await?;
    let cluster =
        convert::parse("cluster_id", &reply.cluster_id).map_err(|status| Error::Refused(status.to_string()))?;
    let credentials = own.into_credentials(&reply.certificate, &reply.authorities)?;
    identity.join(cluster)?;
    identity.learn_managers(reply.managers);
    identity.save_session()?;
    // Last, since this file marks the directory as joined.
    credentials.save(&path)?;
    Ok((cluster, id))
}

/// Tries the managers one after the other, until one accepts or rejects the request.
async fn request_join(
    connector: &Connector,
    managers: &[String],
    request: &JoinWorkerRequest,
) -> Result<JoinWorkerReply, Error> {
    let deadline = tokio::time::Instant::now() + JOIN_TIMEOUT;
    loop {
        let mut reasons = Vec::new();
        for address in managers {
            let mut client = IdentityClient::new(connector.channel(&endpoint(address)?));
            match tokio::time::timeout(ANSWER_TIMEOUT, client.join_worker(request.clone())).await {
                Ok(Ok(reply)) => return Ok(reply.into_inner()),
                Ok(Err(status)) if is_final(&status) => return Err(Error::Refused(status.message().to_owned())),
                Ok(Err(status)) => reasons.push(goat_tls::connect::root_cause(address, &status)),
                Err(_) => reasons.push(format!("{address}: no answer within {} s", ANSWER_TIMEOUT.as_secs())),
            }
        }
        let is_hopeless = reasons.iter().all(|reason| reason.contains(goat_tls::connect::WRONG_AUTHORITY));
        if is_hopeless || tokio::time::Instant::now() >= deadline {
            return Err(Error::Refused(format!("no manager accepted this worker: {}", reasons.join("; "))));
        }
        tokio::time::sleep(JOIN_RETRY_INTERVAL).await;
    }
}

fn endpoint(address: &str) -> Result<Endpoint, Error> {
    Endpoint::from_shared(format!("http://{address}")).map_err(|_| Error::Address(address.to_owned()))
}

fn is_final(status: &Status) -> bool {
    // An error with a source comes from this side: no connection, or a broken one.
    let is_broken = std::error::Error::source(status).is_some();
    !is_broken && !matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Aborted)
}

/// Renews the certificate before it expires, and when the leader wants another trust digest.
#[derive(Debug)]
pub struct CertificateRenewer {
    pub identity: Arc<Identity>,
    /// Addresses from the configuration, tried after those received from managers.
    pub managers: Vec<String>,
    pub transport: Transport,
    pub bind_source: Option<IpAddr>,
    /// The trust digest that the leader wants the certificate to have; empty at first.
    pub desired_trust_digest: watch::Receiver<String>,
}

impl CertificateRenewer {
    /// Never returns.
    pub async fn run(mut self) {
        loop {
            let wait = match self.renew_if_due().await {
                Ok(()) => CHECK_INTERVAL,
                Err(error) => {
                    warn!(%error, "this worker's certificate could not be renewed, retrying");
                    RETRY_INTERVAL
                }
            };
            let changed = tokio::time::timeout(wait, self.desired_trust_digest.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                // The session has ended permanently; only the expiry matters from now on.
                tokio::time::sleep(wait).await;
            }
        }
    }

    async fn renew_if_due(&mut self) -> Result<(), Error> {
        let Some(own) = self.transport.credentials() else { return Ok(()) };
        let desired_trust_digest = self.desired_trust_digest.borrow_and_update().clone();
        if (desired_trust_digest.is_empty() || own.trust_digest() == desired_trust_digest)
            && !own.needs_renewal(SystemTime::now())
        {
            return Ok(());
        }
        let request = CertificateRequest::new()?;
        let (certificate, authorities) = self.renew(request.as_bytes()).await?;
        let credentials = request.into_credentials(&certificate, &authorities)?;
        credentials.save(&self.identity.root().join(FILE))?;
        let (_, until) = credentials.validity();
        self.transport.replace(credentials)?;
        info!(valid_until_unix_s = until, "renewed this worker's certificate");
        Ok(())
    }

    async fn renew(&self, request: &[u8]) -> Result<(String, String), Error> {
        let connector = Connector::new(self.transport.clone(), Role::Manager, self.bind_source, CONNECT_TIMEOUT);
        let mut reasons = Vec::new();
        for address in self.identity.managers().iter().chain(&self.managers) {
            let mut client = IdentityClient::new(connector.channel(&endpoint(address)?));
            let request = RenewRequest { certificate_request: request.to_vec().into() };
            match tokio::time::timeout(ANSWER_TIMEOUT, client.renew(request)).await {
                Ok(Ok(reply)) => {
                    let reply = reply.into_inner();
                    return Ok((reply.certificate, reply.authorities));
                }
                Ok(Err(status)) => reasons.push(goat_tls::connect::root_cause(address, &status)),
                Err(_) => reasons.push(format!("{address}: no answer within {} s", ANSWER_TIMEOUT.as_secs())),
            }
        }
        Err(Error::Refused(reasons.join("; ")))
    }
}
