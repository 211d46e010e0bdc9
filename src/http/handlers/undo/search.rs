//! The search for the objects of a run, and for every write of each, in memory and in the archive.
use crate::{
    audit::ArchiveQuery,
    http::{
        extract::{
            call::{Call, Consistency},
            query::PageRequest,
        },
        handlers::{archive, archived_jobs},
        response::ApiError,
    },
};
use ringfence_core::{ObjectWrite, OperationFilter, OperationListing, Subject, job_history};
use ringfence_protocol::{
    OperationId, OperationState, ResourceId, RunId, Scope,
    api::{JoinRun, LaterWriter, ObjectEffect, Operation, Page, RunState, UndoItem, UndoVerdict},
    gateway::{ADMISSION_PREFIX, MARKER, ObjectHistory, OperationKind},
};
use std::{collections::BTreeSet, str::FromStr};

/// Number of operations that are loaded at a time, and of objects that one page examines.
const BATCH: usize = 48;
/// Most objects have fewer operations than this.
const PREFETCHED: usize = 3;
/// Limits on the history of one object.
const MAX_OPERATIONS: usize = 10_000;
const MAX_RECORDED_BYTES: usize = 64 << 20;

/// An operation of the run, and the number of its objects that earlier pages have examined.
#[derive(Clone, Copy)]
pub(super) struct Cursor(OperationId, usize);

impl FromStr for Cursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed =
            text.split_once('.').and_then(|(id, done)| Some(Self(id.parse().ok()?, done.parse().ok()?)));
        parsed.ok_or("invalid cursor; use the `next_cursor` of the previous page")
    }
}

const fn preceding(id: OperationId) -> OperationId {
    OperationId::from_bits(id.bits().saturating_sub(1))
}

fn of_resource(resource: &ResourceId) -> OperationFilter {
    OperationFilter { resource: Some(resource.clone()), ..OperationFilter::default() }
}

fn executor_of(operation: &Operation) -> Option<RunId> {
    operation.executor.map(|executor| executor.run).or(operation.run)
}

/// Whether a process, an SSH command or an MCP tool ran and then failed. It may have done part of its work.
fn may_be_partial(operation: &Operation) -> bool {
    let has_run = |stored: serde_json::Value| {
        stored["headers"]["mcp-member"] == "result"
            || stored["text"].as_str().is_some_and(|text| text.contains("\"exit_status\""))
    };
    let stored = || Some(operation.result.as_ref()?.body.as_ref()?.value());
    operation.state == OperationState::Failed
        && (operation.kind() == OperationKind::Exec || stored().is_some_and(has_run))
}

/// Returns the objects that an operation has written, or may have.
fn objects_of(operation: &Operation) -> Vec<&ResourceId> {
    let has_run = matches!(
        operation.state,
        OperationState::Succeeded | OperationState::Running | OperationState::Unknown
    );
    if !(has_run || may_be_partial(operation)) || operation.resource.as_str().starts_with(ADMISSION_PREFIX) {
        return Vec::new();
    }
    operation
        .generated_resource()
        .map_or_else(|| BTreeSet::from_iter(operation.resources()).into_iter().collect(), |it| vec![it])
}

/// Returns the effect that an HTTP request or its status states.
fn stated_effect(operation: &Operation) -> Option<ObjectEffect> {
    if operation.result.as_ref()?.status == Some(201) {
        return Some(ObjectEffect::Created);
    }
    let command = operation.command.as_ref()?.value();
    let request = command[MARKER]["request"].as_str()?;
    let deletes =
        operation.action.as_str() == "delete" || (request.starts_with("DELETE ") && !request.contains('?'));
    deletes.then_some(ObjectEffect::Deleted)
}

fn explain_missing_record(history: &mut ObjectHistory, operation: &Operation) {
    let records = operation.changes.iter().filter(|change| change.resource == history.item.resource).count();
    let reason = match records {
        0 if operation.kind() == OperationKind::Gateway => {
            let command = operation.command.as_ref().map(|command| command.value()).unwrap_or_default();
            history.unrecorded_request =
                Some(command[MARKER]["request"].as_str().unwrap_or_default().to_owned());
            return;
        }
        0 => {
            "its earlier state was not recorded, because the write did not go through the gateway; reverse it at the service"
        }
        1 => "its record cannot be read, because the audit key has changed",
        _ => "the run wrote it at several addresses",
    };
    history.item.reason = Some(reason.to_owned());
}

pub(super) struct Search<'a> {
    call: &'a Call,
    subject: &'a Subject,
    /// The run, or the current ID of a job.
    run: RunId,
    /// The runs whose writes count as its own, which for a job are those of all attempts.
    writers: BTreeSet<RunId>,
    /// Whether the run or the job can still write.
    pub(super) is_active: bool,
    /// No earlier operation is examined. If one was held and took effect later, it counts as an outside change.
    since: OperationId,
    /// Whether the run began so long ago that its first writes may have been forgotten.
    is_past_retention: bool,
}

