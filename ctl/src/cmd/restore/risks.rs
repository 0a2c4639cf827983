//! Names the data that a restore would discard and the work that it would repeat or end. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::volume::{binding_mounts, is_anonymous, local_mounts, may_be_named};
use goat_core::model::{LifeId, Mode, RestartCondition, ServiceSpec, TaskState, Volume};
use goat_core::service_restore::{CurrentService, RestoreOutcome, RestorePlan};
use goat_core::state::{State, can_keep_tasks};
use goat_proto::v1;

use crate::cmd::changed_mounts::{self, KnownData};
use crate::cmd::second_writers::{Rivals, as_started};

/// The present state of the cluster.
#[derive(Debug, Default)]
pub(super) struct ClusterView {
    pub services: Vec<CurrentService>,
    /// The volumes and the paths of all nodes.
    pub copies: Vec<v1::Volume>,
    /// Names of the jobs with a run in progress.
    pub running_jobs: BTreeSet<String>,
    /// All volumes, if the snapshot has any, or a service has mounts.
    pub volumes: KnownData,
    /// Their names, without those that [have only other copies](has_only_other_copies).
    pub kept_volumes: BTreeSet<String>,
    /// Names of the services that the snapshot lacks. A plan for some names does not list them.
    pub later_services: BTreeSet<String>,
    /// See [`completed_services`].
    pub completed_services: BTreeSet<String>,
    /// See [`outdated_volumes`].
    pub outdated_volumes: BTreeMap<String, String>,
    pub nodes: Vec<v1::Node>,
}

/// Returns one sentence for each risk. `saved_volumes` are the names of the volumes in the snapshot.
pub(super) fn risks(plan: &RestorePlan, saved_volumes: &BTreeSet<String>, cluster: &ClusterView) -> Vec<String> {
    let mut found = second_writers(plan, cluster);
    for (name, change) in plan.services.iter().filter_map(|service| Some((&service.name, service.change.as_ref()?))) {
        let now = cluster.services.iter().find(|now| now.id == change.id);
        let saved = change.spec.as_deref();
        let keeps_tasks = now.zip(saved).is_some_and(|(now, saved)| can_keep_tasks(&now.spec, saved));
        let is_removed = now.is_none_or(|now| now.removed);
        // A job keeps its runs while it is being removed, but any other service loses its tasks.
        let starts_tasks = |saved: &ServiceSpec| !keeps_tasks || (is_removed && saved.job.is_none());
        let has_completed = cluster.completed_services.contains(name);
        if saved.is_some_and(|saved| (runs_once(saved) || has_completed) && starts_tasks(saved)) {
            found.push(format!("{name} runs to completion, and would run again"));
        }
        if cluster.running_jobs.contains(name) && !keeps_tasks && saved.is_none_or(runs_once) {
            found.push(format!("{name} has a run in progress, which would be stopped"));
        }
        let replaced = now.filter(|now| !now.removed && !keeps_tasks && now.spec.job.is_none());
        for mount in replaced.iter().flat_map(|now| &now.spec.mounts).filter(|mount| is_anonymous(mount)) {
            found.push(format!("{name} would lose the data in its anonymous volume at {}", mount.target));
        }
        if let Some((now, saved)) = now.filter(|now| !now.removed).zip(saved) {
            let changes = changed_mounts::compare(&now.spec, saved, &cluster.volumes);
            found.extend(changes.iter().filter(|change| change.needs_consent).map(ToString::to_string));
        }
        let mounts =
            |spec: &ServiceSpec, volume: &str| local_mounts(spec).any(|mount| may_be_named(mount, spec, volume));
        for volume in saved_volumes.difference(&cluster.kept_volumes) {
            if saved.is_some_and(|saved| mounts(saved, volume)) && now.is_none_or(|now| !mounts(&now.spec, volume)) {
                found.push(format!(
                    "{name} would start with an empty volume {volume}, which this cluster does not have"
                ));
            }
        }
        for (volume, warning) in &cluster.outdated_volumes {
            let needs = |spec: &ServiceSpec| binding_mounts(spec).any(|mount| may_be_named(mount, spec, volume));
            if saved.is_some_and(needs) && now.is_none_or(|now| !mounts(&now.spec, volume)) {
                found.push(format!("{name} would start with old data: {warning}"));
            }
        }
    }
    found
}

