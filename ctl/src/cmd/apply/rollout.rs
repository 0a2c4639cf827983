//! Makes the changes of a plan in the order of `depends_on`, and judges the stack. Conditions and the result follow from the
//! state of the cluster, so that a repeated `apply` does not pass what the first one has left failed or unfinished.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use goat_core::model::RunState;
use goat_proto::v1::Service;

use super::fill_order;
use crate::cli::{ApplyArgs, ConvergeFlags};
use crate::cmd::removal::wait_removed;
use crate::cmd::restore::propose_parts;
use crate::cmd::service::{converged_text, wait_for_completion, wait_for_convergence};
use crate::command_context::CommandContext;
use crate::compose::DependencyCondition;
use crate::compose::plan::{Effect, PlannedService, split_by_dependencies};
use crate::exit::{Exit, Failure, fail_with_last, print_stderr};
use crate::wait::{
    Change, ChangeKind, CompletionWait, ContainerWait, ConvergenceWait, PollResult, ProgressDisplay, WaitCondition,
    WaitOutcome, observe, wait,
};

/// Attempts if other clients change the services at the same time.
pub(super) const ATTEMPTS: usize = 5;

/// A service, and the state that another one needs it to have.
type Condition<'a> = (&'a PlannedService, DependencyCondition);

/// The changes that a command has made and seen so far, by the names of the services.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub applied: BTreeSet<String>,
    /// Those whose change was seen to take effect.
    pub reached: BTreeSet<String>,
    /// Those whose tasks were seen to fail, or to fit nowhere.
    pub failed: BTreeSet<String>,
    /// Whether Ctrl-C has ended a wait.
    pub is_interrupted: bool,
}

impl Progress {
    fn record(&mut self, name: &str, outcome: &Result<WaitOutcome, Failure>) {
        match outcome {
            Ok(WaitOutcome::Reached) => {
                self.reached.insert(name.to_owned());
            }
            Ok(WaitOutcome::Detached) => self.is_interrupted = true,
            Err(failure) if matches!(failure.exit, Exit::TasksFail | Exit::CannotBePlaced) => {
                self.failed.insert(name.to_owned());
            }
            // After a timeout the service may still start.
            Err(_) => {}
        }
    }
}

/// Makes the changes, and waits until all services are as the file says. Returns `false` if a service has been changed by
/// another client since it was read.
pub(super) async fn roll_out(
    context: &CommandContext,
    planned: &[PlannedService],
    args: &ApplyArgs,
    progress: &mut Progress,
) -> Result<bool, Failure> {
    let flags = &args.wait;
    let mut changes: Vec<_> = planned.iter().filter(|service| service.change.is_some()).cloned().collect();
    let mut met = Vec::new();
    while !changes.is_empty() {
        let (free, _) = split_by_dependencies(changes.clone(), &BTreeSet::new());
        let unmet = unmet_conditions(context, conditions_of(&free, planned), &mut met, flags).await?;
        let is_blocked =
            |service: &&PlannedService| conditions_of([*service], planned).iter().any(|own| unmet.contains(own));
        let blocked = free.iter().filter(is_blocked).map(|service| service.name.clone()).collect();
        let (ready, mut waiting) = next_changes(changes, &blocked);
        if flags.wait.detach && !waiting.is_empty() {
            let message = format!("{} must wait for other services (depends_on)", names(&waiting));
            return Err(Failure::usage(message).with_hint("use the command without --detach"));
        }
        // Other changes come first, since they may be what a condition lacks.
        let result = if ready.is_empty() {
            met.extend(&unmet);
            wait_for_conditions(context, &unmet, flags, progress).await
        } else {
            let Some(made) = make_changes(context, ready, planned, args, progress).await? else { return Ok(false) };
            waiting.extend(made.left);
            match made.ended {
                Some(ended) => ended,
                None => judge_changes(context, &made.changes, planned, made.index, flags, progress).await,
            }
        };
        if !waiting.is_empty() && !matches!(result, Ok(WaitOutcome::Reached)) {
            print_stderr(&format!("not applied, since they depend on these services: {}", names(&waiting)));
        }
        match result? {
            WaitOutcome::Detached if flags.wait.detach => return Ok(true),
            WaitOutcome::Detached if waiting.is_empty() => return Err(interrupted()),
            WaitOutcome::Detached => {
                return Err(Failure::failed("interrupted before all changes were made").with_hint("repeat the command"));
            }
            WaitOutcome::Reached => changes = waiting,
        }
    }
    judge_unchanged(context, planned, &mut met, flags, progress).await.map(|()| true)
}

