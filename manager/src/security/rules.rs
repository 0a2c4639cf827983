//! Defines who may call which method. Methods that are not in the table are refused.
//!
//! A client's role here is the weakest one that gets to the method. Changes are then checked in detail when they are applied (see
//! `goat_core::state`). Methods that return contents, output or a task's shell check the stack and the right themselves.

use goat_core::model::access::ClientRole::{self, Admin, Deployer, Viewer};
use goat_tls::Role;

const MANAGER: &[Role] = &[Role::Manager];
const WORKER: &[Role] = &[Role::Worker, Role::Manager];
const ANY_ROLE: AllowedCallers = AllowedCallers::Clients(ClientRule::ANY_ROLE);

/// The callers that may use a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllowedCallers {
    /// Callers with a certificate for one of these roles.
    Roles(&'static [Role]),
    /// Managers, and the clients that the rule allows.
    Clients(ClientRule),
    /// Callers with any certificate, even an expired one.
    AnyCertificate,
    /// All callers: the method itself checks a join token.
    Anyone,
}

/// The role that a method needs, and the words for its refusal in the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientRule {
    pub role: ClientRole,
    pub action: &'static str,
    /// The field numbers that lead to the name of the object in the request.
    pub target: &'static [u32],
    /// Whether failures are recorded, and not only denials.
    pub is_change: bool,
}

impl ClientRule {
    pub const ANY_ROLE: Self = Self { role: Viewer, action: "read", target: &[], is_change: false };
}

const fn read(role: ClientRole, action: &'static str, target: &'static [u32]) -> AllowedCallers {
    AllowedCallers::Clients(ClientRule { role, action, target, is_change: false })
}

const fn change(role: ClientRole, action: &'static str, target: &'static [u32]) -> AllowedCallers {
    AllowedCallers::Clients(ClientRule { role, action, target, is_change: true })
}

/// Returns the callers that may use a method; `None` if there is no such method.
pub fn find(path: &str) -> Option<AllowedCallers> {
    RULES.iter().find(|(known, _)| *known == path).map(|(_, allowed)| *allowed)
}

