//! The connection and the credential of one write, which are obtained before the cluster commits its start.
use super::{Http, Purpose, pool::Connection};
use crate::{
    mask::Secrets,
    request::Call,
    upstream::{
        CONNECT_TIMEOUT,
        auth::Credential,
        error::{SendError, UpstreamError},
    },
};
use axum::body::Body;
use futures_util::FutureExt;
use http::{Request, Response};
use hyper::body::Incoming;
use tokio::time::{Instant, timeout_at};

impl Purpose {
    pub(in crate::upstream) fn of_write(call: &Call<'_>) -> Self {
        if call.resend_within_ms() > 0 { Self::ResendableWrite } else { Self::Write }
    }
}

/// An open connection and a credential. Dropping it after the send closes the connection.
pub(in crate::upstream) struct Reserved {
    pub(in crate::upstream) credential: Credential,
    connection: Connection,
}

impl Http {
    pub(in crate::upstream) async fn reserve(
        &self,
        purpose: Purpose,
        secrets: &Secrets,
    ) -> Result<Reserved, UpstreamError> {
        let credential = self.credential(secrets).await?;
        Ok(Reserved { credential, connection: self.pool.take_or_connect(purpose).await? })
    }

    /// Like [`Self::reserve`], if that is possible without waiting.
    pub(super) fn reserve_idle(&self, purpose: Purpose, secrets: &Secrets) -> Option<Reserved> {
        let connection = self.pool.take(purpose)?;
        if self.scheme.as_ref().is_some_and(|scheme| scheme.needs_request()) {
            return None;
        }
        let credential = self.credential(secrets).now_or_never()?.ok()?;
        Some(Reserved { credential, connection })
    }

    /// Checks the connection just before the send, and replaces it if necessary.
    pub(in crate::upstream) async fn refresh(
        &self,
        reserved: &mut Reserved,
        deadline: Instant,
    ) -> Result<(), SendError> {
        let limit = deadline.min(Instant::now() + CONNECT_TIMEOUT);
        let refreshed = timeout_at(limit, self.pool.refresh(&mut reserved.connection)).await;
        refreshed.unwrap_or(Err(UpstreamError::Timeout)).map_err(SendError::NotSent)
    }
}

impl Reserved {
    /// Sends a request, and returns once the response headers have arrived.
    pub(in crate::upstream) async fn send(
        &mut self,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, SendError> {
        self.connection.send(request).await
    }

    /// Allows the connection to be reused, after its response has been read to the end.
    pub(in crate::upstream) async fn release(self) {
        self.connection.release().await;
    }
}
