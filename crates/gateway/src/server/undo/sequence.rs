//! The writes of a plan in their order, and the ones that are left out after another has not succeeded.
use super::{CONCURRENCY, Plan, Undo, apply::Applied, groups::phase_of, object::Object, outside::Original};
use futures_util::{StreamExt, stream};
use ringfence_protocol::{
    Problem, ResourceId,
    gateway::{ObjectHistory, RequestView, UndoEvent, UndoOutcome},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Number of histories that are in memory at a time.
const BATCH: usize = 48;

/// The objects that have not gone back as planned.
#[derive(Default)]
struct Setbacks {
    failed: Option<ResourceId>,
    /// One whose earlier content may now be only in another object.
    lost: Option<ResourceId>,
    by_group: BTreeMap<usize, ResourceId>,
}

struct Sequence<'a> {
    undo: &'a Undo<'a>,
    plan: &'a Plan,
    view: RequestView,
    /// The groups that remove something. They are not started once their removal is ruled out.
    deleting: BTreeSet<usize>,
    removing_copies: BTreeSet<usize>,
    setbacks: Mutex<Setbacks>,
}

/// Objects that can refer to each other are written one at a time. So are files that can hold each other's content.
fn may_overlap(one: &Object, next: &Object) -> bool {
    let is_alike = phase_of(one) == phase_of(next) && one.is_deleted() == next.is_deleted();
    is_alike
        && one.relations.is_none()
        && next.relations.is_none()
        && (one.is_deleted() || !one.may_remove_last_copy())
}

impl Undo<'_> {
    pub(super) async fn apply_all(&self, plan: &Plan) -> Result<(), Problem> {
        let order = plan.groups.order(&plan.objects);
        let groups_with = |test: fn(&Object) -> bool| -> BTreeSet<_> {
            order.iter().filter(|it| test(&plan.objects[**it])).map(|it| plan.groups.group_of(*it)).collect()
        };
        let sequence = Sequence {
            undo: self,
            plan,
            view: plan.view(&self.request),
            deleting: groups_with(Object::is_deleted),
            removing_copies: groups_with(Object::may_remove_last_copy),
            setbacks: Mutex::default(),
        };

        // The first write asks for the approval that any would need, so that a denial leaves everything unchanged.
        let mut rest = order.as_slice();
        while plan.needs_approval()
            && !*self.is_approved.lock().await
            && let Some((first, later)) = rest.split_at_checked(1)
        {
            sequence.apply_batch(first, true).await?;
            rest = later;
        }
        for batch in rest.chunks(BATCH) {
            sequence.apply_batch(batch, false).await?;
        }
        Ok(())
    }
}

impl Sequence<'_> {
    fn setbacks(&self) -> MutexGuard<'_, Setbacks> {
        self.setbacks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the histories again, because another run's write of equal content shows only there.
    async fn histories(&self, batch: &[usize]) -> Result<BTreeMap<ResourceId, ObjectHistory>, Problem> {
        let mut pages = BTreeMap::<_, Vec<_>>::new();
        for position in batch {
            let object = &self.plan.objects[*position];
            pages.entry(object.cursor.clone()).or_default().push(object.item.resource.scope());
        }

        let mut histories = BTreeMap::new();
        for (cursor, scopes) in pages {
            let page = self.undo.page(scopes, cursor).await?;
            histories.extend(page.items.into_iter().map(|history| (history.item.resource.clone(), history)));
        }
        Ok(histories)
    }

    async fn apply_batch(&self, batch: &[usize], asks: bool) -> Result<(), Problem> {
        let (objects, histories) = (&self.plan.objects, self.histories(batch).await?);
        let waves: Vec<_> =
            batch.chunk_by(|one, next| may_overlap(&objects[*one], &objects[*next])).collect();

        for wave in waves {
            // An error must not drop the writes in progress, so it only stops further ones.
            let apply =
                |position: usize| self.apply(position, histories.get(&objects[position].item.resource), asks);
            stream::iter(wave.to_vec()).for_each_concurrent(CONCURRENCY, apply).await;
            self.undo.check_running()?;
        }
        Ok(())
    }

    async fn reason_to_skip(&self, position: usize) -> Option<String> {
        let group = self.plan.groups.group_of(position);
        let cause = {
            let Setbacks { failed, lost, by_group } = &*self.setbacks();
            let lost = lost.as_ref().filter(|_| self.removing_copies.contains(&group));
            by_group
                .get(&group)
                .or(failed.as_ref().filter(|_| self.deleting.contains(&group)))
                .or(lost)
                .cloned()
        };
        if let Some(cause) = cause {
            return Some(format!(
                "it was not attempted, because {cause} did not go back; repeat the undo to continue, or leave that object out with --scope"
            ));
        }

        // A source can have gone during the earlier steps.
        let Original::Outside(source) = self.plan.originals.get(&position)? else { return None };
        self.undo.lost_source(&self.plan.objects[position], source).await
    }

    async fn apply(&self, position: usize, history: Option<&ObjectHistory>, asks: bool) {
        let object = &self.plan.objects[position];
        let result = match (self.reason_to_skip(position).await, history.zip(object.write.as_ref())) {
            (None, Some((history, planned))) => {
                Box::pin(self.undo.apply(history, planned, &self.view, asks)).await
            }
            (Some(reason), _) => Ok((UndoOutcome::Skipped, Some(reason))),
            (None, None) => Ok((UndoOutcome::Skipped, Some("its record has expired since the plan".into()))),
        };
        let (outcome, reason): Applied = match result {
            Ok(applied) => applied,
            Err(_) if self.undo.stop.is_cancelled() => return,
            Err(problem) => (UndoOutcome::Failed, Some(problem.detail)),
        };

        let (resource, mut command) = (object.item.resource.clone(), None);
        tracing::debug!(%resource, ?outcome, reason, "a step of an undo has ended");
        if matches!(outcome, UndoOutcome::Skipped | UndoOutcome::Failed) {
            command.clone_from(&object.command);
            let mut setbacks = self.setbacks();
            setbacks.by_group.entry(self.plan.groups.group_of(position)).or_insert_with(|| resource.clone());
            if outcome == UndoOutcome::Failed {
                setbacks.failed.get_or_insert_with(|| resource.clone());
            }
            if object.has_lost_content() {
                setbacks.lost.get_or_insert_with(|| resource.clone());
            }
        }
        self.undo.emit(UndoEvent::Applied { resource, outcome, reason, command }).await;
    }
}
