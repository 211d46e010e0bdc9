//! The plan for one object, as far as the recorded writes decide it. A gateway then compares it with the object itself.
use alloc::{boxed::Box, collections::BTreeSet, format, string::String, vec::Vec};
use ringfence_protocol::{
    OperationId, ResourceId, RunId,
    api::{LaterWriter, ObjectEffect, UndoItem, UndoVerdict},
    gateway::{ObjectHistory, ObjectRecords, RecordedChange, Reversal, Validators},
};

const MAX_DIFF_LINES: usize = 400;
const UNRECORDED: &str = "its earlier state was not recorded";

/// A write of an object that has taken effect, or may have.
#[derive(Debug, Clone)]
pub struct ObjectWrite {
    /// Its operation, run and time.
    pub writer: LaterWriter,
    /// The operation that it rolled back as part of an undo.
    pub undoes: Option<OperationId>,
    /// Whether its outcome is not known.
    pub is_unknown: bool,
    /// Whether it may still take effect.
    pub may_land: bool,
    /// The effect that its request or response states.
    pub effect: Option<ObjectEffect>,
    /// The gateway's record.
    pub change: Option<RecordedChange>,
}

impl ObjectWrite {
    fn before(&self) -> Option<&Validators> {
        self.change.as_ref()?.before.as_ref()
    }

    fn after(&self) -> Option<&Validators> {
        self.change.as_ref()?.after.as_ref()
    }

    /// Whether `next` found the object as this write left it.
    fn leads_to(&self, next: &Self) -> bool {
        let revisions = self
            .change
            .as_ref()
            .zip(next.change.as_ref())
            .and_then(|(own, next)| own.revision_after.zip(next.revision_before));
        self.after().zip(next.before()).is_some_and(|(after, before)| after.matches(before))
            && revisions.is_none_or(|(left, found)| left == found)
    }

    fn overlaps(&self, other: &Self) -> bool {
        match [self, other].map(|write| write.change.as_ref()?.altered.as_ref()) {
            [Some(own), Some(other)] => own.iter().any(|field| other.contains(field)),
            _ => true,
        }
    }
}

/// The writes after the run's last one.
#[derive(Default)]
struct Later<'a> {
    /// Those that have not been undone, newest first.
    standing: Vec<&'a ObjectWrite>,
    is_undone: bool,
    unknown_undo: Option<OperationId>,
}

/// An undo cancels the writes of one run, unless it has been undone itself. So the newest write is examined first.
fn later_writes(run: RunId, writes: &[ObjectWrite], from: usize) -> Later<'_> {
    let (mut later, mut undone) = (Later::default(), BTreeSet::new());
    for write in writes[from..].iter().rev() {
        if write.writer.run.is_some_and(|own| undone.contains(&own)) {
            continue;
        }
        let target =
            write.undoes.and_then(|id| writes.iter().find(|it| it.writer.operation == id)?.writer.run);
        match target {
            None => later.standing.push(write),
            Some(target) if target == run && write.is_unknown => {
                later.unknown_undo = Some(write.writer.operation);
            }
            Some(_) if write.is_unknown => {}
            Some(target) => undone.extend([target]),
        }
    }
    Later { is_undone: undone.contains(&run), ..later }
}

fn effect_of(first: &ObjectWrite, last: &ObjectWrite) -> Option<ObjectEffect> {
    if last.after().map_or(last.effect == Some(ObjectEffect::Deleted), Validators::is_missing) {
        return Some(ObjectEffect::Deleted);
    }
    match first.before() {
        Some(before) if before.is_missing() => Some(ObjectEffect::Created),
        Some(_) => Some(ObjectEffect::Replaced),
        None => first.effect.filter(|effect| *effect == ObjectEffect::Created),
    }
}

