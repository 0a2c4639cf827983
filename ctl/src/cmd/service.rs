//! `run` and most of `service`. See also `update`, `removal` and `ps`.

use goat_core::model::{Mode, ServiceSpec, UpdateState};
use goat_proto::convert::{ModeName, WireEnum};
use goat_proto::v1::{CreateServiceRequest, GetServiceRequest, ScaleServiceRequest, Service, ServiceReply, Task};

use super::apply::sent_files;
use super::images::ImageResolver;
use super::{changed_mounts, ending_tasks, last_output, run_args, second_writers};
use crate::cli::{ConvergeFlags, ListFlags, ReadFlags, RunArgs};
use crate::client::{Control, new_request_id};
use crate::command_context::CommandContext;
use crate::describe::{port_text, revision_text, spec_page};
use crate::exit::{Exit, Failure, print_stderr};
use crate::option_names::with_option_names;
use crate::output::{age, local_time, or_dash};
use crate::rows::{ServicePage, ServiceRow, is_job, name_of, spec_of};
use crate::spec::SpecFlags;
use crate::wait::{Change, ChangeKind, CompletionWait, ConvergenceWait, WaitOutcome, wait};

pub async fn run(context: &CommandContext, args: RunArgs) -> Result<(), Failure> {
    let mut words = args.words;
    run_args::check(&words)?;
    // Everything after the image belongs to the program, except a `--` directly after the image, which other commands
    // require.
    if words.get(1).is_some_and(|word| word == "--") {
        words.remove(1);
    }
    create(context, (args.name, words), *args.spec, &args.wait).await
}

pub async fn create(
    context: &CommandContext,
    (name, words): (Option<String>, Vec<String>),
    flags: SpecFlags,
    wait: &ConvergeFlags,
) -> Result<(), Failure> {
    let (is_pinned, sends_login) = (!flags.image.no_resolve_image, flags.image.with_registry_auth);
    let mut spec = flags.into_spec(name, words)?;
    if sends_login {
        super::registry::copy_docker_login(context, &spec.image).await?;
    }
    if is_pinned {
        let mut resolver = ImageResolver::new(&context.client);
        spec.image_digest = resolver.digest_of(&spec.image).await.unwrap_or_default();
        resolver.report();
    }
    if let Ok(new) = spec_of(Some(&spec)) {
        changed_mounts::warn_about_earlier_copies(&context.client, &[], &new).await;
    }
    let name = spec.name.clone();
    let request = CreateServiceRequest { request_id: new_request_id(), spec: Some(spec) };
    let reply = context.client.unary(request, Control::create_service).await;
    converge(context, &reply.map_err(with_option_names)?, &name, (ChangeKind::Create, wait)).await
}

pub async fn scale(
    context: &CommandContext,
    reference: String,
    replicas: u32,
    flags: &ConvergeFlags,
) -> Result<(), Failure> {
    let before = match get(context, reference.clone(), &ReadFlags { stale: false }).await {
        Ok(service) => {
            super::unfinished_updates::confirm_start(&service, replicas)?;
            spec_of(service.spec.as_ref()).ok()
        }
        Err(failure) if failure.exit == Exit::Unreachable => return Err(failure),
        // The change has its own refusals.
        Err(_) => None,
    };
    if let Some(before) = &before {
        ending_tasks::warn_about_scale_down(&context.client, before, replicas).await;
    }
    let request = ScaleServiceRequest { request_id: new_request_id(), reference: reference.clone(), replicas };
    let reply = context.client.unary(request, Control::scale_service).await.map_err(with_option_names)?;
    if let Some(before) = &before {
        let scaled = ServiceSpec { mode: Mode::Replicated { replicas }, ..before.clone() };
        second_writers::warn(&context.client, before, &scaled).await;
    }
    converge(context, &reply, name_or_reference(&reply.name, &reference), (ChangeKind::Scale, flags)).await?;
    // The merge after a restore, an import or an `apply` has had to wait for this start.
    let has_started =
        |spec: &ServiceSpec| replicas > 0 && !flags.wait.detach && spec.mode == Mode::Replicated { replicas: 0 };
    if let Some(spec) = before.filter(has_started) {
        sent_files::report_start(&context.client, &spec).await;
    }
    Ok(())
}

/// Returns the name from the manager's reply, or the user's reference if the reply has none (from older managers, or if
/// the object is gone).
pub fn name_or_reference<'a>(name: &'a str, typed: &'a str) -> &'a str {
    if name.is_empty() { typed } else { name }
}

