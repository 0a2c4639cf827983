//! The names of enum values on the wire, in output and on the command line.

use goat_core::model::notice::NoticeKind;
use goat_core::model::transfer::{TransferKind, TransferPhase};
use goat_core::model::{
    Availability, Cause, Desired, Driver, EndpointMode, FailureAction, FileKind, NodeState, OnDisconnect, Overlap,
    Protocol, PullPolicy, RestartCondition, RunState, Strategy, TaskState, UpdateOrder, UpdateState,
};
use goat_core::orchestrator::status::SlotStatus;
use goat_core::what_if::{Effect, FindingKind};

use crate::v1;

/// The name of a [`Mode`](goat_core::model::Mode).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ModeName {
    #[default]
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

/// An enum whose values are represented by fixed names.
pub trait WireEnum: Copy + PartialEq + Send + Sync + 'static {
    /// All values, in the order of help texts.
    const ALL: &'static [Self];

    /// Returns the name of the value.
    fn wire_name(self) -> &'static str;
}

/// Implements [`WireEnum`]. A new value in core causes a compile error until it has a name.
macro_rules! wire_enum {
    ($($type:ident),+ with the names of core) => {$(
        impl WireEnum for $type {
            const ALL: &'static [Self] = &$type::ALL;

            fn wire_name(self) -> &'static str {
                self.as_str()
            }
        }
    )+};
    ($type:ident { $($variant:ident = $name:literal),+ $(,)? }) => {
        impl WireEnum for $type {
            const ALL: &'static [Self] = &[$(Self::$variant),+];

            fn wire_name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name),+
                }
            }
        }
    };
}

wire_enum!(Availability, Cause, NodeState, RunState, TaskState, TransferKind, UpdateState with the names of core);
wire_enum!(Driver { Docker = "docker", Process = "process" });
wire_enum!(PullPolicy { Missing = "missing", Always = "always", Never = "never" });
wire_enum!(EndpointMode { Vip = "vip", Dnsrr = "dnsrr" });
wire_enum!(Protocol { Tcp = "tcp", Udp = "udp", Sctp = "sctp" });
wire_enum!(RestartCondition { No = "no", OnFailure = "on-failure", Always = "always", UnlessStopped = "unless-stopped" });
wire_enum!(Strategy { Spread = "spread", Binpack = "binpack", Epvm = "epvm" });
wire_enum!(OnDisconnect { Keep = "keep", Stop = "stop", StopIfIsolated = "stop-if-isolated" });
wire_enum!(FailureAction { Pause = "pause", Continue = "continue", Rollback = "rollback" });
wire_enum!(UpdateOrder { StopFirst = "stop-first", StartFirst = "start-first" });
wire_enum!(ModeName {
    Replicated = "replicated",
    Global = "global",
    ReplicatedJob = "replicated-job",
    GlobalJob = "global-job",
});

/// No request can name the keys of certificates.
impl WireEnum for FileKind {
    const ALL: &'static [Self] = &[Self::Secret, Self::Config, Self::Registry];

    fn wire_name(self) -> &'static str {
        if self == Self::Registry { "registry" } else { self.as_str() }
    }
}

wire_enum!(Overlap { Forbid = "forbid", Replace = "replace", Allow = "allow" });
wire_enum!(Effect { GoesOn = "goes-on", Moves = "moves", Shrinks = "shrinks", Stops = "stops" });
wire_enum!(FindingKind {
    Quorum = "quorum",
    Service = "service",
    Volume = "volume",
    Image = "image",
    Route = "route",
    Port = "port",
    Reservations = "reservations",
});
wire_enum!(NoticeKind {
    NodeLost = "node-lost",
    LeaderLost = "leader-lost",
    NoLeader = "no-leader",
    UpdateFailed = "update-failed",
    RunFailed = "run-failed",
    BackupFailed = "backup-failed",
    BackupLate = "backup-late",
    BackupShrunk = "backup-shrunk",
    BackupWarned = "backup-warned",
    CertificateExpiring = "certificate-expiring",
    Test = "test",
});
wire_enum!(TransferPhase {
    Preparing = "preparing",
    Stopping = "stopping",
    Copying = "copying",
    Finishing = "finishing",
    Done = "done",
    Failed = "failed",
});
wire_enum!(Desired { Running = "running", Stopped = "stopped", Removed = "removed" });

/// Gives the text fields that contain states an accessor with their type, as protobuf's enums have.
macro_rules! typed_fields {
    ($($message:ident . $field:ident : $type:ident),+ $(,)?) => {$(
        impl v1::$message {
            /// Returns `None` for a value that is newer than this program.
            pub fn $field(&self) -> Option<$type> {
                <$type as WireEnum>::ALL.iter().copied().find(|value| value.wire_name() == self.$field)
            }
        }
    )+};
}

typed_fields! {
    Task.state: TaskState,
    Task.desired: Desired,
    SlotCount.task_state: TaskState,
    Node.state: NodeState,
    Node.availability: Availability,
    Revision.state: UpdateState,
    Run.state: RunState,
}

impl From<SlotStatus> for v1::SlotStatus {
    fn from(core: SlotStatus) -> Self {
        match core {
            SlotStatus::BackOff => Self::BackOff,
            SlotStatus::CrashLoop => Self::CrashLoop,
            SlotStatus::Failed => Self::Failed,
            SlotStatus::Unplaceable => Self::Unplaceable,
            SlotStatus::Misplaced => Self::Misplaced,
            SlotStatus::InProgress => Self::InProgress,
            SlotStatus::Outdated => Self::Outdated,
            SlotStatus::Running => Self::Running,
            SlotStatus::Completed => Self::Completed,
            SlotStatus::Stopped => Self::Stopped,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::parse_enum;

    fn assert_round_trip<W: WireEnum + std::fmt::Debug>() {
        for &value in W::ALL {
            assert_eq!(parse_enum("field", value.wire_name()), Ok(value));
        }
    }

    #[test]
    fn wire_names_can_be_parsed() {
        assert_round_trip::<NodeState>();
        assert_round_trip::<Availability>();
        assert_round_trip::<TaskState>();
        assert_round_trip::<Cause>();
        assert_round_trip::<Desired>();
        assert_round_trip::<OnDisconnect>();
        assert_round_trip::<Strategy>();
        assert_round_trip::<RestartCondition>();
        assert_round_trip::<Protocol>();
        assert_round_trip::<Driver>();
    }
}
