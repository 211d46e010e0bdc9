//! `ringfence mcp` as a subprocess, driven over stdio by the SDK's client against a real cluster.
use crate::harness::{local::Local, ringfence, stderr};
use ringfence_client::Client;
use ringfence_protocol::body::Verify;
use rmcp::{RoleClient, ServiceExt, model::CallToolRequestParams, service::RunningService};
use serde_json::{Value, json};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};
use tempfile::TempDir;
use tokio::process::Child;

const SCOPE: &str = "release/prod-eu";

/// An MCP host whose model can only call the tools.
struct Host {
    process: Child,
    session: RunningService<RoleClient, ()>,
    /// All output returned to the model.
    transcript: String,
    /// Whether the last call returned an error.
    failed: bool,
}

impl Host {
    async fn start(local: &Local, token: &str, store: &Path) -> Self {
        let mut command = local.command(&["mcp"]);
        command.env("RINGFENCE_TOKEN", token).env("RINGFENCE_NOTEBOOK", store);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(fs::File::options().create(true).append(true).open(log(store)).unwrap());
        let mut process = tokio::process::Command::from(command).kill_on_drop(true).spawn().unwrap();
        let pipes = (process.stdout.take().unwrap(), process.stdin.take().unwrap());
        let session = ().serve(pipes).await.unwrap();
        Self { process, session, transcript: String::new(), failed: false }
    }

    async fn call(&mut self, tool: &'static str, arguments: Value) -> Value {
        let Value::Object(arguments) = arguments else { panic!("{arguments}") };
        let call = CallToolRequestParams::new(tool).with_arguments(arguments);
        let response = self.session.call_tool(call).await.unwrap();
        self.transcript.push_str(&serde_json::to_string(&response).unwrap());
        self.failed = response.is_error == Some(true);
        let tool_response = response.structured_content.unwrap();
        assert_eq!(
            tool_response["rules"].as_array().unwrap().len(),
            6,
            "{tool}: the rules are in every answer"
        );
        tool_response
    }

    async fn acquire(&mut self) -> Value {
        let write_set = json!([{"scope": SCOPE, "mode": "exclusive", "actions": ["deploy"]}]);
        self.call("acquire_lease", json!({"write_set": write_set, "purpose": "roll out"})).await
    }

    async fn claim(&mut self, slot: &str, artifact: &str) -> Value {
        let command = json!({"artifact": artifact});
        let claim = json!({"slot": slot, "resource": SCOPE, "action": "deploy", "command": command});
        self.call("claim_operation", claim).await
    }

    async fn kill(mut self) {
        self.process.kill().await.unwrap();
    }

    /// Closes standard input, as a host does.
    async fn end(self) -> Option<i32> {
        let Self { mut process, session, .. } = self;
        session.cancel().await.unwrap();
        process.wait().await.unwrap().code()
    }
}

fn log(store: &Path) -> PathBuf {
    store.with_extension("log")
}

fn run(local: &Local) -> String {
    local.json(&["run", "create", "deployer"])["token"].as_str().unwrap().to_owned()
}

fn intent_store() -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().join("notebook");
    (directory, store)
}

fn operations(local: &Local) -> usize {
    local.json(&["op", "list"])["items"].as_array().unwrap().len()
}

