//! A node's audit journal: a tamper-evident record of requests and their outcomes.
//!
//! A writer thread turns applied log entries into records, and the leader periodically signs a tree head over
//! them. Finished operations are archived in a second journal that is written and fetched in the same way.
//! `ringfence-audit` implements the hash chain, encryption and offline verification.
//!
//! The journal is derived from the Raft log, so every node writes identical records. It needs no fsync before a
//! response is sent; it only has to be durable before the log is compacted.
//!
//! The journal must not be read by `apply` or contain secrets or whole bodies. Requests must not wait for it
//! unless the write queue is full.
mod archive;
mod block;
mod changes;
mod checkpoint;
mod compression;
mod error;
mod export;
mod journal;
mod key_check;
mod leases;
mod open;
mod record;
mod search;
mod segments;
#[cfg(test)]
mod tests;
mod view;
mod writer;
mod writes;

pub(crate) use archive::{
    Archive, ArchiveBatch, ArchiveQuery, ArchiveReader, PermanentKeys, encode as encode_operation,
    is_permanent_key, write_archive,
};
pub(crate) use checkpoint::JournalCheckpoint;
pub(crate) use compression::CompressionCursor;
pub(crate) use error::FindError;
pub use error::OpenError;
pub(crate) use export::Export;
pub use journal::JournalConfig;
pub(crate) use journal::{Journal, JournalChunk};
pub(crate) use key_check::expect_key;
pub(crate) use record::{AppliedEntry, AuditOutcome, JobNames, QueuedCommand, keys::webhook_event};
pub(crate) use search::{JournalQuery, RecordFilter, Search};
pub(crate) use view::View;
pub(crate) use writer::StartPosition;
