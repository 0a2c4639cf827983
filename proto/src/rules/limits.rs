//! The sizes of requests. A manager refuses a larger message before it decodes it.

use goat_core::model::MAX_FILE_BYTES;

use crate::images::MAX_PACKED_BYTES;

/// A command is smaller than half of it, and a spec much smaller.
pub const MAX_REQUEST_BYTES: usize = 2 << 20;
/// A name with a grant.
pub const MAX_ACCESS_REQUEST_BYTES: usize = 8 << 10;
/// A compressed chunk of an image, and the reference of a node.
pub const MAX_CHUNK_REQUEST_BYTES: usize = MAX_PACKED_BYTES + (1 << 10);
/// A message of a command or an operation. Input and output are sent in parts of at most 64 KiB.
pub const MAX_EXEC_MESSAGE_BYTES: usize = 256 << 10;
/// A content with a name and labels.
pub const MAX_FILE_REQUEST_BYTES: usize = MAX_FILE_BYTES + (64 << 10);
/// A reference and two digests.
pub const MAX_IMAGE_REQUEST_BYTES: usize = 4 << 10;
/// A request for a certificate.
pub const MAX_JOIN_BYTES: usize = 32 << 10;
/// Workers send 64 KiB of output at once; earlier versions 256 KiB.
pub const MAX_LOGS_MESSAGE_BYTES: usize = (256 + 4) << 10;
/// A name with labels and options.
pub const MAX_NETWORK_REQUEST_BYTES: usize = 16 << 10;
/// A thousand containers of about 100 bytes.
pub const MAX_ORPHANS_REQUEST_BYTES: usize = 128 << 10;
/// Two short texts.
pub const MAX_PING_BYTES: usize = 4 << 10;
/// A chain and a key.
pub const MAX_ROUTE_REQUEST_BYTES: usize = 128 << 10;
/// The names of a move, or settings with their command.
pub const MAX_TRANSFER_REQUEST_BYTES: usize = 32 << 10;
/// 64 KiB of a connection to the Docker API.
pub const MAX_TUNNEL_MESSAGE_BYTES: usize = (64 << 10) + 16;
