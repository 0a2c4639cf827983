//! Decisions about routes and their certificates. They only read the state; its rows about routes change in `state/routes/`.

pub mod certificate_orders;
pub mod sites;