impl<'a> Search<'a> {
    /// The caller must have made a linearizable read.
    pub(super) async fn new(call: &'a Call, subject: &'a Subject, run: RunId) -> Result<Self, ApiError> {
        let tenant = call.tenant().await?;
        let read = archived_jobs::read_state(call, Consistency::Stale, run, |state, _, now| {
            let (run, mut writers) = state
                .job_runs(&tenant, run)?
                .map_or((run, BTreeSet::new()), |job| (job.latest, job.attempts));
            writers.insert(run);

            // IDs begin with their time.
            let first = writers.first().unwrap_or(&run).bits();
            let began_ms = u64::try_from(first >> 80).unwrap_or_default();
            let is_past_retention = state.retention_of(&tenant).until_ms(began_ms) < now.wall.unix_ms();

            let record = state.read_run(subject, run, now);
            // A run that commands share is active for hours after the last of them.
            let is_idle = record
                .as_ref()
                .is_ok_and(|run| JoinRun::command_in(&run.labels) == Some(JoinRun::NO_COMMAND));
            let record = record.map(|run| run.state);
            // A job that is continued would replay the undone steps as done.
            let can_continue =
                record == Ok(RunState::Expired) && state.read_job(subject, run).is_ok_and(|job| job.strict);
            let (is_active, since) =
                ((record == Ok(RunState::Active) && !is_idle) || can_continue, OperationId::from_bits(first));
            Ok((Self { call, subject, run, writers, is_active, since, is_past_retention }, record))
        });

        let ((mut search, record), _) = read.await?;
        match search.own_operations(None, 1).await?.first() {
            Some(first) => search.since = search.since.min(preceding(first.id)),
            // Operations are retained for longer than their runs.
            None => drop(record.map_err(ApiError::refused)?),
        }
        Ok(search)
    }

    fn is_own(&self, run: Option<RunId>) -> bool {
        run.is_some_and(|run| self.writers.contains(&run))
    }

    async fn own_operations(
        &self,
        after: Option<OperationId>,
        count: usize,
    ) -> Result<Vec<Operation>, ApiError> {
        let mut operations = Vec::new();
        for run in &self.writers {
            let filter = OperationFilter { run: Some(*run), ..OperationFilter::default() };
            operations.extend(self.operations(filter, after, count).await?);
            operations.sort_unstable_by_key(|operation| operation.id);
            operations.truncate(count);
        }
        Ok(operations)
    }

    async fn operations(
        &self,
        filter: OperationFilter,
        after: Option<OperationId>,
        count: usize,
    ) -> Result<Vec<Operation>, ApiError> {
        let read = self.call.read(Consistency::Stale, |state, _, _| {
            state.read_operations(self.subject, &filter, after, count)
        });
        let (listed, _) = read.await?;
        // A page fetches one more than its limit.
        archive::merge_unredacted(self.call, listed, filter, &PageRequest { after, limit: count - 1 }).await
    }

    /// Lists each object once, at the run's first operation on it.
    pub(super) async fn page(
        &self,
        cursor: Option<Cursor>,
        scopes: &[Scope],
    ) -> Result<Page<ObjectHistory>, ApiError> {
        let operations = self.own_operations(cursor.map(|cursor| preceding(cursor.0)), BATCH + 1).await?;
        let is_wanted = |resource: &ResourceId| {
            (scopes.is_empty() || scopes.iter().any(|scope| scope.covers(resource)))
                && self
                    .call
                    .app
                    .consensus
                    .read(|state, _| state.check_allowed(self.subject, resource, &[]).is_ok())
        };

        let (mut objects, mut examined) = (Vec::new(), BTreeSet::new());
        let mut next_cursor = operations.get(BATCH).map(|next| format!("{}.0", next.id));
        'page: for operation in operations.iter().take(BATCH).filter(|it| self.is_own(executor_of(it))) {
            let done = cursor.filter(|cursor| cursor.0 == operation.id).map_or(0, |cursor| cursor.1);
            for (position, resource) in objects_of(operation).into_iter().enumerate().skip(done) {
                if examined.len() == BATCH {
                    next_cursor = Some(format!("{}.{position}", operation.id));
                    break 'page;
                }
                if is_wanted(resource) && examined.insert(resource) {
                    objects.push((resource, operation));
                }
            }
        }

