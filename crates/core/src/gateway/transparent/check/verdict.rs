//! The verdict on a whole write, from the conflicts of its objects.
use super::{conflicts::Conflict, lookup::Owner};
use crate::{
    gateway::{
        ordering::is_at_or_above,
        state::{
            bases::Basis,
            object_state::{FieldKey, StoredState},
        },
    },
    state::State,
    upgrade::features::Features,
};
use alloc::{boxed::Box, collections::BTreeSet, string::String, vec::Vec};
use ringfence_protocol::{
    ResourceId, RunId, Timestamp,
    api::{ChangeOrigin, UnseenChange, WriteCheck},
    gateway::{
        CheckRules, CheckStatus, GatewayStatus, InspectedObject, Inspection, InspectionDepth,
        InspectionRequest, ObjectState, WriteKind,
    },
    refusal::{Change, WriteCause},
};

const MAX_NAMED_FIELDS: usize = 8;
/// An upstream's clock must not make an operation that cannot be printed. This is the year 9000.
const MAX_UNIX_S: u64 = 221_845_392_000;

/// A write, and everything that is known about its objects.
pub(super) struct Candidate<'a> {
    pub(super) owner: Owner<'a>,
    /// The ID under which the write's invocation has read, if it has `Ringfence-Call`.
    pub(super) reader: Option<RunId>,
    pub(super) rules: &'a CheckRules,
    pub(super) objects: Vec<&'a ResourceId>,
    /// The bases, each with the position of its object.
    pub(super) bases: Vec<(u16, Basis)>,
    /// The number of bases, from the first, that are the invocation's.
    pub(super) invocation_bases: usize,
    /// The number of bases, from the last, that are those of drafts.
    pub(super) draft_bases: usize,
    pub(super) inspection: Option<&'a Inspection>,
    /// Whether the write belongs to an undo, which has read its objects by itself.
    pub(super) is_undo: bool,
    /// Whether a body that was rejected earlier can still come from the same read result, and no guard compares it.
    pub(super) checks_body: bool,
}

pub(super) enum Verdict {
    Pass(Box<WriteCheck>),
    Inspect(Inquiry),
    Reject(ResourceId, WriteCause),
}

/// The facts that the gateway must find out before a verdict.
pub(in crate::gateway::transparent) struct Inquiry {
    request: InspectionRequest,
    tool_calls: Vec<String>,
}

impl Inquiry {
    pub(in crate::gateway::transparent) fn into_status(self, status: GatewayStatus) -> GatewayStatus {
        GatewayStatus {
            check: Some(CheckStatus::Inspect(self.request)),
            tool_calls: self.tool_calls,
            ..status
        }
    }
}

/// The rule that has found a conflict.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    UnseenChange,
    OwnChange(Change),
    UnreadEdit,
    ReadRequired,
    OnlyListed,
    /// A call of an MCP read tool has another result than the run got.
    OtherResult,
}

pub(super) struct Finding<'a> {
    pub(super) position: u16,
    tool: Option<&'a str>,
    rule: Rule,
    pub(super) conflict: Conflict,
    /// Whether the basis is that of the write's invocation.
    pub(super) is_of_invocation: bool,
    is_of_draft: bool,
}

impl<'a> Finding<'a> {
    const fn of_run(position: u16, tool: Option<&'a str>, rule: Rule, conflict: Conflict) -> Self {
        Self { position, tool, rule, conflict, is_of_invocation: false, is_of_draft: false }
    }
}

impl<'a> Candidate<'a> {
    pub(super) fn inspected(&self, position: u16) -> Option<&'a InspectedObject> {
        let objects = &self.inspection?.objects;
        let index = objects.binary_search_by_key(&position, |object| object.position).ok()?;
        Some(&objects[index])
    }

    pub(super) fn object(&self, position: u16) -> &'a ResourceId {
        self.objects[usize::from(position)]
    }

    fn is_of_draft(&self, position: u16, basis: &Basis) -> bool {
        self.bases.iter().rev().take(self.draft_bases).any(|(own, it)| *own == position && it == basis)
    }

    /// Returns the index of a finding that rejects the write whatever its run reads next.
    fn find_outdated_draft(&self, findings: &[Finding<'_>]) -> Option<usize> {
        findings
            .iter()
            .position(|it| it.is_of_draft && (self.rules.rejects_unseen || it.conflict.is_after_read))
    }
}

