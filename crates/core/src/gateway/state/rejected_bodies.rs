//! The read positions with which a run's rejected bodies were first sent to a guard, which compares their columns.
use super::{Gateway, read_positions::Positions, records::RejectedBody};
use crate::stored::digest::Digest;
use ringfence_protocol::{ResourceId, RunId};

/// The bodies of a run's earlier rejections are dropped.
const MAX_REJECTED_BODIES: usize = 64;

impl Gateway {
    /// `body` is the digest of the upstream's name, and that of the body.
    pub(crate) fn rejected_body(
        &self,
        run: RunId,
        resource: &ResourceId,
        body: (Digest, u64),
    ) -> Option<&Positions> {
        let found =
            self.rejected_bodies.get(&run)?.iter().find(|it| it.resource == *resource && it.body == body);
        found.map(|it| &it.positions)
    }

    /// Keeps the positions of a body's first rejection, because a retry loop can resend it after any number of reads.
    pub(crate) fn add_rejected_body(
        &mut self,
        run: RunId,
        resource: &ResourceId,
        body: (Digest, u64),
        positions: Positions,
    ) {
        if positions.is_empty() || self.rejected_body(run, resource, body).is_some() {
            return;
        }
        let all = self.rejected_bodies.get_or_default(&run);
        if all.len() == MAX_REJECTED_BODIES {
            all.remove(0);
        }
        all.push(RejectedBody {
            resource: resource.clone(),
            body,
            positions: positions.at_or_below(resource.as_str()),
        });
    }

    pub(crate) fn clear_rejected_bodies(&mut self, run: RunId, resource: &ResourceId) {
        if let Some(all) = self.rejected_bodies.get_mut(&run) {
            all.retain(|it| it.resource != *resource);
        }
    }
}
