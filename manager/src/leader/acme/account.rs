//! The cluster's account. Only its key is stored: the authority finds the account by it, or creates one.

use goat_core::model::certificate::{ACCOUNT_KEY, CertificateChange};
use goat_core::model::route::AcmeSettings;
use goat_core::model::{FileKind, Version};
use goat_core::state::command::{Action, Outcome, Refusal};
use instant_acme::{Account, Key};
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::sync::Mutex;

use super::error::Error;
use super::https::HttpsClient;
use crate::raft::Group;
use crate::security::data_keys::{content, new_file};

/// The client and the account for one version of the settings.
#[derive(Default)]
pub(super) struct Accounts(Mutex<Option<Cached>>);

struct Cached {
    version: Version,
    client: HttpsClient,
    account: Option<Account>,
}

impl Accounts {
    pub async fn get(&self, group: &Group, settings: &AcmeSettings) -> Result<Account, Error> {
        let mut slot = self.0.lock().await;
        let cached = match slot.take().filter(|cached| cached.version == settings.version) {
            Some(cached) => slot.insert(cached),
            None => {
                slot.insert(Cached { version: settings.version, client: new_client(settings).await?, account: None })
            }
        };
        if let Some(account) = &cached.account {
            return Ok(account.clone());
        }
        let key = PrivatePkcs8KeyDer::from(account_key(group).await?);
        let builder = Account::builder_with_http(Box::new(cached.client.clone()));
        let keys = (Key::from_pkcs8_der(key.clone_key())?, key.into());
        let (account, _) = builder.create_from_key(keys, settings.directory().to_owned()).await?;
        account.update_contacts(&[&format!("mailto:{}", settings.email)]).await?;
        Ok(cached.account.insert(account).clone())
    }

    /// Makes the next order look for the account again, since the authority may have lost it. Returns the last delay that the
    /// authority has demanded (ms).
    pub async fn reset(&self) -> u64 {
        self.0.lock().await.as_mut().map_or(0, |cached| {
            cached.account = None;
            cached.client.retry_after_ms()
        })
    }
}

async fn new_client(settings: &AcmeSettings) -> Result<HttpsClient, Error> {
    let authorities = settings.authorities.clone();
    let created = tokio::task::spawn_blocking(move || HttpsClient::new(&authorities)).await;
    Ok(created.map_err(|error| Error::Unanswered(error.to_string()))?.map_err(goat_tls::Error::from)?)
}

async fn account_key(group: &Group) -> Result<Vec<u8>, Error> {
    if group.view().read().file(FileKind::TlsKey, ACCOUNT_KEY).is_none() {
        let (_, key) = Key::generate_pkcs8()?;
        let key = new_file(group, FileKind::TlsKey, ACCOUNT_KEY.into(), key.secret_pkcs8_der()).await?;
        commit(group, CertificateChange::SetAccountKey { key }).await?;
    }
    Ok(content(group, FileKind::TlsKey, ACCOUNT_KEY)?)
}

/// Returns the version of the changed rows.
pub(super) async fn commit(group: &Group, change: CertificateChange) -> Result<Version, Error> {
    let applied = group.propose_locally(Action::ChangeCertificates(change)).await;
    let applied = applied.map_err(|error| Error::Unanswered(error.to_string()))?;
    match applied.outcome {
        Outcome::Done(_) => Ok(group.view().read().version_at(applied.index)),
        Outcome::Refused(Refusal::Stale { .. }) => Err(Error::Stale),
        Outcome::Refused(refusal) => Err(Error::Unanswered(refusal.to_string())),
    }
}
