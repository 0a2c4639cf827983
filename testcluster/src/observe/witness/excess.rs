//! Counts the instances of a service, whatever their slots. An instance counts until it has ended. Pure functions.

use super::TaskRun;

/// The start of an instance after which its service had more instances than it may have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Excess<'a> {
    /// Unix time of the start.
    pub at_ms: u64,
    /// All instances that were running then, including the new one.
    pub alive: Vec<&'a TaskRun>,
    pub limit: usize,
}

impl Excess<'_> {
    pub fn describe(&self) -> String {
        let alive: Vec<_> = self.alive.iter().map(|task_run| task_run.describe()).collect();
        format!("{} instances ran at once, but at most {} may: {}", alive.len(), self.limit, alive.join(", "))
    }
}

/// Returns each start of an instance of the service that exceeded the limit. `limit_at` returns the replicas plus the
/// requested surge at a Unix time.
pub fn excesses<'a>(task_runs: &'a [TaskRun], service: &str, limit_at: impl Fn(u64) -> usize) -> Vec<Excess<'a>> {
    let own = || task_runs.iter().filter(|task_run| task_run.service == service);
    let mut starts: Vec<u64> = own().map(|task_run| task_run.from_ms).collect();
    starts.sort_unstable();
    starts.dedup();
    let at_start = |at_ms| {
        let alive = own().filter(|task_run| task_run.is_alive_at(at_ms)).collect();
        Excess { at_ms, alive, limit: limit_at(at_ms) }
    };
    starts.into_iter().map(at_start).filter(|excess| excess.alive.len() > excess.limit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task_run(slot: u32, from_ms: u64, until_ms: Option<u64>) -> TaskRun {
        TaskRun { service: "db".into(), slot, node: "w1".into(), task: format!("t{from_ms}"), from_ms, until_ms }
    }

    #[test]
    fn an_instance_in_another_slot_counts_until_it_has_ended() {
        let overlapping = [task_run(2, 0, Some(101)), task_run(1, 100, None)];
        let found: Vec<_> = excesses(&overlapping, "db", |_| 1).iter().map(Excess::describe).collect();
        assert_eq!(found, ["2 instances ran at once, but at most 1 may: db.2 on w1 (t0), db.1 on w1 (t100)"]);
        assert_eq!(excesses(&[task_run(2, 0, Some(100)), task_run(1, 100, None)], "db", |_| 1), []);
        assert_eq!(excesses(&overlapping, "web", |_| 0), []);
    }

    #[test]
    fn the_limit_at_the_time_of_a_start_applies() {
        let task_runs = [task_run(1, 0, None), task_run(2, 100, Some(300)), task_run(2, 400, None)];
        let found = excesses(&task_runs, "db", |at_ms| if at_ms < 200 { 2 } else { 1 });
        assert_eq!(found.iter().map(|excess| excess.at_ms).collect::<Vec<_>>(), [400]);
    }
}
