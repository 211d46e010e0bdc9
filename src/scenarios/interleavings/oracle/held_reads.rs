//! The oracle for one object: its versions, and the version from which each field of each agent's read result came.
use super::{Fault, Limit, Verdict};
use crate::scenarios::interleavings::fakes::{Fields, Object};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writer {
    Run {
        has_looked: bool,
    },
    Outside,
    /// The outside writer, between the check and the write of the current request.
    Racing,
}

/// The kind of response from which a field of a read result came.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Object,
    S3Listing {
        second: u64,
    },
    KubernetesList,
    /// A response about other fields of the object.
    Omitted,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The agent receives the content.
    Read,
    /// The agent receives the content, but the design counts that only after a rejection.
    Uncounted(Limit),
    /// The object is listed, which shows the agent no content.
    Look,
    /// The tool requests the object for itself.
    Probe,
    /// A probe that the gateway may take for a look, such as the query that `gh issue edit` shares with `view`.
    Ambiguous,
}

/// A response that describes the object. Whatever its effect, it gives a read result to an agent that has none.
pub(crate) struct Sight {
    pub(crate) effect: Effect,
    pub(crate) source: Source,
    pub(crate) fields: Vec<&'static str>,
}

#[derive(Clone, Copy)]
struct Origin {
    version: usize,
    source: Source,
    /// The version that the design assumes instead, and why.
    assumed: Option<(usize, Limit)>,
}

/// The responses that have delivered an object's content to one run.
#[derive(Default)]
struct Reads {
    count: usize,
    /// Whether one of them is certain to count as a read.
    is_certain: bool,
    has_written_since: bool,
    /// Whether one has shown a change since the run's last rejection, although the run had a read result.
    has_shown_change: bool,
}

pub(crate) struct Oracle {
    reads: BTreeMap<usize, Reads>,
    /// The versions that a run has written after reading the object, each with whether that read is certain.
    edits: BTreeMap<usize, bool>,
    fields: &'static [&'static str],
    versions: Vec<(Writer, Object)>,
    held_reads: BTreeMap<usize, BTreeMap<&'static str, Origin>>,
    have_looked: BTreeSet<usize>,
    is_only_probed: bool,
    reading_again: BTreeSet<usize>,
    /// The runs that have moved the content here, and have not written it since.
    pub(crate) movers: BTreeSet<usize>,
}

