//! Periods in which task instances were running, and calculations on them. Pure functions without runtime or clock.

use std::collections::BTreeMap;

use serde::Serialize;

/// One instance of a slot, from its start to its end on the runtime's clock. All processes of a test cluster share one
/// clock.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct TaskRun {
    pub service: String,
    pub slot: u32,
    /// The name of the worker.
    pub node: String,
    pub task: String,
    /// Unix time.
    pub from_ms: u64,
    /// `None` while the instance is running.
    pub until_ms: Option<u64>,
}

impl TaskRun {
    pub fn is_alive_at(&self, at_ms: u64) -> bool {
        self.from_ms <= at_ms && self.until_ms.is_none_or(|until| until > at_ms)
    }

    pub const fn is_alive(&self) -> bool {
        self.until_ms.is_none()
    }

    /// `web.2 on w1 (task abc)`
    pub fn describe(&self) -> String {
        format!("{}.{} on {} ({})", self.service, self.slot, self.node, self.task)
    }
}

/// Two instances of one slot that were running at the same time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlap<'a> {
    pub older: &'a TaskRun,
    pub newer: &'a TaskRun,
    pub ms: u64,
}

impl Overlap<'_> {
    pub fn describe(&self) -> String {
        format!("{} and {} were both alive for {} ms", self.older.describe(), self.newer.describe(), self.ms)
    }
}

/// Returns all pairs of instances of one slot that were running at the same time. Instances that are still running
/// count until `now_ms`.
pub fn overlaps(task_runs: &[TaskRun], now_ms: u64) -> Vec<Overlap<'_>> {
    let mut found = Vec::new();
    for slot in by_slot(task_runs).into_values() {
        for (at, older) in slot.iter().enumerate() {
            for newer in &slot[at + 1..] {
                let end = |task_run: &TaskRun| task_run.until_ms.unwrap_or(now_ms);
                let ms = end(older).min(end(newer)).saturating_sub(newer.from_ms);
                if ms > 0 {
                    found.push(Overlap { older, newer, ms });
                }
            }
        }
    }
    found
}

/// Returns the time at which every slot that was on `nodes` at `since_ms` had a new instance elsewhere, or `None` if
/// some slots have none.
pub fn refilled_ms(task_runs: &[TaskRun], nodes: &[String], since_ms: u64) -> Option<u64> {
    let slots = by_slot(task_runs).into_values().filter(|slot| was_on(slot, nodes, since_ms));
    let mut last = since_ms;
    for slot in slots {
        let elsewhere = slot.iter().filter(|task_run| task_run.from_ms >= since_ms && !nodes.contains(&task_run.node));
        last = last.max(elsewhere.map(|task_run| task_run.from_ms).min()?);
    }
    Some(last)
}

/// Returns the time at which the last instance that was running on `nodes` at `since_ms` ended, or `None` if some are
/// still running.
pub fn ended_ms(task_runs: &[TaskRun], nodes: &[String], since_ms: u64) -> Option<u64> {
    let were = task_runs.iter().filter(|task_run| nodes.contains(&task_run.node) && task_run.is_alive_at(since_ms));
    were.map(|task_run| task_run.until_ms).try_fold(since_ms, |last, until| Some(last.max(until?)))
}

fn was_on(slot: &[&TaskRun], nodes: &[String], at_ms: u64) -> bool {
    slot.iter().any(|task_run| task_run.is_alive_at(at_ms) && nodes.contains(&task_run.node))
}

/// Groups the runs by slot, oldest first.
fn by_slot(task_runs: &[TaskRun]) -> BTreeMap<(&str, u32), Vec<&TaskRun>> {
    let mut slots: BTreeMap<_, Vec<&TaskRun>> = BTreeMap::new();
    for task_run in task_runs {
        slots.entry((task_run.service.as_str(), task_run.slot)).or_default().push(task_run);
    }
    for slot in slots.values_mut() {
        slot.sort_by_key(|task_run| (task_run.from_ms, task_run.until_ms));
    }
    slots
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task_run(slot: u32, node: &str, from_ms: u64, until_ms: Option<u64>) -> TaskRun {
        let task = format!("{slot}-{node}-{from_ms}");
        TaskRun { service: "web".into(), slot, node: node.into(), task, from_ms, until_ms }
    }

    #[test]
    fn concurrent_instances_of_a_slot_overlap_and_consecutive_ones_do_not() {
        let task_runs = [task_run(1, "w1", 0, Some(100)), task_run(1, "w2", 100, None), task_run(2, "w1", 0, None)];
        assert_eq!(overlaps(&task_runs, 500), []);
        let task_runs = [task_run(1, "w2", 90, None), task_run(1, "w1", 0, Some(100)), task_run(1, "w3", 95, None)];
        let found: Vec<_> = overlaps(&task_runs, 500).iter().map(|overlap| overlap.ms).collect();
        assert_eq!(found, [10, 5, 405]);
    }

    #[test]
    fn instances_of_different_slots_or_services_do_not_overlap() {
        let other = TaskRun { service: "other".into(), ..task_run(1, "w2", 0, None) };
        assert_eq!(overlaps(&[task_run(1, "w1", 0, None), other, task_run(2, "w1", 0, None)], 500), []);
        assert_eq!(overlaps(&[], 500), []);
    }

    #[test]
    fn slots_are_replaced_when_all_of_them_run_elsewhere() {
        let lost = ["w1".to_owned()];
        let mut task_runs =
            vec![task_run(1, "w1", 0, Some(60)), task_run(2, "w1", 0, None), task_run(3, "w2", 0, None)];
        assert_eq!((refilled_ms(&task_runs, &lost, 50), ended_ms(&task_runs, &lost, 50)), (None, None));
        task_runs.extend([task_run(1, "w2", 70, None), task_run(2, "w1", 65, None)]);
        assert_eq!(refilled_ms(&task_runs, &lost, 50), None, "an instance on the lost node does not count");
        task_runs.push(task_run(2, "w3", 90, Some(95)));
        task_runs[1].until_ms = Some(85);
        assert_eq!((refilled_ms(&task_runs, &lost, 50), ended_ms(&task_runs, &lost, 50)), (Some(90), Some(85)));
        assert_eq!(refilled_ms(&task_runs, &["w9".to_owned()], 50), Some(50), "no slot was on that node");
    }
}