#[tokio::test]
async fn operation_executes_once_across_a_kill_and_retry() {
    let local = Local::start();
    let (token, (_directory, store)) = (run(&local), intent_store());
    let mut host = Host::start(&local, &token, &store).await;
    let leased = host.acquire().await;
    assert_eq!(leased["outcome"], "created");
    let claimed = host.claim("step-2/deploy", "1.4.2").await;
    assert_eq!((&claimed["outcome"], &claimed["operation"]["state"]), (&json!("created"), &json!("queued")));
    let key = claimed["key"].as_str().unwrap().to_owned();
    assert!(store.join(format!("{key}.json")).exists(), "the next process must find the key");
    let mut transcript = host.transcript.clone();
    host.kill().await;

    let mut host = Host::start(&local, &token, &store).await;
    let mine = host.call("list_mine", json!({})).await;
    assert_eq!(mine["run"]["leases"][0]["id"], leased["lease"]["id"]);
    let open = mine["not_over"].as_array().unwrap();
    assert!(open.iter().any(|note| note["key"] == claimed["key"]), "{open:?}");
    let again = host.acquire().await;
    assert_eq!((&again["outcome"], &again["lease"]["id"]), (&json!("replayed"), &leased["lease"]["id"]));
    assert_eq!(host.claim("step-2/deploy", "1.4.2").await["operation"]["id"], claimed["operation"]["id"]);
    assert_eq!(host.claim("step-2/deploy", "1.4.3").await["outcome"], "changed");
    let beside = host.claim("by-another-name", "1.4.2").await;
    assert_eq!((&beside["outcome"], &beside["key"]), (&json!("in_progress"), &claimed["key"]));

    let start = json!({"key": key, "lease": leased["lease"]["id"]});
    let started = host.call("start_operation", start.clone()).await;
    assert_eq!(started["operation"]["state"], "running", "{started}");
    assert_eq!(started["headers"]["Idempotency-Key"], format!("\"{key}\""));
    let grant = started["headers"]["Ringfence-Grant"].as_str().unwrap();
    let question = Verify {
        grant: grant.to_owned(),
        resource: SCOPE.parse().unwrap(),
        action: "deploy".parse().unwrap(),
    };
    let verdict = client(&local, "target").verify(&question).await.unwrap().body;
    assert_eq!(json!(verdict.fence), leased["lease"]["fence"]);
    assert!(started["next"].as_str().unwrap().contains("Send the write to the service now"), "{started}");
    let again = host.call("start_operation", start).await;
    assert_eq!(again["operation"]["state"], "running", "the same beginning");
    assert!(again["next"].as_str().unwrap().contains("may have been made"), "{again}");
    let finished =
        host.call("finish_operation", json!({"key": key, "end": "succeeded", "reference": "dep-9"})).await;
    assert_eq!(finished["operation"]["result"]["reference"], "dep-9");
    let replayed = host.claim("step-2/deploy", "1.4.2").await;
    assert_eq!(
        (&replayed["outcome"], &replayed["operation"]["state"]),
        (&json!("replayed"), &json!("succeeded"))
    );
    assert_eq!(operations(&local), 1);
    let released = host.call("release_lease", json!({"lease": leased["lease"]["id"]})).await;
    assert_eq!(released["lease"]["state"], "ended");
    assert_eq!(host.call("list_mine", json!({})).await["not_over"], json!([]));

    transcript.push_str(&host.transcript);
    transcript.push_str(&fs::read_to_string(log(&store)).unwrap());
    let signature = token.rsplit('.').next().unwrap();
    assert!(transcript.contains(grant) && !transcript.contains(signature), "the run's credential was shown");
    assert_eq!(host.end().await, Some(0));
}

/// A client with one of the cluster's own tokens.
fn client(local: &Local, role: &str) -> Client {
    let file = local.cluster_json();
    Client::new([file["nodes"][0]["api"].as_str().unwrap()], file["tokens"][role].as_str().unwrap()).unwrap()
}

#[tokio::test]
async fn only_a_person_can_approve_and_the_model_receives_the_statement() {
    let local = Local::start();
    let (token, (_directory, store)) = (run(&local), intent_store());
    let rules = json!({"rules": [
        {"scope": "release/**", "actions": ["deploy"], "approval": "per_operation"},
        {"scope": "window/**", "approval": "per_operation", "approve_within_ms": 1000}]});
    let (admin, rules) = (client(&local, "admin"), serde_json::from_value(rules).unwrap());
    let version = admin.policies().await.unwrap().etag.unwrap();
    admin.put_policies(&rules, &version).await.unwrap();
    let mut host = Host::start(&local, &token, &store).await;
    let leased = host.acquire().await;
    let claimed = host.claim("deploy", "1.4.2").await;
    assert_eq!(claimed["operation"]["state"], "awaiting_approval");
    let start = json!({"key": claimed["key"], "lease": leased["lease"]["id"]});
    assert_eq!(host.call("start_operation", start.clone()).await["outcome"], "in_progress");
    let asked = host.call("ask_approval", json!({"key": claimed["key"]})).await;
    assert_eq!(asked["approval"]["state"], "pending");
    let (approval, fingerprint) = (&asked["approval"]["id"], &asked["approval"]["fingerprint"]);
    let yes =
        ["approval", "approve", approval.as_str().unwrap(), "--fingerprint", fingerprint.as_str().unwrap()];
    let wait = json!({"key": claimed["key"], "wait_ms": 50_000});
    let (decided, _) = tokio::join!(host.call("ask_approval", wait), async { local.json(&yes) });
    assert_eq!(decided["operation"]["state"], "queued", "{decided}");
    let started = host.call("start_operation", start).await;
    assert_eq!(started["operation"]["state"], "running", "{started}");
    assert_eq!(started["headers"]["Ringfence-Approval"].as_str().unwrap().split('.').count(), 3);

    let leased =
        host.call("acquire_lease", json!({"write_set": [{"scope": "window/db", "mode": "exclusive"}]})).await;
    let spec = |slot| json!({"slot": slot, "resource": "window/db", "action": "patch", "command": 1});
    let claimed = host.call("claim_operation", spec("patch")).await;
    let start = json!({"key": claimed["key"], "lease": leased["lease"]["id"]});
    // The approval expires without a decision.
    let late = loop {
        let response = host.call("start_operation", start.clone()).await;
        if response["outcome"] != "in_progress" {
            break response;
        }
    };
    assert_eq!(
        (&late["outcome"], &late["operation"]["state"]),
        (&json!("refused"), &json!("canceled")),
        "{late}"
    );
    let again = host.call("claim_operation", spec("patch-once-more")).await;
    assert_eq!(again["operation"]["state"], "awaiting_approval", "{again}");
}

