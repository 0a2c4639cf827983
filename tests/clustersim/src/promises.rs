//! The promises to users, checked whenever a container starts or ends and whenever managers store a task:
//!
//! - **One writer.** Two instances never mount one volume at once. A service has at most its replicas plus the surge that
//!   it asked for. A task that managers have declared lost does not count if its service allows a replacement next to it.
//! - **No silent empty start.** A task that mounts a volume runs on the machine that has the data.
//! - **Make before break.** A serving task is stopped for an update only after a machine has pulled the new image, and
//!   never for an update that cannot start.
//! - **Fence only for a rival.** A task that no other node could run is stopped only for a user's command.
//!
//! The deployer checks the results of its own commands.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::{Cause, Task, TaskId, TaskState};

use crate::kernel::HostId;

/// The effect of a lost node on the instances of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mobility {
    /// No other node could run an instance, so it is neither fenced nor replaced.
    Tied,
    /// An instance may keep running while its replacement starts elsewhere.
    Kept,
    /// An instance ends with its lease, before its replacement starts.
    Leased,
}

/// A container that runs or is starting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    pub service: String,
    pub task: TaskId,
    pub host: HostId,
    /// Names of the volumes that it mounts.
    pub volumes: Vec<String>,
}

#[derive(Debug)]
struct Expectation {
    mobility: Mobility,
    /// The replicas plus the requested surge.
    limit: usize,
    /// Serving tasks that no command may stop yet.
    protected: BTreeSet<TaskId>,
    /// The image whose first pull ends the protection.
    awaited_image: Option<String>,
}

/// The expectations of the deployer, and the facts with which they are compared.
#[derive(Debug, Default)]
pub struct Promises {
    services: BTreeMap<String, Expectation>,
    /// Tasks that managers have declared lost at some time.
    lost: BTreeSet<TaskId>,
    /// The machine with the data of each volume.
    homes: BTreeMap<String, HostId>,
}

impl Promises {
    pub fn set_limit(&mut self, service: &str, mobility: Mobility, limit: usize) {
        let new = Expectation { mobility, limit, protected: BTreeSet::new(), awaited_image: None };
        self.services.entry(service.to_owned()).or_insert(new).limit = limit;
    }

    /// Sets the tasks of a service that must keep running.
    pub fn protect(&mut self, service: &str, tasks: BTreeSet<TaskId>) {
        if let Some(expectation) = self.services.get_mut(service) {
            expectation.protected = tasks;
            expectation.awaited_image = None;
        }
    }

    /// Allows the tasks of a service to be stopped.
    pub fn release(&mut self, service: &str) {
        self.protect(service, BTreeSet::new());
    }

    /// Allows the tasks of a service to be stopped as soon as a machine has the image.
    pub fn release_after_pull(&mut self, service: &str, image: &str) {
        if let Some(expectation) = self.services.get_mut(service) {
            expectation.awaited_image = Some(image.to_owned());
        }
    }

    pub fn record_pull(&mut self, image: &str) {
        let awaiting = self.services.values_mut().filter(|service| service.awaited_image.as_deref() == Some(image));
        awaiting.for_each(|service| service.protected.clear());
    }

    /// Checks a task that a manager stores.
    pub fn check_task(&mut self, task: &Task) -> Option<String> {
        if task.state == TaskState::Lost {
            self.lost.insert(task.id);
        }
        let is_replaced = task.state == TaskState::Running && task.stop_cause == Some(Cause::Update);
        if is_replaced { self.check_replacement(task.id) } else { None }
    }

    fn check_replacement(&mut self, task: TaskId) -> Option<String> {
        let name =
            self.services.iter_mut().find_map(|(name, service)| service.protected.remove(&task).then_some(name))?;
        Some(format!("task {task} of {name} is stopped for an update whose tasks cannot start yet"))
    }

