//! Support for the end-to-end tests and for the tests of the source tree, which are in `tests/`.

pub mod cluster;
pub mod functions;
pub mod imports;
pub mod manifest;
pub mod ratchet;
pub mod tree;