#[tokio::test]
async fn model_can_plan_renew_leases_and_report_outcomes() {
    let local = Local::start();
    let (token, (_directory, store)) = (run(&local), intent_store());
    let mut host = Host::start(&local, &token, &store).await;
    let lease = host.acquire().await["lease"].clone();
    let job = |name| json!({"name": name, "write_set": [{"scope": "config/eu", "mode": "exclusive"}]});
    let planned = host.call("plan", json!({"jobs": [job("one"), job("two")]})).await;
    assert_eq!(planned["plan"]["waves"], json!([["one"], ["two"]]), "{planned}");
    let renewed = host.call("renew_lease", json!({"lease": lease["id"]})).await;
    assert_eq!((&renewed["lease"]["id"], &renewed["lease"]["fence"]), (&lease["id"], &lease["fence"]));

    for (artifact, end, state) in [("1.0.0", "failed", "failed"), ("1.0.1", "unknown", "unknown")] {
        let claimed = host.claim(artifact, artifact).await;
        let start = json!({"key": claimed["key"], "lease": lease["id"]});
        assert_eq!(host.call("start_operation", start).await["operation"]["state"], "running");
        let finish = json!({"key": claimed["key"], "end": end, "detail": "the connection broke"});
        assert_eq!(host.call("finish_operation", finish).await["operation"]["state"], state);
        let response = host.call("retry", json!({"key": claimed["key"]})).await;
        assert_eq!(response["operation"]["state"], state, "{response}");
        let found = host.call("find_operations", json!({"resource": SCOPE, "state": state})).await;
        assert_eq!(found["operations"]["items"][0]["id"], claimed["operation"]["id"], "{found}");
    }
    let unwanted = host.claim("no", "1.0.2").await;
    let canceled = host.call("cancel_operation", json!({"key": unwanted["key"]})).await;
    assert_eq!(canceled["operation"]["state"], "canceled", "{canceled}");
    assert_eq!(canceled["outcome"], "refused", "there is no result to use");
    assert!(!host.failed && canceled["next"].as_str().unwrap().contains("was canceled"), "{canceled}");
}

#[tokio::test]
async fn two_models_sharing_a_task_execute_each_operation_once() {
    let local = Local::start();
    let (ours, theirs) = (intent_store(), intent_store());
    let mut first = Host::start(&local, &run(&local), &ours.1).await;
    let mut second = Host::start(&local, &run(&local), &theirs.1).await;
    let claim = json!({"slot": "research", "resource": SCOPE, "action": "deploy",
        "command": {"title": "research"}, "business_key": "task-1/research"});
    let made = first.call("claim_operation", claim.clone()).await;
    let found = second.call("claim_operation", claim).await;
    assert_eq!((&made["outcome"], &found["outcome"]), (&json!("created"), &json!("in_progress")));
    assert_eq!(found["operation"]["id"], made["operation"]["id"]);

    let lease = first.acquire().await["lease"]["id"].clone();
    first.call("start_operation", json!({"key": made["key"], "lease": lease})).await;
    let done = json!({"key": made["key"], "end": "succeeded", "reference": "child-7"});
    first.call("finish_operation", done).await;
    let response = second.call("retry", json!({"key": found["key"]})).await;
    assert_eq!(
        (&response["outcome"], &response["operation"]["result"]["reference"]),
        (&json!("replayed"), &json!("child-7"))
    );
    assert_eq!(operations(&local), 1);
}

#[test]
fn mcp_accepts_only_a_run_credential() {
    let (_directory, store) = intent_store();
    let mut command = ringfence();
    command.args([
        "mcp",
        "--url",
        "http://127.0.0.1:1",
        "--token",
        "rft_of_an_orchestrator",
        "--intent-store",
    ]);
    let done = command.arg(&store).output().unwrap();
    assert_eq!(done.status.code(), Some(2), "{}", stderr(&done));
    assert!(!store.exists() && !stderr(&done).contains("rft_of"));
}
