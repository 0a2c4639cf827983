//! Observers of a cluster that do not depend on its own reports.
//!
//! ```text
//! witness          records when task instances ran, as reported by the runtimes
//! recorder         writes continuously and records the acknowledged writes
//! liveness         checks that writes, leases and tasks continue during a disturbance
//! metrics          reads the metrics of members
//! stall_detector   detects pauses of this process
//! timeline         a log of events with relative times
//! ```

pub mod liveness;
pub mod metrics;
pub mod recorder;
pub mod sampler;
pub mod stall_detector;
pub mod timeline;
pub mod witness;
