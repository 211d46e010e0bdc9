//! `ringfence op`, `approval` and `policy`: from a policy file to an approved operation.
use crate::harness::{local::Local, ringfence, service::Service, stderr, stdout};
use serde_json::{Value, json};
use std::{fs, path::PathBuf, process::Output};

const DIGEST: &str = "sha256:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";

fn policies() -> String {
    let file: PathBuf = [env!("CARGO_MANIFEST_DIR"), "examples", "policy", "policies.yaml"].iter().collect();
    file.to_str().unwrap().to_owned()
}

fn command(artifact: &str) -> String {
    format!(r#"{{"environment": "prod-eu", "service": "orders", "artifact": "{artifact}"}}"#)
}

#[test]
fn policy_check_evaluates_a_request_offline() {
    let check = |arguments: &[&str]| -> Output {
        ringfence().args(["policy", "check", &policies()]).args(arguments).output().unwrap()
    };
    let table = check(&[]);
    assert!(table.status.success() && table.stderr.is_empty(), "{}", stderr(&table));
    assert!(stdout(&table).starts_with("RULE"), "{}", stdout(&table));
    let good = check(&["--operation", "release/prod-eu", "deploy", "--command", &command(DIGEST)]);
    let output = stdout(&good);
    assert!(
        output.contains("rules[0]") && output.contains("approval: per_operation"),
        "{output}{}",
        stderr(&good)
    );
    for (arguments, code, word) in [
        (
            &["--operation", "release/prod-eu", "deploy", "--command", &command("main")][..],
            1,
            "mutable_reference",
        ),
        (&["--lease", "release/prod-eu"], 1, "add --max-hold"),
        (&["--lease", "docs/runbook"], 1, "lease_forbidden"),
        (&["--lease", "backend/work"], 1, "scope_unknown"),
        (&["--lease", "docs/runbook:optimistic"], 0, ""),
    ] {
        let done = check(arguments);
        assert_eq!(done.status.code(), Some(code), "{arguments:?}: {}", stderr(&done));
        assert!(stderr(&done).contains(word), "{arguments:?}: {}", stderr(&done));
    }
}

#[test]
fn example_policies_enforce_their_requirements() {
    let payment = r#"{"order": "acme", "amount_minor": "1250"}"#;
    let (number, float) = (payment.replace("\"1250\"", "1250"), payment.replace("\"1250\"", "12.5"));
    let ticket = r#"{"source": "alerts", "title": "rotate the certificate"}"#;
    let operation = |resource, action, command| vec!["--operation", resource, action, "--command", command];
    let with = |mut arguments: Vec<&'static str>, more: &[&'static str]| {
        arguments.extend(more);
        arguments
    };
    let leak = |text: &str| -> &'static str { text.to_owned().leak() };
    let paid = |command: &str| operation("payment/acme", "intend", leak(command));
    let billed = ["--business-key", "invoice-2026-114"];
    for (arguments, word) in [
        (with(paid(payment), &billed), "approval: per_operation"),
        (with(paid(payment), &billed), "amount_minor: \"1250\""),
        (with(paid(&number), &billed), "approval: per_operation"),
        (with(paid(payment), &billed), "irreversible"),
        (with(paid(&float), &billed), "inexact_number"),
        (with(paid(&payment.replace("amount_minor", "memo")), &billed), "command.amount_minor"),
        (paid(payment), "add --business-key"),
        (
            with(operation("ticket-queue/ops", "create", ticket), &["--business-key", "alert-7"]),
            "approval: none",
        ),
        (operation("ticket-queue/ops", "create", ticket), "add --business-key"),
        (operation("window/2026-12-20/db-3", "patch", "{}"), "approval: per_run"),
        (operation("window/2026-12-20", "patch", "{}"), "scope_too_broad"),
        (vec!["--lease", "tenant/acme/billing"], "policy allows"),
        (vec!["--lease", "tenant/acme/**"], "scope_too_broad"),
        (vec!["--lease", "pull/orders/main"], "add --stall"),
        (vec!["--lease", "pull/orders/main", "--stall", "1m"], "policy allows"),
        (vec!["--lease", "incident/7c91/rollback"], "policy allows"),
        (vec!["--lease", "incident/7c91"], "scope_too_broad"),
    ] {
        let done = ringfence().args(["policy", "check", &policies()]).args(&arguments).output().unwrap();
        let output = stdout(&done) + &stderr(&done);
        assert!(output.contains(word), "{arguments:?}: {output}");
    }
}

