//! The time for which freezes stopped past leases.
use super::{FindError, MAX_RECORDS, PAGE_SIZE, Search};
use ringfence_protocol::{
    Mode, Scope, Tenant, Timestamp,
    api::{AuditRecord, LeaseSpan, Stage},
};
use std::collections::BTreeSet;

/// A freeze that began longer than this before the first lease is not found.
const LOOKBACK_MS: u64 = 86_400_000;

impl Search {
    /// Sets `frozen_ms`. A freeze or a lease that has not ended counts until `now`.
    pub(super) fn add_freezes(
        &self,
        tenant: &Tenant,
        spans: &mut [LeaseSpan],
        now: Timestamp,
    ) -> Result<(), FindError> {
        let Some(first) = spans.iter().filter_map(|span| span.granted_at).min() else { return Ok(()) };
        let mut after =
            self.last_seq_at(Timestamp::from_unix_ms(first.unix_ms().saturating_sub(LOOKBACK_MS)))?;

        // Freezes have no index of their own, but they are among the few records that cause a webhook.
        let is_change = |record: &AuditRecord| {
            matches!(record.event.as_str(), "freeze" | "unfreeze")
                && record.stage == Stage::Accepted
                && record.tenant.as_ref() == Some(tenant)
        };
        let mut changes = Vec::new();
        for _ in 0..MAX_RECORDS / PAGE_SIZE {
            let page = self.webhook_events(after, PAGE_SIZE)?;
            let Some(last) = page.last() else { break };
            after = last.seq;
            changes.extend(page.into_iter().filter(is_change));
        }

        for span in spans {
            span.frozen_ms = frozen_ms(span, &changes, now);
        }
        Ok(())
    }
}

fn frozen_ms(span: &LeaseSpan, changes: &[AuditRecord], now: Timestamp) -> u64 {
    let Some(start) = span.granted_at else { return 0 };
    let end = span.ended_at.unwrap_or(now);
    let written = || span.held.iter().filter(|held| held.mode.is_none_or(Mode::may_write));
    let stops =
        |frozen: &Option<&Scope>| written().any(|held| frozen.is_none_or(|it| it.overlaps(&held.scope)));

    // `None` stands for the whole tenant.
    let (mut frozen, mut total_ms) = (BTreeSet::<Option<&Scope>>::new(), 0);
    for (position, change) in changes.iter().enumerate() {
        match (change.event == "freeze", change.scopes()) {
            (true, []) => frozen.extend([None]),
            (true, scopes) => frozen.extend(scopes.iter().map(Some)),
            (false, []) => frozen.clear(),
            (false, scopes) => frozen.retain(|it| it.is_none_or(|scope| !scopes.contains(scope))),
        }
        if frozen.iter().any(stops) {
            let until = changes.get(position + 1).map_or(end, |next| next.at.min(end));
            total_ms += until.unix_ms().saturating_sub(change.at.max(start).unix_ms());
        }
    }
    total_ms
}
