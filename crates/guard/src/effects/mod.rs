//! Effects outside the store: external calls, the outbox and receipts.
pub mod external;
pub mod outbox;
pub(crate) mod receipt;