#[test]
fn policy_check_covers_files_and_rollbacks() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("move.json");
    let check = |more: &[&str]| {
        let mut command = ringfence();
        let done =
            command.args(["policy", "check", &policies(), "--output", "json"]).args(more).output().unwrap();
        (serde_json::from_slice::<Value>(&done.stdout).unwrap_or_default(), stderr(&done))
    };
    let check_file = |operation: Value| {
        fs::write(&file, operation.to_string()).unwrap();
        check(&["--file", file.to_str().unwrap()]).1
    };
    let mut step = json!({"resource": "release/a", "action": "deploy", "command": {"artifact": "main"}});
    let refused = check_file(step.clone());
    assert!(refused.contains("command.artifact"), "{refused}");

    step["compensation"] = json!({"action": "deploy", "command": {}});
    let refused = check_file(json!({"resource": "release/all", "action": "move", "steps": [step]}));
    assert!(refused.contains("use a job whose steps undo others"), "{refused}");

    let rollback = ["--operation", "tenant/acme/plan", "set", "--command", "{}"];
    assert_eq!(check(&rollback).0["approval"], "none");
    let undoes = ["--undoes", "op_01J00000000000000000000000"];
    let (met, refused) = check(&[&rollback[..], &undoes].concat());
    assert_eq!(met["approval"], "per_operation", "no rule says that it may go unasked: {refused}");
}

#[test]
fn operation_is_claimed_approved_and_completed() {
    let local = Local::start();
    local.json(&["policy", "put", &policies(), "--if-match", "0"]);
    let run = local.json(&["run", "create", "roll out"]);
    let run = run["id"].as_str().unwrap();
    let acquire = ["lease", "acquire", "--run", run, "--scope", "release/prod-eu"];
    let lease = local.json(&[&acquire[..], &["--max-hold", "1m", "--ttl", "1m"]].concat());
    let lease = lease["id"].as_str().unwrap();
    let command = command(DIGEST);
    let create = [
        "op",
        "create",
        "release/prod-eu",
        "deploy",
        "--key",
        "dep-118",
        "--command",
        &command,
        "--lease",
        lease,
    ];
    let claimed = local.json(&create);
    let operation = claimed["id"].as_str().unwrap();
    let early = local.command(&["op", "start", operation]).output().unwrap();
    assert!(!early.status.success() && stderr(&early).contains("approval_pending"), "{}", stderr(&early));

    let listed = stdout(&local.command(&["approval", "list"]).output().unwrap());
    for part in ["command: {", "fingerprint: sha256:", "release/prod-eu:exclusive by", DIGEST] {
        assert!(listed.contains(part), "{part}: {listed}");
    }
    let pending = local.json(&["approval", "list"]);
    let approval = pending["items"][0]["id"].as_str().unwrap();
    let shown = stdout(&local.command(&["approval", "show", approval]).output().unwrap());
    assert!(shown.contains("deploy release/prod-eu (artifact: \"sha256:"), "{shown}");
    let fingerprint = pending["items"][0]["fingerprint"].as_str().unwrap();
    let approved = local.json(&["approval", "approve", approval, "--fingerprint", fingerprint]);
    assert_eq!(approved["approved_by"], "approver:local-approver");

    assert_eq!(local.json(&["audit", "explain", operation])["state"], "queued");
    local.json(&["op", "start", operation]);
    // The consumed approval's state must not be reported as the operation's.
    assert_eq!(local.json(&["audit", "explain", operation])["state"], "running");
    local.json(&["op", "complete", operation, "succeeded", "--status", "201", "--reference", "dep-9"]);
    let explained = stdout(&local.command(&["audit", "explain", operation]).output().unwrap());
    for part in ["dep-118", "dep-9", "reported by the executor"] {
        assert!(explained.contains(part), "{part}: {explained}");
    }
    // A different command sent with the same key appears in the audit records of the operation.
    let mut other = create;
    let changed = format!("sha256:{}", "2".repeat(64));
    let changed = self::command(&changed);
    other[7] = &changed;
    assert!(stderr(&local.command(&other).output().unwrap()).contains("fingerprint_conflict"));
    let records = local.json(&["audit", "explain", operation])["records"].as_array().unwrap().clone();
    assert!(records.iter().any(|record| record["error"] == "fingerprint_conflict"), "{records:?}");
    let receipt = local.dir().join("receipt.yaml");
    let output =
        format!("{{stage: completed, resource: release/prod-eu, operation: {operation}, status: 201}}");
    fs::write(&receipt, output).unwrap();
    let sent = local.command(&["audit", "receipt", receipt.to_str().unwrap()]).output().unwrap();
    assert!(sent.status.success(), "{}", stderr(&sent));
    assert_eq!(local.json(&["audit", "explain", operation])["receipts"][0]["status"], 201);

    let again = local.json(&create);
    assert_eq!((&again["outcome"], &again["result"]["reference"]), (&"replayed".into(), &"dep-9".into()));
    let list = stdout(&local.command(&["op", "list", "--state", "succeeded"]).output().unwrap());
    assert!(list.contains(operation) && list.contains("dep-9"), "{list}");
}

