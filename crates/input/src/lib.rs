//! Reading of files that users write. This crate is internal and has no stable API.
//!
//! Input with one plain meaning is accepted. Ambiguous input is rejected with its location.
pub mod file;
pub mod yaml;
