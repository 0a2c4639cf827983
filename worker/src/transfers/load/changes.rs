//! Notices a load that has written nothing into its volume.

use std::fs::DirEntry;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::transfers::file_search;
use crate::transfers::job::{Error, Job, blocking};

/// A volume may have millions of files.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// Fails after a plain tar. Another command may have passed the dump to a server that has not written it yet.
pub(super) async fn check(job: &Job<'_>, name: &str, command: &[String], since_unix_s: i64) -> Result<(), Error> {
    // A bound directory may be on a server with another clock.
    let volume = job.machine.volumes().find_volume(name).await.unwrap_or_default();
    let Some(dir) = volume.and_then(|volume| volume.dir) else { return Ok(()) };
    let deadline = Instant::now() + TIME_LIMIT;
    let may_be_new =
        move |entry: &DirEntry| Ok(Instant::now() >= deadline || entry.metadata()?.ctime() >= since_unix_s);
    // Files that cannot be read say nothing against the load.
    if !blocking(move || Ok(file_search::find(&dir, may_be_new)?)).await.is_ok_and(|found| found.is_none()) {
        return Ok(());
    }
    if command.first().is_some_and(|program| Path::new(program).ends_with("tar")) {
        return Err(Error::permanent(format!(
            "the load has changed no file in {name}, so tar has unpacked the dump elsewhere or not at all; repeat the restore with a \
             --load that has the right directory after `-C`, which is `/` for a dump of `tar -c /data`"
        )));
    }
    job.warn(&format!(
        "the load has changed no file in {name}; unless a server has the data in memory or elsewhere, check where the load command writes"
    ));
    Ok(())
}