/// Returns the run's writes from which its effect is known, or the reason that they do not suffice.
fn recorded_chain<'a>(own: &[&'a ObjectWrite]) -> Result<Vec<&'a ObjectWrite>, String> {
    let mut chain: Vec<&ObjectWrite> = Vec::new();
    for &write in own {
        let id = write.writer.operation;
        if write.may_land {
            return Err(format!(
                "the outcome of {id} is unknown, and it may still take effect; wait until it has settled, or run `ringfence op resolve`"
            ));
        }
        match (&write.change, write.before()) {
            (None, _) if write.is_unknown => {
                return Err(format!("the outcome of {id} is unknown, and it has no record"));
            }
            (None, _) => return Err(UNRECORDED.into()),
            (Some(_), None) => return Err("the gateway could not tell its state before the write".into()),
            (Some(change), Some(_))
                if own[0].change.as_ref().is_some_and(|it| it.address != change.address) =>
            {
                return Err("the run wrote it at several addresses".into());
            }
            (Some(_), Some(_)) => {}
        }

        // The next write shows that an unknown one had no effect.
        chain.pop_if(|last| {
            last.is_unknown && last.before().zip(write.before()).is_some_and(|(a, b)| a.matches(b))
        });
        chain.push(write);
    }

    // For the last one, the object itself shows that.
    if chain.len() > 1 {
        chain.pop_if(|last| last.is_unknown && last.after().is_none());
    }
    Ok(chain)
}

/// Returns the reason that the run's writes do not follow one another.
fn interruption(chain: &[&ObjectWrite], between: Option<&ObjectWrite>) -> Option<(UndoVerdict, String)> {
    if let Some(ObjectWrite { writer, .. }) = between {
        return Some((
            UndoVerdict::Changed,
            format!("{writer} wrote it at {}, between two writes of the run", writer.at),
        ));
    }
    if let Some(write) = chain.iter().find(|write| write.after().is_none()) {
        return Some((
            UndoVerdict::Irreversible,
            format!(
                "the state in which {} left it is unknown, so a later change cannot be ruled out",
                write.writer.operation
            ),
        ));
    }
    let has_gap = chain.windows(2).any(|pair| !pair[0].leads_to(pair[1]));
    has_gap.then(|| {
        (UndoVerdict::Changed, "it was changed outside the gateway, between two writes of the run".into())
    })
}

fn plan_write(item: &mut UndoItem, records: &ObjectRecords, chain: &[&ObjectWrite]) {
    let Some((before, after)) = records.first.before.as_ref().zip(records.last().after.as_ref()) else {
        return;
    };
    if records.is_undone || (before.matches(after) && (before.is_missing() || !records.first.is_inexact)) {
        item.verdict = UndoVerdict::AsBefore;
    } else if let Reversal::Impossible(reason) = records.reversal() {
        item.leave(UndoVerdict::Irreversible, reason);
    } else {
        item.verdict = if before.is_missing() { UndoVerdict::Delete } else { UndoVerdict::Restore };
        let changes = chain.iter().rev().filter_map(|write| write.change.as_ref());
        let mut lines = changes.flat_map(|change| &change.diff);
        item.diff = lines.by_ref().take(MAX_DIFF_LINES).cloned().collect();
        item.diff.extend(
            Some(lines.count()).filter(|rest| *rest > 0).map(|rest| format!("@@ and {rest} more lines")),
        );
    }
}

/// Plans the undo of what the runs in `attempts` have written to one object, as if `job` had written it all.
///
/// An attempt can also be undone alone, and an undo names only one write. That of the whole job therefore names a write
/// of the first attempt, since both lead to the same state. The undo of a later attempt counts as a further write.
#[must_use]
pub fn job_history(
    job: RunId,
    attempts: &BTreeSet<RunId>,
    resource: ResourceId,
    mut writes: Vec<ObjectWrite>,
) -> Option<ObjectHistory> {
    let is_own = |write: &ObjectWrite| write.writer.run.is_some_and(|run| attempts.contains(&run));
    let first_attempt = writes.iter().find(|write| is_own(write))?.writer.run;
    let named = writes.iter().rfind(|write| write.writer.run == first_attempt)?.writer.operation;

    let (mut later, mut last) = (BTreeSet::new(), named);
    for write in &mut writes {
        if is_own(write) || write.undoes.is_some_and(|undone| later.contains(&undone)) {
            last = write.writer.operation;
            later.extend((write.writer.run != first_attempt).then_some(last));
            write.writer.run = Some(job);
        } else if write.undoes == Some(named) {
            write.undoes = Some(last);
        }
    }

    let mut history = object_history(job, resource, &writes)?;
    history.item.operation = Some(named);
    if let Some(records) = history.records.as_mut().filter(|records| records.unknown == Some(last)) {
        records.unknown = Some(named);
    }
    Some(history)
}

