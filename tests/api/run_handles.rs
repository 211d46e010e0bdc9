//! The Rust client's runs and lease builders, against a real node.
use crate::{node::eventually, world::World};
use ringfence_client::{Client, Error, ErrorKind, Lost, Mode, RunId, WriteSet};
use ringfence_protocol::api::RunState;
use serde_json::json;
use std::time::Duration;
use tokio::task::JoinSet;

async fn start() -> (World, Client) {
    let world = World::start().await;
    let builder = Client::builder().node(format!("http://{}", world.address(0)));
    let client = builder.token(&world.orchestrator).deadline(Duration::from_secs(30)).build().unwrap();
    (world, client)
}

/// Returns the reason with which a run has ended.
async fn end_of(client: &Client, run: RunId) -> Option<String> {
    let run = client.api().run(run).await.unwrap().body;
    run.reason.filter(|_| run.state != RunState::Active).map(|reason| reason.to_string())
}

#[tokio::test]
async fn a_closure_releases_its_leases_and_ends_its_run_before_it_returns_an_error() {
    let (world, client) = start().await;
    let mut escaped = None;
    let result = client.with_run("deploy", async |run| {
        escaped = Some(run.lease("release/eu").await?);
        run.lease("not a scope").await.map(drop)
    });
    assert!(matches!(result.await, Err(Error::Invalid(text)) if text.contains("not a scope")));

    let lease = escaped.unwrap();
    assert_eq!(lease.lost(), Some(Lost::Released));
    assert_eq!(end_of(&client, lease.run()).await.as_deref(), Some("failed"));
    let ended = world.get(&format!("/v1/leases/{}", lease.id())).by(&world.admin).send().await.done(200);
    assert_eq!(ended["reason"], json!("released"), "{ended}");
}

#[tokio::test]
async fn a_run_ends_when_its_future_or_its_last_handle_is_dropped() {
    let (_world, client) = start().await;
    let (started, mut runs) = tokio::sync::mpsc::channel(1);
    let (mut tasks, worker) = (JoinSet::new(), client.clone());
    tasks.spawn(async move {
        let work = worker.with_run("hang", async |run| {
            started.send(run.clone()).await.unwrap();
            std::future::pending::<Result<(), Error>>().await
        });
        work.await
    });
    let hung = runs.recv().await.unwrap();
    tasks.shutdown().await;
    eventually("the run ends", async || end_of(&client, hung.id()).await).await;
    assert_eq!(hung.lease("release/eu").await.unwrap_err().kind(), ErrorKind::LeaseLost);

    let lease = client.start_run("value").await.unwrap().lease("release/eu").await.unwrap();
    let run = lease.run();
    assert_eq!(end_of(&client, run).await, None);
    drop(lease);
    client.settled().await;
    assert_eq!(end_of(&client, run).await.as_deref(), Some("dropped"));
}

#[tokio::test]
async fn a_conflict_and_a_lost_lease_have_their_kinds() {
    let (_world, client) = start().await;
    let (a, b) = (client.start_run("a").await.unwrap(), client.start_run("b").await.unwrap());
    let held = a.lease(WriteSet::from("gpu/0").shared("config/eu/**")).await.unwrap();
    let conflict = b.lease("config/eu").wait(Duration::from_millis(50)).await.unwrap_err();
    assert_eq!(ErrorKind::of(&*anyhow::Error::from(conflict).context("to train")), ErrorKind::Conflict);

    let pool = WriteSet::new().shared("config/eu/**").one_of(Mode::Exclusive, ["gpu/0", "gpu/1"]);
    assert_eq!(b.lease(pool).await.unwrap().chosen().unwrap().as_str(), "gpu/1");
    let two = WriteSet::new().some_of(2, Mode::Exclusive, ["gpu/0", "gpu/2", "gpu/3"]);
    assert_eq!(b.lease(two).await.unwrap().members(), ["gpu/2", "gpu/3"].map(|it| it.parse().unwrap()));

    client.api().revoke_run(a.id(), "stop".parse().unwrap(), None).await.unwrap();
    held.cancelled().await;
    assert_eq!(held.release().await.unwrap_err().kind(), ErrorKind::LeaseLost);
}

#[tokio::test]
async fn a_lease_that_ends_with_its_run_names_the_remedy_unless_the_run_is_extended() {
    let (_world, client) = start().await;
    let lifetime = Duration::from_secs(4);
    let extended = client.start_run("extended").lifetime(lifetime).await.unwrap();
    let kept = extended.lease("release/us").await.unwrap();
    extended.extend(Duration::from_hours(1)).await.unwrap();

    let short = client.start_run("short").lifetime(lifetime).await.unwrap();
    let lease = short.lease("release/eu").await.unwrap();
    lease.cancelled().await;
    let text = lease.release().await.unwrap_err().to_string();
    assert!(text.contains("run's lifetime") && text.contains("extend the run"), "{text}");
    kept.release().await.unwrap();
}
