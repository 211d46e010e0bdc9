//! The locks of Terraform's HTTP backend, each of which is a lease of the client's run on the state.
use crate::protocols::terraform::facts::Fact;
use std::sync::Arc;

use crate::write::{
    Session, Write,
    attempt::Begun,
    decide::{Relation, Step, next_step},
    responses::{Key, rejected},
};
use crate::{
    check::Reader,
    cluster::{Deliveries, PendingDelivery, rejection},
    config::Route,
    protocol::PendingWrite,
    protocols::terraform::facts::{lock_id, purpose},
    response::{self, Buffered},
    spool::Payload,
    syntax::{exec::LOCK_LEASE, headers::set},
    upstream::{Backend, Context, Sent},
};
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, Method, StatusCode};
use ringfence_client::{Client, Error};
use ringfence_protocol::{
    ErrorCode, LeaseId, Mode, Problem, Reason,
    api::{AcquireLease, Actions, Holder, LeaseState, Operation, WriteSetEntry},
    gateway::{AttemptOutcome, GatewayClaim, GatewayLock, GatewayRead, LockChange, ReadAccess},
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// The TTL if no `ringfence exec` renews the lock. It must outlast an apply, and is the longest that a lease can have.
const UNRENEWED_TTL_MS: u64 = 3_600_000;
const SAVE_ACTION: &str = "save";
/// The only operation that changes more than the state.
const APPLY: &str = "OperationTypeApply";

const NO_LOCK: &str = "the state was not saved, because its client holds no lock; set `lock_address` and `unlock_address` \
    of the backend to its `address`, and do not pass -lock=false. If an apply has left errored.tfstate, push that";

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

/// The requests of one run for the lock of one state.
pub(crate) struct Locker<'a> {
    pub(crate) context: Context<'a>,
    pub(crate) backend: &'a Backend,
    pub(crate) deliveries: &'a Arc<Deliveries>,
    pub(crate) abandoned: &'a CancellationToken,
}

/// The lease on which a lock rests.
#[derive(Clone, Copy)]
struct Held {
    lease: LeaseId,
    /// False if the run has acquired the lease itself.
    is_for_lock: bool,
}

async fn record_lock_change(context: Context<'_>, id: &str, change: LockChange) -> Result<(), Problem> {
    let request = GatewayLock { resource: context.call.resource()?, name: Reason::shortened(id), change };
    context.cluster.call(&request).await.map(drop).map_err(|error| rejection(&error))
}

impl<'a> Locker<'a> {
    pub(super) const fn new(write: PendingWrite<'a>) -> Self {
        let PendingWrite { context, backend, deliveries, abandoned, .. } = write;
        Self { context, backend, deliveries, abandoned }
    }

    /// Serves a route with the action `lock`. `ttl_ms` is set if the client will renew the lease.
    pub(crate) async fn serve(&self, ttl_ms: Option<u64>) -> Result<Response, Problem> {
        let context = self.context;
        let call = context.call;
        let info: Value = serde_json::from_slice(&call.body.bytes).unwrap_or_default();
        let id = info["ID"].as_str().unwrap_or_default();

        if matches!(call.method.as_str(), "UNLOCK" | "DELETE") || call.route.path.ends_with("/unlock") {
            release_lock(context, &info).await?;
            // A freeze rejects this, but must not leave the client with an error.
            record_lock_change(context, id, LockChange::Release).await.ok();
            return Ok(().into_response());
        }

        let held = acquire_lock(context, &info, ttl_ms).await?;
        let mut response =
            self.approve_and_record(id, &info, held).await.unwrap_or_else(|it| response::problem(&it));

        if held.is_for_lock && response.status().is_success() {
            set(response.headers_mut(), LOCK_LEASE, &held.lease);
        } else if held.is_for_lock {
            // The wait for an approver must not block the plans of others.
            client_of(context)?.api().release(held.lease).await.ok();
        }
        Ok(response)
    }

