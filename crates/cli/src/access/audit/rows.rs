//! Audit records as the rows of a table.
use super::changes;
use crate::shared::show::{Rows, optional, wire_name};
use ringfence_protocol::api::{AuditHead, AuditRecord, Page};

/// Column headers for audit records.
pub(super) const HEADER: &[&str] =
    &["SEQ", "AT", "STAGE", "EVENT", "WHO", "RUN", "RESOURCE", "LEASE", "FENCE", "OUTCOME", "JOB", "CHANGES"];

pub(super) fn row(record: &AuditRecord) -> Vec<String> {
    vec![
        record.seq.to_string(),
        record.at.to_string(),
        wire_name(&record.stage),
        record.event.clone(),
        optional(record.principal.as_ref()),
        optional(record.run.as_ref()),
        optional(record.resource.as_ref()),
        optional(record.lease.as_ref()),
        optional(record.fence.as_ref()),
        optional(record.error.as_deref().or(record.to_state.as_deref())),
        optional(record.job.as_ref()),
        optional(changes::of_record(record).as_ref()),
    ]
}

impl Rows for Page<AuditRecord> {
    fn header() -> &'static [&'static str] {
        HEADER
    }

    fn rows(&self) -> Vec<Vec<String>> {
        self.items.iter().map(row).collect()
    }

    fn footer(&self) -> Option<String> {
        self.next_cursor.as_ref().map(|cursor| format!("more: --cursor {cursor}"))
    }
}

impl Rows for AuditHead {
    fn header() -> &'static [&'static str] {
        &["SIZE", "GENERATION", "AT", "ROOT"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        vec![vec![self.size.to_string(), self.generation.to_string(), self.at.to_string(), self.root.clone()]]
    }
}
