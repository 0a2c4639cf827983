//! The audit's words for requests whose values decide the command. The state names changes with them, and the managers' gate names
//! denials with them, so the two agree.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use crate::model::{Availability, FileKind, ManagerRole};

pub const fn of_pause(is_paused: bool) -> &'static str {
    if is_paused { "service pause" } else { "service resume" }
}

pub const fn of_availability(availability: Availability) -> &'static str {
    match availability {
        Availability::Active => "node activate",
        Availability::Pause => "node pause",
        Availability::Drain => "node drain",
    }
}

pub const fn of_manager_role(role: ManagerRole) -> &'static str {
    match role {
        ManagerRole::Voter => "manager promote",
        ManagerRole::Learner => "manager demote",
        ManagerRole::Removed => "manager rm",
    }
}

pub fn of_file_creation(kind: FileKind) -> String {
    match kind {
        FileKind::Registry => "registry login".into(),
        FileKind::Secret | FileKind::Config | FileKind::TlsKey => format!("{kind} create"),
    }
}

pub fn of_file_removal(kind: FileKind) -> String {
    match kind {
        FileKind::Registry => "registry logout".into(),
        FileKind::Secret | FileKind::Config | FileKind::TlsKey => format!("{kind} rm"),
    }
}

pub fn of_file_labels(kind: FileKind) -> String {
    format!("{kind} label")
}

pub fn of_file_read(kind: FileKind) -> String {
    format!("{kind} inspect")
}