impl Oracle {
    pub(crate) fn new(fields: &'static [&'static str], object: &Object) -> Self {
        let versions = vec![(Writer::Outside, object.clone())];
        Self {
            reads: BTreeMap::new(),
            edits: BTreeMap::new(),
            fields,
            versions,
            held_reads: BTreeMap::new(),
            have_looked: BTreeSet::new(),
            is_only_probed: true,
            reading_again: BTreeSet::new(),
            movers: BTreeSet::new(),
        }
    }

    fn latest(&self) -> usize {
        self.versions.len() - 1
    }

    fn current(&self) -> &Object {
        &self.versions[self.latest()].1
    }

    fn value(&self, version: usize, field: &str) -> Option<&String> {
        self.versions[version].1.fields.get(field)
    }

    fn has_changed(&self, since: usize, field: &str) -> bool {
        self.value(since, field) != self.value(self.latest(), field)
    }

    fn is_opaque(&self) -> bool {
        self.fields.len() == 1
    }

    fn has_run_written(&self, since: usize) -> bool {
        self.versions[since + 1..].iter().any(|(writer, _)| matches!(writer, Writer::Run { .. }))
    }

    /// Returns who altered a field after a version.
    fn writers(&self, since: usize, field: &str) -> Vec<Writer> {
        let later = since + 1..self.versions.len();
        later
            .filter(|it| self.value(it - 1, field) != self.value(*it, field))
            .map(|it| self.versions[it].0)
            .collect()
    }

    fn altered(&self, result: &Fields) -> Vec<&'static str> {
        self.fields.iter().copied().filter(|it| result.get(it) != self.current().fields.get(it)).collect()
    }

    /// Returns the fields in which a write would replace a value that the agent's read result lacks.
    fn erased(&self, run: usize, result: &Fields) -> Vec<(&'static str, Origin)> {
        let origins =
            self.altered(result).into_iter().filter_map(|it| Some((it, self.held_reads.get(&run)?[it])));
        origins.filter(|(field, origin)| self.has_changed(origin.version, field)).collect()
    }

    pub(crate) fn record(&mut self, writer: Writer, object: &Object) {
        if object.writes > self.current().writes {
            self.versions.push((writer, object.clone()));
        }
    }

    pub(crate) fn end_request(&mut self) {
        for (writer, _) in self.versions.iter_mut().filter(|it| it.0 == Writer::Racing) {
            *writer = Writer::Outside;
        }
    }

    pub(crate) fn expect_read(&mut self, run: usize) {
        self.reading_again.insert(run);
    }

    fn held_read(&mut self, run: usize) -> &mut BTreeMap<&'static str, Origin> {
        let omitted = Origin { version: self.latest(), source: Source::Omitted, assumed: None };
        self.held_reads
            .entry(run)
            .or_insert_with(|| self.fields.iter().map(|field| (*field, omitted)).collect())
    }

    fn count_read(&mut self, run: usize, effect: Effect) {
        let has_old_read = self
            .held_reads
            .get(&run)
            .is_some_and(|held_read| held_read.values().any(|origin| origin.version < self.latest()));
        let reads = self.reads.entry(run).or_default();
        reads.count += 1;
        reads.is_certain |= effect == Effect::Read;

        if self.reading_again.contains(&run) {
            (reads.has_shown_change, reads.has_written_since) = (false, false);
        } else if effect == Effect::Read {
            reads.has_shown_change |= has_old_read;
            reads.has_written_since = false;
        }
    }

    /// Returns the limit of a design that knows neither which read result a write comes from, nor from which run.
    fn excuse_by_reads(&self, run: usize) -> Option<Limit> {
        match self.reads.get(&run) {
            Some(reads) if reads.has_shown_change => Some(Limit::SeenInLaterRead),
            Some(reads) if reads.count > 1 && reads.has_written_since => Some(Limit::TwoReads),
            Some(reads) if reads.is_certain => None,
            Some(_) | None => (!self.edits.is_empty()).then_some(Limit::UnreadEdit),
        }
    }

    pub(crate) fn see(&mut self, run: usize, sight: &Sight) {
        let has_content = matches!(sight.effect, Effect::Read | Effect::Uncounted(_));
        if has_content {
            self.count_read(run, sight.effect);
        }
        let counts = (has_content && self.reading_again.remove(&run)) || !self.held_reads.contains_key(&run);
        self.have_looked.extend((has_content || sight.effect == Effect::Look).then_some(run));
        self.is_only_probed &= sight.effect == Effect::Probe;
        let version = self.latest();
        for (_, origin) in self.held_read(run).iter_mut().filter(|(field, _)| sight.fields.contains(field)) {
            if counts || sight.effect == Effect::Read {
                *origin = Origin { version, source: sight.source, assumed: None };
            } else if let Effect::Uncounted(limit) = sight.effect {
                let source = if origin.source == Source::Omitted { sight.source } else { origin.source };
                *origin =
                    Origin { version, source, assumed: origin.assumed.or(Some((origin.version, limit))) };
            }
        }
    }

    fn excuse_loss(
        &self,
        run: usize,
        (field, origin): (&str, Origin),
        result: &Fields,
        is_pinned: bool,
    ) -> Option<Limit> {
        let mut writers = self.writers(origin.version, field);
        let is_race = !is_pinned && writers.pop_if(|writer| *writer == Writer::Racing).is_some();
        let checked = self.latest() - usize::from(is_race);
        if [self.value(origin.version, field), result.get(field)].contains(&self.value(checked, field)) {
            return Some(Limit::WithinRoundTrip);
        }
        if !result.is_empty()
            && !self.have_looked.contains(&run)
            && writers.iter().all(|it| *it == Writer::Run { has_looked: false })
        {
            return Some(Limit::Heartbeat);
        }
        if let Some((assumed, limit)) = origin.assumed
            && self.value(assumed, field) == self.value(checked, field)
        {
            return Some(limit);
        }
        let (object, is_outside) =
            (&self.versions[checked].1, !writers.iter().any(|it| matches!(it, Writer::Run { .. })));
        match origin.source {
            Source::Omitted => Some(Limit::FieldNeverSeen),
            Source::KubernetesList if is_outside => Some(Limit::ListWithoutFields),
            Source::S3Listing { .. } if is_outside && object.fields.is_empty() => {
                Some(Limit::DeletedAfterListing)
            }
            Source::S3Listing { second } if is_outside && object.modified_second == second => {
                Some(Limit::SameSecondAsListing)
            }
            Source::Object | Source::KubernetesList | Source::S3Listing { .. } => None,
        }
    }

    /// The response to a write also has the fields that changed after its check.
    fn note_race(&mut self, run: usize) {
        let latest = self.latest();
        if self.versions[latest].0 == Writer::Racing {
            for field in self.altered(&self.versions[latest - 1].1.fields) {
                self.held_read(run).get_mut(field).unwrap().assumed = Some((latest, Limit::RaceTakenAsOwn));
            }
        }
    }

    /// Checks a write that reached the upstream. A condition protects the fields in `pinned`.
    pub(crate) fn landed(&mut self, run: usize, result: &Object, pinned: &[&str]) -> Verdict {
        let mut altered = self.altered(&result.fields);
        let losses = self.erased(run, &result.fields).into_iter().map(|erased| {
            let excuse = self.excuse_loss(run, erased, &result.fields, pinned.contains(&erased.0));
            excuse.map_or(Verdict::Fault(Fault::LostUpdate), Verdict::ExcusedLoss)
        });
        let is_blind =
            !self.held_reads.contains_key(&run) && altered.iter().any(|field| self.has_changed(0, field));
        let replaces_edit = self.is_opaque() && self.edits.get(&self.latest()) == Some(&true);
        let of_blind = if replaces_edit {
            Verdict::Fault(Fault::LostUpdate)
        } else {
            Verdict::ExcusedLoss(Limit::NoBasis)
        };
        let verdict = losses.max().or(is_blind.then_some(of_blind));
        if self.is_opaque() || result.fields.is_empty() || self.current().fields.is_empty() {
            altered = self.fields.to_vec();
        }
        self.note_race(run);
        self.movers.remove(&run);
        self.record(Writer::Run { has_looked: self.have_looked.contains(&run) }, result);
        let version = self.latest();
        if let Some(reads) = self.reads.get_mut(&run) {
            reads.has_written_since = true;
            self.edits.extend((!result.fields.is_empty()).then_some((version, reads.is_certain)));
        }
        let origin = Origin { version, source: Source::Object, assumed: None };
        self.held_read(run).extend(altered.into_iter().map(|field| (field, origin)));
        verdict.unwrap_or(Verdict::SafeWrite)
    }

    fn excuse_rejection(&self, run: usize, result: &Fields) -> Option<Limit> {
        let (held_read, altered) = (self.held_reads.get(&run)?, self.altered(result));
        if result.is_empty() && altered.is_empty() {
            return None;
        }
        let is_only_listed = held_read.values().all(|origin| origin.source == Source::KubernetesList);
        held_read.iter().find_map(|(field, origin)| {
            let basis = origin.assumed.map_or(origin.version, |(version, _)| version);
            match origin.assumed {
                Some((_, limit)) if altered.contains(field) && self.has_changed(basis, field) => Some(limit),
                _ if is_only_listed && self.has_run_written(basis) => Some(Limit::ListWithoutFields),
                _ if self.is_opaque() && self.has_changed(basis, field) => Some(Limit::SameResult),
                _ => (self.is_opaque() && self.has_run_written(basis)).then_some(Limit::SameEtag),
            }
        })
    }

    /// Checks the rejection of a write that would have left `result`.
    pub(crate) fn rejected(&self, run: usize, result: &Fields) -> Verdict {
        let erased = self.erased(run, result);
        let Some(oldest) = erased.iter().map(|(_, origin)| origin.version).min() else {
            let excuse = self
                .excuse_rejection(run, result)
                .or(self.movers.contains(&run).then_some(Limit::Moved))
                .or_else(|| self.excuse_by_reads(run));
            return excuse.map_or(Verdict::Fault(Fault::NeedlessRejection), Verdict::ExcusedRejection);
        };
        let is_heartbeat = self.is_only_probed
            && !result.is_empty()
            && self.versions[oldest..]
                .iter()
                .all(|it| matches!(it.0, Writer::Run { .. }) && !it.1.fields.is_empty());
        if is_heartbeat { Verdict::Fault(Fault::NeedlessRejection) } else { Verdict::LossPrevented }
    }

    /// Checks a write that was answered from an earlier read result, and would have left `result`.
    pub(crate) fn replayed(&self, run: usize, result: &Fields) -> Verdict {
        let altered = self.altered(result);
        if altered.is_empty() || !self.erased(run, result).is_empty() {
            return Verdict::HarmlessReplay;
        }
        let excuse = altered.iter().find_map(|field| self.held_reads.get(&run)?[field].assumed);
        excuse.map_or(Verdict::Fault(Fault::DroppedWrite), |(_, limit)| Verdict::ExcusedReplay(limit))
    }
}
