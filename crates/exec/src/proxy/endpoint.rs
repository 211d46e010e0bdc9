//! An address on loopback that stands for one upstream, for clients that take an endpoint but no proxy.
use super::{Failure, Shared};
use http::Uri;
use ringfence_platform::connection::{Peer, knows_peers};
use std::{io, net::Ipv4Addr, sync::Arc};
use tokio::net::{TcpListener, TcpStream};

pub(super) struct Endpoint {
    pub(super) url: String,
    pub(super) address: String,
    upstream_host: String,
}

impl Endpoint {
    /// It has no password, so it exists only if the system can tell the user of a connection.
    pub(super) async fn bind(upstream: Option<&str>) -> io::Result<Option<(Self, TcpListener)>> {
        let url =
            upstream.filter(|_| knows_peers()).and_then(|url| url.parse::<Uri>().ok()).unwrap_or_default();
        let Some((scheme, host)) = url.scheme().zip(url.authority()) else { return Ok(None) };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?.to_string();
        let url = format!("{scheme}://{address}{}", url.path().trim_end_matches('/'));
        Ok(Some((Self { url, address, upstream_host: host.to_string() }, listener)))
    }
}

impl Shared {
    /// Returns the host that a client means.
    pub(super) fn upstream_host<'a>(&'a self, host: &'a str) -> &'a str {
        self.endpoint
            .as_ref()
            .filter(|endpoint| endpoint.address == host)
            .map_or(host, |endpoint| &endpoint.upstream_host)
    }

    pub(super) async fn serve_endpoint(
        self: Arc<Self>,
        stream: TcpStream,
        peer: Peer,
    ) -> Result<(), Failure> {
        if peer.is_same_user() { self.intercept(stream, Some(peer)).await } else { Ok(()) }
    }
}
