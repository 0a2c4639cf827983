//! Rules for the files that tasks write to their volumes. Each task appends its id again and again.
//!
//! - **One writer.** The records of two tasks in one file never alternate.
//! - **No silent empty start.** A file only grows, and the data of a volume is on one node.

use std::collections::{BTreeMap, BTreeSet};

/// The text of the file in each volume, by volume and node.
pub type VolumeFiles = BTreeMap<(String, String), String>;

/// The mark of a task's last record if the task has done all its work.
const DONE: &str = "ok";

/// Returns the task and the mark of each record.
fn records(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.split_once(' '))
}

/// Returns the tasks that have written a record, and whether each has done all its work.
pub fn writers(files: &VolumeFiles) -> BTreeMap<&str, bool> {
    files.values().flat_map(|text| records(text)).map(|(task, mark)| (task, mark == DONE)).collect()
}

/// Checks the files, and compares them with their earlier contents.
pub fn check(earlier: &VolumeFiles, files: &VolumeFiles) -> Vec<String> {
    let mut violations = Vec::new();
    for (key @ (volume, node), before) in earlier {
        if !files.get(key).is_some_and(|text| text.starts_with(before)) {
            violations.push(format!("records in the volume {volume} on {node} were lost"));
        }
    }
    let mut homes = BTreeMap::new();
    for ((volume, node), text) in files {
        if let Some(other) = homes.insert(volume, node) {
            violations.push(format!("a task started with an empty volume: {volume} has data on {other} and on {node}"));
        }
        let mut turns: Vec<&str> = records(text).map(|(task, _)| task).collect();
        turns.dedup();
        let mut seen = BTreeSet::new();
        if let Some(at) = turns.iter().position(|task| !seen.insert(task)) {
            violations.push(format!("{} and {} wrote to {volume} on {node} at once", turns[at], turns[at - 1]));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(on_nodes: &[(&str, &str)]) -> VolumeFiles {
        on_nodes.iter().map(|(node, text)| (("db".into(), (*node).into()), (*text).into())).collect()
    }

    #[test]
    fn tasks_may_write_one_after_the_other_but_not_in_turns() {
        let none = VolumeFiles::new();
        assert!(check(&none, &files(&[("w1", "a up\na up\nb up\nb ok\n")])).is_empty());
        assert_eq!(check(&none, &files(&[("w1", "a up\nb up\na up\n")])), ["a and b wrote to db on w1 at once"]);
    }

    #[test]
    fn data_that_is_gone_or_on_a_second_node_is_a_violation() {
        let before = files(&[("w1", "a up\n")]);
        assert!(check(&before, &files(&[("w1", "a up\nb up\n")])).is_empty());
        for after in [files(&[]), files(&[("w1", "b up\n")])] {
            assert_eq!(check(&before, &after), ["records in the volume db on w1 were lost"]);
        }
        assert_eq!(
            check(&before, &files(&[("w1", "a up\n"), ("w2", "b up\n")])),
            ["a task started with an empty volume: db has data on w1 and on w2"]
        );
    }

    #[test]
    fn a_task_has_done_its_work_after_its_last_record() {
        assert_eq!(writers(&files(&[("w1", "a up\nb up\nb ok\n")])), [("a", false), ("b", true)].into());
    }
}
