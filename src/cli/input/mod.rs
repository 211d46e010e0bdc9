//! The input layers of the CLI: flags and environment variables, write set entries, and documents.
pub(super) mod document;
pub(super) mod flags;
pub(super) mod scope;
