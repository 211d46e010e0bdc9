//! Agent recovery from lost responses, crashes and lost context: each action has one key and one effect.
use crate::support::{Act, Cluster, What, World, hold, ms, patient, problem, tcp::Sockets, world};
use bytes::Bytes;
use ringfence_client::{
    Client, Exchange, Transport,
    agent::{
        Agent, AgentError, Intent, IntentRecord, IntentStore, IntentStoreError, LastResponse,
        ObservedVersions, Outcome, Route, Slot, WriteOutcome,
    },
};
use ringfence_protocol::{
    ErrorCode, LeaseId, OperationState,
    body::{CompleteOperation, CreateOperation, DoubtOperation, Ending, OperationResult},
};
use std::{
    collections::BTreeSet,
    env, fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};
use tempfile::TempDir;
use tokio::time::sleep;

const LEASE: LeaseId = LeaseId::from_bits(7);

fn slot(text: &str) -> Slot {
    text.parse().unwrap()
}

fn deploy(artifact: &str) -> CreateOperation {
    let request = serde_json::json!({"resource": "release/prod-eu", "action": "deploy", "command": {"artifact": artifact}});
    serde_json::from_value(request).unwrap()
}

/// Creates an agent from the directory alone, as a restarted process would.
fn agent(world: &World, directory: &TempDir) -> Agent {
    Agent::new(world.client.clone(), IntentStore::open(directory.path()).unwrap())
}

fn refused_for(error: AgentError) -> IntentRecord {
    match error {
        AgentError::Notebook(IntentStoreError::NotOver(first)) => *first,
        other => panic!("{other}"),
    }
}

async fn succeed(agent: &Agent, record: &IntentRecord) -> IntentRecord {
    agent.start(&record.key, Some(LEASE)).await.unwrap();
    let done = CompleteOperation { state: Ending::Succeeded, result: None };
    agent.finish(&record.key, &done).await.unwrap()
}

/// Returns the idempotency keys of all requests of this kind.
fn keys(cluster: &Cluster, what: What) -> BTreeSet<String> {
    cluster.seen(what).into_iter().map(|seen| seen.key.unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn claim_with_lost_response_is_looked_up_instead_of_resent() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    world.cluster.script(|_| Act::DoThenDrop);
    let record = agent(&world, &directory).once(slot("deploy"), deploy("1")).await.unwrap();
    assert_eq!((record.outcome(), record.has_ended()), (Outcome::Unknown, false));

    world.cluster.behave();
    let (sent, next) = (world.cluster.seen(What::Claim).len(), agent(&world, &directory));
    let found = next.retry(&record.key).await.unwrap();
    assert_eq!(found.outcome(), Outcome::Replayed);
    assert_eq!(found.operation().unwrap().key, record.key.as_str());
    assert_eq!(world.cluster.seen(What::Claim).len(), sent, "what was asked after was there");
}

#[tokio::test(start_paused = true)]
async fn requesting_approval_again_updates_only_the_given_versions() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let step = |version: &str| {
        let back = serde_json::json!({"action": "restore", "command": {"to": 1}});
        serde_json::json!({"resource": "release/a", "action": "set", "command": {"to": 2}, "expected_version": version, "compensation": back})
    };
    let request = serde_json::json!({"resource": "release/all", "action": "move", "expected_version": "1", "steps": [step("7"), step("8"), step("9")]});
    let agent = agent(&world, &directory);
    let record = agent.once(slot("move"), serde_json::from_value(request).unwrap()).await.unwrap();
    let seen = ObservedVersions { whole: None, steps: vec![None, "80".parse().ok()] };
    let asked = agent.ask_approval(&record.key, seen).await.unwrap();
    let Intent::Operation(request) = asked.intent else { panic!() };
    let steps = request.steps.iter().map(|step| step.expected_version.as_ref());
    let versions =
        [request.expected_version.as_ref()].into_iter().chain(steps).map(|version| version.unwrap().as_str());
    assert_eq!(versions.collect::<Vec<_>>(), ["1", "7", "80", "9"]);
}

#[tokio::test(start_paused = true)]
async fn intent_that_cannot_be_persisted_is_not_sent() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let agent = agent(&world, &directory);
    fs::remove_dir_all(directory.path()).unwrap();
    let failed = agent.once(slot("deploy"), deploy("1")).await.unwrap_err();
    assert!(matches!(failed, AgentError::Notebook(IntentStoreError::Io { .. })), "{failed}");
    assert!(world.cluster.seen(What::Claim).is_empty());
}

