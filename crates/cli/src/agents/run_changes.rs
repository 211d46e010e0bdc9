//! `ringfence run changes`: what a run read, changed and had rejected, from its operations and its audit records.
use super::writer::Writer;
use crate::{
    access::audit::{
        changes::{of_change, of_conflict, unlisted},
        records::{PAGE_SIZE, RECEIPT},
    },
    shared::{
        connection::ConnectionArgs,
        failure::Failure,
        output,
        runs::{RunArg, RunNames},
        show::{Output, columns, optional, print_result, wire_name},
    },
};
use clap::{Args, ValueEnum};
use ringfence_client::{Call, Client, OperationFilter, PageOf};
use ringfence_core::limits::{MAX_ALLOW, MIN_SEGMENTS};
use ringfence_protocol::{
    Action, ErrorCode, OperationId, OperationState, ResourceId, Role, RunId, Scope,
    api::{AuditRecord, ChangeKind, Operation, Page, Stage, UndoItem},
    gateway::{ADMISSION_PREFIX, OperationKind},
};
use serde::Serialize;
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
};

/// List what a run or a job read, changed and had rejected.
///
/// For a guard's protected tables, it shows each resource with its columns and version. For a write that was rejected
/// as stale, it shows who had changed which columns.
///
/// Needs the run's own credential, or the token of its creator or of an auditor.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence run changes RUN --as allow    # the --allow options for the real run
  ringfence run changes RUN --as job | ringfence plan -")]
