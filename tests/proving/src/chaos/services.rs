//! The services of a round, and the changes that users make to two of them.
//!
//! | service | on-disconnect | |
//! | --- | --- | --- |
//! | `stable` | keep | never changed: an instance ends or moves only with a cause |
//! | `stop` | stop | never changed |
//! | `single` | stop-if-isolated | one instance |
//! | `changing` | stop | scaled and updated repeatedly |
//! | `recreated` | stop | removed and created again with the same name |
//! | `crashing` | keep | fails at its start until its attempts are used up |

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use goat_proto::v1;
use goat_testcluster::Client;
use goat_testcluster::cluster::echo;
use goat_testcluster::cluster::layout::RuntimeKind;
use goat_testcluster::drill::OnDisconnect;
use goat_testcluster::patience::Patience;

use super::deployments::{BATCH, ONE, SWEEP};
use super::environment::Environment;
use super::expectations::{Expectations, Mobility};
use super::fault::Fault;

pub const STABLE: &str = "stable";
pub const STOP: &str = "stop";
pub const SINGLE: &str = "single";
pub const CHANGING: &str = "changing";
pub const RECREATED: &str = "recreated";
pub const CRASHING: &str = "crashing";

/// The `on-disconnect` setting of each service.
const ON_DISCONNECT: &[(&str, OnDisconnect)] = &[
    (STABLE, OnDisconnect::Keep),
    (STOP, OnDisconnect::Stop),
    (SINGLE, OnDisconnect::Isolated),
    (CHANGING, OnDisconnect::Stop),
    (RECREATED, OnDisconnect::Stop),
    (CRASHING, OnDisconnect::Keep),
    (ONE, OnDisconnect::Stop),
    (BATCH, OnDisconnect::Stop),
    (SWEEP, OnDisconnect::Stop),
];

/// Returns the `on-disconnect` setting of a service, if it is listed.
pub fn on_disconnect(service: &str) -> Option<OnDisconnect> {
    ON_DISCONNECT.iter().find(|(name, _)| *name == service).map(|(_, on_disconnect)| *on_disconnect)
}

pub(super) fn spec(name: &str, replicas: u32) -> v1::ServiceSpec {
    let on_disconnect = on_disconnect(name).unwrap_or(OnDisconnect::Keep).as_str().into();
    v1::ServiceSpec { on_disconnect, ..echo::spec(name, RuntimeKind::Docker, replicas, Path::new("/echo")) }
}

/// The services whose replica count never changes.
const CONSTANT_SERVICES: [(&str, u32, Mobility); 4] = [
    (STABLE, 3, Mobility::Kept),
    (STOP, 3, Mobility::Leased),
    (SINGLE, 1, Mobility::Kept),
    (RECREATED, 1, Mobility::Leased),
];

/// Adds the limits of the services whose replica count never changes.
pub fn set_limits(expectations: &mut Expectations) {
    for (name, replicas, mobility) in CONSTANT_SERVICES {
        expectations.set_limit(name, mobility, replicas as usize);
    }
}

/// Allowed restarts of the failing service.
pub const CRASH_RESTARTS: u32 = 4;
pub const CRASH_CODE: i32 = 3;
const CRASH_DELAY_MS: u64 = 3_000;
/// An environment variable without effect that gets a new value with each update.
const REVISION: &str = "REVISION";
const INITIAL_REPLICAS: u32 = 2;
/// Time limit for the tasks of a removed service to end, so that its name can be used again.
const NAME_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The last acknowledged spec of the changing service. `None` while a change is not yet acknowledged.
#[derive(Debug, Clone, Copy, Default)]
struct ExpectedService {
    replicas: Option<u32>,
    revision: Option<u64>,
    /// Revision of the last requested update.
    requested: u64,
}

/// The users that change services.
#[derive(Debug)]
pub struct Users {
    expected: Mutex<ExpectedService>,
}

impl Default for Users {
    fn default() -> Self {
        let expected = ExpectedService { replicas: Some(INITIAL_REPLICAS), revision: Some(0), requested: 0 };
        Self { expected: Mutex::new(expected) }
    }
}

