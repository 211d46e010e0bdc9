//! The Kubernetes API: the object that a request names, whatever its API version and encoding.
use crate::preset::{Facts, Request, declare_facts, segments, unsupported};
use crate::syntax::encoding::encode;
use http::{HeaderMap, Method};
use ringfence_protocol::{ErrorCode, Problem};
use serde_json::json;

declare_facts! {
    routes {
        // The API server will not store the change.
        DryRun = "dry_run",
        // The body is not a JSON Patch, so a resend changes nothing more.
        Merge = "merge",
        // The resource ID without the upstream's name.
        Object = "object",
        // The request is for discovery, or is a review of the caller's own permissions.
        Shared = "shared",
        // The path names a subresource.
        Subresource = "subresource",
        // The server will generate the new object's name.
        Unnamed = "unnamed",
    }
    internal {
        Kubectl,
        SelectedObject,
    }
}

/// Stands for the namespace of an object that has none. No namespace can have this name.
const CLUSTER: &str = "_cluster";
const DISCOVERY: [&str; 7] = ["api", "apis", "healthz", "livez", "openapi", "readyz", "version"];
const SELF_REVIEWS: [&str; 3] = [
    "selfsubjectaccessreviews.authorization.k8s.io",
    "selfsubjectreviews.authentication.k8s.io",
    "selfsubjectrulesreviews.authorization.k8s.io",
];
/// Like a dry run, these store nothing.
const OTHER_REVIEWS: [&str; 3] = [
    "localsubjectaccessreviews.authorization.k8s.io",
    "subjectaccessreviews.authorization.k8s.io",
    "tokenreviews.authentication.k8s.io",
];
/// The places at which a request can carry the data of a Secret. `kubectl apply` copies it to an annotation.
const SECRET_FIELDS: &[&str] = &["/data", "/stringdata", "/metadata/annotations", "/*/value"];

/// The parts of the path of an object or a collection.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) namespace: Option<String>,
    /// The plural name, and the API group if there is one.
    pub(crate) kind: String,
    pub(crate) name: Option<String>,
    pub(crate) subresource: Option<String>,
    pub(crate) is_watch: bool,
    /// The segments up to the plural name.
    collection: Vec<String>,
}

impl Target {
    /// Reads a path as the API server's `RequestInfoFactory` does.
    pub(super) fn of(path: &str) -> Option<Self> {
        let segments = segments(path);
        let parts: Vec<_> = segments.iter().map(String::as_str).collect();
        let (group, rest) = match &parts[..] {
            ["api", _, rest @ ..] => (String::new(), rest),
            ["apis", group, _, rest @ ..] => (format!(".{group}"), rest),
            _ => return None,
        };

        let is_watch = rest.first() == Some(&"watch");
        let (namespace, rest) = match rest.strip_prefix(&["watch"]).unwrap_or(rest) {
            // These are subresources of the namespace itself, and not kinds within it.
            own @ ["namespaces", _, "status" | "finalize"] => (None, own),
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (Some(*namespace), rest),
            rest => (None, rest),
        };

        let part = |index: usize| rest.get(index).map(|part| (*part).to_owned());
        Some(Self {
            namespace: namespace.map(str::to_owned),
            kind: part(0)? + &group,
            name: part(1),
            subresource: part(2),
            is_watch,
            collection: segments[..=parts.len() - rest.len()].to_vec(),
        })
    }

    /// Returns the path at which the whole object can be read.
    pub(crate) fn object_path(&self) -> String {
        self.collection
            .iter()
            .chain(&self.name)
            .fold(String::new(), |path, segment| path + "/" + &encode(segment))
    }

    pub(crate) fn id(&self) -> String {
        match (&self.namespace, self.kind.as_str(), self.name.as_deref()) {
            (None, "namespaces", Some(name)) => name.to_owned(),
            (namespace, kind, name) => {
                format!("{}/{kind}/{}", namespace.as_deref().unwrap_or(CLUSTER), name.unwrap_or_default())
            }
        }
    }
}

/// Declines the WebSocket of a watch. The client then gets the ordinary stream, to which it falls back.
pub(crate) fn decline_upgrade(head: &mut http::request::Parts) {
    if head.method == Method::GET
        && head.uri.query().unwrap_or_default().split('&').any(|pair| pair == "watch=true")
    {
        for name in [
            "upgrade",
            "sec-websocket-extensions",
            "sec-websocket-key",
            "sec-websocket-protocol",
            "sec-websocket-version",
        ] {
            head.headers.remove(name);
        }
    }
}

pub(super) fn check_head(path: &str, headers: &HeaderMap) -> Result<(), Problem> {
    if headers.keys().any(|name| name.as_str().starts_with("impersonate-")) {
        return Err(unsupported("impersonation", "remove `--as` and `--as-group`"));
    }

    let Some(target) = Target::of(path) else { return Ok(()) };
    match (target.kind.as_str(), target.subresource.as_deref()) {
        (_, Some(name @ ("attach" | "exec" | "portforward" | "proxy"))) => Err(unsupported(
            &format!("`{name}`, whose effects it cannot see"),
            "use a credential of your own for that",
        )),
        ("serviceaccounts", Some("token")) => Err(unsupported(
            "creating tokens, which would bypass it",
            "use a credential of your own for that",
        )),
        _ => Ok(()),
    }
}

