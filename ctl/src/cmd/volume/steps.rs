//! The services that have prepared a volume once, and whose work is gone when it gets other data. The steps of `pre_start` run again
//! for the dump of a lost volume. Otherwise the user decides: a migration may be the reason for a restore.

use goat_core::model::{RestartCondition, ServiceId, ServiceSpec, TaskState};
use goat_core::service_restore::CurrentService;
use goat_proto::convert::parse_enum;
use goat_proto::v1::{ListTasksRequest, ServiceReply, Task, Transfer, Volume};

use crate::cli::ConvergeFlags;
use crate::cmd::restore::current_services;
use crate::cmd::service::{wait_for_completion, wait_until_converged};
use crate::cmd::update;
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::wait::{ChangeKind, CompletionWait, WaitOutcome};

/// The restarts that run the steps of `pre_start` again.
#[derive(Default)]
pub(super) struct Repetition {
    /// In their order.
    steps: Vec<CompletionWait>,
    /// Only the first task of a revision waits for its steps, so their owners get a new one.
    owners: Vec<ServiceReply>,
    /// The services that are neither.
    pub others: Vec<String>,
}

async fn last_task(context: &CommandContext, service: ServiceId) -> Result<Option<Task>, Failure> {
    let request = ListTasksRequest { service: service.to_string(), all: true, ..Default::default() };
    let tasks = context.client.find_tasks(request).await?.unwrap_or_default().tasks;
    Ok(tasks.into_iter().max_by_key(|task| task.attempt))
}

/// Returns the services with these names, steps before those that wait for them.
async fn services_named(context: &CommandContext, names: &[String]) -> Result<Vec<CurrentService>, Failure> {
    let mut services = current_services(context).await?;
    services.retain(|service| !service.removed && names.contains(&service.spec.name));
    services.sort_by_key(|service| service.spec.placement.after.len());
    Ok(services)
}

fn is_step_of(services: &[CurrentService], name: &str) -> bool {
    services.iter().flat_map(|owner| &owner.spec.placement.after).any(|step| step == name)
}

/// Refuses an empty start that would wait for a step whose program has failed.
pub(super) async fn check_have_not_failed(context: &CommandContext, names: &[String]) -> Result<(), Failure> {
    let services = services_named(context, names).await?;
    let has_failed = |task: Task| task.state == TaskState::Failed.as_str() && task.exit_code.is_some();
    for CurrentService { id, spec, .. } in &services {
        if is_step_of(&services, &spec.name) && last_task(context, *id).await?.is_some_and(has_failed) {
            let name = &spec.name;
            return Err(Failure::failed(format!("the step {name} has failed, so no task would start and load the dump")).with_hint(format!(
                "first run `goatctl apply --detach` with a file whose step works; if it works on an empty volume, run `goatctl service restart {name} --detach`; then repeat this command"
            )));
        }
    }
    Ok(())
}

/// Lets the steps among these services prepare the empty volume, as they have the earlier one.
pub(super) async fn repeat(context: &CommandContext, names: &[String]) -> Result<Repetition, Failure> {
    let services = services_named(context, names).await?;
    let mut repetition = Repetition::default();
    for CurrentService { id, spec, .. } in &services {
        if is_step_of(&services, &spec.name) {
            update::request_restart(context, &spec.name).await?;
            repetition.steps.push(CompletionWait::new(&id.to_string(), &spec.name));
        } else if spec.placement.after.iter().any(|step| names.contains(step)) {
            repetition.owners.push(update::request_restart(context, &spec.name).await?);
        } else {
            repetition.others.push(spec.name.clone());
        }
    }
    Ok(repetition)
}

impl Repetition {
    pub async fn wait(self, context: &CommandContext, flags: &ConvergeFlags) -> Result<WaitOutcome, Failure> {
        for step in self.steps {
            if wait_for_completion(context, step, flags).await? == WaitOutcome::Detached {
                return Ok(WaitOutcome::Detached);
            }
        }
        for reply in &self.owners {
            if wait_until_converged(context, reply, &reply.name, (ChangeKind::Update, flags)).await?.0
                == WaitOutcome::Detached
            {
                return Ok(WaitOutcome::Detached);
            }
        }
        Ok(WaitOutcome::Reached)
    }
}

