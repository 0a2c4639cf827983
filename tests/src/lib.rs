//! Support for the Rust tests with real processes, and for the tests of the source tree. `tests/support/` is its twin for Python.

pub mod cluster;
pub mod cores;
pub mod tree;
pub mod wait;
