//! Notices that a volume has gone back to an older image of its disk, which has the same life, or that the managers have gone back
//! to a time before a failed load.
//!
//! The record next to the volume goes back with the disk, and the tags in the store do not. A tag is made only from a record that is
//! on the disk, so nothing else puts the store ahead. A missing record or tag stops no backup.

use goat_core::model::backup::empty_start_text;
use goat_core::model::{LifeId, NodeId};
use tracing::warn;

use crate::transfers::job::{Error, Job, blocking};
use crate::transfers::restic::snapshot::{Origin, Snapshot, copy_tags, use_tag};

/// Counts an attempt at a backup, and returns all its tags.
pub(super) async fn count_backup(job: &Job<'_>, name: &str, origin: &Origin<'_>) -> Result<String, Error> {
    let Some(volume) = job.machine.volumes().find_volume(name).await? else { return Ok(origin.tags()) };
    let mut tags = vec![origin.tags()];
    let cluster = origin.cluster.clone();
    blocking(move || {
        tags.extend(volume.last_use(&cluster).map(use_tag));
        if let Some(copy) = volume.count_backup() {
            tags.extend(copy_tags(&copy.id, copy.backups, &copy.former_ids));
        }
        Ok(tags.join(","))
    })
    .await
}

/// Gives a new life to a copy that is older than one of its backups, and refuses to save it without a user's word.
pub(super) async fn check(job: &Job<'_>, name: &str, origin: &Origin<'_>, earlier: &[Snapshot]) -> Result<(), Error> {
    let volumes = job.machine.volumes();
    let Some(volume) = volumes.find_volume(name).await? else { return Ok(()) };
    // A rehearsal in another cluster may run on a clone of this disk.
    let own: Vec<&Snapshot> = earlier.iter().filter(|it| it.is_continued_by(origin)).collect();
    // A new cluster on an old machine may have found the copy that a move of the former one had left.
    let newest = own.last().copied().or_else(|| earlier.iter().rfind(|it| it.stored().life == origin.life));
    let cluster = newest.map(|it| it.stored().cluster).unwrap_or_default();
    let (copy, filled) = blocking(move || Ok((volume.copy_record(), volume.first_user()))).await?;
    let first_use = match &filled {
        Some((filler, first_use)) if *filler == cluster => Some(*first_use),
        // A copy of an earlier cluster is older than all that this one has saved.
        Some(_) if !own.is_empty() => Some(0),
        _ => None,
    };
    // A confirmation also holds if the node could record nothing.
    let last_confirmed = own.iter().rposition(|it| it.stored().is_confirmed).unwrap_or(0);
    let is_ahead = |it: &Snapshot| copy.as_ref().is_some_and(|copy| it.is_ahead_of(&copy.id, copy.backups));
    let ahead = own[last_confirmed..].iter().copied().rfind(|it| is_ahead(it));
    let id = copy.as_ref().map_or("", |copy| copy.id.as_str());
    let later = backup_of_later_copy(newest.as_slice(), first_use, id, origin.node);
    // A cluster without backups of its own can compare a copy that it has found only with those of others.
    let is_first = own.is_empty() && newest.is_some();
    let found = match (&copy, &filled) {
        (Some(copy), Some((filler, first_use))) if is_first && *filler != origin.cluster => {
            judge_found_copy(earlier, &copy.id, copy.backups, filler, *first_use)
        }
        _ => FoundCopy::Latest,
    };
    let after_leaving = match found {
        FoundCopy::Left => earlier.last(),
        FoundCopy::HasRival if !origin.is_confirmed => return Err(rival_error(name, earlier)),
        FoundCopy::HasRival | FoundCopy::Latest => None,
    };
    let Some(newer) = ahead.or(later).or(after_leaving) else {
        return Ok(());
    };
    warn!(volume = name, backup = newer.id, "a volume is older than its backup, as on an older image of the disk");
    begin_life(job, name, origin).await
}

/// Returns the newest backup if it is of another node's copy, and no transfer has filled this one since. Such a transfer
/// would be later than all tasks that the other copy has had. A reinstalled worker is another node with the same copy.
fn backup_of_later_copy<'a>(
    own: &[&'a Snapshot],
    first_use: Option<u64>,
    copy: &str,
    node: NodeId,
) -> Option<&'a Snapshot> {
    let newest = *own.last()?;
    let is_of_other_copy = newest.is_of_other_node(node) && !newest.is_ahead_of(copy, 0);
    (is_of_other_copy && newest.was_used_after(first_use?)).then_some(newest)
}

/// A copy that another cluster has made, compared with the newest backup of whichever life and cluster.
#[derive(Debug, PartialEq, Eq)]
enum FoundCopy {
    Latest,
    /// The data has gone on without it.
    Left,
    /// A third cluster has saved its own copy. Only a user knows which of the two was a rehearsal, or came later.
    HasRival,
}

/// `filler` is the cluster that has made the copy, at the version `first_use`.
fn judge_found_copy(earlier: &[Snapshot], copy: &str, backups: u64, filler: &str, first_use: u64) -> FoundCopy {
    let Some(newest) = earlier.last() else { return FoundCopy::Latest };
    if newest.is_ahead_of(copy, backups) {
        FoundCopy::Left
    } else if !newest.is_of_other_copy(copy) {
        FoundCopy::Latest
    } else if newest.stored().cluster != filler {
        FoundCopy::HasRival
    } else if newest.was_used_after(first_use) {
        FoundCopy::Left
    } else {
        FoundCopy::Latest
    }
}