/// The changes that were made together, and are judged together.
#[derive(Default)]
struct MadeChanges {
    changes: Vec<PlannedService>,
    /// The log index of the first ones.
    index: u64,
    /// The changes that were not made, since a service that fills their volumes has got no container.
    left: Vec<PlannedService>,
    /// The result, if a timeout or Ctrl-C has ended the wait for that.
    ended: Option<Result<WaitOutcome, Failure>>,
}

/// Makes changes in the [order of their fills](fill_order). Returns `None` if another client has changed a service.
async fn make_changes(
    context: &CommandContext,
    changes: Vec<PlannedService>,
    planned: &[PlannedService],
    args: &ApplyArgs,
    progress: &mut Progress,
) -> Result<Option<MadeChanges>, Failure> {
    let mut made = MadeChanges { left: changes, ..MadeChanges::default() };
    while !made.left.is_empty() {
        let (first, left) = fill_order::split(made.left);
        let commands = first.iter().filter_map(|service| Some((service.name.clone(), service.change.clone()?)));
        let Some(index) = propose_parts(context, commands.collect(), &mut progress.applied, &args.message).await?
        else {
            return Ok(None);
        };
        if args.wait.wait.quiet {
            context.out.names(first.iter().map(PlannedService::id))?;
        }
        if made.changes.is_empty() {
            made.index = index;
        }
        let is_filler = |service: &&PlannedService| left.iter().any(|reader| reader.fillers.contains(&service.name));
        let fillers: Vec<_> = first.iter().filter(is_filler).collect();
        let outcome = wait_for_fillers(context, &fillers, planned, index, &args.wait, progress).await;
        made.changes.extend(first);
        made.left = left;
        match outcome {
            Ok(WaitOutcome::Reached) => continue,
            Ok(WaitOutcome::Detached) => progress.is_interrupted = true,
            // The verdict on the changes repeats it, next to those on the other services.
            Err(ref failure) if matches!(failure.exit, Exit::TasksFail | Exit::CannotBePlaced) => break,
            Err(_) => {}
        }
        made.ended = Some(outcome);
        break;
    }
    Ok(Some(made))
}

/// Waits for the steps of changed services, and then for their containers.
async fn wait_for_fillers(
    context: &CommandContext,
    services: &[&PlannedService],
    planned: &[PlannedService],
    index: u64,
    flags: &ConvergeFlags,
    progress: &mut Progress,
) -> Result<WaitOutcome, Failure> {
    if services.is_empty() {
        return Ok(WaitOutcome::Reached);
    }
    match wait_for_conditions(context, &steps_of(services.iter().copied(), planned), flags, progress).await? {
        WaitOutcome::Reached => wait_for_containers(context, services, Some(index), flags).await,
        WaitOutcome::Detached => Ok(WaitOutcome::Detached),
    }
}

/// Waits until each service has a container. It need not be healthy, since its check may lead through a service that waits.
async fn wait_for_containers(
    context: &CommandContext,
    services: &[&PlannedService],
    changed_at: Option<u64>,
    flags: &ConvergeFlags,
) -> Result<WaitOutcome, Failure> {
    if services.is_empty() {
        return Ok(WaitOutcome::Reached);
    }
    let (index, convergences) = convergence_waits(context, services, changed_at, flags).await?;
    for mut condition in convergences.into_iter().map(ContainerWait) {
        let outcome = wait(&context.client, &mut condition, flags.wait.wait_timeout, index, flags.wait.quiet).await?;
        if outcome == WaitOutcome::Detached {
            return Ok(outcome);
        }
    }
    Ok(WaitOutcome::Reached)
}

