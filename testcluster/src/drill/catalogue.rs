//! The catalogue of drills with their categories, requirements and clusters.

use clap::ValueEnum;

use super::requirement::{Category, Requirement};
use super::topology::OnDisconnect;
use crate::cluster::Options;
use crate::cluster::daemons::DaemonOptions;
use crate::cluster::layout::RuntimeKind;

/// Size of a manager's or worker's file system in drills that fill a disk.
const SMALL_DISK_MIB: u32 = 256;

/// A drill. The last two variants refer to all drills.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Drill {
    /// A service crashes at its start: the delay between attempts grows, also across a leader change
    CrashLoop,
    /// A service hangs: its health check fails and the task is replaced
    Hang,
    /// A service never becomes ready: it is stopped after its start period and given up after the allowed attempts
    NeverReady,
    /// Update a service to a program that fails, and kill the leader meanwhile: one task is lost at most, and the previous
    /// revision is restored
    BadUpdate,
    /// The same, but the leader is isolated until the others have rolled back the update
    RollbackCut,
    /// Drain a worker during an update: both finish, with one replica missing at most
    UpdateDrain,
    /// Update a single replica again and again with start-first, under load and without retries: no request fails
    UpdateLoad,
    /// Kill, restart, drain and activate a worker: a global service has one task on each available node
    GlobalService,
    /// A task exceeds its memory limit: it is killed, reported as such, and given up after the allowed attempts
    Oom,
    /// All capacity is reserved: a further task stays pending with a reason, and runs when there is capacity
    NoRoom,
    /// An image registry is unavailable for a while; a missing image is reported and not requested continuously
    RegistryDown,
    /// Fill a worker's disk so that an image cannot be pulled: its task moves, and the node gets no tasks until there
    /// is space
    WorkerDiskFull,
    /// Kill a worker's Docker daemon and restart it
    DockerKill,
    /// The same, with containers that outlive it: nothing ends
    DockerKillLive,
    /// Stop a worker's Docker daemon with SIGTERM and restart it
    DockerRestart,
    /// The same, with containers that outlive it: nothing ends
    DockerRestartLive,
    /// Manage a leased service's containers manually (restart, stop, pause, remove, copy, ...): no slot runs twice
    DockerByHand,
    /// Pause a worker's Docker daemon (SIGSTOP), then resume it: no task ends
    DockerFreeze,
    /// Kill an agent and restart it within its lease: it adopts its tasks
    AgentRestart,
    /// Kill an agent permanently while its machine keeps running: leased tasks are stopped, then replaced on other
    /// nodes
    AgentKill,
    /// Pause an agent (SIGSTOP) for longer than its lease, then resume it
    AgentFreeze,
    /// Replace an agent with a new program file: its tasks keep running
    AgentUpgrade,
    /// Kill a worker's agent and tasks at once, like a machine failure
    WorkerKill,
    /// Isolate a worker from all members in both directions for 5 to 60 s
    WorkerCut,
    /// Cut the links from a worker to all other members
    WorkerCutOutbound,
    /// Cut the links from all other members to a worker
    WorkerCutInbound,
    /// Cut the links between a worker and the leader only: no task moves
    WorkerCutLeader,
    /// Cut a worker from the leader, then kill the manager that relays its session, and restart its agent: no task stops
    RelayKill,
    /// Isolate a worker in one or both directions, at random
    RandomCuts,
    /// Isolate two of three workers together
    WorkersCut,
    /// Isolate the leader and a worker together from all others
    Minority,
    /// Kill the leader and a worker with its tasks simultaneously
    LeaderAndWorker,
    /// Delete a worker's data directory while its tasks run, and join it again: no container is left, no slot runs twice
    PurgedWorker,
    /// Kill all workers and join them again with empty directories: they get their names back, old containers are
    /// stopped
    ReimagedWorkers,
    /// Start a copy of a worker on another machine, and kill the leader: the copy is refused and runs no task
    ClonedWorker,
    /// Start a worker with another address: its published ports are reachable there, other tasks keep running
    MovedWorker,
    /// Saturate the machine's CPU and disk: no election, and no task moves or stops
    Load,
    /// Kill the leader (SIGKILL) during writes
    LeaderKill,
    /// Kill the leader around the time at which a run of a job is due: the run starts, and only once
    ScheduledJob,
    /// Transfer leadership on request
    LeaderTransfer,
    /// Pause the leader (SIGSTOP), then resume it
    LeaderFreeze,
    /// Isolate the leader from all other members
    LeaderCut,
    /// Isolate the leader together with all workers
    LeaderCutWorkers,
    /// Restart a follower, then the leader (SIGTERM)
    ManagerRestart,
    /// Restart all managers one after the other (SIGTERM), the leader last
    ManagersRollingRestart,
    /// Upgrade all managers to another version, downgrade them, then upgrade permanently
    ManagerUpgrade,
    /// Grow from one manager to five, replace the leader, and shrink again
    ManagersGrowShrink,
    /// Kill the leader permanently, remove it, and join a replacement
    ManagerReplace,
    /// Lose two of three managers permanently, and recover the cluster from the third
    QuorumRecover,
    /// Lose all managers with their data, and restore the cluster from an automatic snapshot
    SnapshotRestore,
    /// Remove one service and scale another by mistake, and restore both from a snapshot
    SnapshotUndo,
    /// Kill the leader and a follower, and restart both
    TwoManagersKill,
    /// Kill all managers at once, and restart them
    AllManagersKill,
    /// Run `cluster freeze`, kill all managers at once, and restart them: no task ends
    PlannedOutage,
    /// Kill one manager after the other, then all at once, under 50 tasks
    ManagersRollingKill,
    /// Fill the leader's disk
    ManagerDiskFull,
    /// Make every fsync of the leader fail
    ManagerFsyncFails,
    /// Round trips of 60, 100, 200 and 300 ms between managers: writes succeed, no elections, leases are renewed
    SlowLinks,
    /// Delay every fsync of all managers by 20, 50, 100 and 200 ms with 64 writers: same expectations
    SlowDisks,
    /// 1 Mbit/s between managers and a lagging follower: it catches up while writes continue
    ThinLinks,
    /// Specs at the limits of size and count: they run or are refused with a clear error; writes continue
    LargeSpecs,
    /// Scale a service beyond the cluster's capacity: refused with the limit; the largest accepted count works
    ManyTasks,
    /// `operator debug`, 64 readers of the leader's metrics, and removal of 100,000 tasks: no effect on leases, writes
    /// and leader
    BusyLeader,
    /// A client without a certificate holds connections and requests open: memory stays bounded, members can still
    /// connect
    Stranger,
    /// A worker with a valid certificate sends oversized messages and floods the managers: the cluster keeps working
    HostileWorker,
    /// A reader of a long log pauses for 25 s: it receives every line, and no session breaks
    StoppedReader,
    /// Names, virtual IPs and an ingress port work on every node, and nothing passes between networks
    NetworkNames,
    /// Update a service with start-first under 1,000 requests per second through an ingress port: none fails
    NetworkUpdate,
    /// Kill the leader, then all managers and an agent: no lookup and no request fails
    NetworkManagersGone,
    /// A machine is lost: the other nodes stop sending connections to its tasks
    NetworkWorkerKill,
    /// Isolate a machine for 10 to 30 s while a service's tasks are replaced: its names and ports are right after the
    /// healing. With --seconds, one cut follows the other for that time
    NetworkCut,
    /// A task becomes unhealthy; then, without managers, a machine is lost and a task ends: all nodes avoid them
    NetworkDeadEndpoints,
    /// SRV records, `network trace`, `network connect` and external-traffic=local agree with real connections
    NetworkOptions,
    /// An encrypted network shows no payload between machines, and survives the loss of its agent and its tunnel
    NetworkEncrypted,
    /// Names, virtual IPs, isolation and an ingress port work over IPv6
    NetworkIpv6,
    /// A container of `docker run` joins an attachable network, and reaches services by name
    NetworkAttachable,
    /// 125 tasks in eight networks: from each node, the names of all 1,000 endpoints lead to the right tasks
    NetworkMany,
    /// Delete bridges, the tunnel and rules by hand, and restart Docker: the agent repairs them
    NetworkRepair,
    /// List all drills
    List,
    /// Run all drills and print a table of the results
    All,
}

