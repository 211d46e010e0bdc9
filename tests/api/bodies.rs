//! Request validation.
use crate::{
    http::raw,
    world::{World, lease_spec},
};
use hyper::Method;
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};

#[tokio::test]
async fn each_body_error_has_its_own_code_and_names_the_field() {
    let world = World::start().await;
    let run = world.run().await;
    for (body, code, field) in [
        ("", ErrorCode::MalformedJson, None),
        ("{", ErrorCode::MalformedJson, None),
        ("[]", ErrorCode::MalformedJson, None),
        ("{}{}", ErrorCode::MalformedJson, None),
        (r#"{"write_set":[],"ttl_sm":1}"#, ErrorCode::UnknownField, Some("ttl_sm")),
        (
            r#"{"write_set":[],"break_glass":{"reason":"x","by":"me"}}"#,
            ErrorCode::UnknownField,
            Some("break_glass.by"),
        ),
        (r#"{"write_set":[],"write_set":[]}"#, ErrorCode::DuplicateField, Some("write_set")),
        (r#"{"write_set":[],"ttl_ms":"1"}"#, ErrorCode::InvalidField, Some("ttl_ms")),
        (r#"{"write_set":[],"run":"run_x"}"#, ErrorCode::InvalidField, Some("run")),
        (
            r#"{"write_set":[{"scope":"a//b","mode":"shared"}]}"#,
            ErrorCode::InvalidResource,
            Some("write_set[0].scope"),
        ),
        ("{}", ErrorCode::InvalidField, Some("write_set")),
    ] {
        let ask = world.ask(Method::POST, "/v1/leases").by(&run.token).body("application/json", body);
        let problem = ask.send().await.refused(code);
        assert_eq!(problem.get("field").and_then(Value::as_str), field, "{body}");
    }
}

#[tokio::test]
async fn unsupported_content_type_is_rejected() {
    let world = World::start().await;
    let run = world.run().await;
    let ask = |content_type: &str| {
        let body = lease_spec("a/b").to_string();
        world.ask(Method::POST, "/v1/leases").by(&run.token).body(content_type, body)
    };
    for bad in ["text/plain", "application/x-www-form-urlencoded", "application/json; charset=latin1"] {
        ask(bad).send().await.refused(ErrorCode::UnsupportedMediaType);
    }
    ask("application/json; charset=utf-8").send().await.done(201);
}

#[tokio::test]
async fn oversized_body_is_rejected_with_any_framing() {
    let world = World::start().await;
    let run = world.run().await;
    let large = format!("{}{}", lease_spec("a/b"), " ".repeat(256 * 1024));
    let ask = world.ask(Method::POST, "/v1/leases").by(&run.token).body("application/json", large.clone());
    ask.send().await.refused(ErrorCode::BodyTooLarge);

    let chunk = format!("{:x}\r\n{}\r\n", 64 * 1024, " ".repeat(64 * 1024));
    let chunked = format!(
        "POST /v1/leases HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\nconnection: close\r\n\
         content-type: application/json\r\ntransfer-encoding: chunked\r\n\r\n{}0\r\n\r\n",
        run.token,
        chunk.repeat(5)
    );
    let response = raw(world.address(0), chunked.as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 413") && response.contains("body_too_large"), "{response}");
}

#[tokio::test]
async fn oversized_headers_are_rejected() {
    let world = World::start().await;
    let run = world.run().await;
    let large = world.get("/v1/leases").by(&run.token).header("x-large", &"a".repeat(17 * 1024));
    large.send().await.refused(ErrorCode::HeadersTooLarge);
    let long = world.get(&format!("/v1/leases?cursor={}", "a".repeat(9 * 1024))).by(&run.token);
    long.send().await.refused(ErrorCode::HeadersTooLarge);
}

#[tokio::test]
async fn authorization_precedes_body_validation() {
    let world = World::start().await;
    let ask = || world.ask(Method::POST, "/v1/runs").body("text/plain", "{");
    ask().send().await.refused(ErrorCode::Unauthenticated);
    ask().by(&world.target).send().await.refused(ErrorCode::Forbidden);
    ask().by(&world.orchestrator).send().await.refused(ErrorCode::UnsupportedMediaType);
}

#[tokio::test]
async fn unknown_query_parameter_is_named_in_the_error() {
    let world = World::start().await;
    let run = world.run().await;
    for (path, field) in [
        ("/v1/leases?stat=held", "stat"),
        ("/v1/leases?state=hold", "state"),
        ("/v1/leases?state=held&state=held", "state"),
        ("/v1/runs?limit=0", "limit"),
        ("/v1/runs?cursor=%20", "cursor"),
        ("/v1/runs?consistency=strong", "consistency"),
        ("/v1/cluster?consistency=stale", "consistency"),
    ] {
        let problem = world.get(path).by(&run.token).send().await.refused(ErrorCode::InvalidField);
        assert_eq!(problem["field"], field, "{path}");
    }
    let scope = world.get("/v1/leases?scope=a//b").by(&run.token).send().await;
    scope.refused(ErrorCode::InvalidResource);
    let write = world.post("/v1/leases?dry_run=true", &lease_spec("a/b")).by(&run.token).send().await;
    assert_eq!(write.refused(ErrorCode::InvalidField)["field"], "dry_run");
}

#[tokio::test]
async fn unknown_path_is_404_and_wrong_method_lists_allowed_methods() {
    let world = World::start().await;
    let by = &world.orchestrator;
    for path in [
        "/",
        "/v2/leases",
        "/v1/nothing",
        "/v1/runs/run_x",
        "/v1/runs/run_01JD5ZJ5H6S9W3V4R0K2M8N7QX",
        "/v1/leases/lse_01JD5ZJ5H6S9W3V4R0K2M8N7QX",
        "/v1/leases/run_01JD5ZJ5H6S9W3V4R0K2M8N7QX",
        "/v1/runs/",
        "/v1/resources/",
    ] {
        world.get(path).by(by).send().await.refused(ErrorCode::NotFound);
    }
    let heartbeat = world.post("/v1/runs/run_01JD5ZJ5H6S9W3V4R0K2M8N7QX/heartbeat", &json!({})).by(by);
    heartbeat.send().await.refused(ErrorCode::NotFound);
    for (method, path, allowed) in
        [(Method::PUT, "/v1/leases", ["GET", "POST"]), (Method::PATCH, "/v1/tokens/x", ["DELETE", "DELETE"])]
    {
        let reply = world.ask(method, path).by(by).send().await;
        let allow = reply.header("allow").unwrap().to_owned();
        assert!(allowed.iter().all(|method| allow.contains(method)), "{allow}");
        reply.refused(ErrorCode::MethodNotAllowed);
    }
}

#[tokio::test]
async fn request_id_is_echoed_or_generated() {
    let world = World::start().await;
    let kept = world.get("/healthz").header("x-request-id", "trace-7").send().await;
    assert_eq!(kept.header("x-request-id"), Some("trace-7"));
    for unusable in ["a b", "", &"x".repeat(129)] {
        let reply = world.get("/healthz").header("x-request-id", unusable).send().await;
        assert!(reply.header("x-request-id").unwrap().starts_with("req_"), "{unusable}");
    }
    let refused = world.get("/v1/runs").header("x-request-id", "trace-8").send().await;
    assert_eq!(refused.refused(ErrorCode::Unauthenticated)["request_id"], "trace-8");
}

#[tokio::test]
async fn stalled_body_times_out_within_five_seconds() {
    let world = World::start().await;
    let run = world.run().await;
    let stalled = format!(
        "POST /v1/leases HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: 100\r\n\r\n{{",
        run.token
    );
    // The node runs in this process. A stall delays both, and counts as only one of these short sleeps.
    let five_seconds = async {
        for _ in 0..50 {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    let response = tokio::select! {
        biased;
        response = raw(world.address(0), stalled.as_bytes()) => response,
        () = five_seconds => panic!("no response within five seconds"),
    };
    assert!(response.starts_with("HTTP/1.1 503") && response.contains(r#""applied":"no""#), "{response}");
}
