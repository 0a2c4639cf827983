//! Rules for the files that tasks write to their volumes. Each task appends its id again and again.
//!
//! - **One writer.** The records of two tasks in one file never alternate.
//! - **No silent empty start.** A file only grows. The copies that moves have left are beginnings of it.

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
    let newest = |volume: &String| files.iter().filter(|(key, _)| key.0 == *volume).max_by_key(|(_, text)| text.len());
    for ((volume, node), before) in earlier {
        if !newest(volume).is_some_and(|(_, text)| text.starts_with(before)) {
            violations.push(format!("records in the volume {volume} on {node} were lost"));
        }
    }
    for ((volume, node), text) in files {
        if let Some(((_, other), _)) = newest(volume).filter(|(_, newest)| !newest.starts_with(text)) {
            violations
                .push(format!("a task started with an empty or old volume: {volume} differs on {node} and {other}"));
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
    fn data_that_is_gone_or_differs_on_a_second_node_is_a_violation() {
        let before = files(&[("w1", "a up\n")]);
        assert!(check(&before, &files(&[("w1", "a up\nb up\n")])).is_empty());
        for after in [files(&[]), files(&[("w1", "b up\n")])] {
            assert_eq!(check(&before, &after), ["records in the volume db on w1 were lost"]);
        }
        assert!(check(&before, &files(&[("w1", "a up\n"), ("w2", "a up\nb up\n")])).is_empty(), "it has moved");
        for wrong in ["b up\nb up\nb up\n", "a up\nb up\nb up\n"] {
            assert_eq!(
                check(&VolumeFiles::new(), &files(&[("w1", "a up\na ok\n"), ("w2", wrong)])),
                ["a task started with an empty or old volume: db differs on w1 and w2"]
            );
        }
    }

    #[test]
    fn a_task_has_done_its_work_after_its_last_record() {
        assert_eq!(writers(&files(&[("w1", "a up\nb up\nb ok\n")])), [("a", false), ("b", true)].into());
    }
}
