//! MCP tools called through the SDK's client while the cluster is unreachable.
#![expect(clippy::unwrap_used, reason = "a test that can't go on has failed")]
use ringfence_client::{
    Client,
    agent::{Agent, IntentStore, Outcome, RULES},
};
use ringfence_mcp::{run_of, serve};
use ringfence_protocol::{RunId, idempotency::IdempotencyKey};
use rmcp::{
    RoleClient, ServiceExt,
    model::{CallToolRequestParams, CallToolResult, Tool},
    service::RunningService,
};
use serde_json::{Value, json};
use std::{path::Path, time::Duration};
use tokio::task::JoinSet;

struct Host {
    session: RunningService<RoleClient, ()>,
    _server: JoinSet<()>,
}

impl Host {
    async fn start(store: &Path) -> Self {
        // Nothing listens on port 1.
        let client = Client::builder().node("http://127.0.0.1:1").token("secret");
        let client = client.deadline(Duration::from_millis(200)).build().unwrap();
        let agent = Agent::new(client, IntentStore::open(store).unwrap());
        let (host, server) = tokio::io::duplex(1 << 16);
        let (from_host, to_host) = tokio::io::split(server);
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { serve(agent, RunId::from_bits(1), from_host, to_host).await.unwrap() });
        Self { session: ().serve(host).await.unwrap(), _server: tasks }
    }

    async fn call(&self, tool: &'static str, arguments: Value) -> CallToolResult {
        let Value::Object(arguments) = arguments else { panic!("{arguments}") };
        self.session.call_tool(CallToolRequestParams::new(tool).with_arguments(arguments)).await.unwrap()
    }
}

#[tokio::test]
async fn tools_declare_their_effects_to_the_host() {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::start(directory.path()).await;
    let tools = host.session.list_all_tools().await.unwrap();
    let only = |hint: fn(&Tool) -> bool| {
        let mut names: Vec<&str> = tools.iter().filter(|tool| hint(tool)).map(|tool| &*tool.name).collect();
        names.sort_unstable();
        names
    };
    let reads = |tool: &Tool| tool.annotations.as_ref().unwrap().read_only_hint == Some(true);
    assert_eq!(only(reads), ["find_operations", "list_mine", "plan", "resource_id"]);
    let destructive = only(|tool| {
        let hints = tool.annotations.as_ref().unwrap();
        hints.read_only_hint == Some(false) && hints.is_destructive()
    });
    assert_eq!(destructive, ["cancel_operation"]);
    for tool in &tools {
        let hints = tool.annotations.as_ref().unwrap();
        assert!(reads(tool) || hints.is_idempotent(), "{}", tool.name);
        assert!(hints.open_world_hint == Some(false) && hints.title.is_some(), "{}", tool.name);
        assert!(!tool.description.as_ref().unwrap().is_empty());
        assert!(!json!(tool).to_string().contains("token"), "{} deals in credentials", tool.name);
    }
}

#[tokio::test]
async fn key_is_persisted_and_returned_while_the_cluster_is_unreachable() {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::start(directory.path()).await;
    let claim = json!({"slot": "deploy", "resource": "release/prod-eu", "action": "deploy", "command": {"artifact": "1.4.2"}});
    let write_set = json!([{"scope": "release/prod-eu", "mode": "exclusive"}]);
    for (tool, arguments) in [("claim_operation", claim), ("acquire_lease", json!({"write_set": write_set}))]
    {
        let response = host.call(tool, arguments.clone()).await.structured_content.unwrap();
        assert_eq!((&response["outcome"], &response["rules"]), (&json!(Outcome::Unknown), &json!(RULES)));
        assert_eq!(response["next"], Outcome::Unknown.rule().then);
        let key = IdempotencyKey::from_text(response["key"].as_str().unwrap()).unwrap();
        assert_eq!(IntentStore::open(directory.path()).unwrap().record(&key).unwrap().attempts, 1);
        let again = host.call(tool, arguments).await.structured_content.unwrap();
        assert_eq!(
            again["key"], response["key"],
            "{tool}: a host that repeats the call asks under the same key"
        );
    }
    let mine = host.call("list_mine", json!({})).await.structured_content.unwrap();
    assert_eq!(mine["not_over"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn invalid_arguments_are_rejected_before_persisting() {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::start(directory.path()).await;
    let claim = |slot: &str, resource: &str| json!({"slot": slot, "resource": resource, "action": "deploy", "command": {}});
    let mut misspelt = claim("deploy", "release/prod-eu");
    misspelt["expected_verison"] = json!("41");
    for (arguments, said) in [
        (claim("call_a1b2c3", "release/prod-eu"), "tool call ID"),
        (claim("deploy", "release//prod-eu"), "segment 2 is empty"),
        (misspelt, "expected_verison"),
    ] {
        let Value::Object(arguments) = arguments else { panic!("{arguments}") };
        let call = CallToolRequestParams::new("claim_operation").with_arguments(arguments);
        let tool_response = match host.session.call_tool(call).await {
            Ok(response) => {
                assert_eq!(response.is_error, Some(true));
                json!(response).to_string()
            }
            Err(refused) => refused.to_string(),
        };
        assert!(tool_response.contains(said), "{tool_response}");
    }
    assert_eq!(IntentStore::open(directory.path()).unwrap().records().unwrap(), []);
}

#[test]
fn only_a_run_credential_yields_a_run_id() {
    for token in ["", "rft_secret", "a.b.c", "a.e30.c"] {
        assert_eq!(run_of(token), None, "{token}");
    }
}
