//! A list follows its cursors.
use crate::support::serving::{json, response};
use bytes::Bytes;
use http::Request;
use ringfence_client::{Client, Exchange, Transport, job::JobState};
use ringfence_protocol::{
    Reason, RunId, Timestamp,
    api::{JobDetails, Page, Run},
};
use std::sync::Arc;

/// Has two paused jobs, with an empty page between them.
#[derive(Debug)]
struct Pages;

fn paused_job(number: u128) -> JobDetails {
    let (tenant, creator) = ("acme".parse().unwrap(), "orchestrator:ci".parse().unwrap());
    let run =
        Run::new(RunId::from_bits(number), tenant, Reason::shortened("job"), creator, Timestamp::default());
    let mut job = JobDetails::new(run, JobState::Expired);
    job.is_paused = true;
    job
}

impl Transport for Pages {
    fn send(&self, request: Request<Bytes>) -> Exchange {
        let (items, next) = match request.uri().query().unwrap() {
            "state=paused" => (vec![paused_job(1)], Some("a")),
            "cursor=a&state=paused" => (Vec::new(), Some("b")),
            "cursor=b&state=paused" => (vec![paused_job(2)], None),
            other => panic!("unexpected query {other}"),
        };
        let body = json(&Page { items, next_cursor: next.map(str::to_owned) });
        Box::pin(async { Ok(response(200, body, false)) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_has_the_items_of_all_pages() {
    let client = Client::builder().nodes(["http://node"]).token("token").transport(Arc::new(Pages));
    let jobs = client.build().unwrap().jobs().state(JobState::Paused).await.unwrap();

    let found: Vec<_> = jobs.iter().map(|job| (job.id.bits(), job.state)).collect();
    assert_eq!(found, [(1, JobState::Paused), (2, JobState::Paused)]);
    assert_eq!(serde_json::json!(jobs[0])["state"], "expired");
}
