//! The changes of leader and the load under which GOAT and etcd are compared.

use std::time::Duration;

pub(super) const WRITERS: usize = 6;
pub(super) const WRITES_PER_S: f64 = 250.0;
/// Time for a restarted member to open its connections.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Kill,
    Freeze,
    Transfer,
}
