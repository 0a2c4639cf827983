//! Tells a slow store from one that does not answer.
//!
//! restic's status stands still while it uploads, and most commands have none. The bytes that it reads show downloads, and most uploads,
//! which come from temporary files. An upload to S3 shows only in the bytes that it writes. Those include silent repetitions, so they
//! count only up to the size of the temporary files.

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The bytes between two samples that count as traffic. The renewal of a lock takes fewer.
const MIN_TRAFFIC_BYTES: u64 = 32 << 10;
/// Traffic alone stretches a time limit at most so many times. restic's client for S3 repeats requests without a report.
const MAX_STRETCH: u32 = 15;
/// Time without progress or an answer after which a store is asked again.
const PROBE_INTERVAL: Duration = Duration::from_secs(20);
/// A part of restic's report of a request that it repeats.
const RETRY: &str = "returned error, retrying";
/// A part of each error about a store that does not answer.
pub(super) const SILENT: &str = "has not answered for";
/// A part of the names of the files in the node's `TMPDIR` that restic uploads. Each is open until its upload has ended.
pub(super) const TEMPORARY_PACK: &str = "restic-temp-pack-";

/// The time at which a restic is given up.
#[derive(Debug)]
pub(super) struct Deadline {
    limit: Duration,
    progress_at: Instant,
    traffic_at: Instant,
    /// `None` unless the store is probed. Traffic does not prove that it is there: restic also reads the files that it uploads again.
    answer_at: Option<Instant>,
    /// `None` before the first sample, so that the files which restic reads at its start do not count.
    last: Option<Sample>,
    /// The written bytes that may still count as traffic.
    unsent_bytes: u64,
    /// Whether the traffic may be the same data again.
    has_retried: bool,
}

/// The input and output of a restic, with files, pipes and sockets.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Sample {
    bytes_read: u64,
    bytes_written: u64,
    /// The size of its open temporary files.
    pending_bytes: u64,
}

impl Sample {
    /// Returns `None` if the kernel does not count the bytes.
    pub fn of(process_id: u32) -> Option<Self> {
        let counters = std::fs::read_to_string(format!("/proc/{process_id}/io")).ok()?;
        let counter = |name: &str| counters.lines().find_map(|line| line.strip_prefix(name))?.parse::<u64>().ok();
        let files = std::fs::read_dir(format!("/proc/{process_id}/fd")).into_iter().flatten().flatten();
        let pending_bytes = files
            .map(|file| file.path())
            .filter(|path| path.read_link().is_ok_and(|target| target.to_string_lossy().contains(TEMPORARY_PACK)))
            .map(|path| path.metadata().map_or(0, |metadata| metadata.len()))
            .sum();
        Some(Self { bytes_read: counter("rchar: ")?, bytes_written: counter("wchar: ")?, pending_bytes })
    }
}

