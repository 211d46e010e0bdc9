//! The worker, which lowers a price by 10% once, however often its job is retried.
use crate::service::Price;
use anyhow::{Context, Result, bail};
use ringfence_client::{
    Client, ErrorKind, Http, RunId,
    job::{JobError, JobWrite},
    reqwest::{
        self,
        header::{AUTHORIZATION, ETAG, HeaderMap, IF_MATCH},
    },
};
use std::time::Duration;

const APPROVAL_WAIT: Duration = Duration::from_mins(5);
const MAX_DRAFTS: usize = 3;

pub(crate) async fn work(client: &Client, id: RunId, url: &str, ttl: Duration) -> Result<()> {
    let login = HeaderMap::from_iter([(AUTHORIZATION, "Bearer bot-token".parse()?)]);
    let shop = reqwest::Client::builder().default_headers(login).timeout(Duration::from_secs(30));

    let worker = client.work_on(id, shop).ttl(ttl);
    worker
        .with(async |job| {
            job.step("discount", &url, async |write, http| discount(write, http, url).await).await
        })
        .await
}

async fn discount(write: &mut JobWrite<'_>, http: &mut Http, url: &str) -> Result<()> {
    for _ in 0..MAX_DRAFTS {
        let read = http.get(url).send().await?.error_for_status()?;
        let version = read.headers().get(ETAG).context("the shop has not reached the cluster")?.clone();
        let Price { cents } = read.json().await?;

        let request = http.put(url).header(IF_MATCH, version).json(&Price { cents: cents - cents / 10 });
        match write.wait_for_approval(APPROVAL_WAIT).send(request).await {
            Ok(_) | Err(JobError::AlreadyWritten(_)) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::Stale => {}
            Err(error) => return Err(error.into()),
        }
    }
    bail!("the product keeps changing; retry the job")
}
