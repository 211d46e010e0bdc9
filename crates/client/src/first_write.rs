//! The request that has taken effect in place of a later one.
use bytes::Bytes;
use http::{HeaderMap, Response};

const CREATED_HEADER: &str = "ringfence-created";
/// Ends a list that lacks some resources.
const CUT: &str = "*";

/// The earlier request behind [`JobError::AlreadyWritten`](crate::job::JobError::AlreadyWritten).
#[derive(Debug, Clone, Default)]
pub struct FirstWrite {
    /// Its response, if the service can still return it.
    pub response: Option<Response<Bytes>>,
    /// The IDs of the resources that it has created, such as `shop/orders/7`. A guard lists them even if it has not stored
    /// the response, but only as many as fit in 1 KiB.
    pub created: Vec<String>,
    /// The headers with which a guard describes the write.
    pub(crate) headers: HeaderMap,
}

impl FirstWrite {
    pub(crate) fn new(response: Option<Response<Bytes>>, headers: HeaderMap) -> Box<Self> {
        let listed =
            headers.get(CREATED_HEADER).and_then(|value| serde_json::from_slice(value.as_bytes()).ok());
        let mut created: Vec<String> = listed.unwrap_or_default();
        created.retain(|name| name != CUT);
        Box::new(Self { response, created, headers })
    }

    /// Builds it from the parts that a guard or the cluster has stored.
    pub(crate) fn stored(
        status: Option<u16>,
        headers: Option<Vec<(String, String)>>,
        body: Option<Vec<u8>>,
    ) -> Box<Self> {
        let Some(pairs) = headers else { return Box::default() };
        let parsed: HeaderMap = pairs
            .into_iter()
            .filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?)))
            .collect();

        let response = status.zip(body).and_then(|(status, body)| {
            let mut response = Response::builder().status(status).body(body.into()).ok()?;
            response.headers_mut().clone_from(&parsed);
            Some(response)
        });
        Self::new(response, parsed)
    }
}
