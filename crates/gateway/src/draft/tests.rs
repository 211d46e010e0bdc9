use super::*;
use crate::Config;
use http::Request;
use serde_json::json;

fn drafted(mut document: Value, paths: &[&str], tags: &[&str]) -> Result<String, String> {
    document["servers"] = json!([{"url": "https://api.test"}]);
    let [paths, tags] =
        [paths, tags].map(|list| list.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>());
    draft(&document, &DraftOptions { name: "api", url: None, paths: &paths, tags: &tags })
}

fn load(document: Value) -> (String, Config) {
    let (text, directory) = (drafted(document, &[], &[]).unwrap(), tempfile::tempdir().unwrap());
    std::fs::write(directory.path().join("api.token"), "Zk3-9qLw27xVb0Rt").unwrap();
    let config = Config::from_toml(&text, directory.path()).unwrap_or_else(|error| panic!("{error}\n{text}"));
    (text, config)
}

/// Returns the kind, the action, the resource, and `creates` if the route has it.
fn plan(config: &Config, line: &str) -> String {
    let (method, path) = line.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(format!("/api{path}")).body(bytes::Bytes::new());
    let plan = crate::explain(config, request.unwrap()).unwrap();
    let words = ["kind", "action", "resource"].into_iter().filter_map(|name| plan[name].as_str());
    words.chain((plan["creates"] == true).then_some("creates")).collect::<Vec<_>>().join(" ")
}

#[test]
fn names_that_ignore_case_or_have_slashes_get_one_resource() {
    let owner = json!({"name": "owner", "in": "path", "description": "The name is not case sensitive."});
    let file = json!({"name": "file", "in": "path", "x-multi-segment": true});
    let (text, config) = load(json!({
        "paths": {
            "/repos/{owner}/{repo}/contents/{file}": {"put": {"parameters": [owner, file]}},
            "/repos/{account}/{name}/issues": {"post": {"responses": {"201": {}}}},
            "/repos/{owner}/{repo}/compare/{base}...{head}": {"get": {}},
        },
    }));
    assert_eq!(
        plan(&config, "PUT /repos/Acme/App/contents/src/Main.py"),
        "write update api/repos/acme/app/contents/src/Main.py"
    );
    assert_eq!(
        plan(&config, "POST /repos/Acme/App/issues"),
        "write create api/repos/acme/app/issues creates"
    );
    assert!(
        text.contains("# Guess: the upstream ignores the case of `repo`")
            && !text.contains("case of `owner`")
    );
    assert!(text.contains("# Write this route by hand: get"));
    assert!(config.warnings().iter().any(|warning| warning.contains("guess")));
}

#[test]
fn a_post_is_a_create_an_update_or_an_action() {
    let (_, config) = load(json!({"paths": {
        "/v1/charges": {"post": {"description": "<p>Use another API instead.</p>"}},
        "/v1/charges/{charge}": {"post": {"description": "<p>Updates the charge.</p>"}},
        "/v1/charges/{charge}/capture": {"post": {}},
        "/v1/account": {"post": {"description": "<p>Updates the account.</p>"}},
        "/Calls.json": {"post": {}},
        "/Calls/{Sid}.json": {"post": {}},
        "/jobs/{job}:cancel": {"post": {}},
    }}));
    for (line, expected) in [
        ("POST /v1/charges", "write create api/v1/charges creates"),
        ("POST /v1/charges/ch_1", "write update api/v1/charges/ch_1"),
        ("POST /v1/charges/ch_1/capture", "write capture api/v1/charges/ch_1"),
        ("POST /v1/account", "write update api/v1/account"),
        ("POST /Calls.json", "write create api/Calls creates"),
        ("POST /Calls/CA1.json", "write update api/Calls/CA1"),
        ("POST /jobs/7:cancel", "write cancel api/jobs/7"),
    ] {
        assert_eq!(plan(&config, line), expected);
    }
}

#[test]
fn a_get_with_an_effect_is_a_write() {
    let flagged = json!({"200": {"schema": {"properties": {"ok": {"type": "boolean"}}}}});
    let (text, config) = load(json!({"paths": {
        "/auth.revoke": {"get": {"description": "Revokes a token."}},
        "/views.open": {"get": {"description": "Open a view."}},
        "/conversations.members": {"get": {"description": "Retrieve members."}},
        "/chat.postMessage": {"post": {"responses": flagged}},
        "/session/logout": {"get": {}},
    }}));
    assert_eq!(plan(&config, "GET /auth.revoke"), "write revoke api/auth");
    assert_eq!(plan(&config, "GET /views.open"), "write open api/views");
    assert_eq!(plan(&config, "GET /session/logout"), "write logout api/session/logout");
    assert_eq!(plan(&config, "GET /conversations.members"), "read api/conversations");
    assert_eq!(plan(&config, "POST /chat.postMessage"), "write post_message api/chat creates");
    assert!(text.contains("status.body = [{ pointer = \"/ok\", equals = false"));
}

