//! Access control, and the certificates of managers, workers and clients.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`issue`] | signs certificates with the authority in the replicated state |
//! | `data_keys` | encrypts and decrypts the contents of files |
//! | [`gate`] | enforces [`goat_proto::rules`], which define who may call which method |
//! | [`requester`] | the client of a request: its grant, its commands, its entries in the audit log |
//! | `refusals` | records refused requests |
//! | [`join_rate_limit`] | limits attempts with wrong join secrets |
//! | [`certificate_renewal`] | renews this manager's own certificate, also for each step of a rotation |
//! | [`revocation`] | closes the connections of removed members and revoked clients |
//! | [`rotation`] | on the leader: advances a rotation when every member has followed |

pub(crate) mod credentials;
pub(crate) mod data_keys;
pub mod gate;
pub mod issue;
pub mod join_rate_limit;
mod refusals;
pub mod requester;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use goat_tls::{Credentials, Role, Transport};
use tracing::{info, warn};

use crate::raft::Group;
use crate::raft::machine::wait_for_change;
use issue::{desired_trust_digest, issue};

/// In the data directory: this manager's key, its certificate and the trusted authorities.
const FILE: &str = "identity.pem";

/// A certificate is valid for months, but the clock may be corrected by months at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Tls(#[from] goat_tls::Error),
    #[error(
        "{0} is missing, which contains this manager's certificate: restore it from a backup; or remove this manager \
         with `goatctl manager rm`, empty the directory and let it join again; or, if the cluster was created with \
         --plaintext, use that here too"
    )]
    Missing(PathBuf),
    #[error("{0} exists, so the cluster is encrypted: leave out --plaintext")]
    NotPlaintext(PathBuf),
}

/// The path of the manager's credentials.
pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(FILE)
}

/// The transport with the manager's credentials, or the plaintext transport.
pub fn transport(data_dir: &Path, is_plaintext: bool) -> Result<Transport, Error> {
    let path = path(data_dir);
    match (Credentials::load(&path)?, is_plaintext) {
        (Some(_), true) => Err(Error::NotPlaintext(path)),
        (Some(credentials), false) => Ok(Transport::new(credentials)?),
        (None, true) => Ok(Transport::plaintext()),
        (None, false) => Err(Error::Missing(path)),
    }
}

/// Renews this manager's own certificate. The manager signs it itself with the authority in the replicated state.
pub async fn renew_own_certificate(group: Group, transport: Transport, path: PathBuf) {
    let mut changes = group.view().changes();
    let mut restored = group.view().replacements();
    loop {
        let wait = match renew_if_due(&group, &transport, &path).await {
            Ok(()) => CHECK_INTERVAL,
            Err(error) => {
                warn!(%error, "cannot renew this manager's certificate, retrying");
                RETRY_AFTER
            }
        };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            _ = restored.changed() => {}
            change = wait_for_change(&mut changes, |change| change.security) => if change.is_none() { return },
        }
    }
}

async fn renew_if_due(group: &Group, transport: &Transport, path: &std::path::Path) -> Result<(), goat_tls::Error> {
    let Some(security) = group.view().read().security().cloned() else { return Ok(()) };
    let Some(own) = transport.credentials() else { return Ok(()) };
    if own.trust_digest() == desired_trust_digest(&security)? && !own.needs_renewal(SystemTime::now()) {
        return Ok(());
    }
    let (cluster, id, path) = (group.cluster_id(), group.id(), path.to_owned());
    let task = tokio::task::spawn_blocking(move || {
        let credentials = issue(&security, cluster, Role::Manager, &id.to_string())?;
        credentials.save(&path)?;
        Ok::<_, goat_tls::Error>(credentials)
    });
    let credentials = task.await.map_err(|error| goat_tls::Error::Make(error.to_string()))??;
    let (_, until) = credentials.validity();
    transport.replace(credentials)?;
    let valid_until = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(until));
    info!(%valid_until, "renewed this manager's certificate");
    Ok(())
}
