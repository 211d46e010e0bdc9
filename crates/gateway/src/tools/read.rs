//! The call of a read tool: authorized by the cluster, never altered, and recorded for the run's later writes.
use crate::{
    check::tool_result,
    cluster::rejection,
    read::{authorize, has_secret, needs_observations},
    request::Call,
    response::unavailable,
    syntax::{
        mcp::{Object, Reply},
        template::placeholders,
    },
    upstream::{
        Context,
        mcp::{Mcp, is_complete},
    },
};
use futures_util::{StreamExt, TryStreamExt, stream};
use ringfence_protocol::{
    Problem,
    gateway::{ObjectState, Observation, ReadKind},
};

/// MCP has no status for a missing object, so these phrases in an error stand for a 404.
const ABSENT: [&str; 4] = ["enoent", "no such file", "not found", "does not exist"];
const MAX_CONCURRENT_CHECKS: usize = 16;

/// Whether an error shows that the object in the arguments does not exist, after which the run may create it.
fn shows_absence(call: &Call<'_>, result: &Object) -> bool {
    let names_object =
        !placeholders(&call.route.resource).is_empty() || !call.further_resources().0.is_empty();
    let text = result.get("content").unwrap_or_default().to_ascii_lowercase();
    names_object && ABSENT.iter().any(|phrase| text.contains(phrase))
}

/// Cancel safe.
pub(super) async fn run(context: Context<'_>, server: &Mcp) -> Result<Reply, Problem> {
    let Context { cluster, secrets, call, .. } = context;
    let (resource, (others, sources)) = (call.resource()?, call.further_resources());
    let mut checks = vec![authorize(context, resource, sources.to_vec())];
    checks.extend(others.iter().map(|other| authorize(context, other.clone(), Vec::new())));
    let reads: Vec<_> = stream::iter(checks).buffered(MAX_CONCURRENT_CHECKS).try_collect().await?;
    let (reply, mask) = (server.read(context).await?, secrets.mask());
    let (Reply::Result(text) | Reply::Error(text)) = &reply;
    let masked = mask.json(text).ok_or_else(|| has_secret(call.name))?;
    let tool_result = tool_result::of(call, &reply).filter(|_| needs_observations(call));

    let (reply, is_read) = if let Reply::Result(text) = &reply {
        let result = Object::parse(text).filter(is_complete).ok_or_else(|| {
            unavailable(
                "the server responded with a task or a request for input, which the gateway does not support",
            )
        })?;
        let is_error = result.value("isError") == true;
        if !is_error && masked != *text {
            return Err(has_secret(call.name));
        }
        (Reply::Result(masked), !is_error || shows_absence(call, &result))
    } else {
        (Reply::Error(masked), false)
    };
    if !is_read && tool_result.is_none() {
        return Ok(reply);
    }

    let kind = if is_read { ReadKind::Read } else { ReadKind::UncheckedProbe };
    let records = reads.into_iter().flatten().filter_map(|sample| {
        let read = Observation::new(sample.resource.clone(), kind.clone(), ObjectState::Unknown);
        let read = Observation {
            tool: call.route.tool.clone(),
            covers_parts: true,
            tool_result: tool_result.clone(),
            ..read
        };
        let observations = needs_observations(call).then_some(read).into_iter().collect();
        sample.into_record(call, observations)
    });
    let sends: Vec<_> = records.map(|record| record.send(cluster.client)).collect();
    let sent = stream::iter(sends).buffered(MAX_CONCURRENT_CHECKS).try_collect::<()>().await;
    sent.map_err(|error| rejection(&error))?;
    Ok(reply)
}