/// Waits until an accepted change has taken effect, then prints the service.
pub(super) async fn converge(
    context: &CommandContext,
    reply: &ServiceReply,
    name: &str,
    (kind, flags): (ChangeKind, &ConvergeFlags),
) -> Result<(), Failure> {
    reply.warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
    if flags.wait.quiet {
        context.out.line(&reply.id)?;
    }
    let (waited, seen) = match flags.wait.detach {
        true => (WaitOutcome::Detached, None),
        false => wait_until_converged(context, reply, name, (kind, flags)).await?,
    };
    if flags.wait.quiet {
        return Ok(());
    }
    if reply.is_unchanged {
        print_stderr(&format!("note: nothing changed: {name} already has these settings"));
    }
    let service = match seen {
        Some(service) => service,
        None => {
            let client = &context.client;
            let within = if flags.wait.detach { client.timeout() } else { client.final_read_timeout() };
            let request = GetServiceRequest { read: None, reference: reply.id.clone() };
            let service = client.unary_with_timeout(within, request, Control::get_service).await;
            service.map_err(|failure| failure.after_acceptance(&format!("service {}", reply.id)))?
        }
    };
    if service.revision.as_ref().is_some_and(|revision| revision.waits_after_canary) {
        print_stderr(&format!(
            "note: the update waits after its first tasks; `goatctl service promote {name}` continues it"
        ));
    }
    print_changed(context, &service, waited)
}

/// Waits until an accepted change has taken effect. Returns the service as it was seen last.
pub(super) async fn wait_until_converged(
    context: &CommandContext,
    reply: &ServiceReply,
    name: &str,
    (kind, flags): (ChangeKind, &ConvergeFlags),
) -> Result<(WaitOutcome, Option<Service>), Failure> {
    let change = Change { index: reply.index, version: reply.version, kind, monitor: flags.monitor };
    wait_for_convergence(context, ConvergenceWait::new(&reply.id, name, change), reply.index, flags).await
}

/// Waits for a condition that may have been polled before. A failure includes the last output of the failed task.
pub(super) async fn wait_for_convergence(
    context: &CommandContext,
    mut condition: ConvergenceWait,
    index: u64,
    flags: &ConvergeFlags,
) -> Result<(WaitOutcome, Option<Service>), Failure> {
    let outcome = wait(&context.client, &mut condition, flags.wait.wait_timeout, index, flags.wait.quiet).await;
    condition.warnings.iter().for_each(|warning| crate::exit::print_stderr(&format!("warning: {warning}")));
    let outcome = with_last_output(context, outcome, condition.failed_task()).await?;
    Ok((outcome, condition.service))
}

/// Waits until a service that runs once has completed. A failure includes the last output of the failed task.
pub(super) async fn wait_for_completion(
    context: &CommandContext,
    mut condition: CompletionWait,
    flags: &ConvergeFlags,
) -> Result<WaitOutcome, Failure> {
    let outcome = wait(&context.client, &mut condition, flags.wait.wait_timeout, 0, flags.wait.quiet).await;
    with_last_output(context, outcome, condition.failed_task()).await
}

async fn with_last_output(
    context: &CommandContext,
    outcome: Result<WaitOutcome, Failure>,
    failed: Option<&Task>,
) -> Result<WaitOutcome, Failure> {
    match (outcome, failed) {
        (Err(failure), Some(task)) if failure.exit == Exit::TasksFail => {
            Err(failure.with_detail(&last_output::of(&context.client, task).await))
        }
        (outcome, _) => outcome,
    }
}

fn print_changed(context: &CommandContext, service: &Service, waited: WaitOutcome) -> Result<(), Failure> {
    let row = ServiceRow::from(service);
    let result = match waited {
        WaitOutcome::Reached => converged_text(service),
        WaitOutcome::Detached => format!("accepted  {}/{} running", row.replicas_running, row.replicas_desired),
    };
    context.out.json_or_line(&row, format_args!("{}  {}  {result}", row.id, row.name))
}

/// Returns the state of a service after a successful change. Completed tasks do not count as running, so that a converged
/// service may show 0 running.
pub(super) fn converged_text(service: &Service) -> String {
    match is_job(service) {
        true => job_text(service),
        false if service.replicas_running > service.replicas_desired && is_global(service) => format!(
            "converged  {0}/{0} running, {1} more on paused or draining nodes, which updates leave out",
            service.replicas_desired,
            service.replicas_running - service.replicas_desired
        ),
        false => format!("converged  {}/{} running", service.replicas_running, service.replicas_desired),
    }
}

fn is_global(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| crate::spec::is_global_mode(&spec.mode))
}

