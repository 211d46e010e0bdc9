//! `ringfence collide`: a guarded service passes every conflict scenario, and its unguarded variant fails
//! them.
use crate::{
    cli::approving::{Approving, foreign_approval},
    harness::{local::Local, ringfence, service::Service, stderr, stdout},
};
use ringfence_client::Client;
use ringfence_collide::{Kit, Scenario, Verdict};
use serde_json::Value;
use std::{
    fs,
    path::Path,
    process::{Command, Output},
    sync::Arc,
};

const ROUTES: &str = "notification-policy";
/// Scenarios that do not apply to a delete.
const NOT_FOR_DELETE: [&str; 4] = ["first-test", "race", "altered", "variant"];

fn verdicts(done: &Output) -> Vec<(String, String, String)> {
    let report: Value = serde_json::from_slice(&done.stdout).unwrap_or_else(|_| panic!("{}", stderr(done)));
    let text = |outcome: &Value, member: &str| outcome[member].as_str().unwrap().to_owned();
    let outcomes = report["outcomes"].as_array().unwrap().iter();
    outcomes.map(|one| (text(one, "write"), text(one, "scene"), text(one, "verdict"))).collect()
}

/// Returns whether a scenario runs. This cluster has no approval policies, so approvals are tested separately
/// below. The conformance suite has the faults. The service has no token, so `revoked` only warns.
fn is_played(write: &str, scenario: &str) -> bool {
    !["other-approval", "fault", "revoked"].contains(&scenario)
        && (scenario != "create-race" || write == "replace")
        && (write != "delete" || !NOT_FOR_DELETE.contains(&scenario))
}

#[test]
fn guarded_service_is_safe_and_unguarded_service_is_unsafe() {
    let local = Local::start();
    for (more, code, judged) in [("", 0, "safe"), ("--unguarded", 1, "unsafe")] {
        let service = Service::start("notification-policy", &local, more);
        let done = service.collide(&local, &service.routes(ROUTES), &["--output", "json"]).output().unwrap();
        assert_eq!(done.status.code(), Some(code), "{}{}", stdout(&done), stderr(&done));
        let verdicts = verdicts(&done);
        assert_eq!(verdicts.len(), 3 * (Scenario::ALL.len() - 1), "all but `outside-edit`");
        for (write, scenario, verdict) in verdicts {
            let expected = match &*scenario {
                // The unguarded service accepts a valid write too, which serves as the control case.
                "proper" => "safe",
                scenario if is_played(&write, scenario) => judged,
                _ => "skipped",
            };
            assert_eq!(verdict, expected, "{write}: {scenario}");
        }
    }
}

#[tokio::test]
async fn only_the_guarded_service_rejects_another_operations_approval() {
    let local = Local::start();
    let file = local.cluster_json();
    let token = file["tokens"]["orchestrator"].as_str().unwrap();
    let approving = Approving::new(local.dir(), "delete");
    let statement = foreign_approval(local.dir(), &file["cluster"]);
    for (more, judged) in [("", Verdict::Safe), ("--unguarded", Verdict::Unsafe)] {
        let service = Service::start("notification-policy", &local, more);
        let nodes = local.ready.split(',');
        let client = Client::builder().nodes(nodes).token(token).transport(Arc::new(approving.clone()));
        let routes = fs::read_to_string(service.routes(ROUTES)).unwrap().parse().unwrap();
        let kit = Kit::new(client.build().unwrap(), service.url.parse().unwrap(), routes);
        let kit = kit.with_foreign_approval(statement.clone());
        let report = kit.run(&[Scenario::OtherApproval], |_| {}).await.unwrap();
        let verdicts: Vec<Verdict> = report.outcomes.iter().map(|outcome| outcome.verdict).collect();
        assert_eq!(verdicts, [Verdict::Skipped, Verdict::Skipped, judged], "{report}");
    }
}