/// Waits for the steps of changed services, and then for the services.
async fn judge_changes(
    context: &CommandContext,
    changed: &[PlannedService],
    planned: &[PlannedService],
    index: u64,
    flags: &ConvergeFlags,
    progress: &mut Progress,
) -> Result<WaitOutcome, Failure> {
    // A failed step would keep its service pending until the timeout.
    match wait_for_conditions(context, &steps_of(changed, planned), flags, progress).await {
        Ok(WaitOutcome::Detached) if !flags.wait.detach => Ok(WaitOutcome::Detached),
        Ok(_) => wait_for_all(context, &changed.iter().collect::<Vec<_>>(), Some(index), flags, progress).await,
        failed => {
            judge_heirs(context, changed, planned, index, flags, progress).await;
            failed
        }
    }
}

/// Splits changes into the next ones and the rest. Removals that another service waits for are made alone: a failure next to
/// them would end the command before their data has its new service.
fn next_changes(
    changes: Vec<PlannedService>,
    blocked: &BTreeSet<String>,
) -> (Vec<PlannedService>, Vec<PlannedService>) {
    let (ready, waiting) = split_by_dependencies(changes.clone(), blocked);
    let awaited: BTreeSet<&String> = waiting.iter().flat_map(PlannedService::dependencies).collect();
    let goes_first =
        |it: &PlannedService| it.effect == Effect::Removed && awaited.contains(&it.name) && ready.contains(it);
    if ready.iter().any(goes_first) { changes.into_iter().partition(goes_first) } else { (ready, waiting) }
}

/// After a failed step, waits for the other new services if they may have replaced old ones, which return only after a verdict.
async fn judge_heirs(
    context: &CommandContext,
    changed: &[PlannedService],
    planned: &[PlannedService],
    index: u64,
    flags: &ConvergeFlags,
    progress: &mut Progress,
) {
    if progress.failed.is_empty()
        || !planned.iter().any(|it| it.effect == Effect::Removed && progress.applied.contains(&it.name))
    {
        return;
    }
    let is_step = |service: &PlannedService| planned.iter().any(|owner| owner.after.contains(&service.name));
    for new in changed.iter().filter(|it| it.effect == Effect::Created && !is_step(it)) {
        if progress.is_interrupted || new.after.iter().any(|step| progress.failed.contains(step)) {
            continue;
        }
        let result = match wait_for_conditions(context, &steps_of([new], planned), flags, progress).await {
            Ok(WaitOutcome::Reached) => wait_for_all(context, &[new], Some(index), flags, progress).await,
            other => other,
        };
        if let Err(failure) = result {
            print_stderr(&failure.to_string());
        }
    }
}

/// Waits for the services that this command has not changed, and for their conditions.
async fn judge_unchanged<'a>(
    context: &CommandContext,
    planned: &'a [PlannedService],
    met: &mut Vec<Condition<'a>>,
    flags: &ConvergeFlags,
    progress: &mut Progress,
) -> Result<(), Failure> {
    if flags.wait.detach {
        return Ok(());
    }
    let unchanged: Vec<_> = planned.iter().filter(|service| service.effect == Effect::Unchanged).collect();
    let mut conditions = conditions_of(unchanged.iter().copied(), planned);
    conditions.retain(|(_, on)| *on == DependencyCondition::Completed);
    conditions.extend(steps_of(unchanged.iter().copied(), planned));
    conditions.extend(unchanged.into_iter().map(|service| (service, DependencyCondition::Running)));
    let unmet = unmet_conditions(context, conditions, met, flags).await?;
    match wait_for_conditions(context, &unmet, flags, progress).await? {
        WaitOutcome::Reached => Ok(()),
        WaitOutcome::Detached => Err(interrupted()),
    }
}

fn interrupted() -> Failure {
    Failure::failed("interrupted before the result was known")
        .with_hint("the changes go on; repeat the command to wait for them")
}

