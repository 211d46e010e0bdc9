//! Compression of full segments, which is local to each node and runs beside the writer.
use super::{Journal, journal::Shared};
use crate::storage::journal::JournalError;
use std::sync::{MutexGuard, PoisonError, atomic::Ordering};

impl Shared {
    /// Excludes the replacement of a segment, and counts the times that the writer has discarded all of them.
    fn resets(&self) -> MutexGuard<'_, u64> {
        self.resets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Must precede the deletion of segments that a view still has. It cancels the compression of one of them.
    pub(super) fn cancel_compression(&self) {
        let mut resets = self.resets();
        *resets += 1;
        self.progress.send_modify(|progress| progress.settled_segment = 0);
    }
}

/// The position up to which a journal's segments have been compressed or skipped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CompressionCursor {
    resets: u64,
    next: u64,
}

impl Journal {
    /// Returns whether [`Self::compress_next`] may have work.
    pub(crate) fn has_segments_after(&self, cursor: CompressionCursor) -> bool {
        let resets = *self.shared.resets();
        let next = if cursor.resets == resets { cursor.next } else { 0 };
        next.max(1) < self.shared.progress.borrow().settled_segment
    }

    /// Compresses the oldest plain segment that a restart does not append to. Blocks.
    ///
    /// # Errors
    /// Fails if the segment is corrupt or the disk is full. It then stays as it is, and only a full disk is retried.
    pub(crate) fn compress_next(&self, cursor: &mut CompressionCursor) -> Result<(), JournalError> {
        let (resets, settled) = {
            let resets = self.shared.resets();
            (*resets, self.shared.progress.borrow().settled_segment)
        };
        if cursor.resets != resets {
            *cursor = CompressionCursor { resets, next: 0 };
        }
        // The view keeps the segment from expiring.
        let Some(view) = self.view() else { return Ok(()) };
        let first = view.segments.partition_point(|segment| segment.number < cursor.next);
        for at in first..view.segments.partition_point(|segment| segment.number < settled) {
            let number = view.segments[at].number;
            cursor.next = number + 1;
            if view.reader.is_compressed(number)? {
                continue;
            }
            let staged = view.reader.compress(number, view.read_segment(at)?).inspect_err(|error| {
                cursor.next -= u64::from(matches!(error, JournalError::DiskFull { .. }));
            })?;
            let current = self.shared.resets();
            let is_current = *current == resets && !self.shared.closed.load(Ordering::Relaxed);
            return if is_current { staged.install() } else { Ok(()) };
        }
        cursor.next = cursor.next.max(settled);
        Ok(())
    }
}
