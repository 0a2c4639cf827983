//! Checks of the task runs that the witness recorded during a drill. Pure functions.

use super::report::Measurements;
use super::topology::OnDisconnect;
use crate::observe::witness::{TaskRun, excesses, overlaps};

/// Effects that a drill may have on tasks. By default no task may stop or move.
#[derive(Debug, Clone, Default)]
pub struct Exemptions {
    /// Workers whose tasks may stop and be replaced on other nodes.
    pub lost_nodes: Vec<String>,
    /// Services whose tasks may stop on all nodes.
    pub may_stop: Vec<OnDisconnect>,
    /// Several workers were isolated together, in which case `stop-if-isolated` guarantees nothing.
    pub may_double_isolated: bool,
    /// The cluster had no quorum for longer than the timeout of requests.
    pub may_fail_requests: bool,
    /// The number of replicas that the drill has added to the `keep` service, and for which time (Unix ms).
    pub added_replicas: Option<(usize, std::ops::Range<u64>)>,
}

impl Exemptions {
    /// Whether an instance on a lost node may run next to its replacement.
    const fn may_double(&self, on_disconnect: OnDisconnect) -> bool {
        match on_disconnect {
            OnDisconnect::Keep => true,
            OnDisconnect::Stop => false,
            OnDisconnect::Isolated => self.may_double_isolated,
        }
    }

    fn excuses(&self, on_disconnect: OnDisconnect, task_run: &TaskRun) -> bool {
        self.may_stop.contains(&on_disconnect) || self.lost_nodes.contains(&task_run.node)
    }
}

/// Returns all violations. `began_ms` is the start of the repetition.
pub fn check_task_runs(
    task_runs: &[TaskRun],
    exemptions: &Exemptions,
    services: &[(OnDisconnect, String)],
    began_ms: u64,
    now_ms: u64,
) -> Vec<String> {
    let mut violations = Vec::new();
    for (on_disconnect, name) in services {
        let own: Vec<TaskRun> = task_runs.iter().filter(|task_run| task_run.service == *name).cloned().collect();
        if !exemptions.may_double(*on_disconnect) {
            violations.extend(
                overlaps(&own, now_ms).iter().map(|overlap| format!("{on_disconnect}: {}", overlap.describe())),
            );
        }
        let (before, since): (Vec<_>, Vec<_>) = own.iter().partition(|task_run| task_run.from_ms < began_ms);
        let ended = before.iter().filter(|task_run| task_run.until_ms.is_some_and(|until| until >= began_ms));
        for task_run in ended.filter(|task_run| !exemptions.excuses(*on_disconnect, task_run)) {
            violations.push(format!("{} ended unnecessarily", task_run.describe()));
        }
        for task_run in since {
            let earlier = before.iter().find(|earlier| earlier.slot == task_run.slot && earlier.is_alive_at(began_ms));
            if let Some(earlier) = earlier.filter(|earlier| !exemptions.excuses(*on_disconnect, earlier)) {
                violations.push(format!(
                    "{} was started unnecessarily while {} was running",
                    task_run.describe(),
                    earlier.describe()
                ));
            }
        }
    }
    violations
}

/// Returns a violation for each start since `began_ms` after which the service had more than `limit` instances. Those on
/// lost nodes count only if the service promises that they end before their replacements start.
pub fn check_instances(
    task_runs: &[TaskRun],
    exemptions: &Exemptions,
    (on_disconnect, service): (OnDisconnect, &str),
    limit: usize,
    began_ms: u64,
) -> Vec<String> {
    let is_lost = |task_run: &TaskRun| exemptions.lost_nodes.contains(&task_run.node);
    let counts = |task_run: &&TaskRun| !(exemptions.may_double(on_disconnect) && is_lost(task_run));
    let counted: Vec<TaskRun> = task_runs.iter().filter(counts).cloned().collect();
    let added = exemptions.added_replicas.as_ref().filter(|_| on_disconnect == OnDisconnect::Keep);
    let limit_at =
        |at_ms| limit + added.filter(|(_, during_ms)| during_ms.contains(&at_ms)).map_or(0, |(count, _)| *count);
    let found = excesses(&counted, service, limit_at).into_iter().filter(|excess| excess.at_ms >= began_ms);
    found.map(|excess| excess.describe()).collect()
}

/// Returns a violation for each task run of the service on the nodes that ended within the time span.
pub fn ended_between(
    task_runs: &[TaskRun],
    service: &str,
    nodes: &[String],
    (from_ms, to_ms): (u64, u64),
) -> Vec<String> {
    let own = task_runs.iter().filter(|task_run| task_run.service == service && nodes.contains(&task_run.node));
    let ended = own.filter(|task_run| task_run.until_ms.is_some_and(|until| (from_ms..to_ms).contains(&until)));
    ended
        .map(|task_run| format!("{} ended while its node was isolated, but must keep running", task_run.describe()))
        .collect()
}

