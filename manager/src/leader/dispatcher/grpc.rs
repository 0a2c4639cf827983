//! The dispatcher's side of gRPC: its servers, the codec of sessions, and the relay on managers that do not lead.

pub(super) mod relay;
pub(super) mod servers;
pub(super) mod session_codec;
