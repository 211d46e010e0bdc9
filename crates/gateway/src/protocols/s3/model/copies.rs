//! The source of a copy, which decides whether an undo may delete that copy.
use super::{COPY_SOURCE, source_path};
use crate::{check::digest, request::Call};
use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
};

const MAX_UPLOADS: usize = 10_000;

/// The source of each recent multipart copy, by the digest of its upload. Only its parts name the source.
fn part_sources() -> MutexGuard<'static, VecDeque<(u64, String)>> {
    static SOURCES: Mutex<VecDeque<(u64, String)>> = Mutex::new(VecDeque::new());
    SOURCES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn upload_of(call: &Call<'_>) -> Option<u64> {
    let id = call.target.split_once('?')?.1.split('&').find_map(|pair| pair.strip_prefix("uploadId="))?;
    Some(digest(&format!("{} {id}", call.upstream.url)))
}

pub(super) fn note_part(call: &Call<'_>) {
    let Some(upload) = upload_of(call).filter(|_| call.headers.contains_key(COPY_SOURCE)) else { return };
    let mut sources = part_sources();
    if sources.iter().rev().all(|(known, _)| *known != upload) {
        if sources.len() == MAX_UPLOADS {
            sources.pop_front();
        }
        sources.push_back((upload, source_path(call)));
    }
}

/// Returns the path of the object that a write copies.
pub(super) fn source_of(call: &Call<'_>) -> Option<String> {
    if call.headers.contains_key(COPY_SOURCE) {
        return Some(source_path(call));
    }
    let upload = upload_of(call)?;
    part_sources().iter().rfind(|(known, _)| *known == upload).map(|(_, source)| source.clone())
}
