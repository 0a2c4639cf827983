//! Names the effects of a restore that may be harmless, and so need no `--force`: the volume of an image may be unused, and a
//! step may still complete or be restored next.

use goat_core::model::volume::{binding_mounts, may_be_named};
use goat_core::model::{Availability, ServiceSpec};
use goat_core::service_restore::CurrentService;
use goat_core::state::can_keep_tasks;
use goat_core::state::command::ServiceChange;
use goat_proto::v1::Volume;

use super::risks::ClusterView;
use crate::client::Client;
use crate::cmd::changed_mounts::has_tasks;
use crate::cmd::ending_tasks::warn_about_lost_paths;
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
            && present().all(|now| now.id != change.id)
        {
            sent_file_warnings(saved).iter().for_each(|warning| print_stderr(warning));
            print_closed_nodes(saved, cluster);
        }
        if let Some(saved) = saved
            && !keeps_tasks
        {
            print_open_steps(client, saved, &unchanged).await;
        }
    }
}

/// Names the nodes that have a volume of a returning service, and take no new task.
fn print_closed_nodes(saved: &ServiceSpec, cluster: &ClusterView) {
    for node in cluster.nodes.iter().filter(|node| node.availability != Availability::Active.as_str()) {
        let is_needed = |copy: &&Volume| {
            copy.node_id == node.id
                && !copy.is_spare
                && !copy.is_per_node
                && binding_mounts(saved).any(|mount| may_be_named(mount, saved, &copy.name))
        };
        if let Some(copy) = cluster.copies.iter().find(is_needed) {
            print_stderr(&format!(
                "warning: {} cannot start, since its volume {} is on {2}, which is paused or drained; run `goatctl node activate {2}`",
                saved.name, copy.name, node.name
            ));
        }
    }
}

/// Names the writable volumes that get files of a project. Their nodes may take a recreated service for a rollback.
fn sent_file_warnings(saved: &ServiceSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    for mount in saved.mounts.iter().filter(|mount| !mount.read_only) {
        if saved.files.iter().any(|file| file.is_archive && file.target == mount.target) {
            warnings.push(format!(
                "warning: files that a later `apply` has sent to {:?} of {} are rolled back. What the program has \
                 written into them goes to .goat-kept there; copy it back after you have repeated that `apply`",
                mount.target, saved.name
            ));
        }
    }
    warnings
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

#[cfg(test)]
mod tests {
    use goat_core::model::{FileKind, Mount, ServiceFile};

    use super::*;

    #[test]
    fn only_a_writable_volume_with_sent_files_is_named() {
        let file = |target: &str| ServiceFile {
            kind: FileKind::Secret,
            name: "src".into(),
            target: target.into(),
            user_id: 0,
            group_id: 0,
            mode: 0o755,
            is_variable: false,
            is_template: false,
            is_archive: true,
        };
        let mount = |target: &str, read_only| Mount { target: target.into(), read_only, ..Mount::default() };
        let warnings = sent_file_warnings(&ServiceSpec {
            name: "web".into(),
            files: vec![file("/app"), file("/pages")],
            mounts: vec![mount("/app", false), mount("/pages", true), mount("/data", false)],
            ..ServiceSpec::default()
        });
        assert_eq!(warnings.len(), 1);
        assert!(warnings[0].contains("\"/app\" of web"), "{warnings:?}");
    }
}
