//! The batch request of Git LFS, whose response says where to transfer each object.
//!
//! Gitea and GitLab repeat the request's credential there, for the client to send with each transfer. Such a transfer is
//! pointed at the gateway instead. One at another host has a credential for that object, and is left as it is.
//!
//! A server can choose any path and token for a transfer. The gateway cannot take those from a client, which could then
//! name any URL. It gives such a transfer an *indirect* path, and asks the server again when that is used.
use crate::{
    check::{Reader, reader::json_of},
    config::Upstream,
    read::{authorize, has_secret},
    request::Call,
    response::{MASKED_HEADER, check_credential, unavailable},
    spool::Payload,
    syntax::{git::split_lfs, headers::set},
    upstream::masked,
};
use axum::response::Response;
use http::{HeaderMap, HeaderName, Method};
use ringfence_protocol::{ErrorCode, Problem};
use serde_json::{Value, json};

const MEDIA_TYPE: &str = "application/vnd.git-lfs+json";
/// An indirect path ends with the object's ID, this text and the object's size.
const INDIRECT: &str = "/ringfence-";

pub(super) async fn batch(reader: Reader<'_>, base_url: &str) -> Result<Response, Problem> {
    let call = reader.call();
    authorize(reader.context, call.resource()?, Vec::new()).await?;
    let mut response =
        reader.send(call.method.clone(), &call.target, call.headers.clone(), call.body.payload()).await?;
    check_credential(call, &response)?;

    let mut body = json_of(&response);
    let is_basic = body["transfer"].as_str().is_none_or(|adapter| matches!(adapter, "" | "basic"));
    if let Some(objects) = body.get_mut("objects").and_then(Value::as_array_mut) {
        for object in objects {
            redirect_transfers(reader, object, base_url, is_basic);
        }
        response.body = Some(body.to_string().into());
        response.headers.remove("content-encoding");
        response.headers.remove("content-length");
    }

    let response = masked(call, &reader.context.secrets.mask(), response);
    if response.status.is_success() && response.headers.contains_key(MASKED_HEADER) {
        return Err(has_secret(call.name));
    }
    response
        .into_response()
        .ok_or_else(|| unavailable("the server's list of LFS objects is incomplete; retry the request"))
}

fn headers_of(action: &Value) -> impl Iterator<Item = (HeaderName, &str)> {
    let headers = action["header"].as_object().into_iter().flatten();
    headers.filter_map(|(name, value)| Some((name.parse().ok()?, value.as_str()?)))
}

/// Whether a transfer needs nothing but a usual path and the gateway's own credential.
fn is_plain(reader: Reader<'_>, action: &Value, target: &str) -> bool {
    let is_plain_header = |(name, value): (HeaderName, &str)| match name.as_str() {
        "authorization" => reader.context.secrets.mask().text(value) != value,
        name => matches!(name, "accept" | "content-type" | "transfer-encoding"),
    };
    !target.contains('?') && split_lfs(target).is_some() && headers_of(action).all(is_plain_header)
}

fn redirect_transfers(reader: Reader<'_>, object: &mut Value, base_url: &str, is_basic: bool) {
    let (call, mut is_redirected) = (reader.call(), false);
    let objects = call.target.rsplit_once("/batch").unwrap_or_default().0;
    let indirect =
        format!("{objects}/{}{INDIRECT}{}", object["oid"].as_str().unwrap_or_default(), object["size"]);

    for (_, action) in object.get_mut("actions").and_then(Value::as_object_mut).into_iter().flatten() {
        let target = match action["href"].as_str().and_then(|url| own_target(call.upstream, url)) {
            Some(target) if is_plain(reader, action, target) => target,
            Some(_) if is_basic => {
                action["header"] = json!({});
                &indirect
            }
            Some(_) | None => continue,
        };
        action["href"] = format!("{base_url}{target}").into();
        if let Some(headers) = action.get_mut("header").and_then(Value::as_object_mut) {
            headers.retain(|name, _| !name.eq_ignore_ascii_case("authorization"));
        }
        is_redirected = true;
    }

    // The client then sends its own credential, which is that of its run.
    if is_redirected {
        object["authenticated"] = false.into();
    }
}

/// Returns the path and query of a URL below the upstream's.
fn own_target<'a>(upstream: &Upstream, url: &'a str) -> Option<&'a str> {
    let rest = url.split_once("://")?.1;
    let (host, target) = rest.split_at(rest.find('/')?);
    let is_own = upstream.has_host(host) || upstream.url.split('/').nth(2) == Some(host);
    target.strip_prefix(upstream.base_path()).filter(|target| is_own && target.starts_with('/'))
}

/// The parts of an indirect path.
pub(super) struct Indirect<'a> {
    objects: &'a str,
    id: &'a str,
    size: u64,
}

impl<'a> Indirect<'a> {
    pub(super) fn of(call: &'a Call<'_>) -> Option<Self> {
        split_lfs(&call.target).filter(|_| !call.is_operation() && !call.target.contains('?'))?;
        let (object, size) = call.target.rsplit_once(INDIRECT)?;
        let (objects, id) = object.rsplit_once('/')?;
        Some(Self { objects, id, size: size.parse().ok()? })
    }

    async fn ask_server(&self, reader: Reader<'_>, operation: &str) -> Result<Value, Problem> {
        let mut headers = HeaderMap::new();
        set(&mut headers, "accept", MEDIA_TYPE);
        set(&mut headers, "content-type", MEDIA_TYPE);
        let body = json!({"operation": operation, "transfers": ["basic"], "objects": [{"oid": self.id, "size": self.size}]});

        let (target, body) = (format!("{}/batch", self.objects), Payload::Memory(body.to_string().into()));
        let response = reader.conclusive(reader.send(Method::POST, &target, headers, body).await?)?;
        check_credential(reader.call(), &response)?;
        Ok(json_of(&response)["objects"][0].clone())
    }

    /// Returns the request that the server names for this transfer. The call stays as it is if none is needed.
    pub(super) async fn resolve<'c>(
        &self,
        reader: Reader<'_>,
        mut call: Call<'c>,
    ) -> Result<Call<'c>, Problem> {
        authorize(reader.context, call.resource()?, Vec::new()).await?;
        let (operation, name) = match call.method {
            Method::PUT => ("upload", "upload"),
            Method::POST => ("upload", "verify"),
            _ => ("download", "download"),
        };
        let object = self.ask_server(reader, operation).await?;

        let is_stored =
            object["oid"] == self.id && object["error"].is_null() && object["actions"]["upload"].is_null();
        let action = &object["actions"][name];
        if action.is_null() && operation == "upload" && is_stored {
            return Ok(call);
        }
        let Some(target) = action["href"].as_str().and_then(|url| own_target(call.upstream, url)) else {
            let detail = format!(
                "the server no longer offers to {name} this LFS object on its own host; repeat the command"
            );
            return Err(Problem::new(ErrorCode::NotFound, detail));
        };

        target.clone_into(&mut call.target);
        let headers = headers_of(action).filter(|(name, _)| name != "transfer-encoding");
        for (name, value) in headers.filter_map(|(name, value)| Some((name, value.parse().ok()?))) {
            call.headers.insert(name, value);
        }
        call.has_own_credential =
            object["authenticated"] == true || call.headers.contains_key("authorization");
        Ok(call)
    }
}
