//! A worker takes only an assignment whose writes the cluster records.
use crate::support::polled::{PolledCluster, RUN, WORKER_RUN};
use ringfence_client::{
    Client, SendError,
    job::{HeldJob, JobError},
};
use ringfence_protocol::{ErrorCode, api::TakeAssignment};
use std::time::Duration;

async fn take(client: &Client) -> Result<HeldJob, JobError> {
    let http = |_| async { Err(SendError::NotSent("the test has no service".to_owned())) };
    client.take_job(RUN, &TakeAssignment::default(), Duration::ZERO, http).await
}

#[tokio::test(start_paused = true)]
async fn a_job_is_taken_as_strict() {
    let (cluster, client) = PolledCluster::start();
    let job = take(&client).await.unwrap();

    assert_eq!(job.lease().attempt(), 1);
    assert_eq!(cluster.received("/take")[0].body["strict"], true);
    assert!(cluster.received("/end").is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_assignment_without_a_history_is_left_to_the_next_worker() {
    let (cluster, client) = PolledCluster::start();
    cluster.state().lacks_history = true;
    let Err(JobError::Cluster(error)) = take(&client).await else { panic!("the take was not rejected") };

    assert_eq!(error.code(), Some(ErrorCode::InvalidTransition));
    assert!(error.to_string().contains("under a new name"), "{error}");
    let ended: Vec<_> = cluster.received("/end").into_iter().map(|request| request.path).collect();
    assert_eq!(ended, [format!("/v1/runs/{WORKER_RUN}/end")]);
}

#[cfg(feature = "reqwest")]
#[tokio::test(start_paused = true)]
async fn a_workers_progress_goes_with_its_next_renewal() {
    let (cluster, client) = PolledCluster::start();
    let worker = client.work_on(RUN, reqwest::Client::builder());
    let job = worker.stall(Duration::from_secs(9)).await.unwrap();
    job.progress();
    job.progress();
    tokio::time::sleep(Duration::from_secs(4)).await;

    let renewal = cluster.received("/renew")[0].body.to_string();
    assert!(renewal.contains(r#""progress":2"#), "{renewal}");
}
