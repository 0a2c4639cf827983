//! The state that the machine should have, as values that follow from the endpoint table. Pure.

pub(super) mod commands;
pub(super) mod links;
pub(super) mod liveness;
pub(super) mod names;
pub(crate) mod observed;
pub(crate) mod rules;
pub(super) mod view;
