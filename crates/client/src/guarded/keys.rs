//! Chooses the idempotency key of a write that has none.
//!
//! The client cannot see whether its caller is retrying. A write without an outcome therefore keeps its key, and an equal
//! request that follows it directly takes that key over. After another write, under another lease or for another shard,
//! an equal request can just as well be a new action, so the caller must choose its key.
use crate::{
    Error, fresh_key,
    job::route::{LOCATION_WORDS, TENANT_WORDS, is_named_after},
    reads::content_digest,
};
use http::{HeaderValue, Method};
use reqwest::{Request, Url};
use ringfence_protocol::{ErrorCode, IF_VERSION_HEADER, LeaseId, Problem, idempotency::IdempotencyKey};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Limits the memory of a long-lived holder that never retries.
const MAX_OPEN: usize = 1024;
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
    content_digest(request.url().query(), request.headers(), body)
}

/// A write without an outcome.
#[derive(Debug)]
struct OpenWrite {
    identity: Identity,
    key: IdempotencyKey,
    lease: LeaseId,
    /// The number of writes that began after this one had failed, and that may have taken effect.
    later_writes: u32,
}

impl OpenWrite {
    /// Returns why an equal request is not certainly the retry of this write.
    fn ambiguity(&self, identity: &Identity, lease: LeaseId) -> Option<&'static str> {
        if self.identity.location != identity.location {
            Some("it had other routing headers")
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

/// The writes of one run that have no outcome and are not in flight, oldest first. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct WriteKeys(Arc<Mutex<Vec<OpenWrite>>>);

impl WriteKeys {
    fn lock(&self) -> MutexGuard<'_, Vec<OpenWrite>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
            && let Some(earlier) = open.iter().find(|it| is_equal(it))
            && let Some(cause) = earlier.ambiguity(&identity, lease)
        {
            return Err(earlier.needs_key(cause));
        }

        let earlier = retried.map(|index| open.remove(index));
        let is_retry = earlier.is_some();
        let key = earlier.map(|it| it.key).or_else(|| key.cloned()).unwrap_or_else(fresh_key);
        let write = OpenWrite { identity, key: key.clone(), lease, later_writes: 0 };
        Ok((key, self.sending(&mut open, Some(write), is_retry)))
    }

    /// Begins a write with its caller's key, which can be that of an open write.
    pub(super) fn resume(&self, key: Option<&IdempotencyKey>) -> Sending {
        let mut open = self.lock();
        let earlier = open.iter().position(|it| Some(&it.key) == key).map(|index| open.remove(index));
        let is_retry = earlier.is_some();
        self.sending(&mut open, earlier, is_retry)
    }

    fn sending(&self, open: &mut [OpenWrite], write: Option<OpenWrite>, is_retry: bool) -> Sending {
        // Concurrent writes that have failed together must not keep each other from retrying.
        let mut overtaken = Vec::new();
        for earlier in open.iter_mut().filter(|_| !is_retry) {
            earlier.later_writes += 1;
            overtaken.push(earlier.key.clone());
        }
        Sending { keys: self.clone(), write, is_retry, overtaken }
    }
}

/// A write in flight. If it is dropped unsettled, as by a timeout around its future, it stays open.
#[derive(Debug)]
pub(super) struct Sending {
    keys: WriteKeys,
    write: Option<OpenWrite>,
    /// Whether an earlier request with this key may have taken effect.
    pub(super) is_retry: bool,
    overtaken: Vec<IdempotencyKey>,
}

impl Sending {
    /// Takes note that the target has a result for the key.
    pub(super) fn succeed(mut self) {
        let Some(write) = self.write.take() else { return };
        let is_replaced =
            |it: &OpenWrite| self.overtaken.contains(&it.key) && write.identity.overwrites(&it.identity);
        self.keys.lock().retain(|it| !is_replaced(it));
    }

    /// Takes note that the write has had no effect.
    pub(super) fn reject(mut self) {
        self.write = None;
        for earlier in self.keys.lock().iter_mut().filter(|it| self.overtaken.contains(&it.key)) {
            earlier.later_writes = earlier.later_writes.saturating_sub(1);
        }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        let mut open = self.keys.lock();
        open.extend(self.write.take());
        if open.len() > MAX_OPEN {
            open.remove(0);
        }
    }
}
