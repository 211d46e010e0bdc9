//! The check for the writes of a job, whose bodies can derive from reads that its run has not made or has repeated.
use super::{lookup::Owner, verdict::Candidate};
use crate::{
    gateway::state::{
        Gateway,
        bases::{Basis, BasisKey},
        change_log::ChangeRecord,
        object_state::StoredState,
        versions::ancestors,
    },
    job::state::reads::JobReads,
    state::State,
};
use alloc::{collections::BTreeMap, vec::Vec};
use ringfence_protocol::{
    ResourceId, RunId,
    gateway::{CheckRules, Extent, GatewayWrite},
};

/// Returns the last read within some windows. Each MCP tool has its own, of which all but the newest count as probes.
fn last_reads(reads: &[Basis], windows: &[(u64, u64)]) -> Vec<Basis> {
    let mut last = Vec::<Basis>::new();
    for read in reads
        .iter()
        .rev()
        .filter(|read| windows.iter().any(|(from, to)| *from < read.serial && read.serial <= *to))
    {
        if last.is_empty() {
            last.push(read.clone());
        } else if read.tool.is_some() && last.iter().all(|newer| newer.tool != read.tool) {
            last.push(Basis { read_version: None, ..read.clone() });
        }
    }
    last
}

impl State {
    /// Returns the cursors of the drafts that apply to a write.
    pub(in crate::gateway::transparent) fn pins_of(&self, run: RunId, write: &GatewayWrite) -> Vec<u64> {
        let Some((worker, history)) = self.job_of(run) else { return Vec::new() };
        let pins = history.reads.pins.values().copied();

        match write.invocation.as_ref().filter(|_| self.reader_of_write(run, write).is_some()) {
            None => pins.collect(),
            Some(invocation) if !invocation.uses_drafts => Vec::new(),
            // An invocation always reads again, so the drafts that this attempt has just run bind it too.
            Some(_) => {
                let called = history.entries.values().filter(|it| it.view.called_in == Some(worker.attempt));
                pins.chain(called.filter_map(|entry| entry.pin)).collect()
            }
        }
    }

    /// Returns the reads at the cursors `pins`, and those of the conversation of a run's running tool call.
    pub(super) fn job_bases(
        &self,
        run: RunId,
        pins: &[u64],
        objects: &[&ResourceId],
        rules: &CheckRules,
    ) -> Vec<(u16, Basis)> {
        let Some((_, history)) = self.job_of(run) else { return Vec::new() };
        let (reads, mut bases) = (&history.reads, BTreeMap::new());

        for (position, object) in (0..).zip(objects) {
            let saved = self.gateway.saved_reads(run, reads, object, rules);
            if saved.is_empty() {
                continue;
            }

            let pinned = pins.iter().flat_map(|cursor| last_reads(&saved, &[(0, *cursor)]));
            let seen = reads
                .tool
                .iter()
                .flat_map(|tool| &tool.windows)
                .flat_map(|windows| last_reads(&saved, windows));
            bases.extend(
                pinned.chain(seen).map(|basis| ((position, basis.serial, basis.read_version), basis)),
            );
        }
        bases.into_iter().map(|((position, ..), basis)| (position, basis)).collect()
    }

    /// Records which steps have pinned a stale read of an object whose write is rejected. With `are_all_stale`,
    /// the job's own write has outdated every read.
    pub(super) fn note_stale_pins(&mut self, write: &Candidate<'_>, position: u16, are_all_stale: bool) {
        let Some((worker, history)) = self.job_of(write.owner.1) else { return };
        let (object, found) = (write.objects[usize::from(position)], write.inspected(position));
        let saved = self.gateway.saved_reads(write.owner.1, &history.reads, object, write.rules);

        let is_stale = |cursor| {
            last_reads(&saved, &[(0, cursor)]).iter().any(|read| {
                are_all_stale || self.find_conflict(write.owner, object, read, write.rules, found).is_some()
            })
        };
        let stale = history
            .entries
            .values()
            .filter(|entry| entry.view.called_in == Some(worker.attempt) && entry.pin.is_some_and(is_stale));
        let stale: Vec<_> = stale.map(|entry| entry.view.number).collect();
        self.jobs.change_history(&worker, |history| history.reads.stale_pins.extend(stale));
    }

    /// Advances the pins of an object that the job has written. A conversation does not see the write of another.
    pub(super) fn advance_pins(
        &mut self,
        run: RunId,
        object: &ResourceId,
        advanced: impl Fn(Basis) -> Basis,
    ) {
        if let Some((worker, history)) = self.job_of(run)
            && !history.reads.has_windows
            && !history.reads.of_object(object.as_str()).is_empty()
        {
            self.jobs.change_history(&worker, |history| history.reads.advance(object.as_str(), advanced));
        }
    }