#[tokio::test(start_paused = true)]
async fn undelivered_claim_is_retried_with_the_same_key() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    world.cluster.script(|_| Act::Hang);
    let lost = agent(&world, &directory).once(slot("deploy"), deploy("1")).await.unwrap();
    let still = agent(&world, &directory).retry(&lost.key).await.unwrap();
    assert_eq!([lost.outcome(), still.outcome()], [Outcome::Unknown; 2]);
    world.cluster.behave();
    let record = agent(&world, &directory).retry(&lost.key).await.unwrap();
    assert_eq!((record.outcome(), record.attempts), (Outcome::Created, 2));
    assert_eq!(keys(&world.cluster, What::Claim).len(), 1);
    assert_eq!(world.cluster.operations(|operations| operations.all().len()), 1);
}

#[tokio::test(start_paused = true)]
async fn unfinished_operation_prevents_a_new_one() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let agent = agent(&world, &directory);
    world.cluster.script(|_| Act::DoThenDrop);
    let first = agent.new_operation(slot("a"), deploy("1")).await.unwrap();
    world.cluster.behave();
    let newer = agent.new_operation(slot("a"), deploy("2")).await.unwrap_err();
    let elsewhere = agent.new_operation(slot("b"), deploy("1")).await.unwrap_err();
    for error in [newer, elsewhere] {
        assert_eq!(refused_for(error).key, first.key, "it names the one that has to be found out about");
    }
    let forced = agent.force_new_operation(slot("c"), deploy("1")).await.unwrap();
    assert_eq!(forced.outcome(), Outcome::Created, "somebody wants it all the same");
    succeed(&agent, &forced).await;
    agent.retry(&first.key).await.unwrap();
    succeed(&agent, &first).await;
    let second = agent.new_operation(slot("a"), deploy("1")).await.unwrap();
    assert_ne!(second.key, first.key);
    assert_eq!(second.outcome(), Outcome::Created, "the same once more, on purpose");
    assert_eq!(world.cluster.operations(|operations| operations.all().len()), 3);
}

#[tokio::test(start_paused = true)]
async fn rerun_step_returns_its_original_results() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let slots = ["s2/mail", "s2/row", "s2/notify"];
    let first = agent(&world, &directory);
    for name in &slots[..2] {
        let record = first.once(slot(name), deploy(name)).await.unwrap();
        succeed(&first, &record).await;
    }
    drop(first);
    let again = agent(&world, &directory);
    let mut outcomes = Vec::new();
    for name in slots {
        outcomes.push(again.once(slot(name), deploy(name)).await.unwrap().outcome());
    }
    assert_eq!(outcomes, [Outcome::Replayed, Outcome::Replayed, Outcome::Created]);
    assert_eq!(world.cluster.operations(|operations| operations.all().len()), 3);
}

#[tokio::test(start_paused = true)]
async fn changed_command_in_a_slot_fails_before_sending() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let agent = agent(&world, &directory);
    let first = agent.once(slot("deploy"), deploy("1")).await.unwrap();
    let sent = world.cluster.log().len();
    let changed = agent.once(slot("deploy"), deploy("2")).await.unwrap();
    assert_eq!((changed.outcome(), &changed.key), (Outcome::Changed, &first.key));
    assert_eq!(world.cluster.log().len(), sent);
    let same = agent.once(slot("deploy"), deploy("1")).await.unwrap();
    assert_eq!(same.outcome(), Outcome::Replayed, "the first one stands as it did");
}