    /// Records a lock. That of an apply first needs the approval of its saves, because they come after its effects.
    async fn approve_and_record(&self, id: &str, info: &Value, held: Held) -> Result<Response, Problem> {
        let context = self.context;
        let own = context.call;

        // Policies and approvers see the lock as the save that will follow it.
        let route = Route {
            action: SAVE_ACTION.parse().ok(),
            description: Some("Apply changes, and save the state".into()),
            stale_check: Some(false),
            ..own.route.clone()
        };
        // Without the lock's ID, so that the run's next apply finds an approval for which this one did not wait.
        let fields = json!({"Operation": info["Operation"], "Who": info["Who"]});
        let mut call = own.standing_for(&route, format!("{}, by {}", own.resource()?, info["Who"]), &fields);
        call.method = Method::from_bytes(b"LOCK").unwrap_or_default();

        let session = Session::new(&call, None, self.abandoned.clone(), Arc::clone(self.deliveries)).await?;
        let writes = (info["Operation"] == APPLY).then(|| Box::new(session.claim.clone()));
        let take = |approved| {
            let change = LockChange::Take {
                lease: held.lease,
                is_resumable: held.is_for_lock,
                writes: writes.clone(),
                approved,
            };
            record_lock_change(context, id, change)
        };

        match take(None).await {
            Err(problem) if problem.error == ErrorCode::ApprovalRequired => {}
            result => return result.map(IntoResponse::into_response),
        }

        // The approval belongs to an operation. It sends nothing, so it succeeds as soon as it starts.
        debug!("the lock needs an approval: the policy requires one for its saves");
        let write = Write {
            context: Context { call: &call, ..context },
            backend: self.backend,
            session: Some(&session),
        };
        let result = match write.begin(&session).await? {
            Begun::Started(started) => {
                let response = Some(Buffered::new(StatusCode::OK, HeaderMap::new(), Some(Vec::new())));
                let sent = Sent { outcome: AttemptOutcome::Succeeded, response };
                write.report(&started.operation, Some(started.attempt), &sent).await;
                take(Some(started.operation.id)).await
            }
            Begun::Found(status) => Err(explain_refusal(status.operation.as_ref(), &session.claim)),
        };

        // A retry of this request finds the lock's record, so the next identical one is another apply.
        session.delivery().into_iter().for_each(PendingDelivery::confirm);
        result.map(IntoResponse::into_response)
    }
}

/// Explains why the operation of an apply has not started.
fn explain_refusal(operation: Option<&Operation>, claim: &GatewayClaim) -> Problem {
    if let Some(operation) = operation
        && let Step::Reject(why) = next_step(operation.state, Relation::of(operation, claim))
    {
        return rejected(operation, why, Key::None);
    }
    response::unavailable("the lock was not granted; retry the request")
}

async fn acquire_lock(context: Context<'_>, info: &Value, ttl_ms: Option<u64>) -> Result<Held, Problem> {
    let resource = context.call.resource()?;
    let purpose = purpose(info)?;
    let client = client_of(context)?;

    // The freeze does not apply to a lease request.
    let read = GatewayRead {
        resource: Some(resource.clone()),
        route: context.call.route_name(),
        despite_unknown: true,
        is_tracked: false,
        sources: Vec::new(),
        access: ReadAccess::Write,
        drops_positions: false,
    };
    context.cluster.call(&read).await.map_err(|error| rejection(&error))?;

    let entry = WriteSetEntry { scope: resource.scope(), mode: Mode::Exclusive, actions: Actions::ANY };
    let mut request = AcquireLease::new(vec![entry]);
    request.ttl_ms = Some(ttl_ms.unwrap_or(UNRENEWED_TTL_MS));
    request.purpose = Some(purpose.clone());
    let mut problem = match client.api().acquire(&request, None).await {
        Ok(granted) => return Ok(Held { lease: granted.body.id, is_for_lock: true }),
        Err(error) => problem_of(&error),
    };

    let mut holder = problem.conflicts.iter().flatten().next().map(|it| (it.run, it.purpose.clone()));
    if problem.error == ErrorCode::AlreadyHeld
        && let Some(id) = problem.lease
    {
        let own = client.api().lease(id).await.map_err(|error| problem_of(&error))?.body;
        let is_exclusive = own.state == LeaseState::Held
            && own.write_set.iter().any(|it| it.scope.covers(&resource) && it.mode == Mode::Exclusive);
        match lock_id(own.purpose.as_ref()) {
            None if is_exclusive => {
                debug!("the lock needs no new lease: the run already holds an exclusive one");
                return Ok(Held { lease: id, is_for_lock: false });
            }
            same if same == lock_id(Some(&purpose)) => {
                debug!("the lock needs no new lease: the request is a retry");
                return Ok(Held { lease: id, is_for_lock: true });
            }
            // The run is blocked by its own lease, such as that of another lock.
            Some(_) | None => holder = Some((own.run, own.purpose)),
        }
    }

    if let Some((run, purpose)) = holder {
        debug!("the lock is refused: another lease covers the state");
        let purpose = purpose.map(|purpose| format!(" ({purpose})")).unwrap_or_default();
        problem.detail = format!("{resource} is locked by {run}{purpose}; retry later, or set -lock-timeout");
    }
    Err(problem.with_resource(resource.as_str()))
}

