//! Requests of users, and their generation.

use goat_core::model::{
    Driver, FailureAction, HealthCheck, HealthProbe, Job, ManagerRole, Mode, OnDisconnect, Overlap, Placement, Port,
    Protocol, Resources, RestartCondition, RestartPolicy, Schedule, ServiceSpec, Strategy, UpdateOrder, UpdatePolicy,
};
use serde::{Deserialize, Serialize};

use super::networks::Membership;
use super::{Defect, MAX_MANAGERS};
use crate::random::Random;
use crate::script::Parameters;

/// The highest service number. It is low, so that removed services are often created again.
const MAX_SERVICES: u64 = 5;

/// A user's request. Services, workers and managers are numbers; the ids are looked up when the request arrives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UserRequest {
    Create(Box<ServiceParameters>),
    Update {
        service: u64,
        image: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        defect: Option<Defect>,
    },
    /// Restores what the service ran before.
    RollBack {
        service: u64,
    },
    /// Pauses the update of a service, or continues it.
    SetUpdatePaused {
        service: u64,
        paused: bool,
    },
    /// Starts a run of a job.
    StartRun {
        service: u64,
    },
    StopRun {
        service: u64,
    },
    /// Stops a task, or moves it to another node.
    StopTask {
        service: u64,
        is_moved: bool,
    },
    RestartTask {
        service: u64,
    },
    Scale {
        service: u64,
        replicas: u32,
    },
    SetOnDisconnect {
        service: u64,
        policy: OnDisconnect,
    },
    /// Allows only one worker for a service, or all again.
    Pin {
        service: u64,
        worker: Option<usize>,
    },
    Remove {
        service: u64,
    },
    /// Replaces a service with one that has another name and the same volume.
    Rename {
        service: u64,
    },
    Drain {
        worker: usize,
    },
    DrainWithin {
        worker: usize,
        within_ms: u64,
    },
    Activate {
        worker: usize,
    },
    Pause {
        worker: usize,
    },
    /// Removes the node, if it is down.
    RemoveNode {
        worker: usize,
    },
    Freeze {
        for_ms: u64,
    },
    StopFreeze,
    AddManager {
        manager: usize,
    },
    SetManager {
        manager: usize,
        role: ManagerRole,
    },
    /// Moves a volume of the cluster, which `choice` selects.
    MoveVolume {
        choice: usize,
        worker: usize,
    },
    /// Cancels any transfer.
    CancelMove,
    ChangeBackups(super::BackupRequest),
    ChangeSecret(super::SecretRequest),
    ChangeArchive(super::ArchiveRequest),
    /// Sets all services back to the last snapshot. If it is exact, services that the snapshot lacks are removed.
    Restore {
        is_exact: bool,
    },
    RotateSecret,
    RotateAuthority,
    RaiseFormat,
    CreateNetwork {
        network: u8,
    },
    RemoveNetwork {
        network: u8,
    },
}

/// The properties of a service that vary between runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceParameters {
    pub service: u64,
    pub replicas: u32,
    pub on_disconnect: OnDisconnect,
    pub restart: RestartCondition,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    pub cpu_millis: u64,
    pub has_health: bool,
    pub max_per_node: u32,
    pub strategy: Strategy,
    /// Runs one task on each node instead of `replicas`.
    #[serde(default)]
    pub is_global: bool,
    #[serde(default)]
    pub starts_first: bool,
    #[serde(default)]
    pub canary: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress_deadline_ms: Option<u64>,
    /// `None` if the tasks run for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobParameters>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<Membership>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount: Option<super::MountKind>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub companion: Option<super::Companion>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobParameters {
    /// 0 for no limit.
    pub max_concurrent: u32,
    /// Starts a run every minute.
    pub has_schedule: bool,
    pub replaces_runs: bool,
    /// 0 for no limit.
    #[serde(default)]
    pub time_limit_ms: u64,
}

impl JobParameters {
    fn random(random: &mut Random) -> Self {
        let (max_concurrent, has_schedule) = (random.below(3) as u32, random.once_in(2));
        let time_limit_ms = if random.once_in(4) { random.between(2_000, 30_000) } else { 0 };
        Self { max_concurrent, has_schedule, replaces_runs: random.once_in(2), time_limit_ms }
    }

    fn job(self, is_global: bool) -> Job {
        let schedule = Schedule {
            cron: "* * * * *".into(),
            time_zone: "UTC".into(),
            overlap: match (self.replaces_runs, self.max_concurrent) {
                (true, _) => Overlap::Replace,
                (false, 0 | 2) if !is_global => Overlap::Allow,
                (false, _) => Overlap::Forbid,
            },
            start_deadline_ms: 30_000,
        };
        Job {
            max_concurrent: self.max_concurrent,
            schedule: self.has_schedule.then_some(schedule),
            time_limit_ms: self.time_limit_ms,
        }
    }
}

impl ServiceParameters {
    pub fn name(service: u64) -> String {
        format!("s{service}")
    }

