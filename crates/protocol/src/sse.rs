//! Encoding and incremental parsing of the subset of server-sent events (WHATWG HTML §9.2) that the API uses.
//!
//! The parser buffers one incomplete message, up to [`MAX_MESSAGE_BYTES`].
use alloc::{borrow::ToOwned, string::String, vec::Vec};
use core::fmt;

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

/// One message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The latest ID, from this or an earlier message. `None` if no ID has been sent.
    pub id: Option<String>,
    /// Whether this message carried the ID, in which case all events up to that ID have been read.
    pub is_whole: bool,
    /// The payload.
    pub data: String,
}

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

/// A fatal error parsing a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SseError {
    /// A message exceeds the size limit.
    TooLarge,
    /// A line is not UTF-8.
    NotText,
}

impl fmt::Display for SseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge => write!(f, "a stream message exceeds the limit of {MAX_MESSAGE_BYTES} bytes"),
            Self::NotText => f.write_str("a stream message is not valid UTF-8"),
        }
    }
}

impl core::error::Error for SseError {}

/// An incremental parser that accepts arbitrarily split chunks.
#[derive(Debug, Default)]
pub struct Reader {
    /// The incomplete current line.
    line: Vec<u8>,
    /// Whether the last byte was CR, so that a following LF is part of the same line ending.
    after_return: bool,
    id: Option<String>,
    has_id: bool,
    data: Option<String>,
}

impl Reader {
    /// Creates a parser for a new stream.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Parses a chunk and returns the messages that it completes.
    ///
    /// # Errors
    /// [`SseError`], after which the stream is unusable.
    pub fn read(&mut self, mut bytes: &[u8]) -> Result<Vec<Message>, SseError> {
        let mut messages = Vec::new();
        // An empty chunk must not clear the pending CR.
        if !bytes.is_empty() && core::mem::take(&mut self.after_return) {
            bytes = bytes.strip_prefix(b"\n").unwrap_or(bytes);
        }
        while let Some(end) = bytes.iter().position(|byte| matches!(byte, b'\n' | b'\r')) {
            self.keep(&bytes[..end])?;
            let is_return = bytes[end] == b'\r';
            bytes = &bytes[end + 1..];
            if is_return {
                self.after_return = bytes.is_empty();
                bytes = bytes.strip_prefix(b"\n").unwrap_or(bytes);
            }
            messages.extend(self.end_line()?);
        }
        self.keep(bytes)?;
        Ok(messages)
    }

    fn keep(&mut self, bytes: &[u8]) -> Result<(), SseError> {
        let held = self.line.len() + self.data.as_ref().map_or(0, String::len);
        if held + bytes.len() > MAX_MESSAGE_BYTES {
            return Err(SseError::TooLarge);
        }
        self.line.extend_from_slice(bytes);
        Ok(())
    }

    fn end_line(&mut self) -> Result<Option<Message>, SseError> {
        let line = core::mem::take(&mut self.line);
        let line = core::str::from_utf8(&line).map_err(|_| SseError::NotText)?;
        if line.is_empty() {
            return Ok(self.end_message());
        }
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "id" if !value.contains('\0') => {
                self.id = Some(value.to_owned());
                self.has_id = true;
            }
            "data" => match &mut self.data {
                Some(data) => {
                    data.push('\n');
                    data.push_str(value);
                }
                None => self.data = Some(value.to_owned()),
            },
            // Ignore comments, `event`, `retry` and unknown fields.
            _ => {}
        }
        Ok(None)
    }

    /// Completes a message. One without data is dropped, but its ID is kept.
    fn end_message(&mut self) -> Option<Message> {
        let is_whole = core::mem::take(&mut self.has_id);
        let data = self.data.take()?;
        Some(Message { id: self.id.clone(), is_whole, data })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::prelude::*;

    fn read_all(pieces: &[&[u8]]) -> Vec<Message> {
        let mut reader = Reader::new();
        pieces.iter().flat_map(|piece| reader.read(piece).unwrap()).collect()
    }

    fn message(id: Option<&str>, is_whole: bool, data: &str) -> Message {
        Message { id: id.map(Into::into), is_whole, data: data.into() }
    }

    #[test]
    fn messages_round_trip() {
        let text = [write(Some("inc-7"), "[1]"), write(None, "[2]"), write(Some("inc-8"), "[]")].concat();
        let expected = vec![
            message(Some("inc-7"), true, "[1]"),
            message(Some("inc-7"), false, "[2]"),
            message(Some("inc-8"), true, "[]"),
        ];
        assert_eq!(read_all(&[text.as_bytes()]), expected);
    }

    #[test]
    fn line_endings_comments_and_unknown_fields_follow_the_standard() {
        let text = b": hello\r\nevent: x\r\nid:1\r\ndata: a\rdata:b\n\n\ndata\n\nid: 2\n\n";
        let expected = vec![message(Some("1"), true, "a\nb"), message(Some("1"), false, "")];
        assert_eq!(read_all(&[text]), expected);
    }

    #[test]
    fn crlf_split_by_an_empty_chunk_is_one_line_ending() {
        let pieces: [&[u8]; 3] = [b"data: a\r", b"", b"\ndata: b\n\n"];
        assert_eq!(read_all(&pieces), vec![message(None, false, "a\nb")]);
    }

    #[test]
    fn incomplete_message_is_not_returned() {
        assert_eq!(read_all(&[b"id: 1\ndata: [1]\n"]), vec![]);
    }

    #[test]
    fn invalid_utf8_is_an_error() {
        assert_eq!(Reader::new().read(b"data: \xFF\n"), Err(SseError::NotText));
    }

    #[test]
    fn unterminated_message_is_limited_in_size() {
        let mut reader = Reader::new();
        let piece = vec![b'x'; MAX_MESSAGE_BYTES / 4];
        let results: Vec<_> = (0..5).map(|_| reader.read(&piece)).collect();
        assert_eq!(results[4], Err(SseError::TooLarge));
        assert!(results[..4].iter().all(|result| result == &Ok(vec![])));
    }

    proptest! {
        #[test]
        fn parsing_is_independent_of_chunk_boundaries(
            text in "((id: ?[0-9]{0,2}|data: ?[a-zä]{0,3}|:|data|x: y|)(\r\n|\r|\n){1,2}){0,12}", cuts in prop::collection::vec(0..64_usize, 0..6)
        ) {
            let bytes = text.as_bytes();
            let mut cuts: Vec<_> = cuts.into_iter().map(|cut| cut.min(bytes.len())).collect();
            cuts.extend([0, bytes.len()]);
            cuts.sort_unstable();
            let pieces: Vec<_> = cuts.windows(2).map(|cut| &bytes[cut[0]..cut[1]]).collect();
            prop_assert_eq!(read_all(&pieces), read_all(&[bytes]));
        }
    }
}
