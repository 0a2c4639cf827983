//! Samples of the commands and rows of handovers and of the leases of tasks.

use goat_core::codec::SAFETY_FORMAT;
use goat_core::model::{Handover, OnDisconnect, TaskId, UpdateOrder, Version};
use goat_core::orchestrator::Policy;
use goat_core::state::command::{Action, NewTask, Step};

use super::samples::{TASK, new_task, text};
use crate::support::{Leader, WEB, plain_spec};

pub fn actions() -> [Action; 1] {
    let successor = TaskId::from_bits(21);
    let handover = Some(Handover { order: UpdateOrder::StartFirst, is_requested: true });
    let steps = vec![
        Step::CreateTask(NewTask { id: successor, handover, ..new_task(Version(1)) }),
        Step::StopIncumbent { task: TASK, seen_version: Version(1), successor },
        Step::SetLease { task: TASK, policy: OnDisconnect::Keep },
    ];
    [Action::Plan { steps }]
}

/// The rows of a service whose update changes the image and settings, and has created a successor.
pub fn rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut spec = plain_spec("web", 1);
    spec.on_disconnect = Some(OnDisconnect::StopIfIsolated);
    let mut leader = Leader::of_format(SAFETY_FORMAT, Policy::default());
    leader.nodes(2);
    leader.start(1, spec);
    leader.update(WEB, |spec| {
        spec.image.push('2');
        spec.labels.insert(text("team"), text("a"));
        spec.update.progress_deadline_ms = Some(1_000);
    });
    leader.settle();
    leader.rows.into_iter().collect()
}
