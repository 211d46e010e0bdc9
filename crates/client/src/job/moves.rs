//! The services that have a new address.
//!
//! The cluster keeps the address to which a write was sent. The worker translates what it gets from the cluster, so the
//! rest of the client knows only the new address.
use super::{
    addresses::origin_of,
    advice::label_of,
    held::HeldJob,
    lookup::{Found, lookup_batches},
    probe_results::database_of,
    step_call::{StepCall, digest_of},
};
use crate::{
    SendError,
    job_error::JobError,
    route::{DATABASE, has_flag, is_unwritten},
};
use ringfence_protocol::{
    ErrorCode,
    api::{BeginStep, HistoryEntry, HistoryEvent, HistoryUpdate},
};
use std::collections::BTreeMap;

/// Returns the ID of the database that has answered a lookup, or else that of its guard.
fn identity_of(found: &Found) -> Option<&str> {
    found.guard.as_ref().map(|guard| database_of(guard).unwrap_or(guard.as_str()))
}

impl HeldJob {
    /// Begins a step. Its arguments can contain the service's URL, and the cluster has only their digest.
    pub(super) async fn record_begin(&self, call: StepCall) -> Result<HistoryUpdate, JobError> {
        if self.moves.origins.is_empty() {
            return self.record_settled(HistoryEvent::Begin(call.begin)).await;
        }

        let mut forms = self.moves.forms_of(&call).into_iter();
        loop {
            let arguments = digest_of(&forms.next().unwrap_or_default())?;
            let begin = BeginStep { arguments, ..call.begin.clone() };
            match self.record_settled(HistoryEvent::Begin(begin)).await {
                Err(JobError::Cluster(error))
                    if error.code() == Some(ErrorCode::FingerprintConflict) && forms.len() > 0 => {}
                result => return result,
            }
        }
    }

    /// Fails unless each service that has moved shows the database that it had at its old address. Another one would not
    /// recognize a retry, and its lookups would report the job's writes as lost.
    pub(super) async fn check_moves(&self) -> Result<(), JobError> {
        if self.moves.origins.is_empty() {
            return Ok(());
        }
        let mut services = BTreeMap::<String, Vec<HistoryEntry>>::new();
        for mut entry in self.taken.client().job(self.id).await?.body.history {
            if let Some(old) = origin_of(&entry).filter(|it| self.moves.origins.contains_key(it)) {
                self.moves.translate_entry(&mut entry);
                services.entry(old).or_default().push(entry);
            }
        }

        for (old, entries) in &services {
            let mut lookups = Vec::new();
            for batch in lookup_batches(self, entries) {
                let found = self.look_up(&batch, false).await?.map(|(found, _)| found);
                lookups.push((batch, found));
            }
            if let Some((entry, problem)) = self.unproven(&lookups) {
                let (new, step) = (&self.moves.origins[old], label_of(entry));
                let command = self.resolve_command(&step, "--done|--again");
                return Err(SendError::NotSent(format!(
                    "the job `{}` has written nothing more: {new} {problem}, and the write `{step}` went to {old}; \
                     correct `moved`, or check the data and run {command}",
                    self.name()
                ))
                .into());
            }
        }
        Ok(())
    }

    /// Returns a write whose database the lookups may not have reached, and the reason.
    fn unproven<'a>(
        &self,
        lookups: &[(Vec<&'a HistoryEntry>, Option<Found>)],
    ) -> Option<(&'a HistoryEntry, &'static str)> {
        let mut writes = Vec::new();
        for (batch, found) in lookups {
            let found = found.as_ref();
            writes.extend(batch.iter().map(|&it| (it, found, found.and_then(|found| self.shows(it, found)))));
        }

        for &(entry, found, is_same) in &writes {
            if is_same == Some(false) {
                return Some((entry, "has another database"));
            }
            // A write without an effect cannot be repeated.
            if is_same == Some(true) || is_unwritten(entry) {
                continue;
            }
            let Some(found) = found else {
                return Some((entry, "does not answer lookups (add its credentials in `http`)"));
            };

            // A write without a response names no database, but another on its route can.
            let has_witness = writes.iter().any(|&(other, its_lookup, is_same)| {
                is_same == Some(true)
                    && other.route == entry.route
                    && its_lookup.and_then(identity_of).is_some_and(|it| Some(it) == identity_of(found))
            });
            if !has_witness {
                return Some((entry, "cannot be shown to have the same database"));
            }
        }
        None
    }

    /// Returns whether a lookup has reached the database of a write, or `None` if nothing shows that.
    fn shows(&self, entry: &HistoryEntry, found: &Found) -> Option<bool> {
        // A copy has the records too, so the IDs come first.
        if let Some(database) = found.guard.as_ref().and_then(database_of) {
            if let Some(recorded) = entry.guard.as_ref().and_then(database_of) {
                return Some(recorded == database);
            }
            if entry.route.as_deref().is_some_and(|route| has_flag(route, DATABASE)) {
                return Some(!self.is_other_database(entry, found));
            }
        }
        (found.result.records.contains_key(&entry.key) || self.is_guard_of(entry, found)).then_some(true)
    }
}
