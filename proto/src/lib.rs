//! The wire protocol: the `.proto` files in `goat/v1`, the generated code, and conversions to and from core's types.
//! All conversions between the two are in this crate.
#![forbid(unsafe_code)]
#![allow(missing_debug_implementations, reason = "generated clients and servers")]

pub mod convert;
pub mod images;
pub mod known_fields;
pub mod logs;
pub mod operations;
pub mod outlook;
pub mod released;
pub mod rules;

/// Generated from `goat/v1/*.proto`.
pub mod v1 {
    #![allow(clippy::all, clippy::too_many_lines, missing_docs)]
    tonic::include_proto!("goat.v1");

    /// Does not show the password.
    impl std::fmt::Debug for RegistryLogin {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("RegistryLogin").field("username", &self.username).finish_non_exhaustive()
        }
    }

    /// Does not show the password of a store.
    impl std::fmt::Debug for TransferOrder {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("TransferOrder").field("id", &self.id).field("phase", &self.phase).finish_non_exhaustive()
        }
    }

    /// Does not show the URL.
    impl std::fmt::Debug for WebhookRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("WebhookRequest").finish_non_exhaustive()
        }
    }

    /// Does not show the URL.
    impl std::fmt::Debug for SetWebhookRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("SetWebhookRequest").finish_non_exhaustive()
        }
    }

    /// Does not show the key.
    impl std::fmt::Debug for PemCertificate {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("PemCertificate").finish_non_exhaustive()
        }
    }
}

/// Metadata key of an error: the caller was removed from the cluster, and its tasks are no longer needed.
pub const REMOVED: &str = "goat-removed";

/// Metadata key of an error: the task's worker did not provide its output. Another manager would answer the same.
pub const WORKER_AWAY: &str = "goat-worker-away";
/// Metadata of an error: the manager is locked.
pub const LOCKED: &str = "goat-locked";
/// Metadata key of a manager's request: it passes on that of a client, which it has checked and recorded.
pub const FORWARDED: &str = "goat-forwarded";
/// Metadata key of an error: log index of the state that the error is based on.
pub const READ_INDEX: &str = "goat-read-index";
/// Metadata key of an error: log index at which the command was refused.
pub const LOG_INDEX: &str = "goat-log-index";

/// The compiled descriptors of all `.proto` files.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Maximum message size, for all servers and clients.
pub const MAX_MESSAGE_BYTES: usize = 8 << 20;

/// Messages with standard input of a command that may wait for their [`v1::InputTaken`].
pub const EXEC_INPUT_WINDOW: usize = 32;
