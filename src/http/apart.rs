//! Answers that may be large: their JSON is written on a thread apart, as the one thread of a node's runtime has heartbeats to send.
use super::{
    answer::{AnsweredAt, Failure, json_of, with_body},
    query::PageOf,
};
use crate::stages::Stage;
use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde::Serialize;
use std::{fmt::Display, io::Write};
use tokio::task::spawn_blocking;

/// A page ends behind the item with which it has this many bytes, however many more were asked for.
const MAX_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// So many short items are written in less time than it takes to wake another thread twice.
const FEW: usize = 256;

/// An answer whose JSON was written already.
#[derive(Debug)]
pub(super) struct LongAnswer {
    json: Vec<u8>,
    index: u64,
}

impl IntoResponse for LongAnswer {
    fn into_response(self) -> Response {
        let mut response = with_body(StatusCode::OK, "application/json", self.json);
        response.extensions_mut().insert(AnsweredAt(self.index));
        response
    }
}

impl LongAnswer {
    pub(super) const fn new(json: Vec<u8>, index: u64) -> Self {
        Self { json, index }
    }

    /// Writes a body, given from the state at `index`.
    pub(super) async fn apart(body: impl Serialize + Send + 'static, index: u64) -> Result<Self, Failure> {
        apart(move || serde_json::to_vec(&body)).await.map(|json| Self { json, index })
    }

    /// The same of a body with so many items of a line each; `None`: they may be of any length.
    pub(super) async fn of_items(
        body: impl Serialize + Send + 'static,
        items: Option<usize>,
        index: u64,
    ) -> Result<Self, Failure> {
        if items.is_none_or(|items| items > FEW) {
            return Self::apart(body, index).await;
        }
        Stage::Encode.timed(|| json_of(&body)).map(|json| Self { json, index }).map_err(unwritten)
    }

    /// Writes the page of what was found, which is one more than it has at most.
    pub(super) async fn page<Id: Display + Send + 'static, T: Serialize + Send + 'static>(
        page: PageOf<Id>,
        found: Vec<T>,
        id: impl Fn(&T) -> Id + Send + 'static,
        index: u64,
    ) -> Result<Self, Failure> {
        apart(move || write_page(&page, &found, id)).await.map(|json| Self { json, index })
    }
}

async fn apart(
    write: impl FnOnce() -> serde_json::Result<Vec<u8>> + Send + 'static,
) -> Result<Vec<u8>, Failure> {
    spawn_blocking(|| Stage::Encode.timed(write)).await.map_err(unwritten)?.map_err(unwritten)
}

fn unwritten(error: impl Display) -> Failure {
    Failure::internal("an answer can't be written as JSON", error)
}

/// Writes a `Page`, item by item, as how many it has depends on how long they are.
fn write_page<Id: Display, T: Serialize>(
    page: &PageOf<Id>,
    found: &[T],
    id: impl Fn(&T) -> Id,
) -> serde_json::Result<Vec<u8>> {
    let (mut json, mut listed) = (br#"{"items":["#.to_vec(), 0);
    for item in found.iter().take(page.limit) {
        if json.len() >= MAX_PAGE_BYTES {
            break;
        }
        if listed > 0 {
            json.push(b',');
        }
        serde_json::to_writer(&mut json, item)?;
        listed += 1;
    }
    let last = found[..listed].last().filter(|_| listed < found.len());
    json.write_all(br#"],"next_cursor":"#).map_err(serde_json::Error::io)?;
    serde_json::to_writer(&mut json, &last.map(|last| PageOf::cursor(&id(last))))?;
    json.push(b'}');
    Ok(json)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::body::Page;

    fn written(items: &[String], limit: usize) -> Page<String> {
        let page = PageOf { after: None, limit };
        let id = |item: &String| item.chars().next().unwrap_or('-');
        serde_json::from_slice(&write_page(&page, items, id).unwrap()).unwrap()
    }

    #[test]
    fn a_page_ends_at_its_limit_or_where_it_is_long_and_says_where_the_next_begins() {
        let short = ["a", "b", "c"].map(str::to_owned);
        let cursor = |id: char| Some(PageOf::cursor(&id));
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
