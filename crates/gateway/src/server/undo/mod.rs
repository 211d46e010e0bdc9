//! The endpoint behind `ringfence run undo`. One request plans the undo and applies it, and streams its progress.
//!
//! Of each planned write, only the state of its object stays in memory. The second pass plans the write again, and sends
//! it only if the object still has that state.
mod apply;
mod plan;

use super::{Active, Shared};
use crate::{
    cluster::{Cluster, rejection},
    response::unavailable,
    write::attempt::random_id,
};
use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use ringfence_client::Call;
use ringfence_protocol::{
    Problem, ResourceId, Scope,
    api::{ObjectEffect, Page, UndoItem, UndoVerdict},
    gateway::{ForRun, GatewayUndo, ObjectHistory, RequestView, UndoEvent, UndoOutcome, UndoRequest},
};
use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{Mutex, mpsc},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// Number of objects in progress.
const CONCURRENCY: usize = 16;
const KEEPALIVE: Duration = Duration::from_secs(10);
/// Limit on the list of objects that an approver sees.
const MAX_LISTED_BYTES: usize = 16 << 10;

struct Undo<'a> {
    shared: &'a Shared,
    active: &'a Active,
    cluster: Cluster<'a>,
    request: UndoRequest,
    /// Identifies the plan to the cluster.
    id: u64,
    events: mpsc::Sender<UndoEvent>,
    /// Cancelled when the client disconnects, the gateway stops, or `failure` is set.
    stop: CancellationToken,
    failure: OnceLock<Problem>,
    /// Until the plan is approved, a write that may ask for that holds this lock, so that only one does.
    is_approved: Mutex<bool>,
}

/// A write of the plan.
struct Planned {
    /// The digest of its object.
    state: u64,
    may_need_approval: bool,
    /// Whether it discards content that no later undo can restore.
    is_final: bool,
}

#[derive(Default)]
struct Plan {
    writes: BTreeMap<ResourceId, Planned>,
    /// The first object whose write may need approval. It goes first, so that a denial leaves everything unchanged.
    first_held: Option<ResourceId>,
    deletions: usize,
    listed: Vec<String>,
    listed_bytes: usize,
}

impl Plan {
    fn add(&mut self, item: &UndoItem, write: Planned) {
        let deletes = item.verdict == UndoVerdict::Delete;
        let line = format!("{}{} {}", if deletes { '-' } else { '+' }, item.verdict.label(), item.resource);
        self.deletions += usize::from(deletes);
        self.listed_bytes += line.len();
        self.listed.extend((self.listed_bytes <= MAX_LISTED_BYTES).then_some(line));
        if write.may_need_approval {
            self.first_held.get_or_insert_with(|| item.resource.clone());
        }
        self.writes.insert(item.resource.clone(), write);
    }

    /// The view has no content, because it enters the log unencrypted.
    fn view(&self, request: &UndoRequest) -> RequestView {
        let (mut view, total) = (RequestView::default(), self.writes.len());
        view.summary = format!(
            "Undo {}: restore {} and delete {} of its objects",
            request.run,
            total - self.deletions,
            self.deletions
        );
        view.warnings
            .push("This approval covers the whole plan. The diffs are on the page of that run.".into());
        if total > self.listed.len() {
            view.warnings.push(format!("{} more objects are listed only there.", total - self.listed.len()));
        }
        view.diff.clone_from(&self.listed);
        view
    }
}

/// Starts an undo as the run of `credential`.
pub(super) fn start(
    shared: &Arc<Shared>,
    active: &Arc<Active>,
    credential: String,
    body: &[u8],
) -> Result<Response, Problem> {
    let request =
        serde_json::from_slice(body).map_err(|error| Problem::invalid_field("body", error.to_string()))?;
    let ((events, receiver), stop) = (mpsc::channel(CONCURRENCY), shared.draining.child_token());
    let lines =
        stream::unfold((receiver, stop.clone().drop_guard()), |(mut receiver, connected)| async move {
            let event = timeout(KEEPALIVE, receiver.recv()).await.unwrap_or(Some(UndoEvent::Waiting))?;
            Some((serde_json::to_string(&event).map(|line| line + "\n"), (receiver, connected)))
        });

    // A task, so that the writes in progress are reported even if the client disconnects.
    let (tasks, shared, active) = (&shared.tasks, Arc::clone(shared), Arc::clone(active));
    tasks.spawn(Box::pin(async move {
        let undo = Undo {
            cluster: Cluster { client: &shared.client, credential: &credential },
            shared: &shared,
            active: &active,
            request,
            id: random_id(),
            events,
            stop,
            failure: OnceLock::new(),
            is_approved: Mutex::new(false),
        };
        let problem = undo.run().await.err().map(Box::new);
        undo.emit(UndoEvent::Ended { problem }).await;
    }));
    Ok(([("content-type", "application/jsonl"), ("x-accel-buffering", "no")], Body::from_stream(lines))
        .into_response())
}

