//! Extractors for the authenticated call and its path, query and body.
pub(crate) mod body;
pub(crate) mod call;
pub(crate) mod path;
pub(crate) mod query;