#[tokio::test(start_paused = true)]
async fn key_bound_to_another_command_is_never_resent() {
    for is_asked_after in [false, true] {
        let (world, directory) = (world(), tempfile::tempdir().unwrap());
        world.cluster.script(move |seen| match seen.what {
            What::FindClaim if !is_asked_after => problem(ErrorCode::NoLeader),
            _ => Act::Drop,
        });
        let record = agent(&world, &directory).once(slot("deploy"), deploy("1")).await.unwrap();
        world.cluster.operations(|operations| operations.take(record.key.as_str(), &deploy("2")));
        if !is_asked_after {
            // Simulate a crash before the first attempt.
            let file = directory.path().join(format!("{}.json", record.key.as_str()));
            let written = fs::read_to_string(&file).unwrap();
            fs::write(&file, written.replace("\"attempts\": 1", "\"attempts\": 0")).unwrap();
        }
        world.cluster.behave();
        let found = agent(&world, &directory).retry(&record.key).await.unwrap();
        assert_eq!((found.outcome(), found.has_ended()), (Outcome::Changed, true));
        let sent = world.cluster.log().len();
        agent(&world, &directory).retry(&record.key).await.unwrap();
        assert_eq!(world.cluster.log().len(), sent);
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_request_is_not_retried_until_the_task_changes() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let agent = agent(&world, &directory);
    world.cluster.script(|_| problem(ErrorCode::MutableReference));
    let record = agent.once(slot("deploy"), deploy("latest")).await.unwrap();
    assert_eq!(record.outcome(), Outcome::Refused);
    world.cluster.behave();
    for _ in 0..2 {
        agent.retry(&record.key).await.unwrap();
        assert_eq!(agent.once(slot("deploy"), deploy("latest")).await.unwrap().outcome(), Outcome::Refused);
    }
    assert_eq!(world.cluster.log().len(), 1);
    let changed = agent.once(slot("deploy"), deploy("1.4.2")).await.unwrap();
    assert_eq!(changed.outcome(), Outcome::Created);
    assert_ne!(changed.key, record.key);
}

#[tokio::test(start_paused = true)]
async fn transient_conflict_is_retried_with_the_same_key() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let agent = agent(&world, &directory);
    world.cluster.script(|_| problem(ErrorCode::OperationInProgress));
    let record = agent.once(slot("deploy"), deploy("1")).await.unwrap();
    assert_eq!((record.outcome(), record.has_ended()), (Outcome::InProgress, false));
    world.cluster.behave();
    assert_eq!(agent.retry(&record.key).await.unwrap().outcome(), Outcome::Created);
    assert_eq!(keys(&world.cluster, What::Claim).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn write_without_response_is_retried_only_on_idempotent_routes() {
    for (route, tries, state) in
        [(Route::TakesKeys, 3, OperationState::Succeeded), (Route::DoesItTwice, 1, OperationState::Unknown)]
    {
        let (world, directory) = (world(), tempfile::tempdir().unwrap());
        let agent = agent(&world, &directory);
        let record = agent.once(slot("deploy"), deploy("1")).await.unwrap();
        let mut sent = Vec::new();
        let carried = agent
            .execute(&record.key, Some(LEASE), route, |sending| {
                sent.push((sending.key, sending.number));
                let responded = sent.len() == 3;
                async move {
                    if responded {
                        WriteOutcome::Done(OperationResult {
                            status: Some(201),
                            ..OperationResult::default()
                        })
                    } else {
                        WriteOutcome::NoAnswer("time-out".to_owned())
                    }
                }
            })
            .await
            .unwrap();
        assert_eq!(carried.operation().unwrap().state, state);
        let expected: Vec<_> = (1..=tries).map(|number| (record.key.clone(), number)).collect();
        assert_eq!(sent, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn possibly_sent_write_is_not_resent_to_a_non_idempotent_route() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let first = agent(&world, &directory);
    let record = first.once(slot("deploy"), deploy("1")).await.unwrap();
    let carrying = first.execute(&record.key, Some(LEASE), Route::DoesItTwice, |_| std::future::pending());
    assert!(
        tokio::time::timeout(ms(1000), carrying).await.is_err(),
        "it is killed while it waits for the answer"
    );
    let next = agent(&world, &directory);
    let carried = next
        .execute(&record.key, Some(LEASE), Route::DoesItTwice, |_| async { panic!("it was sent twice") })
        .await
        .unwrap();
    // The first process may still be running. The outcome becomes unknown only when its lease ends.
    assert_eq!(carried.operation().unwrap().state, OperationState::Running);
}

#[tokio::test(start_paused = true)]
async fn unsent_write_is_not_sent_once_the_lease_may_have_ended() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let agent = agent(&world, &directory);
    for route in [Route::TakesKeys, Route::DoesItTwice] {
        let record = agent.once(slot(&format!("{route:?}")), deploy(&format!("{route:?}"))).await.unwrap();
        agent.start(&record.key, Some(LEASE)).await.unwrap();
        agent.doubt(&record.key, &DoubtOperation::default()).await.unwrap();
        let late = |_| async { panic!("somebody else may be at it") };
        let carried = agent.execute(&record.key, Some(LEASE), route, late).await.unwrap();
        assert_eq!(carried.operation().unwrap().state, OperationState::Unknown);
    }
}

#[tokio::test(start_paused = true)]
async fn long_step_reassigned_to_a_second_worker_has_one_effect() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let effects = AtomicU32::new(0);
    let work = async |begins: Duration| {
        sleep(begins).await;
        let agent = agent(&world, &directory);
        let record = agent.once(slot("step-3"), deploy("1")).await.unwrap();
        if record.has_ended() {
            return record;
        }
        let carrying = agent.execute(&record.key, Some(LEASE), Route::DoesItTwice, |_| async {
            effects.fetch_add(1, Ordering::Relaxed);
            sleep(ms(240_000)).await;
            WriteOutcome::Done(OperationResult::default())
        });
        carrying.await.unwrap()
    };
    let (first, second, third) = tokio::join!(work(ms(0)), work(ms(180_000)), work(ms(250_000)));
    let states = [first, second, third].map(|record| record.operation().unwrap().state);
    assert_eq!(states, [OperationState::Succeeded, OperationState::Running, OperationState::Succeeded]);
    assert_eq!(effects.into_inner(), 1);
}

#[tokio::test(start_paused = true)]
async fn unreported_outcome_is_reported_later_without_repeating_the_write() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let record = agent(&world, &directory).once(slot("pay"), deploy("1")).await.unwrap();
    world.cluster.script(|seen| if seen.what == What::End { Act::Hang } else { Act::Respond });
    let paid =
        || async { WriteOutcome::Done(OperationResult { status: Some(201), ..OperationResult::default() }) };
    let first = agent(&world, &directory);
    first.execute(&record.key, Some(LEASE), Route::DoesItTwice, |_| paid()).await.unwrap_err();
    world.cluster.behave();
    let again = agent(&world, &directory);
    let twice = |_| async { panic!("it was sent twice") };
    let reported = again.execute(&record.key, Some(LEASE), Route::DoesItTwice, twice).await.unwrap();
    let operation = reported.operation().unwrap();
    let status = operation.result.as_ref().and_then(|result| result.status);
    assert_eq!((operation.state, status), (OperationState::Succeeded, Some(201)));
}

#[tokio::test(start_paused = true)]
async fn known_operation_state_is_retained_during_an_outage() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let agent = agent(&world, &directory);
    let record = agent.once(slot("pay"), deploy("1")).await.unwrap();
    agent.start(&record.key, Some(LEASE)).await.unwrap();
    world.cluster.script(|_| Act::Drop);
    let asked = agent.retry(&record.key).await.unwrap();
    assert_eq!((asked.outcome(), asked.operation().is_some()), (Outcome::Unknown, true));
    world.cluster.behave();
    let done = CompleteOperation { state: Ending::Succeeded, result: None };
    assert!(agent.finish(&record.key, &done).await.unwrap().has_ended());
}

