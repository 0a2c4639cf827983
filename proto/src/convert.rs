//! Conversions between protobuf messages and core's types. Missing values get their defaults here; core's `validate`
//! decides whether a value is valid.
//!
//! Conversions into core's types may fail (`TryFrom`, with an [`Error`] that names the field); the opposite ones may
//! not (`From`).

mod access;
mod container;
mod fields;
mod health;
mod job;
mod network;
mod policies;
mod routes;
mod rows;
mod spec;
mod transfers;
mod wire_enum;
mod worker;

use std::fmt;
use std::str::FromStr;

use goat_core::model::Resources;

use crate::v1;
use fields::convert_fields;

pub use health::DEFAULT_HEALTH_INTERVAL_MS;
pub use job::{DEFAULT_START_DEADLINE_MS, DEFAULT_TIME_ZONE, run};
pub use network::{INGRESS_MODE, address_entry, read_address_entry};
pub use routes::{read_site, settings, site};
pub use rows::{assigned_spec, assignment, image_text, node, revision, service, task};
pub use spec::{DEFAULT_STOP_GRACE_MS, mode_name};
pub use transfers::{DUMP_METHOD, PAUSE_METHOD, STOP_METHOD, UNREADABLE_BACKUP};
pub use wire_enum::{ModeName, WireEnum};
pub use worker::truncate;

/// A field of a message has an invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct Error {
    /// Path of the field as in the `.proto` file, for example `ports[1].protocol`.
    pub field: String,
    pub problem: String,
}

impl Error {
    pub fn new(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { field: field.into(), problem: problem.into() }
    }
}

impl From<Error> for tonic::Status {
    fn from(error: Error) -> Self {
        Self::invalid_argument(error.to_string())
    }
}

/// Parses the wire name of an enum value. The error lists the allowed values.
pub fn parse_enum<W: WireEnum>(field: &str, text: &str) -> Result<W, Error> {
    let found = W::ALL.iter().copied().find(|value| value.wire_name() == text);
    found.ok_or_else(|| {
        let allowed: Vec<&str> = W::ALL.iter().map(|value| value.wire_name()).collect();
        Error::new(field, format!("{:?} is not one of {}", first_chars(text), allowed.join(", ")))
    })
}

/// Like [`parse_enum`], but the empty string means `default`.
pub fn parse_enum_or<W: WireEnum>(field: &str, text: &str, default: W) -> Result<W, Error> {
    if text.is_empty() { Ok(default) } else { parse_enum(field, text) }
}

/// Parses an ID or any other type that implements `FromStr`.
pub fn parse<T: FromStr<Err: fmt::Display>>(field: &str, text: &str) -> Result<T, Error> {
    text.parse().map_err(|error: T::Err| Error::new(field, error.to_string()))
}

/// Converts the empty string, which means absent on the wire, to `None`.
fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn first_chars(text: &str) -> String {
    text.chars().take(40).collect()
}

fn port(field: impl Into<String>, number: u32) -> Result<u16, Error> {
    u16::try_from(number).map_err(|_| Error::new(field, format!("port {number} is above the maximum of 65535")))
}

convert_fields!(Resources = v1::Resources { same: cpu_millis, memory_bytes, disk_bytes; });

#[cfg(test)]
mod tests {
    use goat_core::model::{Availability, TaskId};

    use super::*;

    #[test]
    fn an_unknown_value_is_refused_with_the_field_and_the_allowed_values() {
        let error = parse_enum::<Availability>("availability", "paused").unwrap_err();
        assert_eq!(error.to_string(), "availability: \"paused\" is not one of active, pause, drain");
        let status = tonic::Status::from(error);
        assert_eq!(status.code(), tonic::Code::InvalidArgument);
    }

    #[test]
    fn an_invalid_id_is_refused_with_its_field() {
        let error = parse::<TaskId>("task_id", "x").unwrap_err();
        assert!(error.to_string().starts_with("task_id: invalid id \"x\""), "{error}");
    }
}
