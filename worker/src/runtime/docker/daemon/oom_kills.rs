//! Finds the OOM kills in containers by the kernel's log, since Docker does not report all of them.
//!
//! containerd watches a container's memory only from shortly after its start, and sends the event of a kill independently of the
//! exit's. On a busy machine that event is late or lost, and `OOMKilled` stays false (containerd/containerd#8180, #8893). The control
//! group's counter is no help: the group is deleted before Docker reports the exit.
//!
//! The kernel logs the victim's control group before it sends the signal, with cgroup v1 and v2, so the record exists when the exit
//! is known. It logs at most 10 kills in 5 s that way, and the log is only for root outside of a container. Docker's report
//! therefore still counts.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use parking_lot::Mutex;
use tracing::{debug, warn};

use super::proc_scan::container_ids;

const KERNEL_LOG: &str = "/dev/kmsg";
/// Each read returns one record, and fails if it does not fit.
const MAX_RECORD_BYTES: usize = 8 << 10;
/// Priorities from this one on belong to lines that programs have written.
const FIRST_USER_PRIORITY: u32 = 8;
/// Time after which a kill does not explain an exit any more.
const RELEVANT: Duration = Duration::from_secs(3_600);

/// The OOM kills since this value was created.
#[derive(Debug)]
pub(crate) struct OomKills {
    /// `None` if this process may not read the log.
    log: Option<File>,
    /// The containers, each with the time at which its last kill was read.
    containers: Mutex<HashMap<String, Instant>>,
}

impl OomKills {
    pub(crate) fn open() -> Self {
        let log = open_at_end().inspect_err(|error| debug!(%error, "only Docker will report OOM kills")).ok();
        Self { log, containers: Mutex::default() }
    }

    /// Whether the kernel has recently killed a process of the container because memory ran out.
    pub(crate) fn contains(&self, container_id: &str) -> bool {
        self.read_new_records();
        self.containers.lock().contains_key(container_id)
    }

    /// Does not block. Must be called regularly, since the kernel overwrites old records.
    pub(crate) fn read_new_records(&self) {
        let Some(mut log) = self.log.as_ref() else { return };
        // Locked while reading, so that no caller misses a record that another one has just taken.
        let mut containers = self.containers.lock();
        containers.retain(|_, read_at| read_at.elapsed() <= RELEVANT);
        let mut buffer = [0; MAX_RECORD_BYTES];
        loop {
            match log.read(&mut buffer) {
                Ok(0) => return,
                Ok(bytes) => {
                    let record = String::from_utf8_lossy(&buffer[..bytes]);
                    let victims = victim_cgroup(&record).into_iter().flat_map(container_ids);
                    containers.extend(victims.map(|id| (id.to_owned(), Instant::now())));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                // After records were overwritten, the next read returns the oldest one that is left.
                Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::Interrupted) => {}
                Err(error) => return warn!(%error, "the kernel's log could not be read"),
            }
        }
    }
}

fn open_at_end() -> io::Result<File> {
    let mut log = File::options().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(KERNEL_LOG)?;
    log.seek(SeekFrom::End(0))?;
    Ok(log)
}

/// Returns the control group of the killed process, if the record is that of an OOM kill. A record is
/// `PRIORITY,NUMBER,TIME,FLAGS;TEXT`.
fn victim_cgroup(record: &str) -> Option<&str> {
    let (prefix, text) = record.split_once(';')?;
    let priority: u32 = prefix.split(',').next()?.parse().ok()?;
    if priority >= FIRST_USER_PRIORITY {
        return None;
    }
    // `oom_memcg` and `cpuset` describe the process that needed the memory, which may be in another container.
    text.strip_prefix("oom-kill:")?.split(',').find_map(|field| field.strip_prefix("task_memcg="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_victims_container_is_found_under_both_versions_of_control_groups() {
        let victim = "a".repeat(64);
        let other = "b".repeat(64);
        let found = |priority: u32, text: String| {
            let record = format!("{priority},812,5140900,-;{text},task=tail,pid=38287,uid=0\n");
            victim_cgroup(&record).into_iter().flat_map(container_ids).collect::<String>()
        };
        let limit = "oom-kill:constraint=CONSTRAINT_MEMCG,nodemask=(null),cpuset=/,mems_allowed=0";
        for group in [format!("/docker/{victim}"), format!("/system.slice/docker-{victim}.scope")] {
            assert_eq!(found(6, format!("{limit},oom_memcg={group},task_memcg={group}")), victim);
            let machine = format!("oom-kill:constraint=CONSTRAINT_NONE,nodemask=(null),cpuset={other},mems_allowed=0");
            assert_eq!(found(6, format!("{machine},global_oom,task_memcg={group}")), victim);
            assert_eq!(found(14, format!("{limit},task_memcg={group}")), "", "a program has written it");
            assert_eq!(found(6, format!("audit: name=oom-kill:,task_memcg={group}")), "");
        }
    }
}
