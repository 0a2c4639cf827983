//! Refuses a stack that would give data two writers, before anything is changed.

use goat_core::model::validate::{data_warnings, docker_socket_warning, name_warnings, validate_writers};
use goat_core::service_restore::CurrentService;
use goat_proto::v1::ChangeSettingsRequest;

use crate::client::{Control, new_request_id};
use crate::command_context::CommandContext;
use crate::compose::plan::{PlannedService, current_spec};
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