/// Returns the state of a job, as in `run 3 complete, next run at 2026-01-31 03:00:00`.
fn job_text(service: &Service) -> String {
    let next = service.next_run_at_ms.map(|at_ms| format!("next run at {}", local_time(at_ms)));
    run_text(service).into_iter().chain(next).collect::<Vec<_>>().join(", ")
}

/// Returns the state of a job's last run, as in `run 3 complete`.
fn run_text(service: &Service) -> Option<String> {
    service.run.as_ref().map(|run| format!("run {} {}", run.number, run.state))
}

pub async fn ls(context: &CommandContext, flags: &ListFlags) -> Result<(), Failure> {
    print_services(context, list(context, &flags.read).await?, flags.quiet)
}

pub(super) async fn list(context: &CommandContext, read: &ReadFlags) -> Result<Vec<Service>, Failure> {
    let reply = context.client.list_services(read.options()).await?;
    context.note_staleness(read, reply.read);
    Ok(reply.services)
}

/// Prints services by name, with `quiet` only their ids.
pub(super) fn print_services(context: &CommandContext, mut services: Vec<Service>, quiet: bool) -> Result<(), Failure> {
    let out = context.out;
    services.sort_by(|a, b| name_of(a).cmp(name_of(b)));
    if quiet {
        return out.names(services.iter().map(|service| &service.id));
    }
    let row = |service: &Service| {
        let spec = service.spec.clone().unwrap_or_default();
        let what = if spec.image.is_empty() { spec.command.join(" ") } else { spec.image };
        let everywhere = |mode: &str| if mode == goat_proto::convert::INGRESS_MODE { "*:" } else { "" }.to_owned();
        let ports = spec.ports.iter();
        let ports: Vec<String> = ports
            .map(|port| everywhere(&port.mode) + &port_text(port.host_port, port.container_port, &port.protocol))
            .collect();
        vec![
            service.id.clone(),
            spec.name,
            running_text(service),
            what,
            or_dash(&ports.join(" ")),
            age(service.created_at_ms),
            status(service),
        ]
    };
    let header = ["ID", "NAME", "RUNNING", "IMAGE", "PORTS", "CREATED", ""];
    out.list(&services, ServiceRow::from, &header, row)
}

/// Returns for example `2/3`, or `2/3 (global)`.
fn running_text(service: &Service) -> String {
    let name = service.spec.as_ref().map(|spec| spec.mode.as_str()).unwrap_or_default();
    let mode = ModeName::ALL.iter().find(|mode| mode.wire_name() == name);
    let mode = match mode.copied().unwrap_or_default() {
        ModeName::Replicated => "",
        ModeName::Global => " (global)",
        ModeName::ReplicatedJob => " (job)",
        ModeName::GlobalJob => " (global job)",
    };
    format!("{}/{}{mode}", service.replicas_running, service.replicas_desired)
}

/// Returns what is unusual about a service, if anything.
fn status(service: &Service) -> String {
    let update = service.revision.as_ref().and_then(|revision| revision.state());
    match update {
        _ if service.removed => "being removed".into(),
        Some(UpdateState::Updating) => "updating".into(),
        Some(UpdateState::Paused) if service.revision.as_ref().is_some_and(|revision| revision.waits_after_canary) => {
            "update waits for `service promote`".into()
        }
        Some(UpdateState::Paused) => "update paused".into(),
        _ => run_text(service).unwrap_or_default(),
    }
}

pub async fn inspect(context: &CommandContext, reference: String, read: &ReadFlags) -> Result<(), Failure> {
    let service = get(context, reference, read).await?;
    if context.out.is_json() {
        return context.out.json(&ServicePage::new(&service)?);
    }
    let spec = spec_of(service.spec.as_ref())?;
    let running = format!("{} of {}", service.replicas_running, service.replicas_desired);
    let mut page = vec![
        ("ID", service.id.clone()),
        ("Name", spec.name.clone()),
        ("Running", if service.removed { format!("{running}, being removed") } else { running }),
        ("Created", format!("{} ({})", local_time(service.created_at_ms), age(service.created_at_ms))),
        ("Changed", format!("{} ({})", local_time(service.updated_at_ms), age(service.updated_at_ms))),
        ("Version", format!("{} (spec: {})", service.version, service.spec_version)),
    ];
    if spec.job.is_some() {
        page.push(("Job", job_text(&service)));
    }
    page.extend(service.revision.as_ref().map(|revision| ("Revision", revision_text(revision))));
    page.extend(spec_page(&spec));
    context.out.page(&page)
}

pub(super) async fn get(context: &CommandContext, reference: String, read: &ReadFlags) -> Result<Service, Failure> {
    let request = GetServiceRequest { read: read.options(), reference };
    context.client.unary(request, Control::get_service).await
}
