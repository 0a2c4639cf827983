//! Users who save a snapshot and later restore its services with `--force`, in one run of three. `apply` sends the same command.
//! They have their own random stream.

use goat_core::service_restore::{CurrentService, RestoreOptions, plan};
use goat_core::state::State;
use goat_core::state::command::Action;

use super::{FaultAction, UserRequest, schedule};
use crate::random::Random;
use crate::script::{Parameters, ScheduledAction};

pub(super) fn add_restores(parameters: &Parameters, actions: &mut Vec<ScheduledAction>) {
    let mut random = Random::new(parameters.seed, 43);
    if !random.once_in(3) {
        return;
    }
    for _ in 0..random.between(1, 5) {
        let saved_ms = random.between(3_000, parameters.heal_at_ms);
        let restored_ms = saved_ms + random.below(30 * parameters.gap_ms);
        let request = UserRequest::Restore { is_exact: random.once_in(2) };
        let restore = FaultAction::Ask { via: random.index(parameters.managers), request };
        schedule(actions, saved_ms, FaultAction::SaveSnapshot);
        schedule(actions, restored_ms, restore);
    }
}

/// Returns the command that goatctl sends; `None` if the services are as in the snapshot.
pub(crate) fn restore_action(saved: &State, state: &State, is_exact: bool) -> Option<Action> {
    let services = state.services().map(|service| CurrentService {
        id: service.id,
        spec: (*service.spec).clone(),
        removed: service.removed,
        version: service.version,
    });
    let options = RestoreOptions { delete_extra: is_exact, names: Vec::new() };
    let changes = plan(saved, &Vec::from_iter(services), &options).ok()?.changes();
    (!changes.is_empty()).then(|| Action::restore_services(changes))
}