/// Names those of the services that have completed or are about to, with the command that repeats each.
pub(super) async fn name_completed(context: &CommandContext, volume: &str, names: &[String]) -> Result<(), Failure> {
    let all = services_named(context, names).await?;
    for CurrentService { id, spec, .. } in all.iter().filter(|it| stays_completed(&it.spec)) {
        let Some(task) = last_task(context, *id).await? else { continue };
        // A transfer waits for such a task, and then replaces its work.
        let will_end = spec.job.is_some() || spec.is_marked_as_awaited() || is_step_of(&all, &spec.name);
        let task_state = parse_enum::<TaskState>("state", &task.state);
        let has_ended = task_state.as_ref().is_ok_and(|state| state.is_terminal());
        if will_end && !has_ended && spec.restart.condition == RestartCondition::OnFailure {
            warn_of_retries(spec, volume);
            continue;
        }
        if task_state.as_ref().is_ok_and(|state| *state == TaskState::Complete)
            && !spec.runs_once()
            && spec.is_evidently_server()
        {
            print_stderr(&ended_server_warning(&spec.name));
            continue;
        }
        let state = match task_state {
            Ok(TaskState::Complete) => "has completed",
            Ok(TaskState::Running) if will_end => "is running",
            // The tasks of its release wait for it, and it may have failed because of the earlier data.
            Ok(TaskState::Failed) if is_step_of(&all, &spec.name) => "has failed",
            _ => continue,
        };
        print_stderr(&format!(
            "warning: {0} {state}, and does not run again by itself; if {volume} gets data that needs it, run `{1}`",
            spec.name,
            repeating_command(spec)
        ));
    }
    Ok(())
}

pub fn ended_server_warning(name: &str) -> String {
    format!(
        "warning: {name} has ended, and its restart policy does not start it again; if it should serve, run `goatctl service restart {name}`"
    )
}

/// Names the services that have run from start to end during a transfer that has now replaced the data, as the step of an `apply`
/// during a long download.
pub(super) async fn name_overtaken(context: &CommandContext, transfer: &Transfer) -> Result<(), Failure> {
    let Some(volume) = transfer.volumes.first() else { return Ok(()) };
    let users = with_their_stacks(context, services_of(&context.client.list_volumes().await?, volume)).await?;
    let is_overtaken = |task: Task| {
        task.state == TaskState::Complete.as_str()
            && task.created_at_ms >= transfer.started_at_ms
            && task.finished_at_ms.is_some_and(|at_ms| at_ms <= transfer.phase_since_ms)
    };
    for CurrentService { id, spec, .. } in services_named(context, &users).await? {
        if stays_completed(&spec) && last_task(context, id).await?.is_some_and(is_overtaken) {
            print_stderr(&format!(
                "warning: {} has completed during the {}, so {volume} may lack its work; to repeat it, run `{}`",
                spec.name,
                transfer.kind,
                repeating_command(&spec)
            ));
        }
    }
    Ok(())
}

/// Whether neither a schedule nor the restart policy repeats a task that has completed.
fn stays_completed(spec: &ServiceSpec) -> bool {
    spec.job.as_ref().is_none_or(|job| job.schedule.is_none())
        && matches!(spec.restart.condition, RestartCondition::No | RestartCondition::OnFailure)
}

/// A transfer waits for one attempt, and not for all: the new data may be what lets the next one succeed.
fn warn_of_retries(spec: &ServiceSpec, volume: &str) {
    let name = &spec.name;
    let stop = if spec.job.is_some() { format!("job stop {name}") } else { format!("service scale {name} 0") };
    print_stderr(&format!(
        "warning: {name} has not completed; if it fails, it is tried again, also on the new data of {volume}, unless you run \
         `goatctl {stop}`; if it completes before that data arrives, `{}` repeats it",
        repeating_command(spec)
    ));
}

fn repeating_command(spec: &ServiceSpec) -> String {
    format!("goatctl {} {}", if spec.job.is_some() { "job run" } else { "service restart" }, spec.name)
}

/// Returns the services that mount a volume, whether or not they have tasks.
pub(super) fn services_of<'a>(volumes: &'a [Volume], name: &str) -> &'a [String] {
    volumes.iter().find(|it| it.name == name && !it.is_spare).map_or(&[], |it| &it.services)
}

/// Returns these services, and the others of their stacks. A migration reaches a database without its volume.
pub(super) async fn with_their_stacks(context: &CommandContext, mounting: &[String]) -> Result<Vec<String>, Failure> {
    let services = current_services(context).await?;
    let specs = || services.iter().map(|service| &service.spec);
    let stacks: Vec<_> = specs().filter(|spec| mounting.contains(&spec.name)).filter_map(|spec| spec.stack()).collect();
    let users =
        specs().filter(|spec| mounting.contains(&spec.name) || spec.stack().is_some_and(|it| stacks.contains(&it)));
    Ok(users.map(|spec| spec.name.clone()).collect())
}
