//! Deferred deletion of expired segments that may still have readers.
use super::OpenJournal;
use crate::audit::{archive::postings_file_name, view::SegmentStart};
use std::{fs, sync::Arc};

/// A segment that is hidden from new readers and awaits deletion.
pub(super) struct RetiredSegment {
    segment: SegmentStart,
    /// The signed tree head retained in its place. `None` in an archive.
    root: Option<String>,
}

impl OpenJournal {
    /// Hides the oldest segment from new readers.
    pub(super) fn retire_oldest(&mut self, root: Option<String>) {
        let segment = Arc::make_mut(&mut self.segments).remove(0);
        self.leaving.push_back(RetiredSegment { segment, root });
    }

    /// Deletes retired segments, stopping at the first that a reader still references.
    pub(in crate::audit) fn remove_unreferenced(&mut self) {
        while let Some(RetiredSegment { segment, root }) = self.leaving.front()
            && segment.is_unreferenced()
        {
            let (number, records) = (segment.number, segment.before);
            let removed = match root {
                Some(root) => self.files.remove_with_root(number, root),
                None => {
                    // The postings file is built on demand and may not exist.
                    fs::remove_file(self.directory.path().join(postings_file_name(number))).ok();
                    self.files.remove(number)
                }
            };
            if let Err(error) = removed {
                // Retried no later than when the next segment is retired.
                tracing::warn!(%error, segment = number, "failed to remove an expired segment");
                return;
            }
            tracing::info!(segment = number, behind = records, "removed an old segment");
            self.leaving.pop_front();
        }
    }
}
