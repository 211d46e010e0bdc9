//! The locks of Terraform's HTTP backend, each of which is a lease of the client's run on the state.
use crate::{
    cluster::rejection,
    preset::terraform::{lock_id, purpose},
    syntax::{exec::LOCK_LEASE, headers::set},
    upstream::Context,
};
use axum::response::{IntoResponse, Response};
use ringfence_client::{Client, Error};
use ringfence_protocol::{
    ErrorCode, LeaseId, Mode, Problem,
    api::{AcquireLease, Actions, Holder, LeaseState, WriteSetEntry},
    gateway::{GatewayRead, ReadAccess},
};
use serde_json::Value;

/// The TTL if no `ringfence exec` renews the lock. It must outlast an apply, and is the longest that a lease can have.
const UNRENEWED_TTL_MS: u64 = 3_600_000;

fn client_of(context: Context<'_>) -> Result<Client, Problem> {
    let client = context.cluster.client.with_token(context.cluster.credential);
    client.map_err(|_| Problem::new(ErrorCode::Unauthenticated, "send a run credential as the password"))
}

/// Converts the failure of a request that had the run's credential.
fn problem_of(error: &Error) -> Problem {
    error.problem().cloned().unwrap_or_else(|| rejection(error))
}

async fn holders(context: Context<'_>) -> Result<Vec<Holder>, Problem> {
    let found = client_of(context)?.resource(&context.call.resource()?).await;
    Ok(found.map_err(|error| problem_of(&error))?.body.holders)
}

/// Serves a route with the action `lock`. `ttl_ms` is set if the client will renew the lease.
pub(crate) async fn serve(context: Context<'_>, ttl_ms: Option<u64>) -> Result<Response, Problem> {
    let info = serde_json::from_slice(&context.call.body.bytes).unwrap_or_default();
    let mut response = ().into_response();
    if matches!(context.call.method.as_str(), "UNLOCK" | "DELETE") {
        unlock(context, &info).await?;
    } else if let Some(lease) = lock(context, &info, ttl_ms).await? {
        set(response.headers_mut(), LOCK_LEASE, &lease);
    }
    Ok(response)
}

/// Returns the lease of the lock, or `None` if the run has acquired one on the state itself.
async fn lock(context: Context<'_>, info: &Value, ttl_ms: Option<u64>) -> Result<Option<LeaseId>, Problem> {
    let (resource, purpose, client) = (context.call.resource()?, purpose(info)?, client_of(context)?);
    // The freeze does not apply to a lease request.
    let read = GatewayRead {
        resource: Some(resource.clone()),
        route: context.call.route_name(),
        despite_unknown: true,
        is_tracked: false,
        sources: Vec::new(),
        access: ReadAccess::Write,
    };
    context.cluster.call(&read).await.map_err(|error| rejection(&error))?;
    let entry = WriteSetEntry { scope: resource.scope(), mode: Mode::Exclusive, actions: Actions::ANY };
    let mut request = AcquireLease::new(vec![entry]);
    (request.ttl_ms, request.purpose) = (Some(ttl_ms.unwrap_or(UNRENEWED_TTL_MS)), Some(purpose.clone()));
    let mut problem = match client.api().acquire(&request, None).await {
        Ok(granted) => return Ok(Some(granted.body.id)),
        Err(error) => problem_of(&error),
    };
    let mut holder = problem.conflicts.iter().flatten().next().map(|it| (it.run, it.purpose.clone()));
    if let Some(id) = problem.lease.filter(|_| problem.error == ErrorCode::AlreadyHeld) {
        let own = client.api().lease(id).await.map_err(|error| problem_of(&error))?.body;
        let is_exclusive = own.state == LeaseState::Held
            && own.write_set.iter().any(|it| it.scope.covers(&resource) && it.mode == Mode::Exclusive);
        match lock_id(own.purpose.as_ref()) {
            None if is_exclusive => return Ok(None),
            same if same == lock_id(Some(&purpose)) => return Ok(Some(id)),
            Some(_) | None => holder = Some((own.run, own.purpose)),
        }
    }
    if let Some((run, purpose)) = holder {
        let purpose = purpose.map(|purpose| format!(" ({purpose})")).unwrap_or_default();
        problem.detail = format!("{resource} is locked by {run}{purpose}; retry later, or set -lock-timeout");
    }
    Err(problem.with_resource(resource.as_str()))
}

/// Releases a lock. One that has expired needs nothing more.
async fn unlock(context: Context<'_>, info: &Value) -> Result<(), Problem> {
    // `force-unlock` sends the ID that a rejection showed, which is the lease's, or in some versions none.
    let is_meant = |holder: &Holder| {
        let named = info["ID"].as_str();
        lock_id(holder.purpose.as_ref())
            .is_some_and(|own| named.is_none_or(|id| id == own || id == holder.lease.to_string()))
    };
    let mut locks = holders(context).await?;
    locks.retain(|holder| lock_id(holder.purpose.as_ref()).is_some());
    let Some(Holder { lease, run, fence, .. }) = locks.iter().find(|holder| is_meant(holder)) else {
        // Only `force-unlock` leaves out `Who`, and it must not report success while the lock stays.
        let other = locks.first().filter(|_| info["Who"].as_str().is_none_or(str::is_empty));
        return other.map_or(Ok(()), |other| {
            let detail = format!("no lock on this state has that ID; the current one is {}", other.lease);
            Err(Problem::new(ErrorCode::NotFound, detail))
        });
    };
    match client_of(context)?.api().release(*lease).await.map_err(|error| problem_of(&error)) {
        Err(problem) if matches!(problem.status, 403 | 404) => Err(Problem::new(
            ErrorCode::Forbidden,
            format!(
                "the lock belongs to {run}; wait until it expires, or run `ringfence lease revoke {lease} --fence {fence} --reason stuck`"
            ),
        )),
        Err(problem) if problem.error != ErrorCode::LeaseEnded => Err(problem),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns the lease under which a write must run, if it names a lock. Another lock of the same run is not enough.
pub(crate) async fn required_lease(context: Context<'_>) -> Result<Option<LeaseId>, Problem> {
    let [id] = context.call.facts.get("lock_id") else { return Ok(None) };
    let is_usable = |holder: &Holder| lock_id(holder.purpose.as_ref()).is_none_or(|own| own == id);
    let resource = context.call.resource()?;
    let holder = holders(context).await?.into_iter().find(is_usable).ok_or_else(|| {
        let detail = format!(
            "the lock {id} on {resource} has expired or was released, so this state may be stale; compare it with \
             the stored one before you push it"
        );
        Problem::new(ErrorCode::LeaseEnded, detail)
    })?;
    Ok(Some(holder.lease))
}
