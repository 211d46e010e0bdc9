use super::{Preset, git::errors as git, github::errors as github, s3::aws_chunked::Decoder};
use crate::{Config, request::Call};
use http::{HeaderMap, Request};
use http_body_util::BodyExt;
use ringfence_protocol::gateway::AttemptOutcome::{Failed, Succeeded, Unknown};
use ringfence_protocol::{
    Problem,
    api::{Policies, PolicyRule},
};

const OLD: &str = "1111111111111111111111111111111111111111";
const ZERO: &str = "0000000000000000000000000000000000000000";

fn config(preset: Preset, options: &str) -> Config {
    let text = format!(
        "listen = '127.0.0.1:0'\n[upstreams.u]\npreset = '{preset}'\nurl = 'http://up.test'\n{options}"
    );
    Config::from_toml(&text, "".as_ref()).unwrap()
}

/// Returns the action, or `read`, and the resources; or the error code.
fn plan(config: &Config, line: &str, content_type: &str, body: &[u8]) -> String {
    let (method, target) = line.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(target).header("host", "up.test");
    let head = request.header("content-type", content_type).body(()).unwrap().into_parts().0;
    match Call::parse(config, &head, body.to_vec().into()) {
        Ok(call) => {
            let action = if call.is_operation() { call.action().as_str() } else { "read" };
            let start = format!("{action} {}", call.resource().unwrap());
            call.further_resources().0.iter().fold(start, |text, other| format!("{text} {other}"))
        }
        Err(problem) => problem.error.to_string(),
    }
}

fn check(preset: Preset, content_type: &str, cases: &[(&str, &str, &str)]) {
    let config = config(preset, "");
    for (line, body, expected) in cases {
        assert_eq!(plan(&config, line, content_type, body.as_bytes()), *expected, "{line} {body}");
    }
}

fn packets(lines: &[&str]) -> String {
    lines.iter().fold(String::new(), |text, line| format!("{text}{:04x}{line}", line.len() + 4)) + "0000"
}

#[test]
fn every_preset_loads() {
    for preset in Preset::ALL {
        assert!(config(preset, "").warnings().is_empty());
    }
}

#[test]
fn s3_tells_objects_from_their_uploads_and_listings() {
    let batch = "<Delete><Object><Key>a&amp;b</Key></Object><Object><Key>c/d</Key></Object></Delete>";
    check(
        Preset::S3,
        "application/xml",
        &[
            ("GET /b?prefix=a/b", "", "read u/b/a"),
            ("GET /b?prefix=a", "", "read u/b"),
            ("GET /b?prefix=a/&acl", "", "invalid_field"),
            ("PUT /b/", "", "create_bucket u/b"),
            ("PUT /b/k?uploadId=1&partNumber=1", "", "read u/b/k"),
            ("PUT /b/k?uploadId=&partNumber=1", "", "invalid_field"),
            ("PUT /b/k?uploadId=1", "", "invalid_field"),
            ("DELETE /b/k?uploadId=", "", "invalid_field"),
            ("DELETE /b?other", "", "invalid_field"),
            ("POST /b/k?uploadId=1", "", "put u/b/k"),
            ("POST /b?delete", batch, "delete u/b/a~26b u/b/c/d"),
            ("POST /b?delete", "<Delete><Key>a<!-- -->/../b</Key></Delete>", "invalid_field"),
            ("POST /b?delete", &"<a>".repeat(100_000), "invalid_field"),
            ("POST /b", "", "not_found"),
        ],
    );
}

#[test]
fn a_push_names_every_ref_or_is_rejected() {
    let (first, second) =
        (format!("{OLD} {ZERO} refs/heads/a\0 report-status"), format!("{ZERO} {OLD} refs/tags/b\n"));
    let push = packets(&[&format!("shallow {OLD}"), &first, &second]);
    let line = "POST /Acme/App.git/git-receive-pack";
    check(
        Preset::Git,
        "application/x-git-receive-pack-request",
        &[
            ("GET /acme/app/info/refs?service=git-upload-pack", "", "read u/acme/app"),
            (line, "0000", "read u/acme/app"),
            (line, &push, "push u/acme/app/refs/heads/a u/acme/app/refs/tags/b"),
            (line, &push[..push.len() - 4], "invalid_field"),
            (line, &packets(&[&format!("{OLD} {OLD} refs/heads/a/../../b")]), "invalid_resource"),
            (line, &packets(&["push-cert\0"]), "invalid_field"),
        ],
    );
    let narrowed = config(Preset::Git, "actions = ['read']");
    assert_eq!(plan(&narrowed, line, "", push.as_bytes()), "forbidden");
    assert_eq!(git::outcome(&crate::syntax::git::rejection(push.as_bytes(), "no").unwrap()), Failed);
}

