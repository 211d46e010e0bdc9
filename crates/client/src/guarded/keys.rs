//! Chooses the idempotency key of a write that has none.
//!
//! The client cannot see whether its caller is retrying. A write without an outcome therefore keeps its key, and an equal
//! request that follows it directly takes that key over. After another write, under another lease or for another shard,
//! an equal request can just as well be a new action, so the caller must choose its key.
use super::json_rpc;
use crate::{
    Error, fresh_key,
    reads::content_digest,
    route::{LOCATION_WORDS, TENANT_WORDS, is_named_after},
    verdict::{Earlier, KeyState, Verdict},
};
use http::{HeaderValue, Method};
use reqwest::{Request, Url};
use ringfence_protocol::{
    ErrorCode, IF_VERSION_HEADER, LeaseId, Problem, api::FindingKind, idempotency::IdempotencyKey,
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Limits the memory of a long-lived holder that never retries.
const MAX_OPEN: usize = 10_000;
/// A retry has the same conditions and tenant. Other headers, such as a trace ID or a token, can differ.
const CONDITIONS: [&str; 3] = ["if-match", "if-none-match", IF_VERSION_HEADER];

type Headers = Vec<(String, HeaderValue)>;

#[derive(Debug)]
pub(super) struct Identity {
    method: Method,
    url: Url,
    digest: String,
    conditions: Headers,
    tenant: Headers,
    location: Headers,
}

impl Identity {
    /// The body must be in memory.
    pub(super) fn of(request: &Request) -> Self {
        let headers = |counts: fn(&str) -> bool| {
            let named = request.headers().iter().filter(|(name, _)| counts(name.as_str()));
            let mut headers: Headers = named.map(|(name, value)| (name.to_string(), value.clone())).collect();
            headers.sort();
            headers
        };
        Self {
            method: request.method().clone(),
            url: request.url().clone(),
            digest: digest_of(request),
            conditions: headers(|name| CONDITIONS.contains(&name)),
            tenant: headers(|name| is_named_after(name, TENANT_WORDS)),
            location: headers(|name| is_named_after(name, LOCATION_WORDS)),
        }
    }

    fn has_content_of(&self, other: &Self) -> bool {
        (&self.method, &self.url, &self.digest, &self.conditions, &self.tenant)
            == (&other.method, &other.url, &other.digest, &other.conditions, &other.tenant)
    }

    /// After "close" is lost and "reopen" succeeds, another "close" must be executed and not replayed.
    fn overwrites(&self, other: &Self) -> bool {
        self.method != Method::POST
            && other.method != Method::POST
            && (&self.url, &self.tenant, &self.location) == (&other.url, &other.tenant, &other.location)
    }
}

pub(super) fn digest_of(request: &Request) -> String {
    let body = request.body().and_then(reqwest::Body::as_bytes).unwrap_or_default();
    content_digest(
        request.url().query(),
        request.headers(),
        json_rpc::without_ids(body).as_deref().unwrap_or(body),
    )
}

/// A write without an outcome.
#[derive(Debug)]
struct OpenWrite {
    identity: Identity,
    key: IdempotencyKey,
    lease: LeaseId,
    /// The number of writes that began after this one had failed, and that may have taken effect.
    later_writes: u32,
    /// Whether it has had no effect. Its key then suits both a retry and a new write.
    is_pending: bool,
}

impl OpenWrite {
    /// Returns why an equal request is not certainly the retry of this write.
    fn ambiguity(&self, identity: &Identity, lease: LeaseId) -> Option<&'static str> {
        if self.identity.location != identity.location {
            Some("it had other routing headers")
        } else if self.is_pending {
            None
        } else if self.later_writes > 0 {
            Some("another write has followed it")
        } else {
            (self.lease != lease).then_some("it had another lease")
        }
    }

    fn needs_key(&self, cause: &str) -> Error {
        let Identity { method, url, .. } = &self.identity;
        let detail = format!(
            "{method} {} was not sent, because an equal request may have taken effect and {cause}; set \
             Idempotency-Key to {} to retry that request, or to a new value to write again",
            url.path(),
            self.key.as_str(),
        );
        let problem = Box::new(Problem::new(ErrorCode::IdempotencyKeyMissing, detail));
        Error::Refused { problem, unanswered: Some(self.key.clone()) }
    }
}

