//! `service update`. The options are changes to the current spec. If another client updates the service between the
//! read and the write, the changes are applied to the new spec, unless both clients have changed the same field.

use std::collections::BTreeSet;

use goat_core::model::TaskState;
use goat_core::spec_diff::{self, FieldChange};
use goat_core::state::can_keep_tasks;
use goat_proto::known_fields::declare;
use goat_proto::v1::{ListTasksRequest, Service, ServiceReply, ServiceSpec, UpdateServiceRequest};
use goat_system::backoff::Backoff;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::bypassed_volumes;
use super::changed_mounts::{self, KnownData};
use super::confirmation;
use super::data_directory::Setting;
use super::ending_tasks;
use super::images::ImageResolver;
use super::second_writers;
use super::service::{converge, get, wait_for_completion};
use crate::cli::{ConvergeFlags, ReadFlags};
use crate::client::{Control, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::option_names::{option_of, with_option_names};
use crate::rows::spec_of;
use crate::spec::SpecFlags;
use crate::spec::list_changes::ListChanges;
use crate::wait::{ChangeKind, CompletionWait, WaitOutcome};

/// Delay before retrying after a concurrent update; doubled each time.
const BACKOFF: Backoff = Backoff::new(30, 750);
/// Attempts that are made even after the timeout. Each refusal means that another change has taken effect, so a group of
/// concurrent updates succeeds however slow the cluster is.
const MIN_ATTEMPTS: u32 = 64;

/// Changes to a spec.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SpecPatch {
    pub image: Option<String>,
    /// The digest of `image`; empty if it is not pinned.
    pub image_digest: String,
    pub lists: ListChanges,
    pub flags: SpecFlags,
    pub args: Vec<String>,
    /// Whether all tasks are replaced, even if the change does not require it.
    pub force: bool,
}

impl SpecPatch {
    /// Returns the changed spec.
    fn apply_to(&self, mut spec: ServiceSpec) -> Result<ServiceSpec, Failure> {
        self.lists.apply(&mut spec)?;
        self.flags.clone().apply(&mut spec)?;
        if let Some(image) = &self.image {
            spec.image.clone_from(image);
            spec.image_digest.clone_from(&self.image_digest);
        }
        if !self.args.is_empty() {
            spec.args.clone_from(&self.args);
        }
        Ok(spec)
    }
}

/// Replaces all tasks of a service without changing its spec.
pub async fn restart(context: &CommandContext, reference: String, flags: &ConvergeFlags) -> Result<(), Failure> {
    update(context, reference, SpecPatch { force: true, ..SpecPatch::default() }, "restart".into(), flags).await
}

/// Like [`restart`], without a wait and without output.
pub async fn request_restart(context: &CommandContext, reference: &str) -> Result<ServiceReply, Failure> {
    let patch = SpecPatch { force: true, ..SpecPatch::default() };
    update_with_retries(context, reference, &patch, "restart").await.map(|(.., reply)| reply)
}

pub async fn update(
    context: &CommandContext,
    reference: String,
    mut patch: SpecPatch,
    message: String,
    flags: &ConvergeFlags,
) -> Result<(), Failure> {
    if patch == SpecPatch::default() {
        let hint = "give at least one option, or arguments after --; see `goatctl service update --help`";
        return Err(Failure::usage(format!("no changes given for service {reference:?}")).with_hint(hint));
    }
    patch.flags.warn_if_bytes();
    if patch.flags.image.with_registry_auth {
        let current = get(context, reference.clone(), &ReadFlags { stale: false }).await?.spec.unwrap_or_default();
        super::registry::copy_docker_login(context, patch.image.as_ref().unwrap_or(&current.image)).await?;
    }
    if let Some(image) = patch.image.as_ref().filter(|_| !patch.flags.image.no_resolve_image) {
        let mut resolver = ImageResolver::new(&context.client);
        patch.image_digest = resolver.digest_of(image).await.unwrap_or_default();
        if resolver.has_failed(image) {
            let current = get(context, reference.clone(), &ReadFlags { stale: false }).await?;
            patch.image_digest = resolver.fall_back(image, &spec_of(current.spec.as_ref())?)?.unwrap_or_default();
        }
        resolver.report();
    }
    let (before, after, reply) = update_with_retries(context, &reference, &patch, &message).await?;
    let name = after.name.clone();
    warn_about_mounts(context, &before, &after).await;
    converge(context, &reply, &name, (ChangeKind::Update, flags)).await?;
    print_delayed_effects(&before, &after);
    if patch == (SpecPatch { force: true, ..SpecPatch::default() }) && !flags.wait.detach {
        wait_for_migration(context, &reply.id, &after, flags).await?;
    }
    Ok(())
}