pub(super) fn read(request: Request<'_>) -> Result<Facts, Problem> {
    let mut facts = Facts::default();
    let Some(mut target) = Target::of(request.path) else {
        let segments = segments(request.path);
        let is_discovery = segments.first().is_none_or(|first| DISCOVERY.contains(&first.as_str()));
        facts.flag(Fact::Shared, is_discovery && request.method.is_safe());
        facts.add(Fact::Object, format!("{CLUSTER}/_paths/{}", segments.join("/")));
        return Ok(facts);
    };

    // A create is sent to the collection, so the object's name is in the body.
    let is_review = SELF_REVIEWS.contains(&target.kind.as_str());
    if request.method == Method::POST && target.name.is_none() && !is_review {
        target.name = created_name(request)?;
        facts.flag(Fact::Unnamed, target.name.is_none());
    }

    if request.method == Method::GET
        && target.name.is_none()
        && let Some(name) = only_name(request)
    {
        facts.add(Fact::SelectedObject, Target { name: Some(name), ..target.clone() }.id());
    }
    facts.add(Fact::Object, target.id());
    facts.flag(Fact::Shared, is_review);
    facts.flag(Fact::Subresource, target.subresource.is_some());
    facts.flag(Fact::Merge, request.media_type() != "application/json-patch+json");

    // The handler of another subresource may ignore the option.
    let honours_dry_run = matches!(target.subresource.as_deref(), None | Some("scale" | "status"));
    facts.flag(
        Fact::DryRun,
        OTHER_REVIEWS.contains(&target.kind.as_str()) || (honours_dry_run && is_dry_run(request)?),
    );

    if target.kind == "secrets" {
        facts.hidden = SECRET_FIELDS;
    }

    // The header has a value such as `kubectl rollout restart`, whose second word is the verb.
    let command = request.headers.get("kubectl-command").and_then(|command| command.to_str().ok());
    facts.add(Fact::Kubectl, command.and_then(|command| command.split(' ').nth(1)).unwrap_or_default());

    facts.set_parsed(target);
    Ok(facts)
}

/// Returns the name to which the server certainly limits a list. It would skip a parameter with a semicolon or a bad escape.
fn only_name(request: Request<'_>) -> Option<String> {
    let mut selectors =
        form_urlencoded::parse(request.query.as_bytes()).filter(|(name, _)| name == "fieldSelector");
    let (_, selector) = selectors.next().filter(|_| selectors.next().is_none())?;
    let is_plain = selector.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:,=!".contains(&byte));

    let name =
        selector.split(',').find_map(|term| term.strip_prefix("metadata.name="))?.trim_start_matches('=');
    (is_plain && name.starts_with(|first: char| first.is_ascii_alphanumeric())).then(|| name.to_owned())
}

fn is_dry_run(request: Request<'_>) -> Result<bool, Problem> {
    // The API server ignores the query of a DELETE that has a body.
    if request.method == Method::DELETE && !request.body.is_empty() {
        return Ok(matches!(request.media_type().as_str(), "" | "application/json")
            && request.json().is_ok_and(|options| options["dryRun"] == json!(["All"])));
    }
    Ok(request.parameter("dryRun")?.is_some_and(|value| value == "All"))
}

/// Returns `metadata.name`, unless the server will generate the name.
fn created_name(request: Request<'_>) -> Result<Option<String>, Problem> {
    let name = match request.media_type().as_str() {
        "" | "application/json" => request.json()?["metadata"]["name"].as_str().map(str::to_owned),
        "application/yaml" => yaml_name(request.plain_body()?)?,
        "application/vnd.kubernetes.protobuf" => protobuf_name(request.plain_body()?)
            .ok_or_else(|| Problem::invalid_field("body", "the body is not a Kubernetes protobuf message"))?,
        _ => {
            let detail = "the gateway must read the name of a new object; send it as JSON, YAML or protobuf";
            return Err(Problem::new(ErrorCode::UnsupportedMediaType, detail));
        }
    };
    Ok(name.filter(|name| !name.is_empty()))
}

/// Returns `metadata.name`. Fails unless the YAML has a name, or asks the server to generate one.
fn yaml_name(body: &[u8]) -> Result<Option<String>, Problem> {
    let object = ringfence_input::yaml::lenient(&String::from_utf8_lossy(body)).unwrap_or_default();
    let metadata = &object["metadata"];

    if let Some(name) = metadata["name"].as_str() {
        return Ok(Some(name.to_owned()));
    }
    if metadata["name"].is_null() && metadata["generateName"].is_string() {
        return Ok(None);
    }
    Err(Problem::invalid_field("body", "the gateway finds no name in this YAML; send the object as JSON"))
}

/// Follows `Unknown.raw` (2), the object's `metadata` (1) and its `name` (1). Returns `None` if the body is malformed.
fn protobuf_name(body: &[u8]) -> Option<Option<String>> {
    let object = fields(body.strip_prefix(b"k8s\0")?, 2)?.pop()?;
    // A decoder merges repeated messages, and keeps the last of repeated strings.
    let metadata = fields(object, 1)?.concat();
    let name = fields(&metadata, 1)?.pop().map(<[u8]>::to_vec);
    name.map(String::from_utf8).transpose().ok()
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let length = input.iter().take(10).position(|byte| byte & 0x80 == 0)? + 1;
    let bytes = input.split_off(..length)?;
    Some(bytes.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

/// Returns each value of a length-delimited field.
pub(crate) fn fields(mut message: &[u8], number: u32) -> Option<Vec<&[u8]>> {
    let mut found = Vec::new();
    while !message.is_empty() {
        let tag = u32::try_from(take_varint(&mut message)?).ok()?;

        // The low three bits are the wire type: a varint, 64 bits, a value with a length, or 32 bits.
        let length = match tag & 7 {
            0 => take_varint(&mut message).and(Some(0))?,
            1 => 8,
            2 => take_varint(&mut message)?.try_into().ok()?,
            5 => 4,
            _ => return None,
        };

        let value = message.split_off(..length)?;
        if tag == number << 3 | 2 {
            found.push(value);
        }
    }
    Some(found)
}
