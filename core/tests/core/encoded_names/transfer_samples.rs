//! Samples of the commands and rows of transfers, backups and notices.

use goat_core::model::backup::BackupMethod;
use goat_core::model::notice::{Alert, NoticeKind, WebhookChange};
use goat_core::model::transfer::{BackupReference, TransferChange, TransferPhase, TransferProgress, TransferWork};
use goat_core::model::volume::FoundVolume;
use goat_core::model::{ImageInfo, Inventory, LifeId, Version};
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

/// The commands with the fields of lives.
pub fn life_actions() -> Vec<Action> {
    let life = Some(LifeId::from_bits(5));
    let progress = TransferProgress {
        life,
        output: text("output"),
        earlier_bytes: 3,
        warning: text("warning"),
        ..Default::default()
    };
    let work = TransferWork::Import { overwrites: true };
    let start =
        TransferChange::Start { id: TRANSFER, volumes: vec![text("data")], node: TARGET, work, is_confirmed: true };
    let found = vec![FoundVolume { name: text("data"), life, ..Default::default() }];
    let images = vec![ImageInfo { reference: text("a:1"), size_bytes: 5, volumes: vec![text("/data")] }];
    let mut with_load = backups::hourly(BackupMethod::Dump { command: vec![text("dump")], service: String::new() });
    if let Action::ChangeTransfers(TransferChange::SetBackups { settings: Some(settings), .. }) = &mut with_load {
        settings.load_command = vec![text("load")];
    }
    vec![
        Action::ChangeTransfers(start),
        Action::ChangeTransfers(TransferChange::Complete { id: TRANSFER, phase: TransferPhase::Finishing, progress }),
        Action::ChangeTransfers(TransferChange::Proceed {
            id: TRANSFER,
            progress: TransferProgress::default(),
            checked_at: Version(3),
        }),
        Action::ReportVolumes { node: TARGET, found },
        Action::UpdateInventory { node: TARGET, inventory: Inventory { images, ..Inventory::default() } },
        with_load,
    ]
}

/// The row of a move that has successors.
pub fn held_rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut leader = crate::transfers::running(crate::volumes::mounting("data", 1));
    start_move(&mut leader);
    advance_to(&mut leader, TransferPhase::Copying);
    leader.rows.into_iter().filter(|row| row.1.windows(10).any(|part| part == b"successors")).collect()
}

/// The rows after a backup with a notice, and after a move.
pub fn rows(format: u8) -> Vec<(Vec<u8>, Vec<u8>)> {
    let running = || crate::transfers::running_in(format, crate::volumes::mounting("data", 1));
    let mut saved = backups::scheduled(running(), BackupMethod::Stop);
    backups::follow_schedule(&mut saved, 1);
    advance_to(&mut saved, TransferPhase::Finishing);
    crate::transfers::report(&mut saved, Err(text("error")));
    let mut moved = running();
    start_move(&mut moved);
    advance_to(&mut moved, TransferPhase::Done);
    let is_of_volume = |row: &(Vec<u8>, Vec<u8>)| row.0.windows(4).any(|part| part == b"data");
    let of_backup = saved.rows.into_iter().filter(|(key, _)| (0x14..=0x17).contains(&key[0]));
    of_backup.chain(moved.rows.into_iter().filter(is_of_volume)).collect()
}
