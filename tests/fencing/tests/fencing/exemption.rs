//! The part of the protocol that exempts the first worker's task from its lease while no rival is possible.
//!
//! A rival becomes possible or impossible at any time: a node joins, or a constraint or a label changes. The leader follows
//! with any delay. One assignment and one confirmation are in flight, each for any time and across elections. A later one
//! replaces an earlier one: a worker has one session, whose messages are in order. The version of the task's row is
//! represented by whether a message is about the current row.

use goat_core::agent::plan::LeaseStatus;
use goat_core::agent::task_lease::may_change_policy;
use goat_core::model::OnDisconnect;

use super::protocol::{Defect, Protocol};
use super::world::World;

/// The task's lease in the replicated state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Row {
    #[default]
    Leased,
    Exempt,
    Unconfirmed,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Exemption {
    pub has_no_rival: bool,
    pub row: Row,
    /// Whether the agent and the watchdog let the task outlive its lease.
    pub is_exempt: bool,
    /// The assignment in flight, and whether its row is still the current one.
    assignment: Option<(Row, bool)>,
    /// The confirmation in flight: whether its row is still the current one.
    confirmation: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExemptionAction {
    ToggleRival,
    /// The leader changes the row according to whether a rival is possible.
    Plan,
    SendAssignment,
    DeliverAssignment,
    ApplyConfirmation,
}

impl Exemption {
    /// Returns the state for the next task of the slot.
    pub fn for_next_task(self) -> Self {
        Self { has_no_rival: self.has_no_rival, ..Self::default() }
    }

    /// Whether the task is leased, and no message about it is in flight.
    pub fn is_settled(self) -> bool {
        self == Self::default()
    }

    fn set_row(&mut self, row: Row, defect: Defect) {
        self.row = row;
        self.assignment = self.assignment.map(|(sent, _)| (sent, false));
        // A confirmation of an earlier row is refused, which has the effect of its loss.
        self.confirmation = self.confirmation.filter(|_| defect == Defect::AcceptsOldConfirmations).map(|_| false);
    }
}

pub fn actions(protocol: &Protocol, world: &World) -> impl Iterator<Item = ExemptionAction> {
    let exemption = world.exemption;
    let is_led = world.leader.is_some() && world.owner == Some(0);
    let worker = &world.workers[0];
    let is_heard = protocol.reaches_managers(world, 0) && worker.runs && !worker.is_frozen;
    let is_news = exemption.row == Row::Unconfirmed || exemption.is_exempt != (exemption.row == Row::Exempt);
    let possible = [
        (ExemptionAction::ToggleRival, true),
        (ExemptionAction::Plan, is_led && !world.down[0] && exemption.has_no_rival != (exemption.row == Row::Exempt)),
        (ExemptionAction::SendAssignment, is_led && (is_news || exemption.assignment.is_some())),
        (ExemptionAction::DeliverAssignment, is_heard && exemption.assignment.is_some()),
        (ExemptionAction::ApplyConfirmation, is_led && !world.down[0] && exemption.confirmation.is_some()),
    ];
    possible.into_iter().filter(|(_, is_possible)| *is_possible).map(|(action, _)| action)
}

pub fn apply(protocol: &Protocol, world: &mut World, action: ExemptionAction) {
    let has_lease = !protocol.is_expired(world, 0) || protocol.defect == Defect::ConfirmsWithoutALease;
    let exemption = &mut world.exemption;
    match action {
        ExemptionAction::ToggleRival => exemption.has_no_rival = !exemption.has_no_rival,
        ExemptionAction::Plan => {
            let row = match protocol.defect {
                _ if exemption.has_no_rival => Row::Exempt,
                Defect::NeedsNoConfirmation => Row::Leased,
                _ => Row::Unconfirmed,
            };
            exemption.set_row(row, protocol.defect);
        }
        ExemptionAction::SendAssignment => exemption.assignment = Some((exemption.row, true)),
        ExemptionAction::DeliverAssignment => deliver(exemption, has_lease, protocol.defect),
        ExemptionAction::ApplyConfirmation => {
            if exemption.confirmation.take().is_some() && exemption.row == Row::Unconfirmed {
                exemption.set_row(Row::Leased, protocol.defect);
            }
        }
    }
}

fn deliver(exemption: &mut Exemption, is_leased: bool, defect: Defect) {
    let Some((row, is_current)) = exemption.assignment else { return };
    let policy = |is_exempt| if is_exempt { OnDisconnect::Keep } else { OnDisconnect::StopIfIsolated };
    let lease = LeaseStatus { is_leased, is_leased_or_extended: is_leased };
    if !may_change_policy(policy(exemption.is_exempt), policy(row == Row::Exempt), lease, true) {
        return;
    }
    exemption.assignment = None;
    exemption.is_exempt = row == Row::Exempt;
    if row == Row::Unconfirmed && (is_current || defect == Defect::AcceptsOldConfirmations) {
        exemption.confirmation = Some(is_current);
    }
}
