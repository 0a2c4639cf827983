//! The duties of a manager: background tasks that must not end while the process lives, or while the manager leads. A
//! manager without one of them is worse than none, since it may lead. So the process exits, and another manager takes
//! over.

use goat_core::named_enum;

named_enum! {
    /// A background task that must not end.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Duty {
        /// Starts and stops the leader's duties.
        Leadership = "leadership",
        /// On the leader: adjusts Raft's membership to the managers' rows.
        Members = "members",
        /// On the leader: places and restarts tasks.
        Planner = "planner",
        /// On the leader: advances a rotation of the certificate authority.
        Rotation = "rotation",
        /// On the leader: grants leases and detects silent workers.
        Leases = "leases",
        /// On the leader: proposes the lease tracker's decisions.
        ProposalQueue = "node states",
        /// On the leader: asks other members to probe silent workers.
        IndirectProbe = "second opinions",
        /// On the leader: notifies the sessions whose tasks have changed.
        Router = "router",
        /// Renews this manager's certificate.
        Certificate = "certificate",
        /// Saves the state at intervals.
        Backups = "backups",
        /// Converts applied changes to events.
        Events = "events",
        /// Converts changes of the leader to events.
        LeaderEvents = "leader events",
        /// Reports to systemd that the manager is alive.
        Notify = "notify",
        /// Serves metrics and health pages.
        Http = "http",
        /// Serves the Docker Engine API.
        DockerApi = "docker api",
        /// Starts an election when the leader is silent.
        Elections = "elections",
        /// On followers: notices the end of the leader's process.
        LeaderProcess = "leader process",
        /// On the leader: sends heartbeats to the other managers.
        Heartbeats = "heartbeats",
        /// On followers: keeps the connections open that an election needs.
        Connections = "connections",
        /// Limits the size of the Raft log.
        LogSize = "log size",
        /// On the leader: detects a disk or a state machine that hangs.
        Watchdog = "watchdog",
    }
}

impl From<Duty> for &'static str {
    fn from(duty: Duty) -> Self {
        duty.as_str()
    }
}
