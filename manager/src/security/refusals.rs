//! Writes refused requests to the audit log, at a bounded rate: a client without any right must not keep the managers' disks busy.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::access::Requester;
use goat_core::model::audit::{AuditOutcome, AuditRecord, invalid_field};
use goat_system::task_set::TaskSet;
use parking_lot::Mutex;
use tonic::{Code, Status};
use tracing::warn;

use super::requester::append_record;
use crate::raft::Group;

/// Refusals of one client that a manager records one by one within [`WINDOW`]. It counts further ones in one entry.
const MAX_REFUSALS_PER_WINDOW: u64 = 20;
const WINDOW: Duration = Duration::from_secs(1);
/// Time for which the answer to a client waits for its entry.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct RefusalLog {
    /// The refusals in each client's present window.
    counts: Arc<Mutex<HashMap<String, u64>>>,
    tasks: TaskSet,
}

impl RefusalLog {
    pub fn new(tasks: TaskSet) -> Self {
        Self { counts: Arc::default(), tasks }
    }

    pub async fn add(&self, group: &Group, by: &Requester, record: AuditRecord, status: &Status) {
        let count = *self.counts.lock().entry(by.name.clone()).and_modify(|count| *count += 1).or_insert(1);
        if count == 1 {
            self.tasks.spawn("refusal window", close_window(self.counts.clone(), group.clone(), by.clone()));
        }
        if count <= MAX_REFUSALS_PER_WINDOW {
            write(group, by, with_reason(record, status)).await;
        }
    }
}

async fn close_window(counts: Arc<Mutex<HashMap<String, u64>>>, group: Group, by: Requester) {
    tokio::time::sleep(WINDOW).await;
    let omitted = counts.lock().remove(&by.name).unwrap_or(0).saturating_sub(MAX_REFUSALS_PER_WINDOW);
    if omitted > 0 {
        let record = AuditRecord { outcome: AuditOutcome::Denied, ..AuditRecord::new("further requests", "") };
        write(&group, &by, record.with_detail(format!("{omitted} more were refused within a second"))).await;
    }
}

/// Without a leader, only this manager's own log has the refusal.
async fn write(group: &Group, by: &Requester, record: AuditRecord) {
    let record = record.shortened();
    let written =
        group.live_leader().map(|_| tokio::time::timeout(RECORD_TIMEOUT, append_record(group, by, record.clone())));
    if !matches!(futures::future::OptionFuture::from(written).await, Some(Ok(Ok(())))) {
        let AuditRecord { action, target, detail, .. } = record;
        warn!(
            client = by.name,
            address = by.address,
            action,
            target,
            detail,
            "the audit log may lack a refused request"
        );
    }
}

fn with_reason(record: AuditRecord, status: &Status) -> AuditRecord {
    let message = status.message();
    let (start, rest) = message.split_once(": ").unwrap_or_default();
    let is_field =
        !start.is_empty() && start.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.[]".contains(&byte));
    let (outcome, detail) = match status.code() {
        Code::PermissionDenied if start.starts_with("permission denied") => (AuditOutcome::Denied, rest.to_owned()),
        Code::PermissionDenied => (AuditOutcome::Denied, message.to_owned()),
        Code::InvalidArgument => (AuditOutcome::Failed, invalid_field(if is_field { start } else { "request" })),
        _ => (AuditOutcome::Failed, message.to_owned()),
    };
    AuditRecord { outcome, detail, ..record }
}
