//! One row for each RPC that managers serve.
//!
//! ```text
//! Service [largest request] {
//!     Method [its own largest request]: callers => |request| entry(words, target);
//! }
//! ```
//! The entry names a request that is denied, or that fails before it becomes a command. It must have the words that the state gives
//! the command (`goat_core::state::audit`), and no value that may be secret.
#![allow(non_snake_case, non_upper_case_globals, reason = "the names are those of the RPCs")]

use goat_core::model::access::ClientRole::{self, Admin, Deployer, Viewer};
use goat_core::model::audit::{AuditRecord, words};
use goat_core::model::transfer::TransferKind;
use goat_core::model::{FileKind, ManagerRole, text};

use super::Callers::{self, AnyCertificate, Anyone, Managers, Workers};
use super::limits::*;
use super::{ClientRule, Rule, Scope};
use crate::convert::{WireEnum, parse_enum};
use crate::outlook::WebhookCall;
use crate::{MAX_MESSAGE_BYTES, v1};

// Defines `RULES`, which names the row of each RPC in the `.proto` files, and `requests`, with the type of each one's request.
include!(concat!(env!("OUT_DIR"), "/methods.rs"));

macro_rules! rules {
    ($($service:ident [$limit:expr] { $($method:ident $([$own:expr])?: $callers:expr $(=> $entry:expr)?;)+ })+) => {$(
        pub mod $service {
            use super::*;

            $(pub const $method: Rule = Rule {
                path: concat!("/goat.v1.", stringify!($service), "/", stringify!($method)),
                callers: $callers,
                max_request_bytes: first!($($own,)? $limit,),
                describe: first!($(Some(|bytes| decode::<requests::$service::$method>(bytes, $entry)),)? None,),
            };)+
        }
    )+};
}

macro_rules! first {
    ($first:expr, $($other:expr,)*) => {
        $first
    };
}

const ANY_ROLE: Callers = Callers::Clients(ClientRule::ANY_ROLE);
const ENTERS_TASK: Callers = Callers::Clients(ClientRule::ENTERS_TASK);
const OWNS_VOLUME: Callers = Callers::Clients(ClientRule { role: Deployer, scope: Scope::Volume, is_recorded: true });

/// The words of a request whose value names no command.
const INVALID: &str = "invalid request";

const fn read(role: ClientRole) -> Callers {
    Callers::Clients(ClientRule { role, scope: Scope::Role, is_recorded: false })
}

const fn change(role: ClientRole) -> Callers {
    Callers::Clients(ClientRule { role, scope: Scope::Role, is_recorded: true })
}

fn entry(words: impl Into<String>, target: impl Into<String>) -> AuditRecord {
    AuditRecord::new(words, target)
}

fn decode<R: prost::Message + Default>(bytes: &[u8], describe: fn(R) -> AuditRecord) -> AuditRecord {
    let mut request = R::default();
    // The fields before an error keep their values.
    let _ = request.merge(bytes);
    describe(request)
}

/// Returns the words for the name of an enum's value.
fn by_value<E: WireEnum, W: Into<String>>(name: &str, words: fn(E) -> W) -> String {
    parse_enum("", name).map_or_else(|_| INVALID.into(), |value| words(value).into())
}

fn of_update(request: v1::UpdateServiceRequest) -> AuditRecord {
    // The state knows a restart by its unchanged spec. Here, only goatctl's message shows it.
    let is_restart = request.force && request.message == "restart";
    entry(if is_restart { "service restart" } else { "service update" }, request.reference)
}

/// Names the first change, as the state does when it refuses them all.
fn of_changes(request: v1::RestoreServicesRequest) -> AuditRecord {
    let Some(change) = request.changes.into_iter().next() else { return entry("apply", "") };
    match change.spec {
        None => entry("service rm", change.id),
        Some(spec) if change.seen_version == 0 => entry("service create", spec.name),
        Some(spec) => entry("service update", spec.name),
    }
}

