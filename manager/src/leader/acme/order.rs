//! One attempt to get the certificate of a host. It continues the stored order in whatever state the authority has it, so that
//! neither a failover nor a lost answer leads to a second certificate.

use std::time::Duration;

use goat_core::model::FileKind;
use goat_core::model::certificate::{
    self, Certificate, CertificateChange, Challenge, MAX_ACME_TEXT_BYTES, MAX_CHAIN_BYTES, certificate_key, order_key,
};
use goat_core::model::route::AcmeSettings;
use goat_core::routes::certificate_orders::{FailureKind, next_failure};
use goat_system::backoff::Backoff;
use goat_tls::server_certificate::{ServerCertificate, new_key, signing_request};
use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus,
};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::account::{Accounts, commit};
use super::error::{Error, describe};
use super::record_of;
use crate::leader::dispatcher::SessionManager;
use crate::raft::Group;
use crate::security::data_keys::{content, new_file};

/// Time for which the validation waits for all nodes to have the answer. One node must not prevent every certificate.
const NODES_TIMEOUT: Duration = Duration::from_secs(15);
const NODES_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which one attempt waits for the authority. The next attempt continues.
const ORDER_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_BACKOFF: Backoff = Backoff::new(250, 5_000);
/// Delay after a failure that could not be recorded.
const UNRECORDED_DELAY: Duration = Duration::from_secs(60);

struct Attempt<'a> {
    group: &'a Group,
    sessions: &'a SessionManager,
    settings: AcmeSettings,
    /// Its version follows this attempt's own changes.
    row: Certificate,
}

/// Makes an attempt, and records its outcome.
pub(super) async fn run(group: &Group, sessions: &SessionManager, accounts: &Accounts, host: &str) {
    let (settings, row) = {
        let state = group.view().read();
        (state.route_settings().acme.clone(), state.certificate(host).cloned())
    };
    let row = row.unwrap_or_else(|| Certificate { name: host.to_owned(), ..Certificate::default() });
    let mut attempt = Attempt { group, sessions, settings, row };
    let Err(error) = attempt.obtain(accounts).await else { return info!(host, "a certificate was issued") };
    let demanded_ms = accounts.reset().await;
    let (error, kind, is_order_void) = match error {
        Error::Stale => return,
        Error::Unanswered(text) => (text, FailureKind::Unanswered, false),
        Error::Refused { text, is_rate_limit, is_order_void } => {
            (text, FailureKind::Refused { retry_after_ms: if is_rate_limit { demanded_ms } else { 0 } }, is_order_void)
        }
    };
    warn!(host, error, "cannot get a certificate");
    let failure = next_failure(attempt.row.failure.as_ref(), kind, &error, group.view().now_ms());
    let change =
        CertificateChange::Fail { host: host.to_owned(), seen_version: attempt.row.version, failure, is_order_void };
    if let Err(Error::Unanswered(error)) = commit(group, change).await {
        warn!(host, error, "cannot record the failure of an order");
        sleep(UNRECORDED_DELAY).await;
    }
}

