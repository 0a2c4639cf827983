//! A simulated cluster around the real core: state, planner, scheduler, leases and membership are production code. The
//! rest (log, sessions, workers, users, clocks, networks) is simulated, and behaves as the real programs do.
//!
//! ```text
//! parameters ─► script (faults and requests, with their times) ─► world: one queue of events ─► invariants
//!                  ▲                                                                        └─► coverage
//!                  └── shrink: removes the actions that a failure does not need
//! ```
//! A seed determines a script, and a script determines the run. The library never reads the machine's clock.

pub mod coverage;
pub mod faults;
pub mod invariants;
mod leader;
pub mod predictions;
pub mod random;
pub mod script;
pub mod shrink;
mod wire;
mod worker;
pub mod world;