#[tokio::test(start_paused = true)]
async fn ended_run_does_not_reject_the_task_for_the_next_run() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    world.cluster.script(|_| problem(ErrorCode::RunEnded));
    let record = agent(&world, &directory).once(slot("deploy"), deploy("1")).await.unwrap();
    assert!(!record.has_ended());
    world.cluster.behave();
    let next = agent(&world, &directory).once(slot("deploy"), deploy("1")).await.unwrap();
    assert_eq!((next.outcome(), next.key), (Outcome::Created, record.key));
}

#[tokio::test(start_paused = true)]
async fn rejected_credential_does_not_reject_the_task() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    world.cluster.script(|_| problem(ErrorCode::CredentialExpired));
    let record = agent(&world, &directory).once(slot("deploy"), deploy("1")).await.unwrap();
    assert_eq!((record.outcome(), record.has_ended()), (Outcome::Refused, false));
    world.cluster.behave();
    let next = agent(&world, &directory).once(slot("deploy"), deploy("1")).await.unwrap();
    assert_eq!((next.outcome(), next.key), (Outcome::Created, record.key));
}

#[tokio::test(start_paused = true)]
async fn acquire_returns_the_same_lease_until_it_ends() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let mut leases = Vec::new();
    for round in 0..3 {
        let record = agent(&world, &directory).acquire(patient("svc/orders", 5000, 0)).await.unwrap();
        let Some(LastResponse::Lease(lease)) = record.standing.map(|standing| standing.heard) else {
            panic!()
        };
        leases.push(lease.id);
        sleep(ms(round * 6000)).await;
    }
    assert_eq!(leases[0], leases[1]);
    assert_ne!(leases[1], leases[2], "it had expired");
}

