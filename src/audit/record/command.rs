//! A command on its way from the state machine to the journal's thread.
use ringfence_core::{Command, Request};
use std::sync::Arc;

/// Maximum encoded size of a command that is copied.
const MAX_COPIED_BYTES: usize = 256;

/// A copy of a small command shares its names and scopes, so it costs less than a second decoding. A large command
/// stays encoded, which keeps its cost off the thread that applies entries.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(crate) enum QueuedCommand {
    Decoded(Command),
    Encoded(Arc<[u8]>),
}

impl QueuedCommand {
    /// Takes the request ID out of `command`, because only the journal reads it.
    pub(crate) fn new(command: &mut Command, encoded: Arc<[u8]>) -> Self {
        let Request::Client(client) = &mut command.request else { return Self::Encoded(encoded) };
        let request_id = client.request_id.take();
        if encoded.len() > MAX_COPIED_BYTES {
            return Self::Encoded(encoded);
        }
        let mut copy = client.clone();
        copy.request_id = request_id;
        Self::Decoded(Command { request: Request::Client(copy), ..*command })
    }

    /// Never returns `None` for a command that the state machine has decoded.
    pub(in crate::audit) fn into_command(self) -> Option<Command> {
        match self {
            Self::Decoded(command) => Some(command),
            Self::Encoded(bytes) => Command::from_bytes(&bytes).ok(),
        }
    }

    pub(super) fn estimated_bytes(&self) -> usize {
        match self {
            Self::Decoded(_) => MAX_COPIED_BYTES,
            Self::Encoded(bytes) => bytes.len(),
        }
    }
}