/// Probes a store while there is no progress, and notifies `answers` of each success.
pub(super) async fn keep_probing<F: Future<Output = bool>>(
    progress: &Notify,
    answers: &Notify,
    probe: impl Fn() -> F,
) -> Infallible {
    loop {
        let answer = async {
            sleep(PROBE_INTERVAL).await;
            while !probe().await {
                sleep(PROBE_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = progress.notified() => {}
            () = answer => answers.notify_one(),
        }
    }
}

impl Deadline {
    pub fn new(limit: Duration, is_probed: bool, now: Instant) -> Self {
        let answer_at = is_probed.then_some(now);
        Self { limit, progress_at: now, traffic_at: now, answer_at, last: None, unsent_bytes: 0, has_retried: false }
    }

    pub fn at(&self) -> Instant {
        self.silent_at().min(self.progress_at + self.limit * MAX_STRETCH)
    }

    fn silent_at(&self) -> Instant {
        self.answer_at.map_or(self.traffic_at, |at| at.min(self.traffic_at)) + self.limit
    }

    pub const fn add_answer(&mut self, now: Instant) {
        self.answer_at = Some(now);
    }

    pub fn add_errors(&mut self, lines: &[u8]) {
        self.has_retried |= String::from_utf8_lossy(lines).contains(RETRY);
    }

    pub fn add_sample(&mut self, sample: Sample, now: Instant) {
        let Some(before) = self.last.replace(sample) else {
            self.unsent_bytes = sample.pending_bytes;
            return;
        };
        let has_read = sample.bytes_read >= before.bytes_read + MIN_TRAFFIC_BYTES;
        let sent_bytes = sample.bytes_written.saturating_sub(before.bytes_written).min(self.unsent_bytes);
        let has_other_uploads = has_read || sample.pending_bytes != before.pending_bytes;
        self.unsent_bytes = if has_other_uploads { sample.pending_bytes } else { self.unsent_bytes - sent_bytes };
        if (has_read || sent_bytes >= MIN_TRAFFIC_BYTES) && !self.has_retried {
            self.traffic_at = now;
        }
    }

    /// Says what is wrong with the store once the time has ended.
    pub fn problem(&self) -> String {
        if self.at() < self.silent_at() {
            format!("is too slow: restic has reported no progress for {} s", (self.limit * MAX_STRETCH).as_secs())
        } else {
            format!("{SILENT} {} s", self.limit.as_secs())
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// `read_bytes` gets the seconds since the start.
    fn end_of(errors: &str, read_bytes: impl Fn(u64) -> u64) -> String {
        end_of_samples(errors, |seconds| Sample { bytes_read: read_bytes(seconds), ..Sample::default() })
    }

    fn end_of_samples(errors: &str, sample: impl Fn(u64) -> Sample) -> String {
        let start = Instant::now();
        let mut deadline = Deadline::new(Duration::from_secs(120), false, start);
        deadline.add_errors(errors.as_bytes());
        let mut elapsed = SAMPLE_INTERVAL;
        while start + elapsed < deadline.at() {
            deadline.add_sample(sample(elapsed.as_secs()), start + elapsed);
            elapsed += SAMPLE_INTERVAL;
        }
        format!("{}: {}", elapsed.as_secs(), deadline.problem())
    }

    #[test]
    fn the_time_limit_counts_from_the_last_traffic() {
        assert_eq!(end_of("", |seconds| seconds.min(600) * 100_000), "720: has not answered for 120 s");
        assert_eq!(end_of("", |seconds| 1_000_000 + seconds * 1_000), "120: has not answered for 120 s");
    }

    /// Returns the second at which a store with traffic is silent, if that is within an hour. It answers only before `dies_at_s`.
    async fn silence_at(probe_s: u64, dies_at_s: u64, progress_until_s: u64) -> Option<u64> {
        let clock = tokio::sync::watch::Sender::new(0_u64);
        let progress = Notify::new();
        let probe = || async {
            let end_s = *clock.borrow() + probe_s;
            clock.subscribe().wait_for(|second| *second >= end_s).await.is_ok() && end_s < dies_at_s
        };
        let answers = Notify::new();
        let mut probing = std::pin::pin!(keep_probing(&progress, &answers, probe));
        let renewed = || Deadline::new(Duration::from_secs(120), true, Instant::now());
        let mut deadline = renewed();
        for second in 0..3_600 {
            clock.send_replace(second);
            if second <= progress_until_s {
                progress.notify_one();
                deadline = renewed();
            }
            assert!(probing.as_mut().now_or_never().is_none());
            if answers.notified().now_or_never().is_some() {
                deadline.add_answer(Instant::now());
            }
            deadline.add_sample(Sample { bytes_read: second << 20, ..Sample::default() }, Instant::now());
            if deadline.silent_at() <= Instant::now() {
                return Some(second);
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_is_silent_two_minutes_after_its_last_answer_or_progress() {
        assert_eq!(silence_at(0, 0, 0).await, Some(120));
        assert_eq!(silence_at(900, 0, 300).await, Some(420));
        assert_eq!(silence_at(10, 610, 0).await, Some(720));
        assert_eq!(silence_at(90, u64::MAX, 0).await, None);
    }

    #[test]
    fn a_store_that_is_retried_for_ever_is_given_up() {
        let retry = "Save(<data/1f>) returned error, retrying after 1s: 500";
        assert_eq!(end_of(retry, |seconds| seconds * 100_000), "120: has not answered for 120 s");
        assert_eq!(
            end_of("", |seconds| seconds * 100_000),
            "1800: is too slow: restic has reported no progress for 1800 s"
        );
    }

    #[test]
    fn written_bytes_count_up_to_the_size_of_the_uploads() {
        let end = |rate: u64, pending_bytes: u64| {
            end_of_samples("", |seconds| Sample { bytes_read: 0, bytes_written: seconds * rate, pending_bytes })
        };
        assert_eq!(end(500_000, 80_000_000), "285: has not answered for 120 s");
        assert_eq!(end(500_000, 1_000_000), "130: has not answered for 120 s");
        assert_eq!(end(1_000, 80_000_000), "120: has not answered for 120 s");
    }
}
