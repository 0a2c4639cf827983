//! Tests of the store through its public API: openraft's own suite, crashes, power loss, damage. One test program,
//! since each program would compile openraft's generics again.

mod common;

mod assumptions;
mod cluster;
mod crash;
mod directory;
mod durability_mark;
mod log;
mod manifest;
mod missing_data;
mod recovery;
mod restore;
mod snapshots;
mod suite;
mod unsynced;