    /// A write with its own condition is not compared with the pins, so it must not hide a change that one has missed.
    /// `bases` are those of its writer from before it. `is_partial` is whether it has altered only some fields.
    pub(super) fn advance_current_pins(
        &mut self,
        run: RunId,
        object: &ResourceId,
        (bases, version, is_partial): (&[Basis], u64, bool),
        advanced: impl Fn(Basis) -> Basis,
    ) {
        let Some((worker, history)) = self.job_of(run) else { return };
        let has_windows = history.reads.has_windows;
        let merges_fields = is_partial || !self.features().keeps_stale_pins();
        let next = |pin: Basis| {
            let is_current = bases.iter().any(|basis| basis.serial == pin.serial || basis.state == pin.state);
            if !is_current && (pin.state.fields().is_empty() || !merges_fields) {
                return Basis { state_version: version, ..pin };
            }
            if has_windows { pin } else { advanced(pin) }
        };
        self.jobs.change_history(&worker, |history| history.reads.advance(object.as_str(), next));
    }

    /// Makes the writes of a job's earlier attempts count as this run's own, and those of its other conversations not.
    pub(super) fn attribute_job_changes(&self, run: RunId, changes: &mut [ChangeRecord]) {
        let Some((worker, history)) = self.job_of(run) else { return };
        for ChangeRecord { change, .. } in changes {
            let Some(number) = history.operations.get(&change.operation) else { continue };
            let calls = history.entry(*number).view.tool.as_ref().zip(history.reads.tool.as_ref());
            let is_other =
                calls.is_some_and(|(earlier, running)| earlier.conversation != running.conversation);
            change.run = if is_other { worker.job_id } else { run };
        }
    }

    /// Lets an attempt's first listing replace the probes and listings of earlier attempts, as that of a new run would.
    pub(super) fn drop_inherited_probes(&mut self, owner: Owner<'_>, listing: &BasisKey) {
        let inherited = self.job_of(owner.1).map_or(0, |(_, history)| history.reads.inherited);
        let Some(bases) = self.gateway.bases().of(owner.1).filter(|_| inherited > 0) else { return };
        if bases.get(listing).is_some_and(|basis| basis.serial > inherited) {
            return;
        }

        let is_shallow = matches!(listing, BasisKey::Listing(_, true));
        let is_covered = |key: &BasisKey| {
            let rest = key.path().strip_prefix(listing.path());
            key == listing
                || (matches!(key, BasisKey::Object(..))
                    && rest.is_some_and(|rest| !(is_shallow && rest.contains('/'))))
        };
        let replaced = bases.iter().filter(|(key, basis)| {
            basis.serial <= inherited && basis.read_version.is_none() && is_covered(key)
        });
        for key in replaced.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.gateway.bases_mut().remove(owner, &key);
        }
    }
}

impl Gateway {
    /// Returns the saved reads that bear on a write of an object, oldest first.
    fn saved_reads(
        &self,
        run: RunId,
        reads: &JobReads,
        object: &ResourceId,
        rules: &CheckRules,
    ) -> Vec<Basis> {
        let Some(live) = self.bases().of(run).filter(|_| rules.repository.is_none()) else {
            return Vec::new();
        };
        let counts = |read: &&Basis| match (read.tool.as_deref(), &rules.tools) {
            (Some(tool), Some(counted)) => counted.iter().any(|name| name == tool),
            (None, _) | (_, None) => true,
        };
        let mut saved: Vec<_> = reads.of_object(object.as_str()).iter().filter(counts).cloned().collect();

        // A read of a parent may have been a mere listing, so it counts only if the job does not read the object itself.
        let is_read = live.of_object(object.as_str()).any(|basis| basis.read_version.is_some());
        if rules.extent == Extent::Nested && rules.tools.is_none() && !is_read {
            let parents =
                ancestors(object).flat_map(|path| reads.of_object(path)).filter(|read| read.covers_parts);
            saved.extend(parents.map(|read| Basis {
                is_informed: true,
                ..Basis::at(read.version, StoredState::Unknown, read.serial)
            }));
        }
        if saved.is_empty() {
            saved.extend(reads.evicted.clone());
        }

        let accepted = live.acceptance(object).map_or(0, |basis| basis.serial);
        saved.retain(|read| read.serial > accepted);
        saved.sort_by_key(|read| read.serial);
        saved
    }
}
