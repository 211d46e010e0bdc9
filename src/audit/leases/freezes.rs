//! The time for which freezes stopped past leases.
use super::{FindError, MAX_RECORDS, PAGE_SIZE, Search};
use ringfence_protocol::{
    Mode, Scope, Tenant, Timestamp,
    api::{AuditRecord, LeaseSpan, Stage},
};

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

    let (mut in_force, mut total_ms) = (Vec::new(), 0);
    for (position, change) in changes.iter().enumerate() {
        replay(&mut in_force, change);
        if in_force.iter().any(|(scope, _)| stops(scope)) {
            let until = changes.get(position + 1).map_or(end, |next| next.at.min(end));
            total_ms += until.unix_ms().saturating_sub(change.at.max(start).unix_ms());
        }
    }
    total_ms
}

/// Applies a record to the freezes in force, each of which has the record that began it. `None` stands for the whole tenant.
fn replay<'a>(in_force: &mut Vec<(Option<&'a Scope>, &'a AuditRecord)>, change: &'a AuditRecord) {
    let scopes = change.scopes();
    if change.event == "freeze" {
        for scope in scopes.iter().map(Some).chain(scopes.is_empty().then_some(None)) {
            let is_retry = in_force.iter().any(|(known, first)| {
                *known == scope && first.principal == change.principal && first.reason == change.reason
            });
            if !is_retry {
                in_force.push((scope, change));
            }
        }
    } else if change.precondition.is_some() {
        // The request has named one freeze, and its scope can have others.
        if let Some(position) = in_force.iter().position(|(scope, _)| *scope == scopes.first()) {
            in_force.remove(position);
        }
    } else {
        in_force.retain(|(scope, _)| !scopes.is_empty() && scope.is_none_or(|it| !scopes.contains(it)));
    }
}
