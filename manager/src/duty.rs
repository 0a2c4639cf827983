//! The duties of a manager: background tasks that must not end while the process lives, or while the manager leads. A
//! manager without one of them is worse than none, since it may lead. So the process exits, and another manager takes
//! over.

/// A background task that must not end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// Starts and stops the leader's duties.
    Leadership,
    /// On the leader: adjusts Raft's membership to the managers' rows.
    Members,
    /// On the leader: places and restarts tasks.
    Planner,
    /// On the leader: advances a rotation of the certificate authority.
    Rotation,
    /// On the leader: grants leases and detects silent workers.
    Leases,
    /// On the leader: proposes the lease tracker's decisions.
    ProposalQueue,
    /// On the leader: asks other members to probe silent workers.
    IndirectProbe,
    /// On the leader: notifies the sessions whose tasks have changed.
    Router,
    /// Renews this manager's certificate.
    Certificate,
    /// Saves the state at intervals.
    Backups,
    /// Converts applied changes to events.
    Events,
    /// Converts changes of the leader to events.
    LeaderEvents,
    /// Reports to systemd that the manager is alive.
    Notify,
    /// Serves metrics and health pages.
    Http,
    /// Serves the Docker Engine API.
    DockerApi,
    /// Starts an election when the leader is silent.
    Elections,
    /// On followers: notices the end of the leader's process.
    LeaderProcess,
    /// On the leader: sends heartbeats to the other managers.
    Heartbeats,
    /// On followers: keeps the connections open that an election needs.
    Connections,
    /// Limits the size of the Raft log.
    LogSize,
    /// On the leader: detects a disk or a state machine that hangs.
    Watchdog,
}

impl Duty {
    pub const ALL: [Self; 21] = [
        Self::Leadership,
        Self::Members,
        Self::Planner,
        Self::Rotation,
        Self::Leases,
        Self::ProposalQueue,
        Self::IndirectProbe,
        Self::Router,
        Self::Certificate,
        Self::Backups,
        Self::Events,
        Self::LeaderEvents,
        Self::Notify,
        Self::Http,
        Self::DockerApi,
        Self::Elections,
        Self::LeaderProcess,
        Self::Heartbeats,
        Self::Connections,
        Self::LogSize,
        Self::Watchdog,
    ];

    /// The name in logs and errors.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Leadership => "leadership",
            Self::Members => "members",
            Self::Planner => "planner",
            Self::Rotation => "rotation",
            Self::Leases => "leases",
            Self::ProposalQueue => "node states",
            Self::IndirectProbe => "second opinions",
            Self::Router => "router",
            Self::Certificate => "certificate",
            Self::Backups => "backups",
            Self::Events => "events",
            Self::LeaderEvents => "leader events",
            Self::Notify => "notify",
            Self::Http => "http",
            Self::DockerApi => "docker api",
            Self::Elections => "elections",
            Self::LeaderProcess => "leader process",
            Self::Heartbeats => "heartbeats",
            Self::Connections => "connections",
            Self::LogSize => "log size",
            Self::Watchdog => "watchdog",
        }
    }
}

impl From<Duty> for &'static str {
    fn from(duty: Duty) -> Self {
        duty.as_str()
    }
}
