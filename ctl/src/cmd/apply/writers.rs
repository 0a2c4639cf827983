//! Refuses a stack that would give data two writers, before anything is changed.

use std::collections::BTreeSet;

use goat_core::model::ServiceSpec;
use goat_core::model::validate::{data_warnings, docker_socket_warning, name_warnings, validate_writers};
use goat_core::model::volume::exclusive_mounts;
use goat_core::service_restore::CurrentService;
use goat_proto::v1::ChangeSettingsRequest;

use super::findings::Findings;
use super::mounts::{has_same_program, is_twin};
use super::second_servers::{self, is_database_directory, is_variant};
use crate::client::{Control, new_request_id};
use crate::cmd::changed_mounts::{is_built, source_of, writer_of};
use crate::cmd::second_writers::{self, Rivals};
use crate::command_context::CommandContext;
use crate::compose::plan::{Effect, PlannedService, current_spec};
use crate::compose::{STACK_LABEL, Stack};
use crate::exit::{Failure, print_stderr};

/// Checks the services that the plan changes, and prints the warnings about them.
pub(super) async fn check(
    context: &CommandContext,
    planned: &[PlannedService],
    current: &[CurrentService],
) -> Result<(), Failure> {
    for spec in planned.iter().filter_map(|service| service.change.as_ref()?.spec.as_deref()) {
        let before = current_spec(current, &spec.name);
        validate_writers(spec, before).map_err(|invalid| Failure::usage(format!("{}: {invalid}", spec.name)))?;
        let mut warnings = [data_warnings(spec), name_warnings(spec)].concat();
        if let Some(warning) = docker_socket_warning(spec) {
            let request = ChangeSettingsRequest { request_id: new_request_id(), settings: None };
            let settings = context.client.unary(request, Control::change_settings).await?;
            warnings.extend((settings.share_docker_api == Some(false)).then_some(warning));
        }
        warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
    }
    Ok(())
}

/// Finds the services that would begin to write data next to a service that the file does not contain, or whose profile is not selected.
pub(super) async fn check_other_services(
    context: &CommandContext,
    stack: &Stack,
    planned: &[PlannedService],
    current: &[CurrentService],
    findings: &mut Findings,
) -> Result<(), Failure> {
    let is_outside = |other: &&CurrentService| match planned.iter().find(|it| it.name == other.spec.name) {
        Some(service) => service.effect == Effect::NotInFile,
        None => !other.removed,
    };
    let others: Vec<ServiceSpec> = current.iter().filter(is_outside).map(|other| other.spec.clone()).collect();
    for spec in planned.iter().filter_map(PlannedService::new_spec) {
        for rivals in second_writers::find(&context.client, current_spec(current, &spec.name), spec, &others).await? {
            report(&rivals, stack, findings);
        }
        second_servers::check(stack, current, spec, findings);
    }
    Ok(())
}

fn report(rivals: &Rivals<'_>, stack: &Stack, findings: &mut Findings) {
    let other = &rivals.other.name;
    let sharing = "if they can share it, add `consistency: shared` to the mount";
    if stack.inactive.contains(other) {
        let remedy = format!("{other} runs on without its profile: run `goatctl service rm {other}` first; {sharing}");
        // Other services of the file share data on purpose.
        let has_one_image = !is_built(rivals.spec) && has_same_program(rivals.spec, rivals.other);
        if is_variant(rivals) && (is_database_directory(rivals) || has_one_image) {
            findings.refuse(rivals.to_string(), remedy);
        } else if is_variant(rivals) {
            findings.warn(format!("{rivals}; {remedy}"));
        }
    } else if rivals.other.labels.get(STACK_LABEL) == Some(&stack.name) {
        findings.refuse(rivals.to_string(), format!("{other} is not in the file: --prune removes it first; {sharing}"));
    } else if is_replacement(rivals, stack) {
        findings.refuse(rivals.to_string(), format!("run `goatctl service rm {other}` first; {sharing}"));
    } else {
        findings.warn(format!("{rivals}; {sharing}"));
    }
}

/// Whether the service looks like the other one under a new name. Different programs often share data on purpose.
fn is_replacement(rivals: &Rivals<'_>, stack: &Stack) -> bool {
    let Rivals { spec, own, other, its } = *rivals;
    if own.target != its.target || !has_same_program(spec, other) || rivals.may_be_apart() {
        return false;
    }
    let is_foreign = rivals.directory().is_some() || stack.external_volumes.contains(&own.source);
    is_twin(spec, other) || !is_foreign
}

/// Data that a service writes now, and not after its change.
struct ReleasedData {
    service: String,
    source: String,
    is_removal: bool,
}

/// Lets a service give up its data before another one gets it. A node only waits for its own tasks that are stopping already.
/// `steps` do not wait.
pub(super) fn follow_earlier_writers(
    planned: &mut [PlannedService],
    current: &[CurrentService],
    steps: &BTreeSet<String>,
) {
    let mut released = Vec::new();
    // A service with dependencies might wait for the one that would wait for it.
    for service in planned.iter().filter(|service| service.change.is_some() && !service.has_dependencies()) {
        let Some(old) = current_spec(current, &service.name) else { continue };
        for source in exclusive_mounts(old).map(|mount| source_of(mount, old)) {
            if service.new_spec().is_none_or(|new| writer_of(new, &source).is_none()) {
                let is_removal = service.effect == Effect::Removed;
                released.push(ReleasedData { service: service.name.clone(), source, is_removal });
            }
        }
    }
    for service in planned.iter_mut().filter(|service| !steps.contains(&service.name)) {
        let Some(spec) = service.new_spec().cloned() else { continue };
        let before = current_spec(current, &spec.name);
        // Two services that exchange their data must not wait for each other.
        let releases_data = released.iter().any(|data| data.service == spec.name);
        for data in released.iter().filter(|data| data.is_removal || !releases_data) {
            let is_new = before.is_none_or(|before| writer_of(before, &data.source).is_none());
            if is_new && writer_of(&spec, &data.source).is_some() {
                service.follow(&data.service);
            }
        }
    }
}
