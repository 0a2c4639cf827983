//! Reads the place and the version of the files of PostgreSQL from a spec that has the settings of its image, too.

use std::path::Path;

use super::ServiceSpec;
use super::command_words::{option, words};

pub const DIRECTORY_VARIABLE: &str = "PGDATA";
/// The official images have their major version in this one.
pub const VERSION_VARIABLE: &str = "PG_MAJOR";

/// Returns the data directory in the container. `None` if the command starts no server, or does not show its directory.
pub fn dir(spec: &ServiceSpec) -> Option<&Path> {
    let is_server = words(spec).iter().any(|word| Path::new(word).ends_with("postgres"));
    let named = option(spec, "-D").filter(|dir| !dir.contains('$'));
    named.or_else(|| spec.env.get(DIRECTORY_VARIABLE).map(String::as_str)).filter(|_| is_server).map(Path::new)
}
