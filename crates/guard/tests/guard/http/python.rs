//! The Python example service, which gets the same rejections from the guard's SQL functions.
use super::target::Served;
use crate::{
    cluster::Cluster,
    server::{connect, dsn, fresh_database},
};
use ringfence_guard::{
    Command as GuardCommand,
    postgres::migrate,
    protocol::{
        Mode, OperationId,
        claims::{APPROVAL_TYPE, ApprovalClaims},
    },
};
use serde_json::json;
use std::{
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// The service process, killed on drop.
struct Service(Child);

impl Drop for Service {
    fn drop(&mut self) {
        self.0.kill().unwrap_or_default();
        self.0.wait().map(drop).unwrap_or_default();
    }
}

/// The interpreter with the packages of the example, which `scripts/test` prepares.
fn python() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let python = root.join("target/python/bin/python");
    assert!(python.is_file(), "there is no {}: scripts/test makes it", python.display());
    python
}

const DIGEST: &str = "sha256:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";

#[tokio::test]
async fn a_service_in_python_is_guarded_by_the_functions_in_its_database() {
    let config = fresh_database().await;
    let mut db = connect(&config).await.unwrap();
    migrate(&mut db).await.unwrap();
    let cluster = Cluster::new();
    let directory = tempfile::tempdir().unwrap();
    let jwks = directory.path().join("jwks.json");
    std::fs::write(&jwks, serde_json::to_vec(&cluster.jwks()).unwrap()).unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/python/releases.py");
    let mut command = Command::new(python());
    command.arg(script).arg("--database").arg(dsn(&config)).arg("--jwks").arg(&jwks).stdout(Stdio::piped());
    let mut service = Service(command.spawn().unwrap());
    let mut line = String::new();
    BufReader::new(service.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let address = line.trim().strip_prefix("listening http://").expect("the service starts").parse().unwrap();
    let service = (Served::at(address), service);
    db.batch_execute("INSERT INTO releases VALUES ('prod-eu', 41, 'none')").await.unwrap();

    let mut claims = cluster.claims(5, &[("release/prod-eu", Mode::Exclusive)]);
    // The database uses its own clock.
    claims.exp = u64::from(u32::MAX);
    let grant = cluster.sign(&claims);
    claims.fence = ringfence_guard::protocol::Fence::new(6).unwrap();
    let newer = cluster.sign(&claims);
    let body = format!(r#"{{"artifact": "{DIGEST}"}}"#);
    let (tag, other) = (("if-match", "\"41\""), body.replace("9f", "00"));
    let one = ("idempotency-key", "dep-118");
    let with = |grant| ("ringfence-grant", grant);
    for (headers, body, status, error) in [
        (vec![tag, one], &body, 428, "precondition_required"),
        (vec![with("nonsense"), tag, one], &body, 401, "unauthenticated"),
        (vec![with(&*grant), tag], &body, 400, "idempotency_key_missing"),
        (vec![with(&*grant), one], &body, 428, "precondition_required"),
        (vec![with(&*grant), tag, one], &r#"{"artifact": "#.to_owned(), 400, "malformed_json"),
        (vec![with(&*grant), tag, one], &r#"{"artifact": "latest"}"#.to_owned(), 422, "mutable_reference"),
        (vec![with(&*grant), ("if-match", "\"40\""), one], &body, 412, "stale_version"),
        (vec![with(&*grant), tag, one], &body, 200, ""),
        (vec![with(&*grant), tag, ("idempotency-key", "\"dep-118\"")], &body, 200, ""),
        (vec![with(&*grant), tag, one], &other, 422, "fingerprint_conflict"),
        (vec![with(&*newer), tag, ("idempotency-key", "dep-119")], &other, 412, "stale_version"),
        (
            vec![with(&*grant), ("if-match", "\"42\""), ("idempotency-key", "dep-120")],
            &other,
            409,
            "stale_fence",
        ),
    ] {
        let reply = service.0.send("PUT", "/v1/releases/prod-eu", &headers, body).await;
        assert_eq!((reply.status, reply.error()), (status, error), "{headers:?} {reply:?}");
        // Only the artifact was written through the guard after version 41.
        let since = reply.body["changed_fields"].as_array().map(Vec::len);
        assert_eq!(since, (status == 412).then_some(usize::from(headers.contains(&tag))), "{reply:?}");
        if status == 200 {
            let replayed = if headers[2] == one { "false" } else { "true" };
            assert_eq!((reply.header("etag"), reply.header("idempotency-replayed")), ("\"42\"", replayed));
        }
    }
    creates_with_an_approval(&service.0, &cluster).await;
    let row = db.query_one("SELECT version, artifact FROM releases WHERE id = 'prod-eu'", &[]).await.unwrap();
    // Simulate an interactive session that holds the row lock.
    db.batch_execute("BEGIN; SELECT FROM releases FOR UPDATE").await.unwrap();
    let headers = [with(&*newer), ("if-match", "\"42\""), ("idempotency-key", "dep-121")];
    let busy = service.0.send("PUT", "/v1/releases/prod-eu", &headers, &other).await;
    assert_eq!((busy.status, busy.error(), &busy.body["retryable"]), (503, "busy", &true.into()));
    assert_eq!((row.get::<_, i64>(0), row.get::<_, &str>(1)), (42, DIGEST));
}

/// Creates a new release that requires approval.
async fn creates_with_an_approval(service: &Served, cluster: &Cluster) {
    let mut claims = cluster.claims(7, &[("release/us", Mode::Exclusive)]);
    (claims.exp, claims.scopes[0].apr) = (u64::from(u32::MAX), vec!["deploy".parse().unwrap()]);
    let grant = cluster.sign(&claims);
    let command = GuardCommand::new("release/us", "deploy", &json!({"artifact": DIGEST})).unwrap();
    let approval = ApprovalClaims {
        iss: cluster.id,
        tenant: "default".parse().unwrap(),
        operation: OperationId::from_bits(7),
        key: "first".to_owned(),
        fingerprint: command.fingerprint(&"default".parse().unwrap()),
        expected_version: None,
        resource: "release/us".parse().unwrap(),
        action: "deploy".parse().unwrap(),
        requested_by: claims.principal.clone(),
        approved_by: "approver:ana".parse().unwrap(),
        exp: claims.exp,
    };
    let approval = cluster.signer.sign(APPROVAL_TYPE, &approval).unwrap();
    let body = format!(r#"{{"artifact": "{DIGEST}"}}"#);
    let mut headers =
        vec![("ringfence-grant", &*grant), ("if-none-match", "*"), ("idempotency-key", "first")];
    let unasked = service.send("PUT", "/v1/releases/us", &headers, &body).await;
    assert_eq!((unasked.status, unasked.error()), (409, "approval_required"));
    assert_eq!(service.send("GET", "/v1/releases/us", &[], "").await.status, 404);
    headers.push(("ringfence-approval", &approval));
    let made = service.send("PUT", "/v1/releases/us", &headers, &body).await;
    assert_eq!((made.status, made.header("etag")), (200, "\"1\""), "{made:?}");
    let read = service.send("GET", "/v1/releases/us", &[], "").await;
    assert_eq!((read.status, read.header("etag"), &read.body["artifact"]), (200, "\"1\"", &DIGEST.into()));
}