const fn earlier_send_of(earlier: Option<&OpenWrite>) -> Earlier {
    match earlier {
        Some(OpenWrite { is_pending: true, .. }) => Earlier::Pending,
        Some(_) => Earlier::Lost,
        None => Earlier::Unseen,
    }
}

/// The writes of one run that have no outcome and are not in flight, oldest first. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct WriteKeys {
    open: Arc<Mutex<Vec<OpenWrite>>>,
    limit: usize,
}

impl Default for WriteKeys {
    fn default() -> Self {
        Self { open: Arc::default(), limit: MAX_OPEN }
    }
}

impl WriteKeys {
    fn lock(&self) -> MutexGuard<'_, Vec<OpenWrite>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a write without a key of its own. `key` is the one that an earlier send of its builder has got.
    pub(super) fn begin(
        &self,
        identity: Identity,
        lease: LeaseId,
        key: Option<&IdempotencyKey>,
    ) -> Result<(IdempotencyKey, Sending), Error> {
        let mut open = self.lock();
        let is_equal = |it: &OpenWrite| it.identity.has_content_of(&identity);
        let retried = match key {
            Some(key) => open.iter().position(|it| it.key == *key),
            None => open.iter().position(|it| is_equal(it) && it.ambiguity(&identity, lease).is_none()),
        };
        if key.is_none()
            && retried.is_none()
            && let Some(earlier) = open.iter().find(|it| is_equal(it) && !it.is_pending)
            && let Some(cause) = earlier.ambiguity(&identity, lease)
        {
            return Err(earlier.needs_key(cause));
        }

        let earlier = retried.map(|index| open.remove(index));
        let earlier_send = earlier_send_of(earlier.as_ref());
        let key = earlier.map(|it| it.key).or_else(|| key.cloned()).unwrap_or_else(fresh_key);
        let write = OpenWrite { identity, key: key.clone(), lease, later_writes: 0, is_pending: false };
        Ok((key, self.sending(&mut open, Some(write), earlier_send)))
    }

    /// Begins a write with its caller's key, which can be that of an open write.
    pub(super) fn resume(&self, key: Option<&IdempotencyKey>) -> Sending {
        let mut open = self.lock();
        let earlier = open.iter().position(|it| Some(&it.key) == key).map(|index| open.remove(index));
        let earlier_send = earlier_send_of(earlier.as_ref());
        self.sending(
            &mut open,
            earlier.map(|it| OpenWrite { later_writes: 0, is_pending: false, ..it }),
            earlier_send,
        )
    }

    fn sending(&self, open: &mut [OpenWrite], write: Option<OpenWrite>, earlier_send: Earlier) -> Sending {
        // Concurrent writes that have failed together must not keep each other from retrying.
        let mut overtaken = Vec::new();
        for earlier in open.iter_mut().filter(|_| earlier_send != Earlier::Lost) {
            earlier.later_writes += 1;
            overtaken.push(earlier.key.clone());
        }
        Sending { keys: self.clone(), write, earlier: earlier_send, overtaken }
    }
}

/// A write in flight. If it is dropped unsettled, as by a timeout around its future, it stays open.
#[derive(Debug)]
pub(super) struct Sending {
    keys: WriteKeys,
    write: Option<OpenWrite>,
    pub(super) earlier: Earlier,
    overtaken: Vec<IdempotencyKey>,
}

impl Sending {
    pub(super) fn settle(mut self, verdict: Verdict) {
        if let (Some(FindingKind::Done), Some(write)) = (verdict.evidence, &self.write) {
            let is_replaced =
                |it: &OpenWrite| self.overtaken.contains(&it.key) && write.identity.overwrites(&it.identity);
            self.keys.lock().retain(|it| !is_replaced(it));
        } else if verdict.evidence == Some(FindingKind::Rejected) {
            self.retract();
        }
        self.set_key(verdict.key);
    }

