//! A framing protocol that multiplexes calls over one connection without the per-request overhead of HTTP.
//!
//! The client sends [`PREFACE`], then both sides exchange frames. A frame is a 4-byte little-endian length, a
//! [`Head`] encoded with [postcard](https://postcard.jamesmunns.com/wire-format), and the body. Requests and
//! responses have the same content and semantics as over HTTP. Responses can arrive in any order.
use alloc::vec::Vec;
use core::fmt;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};

/// The first bytes of a connection. No HTTP request starts with them.
pub const PREFACE: &[u8; 20] = b"ringfence frames 1\r\n";
/// Maximum size of a request frame, in bytes. Larger requests use HTTP, where the body is read only after
/// authentication.
pub const MAX_REQUEST: usize = 64 * 1024;
/// Maximum size of a response frame, in bytes.
pub const MAX_ANSWER: usize = 64 << 20;

/// Header fields, in order.
pub type Fields<'a> = Vec<(&'a str, &'a str)>;

/// The frame header, which precedes the body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Head<'a> {
    /// A request.
    Request {
        /// Call ID, chosen by the client.
        call: u32,
        /// HTTP method, such as `POST`.
        method: &'a str,
        /// Path and query.
        target: &'a str,
        /// HTTP header fields.
        #[serde(borrow)]
        fields: Fields<'a>,
    },
    /// A response.
    Answer {
        /// Call ID of the request.
        call: u32,
        /// HTTP status.
        status: u16,
        /// HTTP header fields.
        #[serde(borrow)]
        fields: Fields<'a>,
    },
    /// Notice that the client no longer awaits a response.
    GiveUp {
        /// Call ID of the abandoned request.
        call: u32,
    },
    /// A liveness probe from the client.
    Ping,
    /// The node's response to a ping.
    Pong,
}

/// Error for a malformed frame. The connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MalformedError;

impl fmt::Display for MalformedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("received a malformed frame")
    }
}

impl core::error::Error for MalformedError {}

/// Capacity reserved for a typical header, in bytes. With a small body the buffer stays below 1 KiB, above
/// which glibc consolidates its heap on each allocation.
const HEAD_CAPACITY: usize = 640;

impl<'a> Head<'a> {
    /// Encodes this header and `body` as a frame, without the length prefix.
    #[must_use]
    pub fn with(&self, body: &[u8]) -> Vec<u8> {
        let mut frame = postcard::serialize_with_flavor(self, Vec::with_capacity(body.len() + HEAD_CAPACITY))
            .expect("postcard can serialize every frame header");
        frame.extend_from_slice(body);
        frame
    }

    /// Splits a frame into its header and body.
    ///
    /// # Errors
    /// [`MalformedError`] if the header cannot be decoded.
    pub fn read(frame: &'a [u8]) -> Result<(Self, &'a [u8]), MalformedError> {
        postcard::take_from_bytes(frame).map_err(|_| MalformedError)
    }
}

/// Converts headers to fields. Returns `None` if a value is not visible ASCII, which only HTTP can carry.
#[must_use]
pub fn fields(headers: &HeaderMap) -> Option<Fields<'_>> {
    headers.iter().map(|(name, value)| Some((name.as_str(), value.to_str().ok()?))).collect()
}

/// Converts fields to headers.
///
/// # Errors
/// [`MalformedError`] if there are too many fields or one is not a valid HTTP header.
pub fn headers(fields: &[(&str, &str)]) -> Result<HeaderMap, MalformedError> {
    let mut headers = HeaderMap::new();
    for (name, value) in fields {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| MalformedError)?;
        let value = HeaderValue::from_str(value).map_err(|_| MalformedError)?;
        headers.try_append(name, value).map_err(|_| MalformedError)?;
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn frame_round_trips_and_truncated_header_is_rejected() {
        let fields = Vec::from([("authorization", "Bearer x"), ("accept", "a/b"), ("accept", "c/d")]);
        let head = Head::Request { call: 300, method: "POST", target: "/v1/leases?a=b", fields };
        let frame = head.with(b"\xff body");
        assert_eq!(Head::read(&frame), Ok((head, &b"\xff body"[..])));
        for cut in 0..frame.len() - 6 {
            assert_eq!(Head::read(&frame[..cut]), Err(MalformedError), "{cut}");
        }
    }

    #[test]
    fn headers_round_trip_and_invalid_ones_are_rejected() {
        let sent = Vec::from([("accept", "a/b"), ("accept", "c/d"), ("x", "")]);
        assert_eq!(fields(&headers(&sent).unwrap()), Some(sent));
        for bad in [("", "v"), ("a b", "v"), ("a", "v\r\nb: w")] {
            assert_eq!(headers(&[bad]), Err(MalformedError));
        }
        let opaque =
            HeaderMap::from_iter([(http::header::COOKIE, HeaderValue::from_bytes(b"\xff").unwrap())]);
        assert_eq!(fields(&opaque), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_cause_a_panic(bytes: Vec<u8>) {
            if let Ok((Head::Request { fields, .. } | Head::Answer { fields, .. }, _)) = Head::read(&bytes) {
                drop(headers(&fields));
            }
        }
    }
}
