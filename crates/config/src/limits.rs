//! `[limits]`: API capacity limits, rate limits and timeouts for slow clients.
use super::ConfigError;
use serde::Deserialize;
use std::{num::NonZeroU32, time::Duration};

/// `[limits]`: API limits and timeouts. None of them interrupts a request that is being processed or a
/// response that the client is reading.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsConfig {
    /// Maximum number of requests in progress. Further requests get `503 overloaded`. Range: 1 to 1,000,000.
    /// Default: 4,096.
    pub requests: usize,
    /// Maximum number of requests waiting for a lease. Further requests get `503 overloaded`. Range: 1 to
    /// 1,000,000. Default: 14,000.
    pub waiting: usize,
    /// Maximum number of open connections. At the limit, a new connection evicts the one that has been idle
    /// longest. Range: 16 to 1,000,000. Default: 16,384.
    pub connections: usize,
    /// Maximum total size of a request's header names and values, in bytes. Range: 4,096 to 32,768. Default:
    /// 16,384.
    pub header_bytes: usize,
    /// Maximum size of a request body, in bytes. Range: 4,096 to 262,144. Default: 262,144.
    pub body_bytes: usize,
    /// Timeout for the TLS handshake, and then for receiving the request headers, in milliseconds. Range: 100
    /// to 600,000. Default: 10,000.
    pub head_timeout_ms: u64,
    /// Timeout for receiving a request body, in milliseconds. Range: 100 to 600,000. Default: 10,000.
    pub body_timeout_ms: u64,
    /// Time after which an idle connection is closed, in milliseconds. Range: `head_timeout_ms` to 600,000.
    /// Default: 75,000.
    pub idle_timeout_ms: u64,
    /// Timeout for a client that stops reading a pending response, in milliseconds. Range: 100 to 600,000.
    /// Default: 30,000.
    pub stall_timeout_ms: u64,
    /// Rate limit per token or run credential, in requests per second. Default: 0 (unlimited).
    pub requests_per_second: u32,
    /// Burst size of the rate limit, in requests. Requires `requests_per_second`. Default: 0 (same as
    /// `requests_per_second`).
    pub burst: u32,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        let limits = Limits::default();
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Self {
            requests: limits.requests,
            waiting: limits.waiting,
            connections: limits.connections,
            header_bytes: limits.header_bytes,
            body_bytes: limits.body_bytes,
            head_timeout_ms: millis(limits.head_timeout),
            body_timeout_ms: millis(limits.body_timeout),
            idle_timeout_ms: millis(limits.idle_timeout),
            stall_timeout_ms: millis(limits.stall_timeout),
            requests_per_second: 0,
            burst: 0,
        }
    }
}

