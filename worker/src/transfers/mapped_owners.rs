//! Files that arrive on a node whose Docker maps owners, as with `userns-remap`. They keep the owners of their source, which no container there has.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::file_search::has_entries;
use super::job::{Error, Job, blocking};

/// The rights of others to list and enter a directory.
const OTHERS_READ: u32 = 0o005;

/// Fails if no task could open the staged files of a volume, and warns if none could write them.
pub(super) async fn check(job: &Job<'_>, name: &str, staged: &Path) -> Result<(), Error> {
    // Docker gives a new volume to the root of its containers, which has the lowest of their ids.
    let (staging, staged) = (staged.with_file_name(""), staged.to_owned());
    let read = move || Ok(has_entries(&staged).then_some((staging.metadata()?, staged.metadata())));
    let Some((volume, Ok(files))) = blocking(read).await? else { return Ok(()) };
    if files.uid() >= volume.uid() {
        return Ok(());
    }
    let problem = format!(
        "the files of {name} belong to user {}, but Docker on the target maps the users of tasks to ids from {} on",
        files.uid(),
        volume.uid()
    );
    let remedy =
        "choose a node with the same mapping as their source, or import them with `--owner` and the mapped ids";
    if files.mode() & OTHERS_READ != OTHERS_READ {
        return Err(Error::permanent(format!("{problem}, so no task could read them; {remedy}")));
    }
    job.warn(&format!("{problem}, so tasks have only the rights of others; {remedy}"));
    Ok(())
}