        let filters = Vec::from_iter(objects.iter().map(|(resource, _)| of_resource(resource)));
        let mut items = Vec::new();
        for ((resource, operation), oldest) in objects.into_iter().zip(self.oldest_of_each(filters).await?) {
            if let Some(mut history) = self.history(resource, operation.id, oldest).await? {
                history.first_write = Some(operation.id);
                history.item.collection = operation.generated_resource().map(|_| operation.resource.clone());
                if self.is_past_retention {
                    history.item.lost.get_or_insert_with(|| {
                        "any write of the run that is past the retention of operations".into()
                    });
                }
                items.push(history);
            }
            // This thread also runs Raft.
            tokio::task::yield_now().await;
        }
        Ok(Page { items, next_cursor })
    }

    /// Lists the first [`PREFETCHED`] operations for each filter, in one search of the archive.
    async fn oldest_of_each(&self, filters: Vec<OperationFilter>) -> Result<Vec<Vec<Operation>>, ApiError> {
        let after = Some(self.since);
        let read = self.call.read(Consistency::Stale, |state, _, _| {
            filters
                .iter()
                .map(|filter| state.read_operations(self.subject, filter, after, PREFETCHED))
                .collect::<Result<Vec<_>, _>>()
        });
        let (listings, _) = read.await?;
        let Some(OperationListing { tenant, archived, cutoff_ms, .. }) = listings.first() else {
            return Ok(Vec::new());
        };
        let wanted = ArchiveQuery {
            tenant: tenant.clone(),
            filter: OperationFilter::default(),
            numbers: archived.clone(),
            cutoff_ms: *cutoff_ms,
            after,
            limit: PREFETCHED,
        };

        let mut found = self.call.app.consensus.archive().find_each(wanted, filters).await?;
        for (operations, listing) in found.iter_mut().zip(listings) {
            operations.extend(listing.operations);
            operations.sort_unstable_by_key(|operation| operation.id);
            operations.truncate(PREFETCHED);
        }
        Ok(found)
    }

    /// Returns `None` unless `first` is the run's first operation on the object.
    async fn history(
        &self,
        resource: &ResourceId,
        first: OperationId,
        mut operations: Vec<Operation>,
    ) -> Result<Option<ObjectHistory>, ApiError> {
        let (mut writes, mut limit, mut bytes) = (Vec::new(), PREFETCHED, 0);
        let mut first_gap = None;
        for _ in 0..MAX_OPERATIONS / BATCH {
            for operation in operations.iter().filter(|operation| objects_of(operation).contains(&resource)) {
                if operation.id < first && self.is_own(operation.run) && self.is_own(executor_of(operation)) {
                    return Ok(None);
                }
                let write = self.write_of(operation, resource);
                bytes += write.change.as_ref().map_or(0, |change| change.data.len());
                let is_known =
                    !write.may_land && write.change.as_ref().is_some_and(|change| change.before.is_some());
                if self.is_own(write.writer.run) && !is_known && first_gap.is_none() {
                    first_gap =
                        Some((write.change.is_none() && !write.is_unknown).then(|| operation.clone()));
                }
                writes.push(write);
            }

            match operations.get(limit - 1) {
                Some(_) if bytes > MAX_RECORDED_BYTES => break,
                Some(last) => {
                    (operations, limit) =
                        (self.operations(of_resource(resource), Some(last.id), BATCH).await?, BATCH);
                }
                None => {
                    writes.sort_by_key(|write| write.writer.at);
                    let mut history = job_history(self.run, &self.writers, resource.clone(), writes);
                    if let Some((history, operation)) = history.as_mut().zip(first_gap.flatten()) {
                        explain_missing_record(history, &operation);
                    }
                    return Ok(history);
                }
            }
        }

        let mut item = UndoItem::new(resource.clone(), UndoVerdict::Irreversible);
        item.reason = Some("it has been written too often since the run began".to_owned());
        Ok(Some(ObjectHistory::new(item, None)))
    }

    fn write_of(&self, operation: &Operation, resource: &ResourceId) -> ObjectWrite {
        let (consensus, run) = (&self.call.app.consensus, executor_of(operation));
        let mut records = operation.changes.iter().filter(|change| change.resource == *resource);
        let only = records.next().filter(|_| records.next().is_none());
        let is_unknown = matches!(operation.state, OperationState::Running | OperationState::Unknown);
        ObjectWrite {
            writer: LaterWriter {
                run,
                run_name: consensus.read(|state, _| state.run_name(run?)),
                operation: operation.id,
                at: operation.started_at.unwrap_or(operation.created_at),
            },
            // Any client can name `undoes` in an operation of its own, whatever that does.
            undoes: operation.undoes.filter(|_| operation.kind() == OperationKind::Gateway),
            is_unknown,
            may_land: is_unknown && !operation.is_settled,
            effect: stated_effect(operation),
            change: only.and_then(|change| consensus.journal().change_cipher().decrypt(operation.id, change)),
        }
    }
}