impl LimitsConfig {
    /// Converts this section to the HTTP server's limits.
    #[must_use]
    pub fn limits(&self) -> Limits {
        let millis = Duration::from_millis;
        let rate = NonZeroU32::new(self.requests_per_second);
        Limits {
            requests: self.requests,
            waiting: self.waiting,
            connections: self.connections,
            header_bytes: self.header_bytes,
            body_bytes: self.body_bytes,
            head_timeout: millis(self.head_timeout_ms),
            body_timeout: millis(self.body_timeout_ms),
            idle_timeout: millis(self.idle_timeout_ms),
            stall_timeout: millis(self.stall_timeout_ms),
            rate: rate.map(|per_second| (per_second, NonZeroU32::new(self.burst).unwrap_or(per_second))),
            ..Limits::default()
        }
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let max = Limits::default();
        let sizes = [
            ("limits.requests", self.requests, 1, MAX_CONNECTIONS),
            ("limits.waiting", self.waiting, 1, MAX_CONNECTIONS),
            ("limits.connections", self.connections, MIN_CONNECTIONS, MAX_CONNECTIONS),
            ("limits.header_bytes", self.header_bytes, MIN_HEADER_BYTES, 2 * max.header_bytes),
            ("limits.body_bytes", self.body_bytes, MIN_BODY_BYTES, max.body_bytes),
        ];
        for (key, value, min, max) in sizes {
            check_range(key, value, min, max)?;
        }
        for (key, value) in [
            ("limits.head_timeout_ms", self.head_timeout_ms),
            ("limits.body_timeout_ms", self.body_timeout_ms),
            ("limits.idle_timeout_ms", self.idle_timeout_ms),
            ("limits.stall_timeout_ms", self.stall_timeout_ms),
        ] {
            check_range(key, value, MIN_TIMEOUT_MS, MAX_TIMEOUT_MS)?;
        }
        let Self { requests_per_second, burst, idle_timeout_ms, head_timeout_ms, .. } = *self;
        if burst > 0 && requests_per_second == 0 {
            return Err(ConfigError::Invalid(format!(
                "limits.burst is {burst}, but limits.requests_per_second is 0 (unlimited); set a \
                 rate or remove limits.burst"
            )));
        }
        if idle_timeout_ms < head_timeout_ms {
            return Err(ConfigError::Invalid(format!(
                "limits.idle_timeout_ms is {idle_timeout_ms} and limits.head_timeout_ms is \
                 {head_timeout_ms}; set the idle timeout to at least the head timeout"
            )));
        }
        Ok(())
    }
}

const MIN_CONNECTIONS: usize = 16;
const MAX_CONNECTIONS: usize = 1_000_000;
const MIN_HEADER_BYTES: usize = 4096;
const MIN_BODY_BYTES: usize = 4096;
const MIN_TIMEOUT_MS: u64 = 100;
const MAX_TIMEOUT_MS: u64 = 600_000;

fn check_range<T: PartialOrd + Copy + std::fmt::Display>(
    key: &str,
    value: T,
    min: T,
    max: T,
) -> Result<(), ConfigError> {
    if value < min || value > max {
        return Err(ConfigError::Invalid(format!("{key} is {value}; use a value between {min} and {max}")));
    }
    Ok(())
}

/// Admission limits and timeouts. Requests over a limit are rejected early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of API requests in progress. Further requests get `503 overloaded`. Default: 4,096.
    pub requests: usize,
    /// Maximum number of requests waiting for or long-polling a queued lease. Further requests get
    /// `503 overloaded`. Default: 14,000.
    pub waiting: usize,
    /// Maximum number of open event streams. Further requests get `503 overloaded`. Default: 1,024.
    pub streams: usize,
    /// Maximum number of connections. At the limit, a new connection evicts the one that has been inactive
    /// longest. Default: 16,384.
    pub connections: usize,
    /// Maximum total size of a request's header names and values, in bytes. Default: 16 KiB.
    pub header_bytes: usize,
    /// Maximum size of a request body, in bytes. Default: 256 KiB.
    pub body_bytes: usize,
    /// Timeout for the TLS handshake and, separately, for receiving the request headers. Default: 10 s.
    pub head_timeout: Duration,
    /// Timeout for receiving a request body. Default: 10 s.
    pub body_timeout: Duration,
    /// Time after which an idle connection is closed. Default: 75 s.
    pub idle_timeout: Duration,
    /// Maximum time a client may go without reading any of a pending response. Default: 30 s.
    pub stall_timeout: Duration,
    /// Requests per second and burst size allowed for each token or run. Default: `None` (unlimited).
    pub rate: Option<(NonZeroU32, NonZeroU32)>,
    /// Capacity of the cache of verified run credentials. Default: 100,000.
    pub remembered_credentials: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            requests: 4096,
            waiting: 14_000,
            streams: 1024,
            connections: 16_384,
            header_bytes: 16 * 1024,
            body_bytes: 256 * 1024,
            head_timeout: Duration::from_secs(10),
            body_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(75),
            stall_timeout: Duration::from_secs(30),
            rate: None,
            remembered_credentials: 100_000,
        }
    }
}
