//! The input layers of the CLI: flags and environment variables, write set entries, and documents.
pub(crate) mod document;
pub mod flags;
pub(crate) mod openapi;
pub(crate) mod scope;
pub(crate) mod values;