    /// Checks an instance that its agent or its watchdog ends.
    pub fn check_stop(&self, instance: &Instance) -> Option<String> {
        let Instance { service, task, host, .. } = instance;
        let expectation = self.services.get(service)?;
        (expectation.mobility == Mobility::Tied && expectation.protected.contains(task))
            .then(|| format!("task {task} of {service} is ended on host {host}, although nothing could replace it"))
    }

    /// Checks an instance that starts next to the running ones.
    pub fn check_start(&mut self, new: &Instance, running: &[&Instance]) -> Vec<String> {
        let Instance { service, task, host, volumes } = new;
        let mut problems = Vec::new();
        for volume in volumes {
            let home = *self.homes.entry(volume.clone()).or_insert(*host);
            if home != *host {
                problems.push(format!("{volume} is empty there, since its data is on host {home}"));
            }
            let writers = running.iter().filter(|other| other.host == *host && other.volumes.contains(volume));
            problems.extend(writers.map(|other| format!("task {} still writes to {volume}", other.task)));
        }
        if let Some(Expectation { mobility, limit, .. }) = self.services.get(service) {
            // Of several tied replicas, one that was scaled away may still run on a lost node.
            let may_outlive = *mobility == Mobility::Kept || (*mobility == Mobility::Tied && *limit > 1);
            let counts = |one: &&Instance| one.service == *service && !(may_outlive && self.lost.contains(&one.task));
            let alive: Vec<_> = running.iter().copied().chain([new]).filter(counts).collect();
            if alive.len() > *limit {
                let tasks: Vec<_> = alive.iter().map(|one| one.task.to_string()).collect();
                problems.push(format!("then {tasks:?} run, and at most {limit} may"));
            }
        }
        problems
            .iter()
            .map(|problem| format!("task {task} of {service} starts on host {host}, but {problem}"))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(task: u64, host: HostId, volumes: &[&str]) -> Instance {
        let volumes = volumes.iter().map(|name| (*name).to_owned()).collect();
        Instance { service: "db".into(), task: TaskId::from_bits(task), host, volumes }
    }

    #[test]
    fn a_volume_has_one_writer_and_stays_on_its_machine() {
        let mut promises = Promises::default();
        let first = instance(1, 3, &["data"]);
        assert!(promises.check_start(&first, &[]).is_empty());
        assert!(promises.check_start(&instance(2, 3, &["data"]), &[]).is_empty());
        assert!(promises.check_start(&instance(2, 3, &["data"]), &[&first])[0].contains("still writes to data"));
        assert!(promises.check_start(&instance(2, 4, &["data"]), &[])[0].contains("its data is on host 3"));
    }

    #[test]
    fn only_a_kept_task_that_was_lost_may_exceed_the_limit() {
        let old = instance(1, 3, &[]);
        for (mobility, after_loss) in [(Mobility::Kept, 0), (Mobility::Leased, 1), (Mobility::Tied, 1)] {
            let mut promises = Promises::default();
            promises.set_limit("db", mobility, 1);
            assert_eq!(promises.check_start(&instance(2, 4, &[]), &[]).len(), 0);
            assert_eq!(promises.check_start(&instance(2, 4, &[]), &[&old]).len(), 1);
            promises.lost.insert(old.task);
            assert_eq!(promises.check_start(&instance(2, 4, &[]), &[&old]).len(), after_loss, "{mobility:?}");
        }
    }

    #[test]
    fn a_serving_task_may_end_only_after_the_next_image_was_pulled() {
        let serving = instance(1, 3, &[]);
        for (pulled, is_protected) in [("other:2", true), ("db:2", false)] {
            let mut promises = Promises::default();
            promises.set_limit("db", Mobility::Tied, 1);
            promises.protect("db", [serving.task].into());
            promises.release_after_pull("db", "db:2");
            promises.record_pull(pulled);
            assert_eq!(promises.check_stop(&serving).is_some(), is_protected);
            assert_eq!(promises.check_replacement(serving.task).is_some(), is_protected);
        }
    }
}
