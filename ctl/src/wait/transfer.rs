//! Waits for the end of a move, a backup or a restore.

use std::time::Duration;

use goat_core::model::transfer::TransferPhase;
use goat_proto::convert;
use goat_proto::v1::{ListTransfersRequest, Transfer};

use super::display::ProgressDisplay;
use super::{PollResult, WaitCondition};
use crate::client::{Client, TransfersClient};
use crate::exit::Failure;
use crate::output::format_bytes;

/// Transfers cause no events.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The condition that a transfer is done. It has the transfer as of the last poll.
#[derive(Debug)]
pub struct TransferWait(pub Transfer);

/// Returns what a transfer is doing, or why it has failed.
pub fn transfer_detail(transfer: &Transfer) -> String {
    let progress = transfer.progress.clone().unwrap_or_default();
    let bytes = match (progress.done_bytes, progress.total_bytes) {
        (_, 0) if transfer.phase != "done" || progress.snapshot.is_empty() => String::new(),
        // The last pass of a move, or a repetition after a restart, copies only what is left.
        (done, total) if done == total || transfer.phase == "done" => format_bytes(total),
        (done, total) => format!("{} of {}", format_bytes(done), format_bytes(total)),
    };
    let waits = if transfer.waits_for.is_empty() { String::new() } else { format!("waits for {}", transfer.waits_for) };
    let parts =
        if transfer.error.is_empty() { vec![progress.note, bytes, waits] } else { vec![transfer.error.clone()] };
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(", ")
}

impl TransferWait {
    fn title(&self) -> String {
        format!("{} of {}", self.0.kind, self.0.volumes.join(", "))
    }
}

impl WaitCondition for TransferWait {
    fn watched_service(&self) -> &str {
        ""
    }

    async fn poll(&mut self, client: &Client, display: &mut ProgressDisplay) -> Result<PollResult, Failure> {
        let request = ListTransfersRequest { id: self.0.id.clone() };
        let found = client.unary(request, TransfersClient::list_transfers).await?.transfers.into_iter().next();
        self.0 = found.ok_or_else(|| Failure::failed("the manager has not returned the transfer"))?;
        Ok(match convert::parse_enum("phase", &self.0.phase) {
            Ok(TransferPhase::Done) => PollResult::Reached,
            Ok(TransferPhase::Failed) => {
                PollResult::Failed(Failure::failed(format!("the {} has failed: {}", self.title(), self.0.error)))
            }
            _ => {
                display.status(&self.title(), self.unmet());
                PollResult::Pending(POLL_INTERVAL)
            }
        })
    }

    fn unmet(&self) -> String {
        let detail = transfer_detail(&self.0);
        if detail.is_empty() { self.0.phase.clone() } else { format!("{} ({detail})", self.0.phase) }
    }

    fn detached_hint(&self) -> String {
        let name = self.0.volumes.first().map_or("", String::as_str);
        format!(
            "the {} continues; `goatctl volume transfers` shows it, `goatctl volume cancel {name}` cancels it",
            self.0.kind
        )
    }
}
