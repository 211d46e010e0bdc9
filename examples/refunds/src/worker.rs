use crate::service::{Order, Refund};
use anyhow::{Context, Result};
use ringfence_client::{
    ClientBuilder, ErrorKind, Role, RunId,
    job::{Job, JobError},
    reqwest::{self, header::HeaderMap},
};
use std::{env, future, time::Duration};

pub async fn work(shop: &str, id: RunId, stall: Duration) -> Result<()> {
    let client = ClientBuilder::from_env(Role::Worker)?.build()?;
    let login = HeaderMap::from_iter([(reqwest::header::AUTHORIZATION, "Bearer bot-token".parse()?)]);
    let http = reqwest::Client::builder().default_headers(login);

    let worker = client.work_on(id, http).name("refund-worker").stall(stall);
    match worker.with(async |job| refund_half(job, shop).await).await {
        Ok(()) => println!("finished"),
        Err(error) => match ErrorKind::of(&*error) {
            ErrorKind::ApprovalPending => println!("paused for an approval"),
            ErrorKind::ApprovalDenied => println!("denied: {:?}", client.cancel_job(id).await?.body.state),
            ErrorKind::JobFinished | ErrorKind::JobPaused | ErrorKind::JobCanceled => println!("a duplicate"),
            _ => return Err(error), // The queue delivers the job again.
        },
    }
    Ok(())
}

async fn refund_half(job: &mut Job, shop: &str) -> Result<()> {
    let order = job.lease().run().name.as_str().strip_prefix("refund-").context("not a refund")?.to_owned();
    let url = format!("http://{shop}/orders/{order}");

    job.step("refund", &order, async |write, http| {
        let Order { cents, .. } = http.get(&url).send().await?.error_for_status()?.json().await?;
        match write.send(http.post(format!("{url}/refund")).json(&Refund { cents: cents / 2 })).await {
            Ok(_) | Err(JobError::AlreadyWritten(_)) => Ok(()),
            Err(error) => Err(error).context("failed to refund"),
        }
    })
    .await?;

    if env::var_os("HANG").is_some() {
        future::pending::<()>().await; // Stands for a call of a model that never returns.
    }
    Ok(())
}
