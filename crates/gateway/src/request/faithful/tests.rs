use super::path::resource_id;
use crate::{Config, request::Call};
use http::Request;
use ringfence_protocol::Problem;
use std::sync::LazyLock;

const ROUTES: &str = r#"
listen = "127.0.0.1:0"
[upstreams.api]
mode = "transparent"
url = "http://127.0.0.1:1"
headers = ["x-amz-*"]
ignore_headers = ["x-noise-*"]
routes = [
  { method = "PUT", path = "/files/{*name}", resource = "files/all/{name}", action = "write" },
  { method = "MOVE", path = "/files/{*name}", resource = "files/all/{name}", action = "write" },
  { method = "COPY", path = "/files/{*name}", resource = "files/all/{name}", action = "write" },
  { method = "PUT", path = "/items/{id}.json", resource = "items/{id}", action = "write", params.id = "integer" },
  { method = "PUT", path = "/users/{name}", resource = "users/{name}", action = "write", params.name = "lowercase" },
  { method = "POST", path = "/batch", resource = "batch/{query:list}", action = "write", also = [{ resource = "items/{/ids/*}" }] },
]
"#;

static CONFIG: LazyLock<Config> = LazyLock::new(|| Config::from_toml(ROUTES, "".as_ref()).unwrap());

fn parse(line: &str, headers: &[(&str, &str)], body: &str) -> Result<Call<'static>, Problem> {
    let (method, target) = line.split_once(' ').unwrap();
    let request =
        Request::builder().method(method).uri(format!("/api{target}")).header("host", "gateway.test");
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    Call::parse(&CONFIG, &request.body(()).unwrap().into_parts().0, body.to_owned().into())
}

/// Returns the resource, the other written ones after `+`, and the sources after `<`.
fn objects(line: &str, headers: &[(&str, &str)], body: &str) -> String {
    let objects = match parse(line, headers, body) {
        Ok(call) => call.objects.unwrap(),
        Err(problem) => {
            return format!("rejected {}", problem.field.unwrap_or_else(|| problem.error.to_string()));
        }
    };
    let others = objects.others.iter().map(|other| format!(" + {other}"));
    let sources = objects.sources.iter().map(|source| format!(" < {source}"));
    others.chain(sources).fold(objects.resource.to_string(), |text, more| text + &more)
}

#[test]
fn any_name_keeps_its_spelling_and_gets_a_resource() {
    for (target, expected) in [
        ("/files/dir/", "files/all/dir"),
        ("/files/", "files/all"),
        ("/files", "files/all"),
        ("/files/a//b", "files/all/a/b"),
        ("/files/a%2Fb", "files/all/a/b"),
        ("/files/a%2520b?x=%ff&y", "files/all/a~2520b"),
        ("/files/%ff%0a%5c", "files/all/~25FF~0a~5c"),
        ("/files/a;b", "files/all/a~3bb + files/all/a"),
        ("/items/007.json", "items/7"),
        ("/users/%C3%84B/", "users/~c3~a4b"),
    ] {
        assert_eq!(objects(&format!("PUT {target}"), &[], ""), expected);
        assert_eq!(parse(&format!("PUT {target}"), &[], "").unwrap().target, target);
    }
}

#[test]
fn a_path_that_servers_read_differently_is_rejected() {
    for target in
        ["/files/a/../b", "/files/%2e%2e/b", "/files/a%2f..%2fb", "/files/..;x/b", "/files/a%5c..%5cb"]
    {
        assert_eq!(objects(&format!("PUT {target}"), &[], ""), "rejected path", "{target}");
    }
    assert_eq!(objects("PUT /users/a%2Fadmin", &[], ""), "rejected name");
    assert_eq!(objects("PUT /files/a?_method=DELETE", &[], ""), "rejected _method");
}

#[test]
fn a_long_or_deep_name_is_shortened_below_its_parents() {
    for directories in ["d/".repeat(40), format!("{}/", "é".repeat(200)).repeat(9)] {
        let [first, second] =
            ["a", "b"].map(|name| resource_id(&format!("files/all/{directories}{name}")).unwrap());
        assert!(first != second && first.as_str().starts_with("files/all/"), "{first}");
    }
}

