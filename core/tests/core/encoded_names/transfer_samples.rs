//! Samples of the commands and rows of transfers, backups and notices.

use goat_core::model::backup::BackupMethod;
use goat_core::model::notice::{Alert, NoticeKind, WebhookChange};
use goat_core::model::transfer::{BackupReference, TransferChange, TransferPhase, TransferProgress, TransferWork};
use goat_core::state::command::Action;

use super::samples::text;
use crate::transfers::{SOURCE, TARGET, TRANSFER, advance_to, backups, start_move};

pub fn actions() -> Vec<Action> {
    let id = TRANSFER;
    let phase = TransferPhase::Copying;
    let progress = TransferProgress {
        done_bytes: 1,
        total_bytes: 2,
        note: text("note"),
        snapshot: text("ab"),
        ..Default::default()
    };
    let start = |work| TransferChange::start(id, vec![text("data")], TARGET, work);
    let backup = BackupReference { store: Default::default(), volume: text("data"), snapshot: text("ab") };
    let transfers = [
        start(TransferWork::Move { from: SOURCE, overwrites: false }),
        start(TransferWork::Load { backup, command: vec![text("load")], service: text("db") }),
        TransferChange::StartScheduled { id, volume: text("data"), due_at_ms: 1 },
        TransferChange::Report { id, phase, progress: progress.clone() },
        TransferChange::Complete { id, phase, progress },
        TransferChange::Fail { id, phase, error: text("error") },
        TransferChange::Cancel { id },
    ];
    let alert = Alert { kind: NoticeKind::BackupLate, subject: text("data"), text: text("late") };
    let notices = [
        WebhookChange::Remove,
        WebhookChange::SetLeader { manager: 1, term: 2, alert: None },
        WebhookChange::Announce { key: text("key"), alert },
        WebhookChange::Withdraw { key: text("key") },
        WebhookChange::Delivered { number: 1 },
        WebhookChange::Failed { number: 1, error: text("error"), is_given_up: true },
    ];
    let dump = BackupMethod::Dump { command: vec![text("dump")], service: text("db") };
    let others = [backups::hourly(dump), backups::restore(TARGET, true), crate::notices::set_webhook()];
    [&transfers.map(Action::ChangeTransfers)[..], &notices.map(Action::ChangeWebhook), &others].concat()
}

/// The rows after a backup with a notice, and after a move.
pub fn rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut saved = backups::with_schedule(BackupMethod::Stop);
    backups::follow_schedule(&mut saved, 1);
    advance_to(&mut saved, TransferPhase::Finishing);
    crate::transfers::report(&mut saved, Err(text("error")));
    let mut moved = crate::transfers::running(crate::volumes::mounting("data", 1));
    start_move(&mut moved);
    advance_to(&mut moved, TransferPhase::Done);
    let is_of_volume = |row: &(Vec<u8>, Vec<u8>)| row.0.windows(4).any(|part| part == b"data");
    let of_backup = saved.rows.into_iter().filter(|(key, _)| (0x14..=0x17).contains(&key[0]));
    of_backup.chain(moved.rows.into_iter().filter(is_of_volume)).collect()
}
