//! Runs GOAT's managers and workers on a simulated network, disk and clock. The programs' own code runs, including
//! openraft and tonic, and the same seed always gives the same run. `docs/testing.md` describes what this finds and
//! what it cannot find.
//!
//! ```text
//! run                 one seed: phases with faults, healing, phases without faults
//! faults, conditions  random faults; conditions of a whole run
//! duty_faults, shared_identity    faults of `--duty-faults`
//! timings             the run of `--timings`: bounds on failover and writes
//! invariants          checked with every write
//! promises            the promises to users, checked with every start and end of a container
//! convergence         the state that must be reached after healing
//! world               the hosts: managers, workers, watchdogs, clients
//! client, deployer, manager, worker, machine    programs of the hosts
//! disk, net           simulated disks and network
//! kernel, interpose   time, and the scheduling of hosts
//! trace               events of a run
//! ```
//! A thread runs one simulation.

pub mod client;
pub mod cluster_spec;
pub mod conditions;
pub mod convergence;
pub mod deployer;
pub mod disk;
pub mod duty_faults;
pub mod faults;
mod interpose;
pub mod invariants;
pub mod kernel;
pub mod machine;
mod manager;
pub mod net;
pub mod promises;
pub mod run;
pub mod shared_identity;
pub mod timings;
pub mod trace;
pub mod worker;
pub mod world;