fn names(services: &[PlannedService]) -> String {
    services.iter().map(|service| service.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Returns the conditions that some services have, each one once.
fn conditions_of<'a, 'b>(
    services: impl IntoIterator<Item = &'b PlannedService>,
    planned: &'a [PlannedService],
) -> Vec<Condition<'a>> {
    let mut named: Vec<_> = services.into_iter().flat_map(PlannedService::conditions).collect();
    named.sort_by_key(|(name, on)| (*name, *on == DependencyCondition::Completed));
    named.dedup();
    let find = |(name, on): (&String, _)| Some((planned.iter().find(|service| service.name == *name)?, on));
    named.into_iter().filter_map(find).collect()
}

/// Returns the steps of `pre_start` of some services, in their order.
fn steps_of<'a, 'b>(
    services: impl IntoIterator<Item = &'b PlannedService>,
    planned: &'a [PlannedService],
) -> Vec<Condition<'a>> {
    let names: BTreeSet<&String> = services.into_iter().flat_map(|service| &service.after).collect();
    let mut steps: Vec<_> = planned.iter().filter(|step| names.contains(&step.name)).collect();
    steps.sort_by_key(|step| step.after.len());
    steps.into_iter().map(|step| (step, DependencyCondition::Completed)).collect()
}

/// Returns the conditions that do not hold at this moment, and adds the others to `met`. A service that this command has
/// changed was waited for, so it is healthy.
async fn unmet_conditions<'a>(
    context: &CommandContext,
    mut conditions: Vec<Condition<'a>>,
    met: &mut Vec<Condition<'a>>,
    flags: &ConvergeFlags,
) -> Result<Vec<Condition<'a>>, Failure> {
    conditions.retain(|(service, on)| *on == DependencyCondition::Completed || service.change.is_none());
    conditions.retain(|condition| !met.contains(condition));
    if conditions.is_empty() {
        return Ok(conditions);
    }
    let services: Vec<_> = conditions.iter().map(|(service, _)| *service).collect();
    let (_, convergences) = convergence_waits(context, &services, None, flags).await?;
    let mut hidden = ProgressDisplay::new(true);
    let mut unmet = Vec::new();
    for (condition @ (service, on), mut convergence) in conditions.into_iter().zip(convergences) {
        let result = match on {
            DependencyCondition::Completed => {
                CompletionWait::new(&service.id(), &service.name).poll(&context.client, &mut hidden).await?
            }
            DependencyCondition::HasContainer => ContainerWait(convergence).poll(&context.client, &mut hidden).await?,
            _ => convergence.poll(&context.client, &mut hidden).await?,
        };
        match result {
            PollResult::Reached => met.push(condition),
            PollResult::Failed(failure) if flags.wait.detach => return Err(failure),
            _ => unmet.push(condition),
        }
    }
    Ok(unmet)
}

