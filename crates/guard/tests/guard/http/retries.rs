//! Retries over real HTTP: one effect per idempotency key.
use super::target::{HIGH, LOW, Target};
use ringfence_guard::protocol::Mode;
use std::sync::Arc;
use tokio::task::JoinSet;

const KEY: &str = "idempotency-key";

#[tokio::test]
async fn retry_of_a_committed_write_replays_its_response_instead_of_412() {
    let target = Target::with_policy("p").await;
    let grant = target.grant(5, "p", Mode::Exclusive);
    let headers = [("ringfence-grant", &*grant), ("if-match", "\"1\""), (KEY, "8e03978e")];
    let first = target.send("PUT", "p", &headers, LOW).await;
    assert_eq!((first.status, first.header("idempotency-replayed")), (200, "false"));
    let again = target.send("PUT", "p", &headers, LOW).await;
    assert_eq!((again.status, again.header("idempotency-replayed")), (200, "true"));
    assert_eq!(again.body, first.body);
    for name in ["etag", "content-type", "cache-control", "ringfence-version"] {
        assert_eq!(again.header(name), first.header(name), "{name}");
        assert!(!again.header(name).is_empty(), "{name}");
    }
    assert_eq!(target.state("p").await.0, "\"2\"");

    let deletion = [("ringfence-grant", &*grant), ("if-match", "\"2\""), (KEY, "gone")];
    for replayed in ["false", "true"] {
        let reply = target.send("DELETE", "p", &deletion, "").await;
        assert_eq!((reply.status, reply.header("idempotency-replayed")), (204, replayed));
    }
}

#[tokio::test]
async fn collision_prone_key_is_accepted_with_a_warning() {
    let target = Target::with_policy("p").await;
    let grant = target.grant(5, "p", Mode::Exclusive);
    for (version, key, warning) in
        [("\"1\"", "8e03978e-40d5", ""), ("\"2\"", "\"lower the severity\"", "prose")]
    {
        let headers = [("ringfence-grant", &*grant), ("if-match", version), (KEY, key)];
        let reply = target.send("PUT", "p", &headers, LOW).await;
        assert_eq!((reply.status, reply.header("ringfence-key-warning")), (200, warning), "{key}");
    }
}

#[tokio::test]
async fn a_key_belongs_to_one_command() {
    let target = Target::with_policy("p").await;
    let grant = target.grant(5, "p", Mode::Exclusive);
    let headers = [("ringfence-grant", &*grant), ("if-match", "\"1\""), (KEY, "one")];
    assert_eq!(target.send("PUT", "p", &headers, LOW).await.status, 200);
    for (method, body) in [("PUT", HIGH), ("PATCH", LOW), ("DELETE", "")] {
        let reply = target.send(method, "p", &headers, body).await;
        assert_eq!((reply.status, reply.error()), (422, "fingerprint_conflict"), "{method}");
        assert_eq!(reply.body["state"], "succeeded");
    }
    // A different JSON encoding is still the same command.
    let spelled = r#" { "severity": "\u006cow", "destinations": [ "ops" ] } "#;
    let reply = target.send("PUT", "p", &headers, spelled).await;
    assert_eq!((reply.status, reply.header("idempotency-replayed")), (200, "true"));
    assert_eq!(target.state("p").await, ("\"2\"".to_owned(), "low".to_owned()));
}

#[tokio::test]
async fn missing_or_malformed_key_is_rejected_and_quotes_are_optional() {
    let target = Target::with_policy("p").await;
    let grant = target.grant(5, "p", Mode::Exclusive);
    let base = [("ringfence-grant", &*grant), ("if-match", "\"1\""), ("content-type", "application/json")];
    let (long, longest) = ("a".repeat(256), "a".repeat(255));
    for (keys, status, error) in [
        (vec![], 400, "idempotency_key_missing"),
        (vec![""], 400, "idempotency_key_invalid"),
        (vec![&*long], 400, "idempotency_key_invalid"),
        (vec!["a\tb"], 400, "idempotency_key_invalid"),
        (vec!["k1", "k2"], 400, "idempotency_key_invalid"),
        (vec!["k1", "k1"], 400, "idempotency_key_invalid"),
        (vec![&*longest], 200, ""),
        (vec!["\"k1\""], 412, "stale_version"),
    ] {
        let mut headers = base.to_vec();
        headers.extend(keys.iter().map(|key| (KEY, *key)));
        let reply = target.raw("PUT", "p", &headers, LOW).await;
        assert_eq!((reply.status, reply.error()), (status, error), "{keys:?}");
    }
    let at_2 = |key| [base[0], base[2], ("if-match", "\"2\""), (KEY, key)];
    let quoted = target.raw("PUT", "p", &at_2("\"k1\""), HIGH).await;
    let bare = target.raw("PUT", "p", &at_2("k1"), HIGH).await;
    assert_eq!((quoted.status, bare.status), (200, 200));
    assert_eq!(
        (quoted.header("idempotency-replayed"), bare.header("idempotency-replayed")),
        ("false", "true")
    );
}

