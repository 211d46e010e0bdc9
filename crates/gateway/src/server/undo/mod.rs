//! The endpoint behind `ringfence run undo`. One request plans the undo and applies it, and streams its progress.
//!
//! Each object is planned alone (`plan`), and the whole run is then judged (`groups`, `outside`), whatever the scope. No
//! content stays in memory. The second pass plans each write again, and sends it only if its object is unchanged.
mod apply;
mod groups;
mod object;
mod outside;
mod plan;
mod sequence;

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
use futures_util::{StreamExt, TryStreamExt, stream};
use groups::Groups;
use object::Object;
use outside::Original;
use ringfence_client::Call;
use ringfence_protocol::{
    Problem, ResourceId, Scope,
    api::Page,
    gateway::{ForRun, GatewayUndo, ObjectHistory, RequestView, UndoEvent, UndoRequest},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{Mutex, mpsc},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// The start of the warning of a plan that restores only some of a run's files.
pub const PARTIAL_UNDO: &str = "this undoes only";
const DEPENDENTS_WARNING: &str = "an undo does not restore the dependents that Kubernetes collected with a deleted object; apply again any that no controller recreates";
/// Number of objects in progress.
const CONCURRENCY: usize = 16;
const KEEPALIVE: Duration = Duration::from_secs(10);
/// Limit on the list of objects that an approver sees.
const MAX_LISTED_BYTES: usize = 16 << 10;
/// Limit on the diffs of a plan.
const MAX_DIFFS_BYTES: usize = 64 << 20;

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
    /// The digest of each object that the plan writes.
    planned: OnceLock<BTreeMap<ResourceId, u64>>,
    /// The objects that are held back because of a change during the wait for approval, with the reasons.
    held_late: OnceLock<BTreeMap<ResourceId, String>>,
}

struct Plan {
    /// All objects of the run, in the order of their first writes.
    objects: Vec<Object>,
    groups: Groups,
    originals: BTreeMap<usize, Original>,
}

impl Plan {
    fn written(&self) -> impl Iterator<Item = &Object> {
        self.objects.iter().filter(|object| object.write.is_some())
    }

    fn needs_approval(&self) -> bool {
        let mut writes = self.objects.iter().filter_map(|object| object.write.as_ref());
        writes.any(|write| write.rules.may_need_approval && !write.rules.has_budget)
    }

    /// Describes a plan that leaves some of the run's files as they are. The gateway cannot see which belong together,
    /// such as a table's data and its manifest.
    fn partial(&self) -> Option<String> {
        let written = self.written().filter(|object| object.is_file()).count();
        let left = self.objects.iter().filter(|object| object.is_file() && object.stays()).count();
        // Only `--include-held` leaves such a write in the plan.
        let is_lost = |object: &Object| object.stays() && object.has_lost_content();
        let removes_copy =
            self.objects.iter().any(is_lost) && self.written().any(Object::may_remove_last_copy);
        let loss = if removes_copy {
            ". It can also remove the last copy of a file that is not restored"
        } else {
            ""
        };

        (written > 0 && left > 0).then(|| format!(
            "{PARTIAL_UNDO} {written} of the {} files that the run changed; if they belong together, the result is a state that never existed{loss}",
            written + left
        ))
    }

    fn warning(&self) -> Option<String> {
        let recreates =
            |object: &Object| object.relations.as_ref().is_some_and(|it| it.may_have_lost_dependents);
        let owned = self.written().any(recreates).then(|| DEPENDENTS_WARNING.to_owned());
        self.partial().into_iter().chain(owned).reduce(|first, second| format!("{first}; also, {second}"))
    }