/// Plans the undo of a run's writes of one object. `writes` are those of all runs, in the order of their start.
///
/// Returns `None` if the run has not written the object.
fn object_history(run: RunId, resource: ResourceId, writes: &[ObjectWrite]) -> Option<ObjectHistory> {
    let is_own = |write: &ObjectWrite| write.writer.run == Some(run);
    let writes = &writes[writes.iter().position(is_own)?..];
    let end = writes.iter().rposition(is_own)?;
    let (own, between): (Vec<_>, Vec<_>) = writes[..=end].iter().partition(|write| is_own(write));
    let later = later_writes(run, writes, end + 1);
    let rival = later.standing.iter().copied().find(|other| own.iter().any(|write| write.overlaps(other)));

    let mut item = UndoItem::new(resource, UndoVerdict::Irreversible);
    item.operation = Some(writes[end].writer.operation);
    item.written_at = Some(writes[end].writer.at);
    item.effect = effect_of(&writes[0], &writes[end]);
    item.later_writer =
        rival.or_else(|| writes.iter().rfind(|write| !is_own(write))).map(|it| it.writer.clone());
    let chain = match recorded_chain(&own) {
        Ok(chain) => chain,
        Err(reason) => {
            item.reason = Some(reason);
            return Some(ObjectHistory::new(item, None));
        }
    };
    if !chain[0].before()?.is_missing() {
        item.lost = chain.iter().find_map(|write| write.change.as_ref()?.lost.clone());
    }

    // A restored object has new validators. They stand for the old ones if no change from outside came between.
    let known = Vec::from_iter(writes[end..].iter().filter(|write| !write.is_unknown));
    let is_unbroken = later.standing.is_empty() && known.windows(2).all(|pair| pair[0].leads_to(pair[1]));
    let undo = known.iter().rfind(|write| later.is_undone && write.undoes == item.operation);
    let undo = known.last().filter(|write| is_unbroken && !is_own(write)).or(undo);
    let mut records = Box::new(ObjectRecords {
        first: chain[0].change.clone()?,
        last: chain[1..].last().and_then(|write| write.change.clone()),
        undo: undo.and_then(|write| write.change.clone()),
        is_undone: later.is_undone,
        unknown: later
            .unknown_undo
            .or_else(|| writes[end].is_unknown.then_some(writes[end].writer.operation)),
    });

    if let Some((verdict, reason)) = interruption(&chain, between.last().copied()) {
        item.leave(verdict, reason);
        // One command for the whole range would revert the other writer too.
        records.first.command = None;
    } else if let Some(ObjectWrite { writer, .. }) = rival {
        item.leave(UndoVerdict::Changed, format!("{writer} wrote it at {}", writer.at));
    } else {
        plan_write(&mut item, &records, &chain);
    }
    Some(ObjectHistory::new(item, Some(records)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use UndoVerdict::{AsBefore, Changed, Delete, Irreversible, Restore};
    use ringfence_protocol::Timestamp;

    /// A write of `run` from one state to another. State 0 is a missing object, and the operation has the run's number.
    fn write(run: u128, before: u64, after: u64) -> ObjectWrite {
        let state = |state| Some(Validators(Vec::from_iter((state > 0).then_some(state))));
        let put = Reversal::Action("put".parse().unwrap());
        let change = RecordedChange {
            address: 0,
            before: state(before),
            after: state(after),
            revision_before: None,
            revision_after: None,
            is_inexact: false,
            altered: None,
            if_present: put.clone(),
            if_missing: put,
            is_forced: false,
            lost: None,
            command: None,
            diff: Vec::new(),
            data: String::new(),
        };
        let writer = LaterWriter {
            run: Some(RunId::from_bits(run)),
            run_name: None,
            operation: OperationId::from_bits(run),
            at: Timestamp::from_unix_ms(0),
        };
        ObjectWrite {
            writer,
            undoes: None,
            is_unknown: false,
            may_land: false,
            effect: None,
            change: Some(change),
        }
    }

    impl ObjectWrite {
        fn undoing(self, run: u128) -> Self {
            Self { undoes: Some(OperationId::from_bits(run)), ..self }
        }

        fn altering(mut self, field: &str) -> Self {
            self.change.as_mut().unwrap().altered = Some([field.into()].into());
            self
        }

        fn unknown(mut self, may_land: bool) -> Self {
            self.change.as_mut().unwrap().after = None;
            Self { is_unknown: true, may_land, ..self }
        }
    }

    fn history(writes: &[ObjectWrite]) -> ObjectHistory {
        object_history(RunId::from_bits(1), "notes/plan".parse().unwrap(), writes).unwrap()
    }

    fn verdict(writes: &[ObjectWrite]) -> UndoVerdict {
        history(writes).item.verdict
    }

    #[test]
    fn the_attempts_of_a_job_are_undone_as_one() {
        let (job, attempts) = (RunId::from_bits(9), [1, 2].map(RunId::from_bits).into());
        let verdict = |writes: &[ObjectWrite]| {
            job_history(job, &attempts, "notes/plan".parse().unwrap(), writes.to_vec()).unwrap().item.verdict
        };
        assert_eq!(verdict(&[write(1, 0, 6), write(2, 6, 7)]), Delete);
        assert_eq!(verdict(&[write(1, 5, 6), write(3, 6, 7), write(2, 7, 8)]), Changed);
        assert_eq!(verdict(&[write(1, 5, 6), write(2, 6, 7), write(3, 7, 8).undoing(1)]), AsBefore);
        assert_eq!(verdict(&[write(1, 5, 6), write(2, 6, 7), write(3, 7, 6).undoing(2)]), Restore);
    }

    #[test]
    fn target_is_the_state_before_the_first_write() {
        assert_eq!(verdict(&[write(2, 0, 5), write(1, 5, 6), write(1, 6, 0)]), Restore);
        assert_eq!(verdict(&[write(1, 0, 6), write(1, 6, 7)]), Delete);
        assert_eq!(verdict(&[write(1, 5, 6), write(1, 6, 5)]), AsBefore);
        assert_eq!(verdict(&[write(1, 5, 6), ObjectWrite { change: None, ..write(1, 6, 6) }]), Irreversible);
    }

    #[test]
    fn other_writer_blocks_the_undo_unless_it_altered_other_fields_afterwards() {
        assert_eq!(verdict(&[write(1, 5, 6), write(2, 6, 6)]), Changed);
        assert_eq!(verdict(&[write(1, 5, 6), write(1, 7, 8)]), Changed);
        let [own, other] = [write(1, 5, 6).altering("a"), write(2, 6, 7).altering("b")];
        assert_eq!(verdict(&[own.clone(), other.clone()]), Restore);
        assert_eq!(verdict(&[own.clone(), other.clone().altering("a")]), Changed);
        assert_eq!(verdict(&[own, other, write(1, 7, 8).altering("a")]), Changed);
    }

    #[test]
    fn undone_write_does_not_count_until_that_undo_is_undone() {
        let rival = [write(1, 5, 6), write(2, 6, 7), write(3, 7, 8).undoing(2), write(4, 8, 9).undoing(3)];
        assert_eq!([verdict(&rival[..3]), verdict(&rival)], [Restore, Changed]);
        let own = [write(1, 5, 6), write(2, 6, 7).undoing(1), write(3, 7, 8).undoing(2)];
        assert_eq!([verdict(&own[..2]), verdict(&own)], [AsBefore, Restore]);
    }

    #[test]
    fn undo_of_a_later_run_does_not_hide_an_outside_change() {
        let expected = |found| {
            let records =
                history(&[write(1, 5, 6), write(2, found, 8), write(3, 8, 9).undoing(2)]).records.unwrap();
            records.latest().after.clone().unwrap().0
        };
        assert_eq!([expected(6), expected(7)], [[9], [6]]);
    }

    #[test]
    fn unknown_write_is_passed_over_only_if_it_can_no_longer_land() {
        assert_eq!(verdict(&[write(1, 5, 6), write(1, 6, 0).unknown(true)]), Irreversible);
        assert_eq!(verdict(&[write(1, 5, 6), write(1, 6, 0).unknown(false)]), Restore);
        assert_eq!(verdict(&[write(1, 5, 0).unknown(false), write(1, 5, 6)]), Restore);
        assert_eq!(verdict(&[write(1, 5, 0).unknown(false), write(1, 6, 7)]), Irreversible);
        assert_eq!(verdict(&[write(1, 5, 6), write(2, 6, 5).undoing(1).unknown(true)]), Restore);
        assert_eq!(
            verdict(&[write(1, 5, 6), write(2, 6, 7), write(3, 7, 6).undoing(2).unknown(false)]),
            Changed
        );
    }
}