/// A rejection does not consume the key, so both corrected and identical retries are checked again.
#[tokio::test]
async fn rejected_request_can_be_retried_with_its_key() {
    let target = Target::with_policy("p").await;
    let grant = target.grant(5, "p", Mode::Exclusive);
    let with = |tag| [("ringfence-grant", &*grant), ("if-match", tag), (KEY, "one")];
    assert_eq!(target.send("PUT", "p", &with("\"9\""), LOW).await.status, 412);
    assert_eq!(target.send("PUT", "p", &with("\"9\""), HIGH).await.status, 412);
    let reevaluated = target.send("PUT", "p", &with("\"1\""), LOW).await;
    assert_eq!((reevaluated.status, reevaluated.header("ringfence-outcome")), (200, "created"));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_duplicates_execute_once_and_share_the_response() {
    let target = Arc::new(Target::with_policy("p").await);
    let grant = Arc::new(target.grant(5, "p", Mode::Exclusive));
    for round in 1..=20_u64 {
        let mut sends = JoinSet::new();
        for _ in 0..16 {
            let (target, grant) = (target.clone(), grant.clone());
            sends.spawn(async move {
                let (tag, key) = (format!("\"{round}\""), format!("round-{round}"));
                let headers = [("ringfence-grant", &**grant), ("if-match", &*tag), (KEY, &*key)];
                let reply = target.send("PUT", "p", &headers, LOW).await;
                (
                    reply.status,
                    reply.header("etag").to_owned(),
                    reply.header("idempotency-replayed") == "true",
                )
            });
        }
        let replies = sends.join_all().await;
        let next = format!("\"{}\"", round + 1);
        assert!(replies.iter().all(|(status, tag, _)| (*status, tag) == (200, &next)), "{replies:?}");
        assert_eq!(replies.iter().filter(|(_, _, replayed)| !replayed).count(), 1);
    }
}

#[tokio::test]
async fn preview_reports_the_version_and_blockers() {
    let target = Target::with_policy("p").await;
    let mut claims = target.cluster.claims(5, &[("notification-policy/p", Mode::Exclusive)]);
    claims.authority = ringfence_guard::protocol::api::Authority::Propose;
    let proposal = target.cluster.sign(&claims);
    let asks = [
        ("ringfence-grant", &*proposal),
        ("ringfence-preview", "true"),
        ("content-type", "application/json"),
    ];
    let blind = target.raw("PUT", "p", &asks, LOW).await;
    assert_eq!((blind.status, &blind.body["version"]), (200, &"1".into()));
    assert_eq!(blind.body["refused"]["error"], "precondition_required");
    for (tag, refused) in [("\"1\"", None), ("\"7\"", Some("stale_version"))] {
        let headers = [asks[0], asks[1], asks[2], ("if-match", tag)];
        let reply = target.raw("PUT", "p", &headers, LOW).await;
        assert_eq!((reply.status, reply.header("ringfence-outcome")), (200, "previewed"));
        assert_eq!(reply.body["refused"]["error"].as_str(), refused);
        assert_eq!(reply.body["command"], serde_json::from_str::<serde_json::Value>(LOW).unwrap());
        assert!(reply.body["fingerprint"].as_str().unwrap().starts_with("sha256:"));
    }
    assert_eq!(target.state("p").await, ("\"1\"".to_owned(), "high".to_owned()));
    let unknown = target.raw("PUT", "p", &asks[1..], LOW).await;
    assert_eq!(unknown.status, 428, "whoever asks needs a grant");
}

/// A compressing proxy has rewritten the ETag to `"1-gzip"`.
#[tokio::test]
async fn version_header_works_when_a_proxy_rewrites_the_etag() {
    let target = Target::with_policy("p").await;
    let grant = target.grant(5, "p", Mode::Exclusive);
    let read = target.read("p").await;
    assert_eq!(read.header("ringfence-version"), "1");
    let grant = ("ringfence-grant", &*grant);
    let spoilt = ("if-match", "\"1-gzip\"");
    assert_eq!(target.send("PUT", "p", &[grant, spoilt], LOW).await.status, 412);
    for (version, status) in
        [("7", 412), ("\"7\"", 412), ("x", 400), ("", 400), ("*", 428), ("1", 200), ("\"2\"", 200)]
    {
        let reply = target.send("PUT", "p", &[grant, spoilt, ("ringfence-if-version", version)], LOW).await;
        assert_eq!(reply.status, status, "{version}");
    }
}