/// Waits for the result of a stack's service that another one awaits, or that has completed before. Another one without restarts may be meant to run for ever.
async fn wait_for_migration(
    context: &CommandContext,
    id: &str,
    spec: &ServiceSpec,
    flags: &ConvergeFlags,
) -> Result<(), Failure> {
    let Ok(spec) = spec_of(Some(spec)) else { return Ok(()) };
    if !spec.runs_once() || spec.job.is_some() || spec.stack().is_none() {
        return Ok(());
    }
    let request = ListTasksRequest { service: id.to_owned(), all: true, ..Default::default() };
    let mut tasks = context.client.find_tasks(request).await?.unwrap_or_default().tasks;
    tasks.sort_by_key(|task| task.attempt);
    let has_stopped_one = tasks.iter().nth_back(1).is_some_and(|task| task.state() == Some(TaskState::Stopped));
    let has_state = |state: TaskState| tasks.iter().any(|task| task.state() == Some(state));
    let name = &spec.name;
    let is_step =
        second_writers::present_specs(&context.client).await?.iter().any(|owner| owner.placement.after.contains(name));
    if spec.is_marked_as_awaited() || is_step || (has_state(TaskState::Complete) && !has_stopped_one) {
        if wait_for_completion(context, CompletionWait::new(id, name), flags).await? == WaitOutcome::Reached
            && !flags.wait.quiet
        {
            print_stderr(&format!("{name} has completed"));
        }
    } else if has_state(TaskState::Running) {
        print_stderr(&format!(
            "note: {name} still runs; if it is a migration, `goatctl service ps {name}` shows its result"
        ));
    }
    Ok(())
}

/// Applies the patch and retries after concurrent updates, for the request timeout and [`MIN_ATTEMPTS`]. Returns the previous service,
/// the new spec and the reply.
async fn update_with_retries(
    context: &CommandContext,
    reference: &str,
    patch: &SpecPatch,
    message: &str,
) -> Result<(Service, ServiceSpec, ServiceReply), Failure> {
    let deadline = Instant::now() + context.client.timeout();
    let mut first: Option<(ServiceSpec, ServiceSpec)> = None;
    let mut backoff = BACKOFF;
    let mut attempts = 0;
    loop {
        let before = get(context, reference.to_owned(), &ReadFlags { stale: false }).await?;
        let seen = before.spec.clone().unwrap_or_default();
        let wanted = patch.apply_to(seen.clone())?;
        let (first_seen, first_wanted) = first.get_or_insert_with(|| (seen.clone(), wanted.clone()));
        let conflicts = conflicts(first_seen, first_wanted, &seen);
        if !conflicts.is_empty() {
            let text = format!("{} was changed concurrently by another client: {}", wanted.name, conflicts.join(", "));
            return Err(
                Failure::failed(text).with_hint("nothing was changed; check the service, then repeat the command")
            );
        }
        if attempts == 0
            && let (Ok(old), Ok(new)) = (spec_of(Some(&seen)), spec_of(Some(&wanted)))
        {
            if patch.force || !can_keep_tasks(&old, &new) {
                bypassed_volumes::warn(&context.client, &old).await;
            }
            let risks = super::image_data::image_data_risks(&context.client, &old, &new).await?;
            risks.iter().for_each(|risk| print_stderr(&format!("warning: {risk}")));
            // Released scripts rely on such an update, so only a person is asked.
            if !risks.is_empty() && !patch.force {
                confirmation::confirm("Update the service anyway?")?;
            }
            changed_mounts::warn_about_earlier_copies(&context.client, &old.mounts, &new).await;
            ending_tasks::warn_about_scale_down(&context.client, &old, new.replicas()).await;
        }
        if let Some(reply) = try_update(context, reference, (before.version, &wanted), patch.force, message).await? {
            return Ok((before, wanted, reply));
        }
        attempts += 1;
        let pause = backoff.next_delay().min(deadline.saturating_duration_since(Instant::now()));
        if pause.is_zero() && attempts >= MIN_ATTEMPTS {
            let text = format!("{} is being updated continuously by other clients", wanted.name);
            return Err(Failure::failed(text).with_hint("nothing was changed; repeat the command, or raise --timeout"));
        }
        sleep(pause).await;
    }
}

