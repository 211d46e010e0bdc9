//! Reports of the request headers that were not forwarded.
use crate::{request::Call, syntax::headers::set};
use http::HeaderMap;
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
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for header in names {
            if logged.len() < MAX_LOGGED && logged.insert((call.name.to_owned(), header.to_owned())) {
                tracing::warn!(
                    upstream = call.name,
                    header,
                    "dropped a request header; to forward it, add it to `headers`"
                );
            }
        }
    }
}