impl Drill {
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns all drills in the order of the catalogue.
    pub fn iter_all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied().filter(|drill| drill.category().is_some())
    }

    /// Returns `None` for `list` and `all`.
    pub fn category(self) -> Option<Category> {
        const LAST: [(Drill, Category); 8] = [
            (Drill::GlobalService, Category::Application),
            (Drill::WorkerDiskFull, Category::Resources),
            (Drill::DockerFreeze, Category::Docker),
            (Drill::AgentUpgrade, Category::Agent),
            (Drill::Load, Category::Machine),
            (Drill::ManagerFsyncFails, Category::Managers),
            (Drill::StoppedReader, Category::Bounds),
            (Drill::NetworkRepair, Category::Networks),
        ];
        // Drills are declared in the order of their categories; these are the last of each.
        LAST.into_iter().find(|(last, _)| self as u8 <= *last as u8).map(|(_, category)| category)
    }

    pub fn requirements(self) -> &'static [Requirement] {
        match self {
            Self::NetworkEncrypted => &[
                Requirement::Root,
                Requirement::Docker,
                Requirement::Daemons,
                Requirement::Program("wg"),
                Requirement::Program("tcpdump"),
            ],
            _ if self.category() == Some(Category::Networks) => &[
                Requirement::Root,
                Requirement::Docker,
                Requirement::Daemons,
                Requirement::Program("nft"),
                Requirement::Program("conntrack"),
            ],
            Self::Oom | Self::DockerByHand | Self::PurgedWorker | Self::ReimagedWorkers => &[Requirement::Docker],
            Self::RegistryDown | Self::WorkerDiskFull => {
                &[Requirement::Root, Requirement::Docker, Requirement::Daemons, Requirement::Program("docker-registry")]
            }
            Self::DockerKill
            | Self::DockerKillLive
            | Self::DockerRestart
            | Self::DockerRestartLive
            | Self::DockerFreeze
            | Self::ClonedWorker => &[Requirement::Root, Requirement::Docker, Requirement::Daemons],
            Self::Load => &[Requirement::Program("stress-ng")],
            Self::ManagerUpgrade => &[Requirement::NextVersion],
            Self::ManagerDiskFull => &[Requirement::Root],
            Self::ManagerFsyncFails => &[Requirement::Root, Requirement::Program("strace")],
            Self::SlowDisks => &[Requirement::SlowDisks],
            Self::StoppedReader => &[Requirement::Process],
            _ => &[],
        }
    }

    /// Returns the first requirement that is not met.
    pub fn missing(self, runtime: RuntimeKind) -> Option<&'static str> {
        self.requirements()
            .iter()
            .find(|requirement| !requirement.is_met(runtime))
            .map(|requirement| requirement.text())
    }

    /// Returns the options of the cluster that the drill runs on. Most drills use the `usual` ones.
    pub fn cluster_options(self, usual: Options) -> Options {
        let daemons = DaemonOptions {
            is_live_restore: matches!(self, Self::DockerKillLive | Self::DockerRestartLive),
            disk_mib: (self == Self::WorkerDiskFull).then_some(SMALL_DISK_MIB),
        };
        match self {
            _ if self.requirements().contains(&Requirement::Daemons) => Options { daemons: Some(daemons), ..usual },
            Self::ManagersGrowShrink => Options { managers: 1, spares: 4, ..usual },
            Self::SnapshotRestore => Options { is_backed_up: true, ..usual },
            Self::SlowDisks => Options { slow_disks: true, ..usual },
            // The workers share one daemon, whose bridge has at most 1,023 containers.
            Self::ManyTasks => Options { max_tasks: Some(64), ..usual },
            // Capacity for 105,000 tasks.
            Self::BusyLeader => Options { workers: 21, max_tasks: Some(5_000), ..usual },
            Self::ManagerDiskFull => Options { manager_disk_mib: Some(SMALL_DISK_MIB), ..usual },
            _ => usual,
        }
    }

    /// Returns the replicas of one of the drill's three services.
    pub const fn replicas(self, on_disconnect: OnDisconnect) -> u32 {
        match (self, on_disconnect) {
            (Self::ManagersRollingKill, OnDisconnect::Keep) => 46,
            (_, OnDisconnect::Keep | OnDisconnect::Stop) => 3,
            (_, OnDisconnect::Isolated) => 1,
        }
    }

    /// Returns the project's target for a measurement, in milliseconds.
    pub fn target_ms(self, measure: &str) -> Option<f64> {
        match (self, measure) {
            (Self::WorkerKill, "replaced (keep)") => Some(3_000.0),
            (Self::LeaderAndWorker, measure) if measure.starts_with("replaced") => Some(8_000.0),
            (Self::WorkerCut | Self::RandomCuts, "replaced (stop)") => Some(10_000.0),
            (Self::ManagersGrowShrink | Self::ManagerReplace, "longest write gap") => Some(1_000.0),
            (Self::NetworkCut, measure) if measure.starts_with("healed") => Some(2_000.0),
            (_, "API reports missing quorum") => Some(2_000.0),
            _ if self.category() == Some(Category::Bounds) => super::bounds::target_ms(self, measure),
            _ => None,
        }
    }
}