/// Returns `None` if the service has changed since it was read.
async fn try_update(
    context: &CommandContext,
    reference: &str,
    (seen_version, wanted): (u64, &ServiceSpec),
    force: bool,
    message: &str,
) -> Result<Option<ServiceReply>, Failure> {
    let request = UpdateServiceRequest {
        request_id: new_request_id(),
        // The reference as typed: reads accept ID prefixes, but changes must not.
        reference: reference.to_owned(),
        // Refuse the update if another client has changed the service since the read.
        seen_version: Some(seen_version),
        spec: Some(wanted.clone()),
        force,
        message: message.to_owned(),
    };
    let call = async |control: &mut Control, request| control.update_service(declare(request)).await;
    context.client.unary_unless(&[Code::Aborted], request, call).await.map_err(with_option_names)
}

/// Returns the fields that this command changes and that another client has changed since the first read.
fn conflicts(first_seen: &ServiceSpec, first_wanted: &ServiceSpec, seen: &ServiceSpec) -> Vec<String> {
    if first_seen == seen {
        return Vec::new();
    }
    let [Ok(base), Ok(ours), Ok(theirs)] = [first_seen, first_wanted, seen].map(|spec| spec_of(Some(spec))) else {
        return vec!["settings that this goatctl cannot compare".into()];
    };
    let names: BTreeSet<String> = spec_diff::conflicts(&base, &ours, &theirs).iter().map(field_name).collect();
    names.into_iter().collect()
}

/// Returns the option that sets a field, or else the field's path.
fn field_name(change: &FieldChange) -> String {
    match &change.path.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["env", key] => format!("--env {key}"),
        ["labels", key] => format!("--label {key}"),
        ["image" | "image_digest"] => "image".into(),
        path => {
            let whole = path.join(".");
            let mut names = std::iter::once(whole.as_str()).chain(path.iter().copied());
            names.find_map(option_of).unwrap_or_else(|| whole.clone())
        }
    }
}

/// Names the data that the update leaves behind, or gives a second writer. The options ask for it, so it needs no further consent.
async fn warn_about_mounts(context: &CommandContext, before: &Service, after: &ServiceSpec) {
    let [Ok(before), Ok(after)] = [before.spec.as_ref(), Some(after)].map(spec_of) else { return };
    second_writers::warn(&context.client, &before, &after).await;
    if super::data_directory::is_same(&before, &after) {
        return;
    }
    // The update was accepted, so a failed read must not end the command.
    let Ok(known) = KnownData::read(&context.client).await else { return };
    for change in changed_mounts::compare(&before, &after, &known) {
        let way_back = match change.setting {
            Some(Setting::RedisLog) => "the update fails unless the running server writes an append-only file; see \
                 \"Turn on the append-only file\" in docs/backups.md"
                .into(),
            Some(Setting::RedisDump) => {
                "the append-only file stays; to read it again, scale the service to 0, and then add the option".into()
            }
            Some(Setting::PostgresDirectory | Setting::RedisPath) | None => {
                format!("the earlier data stays, and `goatctl service rollback {} --force` mounts it again", after.name)
            }
        };
        print_stderr(&format!("warning: {change}; {way_back}"));
    }
}

/// Prints which of the changes do not affect running tasks.
fn print_delayed_effects(before: &Service, after: &ServiceSpec) {
    let [Ok(before), Ok(after)] = [before.spec.as_ref(), Some(after)].map(spec_of) else { return };
    if after.replicas() > 0 && before.labels != after.labels && can_keep_tasks(&before, &after) {
        print_stderr(
            "note: running tasks keep their old labels; new labels apply to tasks that are started from now on",
        );
    }
    if before.stop_grace_ms != after.stop_grace_ms {
        print_stderr("note: the old tasks were stopped with the previous --stop-grace");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(image: &str, env: &[(&str, &str)]) -> ServiceSpec {
        let env = env.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        ServiceSpec { image: image.into(), env, ..ServiceSpec::default() }
    }

    #[test]
    fn updates_conflict_if_they_set_a_field_to_different_values() {
        let (was, wanted) = (spec("a:1", &[]), spec("a:2", &[("K1", "1")]));
        assert!(conflicts(&was, &wanted, &was).is_empty());
        assert!(conflicts(&was, &wanted, &spec("a:1", &[("K2", "2")])).is_empty());
        assert!(conflicts(&was, &wanted, &wanted).is_empty());
        assert_eq!(conflicts(&was, &wanted, &spec("a:3", &[("K1", "2")])), ["--env K1", "image"]);
        assert_eq!(conflicts(&spec("a:1", &[("K", "1")]), &spec("a:1", &[]), &spec("a:1", &[("K", "2")])), ["--env K"]);
        let as_user = |user: &str| {
            let container = goat_proto::v1::ContainerOptions { user: user.into(), ..Default::default() };
            ServiceSpec { container: Some(container), ..was.clone() }
        };
        assert_eq!(conflicts(&was, &as_user("a"), &as_user("b")), ["--user"]);
    }
}
