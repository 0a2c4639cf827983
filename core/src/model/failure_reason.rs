//! Why tasks fail, as workers report it. Rows, messages and files contain the names, so that a manager keeps a reason that
//! only newer workers know.

use crate::named_enum;

named_enum! {
    /// The reason for the failure of a task, or of an operation on it.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    pub enum FailureReason {
        /// The program ended with another exit code than 0.
        Exit = "exit",
        ExitUnknown = "exit-unknown",
        OomKilled = "oom-killed",
        /// Somebody ended the container with Docker's own commands.
        KilledExternally = "killed-externally",
        /// The health check never passed.
        NeverReady = "never-ready",
        /// The health check passed at first and then failed too often in a row.
        Unhealthy = "unhealthy",

        CommandNotFound = "command-not-found",
        PermissionDenied = "permission-denied",
        MountMissing = "mount-missing",
        /// The cluster does not have a secret or config of the task any more.
        SecretMissing = "secret-missing",
        /// A volume that existed is gone, or a path is empty that has data on another node.
        VolumeMissing = "volume-missing",
        PortTaken = "port-taken",
        AddressNotHere = "address-not-here",
        /// Another container has the name of the task's container.
        NameTaken = "name-taken",
        CreateFailed = "create-failed",
        StartFailed = "start-failed",
        LeaseExpired = "lease-expired",

        /// The registry does not have the image.
        ImageNotFound = "image-not-found",
        PullDenied = "pull-denied",
        /// The registry has no image for the node's platform.
        WrongPlatform = "wrong-platform",
        /// The image is not on the node, and the pull policy is `never`.
        ImageMissing = "image-missing",
        RegistryUnreachable = "registry-unreachable",
        ImagePullFailed = "image-pull-failed",

        DiskFull = "disk-full",
        /// The runtime does not answer, or it has stopped the task.
        RuntimeDown = "runtime-down",
        /// The node could not set up a network of the task.
        NetworkUnavailable = "network-unavailable",
        RuntimeUnsupported = "runtime-unsupported",
        AgentError = "agent-error",
        /// The process that observed the task was killed.
        SupervisorLost = "supervisor-lost",

        ContainerRemoved = "container-removed",
        ContainerLost = "container-lost",
        NoAddress = "no-address",
        ExecFailed = "exec-failed",
        LogsUnreadable = "logs-unreadable",
    }
}

impl FailureReason {
    /// Returns the reason with this name; `None` if only another version knows it.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == name)
    }
}

impl From<FailureReason> for String {
    fn from(reason: FailureReason) -> Self {
        reason.as_str().into()
    }
}
