//! Deployment scenarios, such as a newer commit arriving while the previous outcome is unknown.
use crate::harness::{
    local::Local,
    service::{Response, Service},
    stderr, stdout, wait_for,
};
use ringfence_testkit::postgres;
use serde_json::{Value, json};
use std::{fs, process::Output};

/// A run with a lease and an idempotency key for one deployment.
struct Deployer<'a> {
    local: &'a Local,
    service: &'a Service,
    lease: Value,
    key: &'static str,
    body: String,
}

impl<'a> Deployer<'a> {
    fn new(local: &'a Local, service: &'a Service, key: &'static str, digit: &str) -> Self {
        let run = local.json(&["run", "create", key]);
        let run = run["id"].as_str().unwrap();
        let scope = "release/prod-eu:optimistic";
        let lease = local.json(&["lease", "acquire", "--run", run, "--scope", scope, "--ttl", "10m"]);
        let body = artifact(digit).to_string();
        Self { local, service, lease, key, body }
    }

    fn claim(&self) -> Output {
        self.claim_of(None)
    }

    /// Claims the deployment with an optional expected version.
    fn claim_of(&self, seen: Option<&str>) -> Output {
        let lease = self.lease["id"].as_str().unwrap();
        let arguments = ["op", "create", "release/prod-eu", "deploy", "--key", self.key, "--command"];
        let more = [&self.body, "--lease", lease, "--output", "json"];
        let seen = seen.map(|seen| ["--expected-version", seen]);
        self.local
            .command(&[&arguments[..], &more, seen.as_slice().as_flattened()].concat())
            .output()
            .unwrap()
    }

    /// Claims the deployment and begins it.
    fn begin(&self) -> Value {
        let claimed = self.claim();
        assert!(claimed.status.success(), "{}", stderr(&claimed));
        let operation: Value = serde_json::from_slice(&claimed.stdout).unwrap();
        self.local.json(&["op", "start", operation["id"].as_str().unwrap()]);
        operation
    }

    /// Claims the deployment, approves it and begins it. Returns the approval statement.
    fn begin_approved(&self, seen: Option<&str>) -> String {
        let claimed = self.claim_of(seen);
        assert!(claimed.status.success(), "{}", stderr(&claimed));
        let operation: Value = serde_json::from_slice(&claimed.stdout).unwrap();
        let [id, approval, shown] =
            ["id", "approval", "fingerprint"].map(|name| operation[name].as_str().unwrap());
        self.local.json(&["approval", "approve", approval, "--fingerprint", shown]);
        self.local.json(&["op", "start", id]);
        self.local.json(&["approval", "show", approval])["statement"].as_str().unwrap().to_owned()
    }

    fn deploy(&self, precondition: (&str, &str)) -> Response {
        self.send(&[precondition])
    }

    /// Deploys with an approval statement.
    fn deploy_with(&self, precondition: (&str, &str), statement: &str) -> Response {
        self.send(&[precondition, ("ringfence-approval", statement)])
    }

    fn send(&self, more: &[(&str, &str)]) -> Response {
        let grant = self.lease["grant"].as_str().unwrap();
        let headers = [("ringfence-grant", grant), ("idempotency-key", self.key)];
        self.service.ask("PUT", "/v1/releases/prod-eu", &[&headers, more].concat(), &self.body)
    }
}

/// Starts the service with a dedicated database and a token for submitting receipts.
async fn releases(local: &Local) -> Service {
    let database = postgres::empty_database().await;
    let token = local.cluster_json()["tokens"]["target"].as_str().unwrap().to_owned();
    Service::start_on(&postgres::dsn(&database), "releases", local, &format!("--token {token}"))
}

/// Installs a policy with this requirement for all deployments.
fn ask_of_deployments(local: &Local, what: &str) {
    let file = local.dir().join("policies.yaml");
    fs::write(&file, format!("rules:\n  - {{scope: release/**, actions: [deploy], {what}}}\n")).unwrap();
    local.json(&["policy", "put", file.to_str().unwrap(), "--if-match", "0"]);
}

fn artifact(digit: &str) -> Value {
    json!({"artifact": format!("sha256:{}", digit.repeat(64))})
}

/// Returns the exit code and output of `audit reconcile`.
fn reconciled(local: &Local, within: &str) -> (Option<i32>, String) {
    let output = local.command(&["audit", "reconcile", "--resource", within]).output().unwrap();
    (output.status.code(), stdout(&output) + &stderr(&output))
}

