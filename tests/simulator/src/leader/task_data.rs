//! The mounts of tasks, for their assignments.

use goat_core::model::{Task, volume};
use goat_core::state::{State, lives_of, required_data, volumes_of};

use crate::wire::TaskData;

pub(super) fn task_data(state: &State, task: &Task) -> Option<TaskData> {
    let spec = state.spec_of(task).filter(|spec| !spec.mounts.is_empty())?;
    let source = |mount| volume::name_of(mount, spec, task, task.node.and_then(|id| state.node(id)));
    let on_disk =
        |source: String| if source.starts_with('/') { volume::path_record(&source, &spec.name) } else { source };
    let service = state.service(task.service)?;
    // A run keeps the replica count that it began with.
    let run = state.runs(task.service).iter().find(|run| run.number == task.run);
    let is_of_several = run.is_some_and(|run| state.slots_of_run(service, run).nth(1).is_some());
    Some(TaskData {
        service: spec.name.clone(),
        stored: volumes_of(state, task).into_iter().chain(volume::path_mounts(spec).map(source).map(on_disk)).collect(),
        lives: lives_of(state, task),
        recorded_use: state.counts_uses_of(spec).then_some(task.fencing_token),
        required: required_data(state, task).into_iter().map(|data| on_disk(data.source)).collect(),
        exclusive: volume::exclusive_mounts(spec).map(source).collect(),
        is_contended: is_of_several || [spec, &service.spec].iter().any(|spec| volume::contended_mount(spec).is_some()),
    })
}
