//! `[limits]`: API capacity limits, rate limits and timeouts for slow clients.
use super::ConfigError;
use crate::http::Limits;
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
        let most = Limits::default();
        let sizes = [
            ("limits.requests", self.requests, 1, MAX_CONNECTIONS),
            ("limits.waiting", self.waiting, 1, MAX_CONNECTIONS),
            ("limits.connections", self.connections, MIN_CONNECTIONS, MAX_CONNECTIONS),
            ("limits.header_bytes", self.header_bytes, MIN_HEADER_BYTES, 2 * most.header_bytes),
            ("limits.body_bytes", self.body_bytes, MIN_BODY_BYTES, most.body_bytes),
        ];
        for (key, value, least, most) in sizes {
            check_range(key, value, least, most)?;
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
    least: T,
    most: T,
) -> Result<(), ConfigError> {
    if value < least || value > most {
        return Err(ConfigError::Invalid(format!(
            "{key} is {value}; use a value between {least} and {most}"
        )));
    }
    Ok(())
}