fn rival_error(name: &str, earlier: &[Snapshot]) -> Error {
    let id = earlier.last().map_or("", |newest| &newest.id);
    Error::permanent(format!(
        "the newest backup, {id:.8}, is of another cluster than the one that has left {name} on this disk, and either may be newer; \
         if this data is the latest, keep it with `goatctl volume backup {name} --confirm`; otherwise save it with `goatctl volume \
         export`, and run `goatctl volume restore {name} --force --backup {id:.8}`"
    ))
}

/// Refuses to save the data of a load that has not succeeded without a user's word, whatever the managers know of it.
pub(super) async fn check_is_complete(job: &Job<'_>, name: &str, origin: &Origin<'_>) -> Result<(), Error> {
    let Some(volume) = job.machine.volumes().find_volume(name).await? else { return Ok(()) };
    let is_life_known = volume.life == Some(origin.life);
    if !blocking(move || Ok(volume.is_incomplete())).await? {
        return Ok(());
    }
    // The managers have ignored the life of the load. They accept one that this backup begins.
    if !is_life_known {
        return begin_life(job, name, origin).await;
    }
    if origin.is_confirmed { Ok(()) } else { Err(Error::permanent(empty_start_text(name))) }
}

/// Refuses a volume that has begun a life which the managers do not know yet, as after a restart of the node during the backup.
pub(super) async fn check_life(job: &Job<'_>, name: &str, expected: &[String]) -> Result<(), Error> {
    if has_other_life(job, name, expected).await? { Err(Error::permanent(empty_start_text(name))) } else { Ok(()) }
}

/// Lets a user's word end a disagreement about the life, as after a load that was cancelled before the node began it.
pub(super) async fn confirm_life(
    job: &Job<'_>,
    name: &str,
    origin: &Origin<'_>,
    expected: &[String],
) -> Result<(), Error> {
    if origin.is_confirmed && has_other_life(job, name, expected).await? {
        return begin_life(job, name, origin).await;
    }
    Ok(())
}

async fn has_other_life(job: &Job<'_>, name: &str, expected: &[String]) -> Result<bool, Error> {
    let found = job.machine.volumes().find_volume(name).await?.and_then(|volume| volume.life);
    Ok(!expected.is_empty() && found.is_some_and(|life| !expected.contains(&life.to_string())))
}

/// Begins a life, so that the present data displaces no earlier backup.
async fn begin_life(job: &Job<'_>, name: &str, origin: &Origin<'_>) -> Result<(), Error> {
    // The record stays, so each backup ends here until the managers know the new life.
    let begun = job.machine.volumes().set_life(name, LifeId::beginning_with(job.id.bits(), name), None).await;
    if !origin.is_confirmed {
        return Err(Error::permanent(empty_start_text(name)));
    }
    match begun.map_err(Error::from) {
        // The next attempts wait in `substitutes::check`.
        Ok(()) => Err(Error::passing(format!("the managers do not know yet that {name} has begun a new life"))),
        Err(error) if error.is_permanent => {
            job.warn(&format!("backups with newer data will expire, since no new life could begin: {}", error.text));
            Ok(())
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_found_copy_is_left_if_the_data_has_gone_on_without_it() {
        let backup = |cluster: &str, copy: &str, former: &[String]| -> Snapshot {
            let mut tags = copy_tags(copy, 1, former);
            tags.extend([format!("cluster={cluster}"), use_tag(20)]);
            serde_json::from_value(serde_json::json!({ "id": copy, "time": "", "tags": tags })).expect("it is valid")
        };
        let found = || backup("first", "found", &[]);
        for (case, earlier, first_use, expected) in [
            ("saved last", vec![backup("first", "other", &[]), found()], 10, FoundCopy::Latest),
            ("found by the last cluster", vec![found(), backup("second", "found", &[])], 10, FoundCopy::Latest),
            ("moved here since", vec![backup("first", "other", &[])], 30, FoundCopy::Latest),
            ("restored and never saved", vec![backup("earlier", "other", &[])], 10, FoundCopy::HasRival),
            ("moved away", vec![found(), backup("first", "other", &[])], 10, FoundCopy::Left),
            ("restored elsewhere", vec![found(), backup("second", "other", &[])], 30, FoundCopy::HasRival),
            ("replaced by an import", vec![found(), backup("first", "other", &["found".into()])], 30, FoundCopy::Left),
        ] {
            assert_eq!(judge_found_copy(&earlier, "found", 1, "first", first_use), expected, "{case}");
        }
    }

    #[test]
    fn only_a_copy_that_was_filled_since_continues_the_backups_of_another_node() {
        let [here, there] = [1, 2].map(NodeId::from_bits);
        let backup = |node: NodeId, copy: &str| -> Snapshot {
            let mut tags = copy_tags(copy, 1, &[]);
            tags.extend([format!("node={node}"), use_tag(20)]);
            serde_json::from_value(serde_json::json!({ "id": copy, "time": "", "tags": tags })).expect("it is valid")
        };
        let (old, new) = (backup(here, "left"), backup(there, "moved"));
        for (copy, first_use, is_left) in
            [("left", Some(10), true), ("moved", Some(10), false), ("filled", Some(30), false), ("filled", None, false)]
        {
            assert_eq!(backup_of_later_copy(&[&new], first_use, copy, here).is_some(), is_left, "{copy}");
        }
        assert!(backup_of_later_copy(&[&new, &old], Some(10), "left", here).is_none());
    }
}