#[tokio::test(start_paused = true)]
async fn unsent_write_is_retried_on_any_route() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let agent = agent(&world, &directory);
    let record = agent.once(slot("deploy"), deploy("1")).await.unwrap();
    let mut tries = 0;
    let mut carry = async |responds_at| {
        let send = |_| {
            tries += 1;
            let responded = tries == responds_at;
            async move {
                if responded {
                    WriteOutcome::Refused(OperationResult::default())
                } else {
                    WriteOutcome::Never("no route".into())
                }
            }
        };
        agent.execute(&record.key, Some(LEASE), Route::DoesItTwice, send).await.unwrap()
    };
    let waiting = carry(7).await;
    assert_eq!(waiting.operation().unwrap().state, OperationState::Running, "nothing is in doubt");
    assert_eq!(carry(7).await.operation().unwrap().state, OperationState::Failed);
}

#[tokio::test]
async fn corrupt_intent_record_is_reported_and_nothing_is_sent() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let agent = agent(&world, &directory);
    let record = agent.once(slot("deploy"), deploy("1")).await.unwrap();
    let file = directory.path().join(format!("{}.json", record.key.as_str()));
    fs::write(&file, "").unwrap();
    let sent = world.cluster.log().len();
    for error in [
        agent.retry(&record.key).await.unwrap_err(),
        agent.once(slot("deploy"), deploy("1")).await.unwrap_err(),
        agent.new_operation(slot("other"), deploy("2")).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains(record.key.as_str()), "{error}");
    }
    assert_eq!(world.cluster.log().len(), sent);
}

#[tokio::test]
async fn grant_is_returned_but_never_persisted() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let record = agent(&world, &directory).acquire(patient("svc/orders", 60_000, 0)).await.unwrap();
    let Some(LastResponse::Lease(lease)) = record.standing.map(|standing| standing.heard) else { panic!() };
    let grant = lease.grant.unwrap();
    let written = fs::read_to_string(directory.path().join(format!("{}.json", record.key.as_str()))).unwrap();
    assert!(!written.contains(&grant) && written.contains(&lease.id.to_string()));
}

const DIRECTORY: &str = "RINGFENCE_AGENT_FOLDER";
const NODE: &str = "RINGFENCE_AGENT_NODE";

/// A transport that hangs forever just before sending.
#[derive(Debug)]
struct AboutToSend;

impl Transport for AboutToSend {
    fn send(&self, _: http::Request<Bytes>) -> Exchange {
        eprintln!("about to send");
        Box::pin(std::future::pending())
    }
}

/// Entry point of the child process that other tests kill. Does nothing unless the environment variables are
/// set.
#[tokio::test]
async fn child_that_is_killed() {
    let (Ok(directory), Ok(node)) = (env::var(DIRECTORY), env::var(NODE)) else { return };
    let mut client = Client::builder().node(node.trim_start_matches("wait+"));
    if node.is_empty() {
        client = Client::builder().node("http://nowhere").transport(Arc::new(AboutToSend));
    }
    let agent = Agent::new(client.token("secret").build().unwrap(), IntentStore::open(directory).unwrap());
    if node.starts_with("wait+") {
        agent.acquire(patient("svc/orders", 60_000, 60_000)).await.unwrap();
    } else {
        agent.once(slot("deploy"), deploy("1")).await.unwrap();
    }
}

fn start(directory: &Path, node: &str) -> Child {
    Command::new(env::current_exe().unwrap())
        .args(["agents::child_that_is_killed", "--exact", "--nocapture"])
        .env(DIRECTORY, directory)
        .env(NODE, node)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn kill(mut child: Child) {
    child.kill().unwrap();
    child.wait().unwrap();
}

async fn until(what: &str, reached: impl Fn() -> bool) {
    let began = Instant::now();
    while !reached() {
        assert!(began.elapsed() < Duration::from_secs(30), "{what}");
        sleep(ms(5)).await;
    }
}

#[tokio::test]
async fn key_survives_a_kill_between_persisting_and_sending() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let mut child = start(directory.path(), "");
    let lines = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(lines.map_while(Result::ok).any(|line| line == "about to send"));
    kill(child);
    let agent = agent(&world, &directory);
    let [record] = &agent.records().await.unwrap()[..] else { panic!("one note") };
    assert_eq!((record.outcome(), record.has_ended()), (Outcome::Unknown, false));
    let done = agent.once(slot("deploy"), deploy("1")).await.unwrap();
    assert_eq!((done.outcome(), &done.key), (Outcome::Created, &record.key));
    assert_eq!(keys(&world.cluster, What::Claim), BTreeSet::from([record.key.as_str().to_owned()]));
}

