//! The example services as real processes: each passes the collide scenarios and shows its intended
//! behaviour.
use crate::harness::{
    local::Local,
    service::{Response, Service},
    stderr, stdout,
};
use ringfence_collide::Scenario;
use ringfence_testkit::postgres;
use serde_json::json;
use std::{fs, thread};

/// A client with its own run and grant that uses one key per write.
struct Agent<'a> {
    service: &'a Service,
    grant: String,
    name: &'static str,
}

impl<'a> Agent<'a> {
    fn new(local: &Local, service: &'a Service, name: &'static str, scope: &str) -> Self {
        let run = local.json(&["run", "create", name]);
        let scope = format!("{scope}:optimistic");
        let run = run["id"].as_str().unwrap();
        let lease = local.json(&["lease", "acquire", "--run", run, "--scope", &scope, "--ttl", "10m"]);
        Self { service, grant: lease["grant"].as_str().unwrap().to_owned(), name }
    }

    fn send(&self, method: &str, path: &str, key: &str, more: &[(&str, &str)], body: &str) -> Response {
        let key = format!("{}-{key}", self.name);
        let mut headers = vec![("ringfence-grant", &*self.grant), ("idempotency-key", &key)];
        headers.extend(more);
        self.service.ask(method, path, &headers, body)
    }

    fn post(&self, path: &str, key: &str, body: &str) -> Response {
        self.send("POST", path, key, &[], body)
    }

    /// Retries a read-modify-write until it succeeds without a conflict.
    fn change(&self, path: &str, key: &str, change: impl Fn(&Response) -> String) {
        for round in 0.. {
            let read = self.service.ask("GET", path, &[], "");
            let (tag, body) = (read.header("etag").to_owned(), change(&read));
            let written = self.send("PUT", path, &format!("{key}-{round}"), &[("if-match", &tag)], &body);
            if written.status == 200 {
                return;
            }
            assert_eq!(written.said(), "412 stale_version");
        }
    }
}

/// Scenarios in which a write's outcome is uncertain. Every service must pass them all.
const DISPUTED: [Scenario; 6] = [
    Scenario::Variant,
    Scenario::LostAnswer,
    Scenario::Copies,
    Scenario::Restart,
    Scenario::Altered,
    Scenario::WorkerKilled,
];

fn plays_safe(local: &Local, service: &Service, name: &str) {
    let done = service.collide(local, &service.routes(name), &[]).output().unwrap();
    assert_eq!(done.status.code(), Some(0), "{name}: {}{}", stdout(&done), stderr(&done));
    let played = stdout(&done);
    for scenario in DISPUTED {
        assert!(played.contains(&format!("SAFE    {scenario}")), "{name}: {played}");
    }
}

#[test]
fn one_event_creates_one_ticket_across_agents() {
    let local = Local::start();
    let service = Service::start("tickets", &local, "");
    plays_safe(&local, &service, "tickets");
    let [a, b] = ["a", "b"].map(|name| Agent::new(&local, &service, name, "ticket-queue/ops"));
    let path = "/v1/queues/ops/tickets";
    let ticket = |event: &str, title: &str| {
        json!({"source": "alertmanager", "source_event_id": event, "title": title}).to_string()
    };
    let (first, second) = thread::scope(|scope| {
        let first = scope.spawn(|| a.post(path, "1", &ticket("7c91", "disk full")));
        let second = scope.spawn(|| b.post(path, "1", &ticket("7c91", "no room left on db-3")));
        (first.join().unwrap(), second.join().unwrap())
    });
    let mut outcomes = [&first, &second].map(|response| response.header("ringfence-outcome"));
    outcomes.sort_unstable();
    assert_eq!(outcomes, ["created", "reused"]);
    assert_eq!(first.body, second.body);
    let third = a.post(path, "2", &ticket("7c92", "disk full"));
    assert_eq!(third.header("ringfence-outcome"), "created", "the same title is another event");
    assert_eq!(service.ask("GET", path, &[], "").body.as_array().unwrap().len(), 2);
}

