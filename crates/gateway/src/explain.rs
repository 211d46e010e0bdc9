//! The description of a request that `gateway check` prints.
use crate::{
    check::model_of,
    config::{Config, VersionSource},
    request::Call,
};
use bytes::Bytes;
use http::Request;
use ringfence_protocol::Problem;
use serde_json::{Value, json};

/// Describes how the gateway would handle a request, without sending anything.
///
/// # Errors
/// The problem that the gateway would respond with.
pub fn explain(config: &Config, request: Request<Bytes>) -> Result<Value, Problem> {
    explain_claim(config, request).map(|(plan, _)| plan)
}

/// Like [`explain`], with the claim of a write. Whatever the gateway would look up stands for any value.
///
/// # Errors
/// The problem that the gateway would respond with.
pub fn explain_claim(
    config: &Config,
    request: Request<Bytes>,
) -> Result<(Value, Option<ringfence_protocol::gateway::GatewayClaim>), Problem> {
    let (head, body) = request.into_parts();
    let call = Call::parse(config, &head, body)?;
    let mut plan = json!({"route": format!("{} {}", call.route.method, call.route.path), "sent_to": format!("{}{}", call.upstream.url, call.target), "resource": call.resource()?, "kind": if call.is_operation() { "write" } else { "read" }, "version_checked_by": call.route.version_source()});
    if call.upstream.is_transparent() {
        describe_transparent(&call, &mut plan);
    }
    let mut claim = call.is_operation().then(|| call.claim("")).transpose()?;
    if let Some(claim) = &mut claim {
        if call.upstream.is_transparent() && !call.route.is_read() {
            claim.reach.targets = model_of(&call).reach(&call)?.targets;
        }
        if !claim.reach.targets.is_empty() {
            plan["also_changes"] = json!(claim.reach.targets);
        }
        let recovery = match (call.resend_within_ms(), &call.route.lookup) {
            (1.., _) => "resend",
            (0, Some(_)) => "lookup",
            (0, None) if call.route.creates => "reject its retry",
            (0, None) if call.route.settle_ms.is_some() => "wait for it to settle",
            (0, None) => "resolve by hand",
        };
        for (name, value) in [
            ("action", json!(claim.action)),
            ("approval", json!(call.upstream.approval)),
            ("business_key", json!(claim.business_key)),
            ("command", json!(claim.command)),
            ("after_lost_response", json!(recovery)),
        ] {
            plan[name] = value;
        }
    }
    if let Some(mcp) = &call.upstream.mcp {
        plan["sent_to"] = mcp.url.clone().unwrap_or_else(|| mcp.command.join(" ")).into();
    }
    if call.route.exec.is_some() {
        plan["remote_command"] = call.command_line()?.into();
    }
    if !call.dropped_headers.is_empty() {
        plan["dropped_headers"] = call.dropped_headers.join(", ").into();
    }
    Ok((plan, claim))
}

fn describe_transparent(call: &Call<'_>, plan: &mut Value) {
    let (route, (others, sources)) = (call.route, call.further_resources());
    plan["mode"] = json!(call.upstream.mode);
    if !route.access.is_whole() {
        plan["access"] = json!(route.access);
    }
    let is_checked =
        if route.is_read() { route.checks_stale_reads() } else { model_of(call).is_checked(call) };
    plan["stale_check"] = is_checked.into();
    if let Some(members) = plan.as_object_mut().filter(|_| route.version_source() == VersionSource::Gateway) {
        members.remove("version_checked_by");
    }
    if call.is_operation() {
        (plan["creates"], plan["settle_ms"]) = (route.creates.into(), route.settle_ms.into());
    }
    for (name, resources) in [("other_resources", others), ("sources", sources)] {
        if !resources.is_empty() {
            plan[name] = json!(resources);
        }
    }
}
