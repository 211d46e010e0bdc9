//! Asks guarded services which of a job's writes they have.
use super::{
    addresses::{declaration_for, origin_of},
    advice::{label_of, warn_of_origin},
    held::HeldJob,
};
use crate::{
    SendError,
    first_write::FirstWrite,
    job_error::{JobError, invalid},
    route::{Part, is_unguarded},
    verdict::header,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{Request, Response};
use ringfence_protocol::{
    ErrorCode, GRANT_HEADER, Name, OperationState,
    api::{
        FindingKind, HistoryEntry, HistoryEvent, HistoryOutcome, JobDetails, Lookup, LookupResult,
        WriteFinding,
    },
};
use std::{collections::BTreeMap, time::Duration};

const RETRY_PAUSES: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(400), Duration::from_secs(1)];

/// The writes that one lookup can cover.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Group<'a> {
    Guard(&'a Name),
    Target(&'a str),
    /// A write with a route of its own.
    Entry(u64),
}

/// The response of a guard to a lookup.
pub(super) struct Found {
    pub(super) result: LookupResult,
    pub(super) guard: Option<Name>,
}

/// Returns `None` if the service does not answer lookups. Any other failure could hide a lost write.
fn read_lookup(url: &str, response: &Response<Bytes>) -> Result<Option<Found>, SendError> {
    if header(response, "ringfence-outcome") == Some(Lookup::OUTCOME) {
        let result = serde_json::from_slice(response.body()).map_err(|error| {
            SendError::NoAnswer(format!("the lookup at {url} got an invalid response: {error}"))
        })?;
        let guard = header(response, Lookup::GUARD_HEADER).and_then(|id| id.parse().ok());
        return Ok(Some(Found { result, guard }));
    }

    let status = response.status();
    let problem: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let is_retryable = problem["error"] == ErrorCode::GrantExpired.as_str() || problem["retryable"] == true;
    if (status.is_client_error() && is_retryable) || matches!(status.as_u16(), 408 | 429 | 499 | 500 | 502..)
    {
        return Err(SendError::NoAnswer(format!("the lookup at {url} got the status {status}")));
    }
    Ok(None)
}

fn finding_kind(entry: &HistoryEntry, found: &LookupResult) -> Option<FindingKind> {
    match (entry.outcome, found.records.get(&entry.key).map(|record| record.state)) {
        (HistoryOutcome::Done, Some(OperationState::Succeeded)) => None,
        // An unguarded route keeps no records, so a missing one shows no loss, even if it has a guard by now.
        (HistoryOutcome::Done, _) => {
            let had_guard = entry.guard.is_some() || (found.fenced && !is_unguarded(entry));
            had_guard.then_some(FindingKind::Lost)
        }
        (_, Some(OperationState::Succeeded)) => Some(FindingKind::Done),
        (HistoryOutcome::Unknown, Some(OperationState::Failed)) => Some(FindingKind::Spent),
        (HistoryOutcome::Unknown, None) if found.fenced => Some(FindingKind::Absent),
        _ => None,
    }
}

/// Groups the writes that a guard can have, so that one lookup covers each group.
pub(super) fn lookup_batches<'a>(job: &HeldJob, history: &'a [HistoryEntry]) -> Vec<Vec<&'a HistoryEntry>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for entry in history.iter().filter(|it| it.operation.is_none() && it.outcome != HistoryOutcome::Lost) {
        // The service of a resolved step may be gone.
        let (Some(target), None) = (&entry.target, entry.resolution) else { continue };
        let is_routed =
            entry.route.is_some() || job.sent_parts().get(&entry.key).is_some_and(|it| !it.is_empty());
        let ungrouped = if is_routed { Group::Entry(entry.number) } else { Group::Target(target) };
        groups.entry(entry.guard.as_ref().map_or(ungrouped, Group::Guard)).or_default().push(entry);
    }
    groups.values().flat_map(|entries| entries.chunks(Lookup::MAX_KEYS)).map(<[_]>::to_vec).collect()
}

impl HeldJob {
    /// Compares the history with the records of the guarded services, reports the differences, and returns the result.
    pub(super) async fn settle(&self) -> Result<JobDetails, JobError> {
        let job = self.observe(self.taken.client().job_after_reports(self.id).await?);
        Ok(if self.report_differences(&job.history).await? { self.read().await? } else { job })
    }

    /// Like [`Self::settle`], before the job ends. Returns `None` if the worker knew the history, and all of it stands.
    pub(super) async fn settle_at_end(&self) -> Result<Option<JobDetails>, JobError> {
        self.begins.stop("await it before the job ends")?;
        let Some(history) = self.known.history() else { return self.settle().await.map(Some) };
        Ok(if self.report_differences(&history).await? { Some(self.read().await?) } else { None })
    }

    /// Returns whether a guarded service's records differ from the history.
    async fn report_differences(&self, history: &[HistoryEntry]) -> Result<bool, JobError> {
        self.moves.set_unreachable(None);

        let mut has_changed = false;
        for entries in lookup_batches(self, history) {
            let findings = self.findings(&entries).await?;
            if !findings.is_empty() {
                self.record(HistoryEvent::Report(findings)).await?;
                has_changed = true;
            }
        }
        Ok(has_changed)
    }

