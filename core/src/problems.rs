//! Finds what is wrong in the cluster, for `goatctl status` and for the webhook. The planner does not depend on it.

pub mod alerts;
pub mod backups;
pub mod copies;
pub mod paths;
pub mod routes;
pub mod warnings;
