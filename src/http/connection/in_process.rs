//! Requests to the API without a socket, for tests on a virtual clock.
use super::ConnectionHandle;
use crate::{
    http::{App, router},
    tasks::Tasks,
};
use axum::body::{Body, to_bytes};
use bytes::Bytes;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Clone)]
pub(crate) struct InProcess {
    router: router::Router,
    tasks: Tasks,
}

impl InProcess {
    pub(crate) fn new(app: &Arc<App>, tasks: &Tasks) -> Self {
        Self { router: router::build(app), tasks: tasks.clone() }
    }

    pub(crate) async fn send(self, request: http::Request<Bytes>) -> http::Response<Bytes> {
        let connection = Arc::new(ConnectionHandle { tasks: self.tasks, cut: CancellationToken::new() });
        let (head, body) =
            router::dispatch(self.router, connection, request.map(Body::from)).await.into_parts();
        http::Response::from_parts(head, to_bytes(body, usize::MAX).await.unwrap())
    }
}
