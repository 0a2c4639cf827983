//! Support for the end-to-end tests and for the tests of the source tree, which are in `tests/`.

pub mod cluster;
pub mod tree;