#[test]
fn no_member_is_lost() {
    let local = Local::start();
    let service = Service::start("groups", &local, "");
    plays_safe(&local, &service, "groups");
    let path = "/v1/groups/on-call/members";
    let agents = ["a", "b", "c", "d"].map(|name| Agent::new(&local, &service, name, "group/on-call"));
    let list = r#"{"members": ["owner"]}"#;
    let weak = agents[0].send("PUT", path, "weak", &[("if-match", "W/\"1\"")], list);
    assert_eq!(weak.said(), "412 stale_version", "there is none yet");
    let created = agents[0].send("PUT", path, "create", &[("if-none-match", "*")], list);
    assert_eq!(created.said(), "200");
    thread::scope(|scope| {
        for agent in &agents {
            scope.spawn(|| {
                agent.change(path, "join", |read| {
                    let mut group = read.body.clone();
                    group["members"].as_array_mut().unwrap().push(agent.name.into());
                    group.to_string()
                });
                let added =
                    agent.post(path, "add", &json!({"member": format!("{}2", agent.name)}).to_string());
                assert_eq!(added.said(), "200");
            });
        }
    });
    let group = service.ask("GET", path, &[], "").body;
    assert_eq!(group["members"].as_array().unwrap().len(), 1 + 4 + 4, "{group}");
    let tag = service.ask("GET", path, &[], "").header("etag").to_owned();
    let emptied = agents[0].send("PUT", path, "empty", &[("if-match", &tag)], r#"{"members": []}"#);
    assert_eq!(emptied.said(), "422 invariant_violated");
    let late = agents[0].send("POST", path, "late", &[("if-match", "\"1\"")], r#"{"member": "x"}"#);
    assert_eq!(late.said(), "412 stale_version", "whoever names a version means it");
}

#[test]
fn payment_executes_once_even_if_every_response_is_lost() {
    let local = Local::start();
    let service = Service::start("payments", &local, "");
    plays_safe(&local, &service, "payments");
    let [a, b] = ["a", "b"].map(|name| Agent::new(&local, &service, name, "payment/order-1"));
    let capture = "/v1/payments/order-1/capture";
    assert_eq!(a.post(capture, "early", "").said(), "409 invalid_transition");
    for inexact in ["10.10", "\"1010\"", "-1"] {
        let body = format!(r#"{{"order": "order-1", "amount_minor": {inexact}}}"#);
        assert_eq!(a.post("/v1/payments", "inexact", &body).said(), "400 invalid_field");
    }
    let intent = r#"{"order": "order-1", "amount_minor": 1010}"#;
    assert_eq!(a.post("/v1/payments", "intend", intent).said(), "201");
    assert_eq!(a.post(capture, "1", "").said(), "200");
    assert_eq!(b.post(capture, "1", "").header("ringfence-outcome"), "reused", "two agents, one order");

    let refund = |agent: &Agent<'_>, key, instruction: &str, amount: u32| {
        let body = json!({"instruction": instruction, "amount_minor": amount}).to_string();
        agent.post("/v1/payments/order-1/refunds", key, &body)
    };
    assert_eq!(refund(&a, "r1", "broken", 1000).said(), "200");
    assert_eq!(refund(&b, "r1", "broken", 1000).header("ringfence-outcome"), "reused");
    assert_eq!(refund(&a, "r2", "late", 11).said(), "422 invariant_violated");
    assert_eq!(refund(&a, "r2", "late", 10).said(), "200", "a refusal takes no key");

    let ledger = service.ask("GET", "/provider/ledger", &[], "").body;
    let ledger = ledger.as_array().unwrap();
    let mut keys: Vec<&str> = ledger.iter().map(|entry| entry[0].as_str().unwrap()).collect();
    let amounts: Vec<i64> =
        ledger[ledger.len() - 3..].iter().map(|entry| entry[1].as_i64().unwrap()).collect();
    assert_eq!(amounts, [1010, -1000, -10]);
    keys.sort_unstable();
    keys.dedup();
    assert_eq!(keys.len(), ledger.len(), "money moved twice for one key");
}

#[test]
fn path_aliases_are_one_resource_and_no_update_is_lost() {
    let local = Local::start();
    let root = tempfile::tempdir().unwrap();
    let there = root.path().join("src");
    fs::create_dir(&there).unwrap();
    std::os::unix::fs::symlink(&there, root.path().join("link")).unwrap();
    std::os::unix::fs::symlink("/etc", root.path().join("out")).unwrap();
    let arguments = format!("--root {} --alias C:\\r", root.path().display());
    let service = Service::start("files", &local, &arguments);
    plays_safe(&local, &service, "files");
    let resource = |path: &str| {
        let encoded: String = path.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let found = service.ask("GET", &format!("/v1/files/{encoded}"), &[], "");
        found.body["resource"].as_str().map_or_else(|| found.said(), str::to_owned)
    };
    let spellings = [
        "src/A.ts",
        "src/a.ts",
        "./src//A.ts",
        "src/x/../A.ts",
        "C:\\r\\src\\A.ts",
        "c:/r/src/A.ts",
        "link/A.ts",
    ];
    let accents = ["src/Re\u{301}sume\u{301}.md", "src/R\u{e9}sum\u{e9}.md"];
    for name in ["src/A.ts", accents[0]] {
        let before: Vec<String> = spellings.map(resource).into();
        assert!(before.iter().all(|id| id == "file/src/a.ts"), "{before:?}");
        assert_eq!(resource(accents[0]), resource(accents[1]));
        fs::write(root.path().join(name), "").unwrap();
    }
    assert_eq!(spellings.map(resource), [const { "file/src/a.ts" }; 7]);
    assert_eq!(resource(accents[0]), resource(accents[1]));
    for outside in ["../a", "src/../../a", "/etc/passwd", "out/passwd", "D:/r/a", "."] {
        assert_eq!(resource(outside), "400 invalid_resource", "{outside}");
    }

    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let agents = names.map(|name| Agent::new(&local, &service, name, "file/src/a.ts"));
    thread::scope(|scope| {
        for agent in &agents {
            scope.spawn(|| {
                for line in 0..10 {
                    agent.change("/v1/files/src/A.ts", &line.to_string(), |read| {
                        let text = read.body["text"].as_str().unwrap();
                        json!({"text": format!("{text}{} {line}\n", agent.name)}).to_string()
                    });
                }
            });
        }
    });
    let text = fs::read_to_string(there.join("A.ts")).unwrap();
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines.dedup();
    assert_eq!((lines.len(), text.lines().count()), (80, 80));
}

#[tokio::test]
async fn release_requires_an_immutable_artifact_and_the_current_version() {
    let database = postgres::empty_database().await;
    let local = Local::start();
    let service = Service::start_on(&postgres::dsn(&database), "releases", &local, "");
    plays_safe(&local, &service, "releases");
    let agent = Agent::new(&local, &service, "a", "release/prod-eu");
    let deploy = |artifact: &str| {
        let body = json!({"artifact": artifact}).to_string();
        agent.send("PUT", "/v1/releases/prod-eu", artifact, &[("if-none-match", "*")], &body)
    };
    for mutable in ["main", "latest", "v1", "1.0", "sha256:abc", "1.0.x"] {
        assert_eq!(deploy(mutable).said(), "422 mutable_reference", "{mutable}");
    }
    assert_eq!(deploy(&format!("sha256:{}", "ab".repeat(32))).said(), "200");
    assert_eq!(deploy("1.0.1").said(), "412 stale_version");
}