/// Managers may also call the methods of workers and clients that they forward to the leader.
pub const RULES: &[(&str, AllowedCallers)] = &[
    ("/goat.v1.Raft/Append", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/AppendStream", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/Vote", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/PreVote", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/InstallSnapshot", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/TransferLeader", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/Propose", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/ProposeBatch", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/ProposeStream", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/ReadIndex", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/Progress", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/FindCaller", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/WatchProcess", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Dispatcher/Session", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Dispatcher/PushLogs", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Dispatcher/FindOrphans", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Docker/OpenTunnel", ANY_ROLE),
    ("/goat.v1.Exec/RunCommand", ANY_ROLE),
    ("/goat.v1.Exec/AttachCommand", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Files/CreateFile", change(Deployer, "secret create", &[3])),
    ("/goat.v1.Files/ListFiles", ANY_ROLE),
    ("/goat.v1.Files/GetConfig", read(Deployer, "config inspect", &[1])),
    ("/goat.v1.Files/RemoveFile", change(Deployer, "secret rm", &[3])),
    ("/goat.v1.Files/CompareFile", read(Deployer, "secret compare", &[3])),
    ("/goat.v1.Files/RotateKey", change(Admin, "cluster rotate-key", &[])),
    ("/goat.v1.Files/Unlock", change(Admin, "cluster unlock", &[])),
    ("/goat.v1.Files/GetTaskFiles", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Files/GetTaskLogin", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Images/PlanPush", read(Deployer, "image push", &[1])),
    ("/goat.v1.Images/AddImage", change(Deployer, "image push", &[3])),
    ("/goat.v1.Images/ListImages", ANY_ROLE),
    ("/goat.v1.Images/RemoveImage", change(Deployer, "image rm", &[2])),
    ("/goat.v1.Images/FindImage", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Routes/ListRoutes", ANY_ROLE),
    ("/goat.v1.Routes/ListCertificates", ANY_ROLE),
    ("/goat.v1.Routes/AddCertificate", change(Admin, "route certificate add", &[])),
    ("/goat.v1.Routes/RemoveCertificate", change(Admin, "route certificate rm", &[2])),
    ("/goat.v1.Routes/RetryOrder", change(Admin, "route certificate retry", &[2])),
    ("/goat.v1.Transfers/MoveVolumes", change(Admin, "volume move", &[2])),
    ("/goat.v1.Transfers/BackUpVolume", change(Admin, "volume backup", &[2])),
    ("/goat.v1.Transfers/RestoreVolume", change(Admin, "volume restore", &[2])),
    ("/goat.v1.Transfers/CancelTransfer", change(Admin, "volume cancel", &[2])),
    ("/goat.v1.Transfers/ListTransfers", ANY_ROLE),
    ("/goat.v1.Transfers/SetBackups", change(Admin, "volume backup", &[2])),
    ("/goat.v1.Transfers/ListBackupSettings", ANY_ROLE),
    ("/goat.v1.Outlook/WhatIf", ANY_ROLE),
    ("/goat.v1.Outlook/ChangeWebhook", change(Admin, "cluster webhook", &[])),
    ("/goat.v1.Stacks/CheckStack", read(Deployer, "apply", &[])),
    ("/goat.v1.Stacks/RecordVolume", change(Deployer, "volume record", &[2])),
    ("/goat.v1.Networks/CreateNetwork", change(Deployer, "network create", &[2])),
    ("/goat.v1.Networks/ListNetworks", ANY_ROLE),
    ("/goat.v1.Networks/GetNetwork", ANY_ROLE),
    ("/goat.v1.Networks/RemoveNetwork", change(Deployer, "network rm", &[2])),
    ("/goat.v1.Presence/Ping", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Presence/PingFor", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Identity/JoinManager", AllowedCallers::Anyone),
    ("/goat.v1.Identity/JoinWorker", AllowedCallers::Anyone),
    ("/goat.v1.Identity/Renew", AllowedCallers::AnyCertificate),
    ("/goat.v1.Identity/IssueClient", change(Admin, "cluster issue-client", &[1])),
    ("/goat.v1.Identity/ListClients", read(Admin, "cluster client ls", &[])),
    ("/goat.v1.Identity/RevokeClient", change(Admin, "cluster client revoke", &[2])),
    ("/goat.v1.Identity/GetJoinToken", change(Admin, "cluster join-token", &[2])),
    ("/goat.v1.Identity/GetAuthority", ANY_ROLE),
    ("/goat.v1.Identity/RotateAuthority", change(Admin, "cluster ca rotate", &[])),
    ("/goat.v1.Control/CreateService", change(Deployer, "service create", &[2, 1])),
    ("/goat.v1.Control/UpdateService", change(Deployer, "service update", &[2])),
    ("/goat.v1.Control/ScaleService", change(Deployer, "service scale", &[2])),
    ("/goat.v1.Control/RollBackService", change(Deployer, "service rollback", &[2])),
    ("/goat.v1.Control/SetUpdatePaused", change(Deployer, "service pause", &[2])),
    ("/goat.v1.Control/ListRevisions", ANY_ROLE),
    ("/goat.v1.Control/StopTask", change(Deployer, "task stop", &[2])),
    ("/goat.v1.Control/PlanRebalance", ANY_ROLE),
    ("/goat.v1.Control/StartRun", change(Deployer, "job run", &[2])),
    ("/goat.v1.Control/StopRun", change(Deployer, "job stop", &[2])),
    ("/goat.v1.Control/ListRuns", ANY_ROLE),
    ("/goat.v1.Control/RemoveService", change(Deployer, "service rm", &[2])),
    ("/goat.v1.Control/ResolveImage", read(Deployer, "image resolve", &[1])),
    ("/goat.v1.Control/CheckLogin", read(Admin, "registry login", &[1])),
    ("/goat.v1.Control/ListServices", ANY_ROLE),
    ("/goat.v1.Control/GetService", ANY_ROLE),
    ("/goat.v1.Control/GetServiceStatus", ANY_ROLE),
    ("/goat.v1.Control/ChangeSettings", ANY_ROLE),
    ("/goat.v1.Control/ListVolumes", ANY_ROLE),
    ("/goat.v1.Control/ForgetVolume", change(Deployer, "volume rm", &[2])),
    ("/goat.v1.Control/ListTasks", ANY_ROLE),
    ("/goat.v1.Control/GetTask", ANY_ROLE),
    ("/goat.v1.Control/TaskLogs", ANY_ROLE),
    ("/goat.v1.Control/ListNodes", ANY_ROLE),
    ("/goat.v1.Control/GetNode", ANY_ROLE),
    ("/goat.v1.Control/SetNodeLabels", change(Admin, "node label", &[2])),
    ("/goat.v1.Control/SetNodeAvailability", change(Admin, "node update", &[2])),
    ("/goat.v1.Control/RemoveNode", change(Admin, "node rm", &[2])),
    ("/goat.v1.Control/Freeze", change(Admin, "cluster freeze", &[])),
    ("/goat.v1.Control/UpgradeCluster", change(Admin, "cluster upgrade", &[])),
    ("/goat.v1.Control/GetStatus", ANY_ROLE),
    ("/goat.v1.Control/WatchEvents", ANY_ROLE),
    ("/goat.v1.Control/SaveSnapshot", change(Admin, "operator snapshot save", &[])),
    ("/goat.v1.Control/GetDebug", read(Admin, "operator debug", &[])),
    ("/goat.v1.Control/RestoreServices", change(Deployer, "apply", &[2, 3, 1])),
    ("/goat.v1.Control/ListPeers", ANY_ROLE),
    ("/goat.v1.Control/SetManager", change(Admin, "manager update", &[2])),
    ("/goat.v1.Control/SetManagerAddress", change(Admin, "manager set-address", &[2])),
    ("/goat.v1.Control/TransferLeader", change(Admin, "operator raft transfer-leader", &[1])),
    ("/goat.v1.Outlook/WatchManager", ANY_ROLE),
    ("/goat.v1.Access/WhoAmI", ANY_ROLE),
    ("/goat.v1.Access/SetRole", change(Admin, "cluster client set-role", &[2])),
    ("/goat.v1.Access/ListAudit", ANY_ROLE),
];
