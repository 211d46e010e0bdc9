//! The plan for one object: the cluster's records, compared with the object as it is now.
use super::{
    Undo,
    object::{Object, Planned, Recorded},
};
use crate::{
    check::{
        Reader, model_of,
        record::{ChangeData, Headers, Reverting, Snapshot, States, Undoable, header_map},
    },
    cluster::rejection,
    request::{Address, Call, Via, body::Upload, digest::Digester},
    spool::Payload,
    upstream::Context,
};
use bytes::Bytes;
use http::Method;
use ringfence_protocol::{
    ErrorCode, Problem, Reason, ResourceId,
    api::{UndoItem, UndoVerdict},
    gateway::{
        DETAILS, GatewayClaim, GatewayRead, ObjectHistory, ObjectRecords, ReadAccess, RecordedChange,
        Reversal, ReviewDepth, RuleDecision, UNDO_PATH, UndoClaim,
    },
};

/// The write that undoes one object.
pub(super) struct Step<'a> {
    pub(super) call: Call<'a>,
    pub(super) write: Reverting,
    /// The digest of the object's present state.
    pub(super) state: u64,
}

/// An object that has just been read.
pub(super) struct Inspected<'a> {
    read: Call<'a>,
    pub(super) protocol: &'static dyn Undoable,
    pub(super) states: States,
}

pub(super) fn impossible(reason: impl Into<String>) -> Problem {
    Problem::new(ErrorCode::InvalidTransition, reason.into())
}

fn data_of(change: &RecordedChange) -> Result<ChangeData, Problem> {
    serde_json::from_str(&change.data)
        .map_err(|_| impossible("its record is from a later release; upgrade the gateway"))
}

/// Returns the state to write. Otherwise `item` says why there is none.
fn decide(
    protocol: &dyn Undoable,
    records: &ObjectRecords,
    states: &States,
    item: &mut UndoItem,
) -> Option<Snapshot> {
    // If the run's last write is unknown, a difference in any field may be its work.
    let is_in_doubt =
        records.unknown.is_some() && records.unknown == item.operation && !states.is_as_expected();
    let goal = protocol.goal(states).filter(|_| !is_in_doubt);
    let is_merged = protocol.merges()
        && goal.as_ref().is_some_and(|it| it.content.is_some() && it.content == states.current.content);
    let is_as_undone = records.is_undone && records.undo.is_some() && states.is_as_expected();
    if states.is_as_before() || is_merged || is_as_undone {
        (item.verdict, item.reason) = (UndoVerdict::AsBefore, None);
        return None;
    }

    match (goal.filter(|_| !records.is_undone), records.unknown, records.reversal()) {
        _ if item.reason.is_some() => {}
        (None, Some(unknown), _) if is_in_doubt => {
            item.leave(
                UndoVerdict::Irreversible,
                format!("it has changed, perhaps by {unknown}, whose outcome is unknown"),
            );
        }
        (None, Some(undo), _) => item.leave(
            UndoVerdict::Changed,
            format!("it was changed outside the gateway, or by the interrupted undo {undo}"),
        ),
        (None, None, _) => item.leave(UndoVerdict::Changed, "it was changed outside the gateway"),
        (Some(_), _, Reversal::Impossible(reason)) => item.leave(UndoVerdict::Irreversible, reason),
        (Some(goal), ..) => {
            item.verdict = if goal.is_missing() { UndoVerdict::Delete } else { UndoVerdict::Restore };
            return Some(goal);
        }
    }
    None
}

impl<'a> Undo<'a> {
    /// Matches a request of the gateway's own against the routes, as if the run had sent it.
    pub(super) fn call(
        &self,
        (name, url): (&str, &str),
        (method, target): (Method, &str),
        headers: &Headers,
        body: Bytes,
    ) -> Result<Call<'a>, Problem> {
        let found = self
            .active
            .config
            .upstreams
            .get_key_value(name)
            .filter(|(_, it)| it.url == url && it.is_faithful());
        let (name, upstream) = found.ok_or_else(|| {
            impossible(format!("this gateway has no upstream `{name}` at the URL that was written"))
        })?;
        let request = http::Request::builder().method(method).uri(target).body(());
        let (mut head, ()) = request.map_err(|error| impossible(error.to_string()))?.into_parts();
        head.headers = header_map(headers);