#[test]
fn authentication_and_required_headers_come_from_the_document() {
    let key = json!({"type": "apiKey", "in": "header", "name": "Authorization", "description": "The format is `Token token=<KEY>`"});
    let headers = ["From", "Accept", "X-Early-Access"]
        .map(|name| json!({"name": name, "in": "header", "required": true}));
    let (text, _) = load(json!({
        "components": {"securitySchemes": {"basic": {"type": "http", "scheme": "basic"}, "key": key}},
        "security": [{"key": []}],
        "paths": {"/incidents": {"put": {"parameters": headers}}},
    }));
    assert!(text.contains(r#"type = "header", name = "Authorization", prefix = "Token token=""#), "{text}");
    assert!(text.contains(r#"headers = ["from", "x-early-access"]"#), "{text}");
}

#[test]
fn a_read_and_a_write_of_one_object_share_a_resource_or_get_a_warning() {
    let (_, config) = load(json!({"paths": {
        "/git/ref/{ref}": {"get": {}}, "/git/refs/{ref}": {"patch": {}}, "/settings": {"put": {}},
    }}));
    assert_eq!(plan(&config, "GET /git/ref/heads/main"), "read api/git/refs/heads/main");
    assert!(config.warnings().iter().any(|warning| warning.contains(": PUT /settings: no GET route")));
    assert!(vendor_headers("https://api.stripe.com/v1").is_some_and(|text| text.contains("\"stripe-*\"")));
}

#[test]
fn paths_and_tags_select_routes() {
    let document = json!({"paths": {
        "/a/{id}/b": {"get": {}}, "/ab": {"get": {}}, "/chat.list": {"get": {}}, "/c": {"get": {"tags": ["Issues"]}},
    }});
    let count =
        |paths, tags| drafted(document.clone(), paths, tags).map(|text| text.matches(".routes]]").count());
    assert_eq!(count(&["/a"], &[]), Ok(1));
    assert_eq!(count(&["/a/*/b", "/chat.*"], &["issues"]), Ok(3));
    assert!(count(&["/z"], &[]).is_err() && count(&[], &["pulls"]).is_err());
}

#[test]
fn a_guarded_path_that_no_route_can_express_is_left_out() {
    let write = |path| json!({"method": "PUT", "path": path, "resource": "device/{pk}", "action": "edit", "read": path});
    let read = |path| json!({"path": path, "resource": "device/{pk}"});
    let paths = ["/devices/{pk}/", "/devices/{pk}.{format}"];
    let create = json!({"method": "POST", "path": "/devices.{format}", "resource": "devices/new", "action": "create", "creates": true});
    let discovery = json!({"routes": [write(paths[0]), write(paths[1]), create], "reads": paths.map(read)});

    let (text, config) = load(guarded::from_discovery(&discovery, None).unwrap());
    assert_eq!(plan(&config, "PUT /devices/7/"), "write edit device/7");
    assert_eq!(text.matches(LEFT_OUT).count(), 3, "{text}");
}

#[test]
fn a_guarded_route_keeps_what_its_approval_can_need() {
    let transfer = |path, covers| {
        json!({
            "method": "POST", "path": path, "resource": "account/{id}", "action": "transfer", "versioned": false,
            "summary": true, "further_actions": ["large"], "covers": covers,
        })
    };
    let routes = [
        transfer("/accounts/{id}", json!(["account/{command[to]}", "card/{id}/**"])),
        transfer("/others/{id}", json!(["account/{unknown}"])),
    ];
    let (text, _) = load(guarded::from_discovery(&json!({"routes": routes}), None).unwrap());

    let settings =
        "summary = true\nfurther_actions = [\"large\"]\ncovers = [\"account/{/to}\", \"card/{id}/**\"]\n";
    assert!(text.contains(settings), "{text}");
    assert_eq!(text.matches(LEFT_OUT).count(), 1, "{text}");
}

#[test]
fn an_endpoint_is_left_out_because_its_operations_share_a_path() {
    let route = |path, action| json!({"method": "POST", "path": path, "resource": "shop/new", "action": action, "creates": true});
    let mut routes = [route("/graphql", "create"), route("/graphql", "delete"), route("/notes", "create")];
    routes[0]["operation"] = json!("createNote");
    routes[1]["operation"] = json!("deleteNote");

    let (text, config) = load(guarded::from_discovery(&json!({"routes": routes}), None).unwrap());
    assert!(text.contains(&format!("{LEFT_OUT}POST \"/graphql\", because it is an endpoint")), "{text}");
    assert!(plan(&config, "POST /notes").contains("create shop/new"));
}

#[test]
fn a_method_with_punctuation_gets_a_warning() {
    let text = drafted(json!({"paths": {"/notes": {"post": {}}}}), &[], &[]).unwrap();
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("api.token"), "Zk3-9qLw27xVb0Rt").unwrap();
    for (method, is_misspelled) in [("POST.", true), ("post", false), ("VERSION-CONTROL", false)] {
        let config = Config::from_toml(&text.replace("\"POST\"", &quoted(method)), directory.path()).unwrap();
        assert_eq!(config.warnings().concat().contains("not a known HTTP method"), is_misspelled, "{method}");
    }
}
