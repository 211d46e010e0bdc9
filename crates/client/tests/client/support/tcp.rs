//! The fake cluster on real sockets.
use super::cluster::Cluster;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use std::{io, sync::Arc};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinSet,
};

/// Nodes that serve until dropped.
#[derive(Debug)]
pub(crate) struct Sockets {
    pub(crate) urls: Vec<String>,
    tasks: JoinSet<()>,
    closed: Vec<TcpSocket>,
}

impl Sockets {
    pub(crate) fn new() -> Self {
        Self { urls: Vec::new(), tasks: JoinSet::new(), closed: Vec::new() }
    }

    /// Adds a node that follows the cluster's script.
    pub(crate) async fn node(mut self, cluster: &Arc<Cluster>) -> Self {
        let listener = self.listener().await;
        let (cluster, node) = (cluster.clone(), self.urls.len() - 1);
        self.tasks.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                connections.spawn(connection(stream, cluster.clone(), node));
            }
        });
        self
    }

    /// Adds a node that accepts connections but never reads or resets them.
    pub(crate) async fn black_hole(mut self) -> Self {
        let listener = self.listener().await;
        self.tasks.spawn(async move {
            let mut kept = Vec::new();
            loop {
                kept.push(listener.accept().await.unwrap());
            }
        });
        self
    }

    /// A node whose port refuses connections.
    pub(crate) fn closed(mut self) -> Self {
        // The socket keeps the port from the servers of other tests.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        self.urls.push(format!("http://{}", socket.local_addr().unwrap()));
        self.closed.push(socket);
        self
    }

    async fn listener(&mut self) -> TcpListener {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.urls.push(format!("http://{}", listener.local_addr().unwrap()));
        listener
    }
}

async fn connection(stream: TcpStream, cluster: Arc<Cluster>, node: usize) {
    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let cluster = cluster.clone();
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
            let request = http::Request::from_parts(head, body);
            let response: Option<http::Response<Bytes>> = cluster.serve(node, request).await;
            response
                .map(|response| response.map(Full::new))
                .ok_or_else(|| io::Error::other("broken on purpose"))
        }
    });
    // Connection errors are irrelevant here.
    drop(http1::Builder::new().serve_connection(TokioIo::new(stream), service).await);
}
