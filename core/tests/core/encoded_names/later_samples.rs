//! Samples of the commands and rows of the ninth format.

use goat_core::model::TaskId;
use goat_core::state::SettingsChange;
use goat_core::state::command::Action;

pub fn actions() -> Vec<Action> {
    vec![Action::ChangeSettings(SettingsChange::default()), Action::RestartTask { id: TaskId::from_bits(1) }]
}