/// Names the data that a restored service would begin to write next to one that the snapshot lacks, as after a rename.
fn second_writers(plan: &RestorePlan, cluster: &ClusterView) -> Vec<String> {
    let running = |name: &str| {
        let service = cluster.services.iter().find(|now| now.spec.name == name && !now.removed)?;
        (service.spec.mode != Mode::Replicated { replicas: 0 }).then_some(&service.spec)
    };
    let is_removed =
        |name: &String| plan.services.iter().any(|it| it.name == *name && it.outcome == RestoreOutcome::Removed);
    let extra: Vec<&ServiceSpec> = cluster.later_services.iter().filter_map(|name| running(name)).collect();
    let mut found = Vec::new();
    for saved in plan.services.iter().filter_map(|service| service.change.as_ref()?.spec.as_deref()) {
        let started = as_started(saved);
        // A node waits for its own stopping tasks, so a removed service is a rival only for data that other nodes reach.
        let mut remote = started.clone();
        remote.mounts.retain(|mount| cluster.nodes.len() > 1 && changed_mounts::is_on_server(mount, saved));
        for other in &extra {
            let spec = if is_removed(&other.name) { &remote } else { &started };
            if let Some(rivals) = Rivals::between(running(&saved.name), spec, other) {
                found.push(format!("{rivals}; `goatctl service rm {}` avoids that", other.name));
            }
        }
    }
    found
}

pub(super) fn volume_names(saved: &State) -> BTreeSet<String> {
    saved.volumes().after(None).map(|volume| volume.name.clone()).collect()
}

/// Returns the names of the services with `on-failure` that had completed in the snapshot. Compose gives servers that policy, too.
pub(super) fn completed_services(saved: &State) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for service in saved.services().filter(|it| !it.removed && it.spec.job.is_none()) {
        let spec = &service.spec;
        let tasks: Vec<_> = saved.slots(service.id).filter_map(|(slot, _)| saved.incumbent(service.id, slot)).collect();
        let has_completed = !tasks.is_empty() && tasks.iter().all(|task| task.state == TaskState::Complete);
        if has_completed && spec.restart.condition == RestartCondition::OnFailure && changed_mounts::has_tasks(spec) {
            names.insert(spec.name.clone());
        }
    }
    names
}

/// Returns the volumes that were in use in the snapshot and have only earlier copies now, each with its warning.
pub(super) fn outdated_volumes(saved: &State, present: &[v1::Volume]) -> BTreeMap<String, String> {
    let used = saved.volumes().after(None).filter(|row| !row.is_spare && !row.is_untied);
    used.filter_map(|row| Some((row.name.clone(), changed_mounts::earlier_copy_warning(&row.name, present)?))).collect()
}

/// Whether tasks were tied to a volume in the snapshot, and only copies without their data are left, as those of a global reader.
pub(super) fn has_only_other_copies(saved: &[&Volume], present: &[v1::Volume]) -> bool {
    let tied: Vec<&Volume> = saved.iter().copied().filter(|row| !row.is_spare && !row.is_untied).collect();
    let Some(first) = tied.first() else { return false };
    present.iter().filter(|copy| copy.name == first.name).all(|copy| {
        let has_life = |row: &Volume| copy.life.parse::<LifeId>().is_ok_and(|life| life == row.life());
        let was_untied = saved.iter().any(|row| row.is_untied && has_life(row));
        (copy.is_made_for_reader || was_untied) && !tied.iter().copied().any(has_life)
    })
}