impl Users {
    fn expected(&self) -> std::sync::MutexGuard<'_, ExpectedService> {
        self.expected.lock().expect("no panic holds it")
    }

    fn changing_spec(&self, replicas: u32, revision: u64) -> v1::ServiceSpec {
        let mut spec = spec(CHANGING, replicas);
        spec.env.insert(REVISION.into(), revision.to_string());
        // Tasks also fail because of the faults.
        let failure_action = "continue".into();
        spec.update = Some(v1::UpdatePolicy { monitor_ms: Some(500), failure_action, ..Default::default() });
        spec
    }

    /// Creates all services except the failing one.
    pub async fn create(&self, client: &Client) -> anyhow::Result<()> {
        for (name, replicas, _) in CONSTANT_SERVICES {
            client.create_service(spec(name, replicas)).await?;
        }
        client.create_service(self.changing_spec(INITIAL_REPLICAS, 0)).await?;
        Ok(())
    }

    /// Creates the failing service.
    pub async fn create_crashing(&self, client: &Client) -> anyhow::Result<()> {
        let mut spec = spec(CRASHING, 1);
        spec.env.insert("ECHO_CRASH_AT_START".into(), CRASH_CODE.to_string());
        spec.restart = Some(v1::RestartPolicy {
            condition: "on-failure".into(),
            max_attempts: Some(CRASH_RESTARTS),
            delay_ms: Some(CRASH_DELAY_MS),
            max_delay_ms: Some(CRASH_DELAY_MS),
            stable_after_ms: None,
        });
        client.create_service(spec).await?;
        Ok(())
    }

    /// Makes one change of the schedule.
    pub async fn change(&self, environment: &Environment<'_>, fault: &Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Scale(replicas) => {
                self.expected().replicas = None;
                environment.client.scale_service(CHANGING, *replicas).await?;
                self.expected().replicas = Some(*replicas);
            }
            Fault::Update => {
                let (replicas, revision) = {
                    let mut expected = self.expected();
                    let replicas = expected.replicas.unwrap_or(INITIAL_REPLICAS);
                    expected.requested += 1;
                    (expected.replicas, expected.revision) = (None, None);
                    (replicas, expected.requested)
                };
                environment.client.update_service(self.changing_spec(replicas, revision)).await?;
                let mut expected = self.expected();
                (expected.replicas, expected.revision) = (Some(replicas), Some(revision));
            }
            Fault::Recreate => self.recreate(&environment.client).await?,
            _ => {}
        }
        Ok(())
    }

    async fn recreate(&self, client: &Client) -> anyhow::Result<()> {
        client.remove_service(RECREATED).await?;
        // The name is in use until the last task of the removed service has ended.
        let create = async || client.create_service(spec(RECREATED, 1)).await;
        Patience::new(NAME_TIMEOUT, POLL_INTERVAL).retry(create).await?;
        Ok(())
    }

    /// Compares the changing service with its last acknowledged spec.
    pub async fn check_changing(&self, client: &Client) -> anyhow::Result<Vec<String>> {
        let expected = *self.expected();
        let services = client.services().await?;
        let service = services.iter().find(|service| service.spec.as_ref().is_some_and(|spec| spec.name == CHANGING));
        let Some(service) = service else {
            return Ok(vec![format!("{CHANGING} was acknowledged, but does not exist")]);
        };
        let mut violations = Vec::new();
        if expected.replicas.is_some_and(|replicas| replicas != service.replicas_desired) {
            violations.push(format!(
                "{CHANGING} was last acknowledged as {expected:?}, but has {} desired replicas",
                service.replicas_desired
            ));
        }
        let revision = service.spec.as_ref().and_then(|spec| spec.env.get(REVISION)).cloned();
        if expected.revision.is_some_and(|expected| revision.as_deref() != Some(&expected.to_string())) {
            violations.push(format!("{CHANGING} was last acknowledged as {expected:?}, but has revision {revision:?}"));
        }
        Ok(violations)
    }
}
