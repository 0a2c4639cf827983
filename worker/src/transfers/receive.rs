//! The receiving side of a move: passes next to the running tasks until little is left, then one without them, and the commit.

mod left_backups;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use goat_core::model::transfer::TransferPhase;
use goat_proto::v1::{FileParts, FileRange, ReadRequest, ReceiveOrder, TransferOrder, TreeEntry, VolumeSelection};
use goat_tree_copy::{MAX_ENTRIES, Pass, Receiver, Tree, Writers};
use prost::Message;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::job::{Error, Job, blocking, life_of, log_step};
use super::source::{PERMANENT, REQUEST_BYTES};
use super::source_client::{Client, connect};
use super::staging::{self, Staged};
use super::{mapped_owners, redis_files, space};
use crate::resources::disk::DiskSpace;

/// Time limit for one message. The first one may wait for a sync of the sender's disk.
const STALL: Duration = Duration::from_secs(120);
const MAX_PASSES: u32 = 5;
/// After a pass that is this short, the tasks are stopped for the last one.
const SHORT_PASS: Duration = Duration::from_secs(1);
const QUEUE: usize = 8;

/// The known content of the files in the staging volume, by the numbers of the volumes.
#[derive(Debug, Default)]
pub(super) struct VolumeReceiver {
    receivers: BTreeMap<usize, Receiver>,
}

async fn within<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Error> {
    let result = timeout(STALL, call).await.unwrap_or_else(|_| Err(Status::unavailable("no answer in time")));
    result.map_err(|status| Error {
        text: format!("the source: {}", status.message()),
        is_permanent: status.code() == PERMANENT,
    })
}

impl VolumeReceiver {
    pub async fn run(
        &mut self,
        job: &Job<'_>,
        order: &TransferOrder,
        source: &ReceiveOrder,
        phase: TransferPhase,
    ) -> Result<(), Error> {
        let mut client = connect(job, &source.sender_address)?;
        if phase == TransferPhase::Preparing {
            left_backups::warn(job, &source.last_backups).await;
            self.prepare(job, order, &mut client).await
        } else {
            self.finish(job, order, &mut client).await
        }
    }

    async fn prepare(&mut self, job: &Job<'_>, order: &TransferOrder, client: &mut Client) -> Result<(), Error> {
        for name in &order.volumes {
            staging::check_replaceable(job, order, name).await?;
            if let Some(user) = job.machine.volumes().users_of(name).await?.first() {
                return Err(Error::permanent(format!(
                    "the volume {name} of the target is in use by the container {}",
                    user.name
                )));
            }
            staging::warn_of_undeletable(job, name).await?;
        }
        staging::pin(job).await;
        job.fetch_images(order).await?;
        let mut last = Duration::MAX;
        for number in 1..=MAX_PASSES {
            let began = Instant::now();
            for (at, name) in order.volumes.iter().enumerate() {
                job.note(format!("{name}, pass {number}"));
                self.pass(job, client, (at, name), Writers::Running).await?;
            }
            // A further pass helps only as long as they get shorter.
            if began.elapsed() < SHORT_PASS || began.elapsed() > last / 2 {
                break;
            }
            last = began.elapsed();
        }
        for (at, name) in order.volumes.iter().enumerate() {
            let staged = Staged::open(job, at).await?;
            staged.check_loses_no_backup(job, order, name).await?;
            mapped_owners::check(job, name, &staged.dir).await?;
            redis_files::check_room_for_dump(name, &staged.dir)?;
        }
        Ok(())
    }

    async fn finish(&mut self, job: &Job<'_>, order: &TransferOrder, client: &mut Client) -> Result<(), Error> {
        // Complete all volumes before the first commit, so that a failed pass replaces none.
        let mut complete = Vec::new();
        for (at, name) in order.volumes.iter().enumerate() {
            let staged = Staged::open(job, at).await?;
            let mut labels = HashMap::new();
            if !staged.is_committed()? {
                job.note(format!("{name}, last pass"));
                labels = self.pass(job, client, (at, name), Writers::Stopped).await?;
                staged.set_complete(name, String::new(), life_of(order, name)).await?;
                log_step(job.id, "mark");
            }
            complete.push((staged, name, labels));
        }
        // The directories are about to become those of the volumes.
        self.receivers.clear();
        for (staged, name, labels) in complete {
            staged.commit(job, order, name, labels).await?;
        }
        Ok(())
    }

