//! The metrics of the HTTP proxy, from its last report.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use goat_observe::MetricWriter;

use super::Routes;
use crate::metric_names::{HTTP_CONNECTIONS, HTTP_FAILURES, HTTP_PROBLEMS, HTTP_RESPONSES, HTTP_SECONDS};

const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl Routes {
    pub(in crate::network) fn write_metrics(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let status = self.status.borrow();
        let responses = status.services.iter().flat_map(|(service, meters)| {
            CLASSES.into_iter().zip(&meters.responses).map(|(class, count)| ([service.as_str(), class], read(count)))
        });
        writer.write_labeled(&HTTP_RESPONSES, responses)?;
        let seconds =
            status.services.iter().map(|(service, meters)| ([service], read(&meters.duration_us) as f64 / 1e6));
        writer.write_labeled(&HTTP_SECONDS, seconds)?;
        writer.write(&HTTP_CONNECTIONS, status.connections)?;
        let meters = &status.meters;
        let failures = [
            (["attempt"], read(&meters.failed_attempts)),
            (["handshake"], read(&meters.failed_handshakes)),
            (["log-line"], read(&meters.dropped_log_lines)),
        ];
        writer.write_labeled(&HTTP_FAILURES, failures)?;
        writer.write(&HTTP_PROBLEMS, status.problems.len())
    }
}