impl Attempt<'_> {
    async fn obtain(&mut self, accounts: &Accounts) -> Result<(), Error> {
        let account = accounts.get(self.group, &self.settings).await?;
        let stored = self.row.order.as_ref().filter(|order| order.directory == self.settings.directory());
        let mut order = match stored {
            Some(stored) => account.order(stored.url.clone()).await.map_err(|error| Error::from(error).voiding())?,
            None => self.begin(&account).await?,
        };
        let key = content(self.group, FileKind::TlsKey, &order_key(&self.row.name))?;
        let key = String::from_utf8_lossy(&key);
        let deadline = Instant::now() + ORDER_TIMEOUT;
        let mut backoff = POLL_BACKOFF;
        if order.state().status == OrderStatus::Pending {
            self.request_validation(&mut order).await?;
        }
        while Instant::now() < deadline {
            match order.state().status {
                OrderStatus::Pending | OrderStatus::Processing => {}
                OrderStatus::Ready => finalize(&mut order, &signing_request(&self.row.name, &key)?).await?,
                OrderStatus::Valid => return self.complete(&mut order, &key).await,
                OrderStatus::Invalid => return Err(Error::void(why_invalid(&mut order).await)),
            }
            sleep(backoff.next_delay()).await;
            order.refresh().await?;
        }
        Err(Error::Unanswered("the authority has not finished the order yet; wait for the next attempt".into()))
    }

    async fn begin(&mut self, account: &Account) -> Result<Order, Error> {
        let host = self.row.name.clone();
        let key = new_file(self.group, FileKind::TlsKey, order_key(&host), new_key()?.as_bytes()).await?;
        let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns(host.clone())])).await?;
        let challenge = challenge_of(&mut order).await?;
        let lengths = challenge.iter().map(|challenge| challenge.answer.len()).chain([order.url().len()]);
        if lengths.max() > Some(MAX_ACME_TEXT_BYTES) {
            return Err(Error::void(format!(
                "the authority has sent a URL or a token of over {MAX_ACME_TEXT_BYTES} bytes"
            )));
        }
        let stored =
            certificate::Order { directory: self.settings.directory().into(), url: order.url().into(), challenge };
        let change = CertificateChange::BeginOrder { host, seen_version: self.row.version, order: stored, key };
        self.row.version = commit(self.group, change).await?;
        Ok(order)
    }

    async fn request_validation(&self, order: &mut Order) -> Result<(), Error> {
        let deadline = Instant::now() + NODES_TIMEOUT;
        while !self.sessions.serves_sites(self.row.version) && Instant::now() < deadline {
            sleep(NODES_CHECK_INTERVAL).await;
        }
        let mut authorizations = order.authorizations();
        let Some(mut authorization) = authorizations.next().await.transpose()? else { return Ok(()) };
        let pending = authorization.challenge(ChallengeType::Http01).filter(|it| it.status == ChallengeStatus::Pending);
        let Some(mut challenge) = pending else { return Ok(()) };
        match challenge.set_ready().await.map_err(Error::from) {
            // An earlier leader may have asked already. The state of the order shows whether the validation fails.
            Err(Error::Refused { is_rate_limit: false, .. }) => Ok(()),
            outcome => outcome,
        }
    }

    async fn complete(&mut self, order: &mut Order, key: &str) -> Result<(), Error> {
        let chain = order.certificate().await.map_err(|error| Error::from(error).voiding())?.unwrap_or_default();
        let host = self.row.name.clone();
        let certificate = ServerCertificate::parse(&chain, key)?;
        if !certificate.hosts.contains(&host) || certificate.chain.len() > MAX_CHAIN_BYTES {
            return Err(Error::void(format!("the issued chain lacks the host, or is over {MAX_CHAIN_BYTES} bytes")));
        }
        let issued = record_of(certificate, Some(self.settings.directory().to_owned()));
        let is_due_again = issued.renew_at_ms() <= self.group.view().now_ms();
        let key = new_file(self.group, FileKind::TlsKey, certificate_key(&host), key.as_bytes()).await?;
        let change = CertificateChange::CompleteOrder { host, seen_version: self.row.version, issued, key };
        self.row.version = commit(self.group, change).await?;
        if is_due_again {
            return Err(Error::void(
                "the new certificate is due for renewal already; check the managers' clocks".into(),
            ));
        }
        Ok(())
    }
}

/// Returns `None` if the authority has validated the host before.
async fn challenge_of(order: &mut Order) -> Result<Option<Challenge>, Error> {
    let mut authorizations = order.authorizations();
    let pending = authorizations.next().await.transpose()?.filter(|found| found.status == AuthorizationStatus::Pending);
    let Some(mut authorization) = pending else { return Ok(None) };
    let missing = || Error::void("the authority does not offer HTTP-01; upload a certificate".into());
    let challenge = authorization.challenge(ChallengeType::Http01).ok_or_else(missing)?;
    Ok(Some(Challenge { token: challenge.token.clone(), answer: challenge.key_authorization().as_str().to_owned() }))
}

async fn finalize(order: &mut Order, request: &[u8]) -> Result<(), Error> {
    let Err(error) = order.finalize_csr(request).await else { return Ok(()) };
    // The request of an earlier leader may just have arrived.
    if order.refresh().await?.status == OrderStatus::Ready { Err(error.into()) } else { Ok(()) }
}

async fn why_invalid(order: &mut Order) -> String {
    let of_order = order.state().error.as_ref().map(describe);
    let mut authorizations = order.authorizations();
    let of_challenge = async {
        let mut authorization = authorizations.next().await?.ok()?;
        authorization.refresh().await.ok()?.challenges.iter().find_map(|it| it.error.as_ref()).map(describe)
    };
    of_challenge.await.or(of_order).unwrap_or_else(|| "the order has expired; wait for the next attempt".into())
}