fn of_standing(request: v1::SetManagerRequest) -> AuditRecord {
    let roles = [ManagerRole::Voter, ManagerRole::Learner, ManagerRole::Removed];
    let role = roles.into_iter().find(|role| role.as_str() == request.standing);
    entry(role.map_or(INVALID, words::of_manager_role), request.reference)
}

fn of_restore(request: v1::RestoreVolumeRequest) -> AuditRecord {
    let kind = if request.load_command.is_empty() { TransferKind::Restore } else { TransferKind::Load };
    let volume = if request.new_volume.is_empty() { request.volume } else { request.new_volume };
    entry(kind.properties().audit_words, volume)
}

fn of_released_webhook(request: v1::WebhookRequest) -> AuditRecord {
    let rule = match WebhookCall::from(request) {
        WebhookCall::Get(_) => Webhooks::GetWebhook,
        WebhookCall::Set(_) => Webhooks::SetWebhook,
        WebhookCall::Remove(_) => Webhooks::RemoveWebhook,
        WebhookCall::Test(_) => Webhooks::TestWebhook,
    };
    rule.describe(&[])
}

rules! {
    Raft [MAX_MESSAGE_BYTES] {
        Append: Managers;
        AppendStream: Managers;
        Vote: Managers;
        PreVote: Managers;
        InstallSnapshot: Managers;
        TransferLeader: Managers;
        Propose: Managers;
        ProposeBatch: Managers;
        ProposeStream: Managers;
        ReadIndex: Managers;
        Progress: Managers;
        FindCaller: Managers;
        WatchProcess: Managers;
    }
    Dispatcher [MAX_MESSAGE_BYTES] {
        Session: Workers;
        PushLogs [MAX_LOGS_MESSAGE_BYTES]: Workers;
        FindOrphans [MAX_ORPHANS_REQUEST_BYTES]: Workers;
    }
    Presence [MAX_PING_BYTES] {
        Ping: Workers;
        PingFor: Managers;
    }
    Identity [MAX_JOIN_BYTES] {
        JoinManager: Anyone;
        JoinWorker: Anyone;
        Renew: AnyCertificate => |_| entry("context renew", "");
        IssueClient: change(Admin) => |it| entry("cluster issue-client", it.name);
        ListClients: read(Admin) => |_| entry("cluster client ls", "");
        RevokeClient: change(Admin) => |it| entry("cluster client revoke", it.name);
        GetJoinToken: change(Admin) => |it| entry("cluster join-token", it.role);
        GetAuthority: ANY_ROLE;
        RotateAuthority: change(Admin) => |_| entry("cluster ca rotate", "");
    }
    Access [MAX_ACCESS_REQUEST_BYTES] {
        WhoAmI: ANY_ROLE;
        SetRole: change(Admin) => |it| entry("cluster client set-role", it.name);
        ListAudit: ANY_ROLE;
    }
    Control [MAX_REQUEST_BYTES] {
        CreateService: change(Deployer) => |it| entry("service create", it.spec.unwrap_or_default().name);
        UpdateService: change(Deployer) => of_update;
        ScaleService: change(Deployer) => |it| entry("service scale", it.reference);
        RollBackService: change(Deployer) => |it| entry("service rollback", it.reference);
        SetUpdatePaused: change(Deployer) => |it| entry(words::of_pause(it.paused), it.reference);
        ListRevisions: ANY_ROLE;
        StopTask: change(Deployer) => |it| entry(if it.restart { "task restart" } else { "task stop" }, it.reference);
        PlanRebalance: ANY_ROLE;
        StartRun: change(Deployer) => |it| entry("job run", it.reference);
        StopRun: change(Deployer) => |it| entry("job stop", it.reference);
        ListRuns: ANY_ROLE;
        RemoveService: change(Deployer) => |it| entry("service rm", it.reference);
        ResolveImage: read(Deployer) => |it| entry("image resolve", it.image);
        CheckLogin: read(Admin) => |it| entry(words::of_file_creation(FileKind::Registry), it.registry);
        ListServices: ANY_ROLE;
        GetService: ANY_ROLE;
        GetServiceStatus: ANY_ROLE;
        // Also reads the settings. The method demands an admin for a change.
        ChangeSettings: ANY_ROLE;
        ListVolumes: ANY_ROLE;
        ForgetVolume: change(Deployer) => |it| entry("volume rm", it.name);
        ListTasks: ANY_ROLE;
        GetTask: ANY_ROLE;
        TaskLogs: ANY_ROLE;
        ListNodes: ANY_ROLE;
        GetNode: ANY_ROLE;
        SetNodeLabels: change(Admin) => |it| entry("node label", it.reference);
        SetNodeAvailability: change(Admin) => |it| entry(by_value(&it.availability, words::of_availability), it.reference);
        RemoveNode: change(Admin) => |it| entry("node rm", it.reference);
        Freeze: change(Admin) => |_| entry("cluster freeze", "");
        UpgradeCluster: change(Admin) => |_| entry("cluster upgrade", "");
        GetStatus: ANY_ROLE;
        WatchEvents: ANY_ROLE;
        SaveSnapshot: change(Admin) => |_| entry("operator snapshot save", "");
        GetDebug: read(Admin) => |_| entry("operator debug", "");
        RestoreServices: change(Deployer) => of_changes;
        ListPeers: ANY_ROLE;
        SetManager: change(Admin) => of_standing;
        SetManagerAddress: change(Admin) => |it| entry("manager set-address", it.reference);
        TransferLeader: change(Admin) => |it| entry("operator raft transfer-leader", it.to);
    }
    Stacks [MAX_REQUEST_BYTES] {
        CheckStack: read(Deployer) => |_| entry("apply", "");
        RecordVolume: change(Deployer) => |it| entry("volume record", it.name);
    }
    Files [MAX_FILE_REQUEST_BYTES] {
        CreateFile: change(Deployer) => |it| entry(by_value(&it.kind, words::of_file_creation), it.name);
        ListFiles: ANY_ROLE;
        GetConfig: read(Deployer) => |it| entry(words::of_file_read(FileKind::Config), it.name);
        RemoveFile: change(Deployer) => |it| entry(by_value(&it.kind, words::of_file_removal), it.name);
        CompareFile: read(Deployer) => |it| entry(by_value(&it.kind, words::of_file_read), it.name);
        RotateKey: change(Admin) => |_| entry("cluster rotate-key", "");
        Unlock: change(Admin) => |_| entry("cluster unlock", "");
        GetTaskFiles: Workers;
        GetTaskLogin: Workers;
    }
    Images [MAX_IMAGE_REQUEST_BYTES] {
        PlanPush: read(Deployer) => |it| entry("image push", it.name);
        AddImage: change(Deployer) => |it| entry("image push", it.name);
        ListImages: ANY_ROLE;
        RemoveImage: change(Deployer) => |it| entry("image rm", it.reference);
        FindImage: Workers;
    }
    Networks [MAX_NETWORK_REQUEST_BYTES] {
        CreateNetwork: change(Deployer) => |it| entry("network create", it.name);
        ListNetworks: ANY_ROLE;
        GetNetwork: ANY_ROLE;
        RemoveNetwork: change(Deployer) => |it| entry("network rm", it.name);
    }
    Routes [MAX_ROUTE_REQUEST_BYTES] {
        ListRoutes: ANY_ROLE;
        ListCertificates: ANY_ROLE;
        AddCertificate: change(Admin) => |_| entry("route certificate add", "");
        RemoveCertificate: change(Admin) => |it| entry("route certificate rm", it.name);
        RetryOrder: change(Admin) => |it| entry("route certificate retry", it.name);
    }
    Transfers [MAX_TRANSFER_REQUEST_BYTES] {
        MoveVolumes: change(Admin) => |it| entry(TransferKind::Move.properties().audit_words, text::list(it.volumes));
        BackUpVolume: change(Admin) => |it| entry(TransferKind::Backup.properties().audit_words, it.volume);
        RestoreVolume: change(Admin) => of_restore;
        ImportVolume: change(Admin) => |it| entry(TransferKind::Import.properties().audit_words, it.volume);
        CancelTransfer: change(Admin) => |it| entry("volume cancel", it.id);
        ListTransfers: ANY_ROLE;
        SetBackups: change(Admin) => |it| entry("volume backup", it.volume);
        ListBackupSettings: ANY_ROLE;
    }
    Predictions [MAX_REQUEST_BYTES] {
        WhatIf: ANY_ROLE;
    }
    Monitoring [MAX_PING_BYTES] {
        WatchManager: ANY_ROLE;
    }
    Webhooks [MAX_REQUEST_BYTES] {
        GetWebhook: read(Admin) => |_| entry("cluster webhook", "");
        // The URL may contain a token.
        SetWebhook: change(Admin) => |_| entry("cluster webhook set", "");
        RemoveWebhook: change(Admin) => |_| entry("cluster webhook rm", "");
        TestWebhook: change(Admin) => |_| entry("cluster webhook test", "");
    }
    Outlook [MAX_REQUEST_BYTES] {
        WhatIf: Predictions::WhatIf.callers;
        ChangeWebhook: Webhooks::SetWebhook.callers => of_released_webhook;
        WatchManager: Monitoring::WatchManager.callers;
    }
    // Each request in the tunnel has the rule of the RPC that does the same.
    Docker [MAX_TUNNEL_MESSAGE_BYTES] {
        OpenTunnel: ANY_ROLE;
    }
    Exec [MAX_EXEC_MESSAGE_BYTES] {
        // Also carries the released form of the operations below, so the method chooses the rule.
        RunCommand: ANY_ROLE;
        AttachCommand: Workers;
    }
    TaskOperations [MAX_EXEC_MESSAGE_BYTES] {
        GetUsage: read(Viewer) => |it| entry("stats", it.task);
        // The arguments of ps can ask for the variables.
        ListProcesses: ENTERS_TASK => |it| entry("top", it.task).with_detail(it.ps_arguments);
        CopyFrom: ENTERS_TASK => |it| entry("cp from", it.task).with_detail(it.path);
        CopyTo: ENTERS_TASK => |it| entry("cp to", it.task).with_detail(it.directory);
        Trace: read(Viewer) => |it| entry("network trace", it.task);
        // The answer can have the options of the log driver.
        CheckLogServer: ENTERS_TASK => |it| entry("apply", it.task).with_detail("check of the log server");
    }
    NodeOperations [MAX_EXEC_MESSAGE_BYTES] {
        TraceIngress: read(Viewer) => |it| entry("network trace", it.node);
        GetNetworkState: read(Admin) => |it| entry("network state", it.node);
        RemoveVolume: OWNS_VOLUME => |it| entry("volume rm", it.volume).with_detail("its data");
        FindVolumes: read(Deployer) => |it| entry("apply", it.node);
        ListBackups [MAX_TRANSFER_REQUEST_BYTES]: read(Admin) => |it| entry("volume backups", it.volume);
        MeasureVolumes: read(Viewer) => |it| entry("volume ls", it.node);
        ExportVolume: change(Admin) => |it| entry("volume export", it.volume);
        // The start of the import is recorded.
        UploadVolume: read(Admin) => |it| entry("volume import", it.node);
        // The command that adds the image is recorded.
        OfferImage: read(Deployer) => |it| entry("image push", it.node);
        UploadChunks [MAX_CHUNK_REQUEST_BYTES]: read(Deployer) => |it| entry("image push", it.node);
    }
}