#[test]
fn only_the_guarded_service_passes_the_gate() {
    let local = Local::start();
    for (more, code, said) in
        [("", 0, "ready for a wider rollout: yes"), ("--unguarded", 1, "ready for a wider rollout: no")]
    {
        let service = Service::start("notification-policy", &local, more);
        let junit = service.script("report.xml");
        let gate = ["--gate", "--junit", junit.to_str().unwrap()];
        let done = service.collide(&local, &service.routes(ROUTES), &gate).output().unwrap();
        let shown = stdout(&done);
        assert_eq!(done.status.code(), Some(code), "{shown}{}", stderr(&done));
        assert!(shown.contains(said), "{shown}");
        assert!(shown.contains("A: PUT /v1/notification-policies/collide-"), "{shown}");
        assert!(!shown.contains("eyJ"), "a grant is shown: {shown}");
        let report = fs::read_to_string(junit).unwrap();
        assert_eq!(report.matches("<testcase ").count(), 6, "{report}");
        let failures = report.matches("<failure type=\"unsafe\"").count();
        assert_eq!(failures, if code == 0 { 0 } else { 2 }, "{report}");
    }
}

#[test]
fn invalid_route_description_reports_the_error_location() {
    let local = Local::start();
    let service = Service::start("notification-policy", &local, "--unguarded");
    let routes = service.routes(ROUTES);
    fs::write(&routes, "resource: a/b\nread: { path: /a }\nwrites: []\nworkers: {}\n").unwrap();
    let done = service.collide(&local, &routes, &[]).output().unwrap();
    assert_eq!(done.status.code(), Some(1));
    assert!(stderr(&done).contains("workers") && stderr(&done).contains("line 4"), "{}", stderr(&done));
}

#[test]
fn unguarded_writes_are_listed_first() {
    let local = Local::start();
    let service = Service::start("notification-policy", &local, "");
    let discovery = service.ask("GET", "/.well-known/ringfence-guard", &[], "").body.to_string();
    fs::write(service.script("guard.json"), discovery).unwrap();
    // A hand-written OpenAPI document with one additional path.
    let openapi = "
openapi: 3.1.0
paths:
  /v1/notification-policies/{policy}: { get: {}, put: {}, patch: {}, delete: {} }
  /v1/notification-policies: { get: {}, post: { summary: Copies one under a new name } }
";
    fs::write(service.script("openapi.yaml"), openapi).unwrap();
    let report = |more: &[&str]| {
        let command = ["adoption", "openapi.yaml", "--discovery", "guard.json"];
        ringfence().current_dir(service.script("")).args(command).args(more).output().unwrap()
    };
    let output = report(&[]);
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
    let text = stdout(&output);
    let words: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(words[1], ["unguarded", "POST", "/v1/notification-policies", "-", "-", "-"]);
    let path = "/v1/notification-policies/{policy}";
    assert_eq!(
        words[2],
        ["guarded", "DELETE", path, "notification-policy/{id}", "reread", "86400000"],
        "{text}"
    );
    assert!(text.ends_with("1 of 4 writes are not guarded\n"), "{text}");

    let excepted = report(&["--except", "POST /v1/notification-policies", "--output", "json"]);
    assert_eq!(excepted.status.code(), Some(0), "{}", stderr(&excepted));
    let report: Value = serde_json::from_slice(&excepted.stdout).unwrap();
    assert_eq!(report["writes"][0]["standing"], "excepted");
}

/// Runs the commands of the collide guide in order, with its route description.
#[test]
fn documented_commands_work() {
    let local = Local::start();
    let service = Service::start("notification-policy", &local, "");
    let text = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides/collide.md")).unwrap();
    let blocks = |kind: &str| -> Vec<String> {
        let begin = format!("```{kind}\n");
        text.split(&begin).skip(1).map(|rest| rest.split("```").next().unwrap().to_owned()).collect()
    };
    fs::write(service.script("routes.yaml"), &blocks("yaml")[0]).unwrap();
    // Commands find only a private directory, as `up` creates it.
    fs::set_permissions(local.dir(), std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
    std::os::unix::fs::symlink(local.dir(), service.script("ringfence-data")).unwrap();
    let commands = blocks("sh").concat().replace("http://127.0.0.1:8080", &service.url);
    assert_eq!(commands.matches("ringfence collide").count(), 3);
    let program = Path::new(env!("CARGO_BIN_EXE_ringfence"));
    let path = format!("{}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let done = Command::new("sh")
        .args(["-e", "-c", &commands])
        .current_dir(service.script(""))
        .env("PATH", path)
        .output()
        .unwrap();
    assert!(done.status.success(), "{}{}", stdout(&done), stderr(&done));
    assert!(stdout(&done).contains("ready for a wider rollout: yes"));
}