    /// Makes one pass over a volume, and returns its labels. After an error, the next pass reads the staged files again.
    async fn pass(
        &mut self,
        job: &Job<'_>,
        client: &mut Client,
        (at, name): (usize, &str),
        writers: Writers,
    ) -> Result<HashMap<String, String>, Error> {
        let selection = VolumeSelection {
            transfer_id: job.id.to_string(),
            volume: name.into(),
            is_final: writers == Writers::Stopped,
        };
        let (entries, labels) = scan(job, client, selection.clone()).await?;
        let dir = Staged::open(job, at).await?.dir;
        let known = self.receivers.remove(&at);
        let (to_sender, ranges) = oneshot::channel();
        let (to_writer, mut parts) = mpsc::channel(QUEUE);
        let (counter, mut bytes) = watch::channel((0, 0));
        let write = blocking(move || {
            std::fs::create_dir_all(&dir)?;
            let mut receiver = match known {
                Some(receiver) => receiver,
                None => Receiver::new(Tree::open(&dir)?),
            };
            let disk = Tree::open(&dir)?;
            // The first pass creates all entries at once. A later one has most of its inodes already.
            if std::fs::read_dir(&dir)?.next().is_none()
                && let Some(inodes) = DiskSpace::measure(&dir)
            {
                check_inodes(inodes, &entries)?;
            }
            let pass = receiver.prepare(entries, writers)?;
            space::check(&disk, pass.growth_bytes)?;
            // The other side is gone only if the pass was given up.
            let _ = to_sender.send(pass.ranges().cloned().collect::<Vec<_>>());
            write_parts(pass, &disk, &mut parts, &counter).map(|()| receiver)
        });
        let read = async {
            let Ok(ranges) = ranges.await else { return Ok(()) };
            read(client, selection, ranges, to_writer).await
        };
        let count = async {
            while bytes.changed().await.is_ok() {
                let (done_bytes, total_bytes) = *bytes.borrow_and_update();
                job.set_bytes(done_bytes, total_bytes);
            }
        };
        let (written, read, ()) = tokio::join!(write, read, count);
        // If the source has failed, the writer only knows that files are missing.
        read?;
        self.receivers.insert(at, written?);
        log_step(job.id, "pass");
        Ok(labels)
    }
}

/// Refuses entries that would leave less than 1 % of the inodes to the node's tasks.
fn check_inodes(disk: DiskSpace, entries: &[TreeEntry]) -> Result<(), Error> {
    let needed = entries.iter().filter(|entry| entry.same_as.is_empty()).count() as u64;
    let reserve = disk.total_inodes / 100;
    if disk.total_inodes == 0 || needed + reserve <= disk.free_inodes {
        return Ok(());
    }
    Err(Error::permanent(format!(
        "the target has too few inodes: {needed} and a reserve of {reserve} are needed, and {} are free; delete files, or choose another node",
        disk.free_inodes
    )))
}

fn write_parts(
    mut pass: Pass<'_>,
    disk: &Tree,
    parts: &mut mpsc::Receiver<FileParts>,
    counter: &watch::Sender<(u64, u64)>,
) -> Result<(), Error> {
    counter.send_replace((0, pass.changed_bytes));
    while let Some(FileParts { parts }) = parts.blocking_recv() {
        // Tasks and other transfers may have taken the space since the check of the whole pass.
        if space::check(disk, 0).is_err() {
            space::check(disk, pass.changed_bytes.saturating_sub(pass.written_bytes))?;
        }
        parts.into_iter().filter_map(|part| part.part).try_for_each(|part| pass.write(part))?;
        counter.send_replace((pass.written_bytes, pass.changed_bytes));
    }
    Ok(pass.finish()?)
}

async fn scan(
    job: &Job<'_>,
    client: &mut Client,
    selection: VolumeSelection,
) -> Result<(Vec<TreeEntry>, HashMap<String, String>), Error> {
    let mut messages = within(client.scan(selection)).await?.into_inner();
    let mut entries = Vec::new();
    let mut labels = HashMap::new();
    while let Some(message) = within(messages.message()).await? {
        if !message.warning.is_empty() {
            job.warn(&message.warning);
        }
        entries.extend(message.entries);
        labels.extend(message.labels);
        if entries.len() + labels.len() > MAX_ENTRIES {
            return Err(Error::permanent(format!(
                "the volume has more than {MAX_ENTRIES} files; use a backup and a restore"
            )));
        }
    }
    Ok((entries, labels))
}

/// Passes the parts of the ranges to the writer, until all have arrived or the writer has failed.
async fn read(
    client: &mut Client,
    selection: VolumeSelection,
    ranges: Vec<FileRange>,
    writer: mpsc::Sender<FileParts>,
) -> Result<(), Error> {
    let mut requests = vec![ReadRequest { selection: Some(selection), ranges: Vec::new() }];
    let mut bytes = REQUEST_BYTES;
    for range in ranges {
        if bytes >= REQUEST_BYTES {
            bytes = 0;
            requests.push(ReadRequest::default());
        }
        bytes += range.encoded_len();
        requests.last_mut().expect("there is a first one").ranges.push(range);
    }
    let mut messages = within(client.read(futures::stream::iter(requests))).await?.into_inner();
    while let Some(parts) = within(messages.message()).await? {
        if writer.send(parts).await.is_err() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_needs_an_inode_for_each_file_and_leaves_a_reserve() {
        let mut entries = vec![TreeEntry::default(); 51];
        entries[50].same_as = "first".into();
        let fits = |total_inodes, free_inodes| {
            check_inodes(DiskSpace { total_inodes, free_inodes, ..DiskSpace::default() }, &entries).is_ok()
        };
        assert_eq!([fits(1_000, 60), fits(1_000, 59), fits(0, 0)], [true, false, true]);
    }
}