#[tokio::test]
async fn newer_commit_is_rejected_until_the_previous_outcome_is_known() {
    let local = Local::start();
    let service = releases(&local).await;
    ask_of_deployments(&local, "one_at_a_time: true");
    let first = Deployer::new(&local, &service, "dep-1", "1");
    let newer = Deployer::new(&local, &service, "dep-2", "2");

    let begun = first.begin();
    // The service applies the write, but the response is treated as lost.
    assert_eq!(first.deploy(("if-none-match", "*")).status, 200);
    let refused = newer.claim();
    assert_eq!(refused.status.code(), Some(3), "{}", stdout(&refused));
    assert!(stderr(&refused).contains("operation_in_progress"), "{}", stderr(&refused));

    wait_for("the service has told", || {
        reconciled(&local, "release/**").1.contains("a target applied the write")
    });

    let again = first.deploy(("if-none-match", "*"));
    assert_eq!((again.status, again.header("ringfence-outcome")), (200, "replayed"));
    let id = begun["id"].as_str().unwrap();
    local.json(&["op", "complete", id, "succeeded", "--status", "200"]);
    let second = newer.begin();
    assert_eq!(newer.deploy(("if-match", "\"1\"")).header("etag"), "\"2\"");
    local.json(&["op", "complete", second["id"].as_str().unwrap(), "succeeded", "--status", "200"]);

    // The service submits receipts automatically.
    let agree = "2 operations agree, 0 differ";
    wait_for("both sides tell the same", || reconciled(&local, "release/**").1.starts_with(agree));
    let explained = stdout(&local.command(&["audit", "explain", id]).output().unwrap());
    for part in ["succeeded", "deploy release/prod-eu", "completed by target:", "new version \"1\""] {
        assert!(explained.contains(part), "{part}: {explained}");
    }
    let (code, output) = reconciled(&local, "config/**");
    assert!(code == Some(0) && output.starts_with("0 operations agree, 0 differ"), "{output}");

    // Report a deployment that no target has seen.
    let claimed = Deployer::new(&local, &service, "dep-3", "3").begin();
    let third = claimed["id"].as_str().unwrap();
    local.json(&["op", "complete", third, "succeeded", "--status", "200"]);
    let (code, output) = reconciled(&local, "release/**");
    assert_eq!(code, Some(1), "{output}");
    assert!(
        output.contains("2 operations agree, 1 differ") && output.contains(third) && !output.contains(id),
        "{output}"
    );
}

#[tokio::test]
async fn an_unused_statement_is_withdrawn_when_its_operation_ends() {
    let local = Local::start();
    let service = releases(&local).await;
    ask_of_deployments(&local, "approval: per_operation");
    let deployer = Deployer::new(&local, &service, "dep-1", "1");
    let operation: Value = serde_json::from_slice(&deployer.claim().stdout).unwrap();
    let [id, approval, seen] =
        ["id", "approval", "fingerprint"].map(|name| operation[name].as_str().unwrap());
    local.json(&["approval", "approve", approval, "--fingerprint", seen]);
    local.json(&["op", "start", id]);
    let approved = local.json(&["approval", "show", approval]);
    local.json(&["op", "complete", id, "failed"]);

    // A stale version keeps the write from passing before the withdrawal has arrived.
    let statement = approved["statement"].as_str().unwrap();
    wait_for("the unused statement is withdrawn", || {
        deployer.deploy_with(("if-match", "\"9\""), statement).said() == "409 approval_expired"
    });
}

#[tokio::test]
async fn approval_cannot_be_reused_after_a_failed_precondition() {
    let local = Local::start();
    let service = releases(&local).await;
    ask_of_deployments(&local, "approval: per_operation");
    let first = Deployer::new(&local, &service, "dep-1", "1");
    let yes = first.begin_approved(None);
    assert_eq!(first.deploy_with(("if-none-match", "*"), &yes).said(), "200");

    // Two deployments are approved for version 1, and one is applied first.
    let (second, third) =
        (Deployer::new(&local, &service, "dep-2", "2"), Deployer::new(&local, &service, "dep-3", "3"));
    let (for_second, for_third) = (second.begin_approved(Some("\"1\"")), third.begin_approved(Some("\"1\"")));
    assert_eq!(second.deploy_with(("if-match", "\"1\""), &for_second).said(), "200");
    let late = third.deploy_with(("if-match", "\"1\""), &for_third);
    assert_eq!(late.said(), "412 stale_version");
    let report = (&late.body["expected_etag"], &late.body["current_etag"], &late.body["changed_fields"]);
    assert_eq!(report, (&json!("\"1\""), &json!("\"2\""), &json!(["artifact"])));

    let reused = third.deploy_with(("if-match", "\"2\""), &for_third);
    assert_eq!(reused.said(), "409 approval_mismatch");
    let fresh = Deployer::new(&local, &service, "dep-4", "3");
    let for_fresh = fresh.begin_approved(Some("\"2\""));
    assert_eq!(fresh.deploy_with(("if-match", "\"2\""), &for_fresh).said(), "200");
}

#[tokio::test]
async fn unplanned_write_invalidates_approvals_for_the_replaced_version() {
    let local = Local::start();
    let service = releases(&local).await;
    let first = Deployer::new(&local, &service, "dep-1", "1");
    assert_eq!(first.deploy(("if-none-match", "*")).said(), "200");
    ask_of_deployments(&local, "approval: per_operation");
    let planned = Deployer::new(&local, &service, "dep-2", "2");
    let claim = |seen: &str| {
        let claimed = planned.claim_of(Some(seen));
        assert!(claimed.status.success(), "{}", stderr(&claimed));
        serde_json::from_slice::<Value>(&claimed.stdout).unwrap()
    };
    let operation = claim("1");
    let approval = operation["approval"].as_str().unwrap();

    let hotfix = Deployer::new(&local, &service, "hotfix", "7");
    let statement = hotfix.begin_approved(None);
    assert_eq!(hotfix.deploy_with(("if-match", "\"1\""), &statement).header("etag"), "\"2\"");
    let state = || local.json(&["approval", "show", approval])["state"].clone();
    wait_for("the service has told", || state() == "superseded");
    let shown = operation["fingerprint"].as_str().unwrap();
    let late = local.command(&["approval", "approve", approval, "--fingerprint", shown]).output().unwrap();
    assert!(stderr(&late).contains("approval_mismatch"), "{}", stderr(&late));
    let again = claim("2");
    assert_eq!((&again["id"], &again["state"]), (&operation["id"], &json!("awaiting_approval")));
    assert_ne!(again["approval"], operation["approval"]);
}
