//! Reports of the request headers that were not forwarded, or that caused a rejection.
use crate::{request::Call, syntax::headers::set};
use http::HeaderMap;
use ringfence_protocol::Problem;
use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

/// Clients choose the names, so their number and length are limited.
const MAX_LOGGED: usize = 1000;
const MAX_NAME_BYTES: usize = 64;

/// The upstreams and header names that have been logged.
#[derive(Default)]
pub(super) struct DroppedHeaderLog(Mutex<BTreeSet<(String, String)>>);

impl DroppedHeaderLog {
    /// Names the dropped headers in the response, and logs each once.
    pub(super) fn report(&self, call: &Call<'_>, response: &mut HeaderMap) {
        if call.dropped_headers.is_empty() {
            return;
        }
        let names: Vec<_> =
            call.dropped_headers.iter().map(|name| &name[..name.len().min(MAX_NAME_BYTES)]).collect();
        set(response, "ringfence-dropped-headers", &names.join(", "));
        for header in names.into_iter().filter(|header| self.is_new(call.name, header)) {
            tracing::warn!(
                upstream = call.name,
                header,
                "dropped a request header; to forward it, add it to `headers`"
            );
        }
    }

    /// Logs a rejection once for each header or parameter. Many clients show only the status.
    pub(super) fn report_rejection(&self, upstream: &str, problem: &Problem) {
        let field = problem.field.as_deref().filter(|field| field.len() <= MAX_NAME_BYTES);
        if let Some(field) = field.filter(|field| self.is_new(upstream, field)) {
            tracing::warn!(upstream, field, detail = problem.detail, "rejected a request");
        }
    }

    fn is_new(&self, upstream: &str, name: &str) -> bool {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        logged.len() < MAX_LOGGED && logged.insert((upstream.to_owned(), name.to_owned()))
    }
}