#[test]
fn the_report_of_a_push_decides_its_outcome() {
    for (lines, outcome) in [
        (&["unpack ok\n", "ok refs/a\n", "ng refs/b why\n"][..], Succeeded),
        (&["unpack ok\n", "ng refs/b why\n"], Failed),
        (&["unpack ok\n"], Unknown),
    ] {
        let report = packets(lines);
        let banded =
            packets(&["\x02ok progress", &format!("\x01{}", &report[..9]), &format!("\x01{}", &report[9..])]);
        assert_eq!([report, banded].map(|body| git::outcome(body.as_bytes())), [outcome; 2]);
    }
}

#[test]
fn kubernetes_objects_have_one_id() {
    let (named, web) = (r#"{"metadata": {"name": "a"}}"#, "u/n/deployments.apps/web");
    check(
        Preset::Kubernetes,
        "application/json",
        &[
            ("GET /apis/apps/v1", "", "read u"),
            ("GET /api/v1/secrets", "", "read u/_cluster/secrets"),
            ("GET /api/v1/watch/namespaces/n/pods", "", "read u/n/pods"),
            ("PATCH /apis/apps/v1beta1/namespaces/n/deployments/web/scale", "{}", &format!("patch {web}")),
            ("PUT /apis/apps/v1/namespaces/n/deployments/web?dryRun=All", "{}", &format!("read {web}")),
            ("DELETE /api/v1/namespaces/n/pods/a?dryRun=All", "{}", "delete u/n/pods/a"),
            ("DELETE /api/v1/namespaces/n/pods/a", r#"{"dryRun": ["All"]}"#, "read u/n/pods/a"),
            ("POST /api/v1/namespaces/n/pods", named, "create u/n/pods/a"),
            ("POST /api/v1/namespaces/n/pods", "{}", "create u/n/pods"),
            ("GET /api/v1/namespaces/n/pods/a/proxy/x", "", "forbidden"),
        ],
    );
    let (config, protobuf) = (config(Preset::Kubernetes, ""), "application/vnd.kubernetes.protobuf");
    // The later of two `metadata` messages wins.
    let body = b"k8s\0\x12\x0a\x0a\x03\x0a\x01a\x0a\x03\x0a\x01b";
    assert_eq!(plan(&config, "POST /api/v1/namespaces/n/pods", protobuf, body), "create u/n/pods/b");
    assert_eq!(plan(&config, "POST /api/v1/namespaces/n/pods", protobuf, &body[..9]), "invalid_field");
}

#[test]
fn github_objects_have_one_id() {
    let mutation = r#"{"query": "query A { viewer { id } } mutation B { x: closeIssue(input: {}) { id } }"}"#;
    check(
        Preset::Github,
        "application/json",
        &[
            ("PATCH /api/v3/repos/Acme/App/pulls/07", "{}", "update u/acme/app/issues/7"),
            ("PUT /repos/a/b/pulls/7/merge", "{}", "merge u/a/b/issues/7"),
            (
                "PUT /repos/a/b/contents/Docs/A",
                r#"{"branch": "X/y"}"#,
                "update u/a/b/contents/Docs/A u/a/b/refs/heads/X/y",
            ),
            ("PUT /repos/a/b/contents/A", "{}", "update u/a/b/contents/A u/a/b/refs/heads"),
            (
                "POST /repos/a/b/branches/x/rename",
                r#"{"new_name": "y"}"#,
                "create u/a/b/refs/heads/x u/a/b/refs/heads/y",
            ),
            ("PATCH /repositories/1/issues/7", "{}", "not_found"),
            ("POST /graphql", r#"{"query": "{ mutation: viewer { id } }"}"#, "read u/_graphql/query"),
            ("POST /graphql", mutation, "mutate u/_graphql/closeIssue"),
            ("POST /graphql", r#"{"query": "mutation { ...F }"}"#, "invalid_field"),
            ("POST /graphql", &format!(r#"{{"query": "{}"}}"#, "{a".repeat(100_000)), "invalid_field"),
        ],
    );
    assert_eq!(github::outcome(br#"{"data": {"a": null}, "errors": [{"type": "NOT_FOUND"}]}"#), Failed);
    assert_eq!(github::outcome(br#"{"data": null, "errors": [{"message": "timeout"}]}"#), Unknown);
}

#[test]
fn every_path_of_a_stripe_refund_is_one() {
    check(
        Preset::Stripe,
        "application/x-www-form-urlencoded",
        &[
            ("POST /v1//refunds/", "amount=1", "refund u/refunds"),
            ("POST /v1/charges/ch_1/refund", "", "refund u/refunds"),
            ("POST /v1/refunds?amount=1", "", "invalid_field"),
            ("POST /v1/checkout/sessions", "", "create u/checkout/sessions"),
            ("POST /v1/payment_intents/pi_1/capture", "", "update u/payment_intents/pi_1"),
        ],
    );
}

#[test]
fn aws_chunked_is_decoded_however_it_arrives() {
    let body = b"3;chunk-signature=a\r\na\r\n\r\n1\r\nb\r\n0\r\nx-amz-checksum-crc32:c\r\n\r\n";
    let decode = |body: &[u8], chunk_bytes| {
        let pairs = [
            ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
            ("content-encoding", "gzip,aws-chunked"),
            ("x-amz-trailer", "x-amz-checksum-crc32"),
        ];
        let mut headers =
            HeaderMap::from_iter(pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())));
        let mut decoder = Decoder::of(&headers).unwrap();
        let content: Vec<_> =
            body.chunks(chunk_bytes).flat_map(|chunk| decoder.push(chunk).unwrap()).collect();
        decoder.finish(&mut headers).ok().map(|()| (content, headers))
    };
    for chunk_bytes in 1..body.len() {
        let (content, headers) = decode(body, chunk_bytes).unwrap();
        assert_eq!(content, b"a\r\nb");
        assert_eq!(headers.len(), 2);
        assert!(headers["content-encoding"] == "gzip" && headers["x-amz-checksum-crc32"] == "c");
    }
    assert!((0..body.len() - 2).all(|length| decode(&body[..length], 7).is_none()));
}

#[test]
fn tables_load_and_starter_policies_get_no_warning() {
    for preset in Preset::ALL {
        assert_eq!(preset.effects().is_empty(), preset.description().effects.is_empty());
        let policies: Policies =
            serde_json::from_str(&ringfence_input::yaml::to_json(&preset.starter_policy("up")).unwrap())
                .unwrap();
        assert!(policies.rules.iter().any(PolicyRule::holds_writes), "{preset}");
        for rule in &policies.rules {
            assert_eq!(preset.rule_warnings(rule), [""; 0], "{preset}: {}", rule.scope);
        }
    }
}

#[tokio::test]
async fn each_client_gets_the_detail_in_its_own_format() {
    for (name, value, expected) in [
        ("user-agent", "Stripe/v1 PythonBindings/12.0.0", r#"{"error":{"#),
        ("user-agent", "kubectl/v1.34.0 (linux/amd64) kubernetes/f28b4c9", r#""kind":"Status""#),
        (
            "authorization",
            "AWS4-HMAC-SHA256 Credential=a/20240101/eu/s3/aws4_request",
            "advice &lt;</Message>",
        ),
        ("user-agent", "git/2.47.3", "invalid_field: advice <\n"),
        ("user-agent", "curl/8.0", r#""detail":"advice <""#),
    ] {
        let (head, ()) = Request::builder().header(name, value).body(()).unwrap().into_parts();
        let mut response = crate::response::problem(&Problem::invalid_field("field", "advice <"));
        crate::error_format(None, &head).into_iter().for_each(|format| format.apply(&mut response));
        let body =
            String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().into()).unwrap();
        assert!(body.contains(expected) && body.contains("advice"), "{body}");
    }
}