async fn wait_for_conditions(
    context: &CommandContext,
    conditions: &[Condition<'_>],
    flags: &ConvergeFlags,
    progress: &mut Progress,
) -> Result<WaitOutcome, Failure> {
    if flags.wait.detach {
        return Ok(WaitOutcome::Detached);
    }
    let with = |wanted| conditions.iter().filter(move |(_, on)| *on == wanted).map(|(service, _)| *service);
    for service in with(DependencyCondition::Completed) {
        let condition = CompletionWait::new(&service.id(), &service.name);
        let outcome = wait_for_completion(context, condition, flags).await;
        progress.record(&service.name, &outcome);
        if outcome? == WaitOutcome::Detached {
            return Ok(WaitOutcome::Detached);
        }
    }
    let fillers: Vec<_> = with(DependencyCondition::HasContainer).collect();
    if wait_for_containers(context, &fillers, None, flags).await? == WaitOutcome::Detached {
        progress.is_interrupted = true;
        return Ok(WaitOutcome::Detached);
    }
    wait_for_all(context, &with(DependencyCondition::Running).collect::<Vec<_>>(), None, flags, progress).await
}

/// Returns the log index from which failures count, and a condition for each service. `changed_at` is the index of their
/// change; `None` if they were not changed.
async fn convergence_waits(
    context: &CommandContext,
    services: &[&PlannedService],
    changed_at: Option<u64>,
    flags: &ConvergeFlags,
) -> Result<(u64, Vec<ConvergenceWait>), Failure> {
    let current = context.client.list_services(None).await?;
    let index = changed_at.unwrap_or(current.read.unwrap_or_default().index);
    let condition = |service: &&PlannedService| {
        let id = service.id();
        let now = current.services.iter().find(|now| now.id == id);
        ConvergenceWait::new(&id, &service.name, change_of(service, now, index, flags.monitor))
    };
    Ok((index, services.iter().map(condition).collect()))
}

/// Returns the change by which a service is judged.
fn change_of(service: &PlannedService, now: Option<&Service>, index: u64, monitor: Duration) -> Change {
    let kind = match service.effect {
        // A service that was still being removed keeps its revisions, so the managers can roll it back.
        Effect::Created if service.seen_version.0 == 0 => ChangeKind::Create,
        Effect::Unchanged if now.is_some_and(has_unfinished_work) => ChangeKind::Run,
        _ => ChangeKind::Update,
    };
    // Every revision after the plan counts: an update may have been rolled back since then.
    Change { index, version: service.seen_version.0 + 1, kind, monitor }
}

/// Whether the service is a job without a schedule whose last run has begun and not completed.
fn has_unfinished_work(service: &Service) -> bool {
    let job = service.spec.as_ref().and_then(|spec| spec.job.as_ref());
    let state = service.run.as_ref().and_then(|run| run.state());
    job.is_some_and(|job| job.schedule.is_none())
        && matches!(state, Some(RunState::Running | RunState::Failed | RunState::Stopped))
}

/// Waits for the services one after the other; they converge at the same time. Reports all failures.
async fn wait_for_all(
    context: &CommandContext,
    services: &[&PlannedService],
    changed_at: Option<u64>,
    flags: &ConvergeFlags,
    progress: &mut Progress,
) -> Result<WaitOutcome, Failure> {
    if flags.wait.detach {
        return Ok(WaitOutcome::Detached);
    }
    if services.is_empty() {
        return Ok(WaitOutcome::Reached);
    }
    let (index, conditions) = convergence_waits(context, services, changed_at, flags).await?;
    let mut queue: VecDeque<_> = services.iter().copied().zip(conditions).collect();
    let mut failures = Vec::new();
    while let Some((service, condition)) = queue.pop_front() {
        let later = queue.iter_mut().filter(|(service, _)| service.effect != Effect::Removed);
        let outcome = tokio::select! {
            outcome = wait_for(context, service, (condition, index), flags) => outcome,
            never = observe(&context.client, later.map(|(_, condition)| condition).collect()) => match never {},
        };
        progress.record(&service.name, &outcome);
        match outcome {
            Ok(WaitOutcome::Reached) => {}
            Ok(WaitOutcome::Detached) => return fail_with_last(failures).map(|()| WaitOutcome::Detached),
            Err(failure) => failures.push(failure),
        }
    }
    fail_with_last(failures).map(|()| WaitOutcome::Reached)
}

/// Waits until the change of one service has taken effect, and prints the result.
async fn wait_for(
    context: &CommandContext,
    service: &PlannedService,
    (convergence, index): (ConvergenceWait, u64),
    flags: &ConvergeFlags,
) -> Result<WaitOutcome, Failure> {
    let name = &service.name;
    let (outcome, result) = if service.effect == Effect::Removed {
        (wait_removed(context, &service.id(), name, index, &flags.wait).await?, "removed".to_owned())
    } else {
        let (outcome, seen) = wait_for_convergence(context, convergence, index, flags).await?;
        (outcome, seen.as_ref().map(converged_text).unwrap_or_default())
    };
    if outcome == WaitOutcome::Reached && !context.out.is_json() && !flags.wait.quiet {
        context.out.line(format_args!("{name}  {result}"))?;
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use goat_core::model::{ServiceId, ServiceSpec, Version};

    use super::*;

    #[test]
    fn a_service_that_returns_during_its_removal_is_judged_by_every_later_revision() {
        let mut service = PlannedService::creation(ServiceId::from_bits(1), ServiceSpec::default());
        assert_eq!(change_of(&service, None, 8, Duration::ZERO).kind, ChangeKind::Create);
        service.seen_version = Version(7);
        let scaled = Service { version: 20, ..Service::default() };
        let change = change_of(&service, Some(&scaled), 8, Duration::ZERO);
        assert_eq!((change.kind, change.version), (ChangeKind::Update, 8));
    }
}
