//! TLS for the API listener and mutual TLS between nodes.
//!
//! [`ApiTls`] and [`PeerTls`] configure the two listeners. Each is loaded from a [`Source`] and reloaded by
//! [`Reloader`] when its files change. A node's certificate identifies it by its [`PeerName`].
//!
//! Chains and names are always verified by rustls's standard verifier. Invalid files never replace a working
//! configuration, and reloading closes no connections. This module must not authorize clients, which present
//! a token with every request.
mod api;
mod material;
mod peers;
mod reload;
pub(crate) mod status;
mod stream;

pub use crate::config::peer_name::{InvalidClusterNameError, PeerName, PeerNameMismatchError};
pub use api::{ApiSource, ApiTls};
pub(crate) use material::outbound_connector;
pub use peers::{PeerSource, PeerTls};
pub use reload::{Reloader, Source};
pub(crate) use status::{earliest_expiry, latest_expiry_in};
pub(crate) use stream::Stream;
