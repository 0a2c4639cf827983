//! Warns before a restore while an update of the stack is paused. The way back to an earlier release often ends so, and a service that
//! it has not reached can migrate the restored data again.

use goat_core::model::UpdateState;
use goat_core::model::text::list;
use goat_proto::v1::{Service, Volume};

use super::steps;
use crate::cmd::confirmation;
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::rows::name_of;

/// Asks on a terminal. The managers choose the release only for a paused service that they stop for its files.
pub(super) async fn confirm(
    context: &CommandContext,
    volume: &str,
    volumes: &[Volume],
    is_dump: bool,
) -> Result<(), Failure> {
    let mounting = steps::services_of(volumes, volume);
    let users = steps::with_their_stacks(context, mounting).await?;
    let mut services = context.client.list_services(None).await?.services;
    services.retain(|service| users.iter().any(|name| name == name_of(service)));
    let is_paused =
        |service: &&Service| service.revision.as_ref().is_some_and(|it| it.state() == Some(UpdateState::Paused));
    let paused = Vec::from_iter(services.iter().filter(is_paused).map(name_of));

    // A dump needs the task of its database, and leaves the clients running. Files restart the tasks that mount them.
    let is_at_risk = |service: &&Service| {
        let has_volume = mounting.iter().any(|name| name == name_of(service));
        match is_paused(service) {
            true => !has_volume,
            false => has_volume && !is_dump,
        }
    };
    let at_risk = Vec::from_iter(services.iter().filter(|it| it.replicas_running > 0).filter(is_at_risk).map(name_of));
    let Some(first) = at_risk.first().filter(|_| !paused.is_empty()) else { return Ok(()) };
    print_stderr(&format!(
        "warning: the update of {} is paused, so {} may use the restored data with a release that you have taken back",
        list(&paused),
        list(&at_risk)
    ));
    let remedy = format!(
        "to avoid that, first stop each with a command such as `goatctl service scale {first} 0`, and run `goatctl apply` after the restore"
    );
    print_stderr(&remedy);
    if confirmation::declines("Restore now?")? {
        return Err(Failure::failed("nothing was changed: not confirmed"));
    }
    Ok(())
}
