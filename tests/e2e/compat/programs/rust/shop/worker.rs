//! The worker, which lowers a price by 10% once, however often its job is retried.
use crate::service::Price;
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http::{
    HeaderValue, Request, Response, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, ETAG, IF_MATCH},
};
use http_body_util::{BodyExt, Full};
use hyper_util::{client::legacy, rt::TokioExecutor};
use ringfence_client::{
    Client, SendError,
    job::{JobError, JobWrite},
};
use ringfence_protocol::{RunId, api::TakeAssignment};
use std::time::Duration;

const TAKEOVER_WAIT: Duration = Duration::from_secs(30);
const APPROVAL_WAIT: Duration = Duration::from_mins(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_DRAFTS: usize = 3;

pub(crate) async fn work(client: &Client, id: RunId, url: &str, ttl: Duration) -> Result<()> {
    let mut terms = TakeAssignment::default();
    terms.ttl_ms = Some(ttl.as_millis().try_into()?);

    let job = client.take_job(id, &terms, TAKEOVER_WAIT, send).await?;
    job.step("discount", &url, async |write| discount(write, url).await).await?;
    Ok(job.finish().await?)
}

async fn discount(write: &mut JobWrite<'_>, url: &str) -> Result<()> {
    for _ in 0..MAX_DRAFTS {
        let read = send(Request::get(url).body(Bytes::new())?).await?;
        ensure!(read.status().is_success(), "the read got the status {}", read.status());
        let Price { cents } = serde_json::from_slice(read.body())?;

        let request = Request::put(url)
            .header(IF_MATCH, read.headers().get(ETAG).context("the shop has not reached the cluster")?)
            .header(CONTENT_TYPE, "application/json")
            .body(serde_json::to_vec(&Price { cents: cents - cents / 10 })?.into())?;
        match write.wait_for_approval(APPROVAL_WAIT).to_guard(request).await {
            Ok(_) | Err(JobError::AlreadyWritten(_)) => return Ok(()),
            // Someone has changed the product since the read.
            Err(JobError::Status(response)) if response.status() == StatusCode::PRECONDITION_FAILED => {}
            Err(error) => return Err(error.into()),
        }
    }
    bail!("the product keeps changing; retry the job")
}

/// Sends a request once, with the agent's own credential for the shop.
async fn send(mut request: Request<Bytes>) -> Result<Response<Bytes>, SendError> {
    request.headers_mut().insert(AUTHORIZATION, HeaderValue::from_static("Bearer bot-token"));
    let http = legacy::Client::builder(TokioExecutor::new()).build_http();
    let exchange = async {
        let (head, body) = match http.request(request.map(Full::new)).await {
            Ok(response) => response.into_parts(),
            Err(error) if error.is_connect() => return Err(SendError::NotSent(error.to_string())),
            Err(error) => return Err(SendError::NoAnswer(error.to_string())),
        };
        let body = body.collect().await.map_err(|error| SendError::NoAnswer(error.to_string()))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    tokio::time::timeout(REQUEST_TIMEOUT, exchange)
        .await
        .map_err(|late| SendError::NoAnswer(late.to_string()))?
}