    pub fn spec(&self) -> ServiceSpec {
        let port = |host_port| Port { host_port, container_port: 80, protocol: Protocol::Tcp, host_ip: None };
        let mut spec = ServiceSpec {
            name: Self::name(self.service),
            driver: Driver::Docker,
            image: "registry.example/app:0".into(),
            mode: if self.is_global { Mode::Global } else { Mode::Replicated { replicas: self.replicas } },
            job: self.job.map(|job| job.job(self.is_global)),
            reservations: Resources { cpu_millis: self.cpu_millis, ..Resources::ZERO },
            ports: self.port.into_iter().map(port).collect(),
            // Short delays, so that the cluster recovers soon after the last fault.
            restart: RestartPolicy {
                condition: self.restart,
                max_attempts: self.max_attempts,
                delay_ms: 200,
                max_delay_ms: 2_000,
                stable_after_ms: 5_000,
            },
            placement: Placement { strategy: self.strategy, max_per_node: self.max_per_node, ..Placement::default() },
            // Set explicitly: the default depends on the number of replicas, and running tasks adopt a changed value
            // only later.
            on_disconnect: Some(self.on_disconnect),
            health: self.has_health.then_some(HealthCheck {
                probe: HealthProbe::Tcp { port: 80 },
                interval_ms: 500,
                timeout_ms: 200,
                start_period_ms: 0,
                retries: 3,
                request: Default::default(),
                start_interval_ms: None,
            }),
            stop_grace_ms: 1_000,
            update: self.update_policy(),
            ..ServiceSpec::default()
        };
        self.mount.inspect(|mount| mount.apply(&mut spec));
        self.membership.inspect(|membership| membership.apply(&mut spec));
        self.companion.inspect(|companion| companion.apply(&mut spec));
        spec
    }

    fn update_policy(&self) -> UpdatePolicy {
        use FailureAction::{Continue, Pause, Rollback};
        UpdatePolicy {
            parallelism: 1 + self.replicas % 2,
            monitor_ms: 300,
            failure_action: [Rollback, Pause, Continue][(self.service % 3) as usize],
            order: if self.starts_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst },
            canary: self.canary,
            progress_deadline_ms: self.progress_deadline_ms,
            ..UpdatePolicy::default()
        }
    }
}

impl UserRequest {
    pub fn random_service(random: &mut Random) -> Self {
        use RestartCondition::{Always, No, OnFailure, UnlessStopped};
        let restart = random.pick(&[Always, Always, Always, OnFailure, OnFailure, UnlessStopped, No]);
        let job =
            matches!(restart, OnFailure | No).then(|| JobParameters::random(random)).filter(|_| random.once_in(2));
        let on_disconnect =
            random.pick(&[OnDisconnect::Keep, OnDisconnect::Stop, OnDisconnect::Stop, OnDisconnect::StopIfIsolated]);
        let is_global = random.once_in(4);
        let starts_first = !is_global && on_disconnect != OnDisconnect::Stop && random.once_in(2);
        Self::Create(Box::new(ServiceParameters {
            service: random.between(1, MAX_SERVICES),
            replicas: random.below(5) as u32,
            on_disconnect,
            restart,
            max_attempts: (restart == OnFailure && random.once_in(2)).then_some(3),
            port: random.once_in(4).then(|| 7_000 + random.below(2) as u16),
            cpu_millis: random.between(50, 600),
            has_health: random.once_in(3),
            max_per_node: if is_global { 0 } else { random.pick(&[0, 0, 0, 2]) },
            strategy: random.pick(&[Strategy::Spread, Strategy::Binpack, Strategy::Epvm]),
            is_global,
            starts_first,
            canary: if starts_first { 0 } else { random.pick(&[0, 0, 1]) },
            progress_deadline_ms: None,
            job,
            membership: None,
            mount: None,
            companion: None,
        }))
    }

    pub fn random(random: &mut Random, parameters: &Parameters) -> Self {
        let service = random.between(1, MAX_SERVICES);
        let worker = random.index(parameters.workers);
        match random.below(37) {
            0..=3 => Self::random_service(random),
            4..=7 => Self::Update { service, image: random.below(3), defect: None },
            8..=11 => Self::Scale { service, replicas: random.below(6) as u32 },
            12 | 13 => Self::Remove { service },
            14 => Self::Drain { worker },
            15 | 16 => Self::Activate { worker },
            17 => Self::RemoveNode { worker },
            18 => Self::Freeze { for_ms: random.between(500, 12_000) },
            19 => Self::AddManager { manager: random.index(MAX_MANAGERS) },
            20 => {
                let role = random.pick(&[ManagerRole::Voter, ManagerRole::Learner, ManagerRole::Removed]);
                Self::SetManager { manager: random.index(MAX_MANAGERS), role }
            }
            21 => Self::RotateSecret,
            22 => Self::RotateAuthority,
            23 => Self::StopFreeze,
            24 => Self::RollBack { service },
            25 | 26 => Self::SetUpdatePaused { service, paused: random.once_in(3) },
            27 => Self::StartRun { service },
            28 => Self::StopRun { service },
            29 | 30 => Self::StopTask { service, is_moved: random.once_in(2) },
            31 => Self::Pause { worker },
            33 | 34 => Self::Pin { service, worker: random.once_in(2).then_some(worker) },
            35 | 36 => {
                let policies = [OnDisconnect::Keep, OnDisconnect::Stop, OnDisconnect::StopIfIsolated];
                Self::SetOnDisconnect { service, policy: random.pick(&policies) }
            }
            _ => Self::RaiseFormat,
        }
    }
}
