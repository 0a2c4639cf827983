//! The time in which a transfer keeps a server from its clients.

use crate::model::backup::BackupMethod;
use crate::model::transfer::{Transfer, TransferWork};
use crate::model::{ServiceSpec, Task};
use crate::state::{Service, State};

/// Time that a server gets to answer again after a transfer has let it start.
const RETURN_MS: u64 = 600_000;

impl State {
    /// Whether a task has ended while a transfer has interrupted a service that it can reach, or its own.
    pub(crate) fn may_lack_server(&self, client: &Service, ended: &Task) -> bool {
        let Some(ended_ms) = ended.finished_at_ms.filter(|_| client.spec.job.is_none()) else { return false };
        self.transfers().any(|row| {
            let end_ms = if row.is_active() { u64::MAX } else { row.phase_since_ms };
            // The transfer has not interrupted a later revision. Nor must that revive a slot that was given up.
            let has_met = |it: &Service| {
                self.revisions(it.id).last().is_some_and(|last| last.started_at_ms <= end_ms.min(ended_ms))
            };
            let mut servers = row.volumes.iter().flat_map(|name| self.services_mounting(name));
            !is_dump(row)
                && (row.started_at_ms..=end_ms.saturating_add(RETURN_MS)).contains(&ended_ms)
                && has_met(client)
                && servers.any(|server| has_met(server) && can_reach(&client.spec, &server.spec))
        })
    }
}

fn is_dump(row: &Transfer) -> bool {
    matches!(&row.work, TransferWork::Backup(it) if matches!(it.method, BackupMethod::Dump { .. }))
}

fn can_reach(client: &ServiceSpec, server: &ServiceSpec) -> bool {
    let shares_network = || client.attachments().any(|own| server.attachments().any(|its| own.name == its.name));
    let shares_volume = || {
        let mut named = client.mounts.iter().filter(|own| !own.source.is_empty());
        named.any(|own| server.mounts.iter().any(|its| own.source == its.source))
    };
    (client.stack().is_some() && client.stack() == server.stack())
        || client.container.joined_services().any(|(_, owner)| owner == server.name)
        || shares_network()
        || shares_volume()
}
