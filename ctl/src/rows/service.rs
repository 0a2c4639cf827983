//! Services and their revisions.

use goat_core::model::ServiceSpec;
use goat_core::model::docker_names::STACK_LABEL;
use goat_proto::v1;
use serde::Serialize;

use super::{non_empty, spec_of};
use crate::exit::Failure;
use crate::output::rfc3339;

/// An item of `service ls`.
#[derive(Debug, Serialize)]
pub struct ServiceRow {
    pub id: String,
    pub name: String,
    pub replicas_desired: u32,
    pub replicas_running: u32,
    pub image: String,
    /// Number of the current revision.
    pub revision: Option<u32>,
    /// State of the last update: updating, paused or completed.
    pub update_state: Option<String>,
    /// Why the last update was paused.
    pub update_error: Option<String>,
}

impl From<&v1::Service> for ServiceRow {
    fn from(service: &v1::Service) -> Self {
        Self {
            id: service.id.clone(),
            name: name_of(service).into(),
            replicas_desired: service.replicas_desired,
            replicas_running: service.replicas_running,
            image: service.spec.as_ref().map(|spec| spec.image.clone()).unwrap_or_default(),
            revision: service.revision.as_ref().map(|revision| revision.number),
            update_state: service.revision.as_ref().map(|revision| revision.state.clone()),
            update_error: service.revision.as_ref().and_then(|revision| non_empty(&revision.error)),
        }
    }
}

/// An item of `service history`.
#[derive(Debug, Serialize)]
pub struct RevisionRow {
    pub revision: u32,
    pub created_at: Option<String>,
    #[serde(skip)]
    pub created_at_ms: u64,
    pub author: Option<String>,
    pub message: Option<String>,
    /// updating, paused, completed, failed or superseded.
    pub state: String,
    /// Why the update was paused or has failed.
    pub error: Option<String>,
    /// The revision that a rollback has restored.
    pub restores: Option<u32>,
    pub image: String,
    /// Fields that differ from the previous revision.
    pub changes: Vec<&'static str>,
}

impl RevisionRow {
    pub fn new(revision: &v1::Revision, changes: Vec<&'static str>) -> Self {
        Self {
            revision: revision.number,
            created_at: rfc3339(revision.created_at_ms),
            created_at_ms: revision.created_at_ms,
            author: non_empty(&revision.author),
            message: non_empty(&revision.message),
            state: revision.state.clone(),
            error: non_empty(&revision.error),
            restores: revision.restores,
            image: revision.spec.as_ref().map(|spec| spec.image.clone()).unwrap_or_default(),
            changes,
        }
    }
}

/// Returns the name of a service.
pub fn name_of(service: &v1::Service) -> &str {
    service.spec.as_ref().map_or("", |spec| spec.name.as_str())
}

pub fn stack_of(service: &v1::Service) -> Option<&str> {
    service.spec.as_ref()?.labels.get(STACK_LABEL).map(String::as_str)
}

pub fn is_job(service: &v1::Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.job.is_some())
}

/// The output of `service inspect`: the list item and all details.
#[derive(Debug, Serialize)]
pub struct ServicePage {
    #[serde(flatten)]
    pub row: ServiceRow,
    pub spec: ServiceSpec,
    pub removed: bool,
    pub spec_version: u64,
    pub version: u64,
    pub created_at: Option<String>,
    pub updated_at: Option<String>,
}

impl ServicePage {
    pub fn new(service: &v1::Service) -> Result<Self, Failure> {
        Ok(Self {
            row: service.into(),
            spec: spec_of(service.spec.as_ref())?,
            removed: service.removed,
            spec_version: service.spec_version,
            version: service.version,
            created_at: rfc3339(service.created_at_ms),
            updated_at: rfc3339(service.updated_at_ms),
        })
    }
}
