//! The audit export, produced one segment at a time.
use super::view::View;
use bytes::Bytes;
use ringfence_audit::{
    export::{Header, line_of},
    record,
    redaction::{REDACTIONS_TYPE, Redactions, trailer},
};
use ringfence_protocol::{
    Tenant, Timestamp,
    claims::{AUDIT_HEAD_TYPE, AuditHeadClaims},
    jws::{Jwks, Signer25519},
};
use std::io;

/// An export in progress.
pub(crate) struct Export {
    view: View,
    head: AuditHeadClaims,
    signed: Option<String>,
    keys: Jwks,
    tenant: Option<Tenant>,
    redactions: Redactions,
    next: usize,
}

impl Export {
    /// Exports every record in `view` under a signed tree head. With `tenant`, records of other tenants are redacted.
    pub(crate) fn new(view: View, keys: Jwks, tenant: Option<Tenant>, now: Timestamp) -> Self {
        // A new head is needed unless the last one covers every record but itself.
        let current = view.signed_head().filter(|head| head.claims.size + 1 == view.chain.size());
        let (head, signed) =
            current.map_or_else(|| (view.head(now), None), |head| (head.claims, Some(head.signed)));
        Self { head, signed, view, keys, tenant, redactions: Redactions::default(), next: 0 }
    }

    /// Returns the lines of the next segment, or `None` at the end. Blocks on disk reads.
    pub(crate) fn next_part(&mut self, signer: &Signer25519) -> io::Result<Option<Bytes>> {
        if self.next == self.view.segments.len() {
            return Ok(None);
        }
        let segment = self.view.read_segment(self.next).map_err(io::Error::other)?;
        let mut text = String::new();
        if self.next == 0 {
            let head = self
                .signed
                .take()
                .map_or_else(|| signer.sign(AUDIT_HEAD_TYPE, &self.head), Ok)
                .map_err(io::Error::other)?;
            let header = Header::new(&self.view.origin, &segment.beginning, head, self.keys.clone());
            text = if self.tenant.is_some() { header.redacted() } else { header }.to_line() + "\n";
        }
        for written in segment.records.iter().filter(|written| written.seq <= self.head.size) {
            let replacement = if self.is_visible(&written.payload) {
                None
            } else {
                self.redactions.redact(&written.payload)
            };
            line_of(written.seq, replacement.as_ref().unwrap_or(&written.payload), &mut text);
            text.push('\n');
        }
        self.next += 1;
        if self.next == self.view.segments.len() && self.tenant.is_some() {
            text += &trailer(
                &signer
                    .sign(REDACTIONS_TYPE, &self.redactions.claims(&self.head.root))
                    .map_err(io::Error::other)?,
            );
        }
        Ok(Some(text.into()))
    }

    fn is_visible(&self, encoded: &[u8]) -> bool {
        self.tenant.is_none()
            || record::open(encoded, &self.view.cipher)
                .is_some_and(|record| record.tenant == self.tenant || record.event.starts_with("cluster."))
    }
}
