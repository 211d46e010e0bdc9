//! Reading of files that users write, and of responses that vary as much. This crate is internal and has no stable API.
//!
//! Input with one plain meaning is accepted. Ambiguous input is rejected with its location.
pub mod file;
pub mod kubeconfig;
pub mod look_alike;
pub mod oauth;
pub mod yaml;
