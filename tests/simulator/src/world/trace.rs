//! Prints the committed log of a run with its effects, for finding the cause of a failure.

use goat_core::plan::Plan;
use goat_core::state::change::ChangeSet;
use goat_core::state::command::{Action, Outcome};

use super::{CommittedEntry, World};

pub(crate) fn print_entry(world: &World, entry: &CommittedEntry, outcome: &Outcome, changes: &ChangeSet) {
    let action = match entry.command.action.inner() {
        Action::Plan { steps } => Plan { steps: steps.clone(), ..Plan::default() }.to_string().replace('\n', "; "),
        other => format!("{other:?}"),
    };
    println!("{} ms, term {}, entry {}: {action} => {outcome:?}", world.now_ms, entry.term, entry.index);
    let state = world.committed_state();
    for change in &changes.tasks {
        let service = state.service(change.service).map_or("deleted", |service| &service.spec.name);
        let row = state.task(change.task).map_or("deleted".into(), |task| {
            let node = task.node.and_then(|id| state.node(id)).map_or("no node", |node| &node.name);
            let order = task.handover.map_or(String::new(), |handover| format!(", successor {:?}", handover.order));
            let error = task.error.as_deref().unwrap_or_default();
            format!("{:?}, desired {:?}, spec {}, {node}{order} {error}", task.state, task.desired, task.spec_version)
        });
        println!("  {} ms: {service}.{} {}: {row} ({:?})", world.now_ms, change.slot, change.task, change.cause);
    }
}
