//! Tools that act through a gateway. One call stores the key, takes a lease if it needs one, writes and releases.
pub(crate) mod client;

use crate::{input::Input, progress::with_progress, tools::Tools};
use client::{DENIED, Gateway, RETRY, Reply, UNKNOWN};
use http::Request;
use ringfence_client::{Error, HeldLease, Hold, KeepAlive, agent::Slot};
use ringfence_protocol::body::AcquireLease;
use rmcp::{
    RoleServer,
    handler::server::wrapper::Parameters,
    model::CallToolResult,
    schemars::{self, JsonSchema, Schema, SchemaGenerator, json_schema},
    service::RequestContext,
    tool, tool_router,
};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

pub(crate) const INSTRUCTIONS: &str = "For the services in `list_routes`, use only `http_request` and `ssh_exec`, which \
    handle leases, keys and credentials. The following applies to other services. ";
const LEASE_WAIT_MS: u64 = 15_000;
/// The longest timeout of a route. Set as both bounds, because policy may require either.
const MAX_HOLD_MS: u64 = 3_600_000;

fn body(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": ["object", "array", "string"], "items": {}})
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct HttpArgs {
    /// HTTP method. GET and HEAD are reads.
    method: String,
    /// Path and query, starting with the upstream's name, as in `list_routes`.
    path: String,
    /// Required for writes: the step of your task, such as `step-2/open-ticket`. Reuse it to retry the same write.
    #[schemars(with = "Option<String>")]
    slot: Option<Slot>,
    /// JSON body. A string is sent as it is.
    #[serde(default)]
    #[schemars(schema_with = "body")]
    body: Option<Value>,
    /// The `etag` of the read that this write is based on.
    if_match: Option<String>,
    /// Other headers. Default `Content-Type`: JSON. Never send credentials.
    #[serde(default)]
    headers: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SshArgs {
    /// Name of the SSH upstream.
    host: String,
    /// The step of your task, such as `step-3/restart`. Reuse it to retry the same command.
    #[schemars(with = "String")]
    slot: Slot,
    /// A named command: the last segment of a `/HOST/commands/NAME` route.
    name: Option<String>,
    /// Arguments of the named command.
    #[serde(default)]
    arguments: Map<String, Value>,
    /// Instead of `name`: a shell command, if the host has an `/exec` route.
    command: Option<String>,
}

fn outcome((outcome, next): (&str, &str), reason: &(impl ToString + ?Sized)) -> Value {
    json!({"outcome": outcome, "next": next, "reason": reason.to_string()})
}

fn to_result(result: Value) -> CallToolResult {
    if matches!(result["outcome"].as_str(), Some("denied" | "failed")) {
        CallToolResult::structured_error(result)
    } else {
        CallToolResult::structured(result)
    }
}

impl HttpArgs {
    fn new(method: &str, path: String) -> Self {
        Self {
            method: method.to_owned(),
            path,
            slot: None,
            body: None,
            if_match: None,
            headers: BTreeMap::new(),
        }
    }

    fn request(&self, gateway: &Gateway) -> Result<Request<String>, http::Error> {
        let mut request =
            Request::builder().method(self.method.to_uppercase().as_str()).uri(gateway.uri(&self.path));
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        if let Some(tag) = &self.if_match {
            request = request.header(
                "if-match",
                if tag.contains(['"', '*']) { tag.clone() } else { format!("\"{tag}\"") },
            );
        }
        if self.body.is_some()
            && !request.headers_ref().is_some_and(|headers| headers.contains_key("content-type"))
        {
            request = request.header("content-type", "application/json");
        }
        request.body(
            self.body
                .as_ref()
                .map(|body| body.as_str().map_or_else(|| body.to_string(), str::to_owned))
                .unwrap_or_default(),
        )
    }
}

/// Returns the lease that a rejection asks for.
fn missing_lease(reply: &Reply) -> Option<AcquireLease> {
    let entry = json!({"scope": reply.body.as_ref().ok()?["resource"], "mode": "exclusive", "actions": [reply.header("ringfence-action")?]});
    let request: AcquireLease = serde_json::from_value(json!({"write_set": [entry]})).ok()?;
    Some(AcquireLease {
        wait_ms: Some(LEASE_WAIT_MS),
        max_hold_ms: Some(MAX_HOLD_MS),
        stall_ms: Some(MAX_HOLD_MS),
        ..request
    })
}

impl Tools {
    /// Shortens the TTL until policy accepts it.
    async fn hold(&self, request: AcquireLease) -> Result<HeldLease, Error> {
        let mut ttl_ms = 8000;
        loop {
            let hold =
                Hold::new(AcquireLease { ttl_ms: Some(ttl_ms), ..request.clone() }, KeepAlive::default());
            match self.agent.client().hold(hold.map_err(|error| Error::Invalid(error.to_string()))?).await {
                Err(error)
                    if ttl_ms > 1000
                        && error
                            .problem()
                            .is_some_and(|problem| problem.field.as_deref() == Some("ttl_ms")) =>
                {
                    ttl_ms /= 2;
                }
                result => return result,
            }
        }
    }

    async fn through_gateway(&self, args: HttpArgs, context: &RequestContext<RoleServer>) -> Value {
        let (Ok(result) | Err(result)) =
            with_progress(context, "waiting for the gateway", Box::pin(self.exchange(args, context))).await;
        result
    }

    async fn exchange(&self, args: HttpArgs, context: &RequestContext<RoleServer>) -> Result<Value, Value> {
        let gateway = self.gateway.as_ref().ok_or_else(|| outcome(DENIED, "no gateway is configured"))?;
        // The host or the parser may have rounded it already.
        if let Some(number) = args.body.as_ref().and_then(ringfence_protocol::fingerprint::inexact_number) {
            let advice = "write the number, or the whole JSON body, as a string";
            return Err(outcome(
                DENIED,
                &format!("`{number}` is too large to be passed on exactly; {advice}"),
            ));
        }
        let mut request = args.request(gateway).map_err(|error| outcome(DENIED, &error))?;
        let is_write = !request.method().is_safe();
        if let Some(slot) = args.slot {
            let key = self.agent.gateway_key(slot).await.map_err(|error| outcome(DENIED, &error))?;
            request
                .headers_mut()
                .insert("idempotency-key", key.as_str().parse().map_err(|error| outcome(DENIED, &error))?);
        } else if is_write {
            return Err(outcome(DENIED, "a write requires `slot`"));
        }
        let _writing = if is_write { Some(gateway.writing.lock().await) } else { None };
        let lost = || outcome(if is_write { UNKNOWN } else { RETRY }, "the gateway did not respond");
        let reply =
            context.ct.run_until_cancelled(gateway.send(request.clone())).await.flatten().ok_or_else(lost)?;
        let Some(lease) = missing_lease(&reply) else { return Ok(reply.describe(is_write)) };
        let lease =
            match self.cancel_on_close(&context.ct, context.ct.run_until_cancelled(self.hold(lease))).await {
                Some(Ok(lease)) => lease,
                Some(Err(error)) if reply.header("ringfence-state").is_none() => {
                    return Err(outcome(
                        if error.problem().is_none_or(|problem| problem.retryable) { RETRY } else { DENIED },
                        &error,
                    ));
                }
                Some(Err(_)) | None => return Ok(reply.describe(is_write)),
            };
        let reply = gateway.send(request).await;
        // If this fails, the lease expires.
        lease.release().await.ok();
        Ok(reply.ok_or_else(lost)?.describe(is_write))
    }
}

#[tool_router(router = gateway_tools, vis = "pub(crate)")]
impl Tools {
    /// Lists the HTTP routes and SSH commands that this run may use.
    #[tool(annotations(title = "List permitted routes", read_only_hint = true, open_world_hint = false))]
    async fn list_routes(&self, context: RequestContext<RoleServer>) -> CallToolResult {
        let mut result =
            self.through_gateway(HttpArgs::new("GET", "/_ringfence/routes".to_owned()), &context).await;
        to_result(if result["body"]["routes"].is_array() { result["body"].take() } else { result })
    }

    /// Reads from or writes to an HTTP API. A write takes effect at most once per slot. The outcome is `read`, `created`,
    /// `replayed`, `failed`, `approval_pending`, `in_progress`, `denied` or `unknown`; `next` says what to do.
    #[tool(annotations(
        title = "Send an HTTP request",
        read_only_hint = false,
        destructive_hint = true,
        idempotent_hint = true
    ))]
    async fn http_request(
        &self,
        Parameters(Input(args)): Parameters<Input<HttpArgs>>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        to_result(self.through_gateway(args, &context).await)
    }

    /// Runs a command on an SSH host, at most once per slot. The outcomes are those of `http_request`.
    #[tool(annotations(
        title = "Run a command over SSH",
        read_only_hint = false,
        destructive_hint = true,
        idempotent_hint = true
    ))]
    async fn ssh_exec(
        &self,
        Parameters(Input(args)): Parameters<Input<SshArgs>>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let (path, body) = match (args.name, args.command) {
            (Some(name), None) => (format!("/{}/commands/{name}", args.host), args.arguments.into()),
            (None, Some(command)) if args.arguments.is_empty() => {
                (format!("/{}/exec", args.host), json!({"command": command}))
            }
            _ => return to_result(outcome(DENIED, "give either `name` with its `arguments`, or `command`")),
        };
        to_result(
            self.through_gateway(
                HttpArgs { slot: Some(args.slot), body: Some(body), ..HttpArgs::new("POST", path) },
                &context,
            )
            .await,
        )
    }
}