    /// Takes note that the request has not left, and that no send since its start may have taken effect.
    pub(super) fn end_unsent(mut self) {
        self.retract();
        self.set_key(if self.earlier == Earlier::Lost { KeyState::Open } else { KeyState::Pending });
    }

    /// Takes note that the write has had no effect, and gets no retry.
    pub(super) fn withdraw(mut self) {
        self.retract();
        self.set_key(KeyState::Free);
    }

    fn set_key(&mut self, state: KeyState) {
        let is_pending = state == KeyState::Pending;
        self.write =
            self.write.take().filter(|_| state != KeyState::Free).map(|it| OpenWrite { is_pending, ..it });
    }

    fn retract(&self) {
        for earlier in self.keys.lock().iter_mut().filter(|it| self.overtaken.contains(&it.key)) {
            earlier.later_writes = earlier.later_writes.saturating_sub(1);
        }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        let mut open = self.keys.lock();
        open.extend(self.write.take());
        if open.len() > self.keys.limit {
            let OpenWrite { identity: Identity { method, url, .. }, key, .. } = open.remove(0);
            tracing::warn!(
                "the run has too many writes without an outcome, so it has evicted the key of {method} {}, and an equal \
                 request is now a new write; to retry that one, set Idempotency-Key to {}",
                url.path(),
                key.as_str()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vectors::{self, items};
    use serde_json::{Value, json};

    /// Runs a case, and returns its keys in the order of their first use.
    fn run(case: &Value) -> Vec<IdempotencyKey> {
        let number = |value: &Value| usize::try_from(value.as_u64()?).ok();
        let keys = WriteKeys { limit: number(&case["limit"]).unwrap_or(MAX_OPEN), ..WriteKeys::default() };
        let mut seen = Vec::<IdempotencyKey>::new();
        for write in items(&case["writes"]) {
            // This client has no adapter for a whole run.
            if write["by_run"] == true {
                break;
            }
            let method = case["method"].as_str().unwrap_or("POST").parse().unwrap();
            let mut request = Request::new(method, "http://shop.test/orders".parse().unwrap());
            *request.body_mut() = Some(write["body"].to_string().into());

            let begun = match number(&write["given"]).map(|given| &seen[given - 1]) {
                Some(key) => Ok((key.clone(), keys.resume(Some(key)))),
                None => keys.begin(
                    Identity::of(&request),
                    LeaseId::from_bits((write["lease"] == "B").into()),
                    None,
                ),
            };
            if let Some(refused) = number(&write["refused"]) {
                let Err(Error::Refused { unanswered, .. }) = begun else {
                    panic!("{write} was sent in {case}")
                };
                assert_eq!(unanswered.as_ref(), Some(&seen[refused - 1]), "{case}");
                continue;
            }

            let (key, sending) = begun.unwrap();
            if !seen.contains(&key) {
                seen.push(key.clone());
            }
            assert_eq!(seen.get(number(&write["key"]).unwrap() - 1), Some(&key), "{write} in {case}");
            let response = match &write["gets"] {
                gets if gets == "lost" => continue,
                gets if gets == "unsent" => {
                    sending.end_unsent();
                    continue;
                }
                gets if gets.is_number() => json!({"status": gets}),
                gets => json!({"status": 409, "body": {"error": gets}}),
            };
            let verdict = Verdict::of(&vectors::response(&response), sending.earlier);
            sending.settle(verdict);
        }
        seen
    }

    #[test]
    fn a_sequence_has_the_keys_of_the_other_clients() {
        let file = vectors::file("write-keys");
        assert_eq!(file["limit"], MAX_OPEN);
        for case in items(&file["cases"]) {
            let log = tempfile::NamedTempFile::new().unwrap();
            let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
            let seen = tracing::subscriber::with_default(subscriber, || run(case));

            let warnings = std::fs::read_to_string(log.path()).unwrap();
            let evicted = (1..).zip(seen).filter(|(_, key)| warnings.contains(key.as_str()));
            assert_eq!(
                evicted.map(|(number, _)| json!(number)).collect::<Vec<_>>(),
                items(&case["evicted"]),
                "{case}"
            );
        }
    }
}
