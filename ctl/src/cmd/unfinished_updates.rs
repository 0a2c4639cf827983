//! Warns before the release from before an unfinished update meets other data.
//!
//! The way back from a bad migration often ends in such an update, since the earlier release cannot use the migrated data. Until an
//! update reaches a slot, its tasks have the release from before, which would migrate restored data again. Only the user knows which
//! release fits the data, so GOAT does not choose one.

use goat_core::model::UpdateState;
use goat_core::model::text::list;
use goat_proto::v1::Service;

use crate::client::Client;
use crate::cmd::confirmation::confirm;
use crate::exit::{Failure, print_stderr};
use crate::rows::name_of;

const GUIDE: &str = "see \"Restore during an update\" in docs/backups.md";

fn is_unfinished(service: &Service) -> bool {
    let is_open = |state| matches!(state, UpdateState::Updating | UpdateState::Paused);
    // A job has no release from before, nor has a first revision.
    let is_job = service.spec.as_ref().is_some_and(|spec| spec.job.is_some());
    !is_job && service.revision.as_ref().is_some_and(|it| it.number > 1 && it.state().is_some_and(is_open))
}

/// A pause after a canary is meant.
fn is_paused(service: &Service) -> bool {
    let revision = service.revision.as_ref().filter(|_| is_unfinished(service));
    revision.is_some_and(|it| it.state() == Some(UpdateState::Paused) && !it.waits_after_canary)
}

/// Warns before a restore or an import, and asks on a terminal. `users` may read the data, and `restarted` start again with it.
pub async fn confirm_replacement(client: &Client, users: &[String], restarted: &[String]) -> Result<(), Failure> {
    let mut services = client.list_services(None).await?.services;
    services.retain(|service| users.iter().any(|name| name == name_of(service)));
    services.sort_by(|a, b| name_of(a).cmp(name_of(b)));
    let unfinished = Vec::from_iter(services.iter().filter(|it| is_unfinished(it)).map(name_of));
    if unfinished.is_empty() {
        return Ok(());
    }
    // An `apply` that has stopped at a `depends_on` has not reached the other services.
    let is_restarted = |service: &Service| restarted.iter().any(|name| name == name_of(service));
    let at_risk = services.iter().filter(|it| it.replicas_desired > 0 && (is_unfinished(it) || is_restarted(it)));
    let at_risk = Vec::from_iter(at_risk.map(name_of));
    let unfinished = list(unfinished);
    if at_risk.is_empty() {
        print_stderr(&format!("warning: the update of {unfinished} has not ended; before you scale up, {GUIDE}"));
        return Ok(());
    }
    print_stderr(&format!(
        "warning: the update of {unfinished} has not ended, so {} may use the new data with the release from before; if that release \
         has a migration that must not run again, {GUIDE}",
        list(at_risk)
    ));
    confirm("Replace the data now?")
}

/// Warns before a stopped service starts with the release from before its paused update, and asks on a terminal.
pub fn confirm_start(service: &Service, replicas: u32) -> Result<(), Failure> {
    if !is_paused(service) || service.replicas_desired > 0 || replicas == 0 {
        return Ok(());
    }
    print_stderr(&paused_warning(name_of(service)));
    confirm("Start that release?")
}

/// Names those of the services that an `apply` has left with a paused update, as it does at 0 replicas.
pub async fn name_paused(client: &Client, names: &[&String]) -> Result<(), Failure> {
    for service in client.list_services(None).await?.services.iter().filter(|it| is_paused(it)) {
        if names.iter().any(|name| *name == name_of(service)) {
            print_stderr(&paused_warning(name_of(service)));
        }
    }
    Ok(())
}

fn paused_warning(name: &str) -> String {
    format!(
        "warning: the update of {name} is paused, so its new tasks get the release from before it; for the present one, first run \
         `goatctl service resume {name}`"
    )
}