/// Whether new tasks of the spec start at once, and are not restarted after they have completed.
fn runs_once(spec: &ServiceSpec) -> bool {
    match &spec.job {
        Some(job) => job.schedule.is_none(),
        None => spec.may_run_once() && spec.mode != Mode::Replicated { replicas: 0 },
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::{Job, Mount, NodeId, ServiceId, Version, VolumeOptions};
    use goat_core::service_restore::ServiceRestore;
    use goat_core::state::command::ServiceChange;

    use super::*;

    fn risks_of(now: Option<&ServiceSpec>, saved: Option<&ServiceSpec>) -> String {
        let id = ServiceId::from_bits(1);
        let change = Some(ServiceChange { id, seen_version: Version(1), spec: saved.cloned().map(Box::new) });
        let service = ServiceRestore { name: "a".into(), outcome: RestoreOutcome::Recreated, change };
        let current =
            |spec: &ServiceSpec| CurrentService { id, spec: spec.clone(), removed: false, version: Version(1) };
        let cluster = ClusterView { services: now.map(current).into_iter().collect(), ..ClusterView::default() };
        risks(&RestorePlan { services: vec![service] }, &["data".to_owned()].into(), &cluster).join("; ")
    }

    #[test]
    fn the_copy_of_a_reader_does_not_pass_for_the_saved_volume() {
        let life = |seed| LifeId::beginning_with(seed, "data");
        let row =
            serde_json::json!({"name": "data", "node": NodeId::from_bits(1), "node_name": "w1", "created_at_ms": 0});
        let tied = Volume { life: Some(life(1)), ..serde_json::from_value::<Volume>(row).expect("a row") };
        let read = Volume { life: Some(life(2)), is_untied: true, ..tied.clone() };
        let copy = |seed, is_made_for_reader| v1::Volume {
            name: "data".into(),
            life: life(seed).to_string(),
            is_made_for_reader,
            ..Default::default()
        };
        assert!(has_only_other_copies(&[&tied, &read], &[copy(2, false), copy(3, true)]));
        assert!(!has_only_other_copies(&[&tied, &read], &[copy(1, false), copy(2, false)]));
        assert!(!has_only_other_copies(&[&tied, &read], &[copy(3, false)]), "an import has filled it");
        assert!(!has_only_other_copies(&[&read], &[copy(2, false)]));
    }

    fn recreation(spec: &ServiceSpec) -> RestorePlan {
        let change =
            ServiceChange { id: ServiceId::from_bits(1), seen_version: Version(0), spec: Some(Box::new(spec.clone())) };
        let service =
            ServiceRestore { name: spec.name.clone(), outcome: RestoreOutcome::Recreated, change: Some(change) };
        RestorePlan { services: vec![service] }
    }

    fn writer(name: &str, volume: Option<VolumeOptions>) -> ServiceSpec {
        let mount = Mount { source: "data".into(), target: "/db".into(), volume, ..Mount::default() };
        ServiceSpec {
            name: name.into(),
            mode: Mode::Replicated { replicas: 1 },
            mounts: vec![mount],
            ..ServiceSpec::default()
        }
    }

    #[test]
    fn a_completed_service_and_an_earlier_copy_are_named() {
        let cluster = ClusterView {
            completed_services: ["a".to_owned()].into(),
            outdated_volumes: [("data".into(), "on w1".into()), ("other".into(), "on w2".into())].into(),
            ..ClusterView::default()
        };
        assert_eq!(
            risks(&recreation(&writer("a", None)), &BTreeSet::new(), &cluster),
            ["a runs to completion, and would run again", "a would start with old data: on w1"]
        );
    }

    #[test]
    fn a_removed_service_is_a_rival_only_for_data_that_another_node_reaches() {
        let options = [("type".into(), "nfs".into()), ("device".into(), ":/db".into())].into();
        let nfs = Some(VolumeOptions { options, ..VolumeOptions::default() });
        for (volume, nodes, expected) in [(nfs.clone(), 2, 1), (nfs, 1, 0), (None, 2, 0)] {
            let mut plan = recreation(&writer("db", volume.clone()));
            plan.services.push(ServiceRestore { name: "pg".into(), outcome: RestoreOutcome::Removed, change: None });
            let spec = writer("pg", volume);
            let cluster = ClusterView {
                services: vec![CurrentService {
                    id: ServiceId::from_bits(2),
                    spec,
                    removed: false,
                    version: Version(1),
                }],
                later_services: ["pg".to_owned()].into(),
                nodes: vec![v1::Node::default(); nodes],
                ..ClusterView::default()
            };
            assert_eq!(second_writers(&plan, &cluster).len(), expected);
        }
    }

    #[test]
    fn repeated_work_and_lost_data_are_named() {
        let plain = ServiceSpec::default();
        let job = ServiceSpec { job: Some(Job::default()), ..plain.clone() };
        let labelled = ServiceSpec { labels: [("a".into(), "b".into())].into(), ..job.clone() };
        let with = |mount| ServiceSpec { mounts: vec![mount], ..plain.clone() };
        let anonymous = with(Mount { target: "/db".into(), volume: Some(Default::default()), ..Mount::default() });
        let named = with(Mount { source: "data".into(), target: "/db".into(), ..Mount::default() });
        assert_eq!(risks_of(None, Some(&plain)), "");
        assert_eq!(risks_of(None, Some(&job)), "a runs to completion, and would run again");
        assert_eq!(risks_of(Some(&labelled), Some(&job)), "");
        assert_eq!(risks_of(Some(&anonymous), None), "a would lose the data in its anonymous volume at /db");
        assert_eq!(
            risks_of(None, Some(&named)),
            "a would start with an empty volume data, which this cluster does not have"
        );
        assert_eq!(risks_of(Some(&named), None), "", "a named volume outlives its service");
    }
}
