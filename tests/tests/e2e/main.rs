//! End-to-end tests of the real programs, used as a user would.

mod config;
mod containers;
mod deploys;
mod docker_api;
mod goatctl;
mod health;
mod ingress;
mod managers;
mod notify;
mod observe;
mod security;
mod traces;
mod user_workflows;
