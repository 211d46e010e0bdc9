//! Reconstruction of the log's contents by replaying groups.

use std::collections::VecDeque;

use super::error::CorruptionKind;
use super::record::{Codec, Kind};
use super::scan::{Group, StoredRecord};
use super::segment::FIRST_SEGMENT;
use super::state::{IndexMismatch, IndexRange, LogState};

/// The state accumulated from the groups read so far.
#[derive(Default)]
pub(super) struct Replay {
    pub(super) state: LogState,
    /// The live entries read so far, in ascending order. Entries of missing segments are absent from the
    /// front.
    pub(super) entries: VecDeque<(u64, Vec<u8>)>,
    /// The last group's number; `None` before the first one.
    pub(super) group: Option<u64>,
}

/// The effect of a group on its segment.
#[derive(Default)]
pub(super) struct Effect {
    /// The highest entry index in the group.
    pub(super) max_index: Option<u64>,
    /// Whether the group seals its segment.
    pub(super) seals: bool,
}

impl Replay {
    /// Returns the required number of the next group, or `None` if any is valid.
    pub(super) fn expected_group(&self, segment: u64) -> Option<u64> {
        match self.group {
            Some(last) => last.checked_add(1),
            None if segment == FIRST_SEGMENT => Some(1),
            None => None,
        }
    }

    /// Applies `group` of `segment`; `is_first` says whether it is the segment's first.
    pub(super) fn apply(
        &mut self,
        codec: &Codec,
        segment: u64,
        is_first: bool,
        group: &Group<'_>,
    ) -> Result<Effect, CorruptionKind> {
        if let Some(expected) = self.expected_group(segment)
            && expected != group.number
        {
            return Err(CorruptionKind::GroupGap { expected, found: group.number });
        }
        let mut records = group.records.as_slice();
        if is_first {
            records = self.apply_checkpoint(codec, segment, records)?;
        }
        let mut effect = Effect::default();
        for record in records {
            self.apply_record(codec, record, &mut effect)?;
        }
        if effect.seals && records.len() > 1 {
            return Err(CorruptionKind::Contradiction(
                "the segment's end marker shares a group with other records",
            ));
        }
        self.group = Some(group.number);
        Ok(effect)
    }

    /// Returns the range of live entries that were in missing segments, if any.
    pub(super) fn missing_entries(&self) -> Option<(u64, u64)> {
        let IndexRange::Set { first, next } = self.state.span else {
            return None;
        };
        let oldest = self.entries.front().map_or(next, |(index, _)| *index);
        (first < oldest).then(|| (first, oldest - 1))
    }

    fn apply_checkpoint<'g>(
        &mut self,
        codec: &Codec,
        segment: u64,
        records: &'g [StoredRecord<'g>],
    ) -> Result<&'g [StoredRecord<'g>], CorruptionKind> {
        let Some((StoredRecord { kind: Kind::Checkpoint, payload, .. }, rest)) = records.split_first() else {
            return Err(CorruptionKind::Contradiction("the segment does not start with a checkpoint"));
        };
        let checkpoint = LogState::decode(&codec.unmask(payload))?;
        let is_oldest_left = self.group.is_none() && segment != FIRST_SEGMENT;
        if is_oldest_left {
            self.state = checkpoint;
        } else if self.state != checkpoint {
            return Err(CorruptionKind::Contradiction("the checkpoint does not match the preceding records"));
        }
        Ok(rest)
    }

    fn apply_record(
        &mut self,
        codec: &Codec,
        record: &StoredRecord<'_>,
        effect: &mut Effect,
    ) -> Result<(), CorruptionKind> {
        let index = record.index;
        let payload = || codec.unmask(record.payload);
        match record.kind {
            Kind::Entry => {
                self.state.span.append(index).map_err(gap)?;
                self.entries.push_back((index, payload()));
                effect.max_index = effect.max_index.max(Some(index));
            }
            Kind::Truncate => {
                self.state.span.truncate(index);
                let kept = self.entries.partition_point(|(entry, _)| *entry < index);
                self.entries.truncate(kept);
            }
            Kind::Vote => self.state.vote = Some(payload()),
            Kind::Committed => self.state.committed = Some(payload()),
            Kind::Purge => {
                self.state.purge(index, payload()).map_err(gap)?;
                let gone = self.entries.partition_point(|(entry, _)| *entry <= index);
                self.entries.drain(..gone);
            }
            Kind::Checkpoint => {
                return Err(CorruptionKind::Contradiction(
                    "unexpected checkpoint in the middle of a segment",
                ));
            }
            Kind::Seal => effect.seals = true,
        }
        Ok(())
    }
}

fn gap(misfit: IndexMismatch) -> CorruptionKind {
    CorruptionKind::EntryGap { expected: misfit.expected, found: misfit.found }
}
