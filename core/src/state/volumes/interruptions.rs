//! The time in which a transfer keeps a server from its clients.

use crate::model::backup::BackupMethod;
use crate::model::transfer::{Transfer, TransferWork};
use crate::model::{ServiceSpec, Task};
use crate::state::{Service, State};

/// Time that a server gets to answer again after a transfer has let it start.
const RETURN_MS: u64 = 600_000;

impl State {
    /// Whether a task has ended while a transfer has interrupted a service that it can reach, or its own.
    pub(crate) fn may_lack_server(&self, spec: &ServiceSpec, ended: &Task) -> bool {
        let Some(ended_ms) = ended.finished_at_ms.filter(|_| spec.job.is_none()) else { return false };
        // A later change must not revive a slot that was given up.
        let existed = |it: &Service| self.revisions(it.id).last().is_some_and(|last| last.started_at_ms <= ended_ms);
        let volumes = self.transfers().filter(|row| interrupts_at(row, ended_ms)).flat_map(|row| &row.volumes);
        volumes.flat_map(|name| self.services_mounting(name)).any(|it| existed(it) && can_reach(spec, &it.spec))
    }
}

fn interrupts_at(row: &Transfer, at_ms: u64) -> bool {
    let is_dump = matches!(&row.work, TransferWork::Backup(it) if matches!(it.method, BackupMethod::Dump { .. }));
    let until_ms = if row.is_active() { u64::MAX } else { row.phase_since_ms.saturating_add(RETURN_MS) };
    !is_dump && (row.started_at_ms..=until_ms).contains(&at_ms)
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