    /// The view has no content, because it enters the log unencrypted.
    fn view(&self, request: &UndoRequest) -> RequestView {
        let (mut view, total) = (RequestView::default(), self.written().count());
        let deletions = self.written().filter(|object| object.is_deleted()).count();
        view.summary = format!(
            "Undo {}: restore {} and delete {deletions} of its objects",
            request.run,
            total - deletions
        );

        let mut bytes = 0;
        for object in self.written() {
            let line = format!(
                "{}{} {}",
                if object.is_deleted() { '-' } else { '+' },
                object.item.verdict.label(),
                object.item.resource
            );
            bytes += line.len();
            view.diff.extend((bytes <= MAX_LISTED_BYTES).then_some(line));
        }

        view.warnings
            .push("This approval covers the whole plan. The diffs are on the page of that run.".into());
        if total > view.diff.len() {
            view.warnings.push(format!("{} more objects are listed only there.", total - view.diff.len()));
        }
        if request.include_held {
            view.warnings.push(
                "The plan holds nothing back, so it can split related objects or delete a last copy.".into(),
            );
        }
        view.warnings.extend(self.warning());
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
            planned: OnceLock::new(),
            held_late: OnceLock::new(),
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

    /// Returns the next of the run's objects within `scopes`.
    async fn page(&self, scopes: Vec<Scope>, cursor: Option<String>) -> Result<Page<ObjectHistory>, Problem> {
        self.check_running()?;
        let request = GatewayUndo { run: self.request.run, scopes, cursor };
        let body = ForRun { credential: self.cluster.credential.to_owned(), request };
        let response = self.cluster.client.ask(Call::read_only_post("/v1/gateway/undo", &body)).await;
        Ok(response.map_err(|error| rejection(&error))?.body)
    }

    async fn history_of(&self, resource: &ResourceId) -> Result<Option<ObjectHistory>, Problem> {
        let mut cursor = None;
        loop {
            let Page { mut items, next_cursor } = self.page(vec![resource.scope()], cursor).await?;
            if !items.is_empty() || next_cursor.is_none() {
                return Ok(items.pop());
            }
            cursor = next_cursor;
        }
    }

    async fn plan_each(&self) -> Result<Vec<Object>, Problem> {
        let (mut objects, mut cursor, mut diff_bytes) = (Vec::new(), None, 0);
        loop {
            let page = self.page(Vec::new(), cursor.clone()).await?;
            let plans: Vec<_> =
                page.items.into_iter().map(|history| self.plan(history, cursor.clone())).collect();
            let planned: Vec<_> = stream::iter(plans).buffered(CONCURRENCY).try_collect().await?;

            for mut object in planned {
                diff_bytes +=
                    object.item.diff.iter().map(|line| line.len() + size_of::<String>()).sum::<usize>();
                if diff_bytes > MAX_DIFFS_BYTES && object.write.is_some() {
                    object.item.diff =
                        vec!["@@ not shown: the plan is too large; narrow it with --scope".into()];
                }
                objects.push(object);
            }

            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(objects);
            }
        }
    }

    async fn plan_all(&self) -> Result<Plan, Problem> {
        let (mut objects, mut originals, holds_back) =
            (self.plan_each().await?, BTreeMap::new(), !self.request.include_held);
        if let Some(planned) = self.planned.get() {
            let differs = |it: &&mut Object| {
                it.write.as_ref().map(|write| &write.state) != planned.get(&it.item.resource)
            };
            objects.iter_mut().filter(differs).for_each(|object| object.leave(apply::CHANGED.into()));
        }
        if holds_back {
            originals = outside::originals(&objects);
            self.hold_last_copies(&mut objects, &originals).await;
            self.hold_objects_in_use(&mut objects).await;
        }

        // Every pair of objects is compared, which must not delay other requests.
        let judged = tokio::task::spawn_blocking(move || {
            let groups = Groups::of(&objects);
            groups.drop_rejected(&mut objects);
            if holds_back {
                groups.hold_back(&mut objects);
            }
            Plan { objects, groups, originals }
        });
        judged.await.map_err(|error| unavailable(format!("failed to plan the undo: {error}")))
    }

    /// Judges the whole run again, because an approval can take hours.
    async fn review_plan(&self) -> Result<(), Problem> {
        if !self.request.include_held {
            let held = self
                .plan_all()
                .await?
                .objects
                .into_iter()
                .map(|object| object.item)
                .filter(|item| item.is_held);
            self.held_late
                .get_or_init(|| held.filter_map(|item| Some((item.resource, item.reason?))).collect());
        }
        Ok(())
    }

    fn late_hold(&self, resource: &ResourceId) -> Option<String> {
        self.held_late.get()?.get(resource).cloned()
    }

    async fn run(&self) -> Result<(), Problem> {
        if let Some(resource) = &self.request.copy_of {
            self.emit(UndoEvent::Copy { content: self.copy_of(resource).await?.into() }).await;
            return Ok(());
        }

        let mut plan = self.plan_all().await?;
        for object in &mut plan.objects {
            let (item, is_in_scope) = (object.take_item(), object.is_in_scope);
            tracing::debug!(resource = %item.resource, verdict = item.verdict.label(), item.reason, item.is_held, is_in_scope, "an undo has a verdict");
            if is_in_scope {
                self.emit(UndoEvent::Planned(Box::new(item))).await;
            }
        }
        self.emit(UndoEvent::PlanEnded { warning: plan.warning() }).await;

        let UndoRequest { apply, partial, include_held, .. } = self.request;
        if apply && !partial && !include_held && plan.partial().is_some() {
            let detail = "nothing was changed, because the plan undoes only some of the run's files; check that they \
                do not depend on the others, and add --partial";
            return Err(Problem::new(ringfence_protocol::ErrorCode::InvalidTransition, detail));
        }

        let state = |object: &Object| Some((object.item.resource.clone(), object.write.as_ref()?.state));
        self.planned.get_or_init(|| plan.objects.iter().filter_map(state).collect());
        if self.request.apply { self.apply_all(&plan).await } else { Ok(()) }
    }
}