#[test]
fn every_named_object_is_found() {
    let to = |url| [("destination", url)];
    assert_eq!(
        objects("MOVE /files/a", &to("http://gateway.test/api/files/b"), ""),
        "files/all/a + files/all/b"
    );
    assert_eq!(objects("COPY /files/a", &to("/api/files/b%20c"), ""), "files/all/b~20c < files/all/a");
    assert_eq!(
        objects("COPY /files/a", &to("/api/files/b%3fc"), ""),
        "files/all/b~3fc + files/all/b < files/all/a"
    );
    for url in
        ["http://elsewhere.test/api/files/b", "/api/users/b", "/files/b", "//elsewhere.test/api/files/b"]
    {
        assert_eq!(objects("MOVE /files/a", &to(url), ""), "rejected destination", "{url}");
    }
    let moved =
        parse("MOVE /files/a", &[("destination", "/api/files/b"), ("if", "</api/files/a> (<urn:x>)")], "");
    let headers = moved.unwrap().headers;
    assert_eq!(headers["destination"], "http://127.0.0.1:1/files/b");
    assert_eq!(headers["if"], "<http://127.0.0.1:1/files/a> (<urn:x>)");
    let source = [("x-amz-copy-source", "files%2Fsecret?versionId=1")];
    assert_eq!(objects("PUT /files/a", &source, ""), "files/all/a < files/all/secret");
    let json = [("content-type", "application/json")];
    assert_eq!(
        objects("POST /batch?list=x", &json, r#"{"ids": [1, "b", 1]}"#),
        "batch/x + items/1 + items/b"
    );
    assert_eq!(objects("POST /batch?list=x", &json, r#"{"ids": "1"}"#), "rejected /ids/*");
    assert_eq!(objects("POST /batch?list=x&list=y", &json, r#"{"ids": []}"#), "rejected list");
    assert_eq!(objects("POST /batch?list=x", &json, r#"{"ids": [1], "ids": [2]}"#), "rejected ids");
}

#[test]
fn a_header_is_forwarded_ignored_or_rejected() {
    let sent = [
        ("range", "bytes=0-1"),
        ("if-match", "\"a\", \"b\""),
        ("x-amz-meta-a", "1"),
        ("accept-encoding", "br, gzip;q=0.5"),
        ("x-noise-level", "9"),
        ("x-request-id", "1"),
        ("authorization", "Bearer run"),
        ("x-amz-security-token", "run"),
    ];
    let headers = parse("PUT /files/a", &sent, "").unwrap().headers;
    assert_eq!(Vec::from_iter(headers.keys()), ["range", "if-match", "x-amz-meta-a", "accept-encoding"]);
    assert_eq!(headers["accept-encoding"], "gzip;q=0.5");
    for name in ["x-tenant", "cookie", "x-http-method-override", "ringfence-fence", "upgrade"] {
        assert_eq!(objects("PUT /files/a", &[(name, "1")], ""), format!("rejected {name}"));
    }
}

#[test]
fn only_an_identical_request_has_the_same_identity() {
    let identity = |headers: &[(&str, &str)], body| {
        let call =
            parse("PUT /files/a.json", &[&[("content-type", "application/json")], headers].concat(), body)
                .unwrap();
        call.identity(&call.claim("key").unwrap())
    };
    let first = identity(&[], "{}");
    assert_eq!(identity(&[("user-agent", "retry/2"), ("amz-sdk-request", "attempt=2")], "{}"), first);
    for other in [identity(&[], "{ }"), identity(&[], "not JSON"), identity(&[("x-amz-acl", "public")], "{}")]
    {
        assert_ne!(other, first);
    }
}

#[test]
fn the_cache_headers_of_a_retry_do_not_make_it_another_request() {
    let identity = |headers| {
        let call = parse("PUT /files/a", headers, "text").unwrap();
        call.identity(&call.claim("key").unwrap())
    };
    assert_eq!(identity(&[("cache-control", "no-cache"), ("pragma", "no-cache")]), identity(&[]));
    assert_ne!(identity(&[("cache-control", "no-cache")]), identity(&[]));
}