impl Undo<'_> {
    async fn emit(&self, event: UndoEvent) {
        // The client may have left.
        self.events.send(event).await.ok();
    }

    fn fail(&self, problem: Problem) {
        self.failure.get_or_init(|| problem);
        self.stop.cancel();
    }

    fn check_running(&self) -> Result<(), Problem> {
        if !self.stop.is_cancelled() {
            return Ok(());
        }
        Err(self
            .failure
            .get()
            .cloned()
            .unwrap_or_else(|| unavailable("the gateway is stopping; repeat the undo")))
    }

    /// Lists the run's objects within `scopes`.
    fn histories(&self, scopes: Vec<Scope>) -> impl Stream<Item = Result<ObjectHistory, Problem>> + Send {
        let first = GatewayUndo { run: self.request.run, scopes, cursor: None };
        let pages = stream::try_unfold(Some(first), move |request| async move {
            let Some(request) = request else { return Ok(None) };
            self.check_running()?;
            let body = ForRun { credential: self.cluster.credential.to_owned(), request };
            let response = self
                .cluster
                .client
                .ask::<Page<ObjectHistory>>(Call::read_only_post("/v1/gateway/undo", &body))
                .await;
            let Page { items, next_cursor } = response.map_err(|error| rejection(&error))?.body;
            let next = next_cursor.map(|cursor| GatewayUndo { cursor: Some(cursor), ..body.request });
            Ok::<_, Problem>(Some((stream::iter(items).map(Ok), next)))
        });
        pages.try_flatten().boxed()
    }

    async fn plan_all(&self) -> Result<Plan, Problem> {
        let (mut plan, mut final_steps, mut lost) = (Plan::default(), Vec::new(), None);
        let mut items = pin!(
            self.histories(self.request.scopes.clone()).map_ok(|it| self.plan(it)).try_buffered(CONCURRENCY)
        );
        while let Some((item, write)) = items.try_next().await? {
            match write {
                Some(write) if write.is_final => {
                    final_steps.push((item, write));
                    continue;
                }
                Some(write) => plan.add(&item, write),
                None if item.verdict != UndoVerdict::AsBefore
                    && matches!(item.effect, Some(ObjectEffect::Deleted | ObjectEffect::Replaced)) =>
                {
                    lost = Some(item.resource.clone());
                }
                None => {}
            }
            self.emit(UndoEvent::Planned(Box::new(item))).await;
        }

        // The run may have renamed an object, or saved it before replacing it.
        for (mut item, write) in final_steps {
            match &lost {
Some(lost) => item.leave(UndoVerdict::Irreversible, format!("it may hold the only copy of an object that is not restored, such as {lost}; if it does not, undo it on its own with --scope")),
None => plan.add(&item, write),
}
            self.emit(UndoEvent::Planned(Box::new(item))).await;
        }
        self.emit(UndoEvent::PlanEnded).await;
        Ok(plan)
    }

    async fn run(&self) -> Result<(), Problem> {
        let mut plan = self.plan_all().await?;
        if !self.request.apply {
            return Ok(());
        }

        let view = plan.view(&self.request);
        if let Some(first) = plan.first_held.and_then(|resource| plan.writes.remove_entry(&resource)) {
            self.apply_all(vec![first.0.scope()], [first].into(), &view).await?;
        }
        self.apply_all(self.request.scopes.clone(), plan.writes, &view).await
    }

    async fn apply_all(
        &self,
        scopes: Vec<Scope>,
        mut writes: BTreeMap<ResourceId, Planned>,
        view: &RequestView,
    ) -> Result<(), Problem> {
        // An error must not drop the writes in progress, so it only stops further ones.
        let count = writes.len();
        let histories = self.histories(scopes).filter_map(|history| {
            let history = history.map_err(|problem| self.fail(problem)).ok();
            std::future::ready(
                history.and_then(|history| Some((writes.remove(&history.item.resource)?, history))),
            )
        });
        let apply = |(planned, history): (Planned, ObjectHistory)| async move {
            let (outcome, reason) = match Box::pin(self.apply(&history, &planned, view)).await {
                Ok(result) => result,
                Err(_) if self.stop.is_cancelled() => return,
                Err(problem) => (UndoOutcome::Failed, Some(problem.detail)),
            };
            self.emit(UndoEvent::Applied { resource: history.item.resource, outcome, reason }).await;
        };
        histories.take(count).for_each_concurrent(CONCURRENCY, apply).await;
        self.check_running()
    }
}
