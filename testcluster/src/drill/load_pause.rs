//! Pauses the recorder during a drill.

use goat_system::clock::now_ms;

use super::context::DrillContext;
use crate::error::Error;
use crate::recorder::Recorder;

impl DrillContext {
    /// Stops the writes and verifies all acknowledged ones.
    pub(super) async fn stop_writes(&mut self) -> Result<(), Error> {
        let Some(recorder) = self.recorder.take() else { return Ok(()) };
        let report = recorder.finish().await?;
        self.violations.extend(report.violations);
        self.violations.extend(report.failures.iter().map(|failure| format!("a request failed: {failure}")));
        Ok(())
    }

    /// Stops the writes without verification.
    pub(super) async fn abandon(&mut self) {
        if let Some(recorder) = self.recorder.take() {
            recorder.abandon().await;
        }
    }

    /// Resumes the writes.
    pub(super) fn resume_writes(&mut self) {
        let writers = usize::from(self.control().layout().managers);
        self.recorder = Some(Recorder::start(self.client(), writers, self.options.load_per_s));
    }

    /// Excludes all task starts and ends until now from the checks.
    pub(super) fn restart_checks(&mut self) {
        self.began_ms = now_ms();
    }
}