pub(crate) struct ChangesArgs {
    /// ID of the run, or ID or name of a job, which stands for all its attempts.
    run: RunArg,
    /// Print the scopes that the run used in this form, without those that were only rejected.
    #[arg(long = "as", value_enum, value_name = "FORM")]
    form: Option<Form>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Form {
    /// Options for `exec` and `run create`.
    Allow,
    /// A file for `plan`.
    Job,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    Changed,
    Unknown,
    Pending,
    Failed,
    Rejected,
    Leased,
    Read,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Item {
    kind: Kind,
    resource: Scope,
    action: Option<Action>,
    detail: Option<String>,
    /// What was changed, or for a rejection, what another writer had changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<String>,
    /// Whether the write would need no scope for it, as for a new row whose ID the service chooses.
    #[serde(skip)]
    is_incidental: bool,
}

impl Item {
    fn of(record: &AuditRecord, kind: Kind, resource: Scope, description: String) -> Self {
        let (action, detail) = (record.action.clone(), record.error.clone());
        Self { kind, resource, action, detail, description: Some(description), is_incidental: false }
    }
}

#[derive(Default)]
struct Changes {
    counts: BTreeMap<Item, u64>,
    /// The operations that an audit record has shown as changed or rejected.
    recorded: BTreeSet<(Kind, OperationId)>,
    /// The resource and hashed key of each receipt of a change, which a guard can deliver twice.
    receipts: BTreeSet<(Scope, String)>,
    /// The leases that the run has requested, and that were not granted at once.
    waiting: BTreeSet<ringfence_protocol::LeaseId>,
    /// The entry of a receipt behind an item, with its name in the JSON output.
    entries: BTreeMap<Item, (&'static str, serde_json::Value)>,
    /// The resources of retained operations that a receipt has described.
    described: BTreeSet<(OperationId, Scope)>,
    /// The histories of the written objects.
    objects: BTreeMap<Scope, UndoItem>,
}

impl Changes {
    fn add(
        &mut self,
        kind: Kind,
        resources: impl IntoIterator<Item = Scope>,
        action: Option<&Action>,
        detail: Option<&String>,
    ) {
        for resource in resources.into_iter().filter(|scope| !scope.as_str().starts_with(ADMISSION_PREFIX)) {
            let (action, detail) = (action.cloned(), detail.cloned());
            self.count(Item { kind, resource, action, detail, description: None, is_incidental: false });
        }
    }

    fn count(&mut self, item: Item) {
        *self.counts.entry(item).or_default() += 1;
    }

    /// Returns false for a receipt that a guard has delivered before.
    fn is_new_receipt(&mut self, record: &AuditRecord) -> bool {
        record
            .resource
            .clone()
            .zip(record.key_hash.clone())
            .is_none_or(|receipt| self.receipts.insert(receipt))
    }

    /// Adds the resources that a guard's receipt lists. `operation` is the write's, if that is retained.
    fn add_written(&mut self, record: &AuditRecord, operation: Option<OperationId>) {
        for change in &record.changes {
            let mut item = Item::of(record, Kind::Changed, change.resource.scope(), of_change(change));
            item.is_incidental =
                change.kind == ChangeKind::Created && record.resource.as_ref() != Some(&item.resource);
            self.described.extend(operation.map(|id| (id, item.resource.clone())));
            self.entries.insert(item.clone(), ("change", json!(change)));
            self.count(item);
        }

        for scope in &record.change_scopes {
            let description =
                format!("may have some of the {} resources that the receipt does not list", unlisted(record));
            self.count(Item::of(record, Kind::Changed, scope.clone(), description));
        }

        // A route such as `POST /invoices/bulk` has a resource of its own.
        let is_listed = |scope: &Scope| record.changes.iter().any(|change| change.resource.scope() == *scope);
        let own = record.resource.clone().filter(|scope| operation.is_none() && !is_listed(scope));
        self.add(Kind::Changed, own, record.action.as_ref(), record.error.as_ref());
    }

    /// Adds a rejection for a stale read, if the record says what had changed. Returns whether it does.
    fn add_conflicts(&mut self, record: &AuditRecord) -> bool {
        for conflict in &record.conflicts {
            // The row is that of the rejected write, which may only have read the resource that has changed.
            let Some(resource) = record.resource.clone() else { continue };
            let description = if conflict.resource == resource.as_str() {
                of_conflict(conflict)
            } else {
                format!("in {}, {}", conflict.resource, of_conflict(conflict))
            };
            let item = Item::of(record, Kind::Rejected, resource, description);
            self.entries.insert(item.clone(), ("conflict", json!(conflict)));
            self.count(item);
        }

        // A gateway's rejection has a sentence instead.
        let is_stale = record.error.as_deref() == Some(ErrorCode::StaleVersion.as_str());
        let Some(reason) = record.reason.as_ref().filter(|_| is_stale) else {
            return !record.conflicts.is_empty();
        };
        for scope in record.scopes() {
            self.count(Item::of(record, Kind::Rejected, scope.clone(), reason.clone()));
        }
        true
    }

    /// `operations` are still retained, and say more than their records.
    fn add_record(&mut self, record: &AuditRecord, operations: &BTreeMap<OperationId, Operation>) {
        // A guard's receipt names its operation only if that was approved.
        let is_receipt_of = |operation: &Operation| {
            operation.state == OperationState::Succeeded
                && operation.executor.as_ref().is_some_and(|it| Some(it.lease) == record.lease)
                && record.scopes().contains(&operation.resource.scope())
        };
        let retained = match record.operation {
            Some(id) => operations.get(&id),
            None => operations.values().find(|it| record.event == RECEIPT && is_receipt_of(it)),
        };
        if !record.changes.is_empty() || record.change_count.is_some() {
            if self.is_new_receipt(record) {
                self.add_written(record, retained.map(|operation| operation.id));
            }
            return;
        }

        let kind = match (record.stage, record.event.as_str()) {
            (Stage::Replayed, _) => return,
            (Stage::Rejected, _) => Kind::Rejected,
            (_, "gateway.read") => Kind::Read,
            // A request that waits has held nothing yet, and does not know its member of a pool.
            (Stage::Attempted, "lease.acquire") => return self.waiting.extend(record.lease),
            (_, "lease.acquire") => Kind::Leased,
            (_, "lease.granted") if record.lease.is_some_and(|lease| self.waiting.remove(&lease)) => {
                Kind::Leased
            }
            _ if retained.is_none() && is_change(record) => Kind::Changed,
            _ => return,
        };
        if kind == Kind::Changed && record.event == RECEIPT && !self.is_new_receipt(record) {
            return;
        }

        // An approved write is rejected for lack of its approval before it meets a conflict.
        let is_new = record.operation.is_none_or(|id| self.recorded.insert((kind, id)))
            || !record.conflicts.is_empty();
        if is_new && !(kind == Kind::Rejected && self.add_conflicts(record)) {
            self.add(kind, record.scopes().to_vec(), record.action.as_ref(), record.error.as_ref());
        }
    }

    fn add_operation(&mut self, operation: &Operation) {
        let kind = match operation.state {
            OperationState::Succeeded => Kind::Changed,
            OperationState::Failed => Kind::Failed,
            OperationState::Canceled | OperationState::Queued
                if self.recorded.contains(&(Kind::Rejected, operation.id)) =>
            {
                return;
            }
            OperationState::Canceled => Kind::Rejected,
            OperationState::Queued | OperationState::AwaitingApproval => Kind::Pending,
            OperationState::Running | OperationState::Unknown | _ => Kind::Unknown,
        };
        let unseen = operation
            .check
            .as_ref()
            .and_then(|check| check.unseen_change.as_ref())
            .map(|_| "replaced an unseen change".to_owned());
        let detail = unseen.or(operation.cancel_reason.as_ref().map(wire_name));
        let is_described =
            |scope: &Scope| kind == Kind::Changed && self.described.contains(&(operation.id, scope.clone()));
        let resources =
            Vec::from_iter(operation.resources().map(|it| it.scope()).filter(|it| !is_described(it)));
        self.add(kind, resources, Some(&operation.action), detail.as_ref());
        self.add(
            Kind::Read,
            operation.sources.iter().filter(|_| kind != Kind::Rejected).map(|it| it.scope()),
            None,
            None,
        );
    }

    /// Returns scopes that do not overlap, each with whether it is written. The deepest are widened until they fit a list.
    fn scopes(&self) -> BTreeMap<Scope, bool> {
        let used = || {
            self.counts.keys().filter(|item| {
                item.kind != Kind::Rejected && !item.is_incidental && item.resource.segments() >= MIN_SEGMENTS
            })
        };
        let mut scopes = BTreeMap::new();
        for depth in (MIN_SEGMENTS..=ringfence_protocol::scope::MAX_SEGMENTS).rev() {
            let widened = |scope: &Scope| {
                scope
                    .covering_subtrees()
                    .nth(depth - 1)
                    .filter(|_| scope.segments() > depth)
                    .and_then(|it| it.parse().ok())
            };
            let all: BTreeSet<Scope> =
                used().map(|item| widened(&item.resource).unwrap_or_else(|| item.resource.clone())).collect();
            let is_widened = !std::mem::take(&mut scopes).is_empty();
            for item in used() {
                let outermost = item
                    .resource
                    .covering_subtrees()
                    .find_map(|subtree| all.get(subtree.as_str()))
                    .unwrap_or(&item.resource);
                *scopes.entry(outermost.clone()).or_default() |= item.kind != Kind::Read;
            }
            if scopes.len() <= MAX_ALLOW {
                if is_widened {
                    output::note(&format!(
                        "note: the scopes were widened to their first {depth} segments, to stay within {MAX_ALLOW}"
                    ));
                }
                break;
            }
        }
        scopes
    }

    fn object_of(&self, item: &Item) -> Option<&UndoItem> {
        self.objects.get(&item.resource).filter(|_| item.kind == Kind::Changed)
    }

    fn json(&self, item: &Item, count: u64) -> serde_json::Value {
        let (mut fields, mut object) = (json!(item), json!(self.object_of(item)));
        fields["count"] = count.into();
        if let Some((name, entry)) = self.entries.get(item) {
            fields[*name] = entry.clone();
        }
        for name in ["effect", "written_at", "later_writer"] {
            if let Some(value) = object.get_mut(name) {
                fields[name] = value.take();
            }
        }
        fields
    }

    fn table(&self) -> String {
        // Only a gateway records the history of an object.
        let has_objects = !self.objects.is_empty();
        let has_descriptions = self.counts.keys().any(|item| item.description.is_some());
        let row = |(item, count): (&Item, &u64)| {
            let mut row = vec![
                wire_name(&item.kind),
                item.resource.to_string(),
                optional(item.action.as_ref()),
                count.to_string(),
                optional(item.detail.as_ref()),
            ];
            if has_objects {
                let object = self.object_of(item);
                row.extend([
                    optional(object.and_then(|it| it.effect.as_ref()).map(wire_name).as_ref()),
                    optional(object.and_then(|it| it.written_at.as_ref())),
                    optional(object.and_then(|it| it.later_writer.as_ref())),
                ]);
            }
            row.extend(has_descriptions.then(|| optional(item.description.as_ref())));
            row
        };

        let mut header = vec!["KIND", "RESOURCE", "ACTION", "TIMES", "DETAIL"];
        if has_objects {
            header.extend(["EFFECT", "AT", "LATER WRITER"]);
        }
        header.extend(has_descriptions.then_some("CHANGES"));
        columns(&header, self.counts.iter().map(row).collect())
    }
}

async fn operations_of(client: &Client, run: RunId) -> Result<BTreeMap<OperationId, Operation>, Failure> {
    let (mut all, mut filter) =
        (BTreeMap::new(), OperationFilter { run: Some(run), ..OperationFilter::default() });
    loop {
        let page = client.api().operations(&filter).await?.body;
        all.extend(page.items.into_iter().map(|operation| (operation.id, operation)));
        let Some(cursor) = page.next_cursor else { return Ok(all) };
        filter.page.cursor = Some(cursor);
    }
}

async fn objects(client: &Client, run: RunId) -> Result<BTreeMap<Scope, UndoItem>, Failure> {
    let (mut all, mut query) = (BTreeMap::new(), String::new());
    loop {
        let page: Page<UndoItem> = match client.ask(Call::get(format!("/v1/runs/{run}/undo{query}"))).await {
            // The cluster has evicted the run, and only the journal may still have it.
            Err(error) if error.code() == Some(ErrorCode::NotFound) => return Ok(all),
            result => result?.body,
        };
        all.extend(
            page.items
                .into_iter()
                .map(|item| (item.collection.as_ref().unwrap_or(&item.resource).scope(), item)),
        );
        let Some(cursor) = page.next_cursor else { return Ok(all) };
        query = format!("?cursor={cursor}");
    }
}

fn journal_reader(target: &ConnectionArgs) -> Result<Client, Failure> {
    target.client(target.available_role(&[Role::Auditor, Role::Orchestrator]))
}

/// Visits the run's audit records, and returns their number.
async fn read_journal(
    client: &Client,
    writer: &Writer,
    mut visit: impl FnMut(&AuditRecord),
) -> Result<usize, Failure> {
    let mut count = 0;
    for run in &writer.runs {
        count += match read_run_journal(client, *run, &mut visit).await {
            // Only an auditor can read the records of a run that the cluster has evicted.
            Err(error) if writer.is_job && error.code() == Some(ErrorCode::NotFound) => 0,
            result => result?,
        };
    }
    Ok(count)
}

async fn read_run_journal(
    client: &Client,
    run: RunId,
    mut visit: impl FnMut(&AuditRecord),
) -> Result<usize, ringfence_client::Error> {
    let (mut position, mut count) = (PageOf { limit: Some(PAGE_SIZE), ..PageOf::default() }, 0);
    loop {
        let page = client.run_journal(run, &position).await?.body;
        count += page.items.len();
        page.items.iter().for_each(&mut visit);
        let Some(cursor) = page.next_cursor else { return Ok(count) };
        position.cursor = Some(cursor);
    }
}

fn is_change(record: &AuditRecord) -> bool {
    match (record.stage, record.event.as_str()) {
        (Stage::Replayed | Stage::Rejected, _) => false,
        (Stage::Completed, RECEIPT) if record.error.is_none() => true,
        _ => record.to_state.as_deref() == Some("succeeded"),
    }
}

/// Returns the resources that the journal shows a run to have written, or that it may have.
pub(super) async fn written_resources(
    target: &ConnectionArgs,
    writer: &Writer,
) -> Result<BTreeSet<ResourceId>, Failure> {
    let (mut written, mut unfinished) = (BTreeSet::new(), BTreeSet::new());
    let visit = |record: &AuditRecord| {
        if let Some(operation) = record.operation {
            if is_change(record) {
                unfinished.remove(&operation);
            } else if record.stage == Stage::Accepted
                && record.route.as_deref() == Some("/v1/operations/{operation}/start")
            {
                unfinished.insert(operation);
            }
        }
        let scopes = record
            .scopes()
            .iter()
            .filter(|scope| is_change(record) && !scope.as_str().starts_with(ADMISSION_PREFIX));
        written.extend(scopes.filter_map(|scope| scope.as_str().parse::<ResourceId>().ok()));
    };
    let client = journal_reader(target)?;
    read_journal(&client, writer, visit).await?;

    // The cluster lists an operation under the run that claimed it, which need not be the one that executed it.
    for id in unfinished {
        let operation = match client.api().operation(id).await {
            Err(error) if error.code() == Some(ErrorCode::NotFound) => continue,
            result => result?.body,
        };
        if operation.kind() == OperationKind::Exec || operation.state != OperationState::Failed {
            written.insert(operation.resource);
        }
    }
    Ok(written)
}

fn note_direct_writes(writer: &Writer, changes: &Changes, job: RunId) {
    // Only the user of a gateway expects that its writes can be undone.
    if !changes.objects.is_empty() {
        return writer.direct_writes.iter().for_each(|write| output::note(&format!("note: {write}")));
    }

    let has_changes = changes.counts.keys().any(|item| item.kind == Kind::Changed);
    if !has_changes && !writer.direct_writes.is_empty() {
        output::note(&format!(
            "note: the journal has no receipt for this job's writes; `ringfence job show {job}` lists them"
        ));
    }
}

pub(super) async fn run(
    args: &ChangesArgs,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = journal_reader(target)?;
    let run = args.run.id(&client).await?;
    let (writer, mut changes) = (Writer::read(&client, run).await?, Changes::default());
    let mut operations = BTreeMap::new();
    for run in &writer.runs {
        operations.append(&mut operations_of(&client, *run).await?);
    }

    if read_journal(&client, &writer, |record| changes.add_record(record, &operations)).await? == 0 {
        if !writer.is_job {
            client.api().run(run).await?;
        }
        output::note(
            "note: the audit journal no longer has this run, so its reads and rejections are missing",
        );
    }
    operations.values().for_each(|operation| changes.add_operation(operation));
    let scopes = if args.form.is_some() { changes.scopes() } else { BTreeMap::new() };
    match args.form {
        None => {
            changes.objects = objects(&client, run).await?;
            note_direct_writes(&writer, &changes, run);

            let table = changes.table();
            let names = RunNames::load(target, if how == Output::Table { &table } else { "" }).await;
            let items = changes.counts.iter().map(|(item, count)| changes.json(item, *count));
            print_result(how, &json!({"run": run, "items": items.collect::<Vec<_>>()}), || {
                names.annotate(&table)
            })
        }
        Some(Form::Allow) if scopes.is_empty() => {
            // A shell ignores the failure of `$(…)`, so the command that gets this option must fail too.
            output::line("--allow=/no-scope-was-used/").ok();
            Err(Failure::Local(format!("{run} used no scope, and a run without --allow may use any")))
        }
        Some(Form::Allow) => {
            // With `=`, a shell leaves `/**` as it is even in a command substitution.
            let options: Vec<_> = scopes.keys().map(|scope| format!("--allow={scope}")).collect();
            print_result(how, &json!({"allow": Vec::from_iter(scopes.keys())}), || options.join(" "))
        }
        Some(Form::Job) => {
            let mode = |writes| if writes { "exclusive" } else { "shared" };
            let entries = scopes.iter().map(|(scope, writes)| json!({"scope": scope, "mode": mode(*writes)}));
            let plan = json!({"jobs": [{"name": run, "write_set": entries.collect::<Vec<_>>()}]});
            print_result(how, &plan, || format!("{plan:#}"))
        }
    }?;
    Ok(ExitCode::SUCCESS)
}