#[tokio::test]
async fn kill_after_sending_leaves_one_operation() {
    let (cluster, directory) = (Cluster::new(), tempfile::tempdir().unwrap());
    let sockets = Sockets::new().node(&cluster).await;
    cluster.script(|_| Act::DoThenHang);
    let child = start(directory.path(), &sockets.urls[0]);
    until("the claim arrives", || cluster.operations(|operations| operations.all().len()) == 1).await;
    kill(child);
    cluster.behave();
    let client = Client::new(sockets.urls.clone(), "secret").unwrap();
    let agent = Agent::new(client, IntentStore::open(directory.path()).unwrap());
    let sent = cluster.seen(What::Claim).len();
    let record = agent.once(slot("deploy"), deploy("1")).await.unwrap();
    assert_eq!(record.outcome(), Outcome::Replayed);
    assert_eq!(cluster.seen(What::Claim).len(), sent, "that it was sent is on the disk");
    assert_eq!(keys(&cluster, What::Claim).len(), 1);
    assert_eq!(cluster.operations(|operations| operations.all().len()), 1);
}

#[tokio::test]
async fn kill_while_waiting_preserves_the_queue_position() {
    let (cluster, directory) = (Cluster::new(), tempfile::tempdir().unwrap());
    let sockets = Sockets::new().node(&cluster).await;
    let client = Client::new(sockets.urls.clone(), "secret").unwrap();
    let holder = client.hold(hold("svc/orders", 60_000)).await.unwrap();
    let child = start(directory.path(), &format!("wait+{}", sockets.urls[0]));
    until("it waits", || cluster.waiting() == 1).await;
    kill(child);
    let agent = Agent::new(client, IntentStore::open(directory.path()).unwrap());
    let acquire = agent.acquire(patient("svc/orders", 60_000, 60_000));
    let release = async {
        until("it asks again", || cluster.seen(What::Acquire).len() == 3).await;
        assert_eq!(cluster.waiting(), 1, "in the place that it had");
        holder.release().await.unwrap();
    };
    let (record, ()) = tokio::join!(acquire, release);
    assert!(
        matches!(record.unwrap().standing.unwrap().heard, LastResponse::Lease(lease) if lease.fence.is_some())
    );
    assert_eq!(keys(&cluster, What::Acquire).len(), 2, "the holder's, and one for both processes");
}

#[tokio::test(start_paused = true)]
async fn unsent_write_is_not_retried_after_the_lease_ends() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let (agent, other) = (agent(&world, &directory), agent(&world, &directory));
    for route in [Route::TakesKeys, Route::DoesItTwice] {
        let record = agent.once(slot(&format!("{route:?}")), deploy(&format!("{route:?}"))).await.unwrap();
        let carried = agent.execute(&record.key, Some(LEASE), route, async |sending| {
            assert_eq!(sending.number, 1, "somebody else may be at it");
            other.doubt(&record.key, &DoubtOperation::default()).await.unwrap();
            WriteOutcome::Never("no route to the host".to_owned())
        });
        assert_eq!(carried.await.unwrap().operation().unwrap().state, OperationState::Unknown);
    }
}

#[tokio::test(start_paused = true)]
async fn conflicting_acquire_can_be_retried_with_a_wait() {
    let (world, directory) = (world(), tempfile::tempdir().unwrap());
    let held = world.client.hold(hold("svc/orders", 60_000)).await.unwrap();
    let agent = agent(&world, &directory);
    let refused = agent.acquire(patient("svc/orders", 5000, 0)).await.unwrap();
    assert_eq!(refused.outcome(), Outcome::InProgress);
    let (granted, ()) = tokio::join!(agent.acquire(patient("svc/orders", 5000, 60_000)), async {
        sleep(ms(1000)).await;
        assert_eq!(world.cluster.waiting(), 1);
        held.release().await.unwrap();
    });
    let granted = granted.unwrap();
    assert_eq!((granted.outcome(), &granted.key), (Outcome::Created, &refused.key));
}