    async fn findings(&self, entries: &[&HistoryEntry]) -> Result<Vec<WriteFinding>, JobError> {
        let done = entries.iter().find(|it| it.outcome == HistoryOutcome::Done && it.guard.is_some());
        let (Found { result: found, guard }, is_same_database) = match (
            self.look_up(entries, false).await,
            done,
        ) {
            (Ok(Some(found)), _) => found,
            // A service that is down may be in the middle of a restore.
            (Err(JobError::Send(mut error)), Some(done)) => {
                let (SendError::NotSent(text) | SendError::NoAnswer(text)) = &mut error;
                *text = format!(
                    "{text}. {}. If its database is gone, check the data and run {}",
                    declaration_for(&origin_of(done).unwrap_or_default()),
                    self.resolve_command(&label_of(done), "--done")
                );
                return Err(error.into());
            }
            (Err(error), Some(_)) => return Err(error),
            (Err(_), None) => {
                self.moves.set_unreachable(origin_of(entries[0]));
                return Ok(Vec::new());
            }
            (Ok(None), _) => {
                warn_of_origin(
                    entries[0],
                    "the service does not answer lookups, so unknown or lost writes cannot be found; upgrade its guard, and add its credentials in `http`",
                );
                return Ok(Vec::new());
            }
        };

        let finding = |entry: &&HistoryEntry| {
            if !(is_same_database || found.records.contains_key(&entry.key)) {
                tracing::debug!(
                    entry.number,
                    "absence proves nothing: the lookup may have reached another database"
                );
                return None;
            }

            let (kind, status) =
                (finding_kind(entry, &found)?, found.records.get(&entry.key).and_then(|it| it.status));
            tracing::debug!(entry.number, ?kind, "a lookup has settled a write");
            Some(WriteFinding {
                number: entry.number,
                sends: entry.sends,
                kind,
                status,
                guard: guard.clone(),
            })
        };
        Ok(entries.iter().filter_map(finding).collect())
    }

    /// Returns `None` if the response is not a guard's.
    pub(super) async fn send_lookup(
        &self,
        target: &str,
        parts: &[Part],
        entries: &[&HistoryEntry],
        responses: bool,
    ) -> Result<Option<Found>, JobError> {
        let mut pauses = RETRY_PAUSES.into_iter();
        loop {
            match (self.try_lookup(target, parts, entries, responses).await, pauses.next()) {
                (Err(JobError::Send(_)), Some(pause)) => tokio::time::sleep(pause).await,
                (result, _) => return result,
            }
        }
    }

    pub(super) async fn try_lookup(
        &self,
        target: &str,
        parts: &[Part],
        entries: &[&HistoryEntry],
        responses: bool,
    ) -> Result<Option<Found>, JobError> {
        let Some((method, url)) = target.split_once(' ') else {
            return Ok(None);
        };
        // A guard accepts no lookup with the grant of a frozen lease.
        Box::pin(self.taken.wait_while_frozen()).await?;
        let lookup = Lookup {
            method: method.to_owned(),
            keys: entries.iter().map(|it| it.key.clone()).collect(),
            responses,
        };
        let query = parts.iter().filter_map(Part::pair).collect::<Vec<_>>().join("&");
        let request = Request::get(if query.is_empty() { url.to_owned() } else { format!("{url}?{query}") });
        let request = parts
            .iter()
            .filter(|part| part.pair().is_none())
            .fold(request, |request, part| request.header(&part.name, &part.value))
            .header(Lookup::HEADER, serde_json::to_string(&lookup).map_err(invalid)?)
            .header(GRANT_HEADER, &*self.taken.authority()?.grant)
            .header("cache-control", "no-cache, no-store");

        let response = (self.http)(request.body(Bytes::new()).map_err(invalid)?).await?;
        Ok(read_lookup(url, &response)?)
    }

    /// Returns what the guard or the operation of a write that is done still has of its response.
    pub(super) async fn first_write(&self, entry: &HistoryEntry) -> Result<Box<FirstWrite>, JobError> {
        let decode = |text: &str| BASE64_STANDARD.decode(text).ok();

        let Some(operation) = entry.operation else {
            let record = self
                .look_up(&[entry], true)
                .await?
                .and_then(|(mut found, _)| found.result.records.remove(&entry.key));
            let first = record
                .map(|it| FirstWrite::stored(it.status, it.headers, it.body.as_deref().and_then(decode)));
            return Ok(first.unwrap_or_default());
        };

        let result = self.taken.client().api().operation(operation).await?.body.result.unwrap_or_default();
        let stored = result.body.map(|body| body.value()).unwrap_or_default();
        let headers = stored["headers"].as_object().into_iter().flatten().flat_map(|(name, values)| {
            let values = values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice);
            values.iter().filter_map(move |value| Some((name.clone(), value.as_str()?.to_owned())))
        });
        let body = stored["text"].as_str().map(Into::into).or_else(|| decode(stored["base64"].as_str()?));
        Ok(FirstWrite::stored(result.status, Some(headers.collect()), body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vectors::{self, items};

    #[test]
    fn a_lookup_ends_as_in_the_other_clients() {
        // A failure of the transport has no response to read, and is always an error.
        for case in items(&vectors::file("lookups")["cases"]).iter().filter(|case| case["failure"].is_null())
        {
            let result = match read_lookup("http://shop.test", &vectors::response(case)) {
                Ok(Some(_)) => "found",
                Ok(None) => "unsupported",
                Err(_) => "failed",
            };
            assert_eq!(case["result"], result, "{case}");
        }
    }
}