/// Returns for each service the longest time that two instances of one slot were alive, in ms.
pub fn doubled(task_runs: &[TaskRun], services: &[(OnDisconnect, String)], now_ms: u64) -> Measurements {
    let longest = |(on_disconnect, name): &(OnDisconnect, String)| {
        let own: Vec<_> = task_runs.iter().filter(|task_run| task_run.service == *name).cloned().collect();
        let longest_ms = overlaps(&own, now_ms).iter().map(|overlap| overlap.ms).max();
        (on_disconnect.as_str(), longest_ms.unwrap_or(0) as f64)
    };
    services.iter().map(longest).collect()
}

/// Returns the task runs of the drill's services that started or ended since the start of the repetition, with the
/// `on_disconnect` option of their service.
pub fn notable(
    task_runs: Vec<TaskRun>,
    services: &[(OnDisconnect, String)],
    began_ms: u64,
) -> Vec<(&'static str, TaskRun)> {
    let is_news =
        |task_run: &TaskRun| task_run.from_ms >= began_ms || task_run.until_ms.is_some_and(|until| until >= began_ms);
    let word = |task_run: &TaskRun| {
        services.iter().find(|(_, name)| *name == task_run.service).map(|(on_disconnect, _)| on_disconnect.as_str())
    };
    task_runs.into_iter().filter(is_news).filter_map(|task_run| Some((word(&task_run)?, task_run))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task_run(node: &str, from_ms: u64, until_ms: Option<u64>) -> TaskRun {
        TaskRun { service: "one".into(), slot: 1, node: node.into(), task: format!("t{from_ms}"), from_ms, until_ms }
    }

    fn judged(on_disconnect: OnDisconnect, exemptions: &Exemptions, task_runs: &[TaskRun]) -> Vec<String> {
        check_task_runs(task_runs, exemptions, &[(on_disconnect, "one".into())], 100, 900)
    }

    #[test]
    fn a_task_that_ends_or_moves_unnecessarily_is_a_violation() {
        let none = Exemptions::default();
        assert_eq!(judged(OnDisconnect::Keep, &none, &[task_run("w1", 0, None)]), Vec::<String>::new());
        assert_eq!(
            judged(OnDisconnect::Keep, &none, &[task_run("w1", 0, Some(200))]),
            ["one.1 on w1 (t0) ended unnecessarily"]
        );
        let moved = [task_run("w1", 0, None), task_run("w2", 300, None)];
        assert_eq!(
            judged(OnDisconnect::Keep, &none, &moved),
            ["one.1 on w2 (t300) was started unnecessarily while one.1 on w1 (t0) was running"]
        );
        let lost = Exemptions { lost_nodes: vec!["w1".into()], ..Exemptions::default() };
        assert_eq!(judged(OnDisconnect::Keep, &lost, &moved), Vec::<String>::new());
        let stopped = Exemptions { may_stop: vec![OnDisconnect::Stop], ..Exemptions::default() };
        assert_eq!(
            judged(OnDisconnect::Stop, &stopped, &[task_run("w1", 0, Some(200)), task_run("w1", 300, None)]),
            Vec::<String>::new()
        );
    }

    #[test]
    fn two_instances_are_a_violation_unless_the_service_allows_them() {
        let lost = Exemptions { lost_nodes: vec!["w1".into()], ..Exemptions::default() };
        let both = [task_run("w1", 0, Some(400)), task_run("w2", 300, None)];
        assert_eq!(judged(OnDisconnect::Keep, &lost, &both), Vec::<String>::new());
        for on_disconnect in [OnDisconnect::Stop, OnDisconnect::Isolated] {
            assert!(judged(on_disconnect, &lost, &both)[0].contains("were both alive for 100 ms"));
        }
        let together = Exemptions { may_double_isolated: true, ..lost };
        assert_eq!(judged(OnDisconnect::Isolated, &together, &both), Vec::<String>::new());
        assert_eq!(judged(OnDisconnect::Stop, &together, &both).len(), 1);
    }

    #[test]
    fn instances_are_counted_by_service_except_kept_ones_on_lost_nodes() {
        let both = [TaskRun { slot: 2, ..task_run("w1", 0, Some(400)) }, task_run("w2", 300, None)];
        let count = |on_disconnect, lost: &str, limit| {
            let exemptions = Exemptions { lost_nodes: vec![lost.into()], ..Exemptions::default() };
            check_instances(&both, &exemptions, (on_disconnect, "one"), limit, 100).len()
        };
        assert_eq!(count(OnDisconnect::Stop, "w1", 1), 1);
        assert_eq!(count(OnDisconnect::Isolated, "w1", 1), 1);
        assert_eq!(count(OnDisconnect::Keep, "w3", 1), 1);
        assert_eq!(count(OnDisconnect::Keep, "w1", 1), 0);
        assert_eq!(count(OnDisconnect::Stop, "w1", 2), 0);
    }

    #[test]
    fn kept_tasks_are_checked_only_while_their_node_was_isolated() {
        let task_runs = [task_run("w1", 0, Some(200)), task_run("w2", 0, Some(300)), task_run("w1", 1, Some(500))];
        let found = ended_between(&task_runs, "one", &["w1".into()], (100, 400));
        assert_eq!(found, ["one.1 on w1 (t0) ended while its node was isolated, but must keep running"]);
    }
}
