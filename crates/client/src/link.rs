//! The way to a cluster, which all calls of a client share.
use crate::{clock::Clock, nodes::Ring, transport::Transport};
use std::sync::Arc;

/// The nodes, transport and clock shared by all calls of a client.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) ring: Ring,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) clock: Arc<dyn Clock>,
}
