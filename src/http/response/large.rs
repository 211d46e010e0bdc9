//! Large responses, serialized on the blocking pool so that they do not delay Raft heartbeats on the runtime
//! thread.
use super::{ApiError, ResponseIndex, encode_json, with_body};
use crate::{http::extract::query::PageRequest, stages::Stage};
use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde::Serialize;
use std::{fmt::Display, io::Write};
use tokio::task::spawn_blocking;

/// Page size limit in bytes. A page ends with the item that reaches it, regardless of `limit`.
pub(crate) const MAX_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// Maximum number of small items to serialize inline, which is faster than a round trip to another thread.
const MAX_INLINE_ITEMS: usize = 256;

/// A response whose JSON body is already serialized.
#[derive(Debug)]
pub(crate) struct EncodedResponse {
    json: Vec<u8>,
    index: u64,
}

impl IntoResponse for EncodedResponse {
    fn into_response(self) -> Response {
        let mut response = with_body(StatusCode::OK, "application/json", self.json);
        response.extensions_mut().insert(ResponseIndex(self.index));
        response
    }
}

impl EncodedResponse {
    pub(crate) const fn new(json: Vec<u8>, index: u64) -> Self {
        Self { json, index }
    }

    /// Serializes `body`, read from the state at `index`, on the blocking pool.
    pub(crate) async fn encode_offloaded(
        body: impl Serialize + Send + 'static,
        index: u64,
    ) -> Result<Self, ApiError> {
        encode_offloaded(move || serde_json::to_vec(&body)).await.map(|json| Self { json, index })
    }

    /// Serializes `body` inline if it has few items, and on the blocking pool otherwise. `items` is the
    /// number of small items, or `None` if they may be large.
    pub(crate) async fn encode_items(
        body: impl Serialize + Send + 'static,
        items: Option<usize>,
        index: u64,
    ) -> Result<Self, ApiError> {
        if items.is_none_or(|items| items > MAX_INLINE_ITEMS) {
            return Self::encode_offloaded(body, index).await;
        }
        Stage::Encode.timed(|| encode_json(&body)).map(|json| Self { json, index }).map_err(encode_error)
    }

    /// Serializes one page. `found` may hold one item beyond the limit, which indicates a next page.
    pub(crate) async fn page<Id: Display + Send + 'static, T: Serialize + Send + 'static>(
        page: PageRequest<Id>,
        found: Vec<T>,
        id: impl Fn(&T) -> Id + Send + 'static,
        index: u64,
    ) -> Result<Self, ApiError> {
        encode_offloaded(move || write_page(&page, found, id)).await.map(|json| Self { json, index })
    }

    /// Takes a body that an offloaded read has serialized, with the index of that read.
    pub(crate) fn of_read((json, index): (serde_json::Result<Vec<u8>>, u64)) -> Result<Self, ApiError> {
        json.map(|json| Self { json, index }).map_err(encode_error)
    }
}

async fn encode_offloaded(
    write: impl FnOnce() -> serde_json::Result<Vec<u8>> + Send + 'static,
) -> Result<Vec<u8>, ApiError> {
    spawn_blocking(|| Stage::Encode.timed(write)).await.map_err(encode_error)?.map_err(encode_error)
}

fn encode_error(error: impl Display) -> ApiError {
    ApiError::internal("failed to serialize the response", error)
}

/// Serializes a `Page` item by item, because the item count depends on the serialized size. It takes only one item more
/// than the page has, so an iterator builds no others.
pub(crate) fn write_page<Id: Display, T: Serialize>(
    page: &PageRequest<Id>,
    found: impl IntoIterator<Item = T>,
    id: impl Fn(&T) -> Id,
) -> serde_json::Result<Vec<u8>> {
    let (mut json, mut found) = (br#"{"items":["#.to_vec(), found.into_iter().fuse());
    let mut last = None;
    for item in found.by_ref().take(page.limit) {
        if last.is_some() {
            json.push(b',');
        }
        serde_json::to_writer(&mut json, &item)?;
        last = Some(id(&item));
        if json.len() >= MAX_PAGE_BYTES {
            break;
        }
    }

    let last = last.filter(|_| found.next().is_some());
    json.write_all(br#"],"next_cursor":"#).map_err(serde_json::Error::io)?;
    serde_json::to_writer(&mut json, &last.as_ref().map(PageRequest::cursor))?;
    json.push(b'}');
    Ok(json)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::api::Page;

    fn written(items: &[String], limit: usize) -> Page<String> {
        let page = PageRequest { after: None, limit };
        let id = |item: &String| item.chars().next().unwrap_or('-');
        serde_json::from_slice(&write_page(&page, items.to_vec(), id).unwrap()).unwrap()
    }

    #[test]
    fn page_ends_at_the_item_or_byte_limit_and_returns_a_cursor() {
        let short = ["a", "b", "c"].map(str::to_owned);
        let cursor = |id: char| Some(PageRequest::cursor(&id));
        assert_eq!(written(&[], 2), Page { items: Vec::new(), next_cursor: None });
        assert_eq!(written(&short, 3), Page { items: short.to_vec(), next_cursor: None });
        assert_eq!(written(&short, 2), Page { items: short[..2].to_vec(), next_cursor: cursor('b') });
        let long = ["a", "b", "c"].map(|item| item.repeat(MAX_PAGE_BYTES * 2 / 3));
        let page = written(&long, 3);
        assert_eq!((page.items.len(), page.next_cursor), (2, cursor('b')));
        let longest = ["a", "b"].map(|item| item.repeat(MAX_PAGE_BYTES));
        assert_eq!(written(&longest, 2).items.len(), 1, "there is always one, or nobody would come further");
    }
}
