//! The `list` commands. A table leads with what is active and newest, while JSON is the API's own page.
use super::{
    failure::Failure,
    options::Paging,
    show::{Output, Rows, show},
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ringfence_client::{ApiResponse, Call, Client, Error, PageOf};
use ringfence_protocol::api::{
    Approval, DEFAULT_PAGE, Lease, LeaseState, MAX_PAGE, Operation, Page, Run, Token,
};
use serde::de::DeserializeOwned;
use std::{cmp::Reverse, process::ExitCode};

/// An object that can be listed.
pub(crate) trait Listed: Rows + DeserializeOwned {
    const PATH: &str;
    /// The states that lead the table. They are in the order of an object's life, so that one is not missed if it
    /// moves on between two requests.
    const LEADING: &[&str] = &[];
    /// Whether the API lists the newest first on request. The other lists fit in a node's memory, and are sorted here.
    const HAS_ORDER: bool = false;
    /// Returns the ID, which starts with the time of creation, and the state.
    fn position(&self) -> (u128, &'static str);

    /// Returns the part of the table that the object is in. The last one has all states that do not lead.
    fn group(&self) -> usize {
        Self::LEADING.iter().position(|state| *state == self.position().1).unwrap_or(Self::LEADING.len())
    }
}

impl Listed for Run {
    const PATH: &str = "/v1/runs";
    const LEADING: &[&str] = &["active"];
    const HAS_ORDER: bool = true;
    fn position(&self) -> (u128, &'static str) {
        (self.id.bits(), self.state.as_str())
    }
}

impl Listed for Operation {
    const PATH: &str = "/v1/operations";
    const LEADING: &[&str] = &["awaiting_approval", "queued", "running", "unknown"];
    const HAS_ORDER: bool = true;
    fn position(&self) -> (u128, &'static str) {
        (self.id.bits(), self.state.as_str())
    }
}

impl Listed for Lease {
    const PATH: &str = "/v1/leases";
    const LEADING: &[&str] = &[LeaseState::Held.as_str()];
    fn position(&self) -> (u128, &'static str) {
        (self.id.bits(), self.state.as_str())
    }
}

impl Listed for Approval {
    const PATH: &str = "/v1/approvals";
    fn position(&self) -> (u128, &'static str) {
        (self.id.bits(), self.state.as_str())
    }
}

impl Listed for Token {
    const PATH: &str = "/v1/tokens";
    fn position(&self) -> (u128, &'static str) {
        (self.id.bits(), "")
    }
}

/// A request for a list, with its query parameters.
#[derive(Clone)]
pub(crate) struct Listing<'a> {
    pub(super) client: &'a Client,
    parameters: Vec<(&'static str, String)>,
}

type Response<T> = Result<ApiResponse<Page<T>>, Error>;

impl<'a> Listing<'a> {
    pub(crate) const fn new(client: &'a Client) -> Self {
        Self { client, parameters: Vec::new() }
    }

    pub(crate) fn with(mut self, name: &'static str, value: Option<impl ToString>) -> Self {
        self.parameters.extend(value.map(|value| (name, value.to_string())));
        self
    }

    /// Prints one page. A table's cursor is a group, a dot and a position in that group. The API's has no dot, and
    /// continues in the API's order.
    pub(crate) async fn show<T: Listed>(&self, paging: Paging, how: Output) -> Result<ExitCode, Failure> {
        show(how, &self.page::<T>(paging, how).await?)
    }

    /// Returns the page that [`Self::show`] prints.
    pub(crate) async fn page<T: Listed>(&self, paging: Paging, how: Output) -> Response<T> {
        let PageOf { limit, cursor } = paging.page();
        let limit = limit.unwrap_or(DEFAULT_PAGE);
        let start = cursor.as_deref().unwrap_or("0.").split_once('.');
        let start = start.and_then(|(group, position)| Some((group.parse().ok()?, position)));
        if let Some(start) = start.filter(|_| how == Output::Table && (1..=MAX_PAGE).contains(&limit)) {
            return if T::HAS_ORDER {
                self.by_group::<T>(start, limit).await
            } else {
                self.sorted(start, limit).await
            };
        }
        self.fetch::<T>(limit, cursor).await
    }

    pub(crate) async fn fetch<T: Listed>(&self, limit: usize, cursor: Option<String>) -> Response<T> {
        let request = self.clone().with("limit", Some(limit)).with("cursor", cursor);
        self.client.ask(Call::get(request.url(T::PATH))).await
    }

    pub(crate) fn url(&self, path: &str) -> String {
        let query = self.parameters.iter();
        let query =
            query.map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
        format!("{path}?{}", Vec::from_iter(query).join("&"))
    }

    async fn by_group<T: Listed>(&self, (mut group, position): (usize, &str), limit: usize) -> Response<T> {
        let has_state = self.parameters.iter().any(|(name, _)| *name == "state");
        let leading = if has_state { &[] } else { T::LEADING };
        let (mut items, mut cursor) = (Vec::<T>::new(), (!position.is_empty()).then(|| position.to_owned()));
        loop {
            let request = self.clone().with("order", Some("desc")).with("state", leading.get(group));
            let mut response = request.fetch::<T>(limit - items.len(), cursor).await?;
            for item in response.body.items.drain(..).filter(|item| has_state || item.group() == group) {
                items.retain(|earlier| earlier.position().0 != item.position().0);
                items.push(item);
            }
            cursor = response.body.next_cursor.take();
            group = group.saturating_add(cursor.is_none().into());
            if items.len() >= limit || group > leading.len() {
                let next_cursor =
                    (group <= leading.len()).then(|| format!("{group}.{}", cursor.unwrap_or_default()));
                response.body = Page { items, next_cursor };
                return Ok(response);
            }
        }
    }

    async fn sorted<T: Listed>(&self, (group, position): (usize, &str), limit: usize) -> Response<T> {
        let key = |item: &T| (item.group(), Reverse(item.position().0));
        let start = if position.is_empty() { Ok(u128::MAX) } else { u128::from_str_radix(position, 16) };
        let start = start.map_err(|_| {
            Error::Invalid("--cursor must be the value that the previous page printed".into())
        })?;
        let (mut items, mut cursor) = (Vec::new(), None);
        loop {
            let mut response = self.fetch::<T>(MAX_PAGE, cursor).await?;
            items.extend(response.body.items.drain(..).filter(|item| key(item) >= (group, Reverse(start))));
            items.sort_by_key(key);
            items.truncate(limit + 1);
            cursor = response.body.next_cursor.take();
            if cursor.is_none() {
                let next_cursor =
                    items.get(limit).map(|next| format!("{}.{:x}", next.group(), next.position().0));
                items.truncate(limit);
                response.body = Page { items, next_cursor };
                return Ok(response);
            }
        }
    }
}
