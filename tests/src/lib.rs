//! Helpers for the tests of the source tree. These tests and the end-to-end tests are in `tests/`.

pub mod functions;
pub mod imports;
pub mod manifest;
pub mod ratchet;
pub mod tree;
