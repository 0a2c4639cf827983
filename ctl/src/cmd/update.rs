//! `service update`. The options are changes to the current spec. If another client updates the service between the
//! read and the write, the changes are applied to the new spec, unless both clients have changed the same field.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::HealthCheck;
use goat_proto::v1::{Service, ServiceReply, ServiceSpec, UpdateServiceRequest};
use goat_system::backoff::Backoff;
use tokio::time::{Instant, sleep};
use tonic::{Code, Response};

use super::CommandContext;
use super::images::ImageResolver;
use super::service::{converge, get};
use crate::cli::{ConvergeFlags, ReadFlags};
use crate::client::new_request_id;
use crate::exit::{Failure, print_stderr};
use crate::option_names::with_option_names;
use crate::spec::SpecFlags;
use crate::spec::list_changes::ListChanges;
use crate::wait::ChangeKind;

/// Delay before retrying after a concurrent update; doubled each time.
const BACKOFF: Backoff = Backoff::new(30, 750);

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
        resolver.report();
    }
    let (before, after, reply) = update_with_retries(context, &reference, &patch, &message).await?;
    let name = after.name.clone();
    converge(context, &reply, &name, (ChangeKind::Update, flags)).await?;
    print_delayed_effects(&before, &after);
    Ok(())
}

/// Applies the patch and retries after concurrent updates, for up to the request timeout. Returns the previous service,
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
        if let Some(reply) = try_update(context, reference, (before.version, &wanted), patch.force, message).await? {
            return Ok((before, wanted, reply));
        }
        let pause = backoff.next_delay();
        if Instant::now() + pause >= deadline {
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
    // Convert ABORTED to a successful reply, since it is an expected answer here.
    let reply = context.client.unary(request, async |control, request| match control.update_service(request).await {
        Ok(reply) => Ok(Response::new(Some(reply.into_inner()))),
        Err(status) if status.code() == Code::Aborted => Ok(Response::new(None)),
        Err(status) => Err(status),
    });
    reply.await.map_err(with_option_names)
}

/// Returns the fields that this command changes and that another client has changed since the first read.
fn conflicts(first_seen: &ServiceSpec, first_wanted: &ServiceSpec, seen: &ServiceSpec) -> Vec<String> {
    let (was, wanted, is) = (spec_parts(first_seen), spec_parts(first_wanted), spec_parts(seen));
    let keys: BTreeSet<&String> = was.keys().chain(wanted.keys()).chain(is.keys()).collect();
    let is_conflict = |key: &&String| {
        was.get(*key) != wanted.get(*key) && was.get(*key) != is.get(*key) && wanted.get(*key) != is.get(*key)
    };
    keys.into_iter().filter(is_conflict).cloned().collect()
}

/// The independently changeable parts of a spec, by name.
fn spec_parts(spec: &ServiceSpec) -> BTreeMap<String, String> {
    let limits = spec.limits.unwrap_or_default();
    let reservations = spec.reservations.unwrap_or_default();
    let restart = spec.restart.clone().unwrap_or_default();
    let fixed = [
        ("image", format!("{}@{}", spec.image, spec.image_digest)),
        ("--pull", spec.pull.clone()),
        ("--driver", spec.driver.clone()),
        ("--command", format!("{:?}", spec.command)),
        ("arguments", format!("{:?}", spec.args)),
        ("--mode", spec.mode.clone()),
        ("--replicas", spec.replicas.to_string()),
        ("--publish", format!("{:?}", spec.ports)),
        ("--endpoint-mode", spec.endpoint_mode.clone()),
        ("--mount", format!("{:?}", spec.mounts)),
        ("--cpu", reservations.cpu_millis.to_string()),
        ("--memory", reservations.memory_bytes.to_string()),
        ("--disk", reservations.disk_bytes.to_string()),
        ("--limit-cpu", limits.cpu_millis.to_string()),
        ("--limit-memory", limits.memory_bytes.to_string()),
        ("--restart", format!("{} {:?}", restart.condition, restart.max_attempts)),
        ("--restart-delay", format!("{:?}", restart.delay_ms)),
        ("--constraint", format!("{:?}", spec.constraints)),
        ("--affinity", format!("{:?}", spec.affinities)),
        ("--strategy", spec.strategy.clone()),
        ("--placement-pref", format!("{:?}", spec.spread_over)),
        ("--auto-rebalance", format!("{:?}", spec.auto_rebalance)),
        ("--max-per-node", spec.max_per_node.to_string()),
        ("--on-disconnect", spec.on_disconnect.clone()),
        ("--stop-grace", format!("{:?}", spec.stop_grace_ms)),
        ("--init", spec.init.to_string()),
        ("--pids-limit", format!("{:?}", spec.pids_limit)),
        ("the --update options", format!("{:?}", spec.update)),
        ("the --rollback options", format!("{:?}", spec.rollback)),
        ("the health check", format!("{:?}", spec.health.clone().map(HealthCheck::try_from))),
    ];
    let env = spec.env.iter().map(|(key, value)| (format!("--env {key}"), value.clone()));
    let labels = spec.labels.iter().map(|(key, value)| (format!("--label {key}"), value.clone()));
    fixed.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(env).chain(labels).collect()
}

/// Prints which of the changes do not affect running tasks.
fn print_delayed_effects(before: &Service, after: &ServiceSpec) {
    let Some(spec) = &before.spec else { return };
    let was = spec_parts(spec);
    let is = spec_parts(after);
    let changed: BTreeSet<&str> =
        was.iter().chain(&is).filter(|(key, _)| was.get(*key) != is.get(*key)).map(|(key, _)| key.as_str()).collect();
    let keeps_tasks = |key: &&str| {
        key.starts_with("--label ")
            || [
                "--replicas",
                "--pull",
                "--placement-pref",
                "--auto-rebalance",
                "--restart",
                "--restart-delay",
                "--constraint",
                "--strategy",
                "--affinity",
                "--max-per-node",
                "--on-disconnect",
            ]
            .contains(key)
    };
    // Any other change replaces the tasks, so that all of them get the new labels.
    if after.replicas > 0 && changed.iter().any(|key| key.starts_with("--label ")) && changed.iter().all(keeps_tasks) {
        print_stderr(
            "note: running tasks keep their old labels; new labels apply to tasks that are started from now on",
        );
    }
    if changed.contains("--stop-grace") {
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
    }
}
