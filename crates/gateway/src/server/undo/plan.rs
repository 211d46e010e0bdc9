//! The plan for one object: the cluster's records, compared with the object as it is now.
use super::{Planned, Undo};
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
    ErrorCode, Problem, Reason,
    api::{UndoItem, UndoVerdict},
    gateway::{
        DETAILS, GatewayClaim, GatewayRead, ObjectHistory, ObjectRecords, ReadAccess, RecordedChange,
        Reversal, ReviewDepth, RuleDecision, UNDO_PATH, UndoClaim,
    },
};

/// The write that undoes one object.
pub(super) struct Step<'a> {
    pub(super) call: Call<'a>,
    pub(super) pin: Option<String>,
    pub(super) current: Snapshot,
    goal: Snapshot,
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
    fn call(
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

    /// Reads the object, updates the verdict, and returns the write if there is to be one.
    pub(super) async fn step(
        &self,
        records: Option<&ObjectRecords>,
        item: &mut UndoItem,
    ) -> Result<Option<Step<'a>>, Problem> {
        item.diff.clear();
        let Some(records) = records else { return Ok(None) };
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
        let states = States { object, before, after, expected, current };
        let Some(mut goal) = decide(protocol, records, &states, item) else { return Ok(None) };

        let Reverting { method, target, headers, body, pin } =
            protocol.revert(reader, &states, &mut goal).await?.map_err(impossible)?;
        let call = self.call((&upstream, &url), (method, &target), &headers, body)?;
        if call.resource()? != item.resource {
            return Err(impossible("the routes now give it another resource"));
        }
        Ok(Some(Step { call, pin, current: states.current, goal }))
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

    /// Fails only if the whole undo cannot continue.
    pub(super) async fn plan(
        &self,
        mut history: ObjectHistory,
    ) -> Result<(UndoItem, Option<Planned>), Problem> {
        // The diff shows the run the object, so this is authorized and audited as its read.
        if history.records.is_some() {
            let read = GatewayRead {
                resource: Some(history.item.resource.clone()),
                route: Reason::shortened(&format!("POST {UNDO_PATH}")),
                despite_unknown: true,
                is_tracked: false,
                sources: Vec::new(),
                access: ReadAccess::Whole,
            };
            self.cluster.call(&read).await.map_err(|error| rejection(&error))?;
        }

        let write = Box::pin(self.plan_write(&mut history)).await.unwrap_or_else(|problem| {
            history.item.leave(UndoVerdict::Irreversible, problem.detail);
            None
        });
        let records = history.records.as_ref().filter(|records| records.first.command.is_some()).cloned();
        let mut item = history.into_item();
        if let Some(records) = records.filter(|_| item.command.is_some()) {
            item.command = Box::pin(self.command(&records)).await.or(item.command);
        }
        Ok((item, write))
    }

    async fn command(&self, records: &ObjectRecords) -> Option<String> {
        let ChangeData { upstream, url, object, before, .. } = data_of(&records.first).ok()?;
        let read = self
            .call((&upstream, &url), (Method::GET, &object.target), &object.headers, Bytes::new())
            .ok()?;
        let after = data_of(records.last()).ok()?.after?;
        model_of(&read).undoable()?.command(self.reader(&read).ok()?, &before, &after).await
    }

    async fn plan_write(&self, history: &mut ObjectHistory) -> Result<Option<Planned>, Problem> {
        let ObjectHistory { item, records } = history;
        let Some(step) = self.step(records.as_deref(), item).await? else { return Ok(None) };
        let (claim, own_diff) = self.claim(&step.call, item, ReviewDepth::Preview).await?;
        let request = ringfence_client::Call::read_only_post("/v1/gateway/rules", &claim);
        let RuleDecision { denial, may_need_approval } =
            self.cluster.client.ask(request).await.map_err(|error| rejection(&error))?.body;
        if let Some(denial) = denial {
            return Err(impossible(denial));
        }

        item.diff = step.current.diff(self.reader(&step.call)?, &step.goal);
        if step.current.content.is_none() && step.goal.content.is_none() {
            item.diff.extend(own_diff);
        }
        let is_final = !step.current.is_recoverable();
        item.diff.extend(
            is_final.then(|| "@@ its current content gets no copy, so this step is final".to_owned()),
        );
        Ok(Some(Planned { state: step.current.digest(), may_need_approval, is_final }))
    }
}