        let mut digester = Digester::new("");
        digester.update(&body);
        let upload =
            Upload { payload: Payload::Memory(body), digests: Some(digester.finish()), start: Bytes::new() };
        Call::at(Address { name, upstream, via: Via::Listener }, &head, upload)
    }

    pub(super) fn reader<'r>(&'r self, call: &'r Call<'r>) -> Result<Reader<'r>, Problem> {
        let active = self.active;
        let http = active.backends[call.name]
            .as_http()
            .ok_or_else(|| impossible("its upstream is not an HTTP API"))?;
        let (secrets, limits) = (&active.secrets[call.name], active.config.limits);
        Ok(Reader {
            context: Context {
                cluster: &self.cluster,
                secrets,
                limits,
                spool: &active.spool,
                call,
                link: None,
            },
            http,
        })
    }

    pub(super) async fn inspect(&self, records: &ObjectRecords) -> Result<Inspected<'a>, Problem> {
        let ChangeData { upstream, url, object, before, .. } = data_of(&records.first)?;
        let read =
            self.call((&upstream, &url), (Method::GET, &object.target), &object.headers, Bytes::new())?;
        let reader = self.reader(&read)?;

        let protocol = model_of(&read).undoable().filter(|_| !read.is_operation());
        let protocol = protocol.ok_or_else(|| impossible("the routes do not let a run read it"))?;
        let current = protocol
            .read(reader, &object)
            .await?
            .ok_or_else(|| impossible("the gateway could not tell its current state"))?;
        let (after, expected) = (data_of(records.last())?.after, data_of(records.latest())?.after);
        Ok(Inspected { read, protocol, states: States { object, before, after, expected, current } })
    }

    /// Updates the verdict. Returns the write if there is to be one, and the state that it makes.
    pub(super) async fn step(
        &self,
        found: &Inspected<'a>,
        records: &ObjectRecords,
        item: &mut UndoItem,
    ) -> Result<Option<(Step<'a>, Snapshot)>, Problem> {
        let Inspected { read, protocol, states } = found;
        let Some(mut goal) = decide(*protocol, records, states, item) else { return Ok(None) };
        let write = protocol.revert(self.reader(read)?, states, &mut goal).await?.map_err(impossible)?;
        Ok(Some((self.step_of(found, write, item)?, goal)))
    }

    pub(super) fn step_of(
        &self,
        found: &Inspected<'a>,
        write: Reverting,
        item: &UndoItem,
    ) -> Result<Step<'a>, Problem> {
        let upstream = (found.read.name, found.read.upstream.url.as_str());
        let call =
            self.call(upstream, (write.method.clone(), &write.target), &write.headers, write.body.clone())?;
        if call.resource()? != item.resource {
            return Err(impossible("the routes now give it another resource"));
        }
        Ok(Step { call, write, state: found.states.current.digest() })
    }

    /// Returns the claim of a write with everything that policy needs, and the protocol's own diff if it has one.
    pub(super) async fn claim(
        &self,
        call: &Call<'_>,
        item: &UndoItem,
        depth: ReviewDepth,
    ) -> Result<(GatewayClaim, Vec<String>), Problem> {
        let (mut claim, reach) =
            (call.claim(ringfence_client::fresh_key().as_str())?, model_of(call).reach(call)?);
        claim.undo = item.operation.map(|undoes| UndoClaim { undoes, plan: self.id });
        // The write that is undone may have the same business key.
        claim.business_key = None;
        claim.reach.targets = reach.targets;

        // The view of the request would put the copy in the log.
        let mut command = claim.command.value();
        command[DETAILS]["view"].take();
        claim.command = (&command).into();
        if !reach.needs_lookup {
            return Ok((claim, Vec::new()));
        }

        let reader = self.reader(call)?;
        let review = model_of(call).review(reader, depth).await?;
        claim.reach.targets = review.targets.unwrap_or(claim.reach.targets);
        let mask = reader.context.secrets.mask();
        Ok((claim, review.diff.iter().map(|line| mask.text(line)).collect()))
    }

    /// Fails if a rule denies the write.
    pub(super) async fn rules_for(&self, claim: &GatewayClaim) -> Result<RuleDecision, Problem> {
        let request = ringfence_client::Call::read_only_post("/v1/gateway/rules", claim);
        let rules: RuleDecision =
            self.cluster.client.ask(request).await.map_err(|error| rejection(&error))?.body;
        rules.denial.clone().map_or(Ok(rules), |denial| Err(impossible(denial)))
    }

    /// A diff or a copy shows the run the object, so it is authorized and audited as that run's read.
    async fn authorize_read(&self, resource: &ResourceId) -> Result<(), Problem> {
        let read = GatewayRead {
            resource: Some(resource.clone()),
            route: Reason::shortened(&format!("POST {UNDO_PATH}")),
            despite_unknown: true,
            is_tracked: false,
            sources: Vec::new(),
            access: ReadAccess::Whole,
            drops_positions: false,
        };
        self.cluster.call(&read).await.map(drop).map_err(|error| rejection(&error))
    }

    /// Returns the content that an object had before the run.
    pub(super) async fn copy_of(&self, resource: &ResourceId) -> Result<Bytes, Problem> {
        self.authorize_read(resource).await?;
        let none = || {
            Problem::new(
                ErrorCode::NotFound,
                format!(
                    "the run's records have no copy of {resource}; the plan flags the objects that have one"
                ),
            )
        };
        let records =
            self.history_of(resource).await?.and_then(|history| history.records).ok_or_else(none)?;

        let ChangeData { upstream, url, object, before, .. } = data_of(&records.first)?;
        if self
            .call((&upstream, &url), (Method::GET, &object.target), &object.headers, Bytes::new())?
            .is_operation()
        {
            return Err(impossible("the routes do not let a run read it"));
        }
        before.content.ok_or_else(none)
    }

    /// Explains why the write with this request line has no record.
    fn cause_of_missing_record(&self, request: &str) -> Option<String> {
        let (method, path) = request.split_once(" /")?;
        let (name, target) = path.split_at(path.find('/')?);
        let upstream = self.active.config.upstreams.get(name)?;
        if upstream.mcp.is_none() && !upstream.is_transparent() {
            return Some(format!("the upstream `{name}` is not in transparent mode"));
        }

        // The body is not known, and some requests name their objects there.
        let method: Method = method.parse().ok().filter(|_| upstream.mcp.is_none())?;
        if let Ok(call) = self.call((name, &upstream.url), (method, target), &Headers::new(), Bytes::new()) {
            model_of(&call).undoable()?.objects(&call)?;
        }
        Some(format!(
            "the upstream `{name}` {} `record_earlier_states`",
            if upstream.record_earlier_states { "did not yet have" } else { "lacks" }
        ))
    }

    fn recorded(&self, records: &ObjectRecords) -> Option<Recorded> {
        let ChangeData { upstream, url, object, before, after } = data_of(&records.first).ok()?;
        let protocol =
            self.active.config.upstreams.get(&upstream).and_then(|it| it.preset?.model().undoable());

        // The run may have copied an object, and then changed or deleted that copy.
        let last = records.last.as_ref().and_then(|last| data_of(last).ok()?.after?.source);
        Some(Recorded {
            upstream,
            url,
            target: object.target,
            has_copy: before.content.is_some(),
            before: before.validators,
            is_file: protocol.is_some_and(Undoable::stores_files),
            source: last.or(after.and_then(|after| after.source)),
        })
    }

    /// Plans one object as if it were alone. Fails only if the whole undo cannot continue.
    pub(super) async fn plan(
        &self,
        history: ObjectHistory,
        cursor: Option<String>,
    ) -> Result<Object, Problem> {
        let (ObjectHistory { mut item, records, first_write, unrecorded_request }, scopes) =
            (history, &self.request.scopes);
        item.diff.clear();
        if let Some(request) = unrecorded_request {
            let cause = self
                .cause_of_missing_record(&request)
                .unwrap_or_else(|| "this kind of write cannot be undone".into());
            item.reason = Some(format!("its earlier state was not recorded, because {cause}"));
        }

        let is_in_scope = scopes.is_empty() || scopes.iter().any(|scope| scope.covers(&item.resource));
        let mut object = Object {
            item,
            cursor,
            first_write,
            is_in_scope,
            recorded: None,
            relations: None,
            write: None,
            command: None,
        };
        let Some(records) = records else { return Ok(object) };
        if is_in_scope {
            self.authorize_read(&object.item.resource).await?;
        }

        object.recorded = self.recorded(&records);
        object.command = records.command();
        if let Err(problem) = Box::pin(self.compare(&records, &mut object)).await {
            object.item.leave(UndoVerdict::Irreversible, problem.detail);
        }
        Ok(object)
    }

    async fn compare(&self, records: &ObjectRecords, object: &mut Object) -> Result<(), Problem> {
        let found = self.inspect(records).await?;
        let Inspected { read, protocol, states } = &found;
        let step = self.step(&found, records, &mut object.item).await;

        let goal = if let Ok(Some((_, goal))) = &step { Some(goal) } else { None };
        object.relations = protocol.relations(states, goal).map(Box::new);
        if object.is_as_before() && !states.before.managers.is_empty() && protocol.follow_up(states).is_some()
        {
            object.item.lost =
                Some("the managers of its fields; the next server-side apply needs --force-conflicts".into());
        }
        if !object.is_in_scope || object.is_as_before() {
            return Ok(());
        }

        // The records have no command if it would also revert the pushes of another writer.
        if !records.is_undone && (protocol.merges() || object.command.is_some()) {
            object.command = protocol.command(self.reader(read)?, states).await.or(object.command.take());
        }
        if let Some((step, goal)) = step? {
            object.write = Some(self.plan_write(&found, &step, &goal, &mut object.item).await?);
        }
        Ok(())
    }

    async fn plan_write(
        &self,
        found: &Inspected<'_>,
        step: &Step<'_>,
        goal: &Snapshot,
        item: &mut UndoItem,
    ) -> Result<Planned, Problem> {
        let (claim, own_diff) = self.claim(&step.call, item, ReviewDepth::Preview).await?;
        let rules = self.rules_for(&claim).await?;

        let (reader, current) = (self.reader(&step.call)?, &found.states.current);
        item.diff = current.diff(reader, goal);
        if current.content.is_none() && goal.content.is_none() {
            item.diff.extend(own_diff);
        }
        let is_final = !current.is_recoverable();
        item.diff.extend(
            is_final.then(|| "@@ its current content gets no copy, so this step is final".to_owned()),
        );

        let dry_run = found.protocol.dry_run(reader, &found.states, &step.write).await?;
        Ok(Planned { state: step.state, rules, is_final, replaces_moved: false, dry_run })
    }
}