/// Returns the positions of the objects whose inspection could change the verdict, or all with `inspects_all`.
fn objects_to_inspect(
    write: &Candidate<'_>,
    findings: &[Finding<'_>],
    inspects_all: bool,
    features: Features,
) -> BTreeSet<u16> {
    // A partial view cannot dismiss the change of another run.
    let is_final =
        |finding: &Finding<'_>| finding.rule == Rule::UnseenChange && finding.conflict.is_after_read;
    if write.rules.edit.is_partial_view && findings.iter().any(is_final) {
        // It can only name the changed fields.
        let is_described = write.rules.kind != WriteKind::Delete || features.explains_stale_deletions();
        let has_fields = |basis: &Basis| matches!(basis.state, StoredState::Fields(..)) && !basis.is_guess;
        let described = write.bases.iter().filter(|(_, it)| has_fields(it) && is_described);
        return described.map(|(position, _)| *position).collect();
    }

    // Any other inspection can dismiss a conflict.
    let mut wanted: BTreeSet<u16> = findings.iter().map(|finding| finding.position).collect();

    // It can also reveal an outside change.
    let is_structured = write.rules.max_depth == InspectionDepth::Effect;
    for (position, basis) in &write.bases {
        if is_structured || basis.state != StoredState::Unknown {
            wanted.insert(*position);
        }
    }

    if inspects_all {
        wanted.extend((0_u16..).take(write.objects.len()));
    }
    wanted
}

/// Looks up the names of fields in an inspection, because a basis has only their digests.
fn field_names(found: &InspectedObject, keys: &[FieldKey]) -> Vec<String> {
    let present = if let ObjectState::Fields(object) = &found.state { &object.fields[..] } else { &[] };
    let names: BTreeSet<_> =
        present.iter().map(|field| &field.name).chain(found.altered.iter().flatten()).collect();
    names
        .into_iter()
        .filter(|name| keys.contains(&FieldKey::of(name)))
        .take(MAX_NAMED_FIELDS)
        .cloned()
        .collect()
}

impl State {
    /// Asks for no more than it needs: the state if a basis has one to compare, and the effect only after a conflict.
    /// With `inspects_all`, objects without a basis are inspected too.
    pub(super) fn decide(&mut self, write: &Candidate<'_>, inspects_all: bool) -> Verdict {
        let rules = write.rules;
        let mut findings = self.collect_findings(write);

        let wanted = objects_to_inspect(write, &findings, inspects_all, self.features());
        let depth =
            if findings.is_empty() { rules.max_depth.min(InspectionDepth::State) } else { rules.max_depth };
        let inspected_depth = write.inspection.map_or(InspectionDepth::None, |inspection| inspection.depth);
        if !wanted.is_empty() && depth > inspected_depth {
            let version = self.gateway.sample_version(write.owner.0);
            let objects = wanted.into_iter().collect();
            let request = InspectionRequest { version, depth, objects };
            return Verdict::Inspect(Inquiry { request, tool_calls: Vec::new() });
        }

        // A repeated read can reveal an outside change, but cannot dismiss that of another run.
        let is_decided = findings.iter().any(|it| rules.rejects_unseen || it.conflict.is_after_read);
        if write.inspection.is_none() && !is_decided && write.bases_with_calls().next().is_some() {
            let version = self.gateway.sample_version(write.owner.0);
            let request = InspectionRequest { version, depth: InspectionDepth::State, objects: Vec::new() };
            return Verdict::Inspect(Inquiry { request, tool_calls: write.calls_to_repeat() });
        }

        // Another run's change after a read is always rejected, so it comes first and is the one that is described.
        findings.sort_by_key(|finding| !finding.conflict.is_after_read);
        // A new read would resolve the others, so an outdated draft goes before them.
        let draft = write
            .find_outdated_draft(&findings)
            .filter(|_| write.reader.is_none() && self.features().explains_outdated_drafts());
        if let Some(index) = draft {
            findings[..=index].rotate_right(1);
        }

        let mut check = Box::new(WriteCheck::default());
        check.unseen_change = self.describe_unseen_change(write, &findings);
        let is_rejected =
            rules.rejects_unseen || findings.first().is_some_and(|it| it.conflict.is_after_read);
        if is_rejected && let Some(change) = check.unseen_change.take() {
            let shown = self.basis_before_shown_change(write, &findings[0]);
            let is_shown = shown.is_some();
            let start_version = self.gateway.commands().start_version(write.owner.1);
            let is_of_earlier_command = shown.is_some_and(|basis| {
                basis.version.max(basis.state_version) < start_version
                    && basis.held_reads.last_read >= start_version
            });
            self.note_findings(write, &findings);
            let resource = change.resource.clone();
            let cause = match findings[0].rule {
                Rule::ReadRequired | Rule::OnlyListed => WriteCause::Unread,
                _ if write.reader.is_some() => {
                    WriteCause::OfCall(Box::new(change), write.call_conflict(&findings))
                }
                _ if draft.is_some() => WriteCause::Draft(Box::new(change)),
                Rule::UnseenChange if is_of_earlier_command => WriteCause::EarlierCommand(Box::new(change)),
                Rule::UnseenChange if is_shown => WriteCause::EarlierCopy(Box::new(change)),
                Rule::UnseenChange
                    if rules.edit.is_partial_view && change.origin == ChangeOrigin::Outside =>
                {
                    WriteCause::OtherResponse(Box::new(change))
                }
                Rule::UnseenChange => WriteCause::Unseen(Box::new(change)),
                Rule::OwnChange(change) => WriteCause::OwnChange(change),
                Rule::UnreadEdit => WriteCause::NeverRead(Box::new(change), write.owner.1),
                Rule::OtherResult => WriteCause::OtherResponse(Box::new(change)),
            };
            return Verdict::Reject(resource, cause);
        }
        if let Some(position) = self.find_stale_body(write) {
            return Verdict::Reject(write.object(position).clone(), WriteCause::SameBody(write.owner.1));
        }

        check.conflict = write.bases.iter().any(|(_, basis)| basis.follows_conflict);
        if let Some(repository) = &rules.repository {
            let bases = self.bases_of(write.owner.1, repository, rules);
            check.conflict |= bases.iter().any(|basis| basis.follows_conflict);
        }
        check.skipped = write.inspection.map(|inspection| inspection.skipped.clone()).unwrap_or_default();
        Verdict::Pass(check)
    }

    /// Records a rejection, so that the next read of each object counts.
    fn note_findings(&mut self, write: &Candidate<'_>, findings: &[Finding<'_>]) {
        // After a listing, no change is known, so the same body must pass once the run has read the object.
        for finding in findings.iter().filter(|finding| finding.rule != Rule::OnlyListed) {
            if finding.is_of_invocation {
                self.note_invocation_conflict(write, finding.position);
                continue;
            }
            self.note_rejected(write, finding);
            self.note_stale_pins(write, finding.position, matches!(finding.rule, Rule::OwnChange(_)));
        }
    }

    /// Returns the basis of a finding, if a read has shown the run its change without advancing it.
    fn basis_before_shown_change<'a>(
        &self,
        write: &'a Candidate<'_>,
        finding: &Finding<'_>,
    ) -> Option<&'a Basis> {
        let mut bases = write
            .bases
            .iter()
            .filter(|(own, it)| *own == finding.position && it.tool.as_deref() == finding.tool);
        let is_change = self.features().tracks_held_reads()
            && matches!(finding.conflict.origin, ChangeOrigin::Run | ChangeOrigin::Outside);
        bases
            .find(|(own, it)| is_change && self.has_seen_current(write, *own, &it.held_reads))
            .map(|(_, basis)| basis)
    }

    fn collect_findings<'a>(&self, write: &'a Candidate<'_>) -> Vec<Finding<'a>> {
        let mut findings = Vec::new();
        if let Some(repository) = &write.rules.repository {
            for (position, resource) in (0..).zip(write.objects.iter().copied()) {
                let Some(found) = write.inspected(position) else { continue };
                if let Some(conflict) = self.find_push_conflict(write.owner, (repository, resource), found) {
                    findings.push(Finding::of_run(position, None, Rule::UnseenChange, conflict));
                }
            }
            return findings;
        }

        // The second half of a move loses nothing.
        let is_moved = |position| {
            let found = write.inspected(position);
            found
                .is_some_and(|it| self.target_of_move(write.owner, write.rules, &write.objects, it).is_some())
        };
        for (index, (position, basis)) in write.bases.iter().enumerate().filter(|(_, it)| !is_moved(it.0)) {
            let reader = write.reader.filter(|_| index < write.invocation_bases);
            findings.extend(self.finding_of_basis(write, (*position, basis), reader));
        }

        if self.features().tracks_held_reads() {
            let found: BTreeSet<_> = findings.iter().map(|finding| finding.position).collect();
            let others = (0..).take(write.objects.len()).filter(|it| !found.contains(it) && !is_moved(*it));
            findings.extend(others.filter_map(|position| self.finding_without_read(write, position)));
        }

        for (position, basis) in write.bases_with_calls() {
            if write.changed_calls(basis).next().is_some() {
                let (position, tool) = (*position, basis.tool.as_deref());
                let finding = Finding::of_run(position, tool, Rule::OtherResult, Conflict::OUTSIDE);
                findings.push(Finding { is_of_draft: write.is_of_draft(position, basis), ..finding });
            }
        }
        findings
    }

    /// `reader` is set for a basis of the write's invocation.
    fn finding_of_basis<'a>(
        &self,
        write: &Candidate<'_>,
        (position, basis): (u16, &'a Basis),
        reader: Option<RunId>,
    ) -> Option<Finding<'a>> {
        let (owner, rules) = ((write.owner.0, reader.unwrap_or(write.owner.1)), write.rules);
        let find = |found| self.find_conflict(owner, write.object(position), basis, rules, found);

        // A partial view that has become a 404 does not prove that another run has left nothing to delete.
        let doubts_view = self.features().explains_stale_deletions()
            && rules.edit.is_partial_view
            && rules.kind == WriteKind::Delete;
        let conflict = find(write.inspected(position))
            .or_else(|| doubts_view.then(|| find(None)).flatten().filter(|it| it.is_after_read));
        let is_outside = conflict.as_ref().is_some_and(|it| it.origin == ChangeOrigin::Outside);

        let (rule, conflict) = match (conflict, self.find_own_change(write, (position, basis), is_outside)) {
            (Some(conflict), _) if conflict.is_after_read => (Rule::UnseenChange, conflict),
            (_, Some(change)) => (Rule::OwnChange(change), Conflict::STRICT),
            (conflict, None) => (Rule::UnseenChange, conflict?),
        };
        Some(Finding {
            position,
            tool: basis.tool.as_deref(),
            rule,
            conflict,
            is_of_invocation: reader.is_some(),
            is_of_draft: rule == Rule::UnseenChange && write.is_of_draft(position, basis),
        })
    }

    fn finding_without_read(&self, write: &Candidate<'_>, position: u16) -> Option<Finding<'static>> {
        if !write.is_unread(position) {
            return None;
        }

        let (rule, conflict) = if self.must_read_first(write, position) {
            (Rule::ReadRequired, Conflict::STRICT)
        } else if let Some(conflict) = self.find_unread_edit(write, position) {
            (Rule::UnreadEdit, conflict)
        } else if self.follows_only_listing(write, position) {
            (Rule::OnlyListed, Conflict::STRICT)
        } else {
            return None;
        };
        Some(Finding::of_run(position, None, rule, conflict))
    }

    /// Names the writer of a conflicting change.
    pub(super) fn describe_conflict(&self, resource: &ResourceId, conflict: &Conflict) -> UnseenChange {
        let mut change = UnseenChange::new(resource.clone(), conflict.origin);
        if let Some(made) = conflict.change {
            change.run = Some(made.run);
            change.operation = Some(made.operation);
            change.at = Some(made.at);
            change.run_name = self.lessor.run(made.run).map(|run| run.name.clone());

            // If the other run wrote a parent or a child instead of the object, the description names that.
            let written =
                self.operations.get(made.operation).filter(|it| it.resources().all(|own| own != resource));
            let is_related =
                |own: &&ResourceId| is_at_or_above(own, resource) || is_at_or_above(resource, own);
            change.written = written.and_then(|operation| operation.resources().find(is_related)).cloned();
        }
        change
    }

    /// Describes the first finding, and counts the others.
    fn describe_unseen_change(
        &self,
        write: &Candidate<'_>,
        findings: &[Finding<'_>],
    ) -> Option<UnseenChange> {
        let Finding { position, conflict, rule, .. } = findings.first()?;
        let found = write.inspected(*position);

        let mut change = self.describe_conflict(write.object(*position), conflict);
        if conflict.change.is_none() && conflict.origin == ChangeOrigin::Outside {
            let modified_s = found.and_then(|found| found.modified_s).filter(|seconds| *seconds < MAX_UNIX_S);
            change.at = modified_s.map(|seconds| Timestamp::from_unix_ms(seconds * 1000));
        }
        change.fields = found.map(|found| field_names(found, &conflict.fields)).unwrap_or_default();
        if *rule == Rule::OtherResult {
            let changed = write.bases_with_calls().flat_map(|(_, basis)| write.changed_calls(basis));
            let calls: BTreeSet<_> = changed.map(|call| &*call.text).collect();
            change.fields = calls.into_iter().take(MAX_NAMED_FIELDS).map(Into::into).collect();
        }

        let tools: BTreeSet<_> = findings.iter().filter_map(|finding| finding.tool).collect();
        change.tools = tools.into_iter().map(Into::into).collect();
        let objects: BTreeSet<_> = findings.iter().map(|finding| finding.position).collect();
        change.further_objects = u32::try_from(objects.len() - 1).unwrap_or(u32::MAX);
        Some(change)
    }

    /// Records a rejection in the run's bases, so that some probes count as reads from now on.
    fn note_rejected(&mut self, write: &Candidate<'_>, finding: &Finding<'_>) {
        let run = write.owner.1;
        let rules = write.rules;
        let is_push = rules.repository.is_some();
        let resource = rules.repository.as_ref().unwrap_or_else(|| write.object(finding.position));

        // The ref keeps its rejected commit, which a later advertisement can then count as fetched.
        if is_push && let Some(found) = write.inspected(finding.position) {
            let commit = Basis {
                is_rejected: true,
                ..Basis::at(
                    self.gateway.changes_mut().sample(),
                    (&found.state).into(),
                    self.gateway.bases_mut().next_serial(run),
                )
            };
            self.gateway.bases_mut().put_object(write.owner, write.object(finding.position), commit);
        }

        let live =
            self.bases_of(run, resource, rules).into_iter().find(|it| it.tool.as_deref() == finding.tool);
        let mut basis = match live {
            Some(basis) => basis,
            // A push can be rejected even if the run has never fetched.
            None if is_push => Basis::default(),
            None if matches!(finding.rule, Rule::UnseenChange | Rule::OtherResult) => return,
            None => {
                let version = self.gateway.changes_mut().sample();
                Basis::at(version, StoredState::Unknown, self.gateway.bases_mut().next_serial(run))
            }
        };

        // Only a read from before the request can have shown its client the change.
        let mut captured = write.bases.iter().filter(|(own, _)| *own == finding.position);
        let has_seen = captured.any(|(own, it)| self.may_have_seen_current(write, *own, &it.held_reads));
        basis.held_reads.add_write();
        match rules.body() {
            Some(body) if has_seen => basis.held_reads.add_informed_body(body),
            Some(body) => basis.held_reads.add_stale_body(body),
            None => {}
        }
        if let Some(body) = rules.body().filter(|_| self.features().compares_rejected_bodies()) {
            basis.held_reads.add_source(body, self.source_of_body(write, finding.position, has_seen));
        }
        let rejected = Basis { is_rejected: true, follows_conflict: true, ..basis };
        self.gateway.bases_mut().put_object(write.owner, resource, rejected);
    }
}
