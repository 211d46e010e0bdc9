//! Lists that fetch their own pages.
use crate::{call::Call, client::Client, error::Error, query::Query};
use futures_util::future::BoxFuture;
use ringfence_protocol::api::{Page, QueuedLease};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, VecDeque};

/// A list that is read page by page. Await it for all items, or call [`next`](Self::next) if it can be long.
///
/// The pages are separate reads, so an item that changes between them can be missed until the next listing.
#[derive(Debug)]
#[must_use = "nothing is read until the list is awaited"]
pub struct Listing<T> {
    client: Client,
    path: &'static str,
    filters: BTreeMap<&'static str, String>,
    convert: fn(&mut T),
    items: VecDeque<T>,
    cursor: Option<String>,
    is_complete: bool,
}

impl<T: DeserializeOwned> Listing<T> {
    pub(crate) fn new(client: &Client, path: &'static str, convert: fn(&mut T)) -> Self {
        let (client, filters, items) = (client.clone(), BTreeMap::new(), VecDeque::new());
        Self { client, path, filters, convert, items, cursor: None, is_complete: false }
    }

    pub(crate) fn filter(mut self, name: &'static str, value: &str) -> Self {
        self.filters.insert(name, value.to_owned());
        self
    }

    /// Returns the next item, or `None` after the last.
    ///
    /// # Errors
    /// See [`Client::send`]. The next call continues at the same item, as it does if the future is dropped.
    pub async fn next(&mut self) -> Result<Option<T>, Error> {
        // A filtered page can be empty although another follows.
        while self.items.is_empty() && !self.is_complete {
            let mut query = Query::new(self.path).with("cursor", self.cursor.as_deref());
            for (name, value) in &self.filters {
                query = query.with(name, Some(value));
            }
            let mut page: Page<T> = self.client.ask(Call::get(query.build())).await?.body;

            page.items.iter_mut().for_each(self.convert);
            self.is_complete = page.next_cursor.is_none();
            (self.items, self.cursor) = (page.items.into(), page.next_cursor);
        }
        Ok(self.items.pop_front())
    }
}

impl<T: DeserializeOwned + Send + 'static> IntoFuture for Listing<T> {
    type Output = Result<Vec<T>, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut items = Vec::new();
            while let Some(item) = self.next().await? {
                items.push(item);
            }
            Ok(items)
        })
    }
}

impl Client {
    /// Lists the leases and jobs that wait for their write sets, oldest first, each with the leases that block it.
    pub fn queue(&self) -> Listing<QueuedLease> {
        Listing::new(self, "/v1/queue", |_| {})
    }
}

impl Listing<QueuedLease> {
    /// Selects the waiters that overlap this scope.
    pub fn scope(self, scope: &str) -> Self {
        self.filter("scope", scope)
    }
}