/// Releases a lock. One that has expired needs nothing more.
async fn release_lock(context: Context<'_>, info: &Value) -> Result<(), Problem> {
    // `force-unlock` sends the ID that a rejection showed, which is the lease's, or in some versions none.
    let is_meant = |holder: &Holder| {
        let Some(own) = lock_id(holder.purpose.as_ref()) else { return false };
        info["ID"].as_str().is_none_or(|id| id == own || id == holder.lease.to_string())
    };

    let mut locks = holders(context).await?;
    locks.retain(|holder| lock_id(holder.purpose.as_ref()).is_some());
    let Some(Holder { lease, run, fence, .. }) = locks.iter().find(|holder| is_meant(holder)) else {
        // Only `force-unlock` leaves out `Who`, and it must not report success while the lock stays.
        let is_forced = info["Who"].as_str().is_none_or(str::is_empty);
        if is_forced && let Some(other) = locks.first() {
            let detail = format!("no lock on this state has that ID; the current one is {}", other.lease);
            return Err(Problem::new(ErrorCode::NotFound, detail));
        }

        debug!("the unlock releases nothing: no lease stands for this lock");
        return Ok(());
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

/// The part of a state that orders its versions. It is readable even if the rest is encrypted.
#[derive(serde::Deserialize)]
struct StateHeader {
    serial: u64,
}

fn serial_of(state: &Payload) -> Option<u64> {
    let reader = std::io::BufReader::new(state.reader(0));
    let header: StateHeader = serde_json::from_reader(reader).ok()?;
    Some(header.serial)
}

/// Whether the stored state is another one than `own`, with at least its serial number. This may read files.
fn supersedes_save(stored: &Payload, own: &Payload) -> bool {
    let is_retry = matches!((stored, own), (Payload::Memory(stored), Payload::Memory(own)) if stored == own);
    if is_retry {
        return false;
    }

    let (Some(stored_serial), Some(own_serial)) = (serial_of(stored), serial_of(own)) else { return false };
    stored_serial >= own_serial
}

impl Locker<'_> {
    /// Whether the store has a state that this save does not build on, because it was written outside the gateway.
    async fn is_save_outdated(&self) -> Result<bool, Problem> {
        let call = self.context.call;
        let Some(http) = self.backend.as_http() else { return Ok(false) };
        let reader = Reader { context: self.context, http };
        let response = reader.read(Method::GET, &call.target, HeaderMap::new()).await?;

        let own = call.body.payload();
        let stored = match response.spooled {
            Some(file) => Payload::Disk(file),
            None => Payload::Memory(response.body.unwrap_or_default().into()),
        };
        let comparison = tokio::task::spawn_blocking(move || supersedes_save(&stored, &own));
        let is_outdated = comparison.await.unwrap_or(true);
        debug!(is_outdated, "compared the serial number of the save with that of the stored state");
        Ok(is_outdated)
    }

    /// Returns the lease under which a write must run if it names a lock, and whether that has just been acquired again.
    /// Another lock of the same run is not enough.
    pub(crate) async fn required_lease(&self) -> Result<Option<(LeaseId, bool)>, Problem> {
        let context = self.context;
        let [id] = context.call.facts.get(Fact::LockId) else {
            if context.call.action().as_str() == SAVE_ACTION {
                debug!("the write is rejected: a save needs a lock");
                return Err(Problem::new(ErrorCode::PreconditionRequired, NO_LOCK));
            }
            return Ok(None);
        };

        // A lease without a lock ID is one that a run has acquired itself.
        let usable = |holders: Vec<Holder>| {
            holders.into_iter().find(|it| lock_id(it.purpose.as_ref()).is_none_or(|own| own == id))
        };
        if let Some(holder) = usable(holders(context).await?) {
            return Ok(Some((holder.lease, false)));
        }

        // The lock's lease has ended. It may be acquired again, unless the store has a later state.
        if !self.is_save_outdated().await? {
            match record_lock_change(context, id, LockChange::Resume).await {
                Ok(()) if let Some(holder) = usable(holders(context).await?) => {
                    debug!("the lock is resumed: the cluster still has its record");
                    return Ok(Some((holder.lease, true)));
                }
                Err(problem) if problem.error != ErrorCode::NotFound => return Err(problem),
                Ok(()) | Err(_) => {}
            }
        }

        debug!("the write is rejected: its lock has ended and cannot be resumed");
        let resource = context.call.resource()?;
        let detail = format!(
            "the lock {id} on {resource} has expired or was released, so this state may be stale; compare it with \
             the stored one before you push it"
        );
        Err(Problem::new(ErrorCode::LeaseEnded, detail))
    }
}
