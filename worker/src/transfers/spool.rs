//! A file between a dump command and restic, so that the command's output is read even while restic reads nothing.
//!
//! Two seconds after a command has ended, Docker drops the output that nobody has read, and still reports exit code 0. The file has
//! no name, and the parts that restic has got are given back to the disk.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use goat_tree_copy::Tree;
use rustix::fs::{FallocateFlags, fallocate};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::Instant;

use super::job::{Error, blocking};
use super::space;

const PART_BYTES: u64 = 1 << 20;
/// More than the pipes and the socket between a command and the agent hold. So much may also wait on a disk that is almost full.
const IN_TRANSIT_BYTES: u64 = 16 << 20;
/// Half of the time that Docker waits.
const SAFE_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, Default)]
struct Positions {
    written: u64,
    passed_on: u64,
    /// The position at which the writer has last waited so long that Docker may have dropped output.
    stalled_at: Option<u64>,
    is_complete: bool,
}

#[derive(Debug)]
pub(super) struct Spool {
    file: Arc<File>,
    disk: Tree,
    positions: watch::Sender<Positions>,
}

/// Names the disk, since users would look for the cause in the store.
fn unwritable(error: std::io::Error) -> Error {
    let error = Error::from(error);
    let remedy = "make room there, or save the files with `goatctl volume export`";
    Error { text: format!("the dump cannot wait in the worker's data directory: {}; {remedy}", error.text), ..error }
}

impl Spool {
    pub fn new(dir: &Path) -> Result<Self, Error> {
        Ok(Self {
            file: Arc::new(tempfile::tempfile_in(dir).map_err(unwritable)?),
            disk: Tree::open(dir)?,
            positions: Default::default(),
        })
    }

    /// Waits for the reader only if the disk is almost full.
    pub async fn append(&self, data: Bytes) -> Result<(), Error> {
        let began = Instant::now();
        let has_room =
            |at: &Positions| at.written - at.passed_on < IN_TRANSIT_BYTES || space::check(&self.disk, 0).is_ok();
        let offset = self.wait_for(has_room).await.written;
        let has_stalled = began.elapsed() >= SAFE_WAIT;
        let length = data.len() as u64;
        let file = self.file.clone();
        blocking(move || file.write_all_at(&data, offset).map_err(unwritable)).await?;
        self.positions.send_modify(|at| {
            at.written += length;
            at.stalled_at = has_stalled.then_some(offset).or(at.stalled_at);
        });
        Ok(())
    }

    /// Fails if a wait for the reader may have cost the end of the input.
    pub fn check_end(&self) -> Result<(), Error> {
        let Positions { written, stalled_at, .. } = *self.positions.borrow();
        if stalled_at.is_some_and(|offset| written - offset < IN_TRANSIT_BYTES) {
            return Err(Error::permanent(
                "the dump may lack its end, since the store was slow and the disk of the worker's data directory is full; make room there",
            ));
        }
        Ok(())
    }

    /// Ends the input.
    pub fn complete(&self) {
        self.positions.send_modify(|at| at.is_complete = true);
    }

    /// Writes all input to a program. Never returns if that program ends first, since only it can say why.
    pub async fn pass_on(&self, output: &mut (impl AsyncWrite + Unpin)) -> Result<(), Error> {
        loop {
            let Positions { written, passed_on, .. } =
                self.wait_for(|at| at.is_complete || at.passed_on < at.written).await;
            let length = (written - passed_on).min(PART_BYTES);
            if length == 0 {
                return Ok(());
            }
            let file = self.file.clone();
            let part = blocking(move || {
                let mut part = vec![0; length as usize];
                file.read_exact_at(&mut part, passed_on)?;
                // Only whole blocks are freed. A file system without holes keeps the space until the end.
                let start = passed_on - passed_on % PART_BYTES;
                let _ = fallocate(
                    &*file,
                    FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                    start,
                    passed_on + length - start,
                );
                Ok(part)
            });
            if output.write_all(&part.await?).await.is_err() {
                return std::future::pending().await;
            }
            self.positions.send_modify(|at| at.passed_on += length);
        }
    }

    async fn wait_for(&self, is_reached: impl FnMut(&Positions) -> bool) -> Positions {
        *self.positions.subscribe().wait_for(is_reached).await.expect("this value has the sender")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_input_is_taken_before_any_is_read_and_arrives_in_order() {
        let dir = tempfile::tempdir().expect("a directory");
        let spool = Spool::new(dir.path()).expect("a file");
        let input: Vec<u8> = (0..3_000_000_u32).map(|number| (number % 251) as u8).collect();
        for part in input.chunks(70_001) {
            spool.append(Bytes::copy_from_slice(part)).await.expect("the disk has room");
        }
        spool.check_end().expect("it has not waited");
        spool.complete();
        let mut output = Vec::new();
        spool.pass_on(&mut output).await.expect("it is read");
        assert!(output == input);
    }
}
