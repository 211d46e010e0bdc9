//! The connections that HTTP and frames both open.
use hyper_util::client::legacy::connect::HttpConnector;
use std::time::Duration;

/// Idle timeout for an unused connection.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Idle time before pinging a multiplexed connection with calls in flight, and the timeout for that ping.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(2);

#[cfg(feature = "tls-no-provider")]
pub(super) type Connector = hyper_rustls::HttpsConnector<HttpConnector>;

#[cfg(not(feature = "tls-no-provider"))]
pub(super) type Connector = HttpConnector;
