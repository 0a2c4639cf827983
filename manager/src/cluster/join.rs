//! `goat-manager join`: requests an id and a certificate from a cluster, and marks the data directory with them. The
//! manager takes part as soon as it runs.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use goat_core::model::{ClusterId, RequestId};
use goat_proto::convert;
use goat_proto::v1::identity_client::IdentityClient;
use goat_proto::v1::{JoinManagerReply, JoinManagerRequest};
use goat_tls::credentials::CertificateRequest;
use goat_tls::{Connector, JoinToken, Network, Role, Transport};
use nix::unistd::AccessFlags;
use tokio::time::Instant;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use crate::raft::ManagerIdentity;
use crate::security;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Options of `init` and `join` that describe the new manager.
#[derive(Debug, Clone, Args)]
pub struct NewManagerArgs {
    /// Directory for the log and the state: empty, or not created yet
    #[arg(long, env = "GOAT_MANAGER_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// This manager's name [default: this machine's host name]
    #[arg(long, env = "GOAT_MANAGER_NAME")]
    pub name: Option<String>,
    /// Address at which managers, workers and clients will reach it [default: --listen]
    #[arg(long, env = "GOAT_MANAGER_ADVERTISE", value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Address that it will listen on, unless --advertise is given [default: 127.0.0.1:7700]
    #[arg(long, env = "GOAT_MANAGER_LISTEN", value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// A cluster without encryption and certificates, only on this machine's loopback
    #[arg(long, env = "GOAT_MANAGER_PLAINTEXT")]
    pub plaintext: bool,
}

/// A manager that is not a member yet.
#[derive(Debug, Clone)]
pub struct NewManager {
    pub data_dir: PathBuf,
    pub name: String,
    pub address: String,
    pub is_plaintext: bool,
}

impl NewManagerArgs {
    /// Fills in the missing options.
    pub fn resolve(self) -> anyhow::Result<NewManager> {
        let name = match self.name {
            Some(name) => name,
            None => {
                let host = nix::unistd::gethostname().context("this machine has no host name; use --name")?;
                host.to_string_lossy().split('.').next().unwrap_or_default().to_lowercase()
            }
        };
        let listen = self.listen.unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], 7700)));
        anyhow::ensure!(
            self.advertise.is_some() || !listen.ip().is_unspecified(),
            "{listen} stands for all addresses of this machine: use --advertise to name the one at which others reach \
             it"
        );
        Ok(NewManager {
            data_dir: self.data_dir,
            name,
            address: self.advertise.unwrap_or_else(|| listen.to_string()),
            is_plaintext: self.plaintext,
        })
    }
}

/// Joins the cluster that one of `managers` belongs to. Leaves the data directory unchanged if that fails. `token`:
/// `None` in plaintext. `network` is only used in plaintext.
pub async fn join_cluster_over(
    manager: &NewManager,
    managers: &[String],
    token: Option<&JoinToken>,
    bind_source: Option<IpAddr>,
    network: Network,
) -> anyhow::Result<(ClusterId, u64)> {
    goat_raft_store::check_uninitialized(&manager.data_dir)?;
    check_is_writable(&manager.data_dir)?;
    let connector = match token {
        Some(token) if token.role != Role::Manager => {
            anyhow::bail!("this join token is for a {}; get one with `goatctl cluster join-token manager`", token.role)
        }
        Some(token) => Connector::for_joining(token, bind_source, CONNECT_TIMEOUT)?,
        None => {
            Connector::new(Transport::plaintext().with_network(network), Role::Manager, bind_source, CONNECT_TIMEOUT)
        }
    };
    let certificate_request = token.map(|_| CertificateRequest::new()).transpose()?;
    let request = JoinManagerRequest {
        request_id: RequestId::from_bits(rand::random()).to_string(),
        name: manager.name.clone(),
        address: manager.address.clone(),
        secret: token.map(|token| token.secret().to_owned()).unwrap_or_default(),
        certificate_request: certificate_request.as_ref().map(|own| own.as_bytes().to_vec()).unwrap_or_default().into(),
    };
    let reply = request_join(&connector, managers, &request).await?;
    let cluster = convert::parse("cluster_id", &reply.cluster_id).map_err(|status| anyhow::anyhow!("{status}"))?;
    let credentials = certificate_request
        .map(|certificate_request| certificate_request.into_credentials(&reply.certificate, &reply.authorities))
        .transpose()?;
    ManagerIdentity { id: reply.id, cluster }.claim(&manager.data_dir)?;
    if let Some(credentials) = credentials {
        credentials.save(&security::path(&manager.data_dir))?;
    }
    Ok((cluster, reply.id))
}

/// A join that fails after the cluster has accepted it has used up the manager's name.
fn check_is_writable(data_dir: &Path) -> anyhow::Result<()> {
    let path = std::path::absolute(data_dir)?;
    let existing = path.ancestors().find(|dir| dir.exists()).unwrap_or(&path);
    nix::unistd::access(existing, AccessFlags::W_OK | AccessFlags::X_OK).with_context(|| {
        format!("cannot write {}; create {} for this user first", existing.display(), data_dir.display())
    })
}

/// Tries the managers in turn, with one request id, until one of them accepts or refuses the request.
async fn request_join(
    connector: &Connector,
    managers: &[String],
    request: &JoinManagerRequest,
) -> anyhow::Result<JoinManagerReply> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        let mut reasons = Vec::new();
        for address in managers {
            let endpoint = Endpoint::from_shared(format!("http://{address}"))
                .with_context(|| format!("{address:?} is not an address: HOST:PORT is expected"))?;
            let mut client = IdentityClient::new(connector.channel(&endpoint));
            let call = tokio::time::timeout(REPLY_TIMEOUT, client.join_manager(request.clone()));
            match call.await {
                Ok(Ok(reply)) => return Ok(reply.into_inner()),
                Ok(Err(status)) if is_final(&status) => anyhow::bail!("{}", status.message()),
                Ok(Err(status)) => reasons.push(goat_tls::connect::root_cause(address, &status)),
                Err(_) => reasons.push(format!("{address}: no answer within {} s", REPLY_TIMEOUT.as_secs())),
            }
        }
        let is_hopeless = reasons.iter().all(|reason| reason.contains(goat_tls::connect::WRONG_AUTHORITY));
        anyhow::ensure!(
            Instant::now() < deadline && !is_hopeless,
            "no manager accepted the request to join: {}",
            reasons.join("; ")
        );
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn is_final(status: &Status) -> bool {
    // A status with a source was created on this side: there was no connection, or it broke.
    let is_broken = std::error::Error::source(status).is_some();
    !is_broken && !matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Aborted)
}
