//! The headers of a write's response that the guard stores.

/// The header that carries the resource version, for clients behind proxies that rewrite `ETag`.
pub const VERSION_HEADER: &str = "ringfence-version";

/// The member of a refusal or of a lookup's record with the headers that outlast a response which is not stored.
pub(crate) const KEPT_HEADERS: &str = "kept_headers";

/// The lowercase names of the headers stored for replay.
///
/// Cookies, credentials, `Date`, rate limits and request IDs are excluded because they apply only to the
/// original request.
pub const REPLAYED_HEADERS: &[&str] = &[
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-location",
    "content-type",
    "etag",
    "last-modified",
    "link",
    "location",
    "preference-applied",
    VERSION_HEADER,
];