#[test]
fn receipt_is_matched_by_lease_when_fingerprints_are_equal() {
    let local = Local::start();
    let begin = |key: &str| {
        let run = local.json(&["run", "create", key]);
        let scope = "shops/a:optimistic";
        let run = run["id"].as_str().unwrap();
        let lease = local.json(&["lease", "acquire", "--run", run, "--scope", scope, "--ttl", "10m"]);
        let (lease, command) = (lease["id"].as_str().unwrap().to_owned(), r#"{"amount": 100}"#);
        let create =
            ["op", "create", "shops/a", "pay", "--key", key, "--command", command, "--lease", &lease];
        let operation = local.json(&create);
        local.json(&["op", "start", operation["id"].as_str().unwrap()]);
        (operation, lease)
    };
    let ((lost, _), (paid, lease)) = (begin("pay-1"), begin("pay-2"));
    let receipt = local.dir().join("receipt.yaml");
    let fingerprint = paid["fingerprint"].as_str().unwrap();
    let output = format!(
        "{{stage: completed, resource: shops/a, lease: {lease}, fingerprint: '{fingerprint}', status: 201}}"
    );
    fs::write(&receipt, output).unwrap();
    let sent = local.command(&["audit", "receipt", receipt.to_str().unwrap()]).output().unwrap();
    assert!(sent.status.success(), "{}", stderr(&sent));
    let explained = |operation: &Value| {
        let explained = local.json(&["audit", "explain", operation["id"].as_str().unwrap()]);
        explained["receipts"].as_array().unwrap().len()
    };
    assert_eq!((explained(&lost), explained(&paid)), (0, 1));
    for operation in [&lost, &paid] {
        local.json(&["op", "complete", operation["id"].as_str().unwrap(), "succeeded"]);
    }
    let differing = stdout(&local.command(&["audit", "reconcile"]).output().unwrap());
    let (lost, paid) = (lost["id"].as_str().unwrap(), paid["id"].as_str().unwrap());
    assert!(differing.contains(lost) && !differing.contains(paid), "{differing}");
}

#[test]
fn operation_can_be_canceled_denied_preapproved_or_resolved() {
    let local = Local::start();
    let rules = local.dir().join("rules.yaml");
    let rule =
        "rules: [{scope: 'release/**', approval: per_operation}, {scope: 'window/**', approval: per_run}]";
    fs::write(&rules, rule).unwrap();
    let shown = stderr(&local.command(&["policy", "show"]).output().unwrap());
    let version = shown.trim().strip_prefix("version: ").unwrap();
    local.json(&["policy", "put", rules.to_str().unwrap(), "--if-match", version]);
    let rules = stdout(&local.command(&["policy", "show"]).output().unwrap());
    assert!(rules.contains("window/**"), "{rules}");
    let run = local.json(&["run", "create", "a run"]);
    let run = run["id"].as_str().unwrap();
    let create = |resource: &str, key: &str| {
        let scope = format!("{resource}:optimistic");
        let lease = local.json(&["lease", "acquire", "--run", run, "--scope", &scope, "--ttl", "10m"]);
        let (lease, of) =
            (lease["id"].as_str().unwrap().to_owned(), ["--expected-version", "41", "--command", "1"]);
        let create =
            [&["op", "create", resource, "patch", "--key", key, "--lease", &lease][..], &of].concat();
        let operation = local.json(&create);
        (operation["id"].as_str().unwrap().to_owned(), operation)
    };

    let (called_off, _) = create("release/a", "patch-a-1");
    assert_eq!(local.json(&["op", "cancel", &called_off])["state"], "canceled");

    let (denied, operation) = create("release/b", "patch-b-1");
    let approval = operation["approval"].as_str().unwrap();
    let no = local.json(&["approval", "deny", approval, "--reason", "not on a Friday"]);
    assert_eq!((&no["state"], &no["reason"]), (&"denied".into(), &"not on a Friday".into()));
    assert_eq!(local.json(&["op", "show", &denied])["state"], "canceled");

    let allow = ["approval", "allow", run, "--scope", "window/db-3", "--action", "patch", "--count", "1"];
    assert_eq!(local.json(&allow)["allowance"]["left"], 1);
    let (doubtful, operation) = create("window/db-3", "patch-db-3-1");
    assert_eq!(operation["state"], "queued", "nobody has to be asked again");
    local.json(&["op", "start", &doubtful]);
    let unknown = ["op", "unknown", &doubtful, "--detail", "no answer", "--reference", "job-7"];
    assert_eq!(local.json(&unknown)["detail"], "no answer");
    let found =
        ["op", "resolve", &doubtful, "succeeded", "--evidence", "job-7 is in the log", "--status", "200"];
    let found = local.json(&found);
    assert_eq!((&found["state"], &found["evidence"]), (&"succeeded".into(), &"job-7 is in the log".into()));
}

#[test]
fn approval_covers_the_normalized_command_returned_by_preview() {
    let local = Local::start();
    let service = Service::start("groups", &local, "");
    let file = local.dir().join("policies.yaml");
    fs::write(&file, "rules:\n  - {scope: group/**, approval: per_operation}\n").unwrap();
    local.json(&["policy", "put", file.to_str().unwrap(), "--if-match", "0"]);
    let run = local.json(&["run", "create", "on-call"]);
    let scopes = ["--scope", "group/nights:optimistic", "--scope", "group/days:optimistic"];
    let acquire = ["lease", "acquire", "--run", run["id"].as_str().unwrap(), "--ttl", "10m"];
    let lease = local.json(&[&acquire[..], &scopes].concat());
    let (id, grant) = (lease["id"].as_str().unwrap(), ("ringfence-grant", lease["grant"].as_str().unwrap()));
    // The service treats the members as a set, so their order is not part of the command.
    let body = r#"{"members": ["zoe", "ann"]}"#;
    // Gets a command approved, then sends the body.
    let replace = |group: &str, command: &str| {
        let resource = format!("group/{group}");
        let key = format!("members-of-the-{group}");
        let what = ["op", "create", &resource, "replace", "--key", &key, "--command", command, "--lease", id];
        let operation = local.json(&what);
        let text = |name: &str| operation[name].as_str().unwrap();
        local.json(&["approval", "approve", text("approval"), "--fingerprint", text("fingerprint")]);
        local.json(&["op", "start", text("id")]);
        let approved = local.json(&["approval", "show", text("approval")]);
        let statement = ("ringfence-approval", approved["statement"].as_str().unwrap());
        let headers = [grant, ("if-none-match", "*"), ("idempotency-key", &key), statement];
        service.ask("PUT", &format!("/v1/groups/{group}/members"), &headers, body)
    };
    let guessed = replace("nights", body);
    assert_eq!(guessed.said(), "409 approval_mismatch");
    assert!(guessed.body["detail"].as_str().unwrap().contains("Ringfence-Preview"), "{guessed:?}");

    let asked = [grant, ("if-none-match", "*"), ("ringfence-preview", "true")];
    let preview = service.ask("PUT", "/v1/groups/days/members", &asked, body);
    let command = &preview.body["command"];
    assert_eq!(command["body"]["members"][0], "ann", "{preview:?}");
    let created = replace("days", &command.to_string());
    assert_eq!(created.said(), "200", "{created:?}");
}
