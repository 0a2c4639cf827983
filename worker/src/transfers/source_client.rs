//! Connects to the agent of another node that has a volume.

use std::time::Duration;

use goat_proto::v1::volume_source_client::VolumeSourceClient;
use tonic::transport::{Channel, Endpoint};

use super::job::{Error, Job};

/// Bytes that may be on their way.
const WINDOW_BYTES: u32 = 8 << 20;
const FRAME_BYTES: u32 = 256 << 10;
const MAX_MESSAGE_BYTES: usize = 8 << 20;
/// Time after which a sender that does not answer pings counts as gone.
const PING_INTERVAL: Duration = Duration::from_secs(5);

pub(super) type Client = VolumeSourceClient<Channel>;

pub(super) fn connect(job: &Job<'_>, address: &str) -> Result<Client, Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let endpoint = endpoint
        .map_err(|error| Error::permanent(format!("the address {address:?} of the source: {error}")))?
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL);
    Ok(Client::new(job.machine.peers.channel(&endpoint)).max_decoding_message_size(MAX_MESSAGE_BYTES))
}
