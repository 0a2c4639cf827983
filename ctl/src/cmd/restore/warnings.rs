//! Names the effects of a restore that may be harmless, and so need no `--force`: the volume of an image may be unused, and a
//! step may still complete or be restored next.

use goat_core::model::ServiceSpec;
use goat_core::service_restore::CurrentService;
use goat_core::state::can_keep_tasks;
use goat_core::state::command::ServiceChange;

use super::risks::ClusterView;
use crate::client::Client;
use crate::cmd::changed_mounts::{has_tasks, warn_about_lost_paths};
use crate::exit::print_stderr;
use crate::wait::{CompletionWait, PollResult, ProgressDisplay, WaitCondition};

pub(super) async fn print(client: &Client, changes: &[ServiceChange], cluster: &ClusterView) {
    let present = || cluster.services.iter().filter(|now| !now.removed);
    let unchanged: Vec<_> = present().filter(|now| changes.iter().all(|change| change.id != now.id)).collect();
    for change in changes {
        let now = present().find(|now| now.id == change.id).map(|now| &now.spec).filter(|spec| has_tasks(spec));
        let saved = change.spec.as_deref().filter(|spec| has_tasks(spec));
        let keeps_tasks = now.zip(saved).is_some_and(|(now, saved)| can_keep_tasks(now, saved));
        let scales_down = now.zip(saved).is_some_and(|(now, saved)| saved.replicas() < now.replicas());
        if let Some(now) = now
            && (scales_down || !keeps_tasks)
        {
            warn_about_lost_paths(&cluster.nodes, now);
        }
        if let Some(saved) = saved
            && !keeps_tasks
        {
            print_open_steps(client, saved, &unchanged).await;
        }
    }
}

async fn print_open_steps(client: &Client, saved: &ServiceSpec, unchanged: &[&CurrentService]) {
    let mut hidden = ProgressDisplay::new(true);
    for step in unchanged.iter().filter(|step| saved.placement.after.contains(&step.spec.name)) {
        let name = &step.spec.name;
        let result = CompletionWait::new(&step.id.to_string(), name).poll(client, &mut hidden).await;
        if matches!(result, Ok(PollResult::Failed(_) | PollResult::Pending(_))) {
            print_stderr(&format!(
                "warning: new tasks of {} wait for {name}, which has not completed; if it fails, restore or remove it",
                saved.name
            ));
        }
    }
}
