//! Appending and expiring archived operations.
use super::OpenJournal;
use crate::{
    audit::{
        archive::{ArchiveBatch, encode},
        journal::Shared,
        record::keys::IndexKeys,
    },
    storage::journal::JournalError,
};
use ringfence_audit::Body;

impl OpenJournal {
    /// Appends evicted operations. Their sequence numbers match those assigned by the replicated state.
    pub(in crate::audit) fn archive(
        &mut self,
        shared: &Shared,
        ended: &ArchiveBatch,
    ) -> Result<(), JournalError> {
        for operation in &ended.operations {
            self.append_operation(shared, ended.log_index, &encode(operation))?;
        }
        self.complete_entry();
        self.forgotten = self.forgotten.max(ended.forgotten);
        Ok(())
    }

    pub(in crate::audit) fn append_operation(
        &mut self,
        shared: &Shared,
        log_index: u64,
        plain: &[u8],
    ) -> Result<(), JournalError> {
        let link = self.chain.next(|seq, prev| Body::Operation(self.cipher.seal(seq, prev, plain)));
        self.add(shared, log_index, &link, &link.encode(), IndexKeys::new())
    }

    /// Retires segments whose operations have all expired.
    pub(super) fn expire_archived(&mut self) {
        while let [oldest, next, ..] = self.segments.as_slice()
            && next.before <= self.forgotten
            && self.is_unneeded_for_recovery(oldest.number)
        {
            self.retire_oldest(None);
        }
    }
}
