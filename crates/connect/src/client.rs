//! hyper's HTTP/1.1 client for one type of stream and one type of body.
//!
//! hyper is generic over both, and each crate that calls it compiles its own copy of the protocol. The functions here
//! are neither generic nor `async`, so that their callers compile none of it.
use crate::{Connector, Stream};
use axum_core::body::Body;
use http::Request;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_rustls::MaybeHttpsStream;
use hyper_util::{
    client::legacy::{Client, ResponseFuture},
    rt::{TokioExecutor, TokioTimer},
};
use std::{pin::Pin, time::Duration};

type Pending<T> = Pin<Box<dyn Future<Output = hyper::Result<T>> + Send>>;

/// A client that opens its own connections.
#[derive(Debug, Clone)]
pub struct HttpClient(Client<Connector, Body>);

impl HttpClient {
    /// Returns a client that uses a new connection for each request.
    #[must_use]
    pub fn unpooled(connector: Connector) -> Self {
        Self(Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector))
    }

    /// Returns a client that reuses a connection until it has been idle for `idle_timeout`.
    #[must_use]
    pub fn pooled(connector: Connector, idle_timeout: Duration) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        Self(builder.pool_timer(TokioTimer::new()).pool_idle_timeout(idle_timeout).build(connector))
    }

    /// Sends a request to its absolute URI.
    pub fn request(&self, request: Request<Body>) -> ResponseFuture {
        self.0.request(request)
    }
}

/// Starts HTTP on an open stream. Returns the sender of requests, and the future that drives the connection until it
/// is closed or upgraded.
pub fn handshake(
    options: &Builder,
    stream: MaybeHttpsStream<Stream>,
) -> Pending<(SendRequest<Body>, Pending<()>)> {
    let options = options.clone();
    Box::pin(async move {
        let (sender, connection) = options.handshake(stream).await?;
        Ok((sender, Box::pin(connection.with_upgrades()) as Pending<()>))
    })
}
