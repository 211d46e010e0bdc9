//! Text formats that every phase uses. This module imports no other.
pub(crate) mod encoding;
pub(crate) mod headers;
pub(crate) mod template;
pub(crate) mod verbs;
