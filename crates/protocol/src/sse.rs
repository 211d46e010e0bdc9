//! The headers and the encoding of the server-sent events (WHATWG HTML §9.2) that the API uses.
use alloc::string::String;

/// The media type of a stream.
pub const EVENT_STREAM: &str = "text/event-stream";
/// The request header with the ID after which to resume a stream.
pub const LAST_EVENT_ID: &str = "last-event-id";
/// The request header that asks a node for a [`HEARTBEAT`] whenever it has confirmed that it is up to date.
pub const HEARTBEATS_HEADER: &str = "ringfence-heartbeats";
/// The response header of a stream with heartbeats: the silence after which to try another node, in milliseconds.
pub const IDLE_TIMEOUT_HEADER: &str = "ringfence-idle-timeout-ms";
/// A comment, which is not a message.
pub const HEARTBEAT: &str = ":\n\n";
/// Maximum size of a stream message, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// Encodes a message. `id` and `data` must not contain line breaks.
#[must_use]
pub fn write(id: Option<&str>, data: &str) -> String {
    let mut text = String::with_capacity(data.len() + id.map_or(0, str::len) + 16);
    if let Some(id) = id {
        text.push_str("id: ");
        text.push_str(id);
        text.push('\n');
    }
    text.push_str("data: ");
    text.push_str(data);
    text.push_str("\n\n");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_an_id_line_only_if_it_has_an_id() {
        assert_eq!(write(Some("inc-7"), "[1]"), "id: inc-7\ndata: [1]\n\n");
        assert_eq!(write(None, "[2]"), "data: [2]\n\n");
    }
}
